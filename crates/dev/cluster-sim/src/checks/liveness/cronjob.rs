//! A CronJob misses no run in a calm cluster, lists its active Jobs, and keeps its history within the limits.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::batch::{CronJob, Job};
use isopod_rules::cron::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::calm::{Calm, RECOVERY};
use super::owner::{self, count};
use super::report::{Report, Urgency, after};
use super::{job, refusal};
use crate::checks::{Verdict, require};
use crate::world::{World, describe};

pub(super) fn judge(cron: &CronJob, calm_since: Timestamp, world: &World, report: &mut Report<'_>) {
    let (spec, status, jobs) = (cron.spec(), cron.status(), owner::dependents::<Job>(cron, world));
    for entry in status.active() {
        let is_active = jobs.iter().any(|job| job.uid() == entry.uid() && job::end(job).is_none());
        report.require(
            is_active,
            "status-active",
            format_args!("lists {}, which is not active", entry.name()),
        );
    }
    let last = status.last_schedule_time().get();
    // A Job that a user has started is not listed.
    let is_scheduled = |job: &Job| {
        let at = job.metadata().annotations().get("batch.kubernetes.io/cronjob-scheduled-timestamp");
        at.and_then(|at| at.parse().ok()).or(last).is_some_and(|at| job.name() == job_name(cron, at))
    };
    for job in jobs
        .iter()
        .filter(|job| is_scheduled(job) && job::end(job).is_none() && !job.metadata().is_deleting())
    {
        let is_listed = status.active().iter().any(|entry| entry.uid() == job.uid());
        report.require(is_listed, "lists-active-job", format_args!("does not list {}", job.name()));
    }
    let succeeded = jobs.iter().filter_map(|job| job.status().completion_time().get()).max();
    report.require(
        status.last_successful_time().get() >= succeeded,
        "status-lastSuccessfulTime",
        "misses a success",
    );
    for (kind, limit) in [
        ("Complete", spec.successful_jobs_history_limit().unwrap_or(3)),
        ("Failed", spec.failed_jobs_history_limit().unwrap_or(1)),
    ] {
        let kept = count(&jobs, |job| job::condition(job, kind).is_some() && !job.metadata().is_deleting());
        report.require(kept <= limit, "history-limit", format_args!("keeps {kept} {kind} Jobs, not {limit}"));
    }

    let Some(schedule) = binding_schedule(cron, world) else { return };
    // A changed schedule takes effect at its next time.
    let mut earliest = last.unwrap_or_default().max(calm_since + RECOVERY);
    if forbids(cron) {
        earliest = earliest
            .max(spec.starting_deadline_seconds().map_or(earliest, |seconds| after(world.now, -seconds)));
    }
    if let Some(at) = schedule.latest(earliest, world.now, &TimeZone::UTC)
        && (!forbids(cron) || status.active().is_empty())
        && !is_name_taken(cron, at, world)
    {
        report.add(Urgency::Due, "runs", format_args!("has not started its run of {at}"));
    }
}

/// `lastScheduleTime` moves from one scheduled time to the next.
pub(super) fn skips_no_run(old: &CronJob, new: &CronJob, calm: &Calm, world: &World) -> Verdict {
    let times = old.status().last_schedule_time().get().zip(new.status().last_schedule_time().get());
    let Some((previous, last)) = times.filter(|(previous, last)| previous != last && !forbids(new)) else {
        return Ok(());
    };
    let punctual_from = (calm.since() + RECOVERY).max(calm.retries_end(new.namespace()));
    let next = binding_schedule(new, world)
        .and_then(|schedule| schedule.next(previous.max(punctual_from), &TimeZone::UTC));
    let skipped = next.filter(|next| *next < last && !is_name_taken(new, *next, world));
    require(skipped.is_none(), "cronjob-skips-run", || {
        format!("{} skipped its run of {skipped:?}", describe(new.json()))
    })
}

fn forbids(cron: &CronJob) -> bool {
    cron.spec().concurrency_policy().text() == "Forbid"
}

fn job_name(cron: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", cron.name(), at.as_second() / 60)
}

fn is_name_taken(cron: &CronJob, at: Timestamp, world: &World) -> bool {
    world
        .objects
        .get::<Job>(cron.namespace(), &job_name(cron, at))
        .is_some_and(|job| job.controller_uid() != Some(cron.uid()))
}

/// The schedule, if every one of its times must start a Job. Kubernetes promises nothing for a starting deadline below ten
/// seconds. Intervals and other time zones are not judged.
fn binding_schedule(cron: &CronJob, world: &World) -> Option<Schedule> {
    let spec = cron.spec();
    let is_binding = spec.suspend() != Some(true)
        && spec.starting_deadline_seconds().is_none_or(|seconds| seconds >= 10)
        && matches!(spec.time_zone(), None | Some("UTC" | "Etc/UTC"))
        && !spec.schedule().starts_with("@every")
        && !refusal::is_limited(cron.namespace(), "count/jobs", world);
    Schedule::parse(spec.schedule()).ok().filter(|_| is_binding)
}
