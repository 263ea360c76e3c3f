//! Table-driven CronJob tests.

use expect_test::{Expect, expect};
use isopod_api::view::batch::JobStatus;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};

use super::*;
use crate::plan::{ApiError, Outcome, describe};

fn cron(spec: Value, status: Value) -> Arc<CronJob> {
    let base = json!({"schedule": "*/10 * * * *", "concurrencyPolicy": "Allow", "jobTemplate": {"spec": {"template": {}}}});
    let cron = isopod_fixtures::namespaced("c").uid("u").created("2026-01-01T00:00:00Z");
    cron.spec(base).spec(spec).patch(json!({"status": status})).arc()
}

fn job(name: &str, condition: Option<&str>) -> Arc<Job> {
    let conditions = condition.map(|kind| json!([{"type": kind, "status": "True"}])).unwrap_or(json!([]));
    let status = json!({"conditions": conditions, "startTime": "2026-01-01T00:00:00Z", "completionTime": "2026-01-01T00:01:00Z"});
    isopod_fixtures::namespaced(name).uid(name).spec(json!({"template": {}})).status(status).arc()
}

fn check(cron: &Arc<CronJob>, jobs: &[Arc<Job>], now: &str, want: Expect) {
    let plan = reconcile(cron, jobs, Some(&TimeZone::UTC), now.parse().unwrap());
    let mut text = describe(&plan);
    let actions = plan.actions().count();
    if let Some(then) = plan.then {
        let created_job = json!({"metadata": {"name": "c-1", "namespace": "d", "uid": "new"}});
        let outcome = Outcome { results: vec![Ok(created_job); actions], ..Outcome::default() };
        let next = then(&outcome);
        for action in next.actions() {
            if let Write::Update { body, .. } = &action.write {
                text += &format!("status {}\n", body.value()["status"]);
            }
        }
    }
    want.assert_eq(&text);
}

#[test]
fn job_is_created_once_at_its_scheduled_time() {
    check(
        &cron(json!({}), json!({})),
        &[],
        "2026-01-01T00:05:00Z",
        expect![[r#"
        requeue 300.1s
    "#]],
    );
    check(
        &cron(json!({}), json!({})),
        &[],
        "2026-01-01T00:10:01Z",
        expect![[r#"
        create jobs/c-29453770
          ok: SuccessfulCreate Created job c-29453770
        requeue 599.1s
        status {"active":[{"apiVersion":"batch/v1","kind":"Job","name":"c-1","namespace":"d","uid":"new"}],"lastScheduleTime":"2026-01-01T00:10:00Z"}
    "#]],
    );
    let last = json!({"lastScheduleTime": "2026-01-01T00:10:00Z"});
    check(
        &cron(json!({}), last),
        &[],
        "2026-01-01T00:10:01Z",
        expect![[r#"
        requeue 599.1s
    "#]],
    );
}

#[test]
fn concurrency_policy_suspend_and_invalid_schedule_govern_job_creation() {
    let active = json!({"active": [{"name": "old", "uid": "old"}]});
    let running = [job("old", None)];
    let forbid = cron(json!({"concurrencyPolicy": "Forbid"}), active.clone());
    check(
        &forbid,
        &running,
        "2026-01-01T00:10:01Z",
        expect![[r#"
        event JobAlreadyActive Not starting job because prior execution is running and concurrency policy is Forbid
        requeue 599.1s
    "#]],
    );
    let replace = cron(json!({"concurrencyPolicy": "Replace"}), active);
    check(
        &replace,
        &running,
        "2026-01-01T00:10:01Z",
        expect![[r#"
        delete jobs/old Background
          ok: SuccessfulDelete Deleted job old
        create jobs/c-29453770
          ok: SuccessfulCreate Created job c-29453770
        requeue 599.1s
        status {"active":[{"apiVersion":"batch/v1","kind":"Job","name":"c-1","namespace":"d","uid":"new"}],"lastScheduleTime":"2026-01-01T00:10:00Z"}
    "#]],
    );
    check(&cron(json!({"suspend": true}), json!({})), &[], "2026-01-01T00:10:01Z", expect![[""]]);
    check(
        &cron(json!({"schedule": "x"}), json!({})),
        &[],
        "2026-01-01T00:10:01Z",
        expect![[r#"
        event UnparseableSchedule unparseable schedule: "x" : expected exactly 5 fields, found 1: [x]
    "#]],
    );
}

#[test]
fn finished_jobs_leave_the_active_list_and_history_is_pruned() {
    let active = json!({"active": [{"name": "a", "uid": "a"}, {"name": "b", "uid": "b"}, {"name": "lost", "uid": "lost"}]});
    let spec = json!({"suspend": true, "successfulJobsHistoryLimit": 1});
    let jobs = [job("a", Some("Complete")), job("b", Some("Complete")), job("f", Some("Failed"))];
    check(
        &cron(spec, active),
        &jobs,
        "2026-01-01T00:10:01Z",
        expect![[r#"
        event SawCompletedJob Saw completed job: b, condition: Complete
        event MissingJob Active job went missing: lost
        regardless: delete jobs/a Background
          ok: SuccessfulDelete Deleted job a
        update cronjobs/c/status
    "#]],
    );
}

#[test]
fn running_job_missing_from_the_status_is_listed_as_active_again() {
    let cron = cron(json!({"concurrencyPolicy": "Forbid"}), json!({}));
    for (end, listed) in [(None, 1), (Some("Complete"), 0)] {
        let jobs = [job("c-29453770", end)];
        let plan = reconcile(&cron, &jobs, Some(&TimeZone::UTC), "2026-01-01T00:10:01Z".parse().unwrap());
        let actions: Vec<_> = plan.actions().collect();
        let [Action { write: Write::Update { body, .. }, .. }] = actions[..] else {
            panic!("{}", describe(&plan))
        };
        let status = &body.value()["status"];
        assert_eq!(status["lastScheduleTime"], "2026-01-01T00:10:00Z");
        assert_eq!(status["active"].as_array().map_or(0, Vec::len), listed, "{status}");
    }
}

#[test]
fn concurrency_policy_covers_an_unlisted_job_of_an_earlier_time_but_not_its_copy() {
    for (policy, name, want) in [
        ("Forbid", "c-29453770", &["c"][..]),
        ("Replace", "c-29453770", &["c-29453770", "c-29453780"]),
        ("Forbid", "copy", &["c-29453780"]),
    ] {
        let mut lost = job(name, None);
        set_annotation(Arc::make_mut(&mut lost).metadata_mut(), SCHEDULED_AT, "2026-01-01T00:10:00Z");
        let plan =
            plan_at(&cron(json!({"concurrencyPolicy": policy}), json!({})), &[lost], "2026-01-01T00:20:01Z");
        let written: Vec<_> = plan.actions().map(|action| action.write.target().name.as_str()).collect();
        assert_eq!(written, want, "{policy} {name}");
    }
}

#[test]
fn a_job_that_could_not_be_replaced_stays_active() {
    let replace =
        cron(json!({"concurrencyPolicy": "Replace"}), json!({"active": [{"name": "old", "uid": "old"}]}));
    let now = "2026-01-01T00:10:01Z".parse().unwrap();
    let plan = reconcile(&replace, &[job("old", None)], Some(&TimeZone::UTC), now);
    let refused = ApiError {
        code: 500,
        reason: Default::default(),
        message: String::new(),
        namespace_terminating: false,
    };
    let outcome = Outcome { failures: vec![refused.clone()], results: vec![Err(refused)] };
    assert!(plan.then.unwrap()(&outcome).is_idle());
}

fn plan_at(cron: &Arc<CronJob>, jobs: &[Arc<Job>], now: &str) -> Plan {
    reconcile(cron, jobs, Some(&TimeZone::UTC), now.parse().unwrap())
}

#[test]
fn history_is_deleted_after_the_start_and_jobs_without_a_start_time_go_last() {
    let mut unstarted = job("a", Some("Failed"));
    Arc::make_mut(&mut unstarted).status_mut().remove(JobStatus::START_TIME);
    let plan =
        plan_at(&cron(json!({}), json!({})), &[unstarted, job("b", Some("Failed"))], "2026-01-01T00:10:01Z");
    let names: Vec<_> = plan.actions().map(|action| action.write.target().name.as_str()).collect();
    assert_eq!(names, ["c-29453770", "b"]);
}

#[test]
fn a_job_that_is_being_deleted_is_not_deleted_again() {
    let replace =
        cron(json!({"concurrencyPolicy": "Replace"}), json!({"active": [{"name": "old", "uid": "old"}]}));
    let mut old = job("old", None);
    Arc::make_mut(&mut old).metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, Timestamp::UNIX_EPOCH);
    assert!(describe(&plan_at(&replace, &[old], "2026-01-01T00:10:01Z")).starts_with("create "));
}

#[test]
fn job_name_conflict_does_not_count_as_scheduled() {
    let plan = plan_at(&cron(json!({}), json!({})), &[], "2026-01-01T00:10:01Z");
    let taken = ApiError {
        code: 409,
        reason: "AlreadyExists".into(),
        message: String::new(),
        namespace_terminating: false,
    };
    assert!(plan.then.unwrap()(&Outcome { results: vec![Err(taken)], ..Outcome::default() }).is_idle());
}

#[test]
fn a_new_schedule_waits_for_its_next_time() {
    let old = cron(json!({}), json!({}));
    let now = "2026-01-01T00:07:00Z".parse().unwrap();
    for (schedule, millis) in [("*/10 * * * *", 0), ("*/5 * * * *", 180_100), ("@every 4m", 60_100)] {
        let new = cron(json!({"schedule": schedule}), json!({}));
        assert_eq!(
            delay_after_update(&old, &new, Some(&TimeZone::UTC), now).as_millis(),
            millis,
            "{schedule}"
        );
    }
}

#[test]
fn schedule_and_time_zone_problems_are_reported_as_events() {
    for (schedule, now, reason) in [
        ("0 0 31 2 *", "2026-01-01T00:01:00Z", "InvalidSchedule"),
        ("TZ=UTC 0 0 * * *", "2026-01-01T00:01:00Z", "UnsupportedSchedule"),
        ("* * * * *", "2026-01-01T01:41:00Z", "TooManyMissedTimes"),
    ] {
        let text = describe(&plan_at(&cron(json!({"schedule": schedule}), json!({})), &[], now));
        assert!(text.starts_with(&format!("event {reason} ")), "{text}");
    }
    let suspended = cron(json!({"suspend": true, "timeZone": "No/Where"}), json!({}));
    assert!(
        describe(&reconcile(&suspended, &[], None, Timestamp::UNIX_EPOCH))
            .starts_with("event UnknownTimeZone ")
    );
}

#[test]
fn a_zero_offset_is_written_as_z() {
    let cron = cron(json!({"timeZone": "Etc/UTC"}), json!({}));
    assert_eq!(local_time(Timestamp::UNIX_EPOCH, cron.spec(), &TimeZone::UTC), "1970-01-01T00:00:00Z");
}
