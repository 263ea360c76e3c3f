//! Jobs whose writes fail, whose pods misbehave, or which change while they run.

use crate::meta::time;
use isopod_api::kind::ApiObject;
use isopod_api::release::{Release, Selection};
use isopod_api::view::View as _;
use isopod_api::view::batch::JobStatus;
use isopod_api::view::core::PodStatus;
use isopod_api::view::meta::ObjectMeta;

use super::*;

impl World {
    fn status(&self) -> JobStatus {
        self.job.status().clone()
    }

    fn spec(&mut self) -> &mut JobSpec {
        self.job.spec_mut()
    }

    /// Sets the conditions of a pod, all of them true.
    fn set_conditions(&mut self, index: usize, kinds: &[&str]) {
        let all: Vec<Value> = kinds.iter().map(|kind| json!({"type": kind, "status": "True"})).collect();
        self.pods[index].status_mut().set(PodStatus::CONDITIONS, json!(all));
    }

    /// The reason of the Job's terminal condition.
    fn outcome(&self) -> Option<&str> {
        finished(&self.job).map(JobCondition::reason)
    }
}

#[test]
fn a_pod_that_keeps_its_finalizer_is_not_deleted() {
    let mut w = world(json!({"parallelism": 2, "completions": 2}));
    w.settle();
    w.job.spec_mut().set(JobSpec::SUSPEND, true);
    let view =
        View { pods: w.pods.iter().cloned().map(Arc::new).collect(), settled: true, ..View::default() };
    let plan = reconcile(&Arc::new(w.job), view, &mut w.backoff, w.now);
    let released = plan.actions().nth(1).unwrap().write.target().clone();
    let refused = ApiError {
        code: 500,
        reason: Default::default(),
        message: String::new(),
        namespace_terminating: false,
    };
    let outcome = Outcome { failures: vec![refused.clone()], results: vec![Err(refused), Ok(json!({}))] };
    let next = plan.then.unwrap()(&outcome);
    assert_eq!(next.actions().map(|action| action.write.target()).collect::<Vec<_>>(), [&released]);
}

#[test]
fn a_job_that_is_being_deleted_releases_its_pods() {
    let mut w = world(json!({}));
    w.settle();
    w.job.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, w.now);
    w.settle();
    assert!(!is_tracked(&w.pods[0]));
    assert_eq!(w.job.status().field(JobStatus::FAILED).get(), None);
}

#[test]
fn a_pod_is_released_only_if_the_api_server_lacks_its_job_too() {
    let mut w = world(json!({}));
    w.settle();
    assert!(release_orphan(&w.pods[0], Some(&w.job)).is_idle());
    let plan = release_orphan(&w.pods[0], None);
    assert!(
        plan.actions().next().unwrap().guard.as_ref().is_some_and(|guard| guard.gone && guard.uid == "ju")
    );
}

#[test]
fn a_pod_of_a_built_in_workload_is_released_unless_it_has_changed() {
    for (api_version, kind, is_released) in [("apps/v1", "ReplicaSet", true), ("example/v1", "Job", false)] {
        let owner =
            json!({"apiVersion": api_version, "kind": kind, "name": "o", "uid": "o", "controller": true});
        let metadata = json!({"resourceVersion": "7", "finalizers": [TRACKING], "ownerReferences": [owner]});
        let plan = release_orphan(&Pod::from_json(json!({"metadata": metadata})), None);
        assert_eq!(!plan.is_idle(), is_released, "{kind}");
        for action in plan.actions() {
            let Write::Patch { body, .. } = &action.write else { panic!("{action:?}") };
            assert_eq!(body.value()["metadata"]["resourceVersion"], "7");
        }
    }
}

#[test]
fn a_pod_that_is_listed_as_failed_and_then_exits_with_zero_is_no_success() {
    for mode in ["NonIndexed", "Indexed"] {
        let mut w = world(json!({"completionMode": mode}));
        w.settle();
        let name = w.pods[0].name().to_owned();
        w.job.status_mut().set(JobStatus::UNCOUNTED_TERMINATED_PODS, json!({"failed": [name]}));
        w.end(&name, "Succeeded", 0);
        w.settle();
        assert_eq!((w.status().succeeded(), w.status().failed(), w.outcome()), (0, 1, None), "{mode}");
    }
}

#[test]
fn a_failed_index_never_completes() {
    let mut w = world(json!({"completionMode": "Indexed", "backoffLimitPerIndex": 0}));
    w.settle();
    w.job.status_mut().set(JobStatus::FAILED_INDEXES, "0");
    w.end("j-0-0", "Succeeded", 0);
    w.settle();
    assert_eq!((w.status().completed_indexes(), w.outcome()), ("", Some("FailedIndexes")));
}

#[test]
fn a_long_name_leaves_room_for_the_index() {
    let mut w = world(json!({"completionMode": "Indexed"}));
    w.job.metadata_mut().set(ObjectMeta::NAME, "j".repeat(60));
    w.settle();
    assert_eq!(w.pods[0].metadata().generate_name(), "j".repeat(55) + "-0-");
}

#[test]
fn surplus_successes_are_reported() {
    let mut w = world(json!({"parallelism": 2, "completions": 2}));
    w.settle();
    w.job.spec_mut().set(JobSpec::COMPLETIONS, 1);
    w.end("j-0", "Succeeded", 0);
    w.end("j-1", "Succeeded", 0);
    w.settle();
    assert!(w.log.contains("event TooManySucceededPods"), "{}", w.log);
}

#[test]
fn the_later_of_two_failures_of_an_index_sets_its_back_off() {
    let mut w = world(json!({"completionMode": "Indexed", "backoffLimitPerIndex": 3}));
    w.settle();
    let mut twin = w.pods[0].clone();
    twin.metadata_mut().set(ObjectMeta::NAME, "twin");
    twin.metadata_mut().set(ObjectMeta::UID, "twin");
    w.pods.push(twin);
    w.end("twin", "Failed", 1);
    w.pass(60);
    w.end("j-0-0", "Failed", 1);
    w.settle();
    assert_eq!(w.pods_created, 1, "{}", w.log);
}

#[test]
fn a_failed_pod_without_an_index_delays_no_pod_of_an_indexed_job() {
    let mut w = world(json!({"completionMode": "Indexed", "completions": 2}));
    w.settle();
    let mut stray = w.pods[0].clone();
    stray.metadata_mut().set(ObjectMeta::NAME, "stray");
    stray.metadata_mut().set(ObjectMeta::UID, "stray");
    stray.metadata_mut().remove(ObjectMeta::ANNOTATIONS);
    w.pods.push(stray);
    w.end("stray", "Failed", 1);
    w.spec().set(JobSpec::PARALLELISM, 2);
    w.settle();
    assert_eq!((w.pods_created, w.status().failed()), (2, 0), "{}", w.log);
}

#[test]
fn an_index_in_back_off_is_not_overtaken() {
    let mut w = world(json!({"completionMode": "Indexed", "completions": 3, "backoffLimitPerIndex": 1}));
    w.settle();
    w.end("j-0-0", "Failed", 1);
    w.settle();
    assert_eq!(w.pods_created, 1, "{}", w.log);
    w.pass(11);
    w.settle();
    assert_eq!(w.pods.last().unwrap().name(), "j-0-1");
}

#[test]
fn a_negative_failure_count_is_zero() {
    let mut w = world(json!({"completionMode": "Indexed", "backoffLimitPerIndex": 0}));
    w.settle();
    crate::meta::set_annotation(w.pods[0].metadata_mut(), FAILURE_COUNT, "-1");
    w.end("j-0-0", "Failed", 1);
    w.settle();
    assert_eq!(w.outcome(), Some("FailedIndexes"));
}

#[test]
fn a_removed_ready_pod_no_longer_counts_as_ready() {
    let mut w = world(json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2}));
    w.settle();
    w.set_conditions(1, &["Ready"]);
    w.spec().set(JobSpec::COMPLETIONS, 1).set(JobSpec::PARALLELISM, 1);
    let view =
        View { pods: w.pods.iter().cloned().map(Arc::new).collect(), settled: true, ..View::default() };
    let plan = reconcile(&Arc::new(w.job.clone()), view, &mut w.backoff, w.now);
    w.apply(plan);
    assert_eq!((w.status().field(JobStatus::ACTIVE).get(), w.status().ready()), (Some(1), Some(0)));
}

#[test]
fn a_failure_names_the_first_matching_condition_of_the_pod() {
    let rule = json!({"action": "FailJob", "onPodConditions": [{"type": "B", "status": "True"},
        {"type": "A", "status": "True"}]});
    let mut w = world(json!({"podFailurePolicy": {"rules": [rule]}}));
    w.settle();
    w.end("j-0", "Failed", 1);
    w.set_conditions(0, &["A", "B"]);
    w.settle();
    assert!(w.log.contains("Pod d/j-0 has condition A matching FailJob rule at index 0"), "{}", w.log);
}

#[test]
fn success_policy_rules_match_by_succeeded_indexes_and_count() {
    for (rule, succeeded, met) in [
        (json!({"succeededIndexes": "1-3"}), "0-3", true),
        (json!({"succeededIndexes": "1-3"}), "1,3", false),
        (json!({"succeededIndexes": "0-1,4-5", "succeededCount": 2}), "1-4", true),
        (json!({"succeededIndexes": "0-1,4-5", "succeededCount": 3}), "1-4", false),
        (json!({"succeededIndexes": "4-9", "succeededCount": 3}), "4,5", true),
        (json!({"succeededIndexes": "7-9"}), "0-5", false),
        (json!({"succeededCount": 2}), "0,5", true),
        (json!({"succeededCount": 2}), "5", false),
    ] {
        let w = world(json!({"successPolicy": {"rules": [rule]}}));
        assert_eq!(
            policy::success(&w.job, 6, &Indexes::parse(succeeded, 6)).is_some(),
            met,
            "{rule} {succeeded}"
        );
    }
}

#[test]
fn a_failure_in_the_same_pass_beats_the_success_policy() {
    let mut w =
        world(json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimit": 0,
        "successPolicy": {"rules": [{"succeededCount": 1}]}}));
    w.settle();
    w.end("j-0-0", "Succeeded", 0);
    w.end("j-1-1", "Failed", 1);
    w.settle();
    assert_eq!(w.outcome(), Some("BackoffLimitExceeded"));
}

#[test]
fn a_work_queue_starts_no_pod_after_a_success_and_waits_for_the_others() {
    let mut w = world(json!({"completions": null, "parallelism": 2}));
    w.settle();
    w.end("j-0", "Succeeded", 0);
    w.settle();
    assert_eq!((w.pods_created, w.outcome()), (2, None));
    w.end("j-1", "Failed", 1);
    w.settle();
    assert_eq!((w.pods_created, w.outcome()), (2, Some("CompletionsReached")));
}

#[test]
fn an_index_that_was_scaled_away_runs_again() {
    let mut w = world(json!({"completionMode": "Indexed", "completions": 2, "parallelism": 2}));
    w.settle();
    w.end("j-1-1", "Succeeded", 0);
    for size in [2, 1, 2] {
        w.spec().set(JobSpec::COMPLETIONS, size).set(JobSpec::PARALLELISM, size);
        w.settle();
    }
    assert_eq!(
        (w.status().field(JobStatus::SUCCEEDED).get(), w.pods.last().unwrap().name()),
        (None, "j-1-2")
    );
}

#[test]
fn the_replacement_policy_decides_whether_a_terminating_pod_is_replaced() {
    for (policy, pods_created) in [("TerminatingOrFailed", 2), ("Failed", 1)] {
        let mut w = world(json!({"podReplacementPolicy": policy}));
        w.settle();
        w.pods[0].metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, w.now);
        w.pass(11);
        w.settle();
        assert_eq!(w.pods_created, pods_created, "{policy}");
    }
}

#[test]
fn a_suspended_job_without_completions_to_make_completes() {
    let mut w = world(json!({"completions": 0, "suspend": true}));
    w.settle();
    assert_eq!((w.pods_created, w.outcome()), (0, Some("CompletionsReached")));
}

#[test]
fn suspending_clears_the_start_time_only_under_its_gate_and_resuming_always_resets_it() {
    isopod_testkit::own_process!();
    for (release, is_kept) in [(Release::V1_35, true), (Release::V1_36, false)] {
        Selection::of(release).apply();
        let mut w = world(json!({}));
        w.settle();
        let started = time(w.now);
        w.pass(60);
        w.spec().set(JobSpec::SUSPEND, true);
        w.settle();
        assert_eq!(w.status().start_time().if_set().cloned(), is_kept.then_some(started), "{release}");
        w.spec().set(JobSpec::SUSPEND, false);
        w.settle();
        assert_eq!(w.status().start_time().if_set().cloned(), Some(time(w.now)), "{release}");
    }
}
