//! The result of a run, and what it counts.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::checks::Violation;
use crate::world::{Component, Occurrence, Request};

/// How a run ended.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Outcome {
    /// The first broken rule.
    pub violation: Option<Violation>,
    /// How many steps began. Unknown if the process died.
    pub steps: Option<usize>,
    /// Each refused action, as the number of its step and the error.
    pub refused_steps: Vec<String>,
    /// A hash of every write with its time.
    pub digest: u64,
    /// How much happened.
    pub statistics: Statistics,
}

/// How often each thing happened.
pub type Counts = BTreeMap<String, u64>;

/// How much happened in one run or several.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Statistics {
    /// The virtual time.
    pub simulated: Duration,
    /// The writes, except those of Events and Leases.
    pub writes: u64,
    /// The pods that were created.
    pub pods: u64,
    /// The accepted actions, by their kind.
    pub accepted: Counts,
    /// The refused actions, by their kind.
    pub refused: Counts,
    /// The refused actions, by their kind and the error.
    pub refusals: Counts,
    /// The components' requests that were forbidden or invalid. These break no rule: a quota answers 403 as RBAC does, and
    /// a patch from a stale cache may get 422.
    pub rejected_requests: Counts,
}

fn increase(counts: &mut Counts, key: String, by: u64) {
    *counts.entry(key).or_default() += by;
}

impl Statistics {
    pub(crate) fn count(&mut self, occurrence: &Occurrence) {
        match occurrence {
            Occurrence::Write(write) if !write.is_routine() => {
                self.writes += 1;
                self.pods += u64::from(write.kind == "Pod" && write.old.is_none());
            }
            Occurrence::Response { request, status: status @ (400 | 403 | 422) }
                if request.sender.component != Component::User =>
            {
                let Request { sender, verb, resource, subresource, .. } = &**request;
                let sender = sender.to_string().replace(|c: char| c.is_ascii_digit(), "N");
                let key = format!("{status} {sender} {verb:?} {resource} {subresource}");
                increase(&mut self.rejected_requests, key.trim_end().to_owned(), 1);
            }
            _ => {}
        }
    }

    pub(crate) fn count_action(&mut self, kind: &str, result: &Result<(), String>) {
        let Err(error) = result else { return increase(&mut self.accepted, kind.to_owned(), 1) };
        increase(&mut self.refused, kind.to_owned(), 1);
        // Without quoted names and values, errors with the same cause are equal.
        let cause = error.split('"').step_by(2).collect::<Vec<_>>().join("_");
        increase(&mut self.refusals, format!("{kind}: {cause:.240}"), 1);
    }

    /// Adds those of another run.
    pub fn add(&mut self, other: Self) {
        self.simulated += other.simulated;
        self.writes += other.writes;
        self.pods += other.pods;
        for (sum, counts) in [
            (&mut self.accepted, other.accepted),
            (&mut self.refused, other.refused),
            (&mut self.refusals, other.refusals),
            (&mut self.rejected_requests, other.rejected_requests),
        ] {
            counts.into_iter().for_each(|(key, count)| increase(sum, key, count));
        }
    }
}

/// Hashes the writes of a run.
#[derive(Default)]
pub(crate) struct Digest(DefaultHasher);

impl Digest {
    pub(crate) fn add(&mut self, now: Timestamp, occurrence: &Occurrence) {
        if let Occurrence::Write(write) = occurrence {
            let object = serde_json::to_vec(write.object()).expect("an object is JSON");
            (now, write.new.is_some(), object).hash(&mut self.0);
        }
    }

    pub(crate) fn value(&self) -> u64 {
        self.0.finish()
    }
}
