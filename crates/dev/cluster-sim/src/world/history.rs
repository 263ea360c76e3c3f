//! The recent past: the versions of objects that a cache may still hold, and the faults that may still have an effect.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use isopod_api::Value;
use jiff::Timestamp;

use super::{Occurrence, Request, kind_of};
use crate::script::Fault;

/// Kind, namespace and name.
type Key = (String, String, String);

/// What a name stood for during some time.
#[derive(Clone, Debug)]
pub struct Version {
    /// When it was written.
    pub since: Timestamp,
    /// The request that wrote it.
    pub request: Option<Arc<Request>>,
    /// The object, unless there was none.
    pub object: Option<Value>,
}

/// Everything that was true at some time since [`World::horizon`](super::World::horizon), except Events and Leases.
/// A restore is a change of every object.
#[derive(Clone, Debug, Default)]
pub struct History {
    versions: BTreeMap<Key, Vec<Version>>,
    /// When the oldest version of a name was replaced, in the order of time.
    replaced: VecDeque<(Timestamp, Key)>,
    /// Each with its end.
    faults: Vec<(Fault, Option<Timestamp>)>,
}

fn key_of(object: &Value) -> Key {
    let meta = object.metadata();
    (kind_of(object).to_owned(), meta.namespace().to_owned(), meta.name().to_owned())
}

impl History {
    /// The versions under a name, oldest first and the current one last. They may have different UIDs. Empty if there
    /// was no such object since the horizon.
    pub fn of(&self, kind: &str, namespace: &str, name: &str) -> &[Version] {
        self.versions
            .get(&(kind.to_owned(), namespace.to_owned(), name.to_owned()))
            .map_or(&[], Vec::as_slice)
    }

    /// The versions under each name of a kind.
    pub fn of_kind<'h>(&'h self, kind: &'h str) -> impl Iterator<Item = &'h [Version]> {
        let from = self.versions.range((kind.to_owned(), String::new(), String::new())..);
        from.take_while(move |(key, _)| key.0 == kind).map(|(_, versions)| versions.as_slice())
    }

    /// The faults that last, or have ended since the horizon.
    pub fn faults(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().map(|(fault, _)| fault)
    }

    /// The faults that have ended since the horizon, each with its end.
    pub fn ended_faults(&self) -> impl Iterator<Item = (&Fault, Timestamp)> {
        self.faults.iter().filter_map(|(fault, end)| end.map(|end| (fault, end)))
    }

    pub(super) fn record(&mut self, now: Timestamp, occurrence: &Occurrence) {
        match occurrence {
            Occurrence::Write(write) if !write.is_routine() => {
                let version =
                    Version { since: now, request: write.request.clone(), object: write.new.clone() };
                self.push(key_of(write.object()), version);
            }
            Occurrence::Restored(objects) => {
                let mut all: BTreeMap<_, _> = self.versions.keys().map(|key| (key.clone(), None)).collect();
                let kept = objects.iter().filter(|object| !matches!(kind_of(object), "Event" | "Lease"));
                all.extend(kept.map(|object| (key_of(object), Some(object.clone()))));
                for (key, object) in all {
                    self.push(key, Version { since: now, request: None, object });
                }
            }
            Occurrence::FaultBegan(fault) => self.faults.push((fault.clone(), None)),
            Occurrence::FaultEnded(fault) => {
                if let Some((_, end)) =
                    self.faults.iter_mut().find(|(other, end)| end.is_none() && other == fault)
                {
                    *end = Some(now);
                }
            }
            _ => {}
        }
    }

    fn push(&mut self, key: Key, version: Version) {
        self.replaced.push_back((version.since, key.clone()));
        let absent = || vec![Version { since: Timestamp::MIN, request: None, object: None }];
        self.versions.entry(key).or_insert_with(absent).push(version);
    }

    pub(super) fn forget_before(&mut self, horizon: Timestamp) {
        self.faults.retain(|(_, end)| end.is_none_or(|end| end >= horizon));
        while let Some((_, key)) = self.replaced.pop_front_if(|(at, _)| *at < horizon) {
            let versions = self.versions.get_mut(&key).expect("a replaced version is kept until now");
            versions.remove(0);
            if matches!(versions[..], [Version { object: None, .. }]) {
                self.versions.remove(&key);
            }
        }
    }
}
