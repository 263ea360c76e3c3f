//! Since when the cluster has been left alone, and until when its controllers may be waiting to retry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;

use crate::isolation::START;
use crate::script::{Fault, Recovery};
use crate::world::{Component, Occurrence, Request, Sender, World, Write};

/// How long after a disturbance leaders are elected, watches resume and nodes report again.
pub(super) const RECOVERY: Duration = Duration::from_secs(60);

/// The longest back-off of a work queue.
pub(super) const RETRY_MAX: Duration = Duration::from_secs(1000);

/// How long a controller waits for its cache to show an object that it has created.
const EXPECTATION_TIMEOUT: Duration = Duration::from_secs(5 * 60);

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

/// Whether a fault keeps a write from ever reaching the controllers as an event.
fn loses_event(fault: &Fault, write: &Write) -> bool {
    let Fault::StaleCache { of, resource, then: Recovery::Relist, .. } = fault else { return false };
    matches!(of, Component::ControllerManager(_) | Component::ApiServer(_))
        && resource.as_ref().is_none_or(|resource| resource == write.resource)
}

/// The UIDs of the objects that controllers have created since the cluster was last free of faults.
#[derive(Default)]
pub(in crate::checks) struct Unconfirmed(BTreeSet<String>);

impl Unconfirmed {
    /// A cache never shows an object that comes and goes while its events are lost. As upstream, the creator then waits
    /// until its expectation expires. Returns that time if the write removes such an object.
    pub(in crate::checks) fn follow(&mut self, write: &Write, world: &World) -> Option<Timestamp> {
        let meta = write.object().metadata();
        if world.faults.is_empty() {
            self.0.clear();
        } else if write.old.is_none() && write.sender().is_some_and(|sender| sender.controller.is_some()) {
            self.0.insert(meta.uid().to_owned());
        } else if write.new.is_none()
            && self.0.remove(meta.uid())
            && world.faults.iter().any(|fault| loses_event(fault, write))
        {
            return Some(world.now + EXPECTATION_TIMEOUT);
        }
        None
    }
}

#[derive(Default)]
pub(super) struct Calm {
    disturbed: Timestamp,
    unconfirmed: Unconfirmed,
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
            Occurrence::Write(write) if !write.is_routine() => {
                if let Some(until) = self.unconfirmed.follow(write, world) {
                    self.expect_retry(write.object().metadata().namespace(), until);
                }
            }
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

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;
    use crate::checks::scene::{object, request};
    use crate::script::{Setup, Span};

    const MANAGER: Component = Component::ControllerManager(0);

    fn stale(of: Component, resource: &str, then: Recovery) -> Fault {
        Fault::StaleCache { of, resource: Some(resource.into()), lasts: Span(RECOVERY), then }
    }

    /// A controller's write that creates or removes a pod.
    fn pod_write(creates: bool) -> Occurrence {
        let pod = Some(object("Pod", "p", &json!({})));
        let (old, new) = if creates { (None, pod) } else { (pod, None) };
        let request = Some(request("pods"));
        Occurrence::Write(Write { revision: 1, request, kind: "Pod", resource: "pods", old, new })
    }

    fn is_excused(namespace: &str, occurrences: &[Occurrence]) -> bool {
        let (mut calm, mut world) = (Calm::default(), World::new(Setup::default()));
        for occurrence in occurrences {
            world.apply(START, occurrence);
            calm.observe(occurrence, &world);
        }
        calm.retries_end(namespace) == START + EXPECTATION_TIMEOUT
    }

    #[test]
    fn a_creator_may_wait_only_for_an_object_that_its_cache_never_showed() {
        let during = |fault| [Occurrence::FaultBegan(fault), pod_write(true), pod_write(false)];
        let gap = stale(MANAGER, "pods", Recovery::Relist);
        assert!(is_excused("d", &during(gap.clone())));
        assert!(!is_excused("other", &during(gap.clone())));
        assert!(!is_excused("d", &during(stale(MANAGER, "pods", Recovery::CatchUp))));
        assert!(!is_excused("d", &during(stale(MANAGER, "jobs", Recovery::Relist))));
        assert!(!is_excused("d", &during(stale(Component::Kubelet(0), "pods", Recovery::Relist))));
        let began = || Occurrence::FaultBegan(gap.clone());
        assert!(!is_excused("d", &[began(), pod_write(true)]));
        assert!(!is_excused("d", &[pod_write(true), began(), pod_write(false)]));
    }
}
