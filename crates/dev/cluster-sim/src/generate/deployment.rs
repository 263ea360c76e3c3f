//! Deployments, ReplicaSets and ReplicationControllers.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::episodes;
use super::workload::{self, Move, Profile, Workload, replicas};
use crate::actions::Action;

pub(super) const DEPLOYMENT: Profile = Profile {
    kind: "Deployment",
    manifest: deployment,
    is_long_running: true,
    child: Some("ReplicaSet"),
    moves: &[
        (episodes::NAME, 14, episodes::play),
        ("change the template", 8, workload::change_template),
        ("interrupt a rollout", 6, workload::interrupt_rollout),
        ("revert the template", 2, workload::revert_template),
        ("roll back", 3, workload::roll_back),
        ("restart", 1, workload::restart),
        ("scale", 7, workload::scale),
        ("scale down and up", 1, workload::scale_down_and_up),
        ("scale in steps", 2, workload::scale_in_steps),
        ("nudge a rollout", 2, workload::nudge_rollout),
        ("scale both levels", 3, scale_both_levels),
        ("roll back by annotation", 1, |b, w| {
            let annotations =
                json!({"deprecated.deployment.rollback.to": b.dice.pick(&["0", "0", "1", "9"])});
            b.act(Action::merge(w.target(), json!({"metadata": {"annotations": annotations}})));
        }),
        ("change the strategy", 3, |b, w| b.patch_spec(w.target(), json!({"strategy": strategy(b)}))),
        ("change a setting", 2, |b, w| b.patch_spec(w.target(), b.dice.one_field(&settings()))),
        ("pause", 4, pause),
        ("scale a ReplicaSet", 1, |b, w| {
            b.patch_spec(w.any(b, "ReplicaSet"), json!({"replicas": replicas(b)}))
        }),
        ("annotate", 1, |b, w| {
            let annotations =
                json!({"kubernetes.io/change-cause": b.dice.pick(&[Some("x"), Some("y"), None])});
            b.act(Action::merge(w.target(), json!({"metadata": {"annotations": annotations}})));
        }),
    ],
};

pub(super) const REPLICA_SET: Profile = Profile {
    kind: "ReplicaSet",
    manifest: |b, w, template| replica_set(b, w.selector(), template),
    is_long_running: true,
    child: None,
    moves: REPLICA_MOVES,
};

pub(super) const REPLICATION_CONTROLLER: Profile = Profile {
    kind: "ReplicationController",
    manifest: |b, w, template| replica_set(b, w.labels(), template),
    ..REPLICA_SET
};

const REPLICA_MOVES: &[Move] = &[
    (episodes::NAME, 8, episodes::play),
    ("scale in steps", 3, workload::scale_in_steps),
    ("scale", 6, workload::scale),
    ("scale down and up", 2, workload::scale_down_and_up),
    ("change the template", 2, workload::change_template),
    ("delete a pod", 3, workload::delete_pod),
    ("change a setting", 1, |b, w| {
        b.patch_spec(w.target(), json!({"minReadySeconds": b.dice.pick(&[0, 3, 20])}))
    }),
];

/// Every deadline exceeds every `minReadySeconds`, as validation demands. The greatest one means none.
fn settings() -> Value {
    json!({
        "minReadySeconds": [0, 1, 5, 14],
        "progressDeadlineSeconds": [15, 60, i32::MAX],
        "revisionHistoryLimit": [0, 1, 2],
    })
}

fn deployment(b: &mut Builder, w: &Workload, template: Value) -> Value {
    let spec = json!({
        "replicas": replicas(b),
        "selector": w.selector(),
        "strategy": b.dice.chance(0.75).then(|| strategy(b)),
        "paused": b.dice.chance(0.04).then_some(true),
        "template": template,
    });
    if spec["paused"] == true {
        b.undo_later(resume(w));
    }
    json!({"spec": merged(spec, b.dice.some_fields(&settings()))})
}

fn replica_set(b: &Builder, selector: Value, template: Value) -> Value {
    let spec = json!({"replicas": replicas(b), "selector": selector, "template": template});
    json!({"spec": merged(spec, b.dice.some_fields(&json!({"minReadySeconds": [1, 5, 20]})))})
}

fn strategy(b: &Builder) -> Value {
    if b.dice.chance(0.4) {
        return json!({"type": "Recreate", "rollingUpdate": null});
    }
    let surge = b.dice.one_of(&json!([0, 0, 1, 1, 2, 20, "1%", "50%", "100%"]));
    let mut unavailable = b.dice.one_of(&json!([0, 0, 0, 1, 1, 2, 20, "1%", "50%", "100%"]));
    if surge == 0 && unavailable == 0 {
        // It is valid, but also rounds down to 0.
        unavailable = json!("1%");
    }
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}})
}

/// Scales a Deployment and its ReplicaSets alike, as applying a saved namespace does. The controller then finds a part of
/// its work done.
fn scale_both_levels(b: &mut Builder, w: &mut Workload) {
    if b.dice.chance(0.7) {
        episodes::lag(b, "ReplicaSet", 3);
    }
    let patch = json!({"spec": {"replicas": replicas(b)}});
    let sets = Action::merge(w.any(b, "ReplicaSet"), patch.clone());
    b.act(if b.dice.chance(0.3) { sets.for_all() } else { sets });
    b.act(Action::merge(w.target(), patch));
    if b.dice.chance(0.6) {
        workload::change_template(b, w);
    }
    if b.dice.chance(0.4) {
        episodes::rest(b);
    }
}

/// Pauses, changes something, and usually resumes.
fn pause(b: &mut Builder, w: &mut Workload) {
    b.patch_spec(w.target(), json!({"paused": true}));
    b.short_pause();
    b.dice.pick(&[workload::scale, workload::scale, workload::change_template, workload::revert_template])(
        b, w,
    );
    if b.dice.chance(0.7) {
        b.pause();
        b.act(resume(w));
    } else {
        b.undo_later(resume(w));
    }
}

fn resume(w: &Workload) -> Action {
    Action::merge(w.target(), json!({"spec": {"paused": false}}))
}
