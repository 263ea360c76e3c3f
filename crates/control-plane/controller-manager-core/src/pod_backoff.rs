//! The back-off before a ReplicaSet, ReplicationController, StatefulSet or DaemonSet replaces pods that end at once.
//!
//! A kubelet may reject every pod of a template, and a taint or the pod garbage collector may remove each as soon as it
//! exists. Upstream replaces them as fast as its client's rate limit allows. Here only the replacements of those pods
//! wait: a pod that is deleted, drained or preempted, or that fails after it has run, is replaced at once.
//!
//! Failures are recorded from the changes of pods, because a removed pod may be gone before the next pass.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Pod, PodCondition, PodPhase};
use isopod_backoff::Exponential;
use jiff::Timestamp;

use crate::meta::{Meta, plus_seconds, reference, until};
use crate::plan::{Event, Object, Plan, Step};
use crate::pods;

/// Rounds of replacements without a delay, since a kubelet may reject a pod because it lost a race.
const FREE_ROUNDS: u32 = 3;
/// The time between later rounds.
const DELAYS: Exponential = Exponential::new(Duration::from_secs(1), Duration::from_secs(5 * 60));
/// The rounds are forgotten after this long without another.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10 * 60);
/// A pod that lasts this long has run.
const RUN_SECONDS: i64 = 10;
/// The same for a pod without containers. It is longer than the garbage collector's wait for a missing node.
const START_SECONDS: i64 = 120;

/// Names the place of a pod in its owner. Each place has its own back-off.
pub type SlotOf = fn(&Pod) -> &str;

/// The back-off of one owner.
#[derive(Debug)]
pub struct PodBackoff {
    slot_of: SlotOf,
    /// The owner's UID and generation in the last pass.
    spec: Option<(String, i64)>,
    slots: BTreeMap<String, Slot>,
}

#[derive(Debug, Default)]
struct Slot {
    /// How often failed pods were replaced, and when last.
    rounds: u32,
    replaced: Timestamp,
    /// UIDs of the pods that wait for the next round.
    failed: BTreeSet<String>,
    /// Why the last of them failed, until an event has reported it.
    cause: Option<String>,
}

impl Slot {
    fn count_round(&mut self, at: Timestamp) {
        let earlier = if until(at, self.replaced) < FORGOTTEN_AFTER { self.rounds } else { 0 };
        (self.rounds, self.replaced) = (earlier.saturating_add(1), at);
    }
}

/// The UIDs of the failed pods that must be neither deleted nor replaced yet, by slot.
pub type HeldPods = BTreeMap<String, BTreeSet<String>>;

/// What the back-off contributes to a pass.
#[derive(Debug, Default)]
pub struct Decision {
    /// For the controller's view.
    pub held: HeldPods,
    event: Option<Event>,
    next_round: Option<Duration>,
}

impl Decision {
    /// Adds the event and the timer to the controller's plan.
    pub fn amend(self, mut plan: Plan) -> Plan {
        plan.steps.splice(..0, self.event.map(Step::Note));
        if let Some(after) = self.next_round {
            plan.requeue(after);
        }
        plan
    }
}

impl PodBackoff {
    /// A back-off without failures.
    pub fn new(slot_of: SlotOf) -> Self {
        Self { slot_of, spec: None, slots: BTreeMap::new() }
    }

    /// Whether a change of a pod can matter to [`Self::observe`].
    pub fn concerns(old: &Pod, new: &Pod) -> bool {
        !old.deleting() && !pods::is_active(new) && (pods::is_active(old) || new.deleting())
    }

    /// Records a change of one of the owner's pods.
    pub fn observe(&mut self, old: &Pod, new: &Pod, now: Timestamp) {
        let slot = (self.slot_of)(new);
        if new.deleting() && removal(new).is_none() {
            // Deleting a failed pod is how a user asks for another attempt.
            if let Some(slot) = self.slots.get_mut(slot) {
                slot.failed.remove(new.uid());
            }
        } else if pods::is_active(old) && !pods::is_active(new) && is_young(new, now) {
            let slot = self.slots.entry(slot.to_owned()).or_default();
            slot.failed.insert(new.uid().to_owned());
            slot.cause = Some(format!("pod {} ended: {}", new.name(), cause(new)));
        }
    }

    /// Starts the rounds that are due, and holds the other failed pods. A change of the owner's spec ends the back-off.
    pub fn decide<O: Object>(&mut self, owner: &O, pods: &[Arc<Pod>], now: Timestamp) -> Decision {
        let spec = (owner.uid().to_owned(), owner.generation());
        let own = || pods.iter().map(Arc::as_ref).filter(|pod| pod.controlled_by(owner.uid()));
        match self.spec.replace(spec.clone()) {
            Some(old) if old != spec => self.slots.clear(),
            Some(_) => {}
            None => self.restore(own()),
        }
        self.slots.retain(|_, slot| !slot.failed.is_empty() || until(now, slot.replaced) < FORGOTTEN_AFTER);
        let mut decision = Decision::default();
        if self.slots.is_empty() {
            return decision;
        }
        for pod in own().filter(|pod| pods::is_active(pod) && pods::is_available(pod, RUN_SECONDS, now)) {
            // Only a new pod shows that the cause is gone. Creation times are rounded down.
            if let Some(slot) = self.slots.get_mut((self.slot_of)(pod))
                && pod.created().is_some_and(|at| plus_seconds(at, 1) > slot.replaced)
            {
                slot.rounds = 0;
            }
        }
        for (name, slot) in self.slots.iter_mut().filter(|(_, slot)| !slot.failed.is_empty()) {
            let delay = slot.rounds.checked_sub(FREE_ROUNDS).map_or(Duration::ZERO, |n| DELAYS.delay(n));
            let left = delay.saturating_sub(until(now, slot.replaced));
            if left.is_zero() {
                slot.count_round(now);
                slot.failed.clear();
                slot.cause = None;
                continue;
            }
            decision.held.insert(name.clone(), slot.failed.clone());
            decision.next_round = Some(decision.next_round.map_or(left, |other| other.min(left)));
            if let Some(cause) = slot.cause.take() {
                let text = format!("Back-off {}s replacing pods that end at once; {cause}", delay.as_secs());
                decision.event = Some(Event::warning(reference(owner), "ReplacementBackOff", text));
            }
        }
        decision
    }

    /// Counts the rounds before a restart by the rejected pods that they left since the last pod that was admitted.
    fn restore<'p>(&mut self, pods: impl Iterator<Item = &'p Pod>) {
        let mut pods: Vec<_> = pods.filter_map(|pod| Some((pod.created()?, pod))).collect();
        pods.sort_by_key(|(created, _)| *created);
        for (created, pod) in pods {
            let Some(slot) = self.slots.get_mut((self.slot_of)(pod)) else { continue };
            if pods::is_ready(pod) {
                slot.rounds = 0;
            } else if is_rejected(pod) && created > slot.replaced {
                slot.count_round(created);
            }
        }
    }
}

/// Whether a pod failed before a kubelet admitted it, so that it has no logs.
pub(crate) fn is_rejected(pod: &Pod) -> bool {
    pods::phase(pod) == PodPhase::Failed && pod.status().container_statuses().is_empty()
}

/// The condition of a pod that a taint or the garbage collector removes.
fn removal(pod: &Pod) -> Option<&PodCondition> {
    pods::condition(pod, "DisruptionTarget")
        .filter(|condition| condition.status() == "True" && condition.reason().starts_with("DeletionBy"))
}

fn is_young(pod: &Pod, now: Timestamp) -> bool {
    let mut statuses = pods::container_statuses(pod).chain(pod.status().init_container_statuses());
    let has_started = statuses.any(|status| !status.container_id().is_empty());
    let seconds = if has_started { RUN_SECONDS } else { START_SECONDS };
    pod.created().is_some_and(|at| now < plus_seconds(at, seconds))
}

fn cause(pod: &Pod) -> &str {
    let messages = [pod.status().message(), removal(pod).map_or("", |condition| condition.message())];
    messages.into_iter().find(|message| !message.is_empty()).unwrap_or("its containers exited")
}

#[cfg(test)]
mod tests {
    use isopod_api::view::apps::ReplicaSet;
    use isopod_api::{Value, json};

    use super::*;

    fn at(second: i64) -> Timestamp {
        plus_seconds(Timestamp::UNIX_EPOCH, 1_000_000 + second)
    }

    fn owner(generation: i64) -> Arc<ReplicaSet> {
        isopod_fixtures::namespaced("web").uid("u").metadata(json!({"generation": generation})).arc()
    }

    fn pod(created: i64, patch: &Value) -> Arc<Pod> {
        let owners = json!([{"kind": "ReplicaSet", "name": "web", "uid": "u", "controller": true}]);
        let metadata = json!({"ownerReferences": owners, "creationTimestamp": at(created).to_string()});
        isopod_fixtures::pod(&format!("p{created}")).metadata(metadata).patch(patch.clone()).arc()
    }

    fn rejected() -> Value {
        json!({"status": {"phase": "Failed", "message": "no room"}})
    }

    fn deleted(reason: &str) -> Value {
        json!({"metadata": {"deletionTimestamp": at(0).to_string()}, "status": {"phase": "Failed",
            "conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason}]}})
    }

    /// The seconds at which pods are created, if each ends in this way after a second.
    fn creations(backoff: &mut PodBackoff, end: &Value, seconds: i64) -> Vec<i64> {
        let mut all = vec![0];
        for second in 1..seconds {
            if all.last() == Some(&(second - 1)) {
                backoff.observe(&pod(second - 1, &json!({})), &pod(second - 1, end), at(second));
            }
            if backoff.decide(&*owner(1), &[], at(second)).held.is_empty() {
                all.push(second);
            }
        }
        all
    }

    /// A back-off that holds the pod of second 66 until second 130.
    fn holding() -> PodBackoff {
        let mut backoff = PodBackoff::new(|_| "");
        assert_eq!(creations(&mut backoff, &rejected(), 70).last(), Some(&66));
        backoff
    }

    #[test]
    fn pods_that_end_at_once_are_replaced_ever_more_slowly() {
        let succeeded = json!({"status": {"phase": "Succeeded"}});
        for end in [rejected(), succeeded, deleted("DeletionByTaintManager"), deleted("DeletionByPodGC")] {
            let seconds = creations(&mut PodBackoff::new(|_| ""), &end, 1200);
            assert_eq!(seconds, [0, 1, 2, 3, 4, 6, 10, 18, 34, 66, 130, 258, 514, 814, 1114], "{end}");
        }
    }

    #[test]
    fn deleted_drained_and_preempted_pods_are_replaced_at_once() {
        for reason in ["", "EvictionByEvictionAPI", "PreemptionByScheduler"] {
            assert_eq!(creations(&mut PodBackoff::new(|_| ""), &deleted(reason), 20).len(), 20, "{reason}");
        }
    }

    #[test]
    fn a_pod_that_has_run_is_not_held() {
        let evicted = json!({"status": {"phase": "Failed", "containerStatuses": [{"containerID": "c"}]}});
        let mut backoff = holding();
        backoff.observe(&pod(50, &json!({})), &pod(50, &evicted), at(70));
        assert_eq!(backoff.decide(&*owner(1), &[], at(70)).held[""].len(), 1);
    }

    #[test]
    fn a_new_spec_a_new_pod_that_runs_or_deleting_the_failed_pod_ends_the_wait() {
        let ready = json!({"status": {"conditions": [
            {"type": "Ready", "status": "True", "lastTransitionTime": at(70).to_string()}]}});
        assert!(holding().decide(&*owner(2), &[], at(90)).held.is_empty());
        assert!(holding().decide(&*owner(1), &[pod(66, &ready)], at(90)).held.is_empty());
        assert!(!holding().decide(&*owner(1), &[pod(0, &ready)], at(90)).held.is_empty());
        let mut backoff = holding();
        backoff.observe(&pod(66, &rejected()), &pod(66, &deleted("")), at(90));
        assert!(backoff.decide(&*owner(1), &[], at(90)).held.is_empty());
    }

    #[test]
    fn pods_that_were_rejected_long_ago_restore_no_delay() {
        let pods = [0, 1, 2, 3, 4, 6, 10, 5000].map(|created| pod(created, &rejected()));
        let mut backoff = PodBackoff::new(|_| "");
        backoff.observe(&pod(5000, &json!({})), &pods[7], at(5001));
        assert!(backoff.decide(&*owner(1), &pods, at(5001)).held.is_empty());
    }

    #[test]
    fn rejected_pods_restore_the_delay_and_one_event_reports_it() {
        let pods = [0, 1, 2, 3, 4, 6, 10].map(|created| pod(created, &rejected()));
        let mut backoff = PodBackoff::new(|_| "");
        backoff.observe(&pod(10, &json!({})), &pods[6], at(11));
        let mut pass =
            || crate::plan::describe(&backoff.decide(&*owner(1), &pods, at(11)).amend(Plan::nothing()));
        assert_eq!(
            pass(),
            "event ReplacementBackOff Back-off 16s replacing pods that end at once; pod p10 ended: no room\nrequeue 15s\n"
        );
        assert_eq!(pass(), "requeue 15s\n");
    }
}
