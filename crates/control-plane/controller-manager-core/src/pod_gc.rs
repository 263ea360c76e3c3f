//! Pod garbage collection: excess terminated pods, pods of deleted nodes, and unscheduled terminating pods.

mod candidates;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::core::{Pod, PodCondition, PodPhase, PodStatus};
use isopod_rules::messages::controllers::NODE_GONE;
use jiff::Timestamp;

use crate::meta::until;
use crate::node_summary::NodeSummary;
use crate::plan::{Action, PatchKind, Plan, Target, Tolerate};
use crate::pods;
pub use candidates::Candidates;

/// Time a node must be missing before its pods count as orphaned: the cache may show a pod before its node.
pub const QUARANTINE: Duration = Duration::from_secs(40);
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// When each missing node was first missed, kept between passes.
#[derive(Debug, Default)]
pub struct MissingNodes(BTreeMap<String, Timestamp>);

/// What one pass found.
#[derive(Debug, Default)]
pub struct GcResult {
    /// Deletions that need no further check: one plan for each pod, so that one failure does not hold up the others.
    pub plans: Vec<Plan>,
    /// Nodes whose pods are deleted if a live read confirms that the node does not exist.
    pub suspects: BTreeSet<String>,
}

/// The part of the cluster that one pass looks at; see [`Candidates`].
pub struct View<'a> {
    /// The finished pods that exceed the threshold.
    pub surplus: Vec<Arc<Pod>>,
    /// The pods that are being deleted.
    pub terminating: Vec<Arc<Pod>>,
    /// The names of the nodes that pods are bound to.
    pub used_nodes: Vec<String>,
    /// A node by its name.
    pub node: &'a dyn Fn(&str) -> Option<Arc<NodeSummary>>,
}

/// Decides which pods to delete.
pub fn pass(view: View<'_>, missing: &mut MissingNodes, now: Timestamp) -> GcResult {
    // A pod may have been replaced under its name since it was chosen.
    let finished = view.surplus.iter().filter(|pod| pods::is_terminal(pod));
    let is_down = |node: Arc<NodeSummary>| {
        node.is_ready != Some(true) && node.taints.iter().any(|taint| taint.key() == OUT_OF_SERVICE)
    };
    let stuck = view.terminating.iter().filter(|pod| {
        pod.deleting() && (pods::node(pod).is_empty() || (view.node)(pods::node(pod)).is_some_and(is_down))
    });
    let plans = finished.chain(stuck).map(|pod| fail_and_delete(pod, None, now)).collect();
    let mut found = GcResult { plans, suspects: BTreeSet::new() };
    let absent: BTreeSet<_> =
        view.used_nodes.into_iter().filter(|name| (view.node)(name).is_none()).collect();
    missing.0.retain(|node, _| absent.contains(node));
    for node in absent {
        let since = *missing.0.entry(node.clone()).or_insert(now);
        if until(now, since) >= QUARANTINE {
            found.suspects.insert(node);
        }
    }
    found
}

/// Deletes the pods of a node that is confirmed not to exist.
pub fn orphaned(pods: &[Arc<Pod>], node: &str, now: Timestamp) -> Vec<Plan> {
    let orphans = pods.iter().filter(|pod| pods::node(pod) == node);
    orphans.map(|pod| fail_and_delete(pod, Some(NODE_GONE), now)).collect()
}

/// The owner may still count a pod that ran, so it is marked Failed before it is deleted.
fn fail_and_delete(pod: &Pod, why: Option<&str>, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    if !pods::is_terminal(pod) {
        let mut status = PodStatus::default().with(PodStatus::PHASE, PodPhase::Failed);
        if let Some(message) = why {
            let condition = PodCondition::default()
                .with(PodCondition::TYPE, "DisruptionTarget")
                .with(PodCondition::STATUS, "True")
                .with(PodCondition::REASON, "DeletionByPodGC")
                .with(PodCondition::MESSAGE, message)
                .with(PodCondition::LAST_TRANSITION_TIME, now)
                .with_or_omit(PodCondition::OBSERVED_GENERATION, pod.generation());
            status.set(PodStatus::CONDITIONS, [condition]);
        }
        status.set_or_omit(PodStatus::OBSERVED_GENERATION, pod.generation());
        // A newer pod may have succeeded. A conflict ends the plan, and the next pass looks again.
        let metadata = json!({ "resourceVersion": pod.resource_version(), "uid": pod.uid() });
        let body = json!({ "metadata": metadata, "status": status });
        plan.push(
            Action::patch_status(Target::of(pod), PatchKind::Strategic, body)
                .tolerating(Tolerate { not_found: true, ..Tolerate::default() }),
        );
    }
    plan.push(Action::delete(pod).grace(0));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::plus_seconds;
    use expect_test::expect;
    use isopod_api::view::core::Node;
    use isopod_api::view::meta::ObjectMeta;

    /// A pass over the candidates among `pods`.
    fn pass(
        pods: &[Arc<Pod>],
        nodes: &BTreeMap<String, Arc<Node>>,
        threshold: i64,
        missing: &mut MissingNodes,
        now: Timestamp,
    ) -> GcResult {
        let mut candidates = Candidates::default();
        pods.iter().for_each(|pod| candidates.update(None, Some(pod)));
        let read = |keys: Vec<String>| {
            pods.iter().filter(|pod| keys.contains(&crate::meta::key(pod.as_ref()))).cloned().collect()
        };
        let view = View {
            surplus: read(candidates.surplus(threshold)),
            terminating: read(candidates.terminating()),
            used_nodes: candidates.nodes(),
            node: &|name| nodes.get(name).map(|node| Arc::new(NodeSummary::of(node))),
        };
        super::pass(view, missing, now)
    }

    fn describe(plans: &[Plan]) -> String {
        plans.iter().map(crate::plan::describe).collect()
    }

    fn pod(name: &str, node: &str, phase: &str, deleting: bool) -> Arc<Pod> {
        let deleted = deleting.then_some("1970-01-01T00:00:00Z");
        isopod_fixtures::pod(name).version("5").on(node).phase(phase).deleted(deleted).arc()
    }

    #[test]
    fn orphans_wait_and_finished_pods_are_limited() {
        let pods = [
            pod("done1", "n", "Succeeded", false),
            pod("done2", "n", "Failed", false),
            pod("lost", "gone", "Running", false),
            pod("unplaced", "", "Pending", true),
        ];
        let nodes = BTreeMap::from([("n".to_owned(), Arc::new(Node::default()))]);
        let mut missing = MissingNodes::default();
        let start = Timestamp::UNIX_EPOCH;
        let first = pass(&pods, &nodes, 1, &mut missing, start);
        assert!(first.suspects.is_empty());
        expect![[r#"
            delete pods/done1 grace=0
            patch pods/unplaced/status {"metadata":{"resourceVersion":"5","uid":"unplaced"},"status":{"phase":"Failed"}}
            delete pods/unplaced grace=0
        "#]]
        .assert_eq(&describe(&first.plans));
        assert_eq!(first.plans.len(), 2, "one for each pod");
        let later = pass(&pods, &nodes, 0, &mut missing, plus_seconds(start, 41));
        assert_eq!(later.suspects, BTreeSet::from(["gone".to_owned()]));
        expect![[r#"
            patch pods/lost/status {"metadata":{"resourceVersion":"5","uid":"lost"},"status":{"conditions":[{"lastTransitionTime":"1970-01-01T00:00:00Z","message":"PodGC: node no longer exists","reason":"DeletionByPodGC","status":"True","type":"DisruptionTarget"}],"phase":"Failed"}}
            delete pods/lost grace=0
        "#]].assert_eq(&describe(&orphaned(&pods, "gone", start)));
    }

    #[test]
    fn a_pod_of_an_out_of_service_node_is_no_disruption_target() {
        let node =
            json!({"metadata": {}, "spec": {"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]}});
        let nodes = BTreeMap::from([("n".to_owned(), Arc::new(Node::from_json(node)))]);
        let mut stuck = pod("stuck", "n", "Running", true).as_ref().clone();
        stuck.metadata_mut().set(ObjectMeta::GENERATION, 3);
        let found = pass(&[Arc::new(stuck)], &nodes, 0, &mut MissingNodes::default(), Timestamp::UNIX_EPOCH);
        expect![[r#"
            patch pods/stuck/status {"metadata":{"resourceVersion":"5","uid":"stuck"},"status":{"observedGeneration":3,"phase":"Failed"}}
            delete pods/stuck grace=0
        "#]].assert_eq(&describe(&found.plans));
    }

    #[test]
    fn a_pod_that_has_changed_is_neither_failed_nor_deleted() {
        let plan = fail_and_delete(&pod("lost", "gone", "Running", false), None, Timestamp::UNIX_EPOCH);
        assert!(!plan.actions().next().unwrap().tolerate.conflict);
    }
}
