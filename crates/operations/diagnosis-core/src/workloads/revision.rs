//! Pods of a Deployment's old and new templates.

use isopod_api::Value;
use isopod_api::view::View;
use isopod_api::view::apps::Deployment;
use isopod_api::view::core::Pod;
use isopod_rules::pod::is_ready;

use super::case::Case;
use super::scope::Scope;
use crate::{Resource, Step};

/// The way out of a rollout in which a new pod needs what an old pod holds.
pub(super) const REPLACE_FIRST: &str =
    "set `maxSurge: 0, maxUnavailable: 1` in `strategy.rollingUpdate`, so that an old pod ends first";

/// The revision of a pod's ReplicaSet.
pub(super) fn of(scope: &Scope, pod: &Pod) -> Option<u64> {
    of_set(scope.parent(pod.json()).ok()??)
}

/// The revision of a ReplicaSet.
pub(super) fn of_set(set: &Value) -> Option<u64> {
    set.metadata().annotations().get("deployment.kubernetes.io/revision")?.parse().ok()
}

/// The ready pods of the same Deployment that have an older template.
pub(super) fn predecessors<'f>(case: &Case<'_, 'f>) -> Vec<&'f Pod> {
    let scope = case.scope;
    let Some(own) = of(scope, case.pod).filter(|own| *own > 1) else { return Vec::new() };
    let mut pods = scope.facts.list::<Pod>(&Resource::PODS, Some(case.namespace())).unwrap_or_default();
    pods.retain(|pod| {
        is_ready(pod)
            && !pod.metadata().deletion_timestamp().is_set()
            && of(scope, pod).is_some_and(|other| other < own)
            && scope.owner(pod) == case.owner
    });
    pods
}

/// Names the old pod that `holds` what a new one needs, if the rollout may end no pod.
pub(super) fn deadlocked(case: &Case, mut step: Step, what: &str, holds: impl Fn(&Pod) -> bool) -> Step {
    let old = predecessors(case);
    let Some(holder) = old.iter().find(|pod| holds(pod)) else { return step };
    let owner =
        case.scope.facts.get::<Deployment>(&Resource::DEPLOYMENTS, case.namespace(), &case.owner.name);
    if owner.ok().flatten().and_then(|owner| owner.spec().replicas()) > i64::try_from(old.len()).ok() {
        return step;
    }
    step.message = format!(
        "the rollout is deadlocked: the old pod {} holds the {what} that the new pod needs",
        holder.metadata().name()
    );
    step.with_hint(REPLACE_FIRST)
}

/// Adds to a problem of a new template that the old one still works.
pub(super) fn offering_undo(case: &Case, step: Step) -> Step {
    if predecessors(case).is_empty() {
        return step;
    }
    let first = step.hint.as_ref().map(|hint| format!("{hint}; ")).unwrap_or_default();
    step.with_hint(format!(
        "{first}old pods still serve, and `kubectl -n {} rollout undo deployment/{}` rolls back",
        case.namespace(),
        case.owner.name
    ))
}
