//! Tests of the state through scheduling cycles and watch events.

use super::*;
use isopod_api::release::{Release, Selection};
use isopod_api::view::View;
use isopod_api::view::core::{PersistentVolumeClaim, Pod};
use isopod_api::{Value, json};
use isopod_client::Change;
use isopod_scheduler_core::plugins::{ProfileOptions, profile};
use isopod_scheduler_core::queue::Backoff;

fn pod(node: &str, phase: &str) -> Arc<Pod> {
    let pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {"containers": [], "nodeName": node}, "status": {"phase": phase}});
    Arc::new(Pod::from_json(pod))
}
fn state() -> State {
    State::new(vec![profile(&ProfileOptions::default()).expect("a profile")], Backoff::default(), true)
}

#[test]
fn an_assumed_pod_stays_until_its_binding_fails() {
    let mut state = state();
    state.pod_changed(&Change::Added(pod("", "Pending")), Duration::ZERO);
    let info = state.queue.pop().expect("waiting");
    state.assume("n", info);
    let update = Change::Updated { old: pod("", "Pending"), new: pod("", "Pending") };
    state.pod_changed(&update, Duration::ZERO);
    assert_eq!(state.cache.node_of("u"), Some("n"), "a status update does not unassume");
    state.unassume("u", Duration::ZERO);
    assert_eq!(state.cache.node_of("u"), None);
    assert_eq!(state.queue.tick(Duration::from_secs(1)), None);
    assert!(state.queue.pop().is_some(), "tried again after its back-off");
}

#[test]
fn pod_is_retried_when_its_pvc_is_bound() {
    let claim = |bound: bool| {
        let phase = if bound { "Bound" } else { "Pending" };
        let claim = json!({"metadata": {"name": "c", "namespace": "d"}, "spec": {"volumeName": "v"},
                "status": {"phase": phase}});
        Arc::new(PersistentVolumeClaim::from_json(claim))
    };
    let mut state = state();
    state.pod_changed(&Change::Added(pod("", "Pending")), Duration::ZERO);
    state.queue.pop().expect("waiting");
    state.queue.refused("u", vec!["VolumeBinding"], Duration::ZERO);
    let later = Duration::from_secs(2);
    state.claim_changed(&Change::Updated { old: claim(false), new: claim(true) }, later);
    assert!(state.queue.pop().is_some());
}

#[test]
fn a_late_failure_after_the_binding_was_seen_changes_nothing() {
    let mut state = state();
    state.pod_changed(&Change::Added(pod("", "Pending")), Duration::ZERO);
    let info = state.queue.pop().expect("waiting");
    state.assume("n", info);
    state.pod_changed(&Change::Updated { old: pod("", ""), new: pod("n", "") }, Duration::ZERO);
    state.unassume("u", Duration::ZERO);
    assert_eq!(state.cache.node_of("u"), Some("n"));
    assert!(state.queue.is_empty());
    state.pod_changed(&Change::Updated { old: pod("n", ""), new: pod("n", "Succeeded") }, Duration::ZERO);
    assert_eq!(state.cache.node_of("u"), None, "a finished pod holds nothing");
}

const NOW: Duration = Duration::ZERO;

fn object<K: View>(value: &Value) -> Arc<K> {
    Arc::new(K::from_json(value.clone()))
}

/// A pod that fills the node.
fn large(uid: &str, more: Value) -> Arc<Pod> {
    let mut pod = json!({"metadata": {"name": uid, "namespace": "d", "uid": uid},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1"}}}]}});
    isopod_api::patch::merge_patch(&mut pod, &more);
    object(&pod)
}

fn with_node() -> State {
    let mut state = state();
    let node = json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": "1", "pods": "9"}}});
    state.node_changed(&Change::Added(object(&node)), NOW);
    state
}

fn attempt(state: &mut State, pod: Arc<Pod>) -> Decision {
    state.pod_changed(&Change::Added(pod), NOW);
    let pod = state.next(NOW).expect("a pod");
    state.decide(&pod, NOW, &mut |_| 0)
}

fn message(decision: Decision) -> String {
    if let Decision::Wait { message, .. } = decision { message } else { String::new() }
}

#[test]
fn a_replaced_pod_leaves_its_node() {
    let mut state = with_node();
    let old = large("old", json!({"spec": {"nodeName": "n"}}));
    state.pod_changed(&Change::Added(old.clone()), NOW);
    state.pod_changed(&Change::Updated { old, new: large("new", json!({})) }, NOW);
    assert_eq!((state.cache.node_of("old"), state.queue.len()), (None, 1));
}

#[test]
fn a_preemptor_is_held_until_its_evictions_return() {
    for succeeded in [true, false] {
        let mut state = with_node();
        state.pod_changed(&Change::Added(large("low", json!({"spec": {"nodeName": "n"}}))), NOW);
        attempt(&mut state, large("high", json!({"spec": {"priority": 9}})));
        let later = Duration::from_secs(600);
        assert!(state.next(later).is_err());
        state.evicted_for("high", succeeded, later);
        assert_eq!(state.next(later + Duration::from_secs(1)).is_ok(), !succeeded, "a failure is retried");
    }
}

#[test]
fn cleared_nomination_requeues_other_pods() {
    let nominee = large(
        "nominee",
        json!({"spec": {"schedulingGates": [{"name": "g"}]}, "status": {"nominatedNodeName": "n"}}),
    );
    let cleared = large("nominee", json!({"spec": {"schedulingGates": [{"name": "g"}]}}));
    let bound = large("nominee", json!({"spec": {"nodeName": "elsewhere"}}));
    let updated = |new| Change::Updated { old: nominee.clone(), new };
    for change in [Change::Deleted(nominee.clone()), updated(cleared), updated(bound)] {
        let mut state = with_node();
        state.pod_changed(&Change::Added(nominee.clone()), NOW);
        assert_eq!(
            message(attempt(&mut state, large("other", json!({})))),
            "0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, \
             preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod."
        );
        state.pod_changed(&change, NOW);
        let pod = state.next(NOW).expect("woken");
        assert!(matches!(state.decide(&pod, NOW, &mut |_| 0), Decision::Bind { .. }));
    }
}

#[test]
fn a_nomination_that_pre_bind_moves_requeues_other_pods() {
    let nominee = |node: &str| large("nominee", json!({"status": {"nominatedNodeName": node}}));
    let mut state = with_node();
    state.pod_changed(&Change::Added(nominee("n")), NOW);
    let info = state.queue.pop().expect("waiting");
    assert!(matches!(attempt(&mut state, large("other", json!({}))), Decision::Wait { .. }));
    state.assume("elsewhere", info);
    state.pod_changed(&Change::Updated { old: nominee("n"), new: nominee("elsewhere") }, NOW);
    let pod = state.next(NOW).expect("woken");
    assert_eq!(pod.uid, "other");
    assert!(matches!(state.decide(&pod, NOW, &mut |_| 0), Decision::Bind { .. }));
}

#[test]
fn no_nodes_message_has_no_suffix_and_nomination_is_kept() {
    let mut state = state();
    let pod =
        large("p", json!({"spec": {"preemptionPolicy": "Never"}, "status": {"nominatedNodeName": "n"}}));
    assert_eq!(message(attempt(&mut state, pod)), "no nodes available to schedule pods");
    assert_eq!(state.cache.nominated_node("p"), Some("n"));
}

#[test]
fn pod_deleted_in_pre_bind_releases_its_node_resources_and_pv() {
    let mut state = with_node();
    let class = json!({"metadata": {"name": "s"}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer"});
    state.cache.storage.set_class(object(&class));
    let spec = json!({"storageClassName": "s", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
        "resources": {"requests": {"storage": "1Gi"}}});
    state.cache.storage.set_volume(object(
        &json!({"metadata": {"name": "v"}, "spec": spec, "status": {"phase": "Available"}}),
    ));
    let mut mounting = |name: &str| {
        state
            .cache
            .storage
            .set_claim(object(&json!({"metadata": {"name": name, "namespace": "d"}, "spec": spec})));
        large(
            name,
            json!({"spec": {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]}}),
        )
    };
    let (first, second) = (mounting("first"), mounting("second"));
    assert!(matches!(attempt(&mut state, first.clone()), Decision::Bind { .. }));
    state.begin_pre_bind("first");
    let new = large("first", json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
    state.pod_changed(&Change::Updated { old: first, new }, NOW);
    assert_eq!(
        (state.check_pre_bind("first"), state.cache.node_of("first")),
        (Err(Cancelled::PodGone), None)
    );
    assert!(matches!(attempt(&mut state, second), Decision::Wait { .. }));
    state.unassume("first", NOW);
    let second = state.next(NOW).expect("woken");
    assert!(matches!(state.decide(&second, NOW, &mut |_| 0), Decision::Bind { .. }));
}

#[test]
fn a_pod_updated_while_assumed_is_retried_with_its_latest_version() {
    let mut state = with_node();
    let old = large("p", json!({}));
    attempt(&mut state, old.clone());
    let new = large("p", json!({"metadata": {"labels": {"app": "web"}}}));
    state.pod_changed(&Change::Updated { old, new }, NOW);
    state.unassume("p", NOW);
    assert_eq!(state.next(Duration::from_secs(1)).expect("retried").labels().len(), 1);
}

#[test]
fn a_pods_latency_is_known_if_its_binding_is_observed_before_the_response() {
    let (mut state, queued) = (state(), Duration::from_secs(3));
    state.pod_changed(&Change::Added(pod("", "Pending")), queued);
    let info = state.queue.pop().expect("waiting");
    state.assume("n", info);
    state.pod_changed(&Change::Updated { old: pod("", ""), new: pod("n", "") }, queued * 2);
    assert_eq!(state.bound("u"), Some((1, queued)));
    assert!(state.confirmed.is_empty());
}

#[test]
fn the_message_reports_preemption_and_no_idle_deallocation_from_v1_37() {
    isopod_testkit::own_process!();
    let no_victims = "preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.";
    let found = " preemption: found a potential placement for pod on node n, preempting 1 victims";
    for (release, priority, suffix) in [
        (Release::V1_36, 0, format!(" no new claims to deallocate, {no_victims}")),
        (Release::V1_36, 9, String::new()),
        (Release::V1_37, 0, format!(" {no_victims}")),
        (Release::V1_37, 9, found.to_owned()),
    ] {
        Selection::of(release).apply();
        let mut state = with_node();
        state.pod_changed(&Change::Added(large("low", json!({"spec": {"nodeName": "n"}}))), NOW);
        let decision = attempt(&mut state, large("new", json!({"spec": {"priority": priority}})));
        assert_eq!(message(decision), format!("0/1 nodes are available: 1 Insufficient cpu.{suffix}"));
    }
}
