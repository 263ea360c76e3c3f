//! StatefulSets. The API server drops `maxUnavailable` before Kubernetes 1.37.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::workload::{self, Profile, Workload, replicas};
use super::{episodes, storage};
use crate::actions::{Action, Propagation};
use crate::script::Target;

pub(super) const STATEFUL_SET: Profile = Profile {
    kind: "StatefulSet",
    manifest,
    is_long_running: true,
    child: Some("ControllerRevision"),
    moves: &[
        (episodes::NAME, 14, episodes::play),
        ("change the template", 7, workload::change_template),
        ("interrupt a rollout", 6, workload::interrupt_rollout),
        ("revert the template", 2, workload::revert_template),
        ("roll back", 3, workload::roll_back),
        ("restart", 1, workload::restart),
        ("scale", 7, workload::scale),
        ("scale down and up", 3, workload::scale_down_and_up),
        ("nudge a rollout", 2, workload::nudge_rollout),
        ("scale in steps", 1, workload::scale_in_steps),
        ("remove a pod's identity", 1, |b, w| {
            let labels = json!({"statefulset.kubernetes.io/pod-name": null});
            b.act(Action::merge(w.any(b, "Pod"), json!({"metadata": {"labels": labels}})));
        }),
        ("delete a pod", 4, workload::delete_pod),
        ("change the strategy", 4, |b, w| {
            let strategy = strategy(b, w);
            b.patch_spec(w.target(), json!({"updateStrategy": strategy}));
        }),
        ("change a setting", 4, |b, w| b.patch_spec(w.target(), b.dice.one_field(&settings(b, w)))),
        ("delete a claim and its pod", 2, |b, w| {
            let pod = w.any(b, "Pod");
            if !w.claims.is_empty() {
                b.delete(
                    Target { pick: pod.pick, ..w.first("PersistentVolumeClaim") },
                    Propagation::Background,
                );
                b.short_pause();
            }
            b.delete(pod, Propagation::Background);
        }),
    ],
};

fn manifest(b: &mut Builder, w: &Workload, template: Value) -> Value {
    let claims: Vec<_> = w
        .claims
        .iter()
        .map(|name| json!({"metadata": {"name": name}, "spec": storage::claim_spec(b, w)}))
        .collect();
    let spec = json!({
        "replicas": replicas(b).min(6),
        "selector": w.selector(),
        "serviceName": b.dice.has("services").then_some(w.name),
        "podManagementPolicy": b.dice.chance(0.45).then_some("Parallel"),
        "updateStrategy": b.dice.chance(0.5).then(|| strategy(b, w)),
        "volumeClaimTemplates": (!claims.is_empty()).then_some(claims),
        "template": template,
    });
    json!({"spec": merged(spec, b.dice.some_fields(&settings(b, w)))})
}

fn settings(b: &Builder, w: &Workload) -> Value {
    let mut settings = json!({
        "minReadySeconds": [0, 1, 5, 20],
        "revisionHistoryLimit": [0, 1, 2],
        "ordinals": [{"start": 0}, {"start": 1}, {"start": 2}, {"start": 8}],
    });
    if !w.claims.is_empty() {
        let policy = || b.dice.pick(&["Delete", "Delete", "Retain"]);
        settings["persistentVolumeClaimRetentionPolicy"] =
            json!([{"whenDeleted": policy(), "whenScaled": policy()}]);
    }
    settings
}

fn strategy(b: &mut Builder, w: &Workload) -> Value {
    let strategy = if b.dice.chance(0.2) {
        json!({"type": "OnDelete", "rollingUpdate": null})
    } else {
        let rolling = json!({
            "partition": b.dice.pick(&[0, 0, 0, 1, 1, 2, 3, 20]),
            "maxUnavailable": b.dice.one_of(&json!([null, 1, 2, 2, 3, "1%", "50%", "100%"])),
        });
        json!({"type": "RollingUpdate", "rollingUpdate": rolling})
    };
    // A rollout that is held back is also a state to settle in.
    if strategy["rollingUpdate"]["partition"] != 0 && b.dice.chance(0.5) {
        let complete = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 0}});
        b.undo_later(Action::merge(w.target(), json!({"spec": {"updateStrategy": complete}})));
    }
    strategy
}
