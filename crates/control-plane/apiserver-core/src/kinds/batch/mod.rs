//! Jobs and CronJobs.

mod columns;
mod indexes;
mod policies;
mod schedule;
mod status;
mod validate;

use isopod_api::Value;
use isopod_api::view::batch::{CompletionMode, CronJob, Job, JobSpec};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{Str, StringMap, View};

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
        warnings: job_warnings,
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
    let job = Job::of_mut(job);
    if job.spec().manual_selector() == Some(true) {
        return;
    }
    let (uid, name) = (job.metadata().uid().to_owned(), job.metadata().name().to_owned());
    let [own, of_pods] = [job.metadata(), job.spec().template().metadata()]
        .map(|metadata| metadata.labels().json().as_object());
    let defaulted =
        own.is_none_or(|own| own.is_empty() || of_pods.is_some_and(|of_pods| own.is_clone_of(of_pods)));
    // Labels that the client set are left to validation.
    let add = |labels: &mut StringMap<Str>, key: &str, value: &str| {
        if !labels.contains_key(key) {
            labels.insert(key, value);
        }
    };
    let spec = job.spec_mut();
    for (key, value) in validate::generated_labels(&uid, &name) {
        add(spec.template_mut().metadata_mut().labels_mut(), key, value);
    }
    add(spec.selector_mut().match_labels_mut(), validate::UID_LABEL, &uid);
    if defaulted {
        let labels = spec.template().metadata().labels().clone();
        job.metadata_mut().set(ObjectMeta::LABELS, labels);
    }
}

/// Warns about the Job spec at `path` if its status may not hold all indexes.
fn size_warning(spec: &JobSpec, path: &str) -> Option<String> {
    let is_large = spec.completions() > Some(100_000) && spec.parallelism() > Some(10_000);
    if !is_large || spec.completion_mode() != CompletionMode::Indexed {
        return None;
    }
    Some(format!(
        "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
    ))
}

fn job_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = pod::workload_warnings::<Job>(new, old, |job| job.spec().template());
    let spec = Job::of(new).spec();
    if old.is_none_or(|old| Job::of(old).spec() != spec) {
        warnings.extend(size_warning(spec, "spec"));
    }
    warnings
}

fn cron_job_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings =
        pod::workload_warnings::<CronJob>(new, old, |cron| cron.spec().job_template().spec().template());
    let spec = CronJob::of(new).spec();
    if old.is_none_or(|old| CronJob::of(old).spec() != spec) {
        warnings.extend(size_warning(spec.job_template().spec(), "spec.jobTemplate.spec"));
    }
    // Only a stored schedule can have a time zone.
    if spec.schedule().contains("TZ") {
        warnings.push("cannot use TZ or CRON_TZ in spec.schedule, use timeZone instead, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details".to_owned());
    }
    warnings
}
