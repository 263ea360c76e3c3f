//! When a Job may create a pod, when it may end, and when its TTL may remove it.

use isopod_api::kind::ApiObject;
use isopod_api::view::batch::{Job, PodReplacementPolicy};
use isopod_api::view::core::Pod;
use isopod_rules::pod::is_terminal;
use jiff::Timestamp;

use super::job_terms::{
    CONTROLLER, completed_indexes, condition, end, failed, failed_indexes, failure, failure_action,
    has_succeeded, index_of, indexes, is_indexed, is_tracked, lists, succeeded, success,
};
use super::rules::Rules;
use super::sight::{AllVersions, Objection, Sight, count, demand, insist};
use super::terms::{after, is_active, is_instance, owns};
use crate::checks::Verdict;
use crate::world::{World, Write};

/// The shortest delay between the failure of a pod and its replacement.
const BACK_OFF_SECONDS: i64 = 10;

#[derive(Default)]
pub(super) struct Jobs;

impl Rules for Jobs {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        if let Some((None, Some(pod))) = write.of::<Pod>().filter(|_| write.is_by(CONTROLLER)) {
            let sight = Sight::new(write, world);
            let pods = sight.all();
            return sight.justify(|job| {
                is_running(job, sight)?;
                has_room(job, pod, &pods)?;
                has_backed_off(job, pod, &pods, world.now)
            });
        }
        match write.of::<Job>() {
            Some((Some(old), _)) if write.is_by("ttl-after-finished-controller") => {
                let finished = end(old).and_then(|condition| condition.last_transition_time().get());
                let due =
                    finished.zip(old.spec().ttl_seconds_after_finished()).map(|(at, ttl)| after(at, ttl));
                insist(write, due.is_some_and(|due| due <= world.now), "job-ttl-early", || {
                    format!("it expires at {due:?}")
                })
            }
            Some((Some(old), Some(new))) if write.is_by(CONTROLLER) => {
                let sight = Sight::new(write, world);
                sight.verdict(conditions(old, new, sight))
            }
            _ => Ok(()),
        }
    }
}

fn deadline(job: &Job) -> Option<Timestamp> {
    Some(after(job.status().start_time().get()?, job.spec().active_deadline_seconds()?))
}

fn backoff_limit(job: &Job) -> i64 {
    job.spec().backoff_limit().unwrap_or(6)
}

fn is_running(job: &Job, sight: Sight<'_>) -> Result<(), Objection> {
    demand(job.spec().suspend() != Some(true), "job-pod-while-suspended", || "it is suspended".into())?;
    demand(success(job).or(failure(job)).is_none(), "job-pod-after-end", || "it has ended".into())?;
    demand(failed(job) <= backoff_limit(job), "job-pod-after-end", || {
        format!("{} pods have failed", failed(job))
    })?;
    // The deadline starts again when the Job is resumed.
    let is_late =
        condition(job, "Suspended").is_none() && deadline(job).is_some_and(|at| at < sight.horizon());
    demand(!is_late, "job-pod-after-end", || "its deadline has passed".into())
}

fn has_room(job: &Job, created: &Pod, pods: &AllVersions<'_, Pod>) -> Result<(), Objection> {
    let spec = job.spec();
    demand(is_instance(created, spec.template()), "pod-is-not-of-template", || {
        "its template differs".into()
    })?;
    demand(is_tracked(created), "job-loses-pod", || "the pod has no finalizer".into())?;
    let parallelism = spec.parallelism().unwrap_or(1);
    let active = pods.fewest(|pod| owns(job, pod) && is_active(pod));
    demand(active < parallelism, "job-parallelism", || format!("{active} of {parallelism} pods are active"))?;
    let waits = spec.pod_replacement_policy() == PodReplacementPolicy::Failed;
    let holds_place = |pod: &Pod| owns(job, pod) && if waits { !is_terminal(pod) } else { is_active(pod) };
    demand(pods.fewest(holds_place) < parallelism, "job-replacement-policy", || {
        "a pod is still terminating".into()
    })?;

    let is_new_success =
        |pod: &Pod| owns(job, pod) && has_succeeded(pod) && is_tracked(pod) && !lists(job, pod.uid());
    let Some(completions) = spec.completions() else {
        let is_over = succeeded(job) + pods.fewest(is_new_success) > 0;
        return demand(!is_over, "job-completions", || "a pod of its work queue has succeeded".into());
    };
    if !is_indexed(job) {
        let covered = succeeded(job) + pods.fewest(|pod| holds_place(pod) || is_new_success(pod));
        return demand(covered < completions, "job-completions", || {
            format!("{covered} pods run or have succeeded")
        });
    }
    let index = index_of(created).unwrap_or(-1);
    demand((0..completions).contains(&index), "job-completions", || format!("it has no index {index}"))?;
    let is_done = completed_indexes(job).contains(&index) || failed_indexes(job).contains(&index);
    demand(!is_done, "job-reruns-index", || format!("the index {index} has finished"))?;
    let rivals = pods.fewest(|pod| index_of(pod) == Some(index) && (holds_place(pod) || is_new_success(pod)));
    demand(rivals == 0, "job-one-pod-per-index", || {
        format!("a pod of the index {index} runs or has succeeded")
    })
}

/// A success ends the back-off. With a limit per index, each index has its own.
fn has_backed_off(
    job: &Job,
    created: &Pod,
    pods: &AllVersions<'_, Pod>,
    now: Timestamp,
) -> Result<(), Objection> {
    if succeeded(job) > 0 || pods.most(has_succeeded) > 0 {
        return Ok(());
    }
    let is_per_index = job.spec().backoff_limit_per_index().is_some();
    let has_just_failed = |pod: &Pod| {
        let ends =
            pod.status().container_statuses().iter().map(|it| it.state().terminated().finished_at().get());
        let first_end = ends.min().flatten();
        owns(job, pod)
            && is_terminal(pod)
            && !pod.metadata().is_deleting()
            && pod.spec().init_containers().is_empty()
            && (!is_per_index || is_tracked(pod) && index_of(pod) == index_of(created))
            && first_end.is_some_and(|end| now < after(end, BACK_OFF_SECONDS))
    };
    demand(pods.fewest(has_just_failed) == 0, "job-back-off", || "a pod has just failed".into())
}

/// An update of the status has a resource version, so its sender has seen the spec.
fn conditions(old: &Job, new: &Job, sight: Sight<'_>) -> Result<(), Objection> {
    for kind in ["Complete", "Failed", "SuccessCriteriaMet", "FailureTarget"] {
        let is_kept = condition(old, kind).is_none() || condition(new, kind).is_some();
        demand(is_kept, "job-end-is-final", || format!("it is no longer {kind}"))?;
    }
    demand(success(new).is_none() || failure(new).is_none(), "job-end-is-final", || {
        "it succeeds and fails".into()
    })?;
    if success(old).is_none() && success(new).is_some() {
        demand(may_succeed(new), "job-unjustified-success", || {
            format!("{} pods have succeeded", succeeded(new))
        })?;
    }
    if let (None, Some(failure)) = (failure(old), failure(new)) {
        let reason = failure.reason();
        demand(may_fail(new, reason, sight), "job-unjustified-failure", || {
            format!("{reason} does not apply")
        })?;
    }
    if end(old).is_none() && end(new).is_some() {
        let left = sight.all::<Pod>().fewest(|pod| owns(new, pod) && !is_terminal(pod));
        demand(left == 0, "job-ends-before-its-pods", || format!("{left} pods have not finished"))?;
    }
    Ok(())
}

fn may_succeed(job: &Job) -> bool {
    let (done, completions) = (completed_indexes(job), job.spec().completions().unwrap_or(1));
    succeeded(job) >= completions
        || job.spec().success_policy().rules().iter().any(|rule| {
            let mut named = rule.succeeded_indexes().map_or_else(|| (0..completions).collect(), indexes);
            named.retain(|index| *index < completions);
            let (have, all) = (count(named.intersection(&done)), count(&named));
            have > 0 && have >= rule.succeeded_count().unwrap_or(all).min(all)
        })
}

fn may_fail(job: &Job, reason: &str, sight: Sight<'_>) -> bool {
    let pods = sight.forgetful().all::<Pod>();
    let failed_indexes = count(failed_indexes(job));
    match reason {
        "BackoffLimitExceeded" => {
            let restarts = |pod: &Pod| -> i64 {
                let all =
                    pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
                all.map(|container| container.restart_count()).sum()
            };
            let most = pods
                .iter()
                .filter_map(|seen| seen.versions().filter(|pod| owns(job, *pod)).map(restarts).max());
            // The last failure of an index is listed only when its replacement exists.
            let is_held =
                |pod: &Pod| owns(job, pod) && is_tracked(pod) && !is_active(pod) && !lists(job, pod.uid());
            let held = if job.spec().backoff_limit_per_index().is_some() { pods.most(is_held) } else { 0 };
            failed(job) + held > backoff_limit(job) || most.sum::<i64>() >= backoff_limit(job).max(1)
        }
        "DeadlineExceeded" => {
            job.spec().suspend() != Some(true) && deadline(job).is_some_and(|at| at <= sight.now())
        }
        "PodFailurePolicy" => {
            pods.most(|pod| owns(job, pod) && failure_action(job, pod) == Some("FailJob")) > 0
        }
        "MaxFailedIndexesExceeded" => {
            job.spec().max_failed_indexes().is_some_and(|most| failed_indexes > most)
        }
        "FailedIndexes" => {
            failed_indexes > 0 && Some(failed_indexes + succeeded(job)) >= job.spec().completions()
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::super::trial::{Trial, owned, pod, workload};
    use super::*;

    fn worker(job: &Value, name: &str, index: &str) -> Value {
        let annotations = json!({"batch.kubernetes.io/job-completion-index": index});
        let metadata =
            json!({"finalizers": ["batch.kubernetes.io/job-tracking"], "annotations": annotations});
        owned(job, pod(name, json!({"metadata": metadata})))
    }

    #[test]
    fn second_pod_needs_room() {
        for (spec, expected) in [
            (json!({"parallelism": 2, "completions": 2}), "ok"),
            (json!({"parallelism": 1, "completions": 2}), "job-parallelism"),
            (json!({"parallelism": 2, "completions": 1}), "job-completions"),
            (
                json!({"parallelism": 2, "completions": 2, "completionMode": "Indexed"}),
                "job-one-pod-per-index",
            ),
            (json!({"parallelism": 2, "suspend": true}), "job-pod-while-suspended"),
        ] {
            let job = workload("Job", "a", spec);
            let mut trial = Trial::of::<Jobs>(&[&job, &worker(&job, "p", "0")]);
            assert_eq!(trial.by(CONTROLLER).put(&worker(&job, "q", "0")), expected);
        }
    }

    #[test]
    fn failed_pod_is_replaced_after_a_back_off() {
        let job = workload("Job", "a", json!({"completions": 1}));
        let state = json!({"terminated": {"finishedAt": "2030-01-01T00:01:00Z"}});
        let status = json!({"status": {"phase": "Failed", "containerStatuses": [{"state": state}]}});
        let failed = isopod_fixtures::merged(worker(&job, "p", "0"), &status);
        for (seconds, expected) in [(5, "job-back-off"), (15, "ok")] {
            let mut trial = Trial::of::<Jobs>(&[&job, &failed]);
            assert_eq!(trial.wait(seconds).by(CONTROLLER).put(&worker(&job, "q", "0")), expected);
        }
    }

    #[test]
    fn end_needs_a_cause_and_is_final() {
        let job = workload("Job", "a", json!({"completions": 2, "ttlSecondsAfterFinished": 3600}));
        let complete =
            json!([{"type": "Complete", "status": "True", "lastTransitionTime": "2030-01-01T00:00:00Z"}]);
        for (successes, expected) in [(1, "job-unjustified-success"), (2, "ok")] {
            let mut trial = Trial::of::<Jobs>(&[&job]);
            let status = json!({"status": {"succeeded": successes, "conditions": complete}});
            assert_eq!(trial.by(CONTROLLER).patch(&job, status), expected);
            assert_eq!(trial.by("ttl-after-finished-controller").patch(&job, json!({})), "job-ttl-early");
            assert_eq!(trial.by(CONTROLLER).put(&job), "job-end-is-final");
        }
    }
}
