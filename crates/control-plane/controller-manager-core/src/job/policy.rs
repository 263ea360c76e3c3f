//! Pod failure policy and success policy.

use k8s_openapi::api::batch::v1::{Job, PodFailurePolicyRule};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};

use super::indexes::Indexes;
use crate::meta::Meta;
use crate::pods;

/// The action of the first pod failure policy rule that matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Counts as any failure; also without a matching rule.
    Count,
    /// Does not count.
    Ignore,
    /// Its index has failed.
    FailIndex,
    /// The whole Job has failed; the text says why.
    FailJob(String),
}

/// Applies the pod failure policy to a failed pod.
pub(super) fn failure(job: &Job, pod: &Pod) -> Verdict {
    matching(job, pod).unwrap_or(Verdict::Count)
}

/// The action of the rule that a pod matches, if any.
pub(super) fn action(job: &Job, pod: &Pod) -> Option<&'static str> {
    Some(match matching(job, pod)? {
        Verdict::Count => "Count",
        Verdict::Ignore => "Ignore",
        Verdict::FailIndex => "FailIndex",
        Verdict::FailJob(_) => "FailJob",
    })
}

fn matching(job: &Job, pod: &Pod) -> Option<Verdict> {
    let policy = job.spec.as_ref()?.pod_failure_policy.as_ref().filter(|_| pods::phase(pod) == "Failed")?;
    policy.rules.iter().enumerate().find_map(|(number, rule)| {
        let why = matched(rule, pod)?;
        Some(match rule.action.as_str() {
            "Ignore" => Verdict::Ignore,
            "FailIndex" => Verdict::FailIndex,
            "FailJob" => Verdict::FailJob(format!("{why} matching FailJob rule at index {number}")),
            _ => Verdict::Count,
        })
    })
}

fn matched(rule: &PodFailurePolicyRule, pod: &Pod) -> Option<String> {
    if let Some(codes) = &rule.on_exit_codes {
        let fits = |status: &ContainerStatus| {
            let exit = status.state.as_ref()?.terminated.as_ref()?.exit_code;
            let named = codes.container_name.as_ref().is_none_or(|name| *name == status.name);
            let listed = codes.values.contains(&exit);
            let fits = match codes.operator.as_str() {
                "In" => listed,
                "NotIn" => !listed,
                _ => false,
            };
            (exit != 0 && named && fits).then_some(exit)
        };
        let status = pod.status.as_ref()?;
        let lists = [status.container_statuses.as_ref(), status.init_container_statuses.as_ref()];
        return lists.into_iter().flatten().flatten().find_map(|container| {
            let exit = fits(container)?;
            Some(format!(
                "Container {} for pod {}/{} failed with exit code {exit}",
                container.name,
                pod.namespace(),
                pod.name()
            ))
        });
    }
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let found = conditions.iter().find(|condition| {
        rule.on_pod_conditions.iter().flatten().any(|pattern| {
            pattern.type_ == condition.type_
                && pattern.status.as_deref().unwrap_or("True") == condition.status
        })
    })?;
    Some(format!("Pod {}/{} has condition {}", pod.namespace(), pod.name(), found.type_))
}

/// The number of the first success rule that the succeeded indexes meet.
pub(super) fn success(job: &Job, completions: i32, succeeded: &Indexes) -> Option<usize> {
    let policy = job.spec.as_ref()?.success_policy.as_ref()?;
    policy.rules.iter().position(|rule| {
        let of = rule.succeeded_indexes.as_deref().map(|text| Indexes::parse(text, completions));
        let have = of.as_ref().map_or_else(|| succeeded.total(), |of| of.common(succeeded));
        // A Job that was scaled down may have fewer of the rule's indexes than its count.
        let has_all = of.is_some_and(|of| have == of.total());
        have > 0 && (has_all || rule.succeeded_count.is_some_and(|count| have >= count))
    })
}
