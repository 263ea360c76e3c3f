//! Lagging ReplicaSets, long names, failed writes and the rollback annotation.

use isopod_api::release::{Release, Selection};
use isopod_api::view::View as _;
use isopod_api::view::apps::{ReplicaSetSpec, ReplicaSetStatus};
use isopod_api::view::meta::ObjectMeta;

use super::*;
use crate::meta::set_annotation;
use crate::plan::Step;

fn pass(w: &World) -> Plan {
    reconcile(&Arc::new(w.deployment.clone()), w.view(), w.now)
}

#[test]
fn lagging_replica_set_status_does_not_allow_extra_scaling() {
    let mut w =
        world(10, json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 3, "maxUnavailable": 2}}));
    w.settle();
    w.broken = vec!["v2"];
    w.set_image("v2");
    w.settle();
    for set in w.sets.values_mut() {
        let (replicas, available) = if image(set) == "v1" { (7, 8) } else { (6, 2) };
        set.spec_mut().set(ReplicaSetSpec::REPLICAS, replicas);
        set.status_mut().set(ReplicaSetStatus::AVAILABLE_REPLICAS, available);
    }
    assert!(pass(&w).actions().all(|action| action.write.target().resource.plural == "deployments"));
}

#[test]
fn a_long_name_is_shortened() {
    let mut w = world(1, json!({"type": "RollingUpdate"}));
    w.deployment.metadata_mut().set(ObjectMeta::NAME, "d".repeat(253));
    w.settle();
    assert_eq!(w.sets.keys().map(String::len).collect::<Vec<_>>(), [253]);
}

#[test]
fn the_status_is_not_written_after_a_failed_update() {
    let mut w = world(1, json!({"type": "RollingUpdate"}));
    w.settle();
    w.set_replicas(2);
    assert!(matches!(pass(&w).steps[..], [Step::One(_), Step::One(_)]));
}

#[test]
fn terminating_replicas_are_unknown_only_if_a_synced_set_lacks_them() {
    let mut w = world(1, json!({"type": "RollingUpdate"}));
    for (observed, count, want) in [(None, None, Some(0)), (Some(1), None, None), (Some(1), Some(2), Some(2))]
    {
        for status in w.sets.values_mut().filter_map(|set| set.field_mut(ReplicaSet::STATUS)) {
            status.set(ReplicaSetStatus::OBSERVED_GENERATION, observed);
            status.set(ReplicaSetStatus::TERMINATING_REPLICAS, count);
        }
        w.settle();
        assert_eq!(w.deployment.status().terminating_replicas(), want);
    }
}

#[test]
fn terminating_replicas_are_reported_only_under_their_gate() {
    isopod_testkit::own_process!();
    for (release, want) in [(Release::V1_34, None), (Release::V1_35, Some(0))] {
        Selection::of(release).apply();
        let mut w = world(1, json!({"type": "RollingUpdate"}));
        w.settle();
        assert_eq!(w.deployment.status().terminating_replicas(), want, "{release}");
    }
}

#[test]
fn rollback_to_annotation_rolls_back_and_is_removed() {
    let mut w = world(1, json!({"type": "RollingUpdate"}));
    for version in ["v1", "v2"] {
        w.set_image(version);
        set_annotation(w.deployment.metadata_mut(), "cause", version);
        w.settle();
    }
    for (revision, reason, version) in [
        ("7", "DeploymentRollbackRevisionNotFound", "v2"),
        ("2", "DeploymentRollbackTemplateUnchanged", "v2"),
        ("0", "DeploymentRollback", "v1"),
    ] {
        w.log.clear();
        set_annotation(w.deployment.metadata_mut(), revisions::ROLLBACK_TO, revision);
        w.settle();
        assert_eq!(w.log.split(' ').next(), Some(reason), "{}", w.log);
        let running = w.sets.values().filter(|set| set.spec().replicas() == Some(1));
        assert_eq!(running.map(image).collect::<Vec<_>>(), [version]);
        assert_eq!(w.deployment.annotations().get("cause").unwrap(), version);
        assert!(!w.deployment.annotations().contains_key(revisions::ROLLBACK_TO));
    }
}

#[test]
fn a_set_of_the_right_size_keeps_its_annotations() {
    let mut w = world(1, json!({"type": "RollingUpdate"}));
    w.settle();
    let before = w.sets.clone();
    let spec = w.deployment.spec_mut();
    spec.set(DeploymentSpec::PAUSED, true);
    spec.set(DeploymentSpec::STRATEGY, json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 5}}));
    w.settle();
    assert_eq!(w.sets, before);
}

/// The sizes of a paused Deployment's ReplicaSets, oldest first, after it was scaled to `wanted`. `max` is their
/// `max-replicas` annotation.
fn scaled(sizes: &[i64], max: &str, surge: i64, wanted: i64) -> Vec<i64> {
    let rolling = json!({"maxSurge": surge, "maxUnavailable": 1});
    let mut w = world(wanted, json!({"type": "RollingUpdate", "rollingUpdate": rolling}));
    let spec = w.deployment.spec_mut();
    spec.set(DeploymentSpec::PAUSED, true);
    spec.remove(DeploymentSpec::REVISION_HISTORY_LIMIT);
    w.deployment.status_mut().set(DeploymentStatus::REPLICAS, sizes.iter().sum::<i64>());
    for (index, size) in sizes.iter().enumerate() {
        let name = format!("web-{index}");
        let set = json!({
            "metadata": {"name": name, "namespace": "d", "labels": {"app": "web"},
                "annotations": {"deployment.kubernetes.io/max-replicas": max},
                "ownerReferences": [crate::meta::controller_ref(&w.deployment)]},
            "spec": {"replicas": size, "selector": {},
                "template": {"spec": {"containers": [{"name": "c", "image": name}]}}},
        });
        w.sets.insert(name, ReplicaSet::from_json(set));
    }
    w.apply(pass(&w));
    w.sets.values().map(|set| set.spec().replicas().unwrap()).collect()
}

#[test]
fn scaling_keeps_the_proportions() {
    assert_eq!(scaled(&[3, 2], "5", 0, 10), [6, 4]);
    assert_eq!(scaled(&[1, 8], "9", 0, 4), [0, 4]);
    assert_eq!(scaled(&[2, 3, 2], "7", 0, 10), [3, 4, 3]);
    assert_eq!(scaled(&[3, 8, 2], "13", 0, 8), [2, 5, 1]);
    assert_eq!(scaled(&[1, 1, 1], "3", 0, 4), [1, 1, 2], "the newest gets what is left over");
    assert_eq!(scaled(&[1, 1, 1], "3", 0, 2), [0, 1, 1], "the oldest gives what is left over");
    assert_eq!(scaled(&[1, 2, 3], "6", 0, 0), [0, 0, 0]);
    assert_eq!(scaled(&[0, 0, 0], "0", 0, 6), [0, 0, 6]);
    assert_eq!(scaled(&[5, 6], "12", 2, 20), [9, 13]);
}

#[test]
fn outdated_max_replicas_annotation_does_not_exceed_the_surge() {
    assert_eq!(scaled(&[3, 7], "1", 0, 7), [3, 4]);
    assert_eq!(scaled(&[3, 3, 3], "1", 0, 2), [0, 0, 2]);
}

#[test]
fn invalid_max_replicas_annotation_falls_back_to_the_status() {
    for max in ["", "0", "-5", "4294967296"] {
        assert_eq!(scaled(&[3, 2], max, 0, 10), [6, 4], "{max}");
    }
}
