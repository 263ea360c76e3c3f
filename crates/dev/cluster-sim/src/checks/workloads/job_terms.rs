//! Reads Jobs and their pods.

use isopod_api::kind::ApiObject;
use std::collections::BTreeSet;

use isopod_api::view::View;
use isopod_api::view::batch::{CompletionMode, Job, JobCondition, PodFailurePolicyRule};
use isopod_api::view::core::{Pod, PodPhase};
use isopod_rules::pod::{condition as pod_condition, phase};

use super::sight::count;

pub(super) const CONTROLLER: &str = "job-controller";

/// The condition of this type, if it is true.
pub(crate) fn condition<'j>(job: &'j Job, kind: &str) -> Option<&'j JobCondition> {
    job.status()
        .conditions()
        .iter()
        .find(|condition| condition.type_() == kind && condition.status() == "True")
}

/// The terminal condition.
pub(crate) fn end(job: &Job) -> Option<&JobCondition> {
    condition(job, "Complete").or_else(|| condition(job, "Failed"))
}

/// The condition by which the Job has succeeded, or will once its pods have stopped.
pub(super) fn success(job: &Job) -> Option<&JobCondition> {
    condition(job, "SuccessCriteriaMet").or_else(|| condition(job, "Complete"))
}

/// The condition by which the Job has failed, or will once its pods have stopped.
pub(super) fn failure(job: &Job) -> Option<&JobCondition> {
    condition(job, "FailureTarget").or_else(|| condition(job, "Failed"))
}

pub(super) fn is_indexed(job: &Job) -> bool {
    job.spec().completion_mode() == CompletionMode::Indexed
}

/// The successes in the status, including the pods that still have their finalizer.
pub(super) fn succeeded(job: &Job) -> i64 {
    job.status().succeeded() + count(job.status().uncounted_terminated_pods().succeeded())
}

/// The failures in the status, including the pods that still have their finalizer.
pub(super) fn failed(job: &Job) -> i64 {
    job.status().failed() + count(job.status().uncounted_terminated_pods().failed())
}

/// Whether the status lists a pod as about to be counted.
pub(super) fn lists(job: &Job, uid: &str) -> bool {
    let lists = job.status().uncounted_terminated_pods();
    lists.succeeded().contains(uid) || lists.failed().contains(uid)
}

/// Parses indexes such as `1,3-5`.
pub(super) fn indexes(text: &str) -> BTreeSet<i64> {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse::<i64>().ok()?..=last.parse().ok()?)
    };
    text.split(',').filter_map(range).flatten().collect()
}

pub(super) fn completed_indexes(job: &Job) -> BTreeSet<i64> {
    indexes(job.status().completed_indexes())
}

/// Whether the completed indexes satisfy a rule of the success policy.
pub(crate) fn meets_success_policy(job: &Job) -> bool {
    let (done, completions) = (completed_indexes(job), job.spec().completions().unwrap_or(1));
    job.spec().success_policy().rules().iter().any(|rule| {
        let named = rule.succeeded_indexes().map_or_else(|| (0..completions).collect(), indexes);
        let have = named.intersection(&done).count();
        let needed = rule.succeeded_count().map_or(Ok(named.len()), usize::try_from);
        have > 0 && needed.is_ok_and(|needed| have >= needed)
    })
}

pub(super) fn failed_indexes(job: &Job) -> BTreeSet<i64> {
    indexes(job.status().failed_indexes().unwrap_or_default())
}

pub(super) fn index_of(pod: &Pod) -> Option<i64> {
    pod.meta().annotations().get("batch.kubernetes.io/job-completion-index")?.parse().ok()
}

/// Whether a pod has the finalizer that keeps it until it is counted.
pub(super) fn is_tracked(pod: &Pod) -> bool {
    pod.meta().finalizers().contains("batch.kubernetes.io/job-tracking")
}

pub(super) fn has_succeeded(pod: &Pod) -> bool {
    phase(pod) == PodPhase::Succeeded
}

/// The action of the first rule of the pod failure policy that a failed pod matches.
pub(super) fn failure_action<'j>(job: &'j Job, pod: &Pod) -> Option<&'j str> {
    let mut rules = job.spec().pod_failure_policy().rules().iter();
    rules.find(|rule| phase(pod) == PodPhase::Failed && matches(rule, pod)).map(|rule| rule.action().text())
}

fn matches(rule: &PodFailurePolicyRule, pod: &Pod) -> bool {
    let Some(codes) = rule.on_exit_codes().if_set() else {
        return rule.on_pod_conditions().iter().any(|pattern| {
            pod_condition(pod, pattern.type_())
                .is_some_and(|condition| condition.status() == pattern.status())
        });
    };
    let containers = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
    let named =
        containers.filter(|container| codes.container_name().is_none_or(|name| name == container.name()));
    named.map(|container| container.state().terminated().exit_code()).any(|code| {
        code != 0 && codes.values().iter().any(|listed| listed == code) == (codes.operator().text() == "In")
    })
}
