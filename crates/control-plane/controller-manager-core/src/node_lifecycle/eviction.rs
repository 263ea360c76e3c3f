//! Taint-based eviction: evicts pods that do not tolerate a NoExecute taint, or whose toleration has expired.
//!
//! The eviction time derives from the taint's `timeAdded`, or from the controller's start if that is later.
//! Matches upstream's pkg/controller/tainteviction: a scheduled eviction can be cancelled, but not postponed.
//! Unlike there, a shorter toleration hastens it.
//!
//! Also unlike upstream, the Node is read from the API server before a pod is deleted, so that a stale cache cannot
//! cause an eviction for a taint that has been removed.

use std::time::Duration;

use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, ObjectReference, Pod, PodCondition, Taint, TaintEffect};
use isopod_rules::messages::controllers::NODE_TAINT;
use isopod_rules::taints::tolerates;
use jiff::Timestamp;

use super::taints;
use crate::meta::{plus_seconds, reference, until};
use crate::plan::{Action, Event, PatchKind, Plan, Target, Tolerate};
use crate::pods;

/// The reason of an evicted pod's `DisruptionTarget` condition.
const REASON: &str = "DeletionByTaintManager";
/// How often a pod is checked while only the cached Node demands its eviction.
const RECHECK: Duration = Duration::from_secs(10);

/// When a pod on a node is to be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionTime {
    /// Never: all taints are tolerated without limit.
    Never,
    /// At once: a taint is not tolerated.
    Now,
    /// At this time.
    At(Timestamp),
}

/// Matches the node's NoExecute taints against the pod's tolerations. A taint without `timeAdded`, such as one set
/// manually, counts from now.
pub fn due(pod: &Pod, node: &Node, now: Timestamp) -> EvictionTime {
    let tolerations = pod.spec().tolerations();
    let mut at: Option<Timestamp> = None;
    for taint in taints::of(node).iter().filter(|taint| taint.effect() == TaintEffect::NoExecute) {
        // Only the first matching toleration counts.
        let Some(toleration) = tolerations.iter().find(|toleration| tolerates(toleration, taint)) else {
            return EvictionTime::Now;
        };
        if let Some(seconds) = toleration.toleration_seconds() {
            let since = taint.time_added().get().unwrap_or(now);
            // A pod that arrived after the taint was added gets its full toleration period.
            let start = bound_at(pod).map_or(since, |bound| bound.max(since));
            let end = plus_seconds(start, seconds.max(0));
            at = Some(at.map_or(end, |old| old.min(end)));
        }
    }
    at.map_or(EvictionTime::Never, EvictionTime::At)
}

/// The node as a controller sees it that has `started` then. No node could report while no controller ran, so that time
/// does not count against a toleration.
pub fn seen_since(node: &Node, started: Timestamp) -> Node {
    let mut node = node.clone();
    for taint in node.spec_mut().taints_mut() {
        if taint.time_added().get().is_some_and(|added| added < started) {
            taint.set(Taint::TIME_ADDED, started);
        }
    }
    node
}

/// When the pod was bound to its node.
fn bound_at(pod: &Pod) -> Option<Timestamp> {
    let scheduled = pods::condition(pod, "PodScheduled").and_then(|c| c.last_transition_time().get());
    scheduled.max(pod.created())
}

fn cancellation(pod: ObjectReference, namespace: &str, name: &str) -> Event {
    Event::normal(pod, "TaintManagerEviction", format!("Cancelling deletion of Pod {namespace}/{name}"))
}

/// Reports that a pod is gone before its eviction, which was due `at`.
pub fn pod_deleted(namespace: &str, name: &str, uid: String, at: Timestamp, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    if at > now {
        let pod = crate::meta::reference_to::<Pod>(namespace, name, &uid);
        plan.note(cancellation(pod, namespace, name));
    }
    plan
}

/// The time of a `scheduled` eviction after an edit of the pod's tolerations.
pub fn hastened(pod: &Pod, node: &Node, scheduled: Timestamp, now: Timestamp) -> Timestamp {
    match due(pod, node, now) {
        EvictionTime::At(at) => at.min(scheduled),
        EvictionTime::Never | EvictionTime::Now => scheduled,
    }
}

/// Reconciles one pod. `scheduled` is the time of its eviction, which the caller keeps between passes.
pub fn reconcile(pod: &Pod, node: &Node, scheduled: &mut Option<Timestamp>, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let at = match due(pod, node, now) {
        EvictionTime::Never => {
            if scheduled.take().is_some_and(|at| at > now) {
                plan.note(cancellation(reference(pod), pod.namespace(), pod.name()));
            }
            return plan;
        }
        EvictionTime::Now => *scheduled.insert(now),
        // The earlier time is not kept, since it may be that of a further taint, which may go again.
        EvictionTime::At(at) => at.min(*scheduled.get_or_insert(at)),
    };
    if at > now {
        plan.requeue(until(at, now).max(Duration::from_millis(10)));
        return plan;
    }
    let marked = pods::condition(pod, "DisruptionTarget").filter(|condition| condition.status() == "True");
    if pod.deleting() && marked.is_some_and(|condition| condition.reason() == REASON) {
        return plan;
    }
    let text = format!("Marking for deletion Pod {}/{}", pod.namespace(), pod.name());
    plan.note(Event::normal(reference(pod), "TaintManagerEviction", text));
    // A terminating pod gets the condition too, so that a Job's failure policy sees why it never finished.
    plan.push(disruption(pod, REASON, NODE_TAINT, now));
    if !pod.deleting() {
        plan.push(Action::delete(pod));
    }
    plan
}

/// Decides again with the `live` Node, if the cached one evicts the pod. The cache may show a taint that was gone before
/// the pod came. If the taint returns, a new list shows no change, so the pod is requeued.
pub fn confirm(pod: &Pod, live: Option<&Node>, scheduled: &mut Option<Timestamp>, now: Timestamp) -> Plan {
    let mut plan = reconcile(pod, live.unwrap_or_default(), scheduled, now);
    if plan.actions().next().is_none() {
        plan.requeue(RECHECK);
    }
    plan
}

/// The patch that adds the `DisruptionTarget` condition to a pod.
pub(crate) fn disruption(pod: &Pod, reason: &str, message: &str, now: Timestamp) -> Action {
    let before = pods::condition(pod, "DisruptionTarget").filter(|condition| condition.status() == "True");
    let since = before.and_then(|condition| condition.last_transition_time().get()).unwrap_or(now);
    let condition = PodCondition::default()
        .with(PodCondition::TYPE, "DisruptionTarget")
        .with(PodCondition::STATUS, "True")
        .with(PodCondition::REASON, reason)
        .with(PodCondition::MESSAGE, message)
        .with(PodCondition::LAST_TRANSITION_TIME, since)
        .with_or_omit(PodCondition::OBSERVED_GENERATION, pod.generation());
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
    use isopod_api::view::core::{PodPhase, PodStatus};
    use isopod_api::view::meta::ObjectMeta;

    fn pod(tolerations: isopod_api::Value) -> Pod {
        let spec = json!({"tolerations": tolerations});
        isopod_fixtures::pod("p").uid("u").spec(spec).phase("Running").build()
    }

    fn node() -> Node {
        Node::from_json(json!({"metadata": {"name": "n"}, "spec": {"taints": [
            {"key": taints::UNREACHABLE, "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:00Z"}]}}))
    }

    #[test]
    fn eviction_waits_for_the_toleration_to_end() {
        let now = plus_seconds(Timestamp::UNIX_EPOCH, 100);
        let unreachable = |seconds: isopod_api::Value| {
            json!([{"key": taints::UNREACHABLE, "operator": "Exists", "effect": "NoExecute",
                "tolerationSeconds": seconds}])
        };
        let show =
            |tolerations| crate::plan::describe(&reconcile(&pod(tolerations), &node(), &mut None, now));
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
        let node = Node::from_json(json!({"metadata": {"name": "n"}, "spec": {"taints": [
            {"key": "k", "effect": "NoExecute"}]}}));
        let pod = pod(json!([{"key": "k", "operator": "Exists", "tolerationSeconds": 5}]));
        let seen = plus_seconds(Timestamp::UNIX_EPOCH, 100);
        let mut scheduled = None;
        let mut show =
            |after| crate::plan::describe(&reconcile(&pod, &node, &mut scheduled, plus_seconds(seen, after)));
        let edited = |scheduled| hastened(&pod, &node, plus_seconds(seen, scheduled), seen);
        assert_eq!([edited(600), edited(2)], [plus_seconds(seen, 5), plus_seconds(seen, 2)]);
        assert_eq!(show(0), "requeue 5s\n");
        assert_eq!(show(3), "requeue 2s\n");
        assert!(show(5).contains("delete pods/p"));
        assert!(show(6).contains("delete pods/p"), "a failed deletion is repeated without another wait");
    }

    #[test]
    fn a_scheduled_eviction_is_cancelled_or_hastened_but_never_postponed() {
        let at = |seconds| plus_seconds(Timestamp::UNIX_EPOCH, seconds);
        for (tolerations, first_line) in [
            (json!([{"operator": "Exists", "tolerationSeconds": 3600}]), "requeue 200s"),
            (json!([{"operator": "Exists", "tolerationSeconds": 120}]), "requeue 20s"),
            (json!([{"operator": "Exists"}]), "event TaintManagerEviction Cancelling deletion of Pod d/p"),
            (json!([]), "event TaintManagerEviction Marking for deletion Pod d/p"),
        ] {
            let plan = reconcile(&pod(tolerations), &node(), &mut Some(at(300)), at(100));
            assert_eq!(crate::plan::describe(&plan).lines().next(), Some(first_line));
        }
    }

    #[test]
    fn a_terminating_pod_is_marked_once() {
        let show = |reason: &str| {
            let mut pod = pod(json!([]));
            pod.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
            let condition = json!({"type": "DisruptionTarget", "status": "True", "reason": reason,
                "lastTransitionTime": "1970-01-01T00:00:07Z"});
            pod.set(Pod::STATUS, json!({"conditions": [condition]}));
            crate::plan::describe(&reconcile(
                &pod,
                &node(),
                &mut None,
                plus_seconds(Timestamp::UNIX_EPOCH, 100),
            ))
        };
        let text = show("EvictionByEvictionAPI");
        assert!(
            text.contains(REASON) && text.contains("00:00:07Z") && !text.contains("delete pods"),
            "{text}"
        );
        assert_eq!(show(REASON), "");
    }

    #[test]
    fn eviction_time_follows_the_first_toleration_and_pod_creation() {
        let at = |seconds| plus_seconds(Timestamp::UNIX_EPOCH, seconds);
        let limited = json!({"key": taints::UNREACHABLE, "operator": "Exists", "tolerationSeconds": 300});
        let first_counts = pod(json!([{"operator": "Exists"}, limited]));
        assert_eq!(due(&first_counts, &node(), at(900)), EvictionTime::Never);

        let mut newcomer = pod(json!([limited]));
        newcomer.metadata_mut().set(ObjectMeta::CREATION_TIMESTAMP, at(800));
        assert_eq!(due(&newcomer, &node(), at(900)), EvictionTime::At(at(1100)));

        let mut swapped = node();
        swapped.spec_mut().taints_mut()[0].set(Taint::TIME_ADDED, at(200));
        let plan = reconcile(&pod(json!([limited])), &swapped, &mut Some(at(310)), at(200));
        assert_eq!(plan.requeue_after, Some(Duration::from_secs(110)));

        let mut finished = pod(json!([]));
        finished.status_mut().set(PodStatus::PHASE, PodPhase::Succeeded);
        assert!(
            crate::plan::describe(&reconcile(&finished, &node(), &mut None, at(1))).contains("delete pods/p")
        );
    }

    #[test]
    fn a_pod_that_is_deleted_before_its_eviction_cancels_it() {
        let at = |seconds| plus_seconds(Timestamp::UNIX_EPOCH, seconds);
        let show = |now| crate::plan::describe(&pod_deleted("d", "p", "u".into(), at(300), at(now)));
        assert_eq!(
            [show(100), show(300)],
            ["event TaintManagerEviction Cancelling deletion of Pod d/p\n", ""]
        );
    }

    #[test]
    fn only_a_taint_of_the_live_node_evicts() {
        let show =
            |live| crate::plan::describe(&confirm(&pod(json!([])), live, &mut None, Timestamp::UNIX_EPOCH));
        let (tainted, untainted) = (node(), Node::default());
        assert!(show(Some(&tainted)).contains("delete pods/p"));
        assert_eq!([show(Some(&untainted)), show(None)], ["requeue 10s\n"; 2]);
    }

    #[test]
    fn the_time_before_the_controller_started_does_not_count_against_a_toleration() {
        let pod = pod(json!([{"operator": "Exists", "tolerationSeconds": 300}]));
        let started = plus_seconds(Timestamp::UNIX_EPOCH, 30_000);
        assert_eq!(
            due(&pod, &seen_since(&node(), started), started),
            EvictionTime::At(plus_seconds(started, 300))
        );
    }
}
