//! Broken, stuck and misplaced daemon pods, and lost revisions.

use isopod_api::view::core::PodSpec;
use isopod_api::view::meta::ObjectMeta;

use super::*;
use crate::meta::set_annotation;

fn settled(rolling: Value) -> World {
    let mut w = world(json!({"type": "RollingUpdate", "rollingUpdate": rolling}));
    set_annotation(w.set.metadata_mut(), "deprecated.daemonset.template.generation", "1");
    w.settle();
    w.log.clear();
    w
}

impl World {
    fn pod(&mut self, index: usize) -> &mut Pod {
        Arc::make_mut(&mut self.pods[index])
    }

    fn set_phase(&mut self, index: usize, phase: &str) {
        self.pod(index).set(Pod::STATUS, json!({"phase": phase}));
    }

    fn plan(&self, settled: bool) -> Plan {
        let (nodes, pods, revisions) = (self.nodes.clone(), self.pods.clone(), self.revisions.clone());
        let view = View { nodes, pods, revisions, settled, held: HeldPods::new() };
        reconcile(&Arc::new(self.set.clone()), view, "2026-01-01T01:00:00Z".parse().unwrap())
    }

    /// The pod writes of the next pass.
    fn pod_writes(&self) -> Vec<String> {
        let text = crate::plan::describe(&self.plan(true));
        text.lines().filter(|line| line.contains(" pods/")).map(str::to_owned).collect()
    }

    /// Changes the template and creates its revision.
    fn begin_update(&mut self, image: &str) {
        self.update(image);
        set_annotation(self.set.metadata_mut(), "deprecated.daemonset.template.generation", image);
        self.plan(true).actions().for_each(|action| self.write(&action.write));
    }
}

#[test]
fn unavailable_old_pod_counts_against_max_unavailable() {
    let mut w = settled(json!({"maxUnavailable": 1}));
    w.set_phase(1, "Running");
    w.begin_update("v2");
    assert_eq!(w.pod_writes(), ["regardless: delete pods/ds-1"]);
}

#[test]
fn a_finished_pod_that_is_stuck_deleting_is_replaced() {
    let mut w = settled(json!({}));
    w.set_phase(0, "Failed");
    w.pod(0).metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
    assert_eq!(w.pod_writes(), ["slow: create pods/"]);
}

#[test]
fn with_surge_a_failed_pod_is_replaced_at_once_and_deleted_even_if_that_fails() {
    let mut w = settled(json!({"maxSurge": 1, "maxUnavailable": 0}));
    w.set_phase(0, "Failed");
    assert_eq!(w.pod_writes(), ["slow: create pods/", "regardless: delete pods/ds-0"]);
}

#[test]
fn a_node_in_back_off_keeps_its_finished_pod_and_gets_no_other() {
    for phase in [Some("Failed"), Some("Succeeded"), None] {
        let mut w = settled(json!({"maxSurge": 1, "maxUnavailable": 0}));
        match phase {
            Some(phase) => w.set_phase(0, phase),
            None => drop(w.pods.remove(0)),
        }
        let held = HeldPods::from([("n1".to_owned(), BTreeSet::new())]);
        let view = View { nodes: w.nodes, pods: w.pods, revisions: w.revisions, settled: true, held };
        let plan = crate::plan::describe(&reconcile(&Arc::new(w.set), view, Timestamp::UNIX_EPOCH));
        assert!(!plan.contains(" pods/"), "{plan}");
    }
}

#[test]
fn an_update_removes_old_pods_from_tainted_nodes() {
    for rolling in [json!({"maxUnavailable": 1}), json!({"maxSurge": 1, "maxUnavailable": 0})] {
        let mut w = settled(rolling);
        w.nodes[0] = node("n1", json!({"taints": [{"key": "x", "effect": "NoSchedule"}]}));
        w.settle();
        assert_eq!(w.pods.len(), 3);
        w.begin_update("v2");
        w.settle();
        assert_eq!(w.pods.iter().map(|pod| pods::node(pod)).collect::<Vec<_>>(), ["down", "n2"]);
    }
}

#[test]
fn pods_of_the_current_template_generation_survive_another_hash() {
    let mut w = settled(json!({}));
    set_label(w.pod(0).metadata_mut(), REVISION_HASH, "upstream");
    assert!(w.plan(true).is_idle());
}

#[test]
fn an_unbound_pod_without_a_target_is_ignored() {
    let mut w = settled(json!({}));
    w.pods.push(w.pods[0].clone());
    w.pod(3).remove(Pod::SPEC);
    assert!(w.plan(true).is_idle());
}

#[test]
fn duplicate_pods_of_equal_age_keep_the_first_by_name() {
    let mut w = settled(json!({}));
    w.pods.push(w.pods[0].clone());
    w.pod(3).metadata_mut().set(ObjectMeta::NAME, "a");
    w.pod(3).metadata_mut().set(ObjectMeta::UID, "z");
    assert_eq!(w.pod_writes(), ["regardless: delete pods/ds-0"]);
}

#[test]
fn an_unsettled_pass_does_not_observe_the_generation() {
    let mut w = settled(json!({}));
    w.set.metadata_mut().set(ObjectMeta::GENERATION, 2);
    assert!(w.plan(false).is_idle());
    assert!(!w.plan(true).is_idle());
}

#[test]
fn a_revision_in_use_counts_towards_the_limit() {
    let mut w = world(json!({"type": "OnDelete"}));
    w.set.spec_mut().set(DaemonSetSpec::REVISION_HISTORY_LIMIT, 1);
    for image in ["v1", "v2", "v3"] {
        w.update(image);
        w.settle();
    }
    assert_eq!(w.revisions.iter().map(|revision| revision.revision()).collect::<Vec<_>>(), [1, 3]);
}

#[test]
fn a_time_limited_toleration_is_replaced() {
    let limited = json!({"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute",
        "tolerationSeconds": 5});
    let all = tolerations(&PodSpec::from_json(json!({"containers": [], "tolerations": [limited]})));
    assert_eq!((all.len(), all[0].toleration_seconds()), (6, None));
}

#[test]
fn with_surge_a_ready_old_pod_stays_until_the_new_one_is_available() {
    let mut w = settled(json!({"maxSurge": 1, "maxUnavailable": 0}));
    w.begin_update("v2");
    w.plan(true).actions().for_each(|action| w.write(&action.write));
    w.set.spec_mut().set(DaemonSetSpec::MIN_READY_SECONDS, 7200);
    assert!(w.pod_writes().iter().all(|write| !write.contains("delete")));
}

#[test]
fn nothing_else_happens_until_an_orphan_is_adopted() {
    let mut w = settled(json!({}));
    w.set_phase(0, "Failed");
    w.pod(0).metadata_mut().remove(ObjectMeta::OWNER_REFERENCES);
    assert_eq!(w.plan(true).actions().count(), 1);
}

#[test]
fn a_taken_revision_name_raises_the_collision_count() {
    let mut w = world(json!({"type": "OnDelete"}));
    let name = |plan: &Plan| plan.actions().next().unwrap().write.target().name.clone();
    let plan = w.plan(true);
    let taken = name(&plan);
    let exists = crate::plan::ApiError {
        code: 409,
        reason: "AlreadyExists".into(),
        message: String::new(),
        namespace_terminating: false,
    };
    let next = plan.then.unwrap()(&crate::plan::Outcome { failures: Vec::new(), results: vec![Err(exists)] });
    next.actions().for_each(|action| w.write(&action.write));
    assert_eq!(w.set.status().collision_count(), Some(1));
    assert!(next.retry && name(&w.plan(true)) != taken);
}

#[test]
fn an_unsettled_pass_does_not_repeat_an_adoption() {
    let mut w = settled(json!({}));
    w.pod(0).metadata_mut().remove(ObjectMeta::OWNER_REFERENCES);
    assert!(w.plan(false).is_idle());
    assert!(!w.plan(true).is_idle());
}
