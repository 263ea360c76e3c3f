//! A CronJob whose last run has left no Job behind.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::batch::{CronJob, Job};
use isopod_rules::messages::controllers::JOB_ENDED;

use crate::phrases::duration;
use crate::workloads::scope::{Scope, owner_of, seen};
use crate::workloads::text::tail;
use crate::{Cause, Resource, Step, Subject};

pub(super) fn check(scope: &Scope, subject: &Subject, cron: &Value) -> Option<Step> {
    let status = cron.view::<CronJob>().status();
    let success = status.last_successful_time().get();
    let jobs = scope.facts.list::<Job>(&Resource::JOBS, Some(&subject.namespace)).ok()?;
    let Some(event) = scope.event(cron, |event| event.reason() == "SawCompletedJob") else {
        // The event has expired, or somebody has deleted the Job.
        let start = status.last_schedule_time();
        let is_gone = status.active().is_empty()
            && jobs.iter().all(|job| owner_of(job.json()).as_ref() != Some(subject));
        return (is_gone && success < start.get() && scope.age(start) > 60).then(|| {
            let message = format!(
                "no success is recorded for the last run, which started {} ago, and its Job is deleted",
                duration(scope.age(start))
            );
            let hint = format!("read `isopod logs cronjob/{} -n {}`", subject.name, subject.namespace);
            Step::warning(Cause::JobFailed, subject.clone(), message).with_hint(hint)
        });
    };
    let [name, _] = JOB_ENDED.read(event.message()).filter(|[_, condition]| *condition == "Failed")?;
    // A Job that remains has its own step.
    if success >= seen(event) || jobs.iter().any(|job| job.metadata().name() == name) {
        return None;
    }
    let container = super::job_failed::main_container(CronJob::of(cron).spec().job_template().json());
    let job = Resource::JOBS.subject(&subject.namespace, name);
    let log = scope.may_inspect(subject, name).then(|| scope.facts.kept_log(&job, container).ok()).flatten();
    let message = format!("the last finished run, Job {name}, has failed, and the Job is deleted");
    let hint = format!(
        "read `isopod logs job/{name} -n {}`; a `failedJobsHistoryLimit` above 0 keeps failed Jobs",
        subject.namespace
    );
    let step = Step::problem(Cause::JobFailed, subject.clone(), message);
    Some(step.with_details(tail(log.unwrap_or_default())).with_hint(hint))
}

/// The whole answer for a CronJob without a cause and without active pods.
pub(in crate::workloads) fn last_run(subject: &Subject, cron: &CronJob) -> Step {
    let status = cron.status();
    let message = match (status.last_schedule_time().get(), status.last_successful_time().get()) {
        _ if status.active().iter().next().is_some() => format!("{subject} has an active Job"),
        (Some(start), success) if success < Some(start) => {
            let text = format!("{subject} started a run at {start}, and has recorded no success since then");
            let hint = format!("read `isopod logs cronjob/{} -n {}`", subject.name, subject.namespace);
            return Step::unexplained(subject.clone(), text).with_hint(hint);
        }
        (_, Some(success)) => format!("{subject} last succeeded at {success}"),
        (_, None) => format!("{subject} has not run yet"),
    };
    Step::ok(subject.clone(), message)
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use isopod_api::json;

    use crate::workloads::examples::{EARLIER, event, object};
    use crate::world::{NOW, World};
    use crate::{Fact, Inquiry, Need, Resource};

    #[test]
    fn status_and_events_tell_of_a_deleted_run() {
        let failure = event("load", "SawCompletedJob", "Saw completed job: load-1, condition: Failed");
        let answer = [
            (json!({"lastScheduleTime": EARLIER}), failure.clone()),
            (json!({"lastScheduleTime": EARLIER}), json!({})),
            (json!({"lastScheduleTime": EARLIER, "lastSuccessfulTime": NOW}), failure),
            (json!({}), json!({})),
        ]
        .map(|(status, event)| {
            World::new([object("CronJob", "load", json!({}), status), event])
                .with(
                    Need::KeptLog(Resource::JOBS.subject("shop", "load-1"), String::new()),
                    Fact::Lines(vec!["no table".into()]),
                )
                .ask(&Inquiry::Object(Resource::CRON_JOBS.subject("shop", "load")))
        });
        expect![[r#"
            ok: CronJob shop/load exists
            problem JobFailed: the last finished run, Job load-1, has failed, and the Job is deleted
              | no table
              hint: read `isopod logs job/load-1 -n shop`; a `failedJobsHistoryLimit` above 0 keeps failed Jobs
            ok: CronJob shop/load exists
            warning JobFailed: no success is recorded for the last run, which started 5 minutes ago, and its Job is deleted
              hint: read `isopod logs cronjob/load -n shop`
            ok: CronJob shop/load last succeeded at 2026-01-01T12:00:00Z
            ok: CronJob shop/load has not run yet
        "#]]
        .assert_eq(&answer.concat());
    }
}
