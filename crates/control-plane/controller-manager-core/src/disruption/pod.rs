//! What the disruption controller does to single pods.
//!
//! A preemption or an eviction sets the `DisruptionTarget` condition before it deletes the pod. If the deletion never
//! follows, the condition is reset, or a later failure of the pod would look like a disruption to a Job's failure policy.

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Pod, PodCondition};
use isopod_api::view::policy::PodDisruptionBudget;
use jiff::Timestamp;

use crate::meta::{plus_seconds, reference, until};
use crate::plan::{Action, Event, Plan, Tolerate};
use crate::pods;

const DISRUPTION_TARGET: &str = "DisruptionTarget";
/// Seconds after which the condition of a pod that is not being deleted is stale.
const STALE_AFTER_SECONDS: i64 = 120;

/// When the pod's `DisruptionTarget` condition becomes stale; `None` if it never does.
pub fn stale_at(pod: &Pod) -> Option<Timestamp> {
    let condition =
        pods::condition(pod, DISRUPTION_TARGET).filter(|condition| condition.status() == "True")?;
    // The kubelet terminates a pod without deleting it.
    if !pods::is_active(pod) || condition.reason() == "TerminationByKubelet" {
        return None;
    }
    let since = condition.last_transition_time().get().unwrap_or(Timestamp::UNIX_EPOCH);
    Some(plus_seconds(since, STALE_AFTER_SECONDS))
}

/// Checks one pod; `budgets` are the PDBs that select it.
pub fn check_pod(pod: &Pod, budgets: &[Arc<PodDisruptionBudget>], now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    if let [first, _, ..] = budgets {
        let text = format!(
            "Pod {:?}/{:?} matches multiple PodDisruptionBudgets.  Chose {:?} arbitrarily.",
            pod.namespace(),
            pod.name(),
            first.name()
        );
        plan.note(Event::warning(reference(pod), "MultiplePodDisruptionBudgets", text));
    }
    match stale_at(pod) {
        Some(at) if at > now => plan.requeue(until(at, now)),
        Some(_) => plan.push(reset(pod, now)),
        None => {}
    }
    plan
}

fn reset(pod: &Pod, now: Timestamp) -> Action {
    let mut copy = pod.clone();
    let conditions = copy.status_mut().conditions_mut().iter_mut();
    for condition in conditions.filter(|condition| condition.type_() == DISRUPTION_TARGET) {
        *condition = PodCondition::default()
            .with(PodCondition::TYPE, DISRUPTION_TARGET)
            .with(PodCondition::STATUS, "False")
            .with_or_omit(PodCondition::OBSERVED_GENERATION, pod.generation())
            .with(PodCondition::LAST_TRANSITION_TIME, now);
    }
    Action::update_status(&copy).tolerating(Tolerate { not_found: true, ..Tolerate::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Write, describe};
    use isopod_api::json;

    fn pod(phase: &str, reason: &str) -> Pod {
        let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": reason, "message": "m",
            "lastTransitionTime": "1970-01-01T00:00:00Z"});
        let pod = isopod_fixtures::namespaced("p").metadata(json!({"generation": 2}));
        pod.phase(phase).status(json!({"conditions": [condition]})).build()
    }

    #[test]
    fn stale_disruption_target_condition_is_reset() {
        let check = |pod: &Pod, seconds| check_pod(pod, &[], plus_seconds(Timestamp::UNIX_EPOCH, seconds));
        let preempted = pod("Running", "PreemptionByScheduler");
        assert_eq!(describe(&check(&preempted, 100)), "requeue 20s\n");
        assert!(check(&pod("Failed", "PreemptionByScheduler"), 120).is_idle());
        assert!(check(&pod("Running", "TerminationByKubelet"), 120).is_idle());
        let plan = check(&preempted, 120);
        let Some(Write::Update { body, .. }) = plan.actions().next().map(|a| &a.write) else { panic!() };
        let want = json!([{"type": "DisruptionTarget", "status": "False", "observedGeneration": 2,
            "lastTransitionTime": "1970-01-01T00:02:00Z"}]);
        assert_eq!(body.value()["status"]["conditions"], want);
    }

    #[test]
    fn pod_with_several_pdbs_is_reported() {
        let budgets = [Arc::new(PodDisruptionBudget::default()), Arc::default()];
        let check = |budgets| describe(&check_pod(&Pod::default(), budgets, Timestamp::UNIX_EPOCH));
        assert!(check(&budgets[..]).starts_with("event MultiplePodDisruptionBudgets "));
        assert_eq!(check(&budgets[1..]), "");
    }
}
