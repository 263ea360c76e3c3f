//! Until when an owner may wait before it replaces pods that ended at once.
//!
//! The delay at most doubles with each such pod, up to five minutes. After it the owner must try again, so it recovers
//! once the cause is gone. A change on the pod's node that may remove the cause cuts the delay short, and a new
//! template ends it. A scale-down does neither.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, Pod};
use isopod_rules::pod::{condition, is_terminal};
use jiff::Timestamp;

use super::owner::is_active;
use super::report::{Finding, Urgency};
use crate::world::{Write, kind_of};

const DELAY_MAX: Duration = Duration::from_secs(5 * 60);

/// A pod that ends later than this has not ended at once.
const AGE_MAX: Duration = Duration::from_secs(125);

/// The longest wait after a change on the node: an owner that has spent its early retries gets one a minute.
const RELIEVED_MAX: Duration = Duration::from_secs(61);

/// The number of pods that ended at once and the wait for each of their nodes, by the UID of their owner.
#[derive(Default)]
pub(super) struct Setbacks(BTreeMap<String, (u32, BTreeMap<String, Wait>)>);

struct Wait {
    end: Timestamp,
    /// Whether every pod of this wait lacked resources or ports.
    is_for_room: bool,
}

impl Setbacks {
    pub(super) fn observe(&mut self, write: &Write, now: Timestamp) {
        if let (Some(old), Some(new)) = (&write.old, &write.new)
            && let Some((_, waits)) = self.0.get_mut(new.metadata().uid())
            && old["spec"]["template"] != new["spec"]["template"]
        {
            waits.clear();
        }
        if let Some((old, Some(new))) = write.of::<Node>()
            && old.is_none_or(|old| {
                old.metadata().labels() != new.metadata().labels()
                    || old.spec().taints() != new.spec().taints()
            })
        {
            self.shorten(new.name(), now, |_| true);
        }
        let Some((Some(old), Some(new))) = write.of::<Pod>() else { return };
        let node = new.spec().node_name();
        let has_run = || new.status().container_statuses().iter().any(|it| !it.container_id().is_empty());
        if !is_terminal(old) && is_terminal(new) && has_run() {
            self.shorten(node, now, |wait| wait.is_for_room);
        }
        if !is_active(old) || is_active(new) {
            return;
        }
        let is_removed =
            condition(new, "DisruptionTarget").is_some_and(|it| it.reason().starts_with("DeletionBy"));
        let is_young = new.metadata().creation_timestamp().get().is_some_and(|at| now < at + AGE_MAX);
        if let Some(owner) = new.controller_uid()
            && is_young
            && (is_removed || !new.metadata().is_deleting())
        {
            let (count, waits) = self.0.entry(owner.to_owned()).or_default();
            *count += 1;
            let end = now + Duration::from_secs(1 << (*count).min(9)).min(DELAY_MAX);
            let reason = new.status().reason();
            let is_for_room = (reason.starts_with("OutOf") || reason == "NodePorts")
                && waits.get(node).is_none_or(|wait| wait.is_for_room || wait.end < now);
            waits.insert(node.to_owned(), Wait { end, is_for_room });
        }
    }

    fn shorten(&mut self, node: &str, now: Timestamp, is_relieved: impl Fn(&Wait) -> bool) {
        let waits = self.0.values_mut().filter_map(|(_, waits)| waits.get_mut(node));
        for wait in waits.filter(|wait| is_relieved(wait)) {
            wait.end = wait.end.min(now + RELIEVED_MAX);
        }
    }

    /// Lets the steps of an owner wait for its back-off. Its status must stay true, but it may not learn of a refusal.
    pub(super) fn excuse(&self, finding: &mut Finding, now: Timestamp) {
        let Some((_, waits)) = self.0.get(finding.object.metadata().uid()) else { return };
        let Some(end) = waits.values().map(|wait| wait.end).max() else { return };
        let rule = &finding.violation.rule;
        let is_step = !rule.contains("-status-") || rule.ends_with("ReplicaFailure");
        // A Job has a back-off and rules of its own.
        if is_step && now < end && kind_of(&finding.object) != "Job" {
            finding.urgency = Urgency::Timer(end);
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};
    use isopod_fixtures::merged;

    use super::*;
    use crate::checks::liveness::report::Report;
    use crate::checks::scene::{object, owned};
    use crate::isolation::START;

    fn at(seconds: u64) -> Timestamp {
        START + Duration::from_secs(seconds)
    }

    fn failure() -> Value {
        json!({"status": {"phase": "Failed"}})
    }

    /// So many pods of the owner `w`, created at the start, suffer a change at an age.
    fn setbacks(count: u32, age: u64, change: &Value) -> Setbacks {
        let pod = owned("Pod", "p", "w", &json!({"metadata": {"creationTimestamp": START.to_string()}}));
        let (old, new) = (Some(pod.clone()), Some(merged(pod, change)));
        let write = Write { revision: 1, request: None, kind: "Pod", resource: "pods", old, new };
        let mut setbacks = Setbacks::default();
        (0..count).for_each(|_| setbacks.observe(&write, at(age)));
        setbacks
    }

    fn urgency(setbacks: &Setbacks, kind: &str, rule: &str, now: u64) -> Urgency {
        let (owner, mut findings) = (object(kind, "w", &json!({})), Vec::new());
        Report::new(&owner, at(now), &mut findings).add(Urgency::Due, rule, "");
        setbacks.excuse(&mut findings[0], at(now));
        findings[0].urgency
    }

    #[test]
    fn the_delay_doubles_up_to_a_limit_and_then_the_step_is_due() {
        for (count, delay) in [(1, 2), (3, 8), (40, 300)] {
            let setbacks = setbacks(count, 0, &failure());
            assert_eq!(urgency(&setbacks, "ReplicaSet", "scales-up", delay - 1), Urgency::Timer(at(delay)));
            assert_eq!(urgency(&setbacks, "ReplicaSet", "scales-up", delay), Urgency::Due);
        }
    }

    #[test]
    fn only_the_node_of_the_pods_shortens_the_delay() {
        for (node, end) in [("n", 71), ("other", 300)] {
            let mut setbacks = setbacks(40, 0, &merged(failure(), &json!({"spec": {"nodeName": "n"}})));
            let new = Some(object("Node", node, &json!({})));
            setbacks.observe(
                &Write { revision: 2, request: None, kind: "Node", resource: "nodes", old: None, new },
                at(10),
            );
            assert_eq!(urgency(&setbacks, "ReplicaSet", "scales-up", 10), Urgency::Timer(at(end)));
        }
    }

    #[test]
    fn a_new_template_ends_the_delay_and_a_scale_down_does_not() {
        let template = json!({"template": {"spec": {"nodeName": "other"}}});
        for (spec, wanted) in [(template, Urgency::Due), (json!({"replicas": 1}), Urgency::Timer(at(300)))] {
            let mut setbacks = setbacks(40, 0, &failure());
            let set = object("ReplicaSet", "w", &json!({"spec": {"replicas": 2}}));
            let (old, new) = (Some(set.clone()), Some(merged(set, &json!({"spec": spec}))));
            let write =
                Write { revision: 2, request: None, kind: "ReplicaSet", resource: "replicasets", old, new };
            setbacks.observe(&write, at(10));
            assert_eq!(urgency(&setbacks, "ReplicaSet", "scales-up", 10), wanted);
        }
    }

    #[test]
    fn only_a_young_pod_that_fails_or_is_disrupted_is_a_setback() {
        let is_setback = |age, change: &Value| {
            urgency(&setbacks(1, age, change), "ReplicaSet", "scales-up", age) != Urgency::Due
        };
        assert!(is_setback(124, &failure()));
        assert!(!is_setback(125, &failure()));
        let deletion = json!({"metadata": {"deletionTimestamp": START.to_string()}});
        assert!(!is_setback(0, &deletion));
        let disruption = |reason: &str| {
            let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": reason});
            merged(deletion.clone(), &json!({"status": {"conditions": [condition]}}))
        };
        assert!(is_setback(0, &disruption("DeletionByTaintManager")));
        assert!(!is_setback(0, &disruption("EvictionByEvictionAPI")));
    }

    #[test]
    fn a_back_off_excuses_neither_a_wrong_count_nor_a_job() {
        let setbacks = setbacks(1, 0, &failure());
        assert_eq!(urgency(&setbacks, "ReplicaSet", "status-ReplicaFailure", 0), Urgency::Timer(at(2)));
        assert_eq!(urgency(&setbacks, "ReplicaSet", "status-replicas", 0), Urgency::Due);
        assert_eq!(urgency(&setbacks, "Job", "creates-pods", 0), Urgency::Due);
    }
}
