//! Rollouts that are refused, paused, scaled or undone before they finish.

use super::*;
use crate::meta::plus_seconds;

/// A Deployment that has rolled out these images in turn. The pods of `bad` never become available.
fn rolled(replicas: i64, strategy: Value, images: &[&str]) -> World {
    let mut w = world(replicas, strategy);
    w.broken = vec!["bad"];
    for image in images {
        w.set_image(image);
        w.settle();
    }
    w
}

fn sizes(w: &World) -> Value {
    json!(w.sets.values().map(|set| (image(set), set.spec().replicas())).collect::<BTreeMap<_, _>>())
}

fn progress(w: &World) -> &str {
    conditions::get(w.deployment.status(), conditions::PROGRESSING).unwrap().reason()
}

#[test]
fn the_status_stays_current_while_the_new_set_is_refused() {
    let mut w = rolled(2, json!({}), &["v1"]);
    w.set_image("v2");
    for set in w.sets.values_mut() {
        set.status_mut().set(ReplicaSetStatus::AVAILABLE_REPLICAS, 1);
    }
    for writes in [1, 0] {
        w.now = plus_seconds(w.now, 10);
        let plan = reconcile(&Arc::new(w.deployment.clone()), w.view(), w.now);
        let error = ApiError {
            code: 403,
            reason: "Forbidden".into(),
            message: String::new(),
            namespace_terminating: false,
        };
        let next = plan.then.unwrap()(&Outcome { results: vec![Err(error)], ..Outcome::default() });
        assert_eq!(next.actions().count(), writes);
        w.apply(next);
    }
    let status = w.deployment.status();
    assert_eq!(status.observed_generation(), w.deployment.generation());
    assert_eq!(
        (status.updated_replicas(), status.available_replicas(), status.unavailable_replicas()),
        (0, 1, 1)
    );
    assert_eq!(
        (progress(&w), w.deployment.annotations().get(REVISION)),
        ("ReplicaSetCreateError", Some("1"))
    );
}

#[test]
fn recreate_is_scaled_while_it_has_two_active_sets() {
    let mut w = rolled(4, json!({}), &["v1", "bad"]);
    w.deployment.spec_mut().set(DeploymentSpec::STRATEGY, json!({"type": "Recreate"}));
    w.set_replicas(2);
    w.set_image("v2");
    w.settle();
    assert_eq!(sizes(&w), json!({"v1": 0, "bad": 0, "v2": 2}));
}

#[test]
fn paused_recreate_waits_for_old_pods_and_keeps_their_set() {
    let mut w = rolled(1, json!({"type": "Recreate"}), &["v1", "v2"]);
    w.set_image("v1");
    w.apply(reconcile(&Arc::new(w.deployment.clone()), w.view(), w.now));
    w.sync_replica_sets();
    w.deployment.spec_mut().set(DeploymentSpec::PAUSED, true);
    w.deployment.spec_mut().set(DeploymentSpec::REVISION_HISTORY_LIMIT, 0);
    let old = w.sets.values().find(|set| image(set) == "v2").unwrap().uid().to_owned();
    let view = View { pods: BTreeMap::from([(old, vec![Arc::default()])]), ..w.view() };
    w.apply(reconcile(&Arc::new(w.deployment.clone()), view, w.now));
    assert_eq!(sizes(&w), json!({"v1": 0, "v2": 0}));
    w.settle();
    assert_eq!(sizes(&w), json!({"v1": 1}));
}

#[test]
fn a_rollback_annotation_starts_no_pods_beside_those_that_recreate_replaces() {
    for (revision, v1, v2) in [("0", 2, 0), ("9", 0, 2)] {
        let mut w = rolled(2, json!({"type": "Recreate"}), &["v1"]);
        w.set_image("v2");
        crate::meta::set_annotation(w.deployment.metadata_mut(), revisions::ROLLBACK_TO, revision);
        w.apply(reconcile(&Arc::new(w.deployment.clone()), w.view(), w.now));
        assert_eq!(sizes(&w), json!({"v1": 2, "v2": 0}));
        w.settle();
        assert_eq!(sizes(&w), json!({"v1": v1, "v2": v2}), "to revision {revision}");
    }
}

#[test]
fn a_rollback_that_makes_no_progress_times_out() {
    let mut w = rolled(1, json!({"type": "Recreate"}), &["bad", "v1"]);
    w.set_image("bad");
    w.settle();
    w.now = plus_seconds(w.now, 700);
    w.settle();
    assert_eq!(progress(&w), conditions::TIMED_OUT);
    // The next rollback has its own deadline.
    w.set_image("v1");
    w.apply(reconcile(&Arc::new(w.deployment.clone()), w.view(), w.now));
    assert_eq!(progress(&w), "FoundNewReplicaSet");
}

#[test]
fn old_pods_that_stay_beside_a_finished_rollout_time_out() {
    let mut w = rolled(1, json!({}), &["v1", "v2"]);
    let old = w.sets.values_mut().find(|set| image(set) == "v1").unwrap();
    old.status_mut().set(ReplicaSetStatus::REPLICAS, 1);
    for reason in ["ReplicaSetUpdated", conditions::TIMED_OUT] {
        w.apply(reconcile(&Arc::new(w.deployment.clone()), w.view(), w.now));
        assert_eq!(progress(&w), reason);
        w.now = plus_seconds(w.now, 700);
    }
}

#[test]
fn scaling_down_a_stuck_rollout_keeps_the_minimum_of_available_pods() {
    for (from, to, good, bad) in [(4, 3, 3, 1), (10, 5, 4, 3)] {
        let mut w = rolled(from, json!({}), &["v1", "bad"]);
        w.set_replicas(to);
        w.settle();
        assert_eq!(sizes(&w), json!({"v1": good, "bad": bad}), "{from} to {to}");
    }
}
