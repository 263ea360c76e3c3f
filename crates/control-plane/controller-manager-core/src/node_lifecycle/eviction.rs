//! Taint-based eviction: evicts pods that do not tolerate a NoExecute taint, or whose toleration has expired.
//!
//! The eviction time derives from the taint's `timeAdded`, so restarting this process does not extend it.
//! Matches upstream's pkg/controller/tainteviction.

use std::time::Duration;

use isopod_api::json;
use isopod_api::taints::tolerates;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};

use super::taints;
use crate::meta::{Meta, plus_seconds, reference, time, until};
use crate::plan::{Action, Event, PatchKind, Plan, Target, Tolerate};
use crate::pods;

/// When a pod on a node is to be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionTime {
    /// Never: all taints are tolerated without limit.
    Never,
    /// At this time.
    At(Timestamp),
}

/// Matches the node's NoExecute taints against the pod's tolerations. A taint without `timeAdded`, such as one set
/// manually, counts from `seen`.
pub fn due(pod: &Pod, node: &Node, seen: Timestamp, now: Timestamp) -> EvictionTime {
    let tolerations = pod.spec.as_ref().and_then(|spec| spec.tolerations.as_deref()).unwrap_or_default();
    let mut at: Option<Timestamp> = None;
    for taint in taints::of(node).iter().filter(|taint| taint.effect == "NoExecute") {
        // Only the first matching toleration counts.
        let Some(toleration) = tolerations.iter().find(|toleration| tolerates(toleration, taint)) else {
            return EvictionTime::At(now);
        };
        if let Some(seconds) = toleration.toleration_seconds {
            let mut since = taint.time_added.as_ref().map_or(seen, |time| time.0);
            if [taints::NOT_READY, taints::UNREACHABLE].contains(&taint.key.as_str()) {
                // These two replace each other, which must not postpone the eviction from a flapping node.
                since = since.min(seen);
            }
            // A pod that arrived after the taint was added gets its full toleration period.
            let start = bound_at(pod).map_or(since, |bound| bound.max(since));
            let end = plus_seconds(start, seconds.max(0));
            at = Some(at.map_or(end, |old| old.min(end)));
        }
    }
    at.map_or(EvictionTime::Never, EvictionTime::At)
}

/// When the pod was bound to its node.
fn bound_at(pod: &Pod) -> Option<Timestamp> {
    let scheduled = pods::condition(pod, "PodScheduled").and_then(|c| c.last_transition_time.as_ref());
    scheduled.map(|time| time.0).max(pod.created())
}

/// Reconciles one pod; `scheduled` is when its eviction was scheduled, if it was.
pub fn reconcile(pod: &Pod, node: &Node, scheduled: Option<Timestamp>, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    if pod.deleting() {
        return plan;
    }
    let at = match due(pod, node, scheduled.unwrap_or(now), now) {
        EvictionTime::Never => {
            if scheduled.is_some() {
                let text = format!("Cancelling deletion of Pod {}/{}", pod.namespace(), pod.name());
                plan.note(Event::normal(reference(pod), "TaintManagerEviction", text));
            }
            return plan;
        }
        EvictionTime::At(at) => at,
    };
    if at > now {
        plan.requeue(until(at, now).max(Duration::from_millis(10)));
        return plan;
    }
    let text = format!("Marking for deletion Pod {}/{}", pod.namespace(), pod.name());
    plan.note(Event::normal(reference(pod), "TaintManagerEviction", text));
    let gone = Tolerate { not_found: true, ..Tolerate::default() };
    plan.push(disruption(
        pod,
        "DeletionByTaintManager",
        "Taint manager: deleting due to NoExecute taint",
        now,
    ));
    plan.push(Action::delete(pod).tolerating(gone));
    plan
}

/// The patch that adds the `DisruptionTarget` condition to a pod.
pub(crate) fn disruption(pod: &Pod, reason: &str, message: &str, now: Timestamp) -> Action {
    let mut condition = json!({
        "type": "DisruptionTarget", "status": "True", "reason": reason, "message": message,
        "lastTransitionTime": time(now),
    });
    if let Some(generation) = pod.metadata.generation {
        condition["observedGeneration"] = json!(generation);
    }
    let body = json!({ "metadata": { "uid": pod.uid() }, "status": { "conditions": [condition] } });
    Action::patch_status(Target::of(pod), PatchKind::Strategic, body).tolerating(Tolerate {
        not_found: true,
        conflict: true,
        ..Tolerate::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    fn pod(tolerations: isopod_api::Value) -> Pod {
        isopod_api::object::typed(&json!({
            "metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {"containers": [], "tolerations": tolerations}, "status": {"phase": "Running"},
        }))
        .unwrap()
    }

    fn node() -> Node {
        isopod_api::object::typed(&json!({"metadata": {"name": "n"}, "spec": {"taints": [
            {"key": taints::UNREACHABLE, "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:00Z"}]}}))
        .unwrap()
    }

    #[test]
    fn eviction_waits_for_the_toleration_to_end() {
        let now = plus_seconds(Timestamp::UNIX_EPOCH, 100);
        let unreachable = |seconds: isopod_api::Value| {
            json!([{"key": taints::UNREACHABLE, "operator": "Exists", "effect": "NoExecute",
                "tolerationSeconds": seconds}])
        };
        let show = |tolerations| crate::plan::describe(&reconcile(&pod(tolerations), &node(), None, now));
        assert_eq!(show(unreachable(json!(300))), "requeue 200s\n");
        assert_eq!(show(unreachable(json!(null))), "");
        assert_eq!(show(json!([{"operator": "Exists"}])), "");
        expect![[r#"
            event TaintManagerEviction Marking for deletion Pod d/p
            patch pods/p/status {"metadata":{"uid":"u"},"status":{"conditions":[{"lastTransitionTime":"1970-01-01T00:01:40Z","message":"Taint manager: deleting due to NoExecute taint","reason":"DeletionByTaintManager","status":"True","type":"DisruptionTarget"}]}}
            delete pods/p
        "#]].assert_eq(&show(json!([])));
        assert_eq!(show(unreachable(json!(60))), show(json!([])));
    }

    #[test]
    fn a_taint_without_a_time_counts_from_when_it_was_seen() {
        let node: Node = isopod_api::object::typed(&json!({"metadata": {"name": "n"}, "spec": {"taints": [
            {"key": "k", "effect": "NoExecute"}]}}))
        .unwrap();
        let pod = pod(json!([{"key": "k", "operator": "Exists", "tolerationSeconds": 5}]));
        let seen = plus_seconds(Timestamp::UNIX_EPOCH, 100);
        let show = |scheduled, after| {
            crate::plan::describe(&reconcile(&pod, &node, scheduled, plus_seconds(seen, after)))
        };
        assert_eq!(show(None, 0), "requeue 5s\n");
        assert_eq!(show(Some(seen), 3), "requeue 2s\n");
        assert!(show(Some(seen), 5).contains("delete pods/p"));
    }

    #[test]
    fn eviction_times() {
        let at = |seconds| plus_seconds(Timestamp::UNIX_EPOCH, seconds);
        let limited = json!({"key": taints::UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300});
        let first_counts = pod(json!([{"operator": "Exists"}, limited]));
        assert_eq!(due(&first_counts, &node(), at(900), at(900)), EvictionTime::Never);

        let mut newcomer = pod(json!([limited]));
        newcomer.metadata.creation_timestamp = Some(time(at(800)));
        assert_eq!(due(&newcomer, &node(), at(900), at(900)), EvictionTime::At(at(1100)));

        let mut swapped = node();
        swapped.spec.as_mut().unwrap().taints.as_mut().unwrap()[0].time_added = Some(time(at(200)));
        assert_eq!(due(&pod(json!([limited])), &swapped, at(10), at(200)), EvictionTime::At(at(310)));

        let mut finished = pod(json!([]));
        finished.status.as_mut().unwrap().phase = Some("Succeeded".to_owned());
        assert!(crate::plan::describe(&reconcile(&finished, &node(), None, at(1))).contains("delete pods/p"));
    }
}
