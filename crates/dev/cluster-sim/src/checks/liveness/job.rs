//! A Job runs its pods until it completes or fails by its limits, releases them, and is deleted after its TTL.

use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::batch::{Job, JobCondition};
use isopod_api::view::core::{Pod, PodPhase, RestartPolicy};
use isopod_rules::labels;
use isopod_rules::pod::{is_ready, is_terminal, phase};

use super::owner::{self, count};
use super::refusal;
use super::report::{Report, Urgency, after};
use crate::checks::workloads::job_terms::meets_success_policy;
pub(super) use crate::checks::workloads::job_terms::{condition, end};
use crate::world::World;

const FINALIZER: &str = "batch.kubernetes.io/job-tracking";

fn is_managed_elsewhere(job: &Job) -> bool {
    job.spec().managed_by().is_some_and(|by| by != "kubernetes.io/job-controller")
}

/// A pod keeps the tracking finalizer only while a Job may still count it.
pub(super) fn judge_finalizer(pod: &Pod, world: &World, report: &mut Report<'_>) {
    // Kubernetes leaves the finalizer to a controller that may be a fork of the Job controller.
    let is_foreign = pod.metadata().controller().is_some_and(|owner| {
        !matches!((owner.api_version(), owner.kind()), ("v1" | "apps/v1", _) | ("batch/v1", "Job"))
    });
    if is_foreign || !pod.metadata().finalizers().contains(FINALIZER) {
        return;
    }
    let job = world.objects.controller_of(pod.json()).filter(|owner| owner["kind"] == "Job").map(Job::of);
    let is_needed = job.is_some_and(|job| {
        // The last failed pod of an index holds its failure count until it is replaced.
        let holds_count = job.spec().backoff_limit_per_index().is_some()
            && phase(pod) == PodPhase::Failed
            && !job.metadata().is_deleting();
        is_managed_elsewhere(job) || end(job).is_none() && (!is_terminal(pod) || holds_count)
    });
    report.require(is_needed, "job-finalizer-removed", "keeps the finalizer of a Job that will not count it");
}

pub(super) fn judge(job: &Job, world: &World, report: &mut Report<'_>) {
    if is_managed_elsewhere(job) {
        return;
    }
    let (status, pods) = (job.status(), owner::dependents::<Pod>(job, world));
    let uncounted = status.uncounted_terminated_pods();
    report.status("uncountedTerminatedPods", uncounted.succeeded().len() + uncounted.failed().len(), 0);
    if let Some(end) = end(job) {
        return judge_finished(job, end, &pods, report);
    }
    owner::judge_claims(job, world, report, |pod: &Pod| {
        labels::matches(job.spec().selector(), pod.metadata().labels())
    });
    let (active, terminating) = (count(&pods, owner::is_active), count(&pods, owner::is_terminating));
    report.status("active", status.active(), active);
    report.status(
        "ready",
        status.ready().unwrap_or(0),
        count(&pods, |pod| owner::is_active(pod) && is_ready(pod)),
    );
    report.status("terminating", status.terminating().unwrap_or(0), terminating);
    if is_indexed(job) {
        report.status("succeeded", status.succeeded(), size_of_indexes(status.completed_indexes()));
    }
    if condition(job, "FailureTarget").or_else(|| condition(job, "SuccessCriteriaMet")).is_some() {
        report.require(active == 0, "stops-pods", "keeps active pods after its outcome is decided");
        return report.require(
            active + terminating > 0,
            "finishes",
            "has an outcome and no pods, but is not finished",
        );
    }
    judge_limits(job, &pods, report);
    let is_suspended = job.spec().suspend() == Some(true);
    report.status("Suspended", condition(job, "Suspended").is_some(), is_suspended);
    if is_suspended {
        return report.require(active == 0, "suspends", "is suspended, but has active pods");
    }
    match (status.start_time().get(), job.spec().active_deadline_seconds()) {
        (None, _) => report.add(Urgency::Due, "status-startTime", "has no start time"),
        (Some(start), Some(seconds)) => {
            report.due_at(after(start, seconds), "deadline", "is active beyond its deadline")
        }
        (Some(_), None) => {}
    }
    judge_parallelism(job, active, terminating, world, report);
}

fn is_indexed(job: &Job) -> bool {
    job.spec().completion_mode().text() == "Indexed"
}

/// How many indexes a list such as `1,3-5` has.
fn size_of_indexes(list: &str) -> i64 {
    let size = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(last.parse::<i64>().ok()? - first.parse::<i64>().ok()? + 1)
    };
    list.split(',').filter_map(size).sum()
}

fn failed_indexes(job: &Job) -> i64 {
    size_of_indexes(job.status().failed_indexes().unwrap_or_default())
}

fn judge_finished(job: &Job, end: &JobCondition, pods: &[&Pod], report: &mut Report<'_>) {
    let (status, ended) = (job.status(), end.last_transition_time().get().unwrap_or_default());
    report.status("active", status.active(), 0);
    report.status("completionTime", status.completion_time().is_set(), end.type_() == "Complete");
    // The delayed request of a former leader can create a pod afterwards.
    let is_left =
        |pod: &Pod| owner::is_active(pod) && pod.metadata().creation_timestamp().get() < Some(ended);
    report.require(count(pods, is_left) == 0, "finished-stops-pods", "has finished, but has active pods");
    if let Some(ttl) = job.spec().ttl_seconds_after_finished() {
        report.due_at(after(ended, ttl), "ttl", "is not deleted after its TTL");
    }
}

fn judge_limits(job: &Job, pods: &[&Pod], report: &mut Report<'_>) {
    let (spec, status) = (job.spec(), job.status());
    let limit = spec.backoff_limit().unwrap_or(6);
    let running = pods.iter().filter(|pod| !is_terminal(pod)).map(|pod| pod.status());
    let containers =
        running.flat_map(|status| status.init_container_statuses().iter().chain(status.container_statuses()));
    let restarts: i64 = containers.map(|container| container.restart_count()).sum();
    let restarts_count = spec.template().spec().restart_policy() == RestartPolicy::OnFailure;
    let is_within = status.failed() <= limit && !(restarts_count && restarts >= limit.max(1));
    report.require(is_within, "backoff-limit", "is beyond its backoffLimit, but does not fail");
    let failed = failed_indexes(job);
    let is_within = spec.max_failed_indexes().is_none_or(|max| failed <= max);
    report.require(is_within, "max-failed-indexes", "is beyond maxFailedIndexes, but does not fail");
    let is_done = status.succeeded() + failed >= spec.completions().unwrap_or(1) && status.active() == 0;
    report.require(!is_done, "finishes", "has all its completions, but is not finished");
    report.require(!meets_success_policy(job), "success-policy", "meets its success policy, but goes on");
}

fn judge_parallelism(job: &Job, active: i64, terminating: i64, world: &World, report: &mut Report<'_>) {
    let (spec, status) = (job.spec(), job.status());
    let parallelism = spec.parallelism().unwrap_or(1);
    let wanted = match spec.completions() {
        Some(completions) => (completions - status.succeeded() - failed_indexes(job)).clamp(0, parallelism),
        // The first success of a work queue lets the other pods drain.
        None if status.succeeded() > 0 => return,
        None => parallelism,
    };
    let problem = format!("has {active} active pods, not {wanted}");
    report.require(active <= wanted, "scales-down", &problem);
    let awaited = if spec.pod_replacement_policy().text() == "Failed" { terminating } else { 0 };
    if active + awaited >= wanted || refusal::may_refuse_pod(job.namespace(), spec.template().spec(), world) {
        return;
    }
    // With a policy or a limit per index, `status.failed` does not count all failures.
    let is_counted = !spec.pod_failure_policy().is_set() && spec.backoff_limit_per_index().is_none();
    let urgency = match if is_counted { status.failed() } else { i64::MAX } {
        0 => Urgency::Due,
        failures => Urgency::BackOff(Duration::from_secs((5_u64 << failures.clamp(1, 7)).min(600))),
    };
    report.add(urgency, "creates-pods", problem);
}
