//! Tests of the back-off for pods that end at once.

use isopod_api::view::apps::ReplicaSet;
use isopod_api::{Value, json};

use super::*;

fn at(second: i64) -> Timestamp {
    plus_seconds(Timestamp::UNIX_EPOCH, 1_000_000 + second)
}

fn owner(generation: i64) -> Arc<ReplicaSet> {
    sized_owner(generation, 5, "old")
}

fn sized_owner(generation: i64, replicas: i64, node: &str) -> Arc<ReplicaSet> {
    let spec = json!({"replicas": replicas, "template": {"spec": {"nodeName": node}}});
    isopod_fixtures::namespaced("web").uid("u").metadata(json!({"generation": generation})).spec(spec).arc()
}

fn pod(created: i64, patch: &Value) -> Arc<Pod> {
    let owners = json!([{"kind": "ReplicaSet", "name": "web", "uid": "u", "controller": true}]);
    let metadata = json!({"ownerReferences": owners, "creationTimestamp": at(created).to_string()});
    isopod_fixtures::pod(&format!("p{created}")).metadata(metadata).patch(patch.clone()).arc()
}

fn rejected() -> Value {
    json!({"spec": {"nodeName": "n"}, "status": {"phase": "Failed", "reason": "OutOfcpu", "message": "no room"}})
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
fn a_change_that_only_lowers_the_replicas_keeps_the_wait() {
    for (replicas, node, left) in [(3, "old", Some(40)), (3, "new", None), (4, "new", None), (5, "old", None)]
    {
        let mut backoff = holding();
        assert!(!backoff.decide(&*sized_owner(2, 4, "old"), &[], at(80)).held.is_empty());
        let decision = backoff.decide(&*sized_owner(3, replicas, node), &[], at(90));
        assert_eq!(decision.next_round, left.map(Duration::from_secs), "{replicas} {node}");
    }
}

#[test]
fn a_relief_on_the_node_of_the_failed_pod_ends_the_wait() {
    let mut backoff = holding();
    assert!(!backoff.relieve("other", Relief::Node, at(80)));
    assert!(backoff.relieve("n", Relief::Room, at(80)));
    assert_eq!(backoff.decide(&*owner(1), &[], at(80)).next_round, Some(Duration::from_secs(1)));
    assert!(backoff.decide(&*owner(1), &[], at(81)).held.is_empty());
    // Room does not help this pod, and the delay is still the same.
    backoff.observe(
        &pod(81, &json!({})),
        &pod(81, &json!({"spec": {"nodeName": "n"}, "status": {"phase": "Failed"}})),
        at(81),
    );
    assert!(!backoff.relieve("n", Relief::Room, at(81)));
    assert_eq!(backoff.decide(&*owner(1), &[], at(81)).next_round, Some(Duration::from_secs(64)));
    assert!(backoff.relieve("n", Relief::Node, at(82)));
    assert_eq!(backoff.decide(&*owner(2), &[], at(82)).forgotten_nodes, ["n"]);
}

#[test]
fn endless_reliefs_cause_a_round_a_minute() {
    let (mut backoff, mut rounds) = (holding(), Vec::new());
    for second in 70..300 {
        if backoff.decide(&*owner(1), &[], at(second)).held.is_empty() {
            rounds.push(second);
            // The relief overtakes the report of the failure.
            backoff.relieve("n", Relief::Room, at(second));
            backoff.observe(&pod(second, &json!({})), &pod(second, &rejected()), at(second));
        }
    }
    assert_eq!(rounds, [130, 131, 132, 133, 134, 135, 191, 251]);
}

#[test]
fn only_an_admitted_pod_that_leaves_and_a_real_change_of_a_node_are_reliefs() {
    let (running, refused) = (pod(0, &json!({})), pod(0, &rejected()));
    let ended = pod(0, &json!({"status": {"phase": "Succeeded"}}));
    assert_eq!(Relief::of_pod(&running, Some(&ended)), Some(Relief::Room));
    assert_eq!(Relief::of_pod(&running, None), Some(Relief::Room));
    assert_eq!(Relief::of_pod(&ended, Some(&ended)), None);
    assert_eq!(Relief::of_pod(&running, Some(&refused)), None);
    assert_eq!(Relief::of_pod(&refused, None), None);
    let node = |status: &str, beat: i64| -> Node {
        let condition =
            json!({"type": "DiskPressure", "status": status, "lastHeartbeatTime": at(beat).to_string()});
        isopod_fixtures::named("n").status(json!({"conditions": [condition]})).build()
    };
    assert_eq!(Relief::of_node(None, &node("True", 0)), Some(Relief::Node));
    assert_eq!(Relief::of_node(Some(&node("True", 0)), &node("False", 1)), Some(Relief::Node));
    assert_eq!(Relief::of_node(Some(&node("True", 0)), &node("True", 1)), None);
}

#[test]
fn a_pod_stays_rejected_when_it_gains_container_statuses() {
    let failed = |message: &str| {
        pod(
            0,
            &json!({"status": {"phase": "Failed", "message": message, "containerStatuses": [{"name": "c"}]}}),
        )
    };
    assert!(is_rejected(&failed("Pod was rejected: no room")));
    assert!(!is_rejected(&failed("The node was low on memory")));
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

#[test]
fn resize_is_a_relief_once_less_is_allocated() {
    let of_pod: fn(Value) -> Value = |status| status;
    let of_container = |status: Value| json!({"containerStatuses": [status]});
    let of_sidecar = |status: Value| json!({"initContainerStatuses": [status]});
    for place in [of_pod, of_container, of_sidecar] {
        let sized = |list: Value| pod(0, &json!({"status": place(json!({"allocatedResources": list}))}));
        let old = sized(json!({"cpu": "1"}));
        for (cpu, relief) in [("100m", Some(Relief::Room)), ("1", None), ("1000m", None), ("2", None)] {
            assert_eq!(Relief::of_pod(&old, Some(&sized(json!({"cpu": cpu})))), relief, "{cpu}");
        }
        assert_eq!(Relief::of_pod(&old, Some(&sized(json!({})))), None);
    }
}
