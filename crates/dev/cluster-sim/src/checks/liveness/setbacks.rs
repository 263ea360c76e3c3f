//! Until when an owner may wait before it replaces pods that ended at once.
//!
//! The delay at most doubles with each such pod, up to five minutes. After it the owner must try again, so it recovers
//! once the cause is gone.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::Pod;
use isopod_rules::pod::condition;
use jiff::Timestamp;

use super::owner::is_active;
use super::report::{Finding, Urgency};
use crate::world::{Write, kind_of};

const DELAY_MAX: Duration = Duration::from_secs(5 * 60);

/// A pod that ends later than this has not ended at once.
const AGE_MAX: Duration = Duration::from_secs(125);

/// The number of pods that ended at once and the time of the last, by the UID of their owner.
#[derive(Default)]
pub(super) struct Setbacks(BTreeMap<String, (u32, Timestamp)>);

impl Setbacks {
    pub(super) fn observe(&mut self, write: &Write, now: Timestamp) {
        let Some((Some(old), Some(new))) = write.of::<Pod>() else { return };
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
            let (count, last) = self.0.entry(owner.to_owned()).or_default();
            (*count, *last) = (*count + 1, now);
        }
    }

    /// Lets the steps of an owner wait for its back-off. Its status must stay true, but it may not learn of a refusal.
    pub(super) fn excuse(&self, finding: &mut Finding, now: Timestamp) {
        let Some((count, last)) = self.0.get(finding.object.metadata().uid()) else { return };
        let delay = Duration::from_secs(1 << (*count).min(9)).min(DELAY_MAX);
        let rule = &finding.violation.rule;
        let is_step = !rule.contains("-status-") || rule.ends_with("ReplicaFailure");
        // A Job has a back-off and rules of its own.
        if is_step && now < *last + delay && kind_of(&finding.object) != "Job" {
            finding.urgency = Urgency::Timer(*last + delay);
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
