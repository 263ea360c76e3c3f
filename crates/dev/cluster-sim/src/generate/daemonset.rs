//! DaemonSets. Their nodes are what replicas are to the other workloads, so changes of nodes are among their moves.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::workload::{self, Profile, Workload};
use super::{episodes, nodes, placement};

pub(super) const DAEMON_SET: Profile = Profile {
    kind: "DaemonSet",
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
        ("delete a pod", 3, workload::delete_pod),
        ("change the strategy", 4, |b, w| b.patch_spec(w.target(), json!({"updateStrategy": strategy(b)}))),
        ("change a setting", 2, |b, w| b.patch_spec(w.target(), b.dice.one_field(&settings()))),
        ("change the placement", 3, |b, w| {
            let mut base = w.base.clone();
            placement::add_feature(b, w, &mut base["spec"]);
            w.base = base;
            workload::change_template(b, w);
        }),
        ("change a node", 6, |b, w| b.dice.choose(nodes::MOVES)(b, w)),
    ],
};

fn manifest(b: &mut Builder, w: &Workload, template: Value) -> Value {
    let strategy = b.dice.chance(0.75).then(|| strategy(b));
    let spec = json!({"selector": w.selector(), "updateStrategy": strategy, "template": template});
    json!({"spec": merged(spec, b.dice.some_fields(&settings()))})
}

fn settings() -> Value {
    json!({"minReadySeconds": [0, 1, 5, 20], "revisionHistoryLimit": [0, 1, 2]})
}

/// Exactly one of `maxSurge` and `maxUnavailable` must be zero.
fn strategy(b: &Builder) -> Value {
    let amount = b.dice.one_of(&json!([1, 1, 1, 2, 10, "1%", "50%", "100%"]));
    b.dice.one_of(&json!([
        {"type": "OnDelete"},
        {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": amount}},
        {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 0, "maxUnavailable": amount}},
        {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": amount, "maxUnavailable": 0}},
        {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": amount, "maxUnavailable": 0}},
    ]))
}
