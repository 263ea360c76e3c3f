//! Jobs. All pods of a Job run the same program, so their outcomes differ only by what happens to them.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::workload::{self, Profile, Workload};
use super::{episodes, lifecycle, pods, template};
use crate::actions::Action;

pub(super) const JOB: Profile = Profile {
    kind: "Job",
    manifest,
    is_long_running: false,
    child: None,
    moves: &[
        (episodes::NAME, 12, episodes::play),
        ("change the parallelism", 5, change_parallelism),
        ("suspend", 5, suspend),
        ("delete a pod", 5, workload::delete_pod),
        ("evict a pod", 3, |b, w| b.act(Action::Evict(w.any(b, "Pod")))),
        ("end a pod", 6, pods::end),
        ("change a setting", 2, |b, w| b.patch_spec(w.target(), b.dice.one_field(&settings()))),
        // A Job ends, after which no move has an effect.
        ("run again", 3, lifecycle::recreate),
    ],
};

fn manifest(b: &mut Builder, w: &Workload, template: Value) -> Value {
    let mut spec = spec(b, template);
    if b.dice.chance(0.15) {
        // Such a Job adopts the pods that an earlier one has left.
        spec = merged(spec, json!({"manualSelector": true, "selector": w.selector()}));
    }
    if b.dice.chance(0.1) {
        spec["suspend"] = json!(true);
        b.undo_later(resume(w));
    }
    if b.dice.chance(0.02) {
        spec["managedBy"] = json!("sim.example/other");
    }
    json!({"spec": spec})
}

/// The spec of a Job, or of a CronJob's Jobs.
pub(super) fn spec(b: &Builder, mut template: Value) -> Value {
    let dice = &b.dice;
    let pod = &mut template["spec"];
    if !template::exits(pod) {
        template::argument(
            pod,
            dice.pick(&["run-for=0s", "run-for=3s", "run-for=10s", "run-for=30s", "run-for=90s"]),
        );
        if dice.chance(0.2) {
            template::argument(pod, dice.pick(&["exit=1", "exit=42"]));
        }
    }
    let restarts = dice.chance(0.25);
    pod["restartPolicy"] = json!(if restarts { "OnFailure" } else { "Never" });
    if dice.chance(0.08) {
        pod["activeDeadlineSeconds"] = json!(dice.pick(&[2, 20]));
    }

    let mut spec = dice.some_fields(&settings());
    spec["template"] = template;
    spec["parallelism"] = dice.one_of(&json!([null, null, 1, 2, 2, 3, 3, 5]));
    let completions = dice.pick(&[0, 1, 1, 2, 2, 3, 3, 3, 4, 4, 6, 6, 9]);
    if dice.chance(0.5) {
        spec = merged(spec, indexed(b, completions, restarts));
    } else if dice.chance(0.75) {
        spec["completions"] = json!(completions);
    }
    if !restarts && dice.uses("podFailurePolicy") {
        let is_per_index = !spec["backoffLimitPerIndex"].is_null();
        let rules: Vec<_> = (0..dice.between(1..=2)).map(|_| failure_rule(b, is_per_index)).collect();
        spec["podFailurePolicy"] = json!({"rules": rules});
    } else if dice.uses("podReplacementPolicy") {
        spec["podReplacementPolicy"] = json!(dice.pick(&["Failed", "Failed", "TerminatingOrFailed"]));
    }
    spec
}

fn settings() -> Value {
    json!({
        "backoffLimit": [0, 1, 2, 3],
        "activeDeadlineSeconds": [1, 10, 40, 120, 600],
        "ttlSecondsAfterFinished": [0, 5, 60, 600],
    })
}

fn indexed(b: &Builder, completions: u32, restarts: bool) -> Value {
    let dice = &b.dice;
    let mut spec = json!({"completionMode": "Indexed", "completions": completions});
    if !restarts && dice.uses("backoffLimitPerIndex") {
        spec["backoffLimitPerIndex"] = json!(dice.between(0..=2));
        spec["maxFailedIndexes"] = json!(dice.chance(0.5).then(|| dice.between(0..=completions.min(2))));
    }
    if completions > 1 && dice.uses("successPolicy") {
        let last = completions - 1;
        let rule = dice.one_of(&json!([
            {"succeededCount": dice.between(1..=completions)},
            {"succeededIndexes": dice.between(0..=last).to_string()},
            {"succeededIndexes": format!("0,{last}")},
            {"succeededIndexes": format!("0-{last}"), "succeededCount": dice.between(1..=2)},
        ]));
        spec["successPolicy"] = json!({"rules": [rule]});
    }
    spec
}

fn failure_rule(b: &Builder, is_per_index: bool) -> Value {
    let mut rule = b.dice.one_of(&json!([
        {"onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
        {"onExitCodes": {"operator": "In", "values": [42]}},
        {"onExitCodes": {"operator": "In", "values": [1, 137, 143], "containerName": "main"}},
        {"onExitCodes": {"operator": "NotIn", "values": [1]}},
    ]));
    let actions = ["Ignore", "Ignore", "Count", "FailJob", "FailIndex", "FailIndex"];
    rule["action"] = json!(b.dice.pick(&actions[..if is_per_index { 6 } else { 4 }]));
    rule
}

/// An Indexed Job is elastic: its completions can change together with its parallelism, within its policies' indexes.
fn change_parallelism(b: &mut Builder, w: &mut Workload) {
    let count = b.dice.pick(&[0, 1, 1, 2, 3, 5]);
    let is_elastic = b.manifest("Job", w.name).map(|job| &job["spec"]).is_some_and(|spec| {
        spec["completionMode"] == "Indexed"
            && spec["maxFailedIndexes"].as_u64() <= Some(count)
            && (spec["successPolicy"].is_null() || spec["completions"].as_u64() <= Some(count))
    });
    if is_elastic && b.dice.chance(0.6) {
        return b.patch_spec(w.target(), json!({"parallelism": count, "completions": count}));
    }
    b.patch_spec(w.target(), json!({"parallelism": count}));
    if count == 0 {
        b.undo_later(Action::merge(w.target(), json!({"spec": {"parallelism": 2}})));
    }
}

/// Suspends a Job or a CronJob, and usually resumes it.
pub(super) fn suspend(b: &mut Builder, w: &mut Workload) {
    b.patch_spec(w.target(), json!({"suspend": true}));
    b.pause();
    // From Kubernetes 1.36 on, a Job that has stopped can be placed and sized differently.
    if w.profile.kind == "Job" && b.setup.minor >= 36 && b.dice.chance(0.2) {
        b.wait_seconds(2..=15);
        let pod = b.dice.one_of(&json!([
            {"tolerations": [{"operator": "Exists"}]},
            {"containers": [{"name": "main", "resources": {"requests": {"cpu": "50m"}}}]},
        ]));
        b.act(Action::strategic(w.target(), json!({"spec": {"template": {"spec": pod}}})));
    }
    if b.dice.chance(0.75) { b.act(resume(w)) } else { b.undo_later(resume(w)) }
}

fn resume(w: &Workload) -> Action {
    Action::merge(w.target(), json!({"spec": {"suspend": false}}))
}
