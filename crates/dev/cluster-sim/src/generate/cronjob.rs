//! CronJobs. They have no `timeZone`, because its meaning would come from the host's time zone database.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::workload::{self, Profile, Workload};
use super::{episodes, job, pods};
use crate::actions::Action;

pub(super) const CRON_JOB: Profile = Profile {
    kind: "CronJob",
    manifest,
    is_long_running: false,
    child: Some("Job"),
    moves: &[
        (episodes::NAME, 4, |b, w| then_wait(b, w, episodes::play)),
        ("suspend", 4, |b, w| then_wait(b, w, job::suspend)),
        ("change a setting", 5, |b, w| {
            then_wait(b, w, |b, w| b.patch_spec(w.target(), b.dice.one_field(&settings())))
        }),
        ("change the schedule", 3, |b, w| {
            then_wait(b, w, |b, w| b.patch_spec(w.target(), json!({"schedule": schedule(b)})));
        }),
        ("delete a Job", 4, |b, w| then_wait(b, w, |b, w| b.delete(w.any(b, "Job"), b.any_policy()))),
        ("suspend a Job", 1, |b, w| {
            then_wait(b, w, |b, w| b.patch_spec(w.any(b, "Job"), json!({"suspend": b.dice.chance(0.7)})));
        }),
        ("change the template", 2, |b, w| then_wait(b, w, change_template)),
        ("change the metadata of Jobs", 3, |b, w| then_wait(b, w, change_metadata)),
        ("delete a pod", 1, |b, w| then_wait(b, w, workload::delete_pod)),
        ("end a pod", 2, |b, w| then_wait(b, w, pods::end)),
    ],
};

/// Ends a CronJob's activity, or at least keeps its Jobs from piling up until the run ends.
pub(super) fn wind_down(b: &mut Builder, w: &mut Workload) {
    if w.profile.kind != "CronJob" {
        return;
    }
    b.wait_seconds(60..=150);
    // The Jobs that are left are often older than the template.
    if b.dice.chance(0.4) {
        b.dice.pick(&[change_template, change_metadata])(b, w);
    }
    match b.dice.between(0..=9) {
        0 => b.patch_spec(w.target(), json!({"concurrencyPolicy": "Forbid"})),
        1..=3 => b.delete(w.target(), b.any_policy()),
        _ => b.patch_spec(w.target(), json!({"suspend": true})),
    }
}

fn manifest(b: &mut Builder, w: &Workload, template: Value) -> Value {
    let job = json!({"metadata": {"labels": w.labels()}, "spec": small_job(b, template)});
    json!({"spec": merged(json!({"schedule": schedule(b), "jobTemplate": job}), b.dice.some_fields(&settings()))})
}

/// Several Jobs can run at once.
fn small_job(b: &Builder, template: Value) -> Value {
    let mut spec = job::spec(b, template);
    spec["parallelism"] = json!(b.dice.pick(&[1, 1, 2]));
    spec
}

fn settings() -> Value {
    json!({
        "concurrencyPolicy": ["Allow", "Forbid", "Forbid", "Replace", "Replace"],
        "startingDeadlineSeconds": [0, 5, 30, 200],
        "successfulJobsHistoryLimit": [0, 1, 2],
        "failedJobsHistoryLimit": [0, 1, 2],
    })
}

fn schedule(b: &Builder) -> &'static str {
    // It is valid, and never fires.
    if b.dice.chance(0.04) {
        return "0 0 31 2 *";
    }
    b.dice.pick(&["* * * * *", "* * * * *", "* * * * *", "*/2 * * * *", "1,2,5 * * * *", "@every 90s"])
}

fn change_template(b: &mut Builder, w: &mut Workload) {
    let template = w.next_template(b);
    let spec = merged(json!({"$patch": "replace"}), small_job(b, template));
    b.act(Action::strategic(w.target(), json!({"spec": {"jobTemplate": {"spec": spec}}})));
    if b.dice.chance(0.5) {
        change_metadata(b, w);
    }
}

/// As the upgrade of a chart does. Only their owner reference ties the earlier Jobs to the CronJob.
fn change_metadata(b: &mut Builder, w: &mut Workload) {
    let release = json!({"release": format!("r{}", b.steps.len())});
    let metadata = json!({"labels": release, "annotations": release});
    b.act(Action::merge(
        w.target(),
        json!({"metadata": metadata, "spec": {"jobTemplate": {"metadata": metadata}}}),
    ));
}

/// A CronJob acts once a minute, so the usual pauses would put all moves between the same two Jobs.
fn then_wait(b: &mut Builder, w: &mut Workload, play: workload::Play) {
    play(b, w);
    if b.dice.chance(0.7) {
        b.wait_seconds(30..=130);
    }
}
