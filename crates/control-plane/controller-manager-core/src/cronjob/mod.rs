//! The CronJob controller: creates a Job at each scheduled time, subject to the concurrency policy, and deletes old
//! Jobs.
//!
//! A Job's name derives from its scheduled time, so one time never creates two Jobs.
//! Matches upstream's pkg/controller/cronjob.
//!
//! Unlike upstream, a running Job that a lost status update left out of `status.active` is added again, even after the
//! next scheduled time, and failed deletions of old Jobs are retried. So failed writes have no lasting effect. A Job
//! that the CronJob no longer controls leaves `status.active`, so that an orphan cannot block `concurrencyPolicy:
//! Forbid`.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::batch::{ConcurrencyPolicy, CronJob, CronJobSpec, CronJobStatus, Job};
use isopod_rules::cron::Schedule;
use isopod_rules::messages::controllers::JOB_ENDED;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::job::{condition, finished};
use crate::meta::{dependent, plus_seconds, reference, set_annotation, time, until};
use crate::plan::{Action, Event, Observation, Plan, Propagation, Step, Tail, Tolerate, Write};

/// Annotation of a Job with the time it was scheduled for.
pub const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// The number of missed start times that triggers a warning.
const MISSED_MAX: i64 = 100;
/// How long after a scheduled time the CronJob is reconciled, so that the time has certainly passed.
const MARGIN: Duration = Duration::from_millis(100);

/// Reconciles one CronJob. `jobs` are those it controls; `zone` is its time zone, or `None` if the name is unknown.
pub fn reconcile(cron: &Arc<CronJob>, jobs: &[Arc<Job>], zone: Option<&TimeZone>, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let spec = cron.spec();
    let mut status = cron.status().clone();
    let expired = expired(spec, jobs);
    if let Some(active) = status.field_mut(CronJobStatus::ACTIVE) {
        active.retain(|entry| expired.iter().all(|job| entry.uid() != job.uid()));
    }
    follow(cron, jobs, &mut status, &mut plan);
    if !cron.deleting() {
        schedule_next(cron, spec, jobs, &mut status, zone, now, &mut plan);
    }
    if !expired.is_empty() {
        // Last, so that a Job that cannot be deleted does not stop the schedule.
        plan.steps.push(Step::Regardless(expired.into_iter().map(|job| delete(cron, job)).collect()));
    }
    if plan.then.is_none() && status != *cron.status() {
        plan.steps.push(Step::Status(with_status(cron, status)));
    }
    plan
}

/// How long to wait before reconciling an updated CronJob. A new schedule or time zone takes effect at its next time,
/// so that the edit itself starts no Job.
pub fn delay_after_update(old: &CronJob, new: &CronJob, zone: Option<&TimeZone>, now: Timestamp) -> Duration {
    if (old.spec().schedule(), old.spec().time_zone()) == (new.spec().schedule(), new.spec().time_zone()) {
        return Duration::ZERO;
    }
    let schedule = Schedule::parse(new.spec().schedule()).ok();
    schedule.zip(zone).and_then(|(schedule, zone)| until_next(new, &schedule, zone, now)).unwrap_or_default()
}

/// The last scheduled time, or else the creation.
fn origin(cron: &CronJob, now: Timestamp) -> Timestamp {
    cron.status().last_schedule_time().get().or_else(|| cron.created()).unwrap_or(now)
}

/// The time until just after the next scheduled time. An `@every` schedule counts from its origin, not from now.
fn until_next(cron: &CronJob, schedule: &Schedule, zone: &TimeZone, now: Timestamp) -> Option<Duration> {
    let origin = origin(cron, now);
    let next = schedule.next(schedule.latest(origin, now, zone).unwrap_or(origin), zone)?;
    Some(until(next, now) + MARGIN)
}

fn with_status(cron: &CronJob, status: CronJobStatus) -> Action {
    let mut copy = cron.clone();
    copy.set(CronJob::STATUS, status);
    Action::update_status(&copy).tolerating(Tolerate { not_found: true, ..Tolerate::default() })
}

fn job_name(cron: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", cron.name(), at.as_second() / 60)
}

/// The time for which the controller created a Job; `None` for one that a user created or copied.
fn scheduled_at(cron: &CronJob, job: &Job) -> Option<Timestamp> {
    job.annotations().get(SCHEDULED_AT)?.parse().ok().filter(|at| job.name() == job_name(cron, *at))
}

/// Updates the list of active Jobs and the last successful time.
fn follow(cron: &CronJob, jobs: &[Arc<Job>], status: &mut CronJobStatus, plan: &mut Plan) {
    let about = || reference(cron);
    let mut active = status.active().to_vec();
    for job in jobs {
        let place = active.iter().position(|entry| entry.uid() == job.uid());
        let end = finished(job);
        match (place, end) {
            // Created by a pass whose status update was lost. Unlisted, it would escape the concurrency policy.
            (None, None) if !job.deleting() && scheduled_at(cron, job).is_some() => {
                active.push(reference(job.as_ref()));
                let last = status.last_schedule_time().get().max(scheduled_at(cron, job));
                status.set(CronJobStatus::LAST_SCHEDULE_TIME, last);
            }
            (None, None) => {
                let text = format!("Saw a job that the controller did not create or forgot: {}", job.name());
                plan.note(Event::warning(about(), "UnexpectedJob", text));
            }
            (Some(place), Some(end)) => {
                active.remove(place);
                let text = JOB_ENDED.fill([&job.name(), &end.type_()]);
                plan.note(Event::normal(about(), "SawCompletedJob", text));
            }
            _ => {}
        }
        if condition(job, "Complete").is_some()
            && let Some(at) = job.status().completion_time().get()
            && status.last_successful_time().get().is_none_or(|last| last < at)
        {
            status.set(CronJobStatus::LAST_SUCCESSFUL_TIME, at);
        }
    }
    active.retain(|entry| {
        let known = jobs.iter().any(|job| entry.uid() == job.uid());
        if !known {
            let text = format!("Active job went missing: {}", entry.name());
            plan.note(Event::normal(about(), "MissingJob", text));
        }
        known
    });
    status.set_or_omit(CronJobStatus::ACTIVE, active);
}

/// The finished Jobs beyond the history limits, oldest first.
fn expired<'a>(spec: &CronJobSpec, jobs: &'a [Arc<Job>]) -> Vec<&'a Arc<Job>> {
    let mut expired = Vec::new();
    for (kind, limit) in [
        ("Complete", spec.successful_jobs_history_limit().unwrap_or(3)),
        ("Failed", spec.failed_jobs_history_limit().unwrap_or(1)),
    ] {
        let mut ended: Vec<&Arc<Job>> = jobs.iter().filter(|job| condition(job, kind).is_some()).collect();
        let surplus = ended.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        let start = |job: &Job| job.status().start_time().get();
        ended.sort_by_cached_key(|job| (start(job).is_none(), start(job), job.name().to_owned()));
        expired.extend(ended.into_iter().take(surplus).filter(|job| !job.deleting()));
    }
    expired
}

fn delete(cron: &CronJob, job: &Job) -> Action {
    let failed = Event::warning(reference(cron), "FailedDelete", "Deleted job: ").tail(Tail::Error);
    Action::delete(job)
        .propagation(Propagation::Background)
        .ok_event(Event::normal(reference(cron), "SuccessfulDelete", format!("Deleted job {}", job.name())))
        .err_event(failed)
}

fn schedule_next(
    cron: &Arc<CronJob>,
    spec: &CronJobSpec,
    jobs: &[Arc<Job>],
    status: &mut CronJobStatus,
    zone: Option<&TimeZone>,
    now: Timestamp,
    plan: &mut Plan,
) {
    let about = || reference(cron.as_ref());
    let Some(zone) = zone else {
        let name = spec.time_zone().unwrap_or_default();
        let text = format!("invalid timeZone: \"{name}\": unknown time zone {name}");
        plan.note(Event::warning(about(), "UnknownTimeZone", text));
        return;
    };
    if spec.suspend() == Some(true) {
        return;
    }
    if spec.schedule().contains("TZ") {
        let text = format!(
            "CRON_TZ or TZ used in schedule {:?} is not officially supported, see \
             https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            spec.schedule()
        );
        plan.note(Event::warning(about(), "UnsupportedSchedule", text));
    }
    let schedule = match Schedule::parse(spec.schedule()) {
        Ok(schedule) => schedule,
        Err(error) => {
            let text = format!("unparseable schedule: \"{}\" : {error}", spec.schedule());
            plan.note(Event::warning(about(), "UnparseableSchedule", text));
            return;
        }
    };
    let Some(pause) = until_next(cron, &schedule, zone, now) else {
        // Upstream's text for a schedule that never fires.
        let text = format!(
            "invalid schedule: {} : time difference between two schedules is less than 1 second",
            spec.schedule()
        );
        plan.note(Event::warning(about(), "InvalidSchedule", text));
        return;
    };
    plan.requeue(pause);
    let last = status.last_schedule_time().get();
    let mut earliest = origin(cron, now);
    if let Some(deadline) = spec.starting_deadline_seconds() {
        earliest = earliest.max(plus_seconds(now, -deadline));
    }
    let Some(at) = schedule.latest(earliest, now, zone) else { return };
    warn_of_missed(cron, &schedule, earliest, now, zone, plan);
    if spec.starting_deadline_seconds().is_some_and(|deadline| plus_seconds(at, deadline) < now) {
        let text =
            format!("Missed scheduled time to start a job: {}", at.strftime("%a, %d %b %Y %H:%M:%S +0000"));
        plan.note(Event::warning(about(), "MissSchedule", text));
        return;
    }
    let name = job_name(cron, at);
    let active = status.active().to_vec();
    if last >= Some(at) || active.iter().any(|entry| entry.name() == name) {
        return;
    }
    if let Some(existing) = jobs.iter().find(|job| job.name() == name) {
        // Created by a pass whose status update was lost. An unlisted running Job would escape the concurrency policy.
        status.set(CronJobStatus::LAST_SCHEDULE_TIME, at);
        if finished(existing).is_none() {
            status.push(CronJobStatus::ACTIVE, reference(existing.as_ref()));
        }
        return;
    }
    match spec.concurrency_policy().get() {
        Some(ConcurrencyPolicy::Forbid) if !active.is_empty() => {
            let text = "Not starting job because prior execution is running and concurrency policy is Forbid";
            plan.note(Event::normal(about(), "JobAlreadyActive", text));
            return;
        }
        Some(ConcurrencyPolicy::Replace) => {
            // Deleting a Job again yields no event, so the CronJob would wait for one in vain.
            let living = jobs.iter().filter(|job| !job.deleting());
            for job in living.filter(|job| active.iter().any(|e| e.uid() == job.uid())) {
                plan.push(delete(cron, job));
            }
        }
        _ => {}
    }
    start(cron, spec, status.clone(), name, at, zone, plan);
}

fn warn_of_missed(
    cron: &CronJob,
    schedule: &Schedule,
    earliest: Timestamp,
    now: Timestamp,
    zone: &TimeZone,
    plan: &mut Plan,
) {
    // Estimated from the first interval, as upstream does.
    let Some(first) = schedule.next(earliest, zone) else { return };
    let Some(second) = schedule.next(first, zone) else { return };
    let interval = (second.as_second() - first.as_second()).max(1);
    if (now.as_second() - first.as_second()) / interval >= MISSED_MAX {
        let text =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.note(Event::warning(reference(cron), "TooManyMissedTimes", text));
    }
}

/// Creates the Job and records it in the status.
fn start(
    cron: &Arc<CronJob>,
    spec: &CronJobSpec,
    mut status: CronJobStatus,
    name: String,
    at: Timestamp,
    zone: &TimeZone,
    plan: &mut Plan,
) {
    let template = spec.job_template();
    let mut job =
        dependent::<Job>(cron.as_ref(), &name, template.metadata()).with(Job::SPEC, template.spec());
    set_annotation(job.metadata_mut(), SCHEDULED_AT, local_time(at, spec, zone));
    let about = reference(cron.as_ref());
    let created = Event::normal(about.clone(), "SuccessfulCreate", format!("Created job {name}"));
    let failed = Event::warning(about, "FailedCreate", "Error creating job: ").tail(Tail::Error);
    let action = Action::create(&job).ok_event(created).err_event(failed).tolerating(Tolerate {
        already_exists: true,
        terminating: true,
        ..Tolerate::default()
    });
    debug_assert!(matches!(action.write, Write::Create { .. }));
    let position = plan.actions().count();
    let replaces = spec.concurrency_policy() == ConcurrencyPolicy::Replace;
    plan.push(action);
    let cron = cron.clone();
    plan.then = Some(Box::new(move |outcome| {
        let mut next = Plan::nothing();
        // The creation is tried only if every deletion before it succeeded.
        let created = outcome.results.get(position);
        if replaces && created.is_some() {
            status.remove(CronJobStatus::ACTIVE);
        }
        // If the Job already exists and is ours, the pass that sees it in the cache records it.
        if let Some(Ok(job)) = created {
            let job = Job::of(job);
            status.push(CronJobStatus::ACTIVE, reference(job));
            status.set(CronJobStatus::LAST_SCHEDULE_TIME, at);
            let created = job.created();
            next.observations.extend(created.map(|created| Observation::CronJobStarted(until(created, at))));
        }
        if status != *cron.status() {
            next.push(with_status(&cron, status));
        }
        next
    }));
}

/// RFC 3339 in the CronJob's own zone, or UTC.
fn local_time(at: Timestamp, spec: &CronJobSpec, zone: &TimeZone) -> String {
    if spec.time_zone().is_none() || zone.to_offset(at).is_zero() {
        return time(at).to_string();
    }
    let zoned = at.to_zoned(zone.clone());
    zoned.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
}
