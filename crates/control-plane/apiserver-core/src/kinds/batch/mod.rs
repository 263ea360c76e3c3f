//! Jobs and CronJobs.

mod columns;
mod indexes;
mod policies;
mod schedule;
mod status;
mod validate;

use isopod_api::object::child_mut;
use isopod_api::{Value, json};

use super::shared::{at, int_at, str_at};
use super::{Absent, Context, Strategy, pod};

pub(super) const STRATEGIES: &[&Strategy] = &[
    &Strategy {
        group: "batch",
        kind: "Job",
        generation: true,
        prepare_for_create: prepare_job,
        validate: validate::job,
        validate_update: validate::job_update,
        validate_status_update: status::job_status,
        warnings: |new, old| job_warnings(new, old, "spec"),
        selectable: &[("status.successful", "status.succeeded")],
        selectable_absent: &[("status.successful", Absent::Text("0"))],
        orphan_by_default: true,
        columns: columns::JOB,
        row: columns::job,
        ..Strategy::DEFAULT
    },
    &Strategy {
        group: "batch",
        kind: "CronJob",
        generation: true,
        validate: validate::cron_job,
        validate_update: validate::cron_job_update,
        warnings: cron_job_warnings,
        columns: columns::CRON_JOB,
        row: columns::cron_job,
        ..Strategy::DEFAULT
    },
];

/// Generates the selector and pod labels from the Job's UID, unless `manualSelector` is set. A Job without labels gets
/// those of its pods, the generated ones included: upstream's defaulting makes the two the same map.
fn prepare_job(job: &mut Value, _: &Context<'_>) {
    if at(job, "spec.manualSelector") == Some(&Value::Bool(true)) {
        return;
    }
    let uid = str_at(job, "metadata.uid").to_owned();
    let name = str_at(job, "metadata.name").to_owned();
    let [own, of_pods] = ["metadata.labels", "spec.template.metadata.labels"]
        .map(|path| at(job, path).and_then(Value::as_object));
    let defaulted =
        own.is_none_or(|own| own.is_empty() || of_pods.is_some_and(|of_pods| own.is_clone_of(of_pods)));
    let spec = child_mut(job, "spec");
    let template = spec.get_or_insert_with("template", || json!({}));
    let metadata = template.as_object_mut().map(|t| t.get_or_insert_with("metadata", || json!({})));
    if let Some(metadata) = metadata {
        let labels = child_mut(metadata, "labels");
        for (key, value) in [
            ("controller-uid", &uid),
            ("job-name", &name),
            ("batch.kubernetes.io/controller-uid", &uid),
            ("batch.kubernetes.io/job-name", &name),
        ] {
            // Labels that the client set are left to validation.
            labels.get_or_insert_with(key, || value.as_str().into());
        }
    }
    let selector = spec.get_or_insert_with("selector", || json!({}));
    child_mut(selector, "matchLabels")
        .get_or_insert_with("batch.kubernetes.io/controller-uid", || uid.into());
    if defaulted {
        let labels = at(job, "spec.template.metadata.labels").cloned();
        child_mut(job, "metadata").insert("labels", labels.unwrap_or_default());
    }
}

/// Warnings about the Job spec at a path.
fn job_warnings(new: &Value, old: Option<&Value>, path: &str) -> Vec<String> {
    let mut warnings = pod::workload_warnings(new, old, &format!("{path}.template"));
    let spec = at(new, path).unwrap_or(&Value::Null);
    let is_large = int_at(spec, "completions") > 100_000 && int_at(spec, "parallelism") > 10_000;
    if is_large && spec["completionMode"] == "Indexed" && old.is_none_or(|old| old["spec"] != new["spec"]) {
        warnings.push(format!("{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail"));
    }
    warnings
}

fn cron_job_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = job_warnings(new, old, "spec.jobTemplate.spec");
    // Only a stored schedule can have a time zone.
    if str_at(new, "spec.schedule").contains("TZ") {
        warnings.push("cannot use TZ or CRON_TZ in spec.schedule, use timeZone instead, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details".to_owned());
    }
    warnings
}
