//! Since when the cluster has been left alone, and until when its controllers may be waiting to retry.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use crate::isolation::START;
use crate::script::Fault;
use crate::world::{Component, Occurrence, Request, Sender, World};

/// How long after a disturbance leaders are elected, watches resume and nodes report again.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);

/// The longest back-off of a work queue.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(1000);

/// Whether an occurrence comes from outside the cluster: a user's write, or the start or the end of a fault.
pub(in crate::checks) fn is_disturbance(occurrence: &Occurrence) -> bool {
    match occurrence {
        Occurrence::Write(write) => write.sender().is_some_and(|sender| sender.component == Component::User),
        Occurrence::FaultBegan(_) | Occurrence::FaultEnded(_) | Occurrence::Restored(_) => true,
        Occurrence::Response { .. } | Occurrence::Container(_) => false,
    }
}

/// A work queue's back-off after so many failures.
fn back_off(failures: u32) -> Duration {
    (Duration::from_millis(5) * (1 << failures.min(20))).min(RETRY_MAX)
}

#[derive(Default)]
pub(super) struct Calm {
    disturbed: Timestamp,
    /// The failures in a row, by sender, resource, namespace and name.
    failures: BTreeMap<(Sender, String, String, String), u32>,
    /// When the last retry of a refused request is due, by namespace. The empty one stands for all.
    retries: BTreeMap<String, Timestamp>,
}

impl Calm {
    pub(super) fn observe(&mut self, occurrence: &Occurrence, world: &World) {
        if is_disturbance(occurrence) {
            self.disturbed = world.now;
        }
        match occurrence {
            Occurrence::Response { request, status } if request.sender.controller.is_some() => {
                self.count(request, *status, world.now);
            }
            // These failures reach no API server. A back-off is at most as long as the outage that built it up.
            Occurrence::FaultEnded(Fault::Crash { of, lasts } | Fault::Partition { of, lasts })
                if !matches!(of, Component::Kubelet(_)) =>
            {
                self.expect_retry("", world.now + lasts.0.min(RETRY_MAX));
            }
            Occurrence::FaultEnded(Fault::Requests { count, .. }) => {
                self.expect_retry("", world.now + back_off(*count))
            }
            _ => {}
        }
    }

    fn count(&mut self, request: &Request, status: u16, now: Timestamp) {
        let Request { sender, resource, namespace, name, verb, .. } = request;
        let key = || (sender.clone(), resource.clone(), namespace.clone(), name.clone());
        if status >= 400 && status != 404 {
            let failures = self.failures.entry(key()).or_default();
            *failures += 1;
            let at = now + back_off(*failures);
            self.expect_retry(namespace, at);
        } else if verb.is_write() && !name.is_empty() && !self.failures.is_empty() {
            // A creation has no name, and its success may be that of another owner.
            self.failures.remove(&key());
        }
    }

    fn expect_retry(&mut self, namespace: &str, at: Timestamp) {
        let latest = self.retries.entry(namespace.to_owned()).or_default();
        *latest = at.max(*latest);
    }

    /// The time of the last disturbance.
    pub(super) fn since(&self) -> Timestamp {
        self.disturbed.max(START)
    }

    /// Whether all components are running and up to date.
    pub(super) fn has_recovered(&self, world: &World) -> bool {
        world.faults.is_empty() && self.since() + RECOVERY <= world.now
    }

    /// Until when the work on a namespace's objects may be in back-off.
    pub(super) fn retries_end(&self, namespace: &str) -> Timestamp {
        ["", namespace]
            .into_iter()
            .filter_map(|scope| self.retries.get(scope))
            .copied()
            .max()
            .unwrap_or(START)
    }
}
