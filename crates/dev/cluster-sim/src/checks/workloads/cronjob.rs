//! When a CronJob may create and delete Jobs.
//!
//! Kubernetes promises only about one Job for each time: if the record of a Job is lost and the Job is deleted, it runs
//! again. So a second Job is a violation while the first one exists, or once `lastScheduleTime` has it.

use isopod_api::kind::ApiObject;
use isopod_api::view::batch::{ConcurrencyPolicy, CronJob, Job};
use isopod_rules::cron::Schedule;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::job_terms::{condition, end};
use super::rules::Rules;
use super::sight::{Objection, Sight, demand};
use super::terms::after;
use crate::checks::Verdict;
use crate::world::{World, Write};

#[derive(Default)]
pub(super) struct Schedules;

impl Rules for Schedules {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        let Some(states) = write.of::<Job>().filter(|_| write.is_by("cronjob-controller")) else {
            return Ok(());
        };
        let sight = Sight::new(write, world);
        match states {
            (None, Some(job)) => sight.justify(|cron| creation(cron, job, sight)),
            // A CronJob that is being deleted still trims its history.
            (Some(job), _) if write.starts_deletion() => {
                let Some(owner) = job.meta().controller() else { return Ok(()) };
                let crons = sight.forgetful().named::<CronJob>(owner.name());
                let is_allowed = crons.ever(|cron| may_delete(cron, sight));
                sight.verdict(demand(is_allowed, "cronjob-deletes-needed-job", || {
                    "the Job is neither replaced nor beyond the history limit".into()
                }))
            }
            _ => Ok(()),
        }
    }
}

/// A Job that a user has started by hand has no such time.
fn scheduled_at(job: &Job) -> Option<Timestamp> {
    job.meta().annotations().get("batch.kubernetes.io/cronjob-scheduled-timestamp")?.parse().ok()
}

/// Whether the schedule has this time. One that depends on the host's time zones or on its last run is not judged.
fn is_scheduled(cron: &CronJob, at: Timestamp) -> bool {
    let text = cron.spec().schedule();
    cron.spec().time_zone().is_some()
        || text.contains("TZ")
        || text.starts_with("@every")
        || Schedule::parse(text)
            .is_ok_and(|schedule| schedule.next(after(at, -1), &TimeZone::UTC) == Some(at))
}

fn creation(cron: &CronJob, job: &Job, sight: Sight<'_>) -> Result<(), Objection> {
    let spec = cron.spec();
    demand(spec.suspend() != Some(true), "cronjob-runs-while-suspended", || "it is suspended".into())?;
    let at = scheduled_at(job).unwrap_or(Timestamp::MAX);
    let is_due =
        at <= sight.now() && cron.meta().creation_timestamp().get() <= Some(at) && is_scheduled(cron, at);
    demand(is_due, "cronjob-off-schedule", || format!("{at} is not due"))?;
    let is_missed =
        spec.starting_deadline_seconds().is_some_and(|seconds| after(at, seconds) < sight.horizon());
    demand(!is_missed, "cronjob-off-schedule", || format!("the deadline for {at} has passed"))?;

    let jobs = sight.all::<Job>();
    let is_own = |job: &Job| job.controller_uid() == Some(cron.uid()) && scheduled_at(job).is_some();
    let is_first = cron.status().last_schedule_time().get() < Some(at)
        && jobs.fewest(|job| is_own(job) && scheduled_at(job) == Some(at)) == 0;
    demand(is_first, "cronjob-runs-twice", || format!("it has already run for {at}"))?;
    let is_exclusive = matches!(
        spec.concurrency_policy().get(),
        Some(ConcurrencyPolicy::Forbid | ConcurrencyPolicy::Replace)
    );
    let running = jobs.fewest(|job| is_own(job) && end(job).is_none() && !job.meta().is_deleting());
    demand(!is_exclusive || running == 0, "cronjob-concurrency-policy", || {
        format!("{running} Jobs still run")
    })
}

fn may_delete(cron: &CronJob, sight: Sight<'_>) -> bool {
    let (spec, victim) = (cron.spec(), sight.subject::<Job>());
    let limits = [
        ("Complete", spec.successful_jobs_history_limit().unwrap_or(3)),
        ("Failed", spec.failed_jobs_history_limit().unwrap_or(1)),
    ];
    let replaces = spec.concurrency_policy() == ConcurrencyPolicy::Replace && spec.suspend() != Some(true);
    (replaces && victim.ever(|job| end(job).is_none()))
        || limits.into_iter().any(|(kind, limit)| {
            let has_ended =
                |job: &Job| job.controller_uid() == Some(cron.uid()) && condition(job, kind).is_some();
            victim.ever(has_ended) && sight.all::<Job>().most(has_ended) > limit
        })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, object, owned};
    use super::*;

    #[test]
    fn jobs_follow_the_schedule_and_the_policy() {
        let cron =
            object("CronJob", "a", json!({"spec": {"schedule": "* * * * *", "concurrencyPolicy": "Forbid"}}));
        let job = |name: &str, minute: u8| {
            let time = format!("2030-01-01T00:0{minute}:00Z");
            let annotations = json!({"batch.kubernetes.io/cronjob-scheduled-timestamp": time});
            owned(&cron, object("Job", name, json!({"metadata": {"annotations": annotations}})))
        };
        let mut trial = Trial::of::<Schedules>(&[&cron]);
        assert_eq!(trial.by("cronjob-controller").put(&job("first", 1)), "ok");
        assert_eq!(trial.put(&job("again", 1)), "cronjob-runs-twice");
        assert_eq!(trial.put(&job("early", 9)), "cronjob-off-schedule");
        assert_eq!(trial.wait(60).put(&job("second", 2)), "cronjob-concurrency-policy");
        assert_eq!(trial.remove(&job("first", 1)), "cronjob-deletes-needed-job");
    }
}
