//! A PodDisruptionBudget that holds up a drain.

use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod};
use isopod_api::view::policy::PodDisruptionBudget;
use isopod_rules::pod::{is_ready, is_terminal};

use crate::phrases::counted;
use crate::workloads::scope::{Scope, owner_of, subject_of};
use crate::{Cause, Resource, Step, Subject, Verdict};

fn selected<'f>(scope: &Scope<'f>, budget: &PodDisruptionBudget) -> Vec<&'f Pod> {
    let (mut pods, selector) = (scope.pods(budget.metadata().namespace()), budget.spec().selector().if_set());
    pods.retain(|pod| {
        !is_terminal(pod)
            && selector
                .is_some_and(|selector| isopod_rules::labels::matches(selector, pod.metadata().labels()))
    });
    pods
}

/// The hint for a budget that allows no disruption.
fn remedy(budget: &PodDisruptionBudget) -> &'static str {
    match budget.status().current_healthy() < budget.status().expected_pods() {
        true => "repair the pods that are not ready, and the drain goes on",
        false => {
            "add a replica or relax the budget; `kubectl drain --disable-eviction` ignores it, at the cost of downtime"
        }
    }
}

/// The first of these pods that another budget selects too. The API server refuses every eviction of such a pod.
fn overlap(scope: &Scope, budget: &PodDisruptionBudget, pods: &[&Pod]) -> Option<Step> {
    let own = budget.metadata();
    let all = scope.facts.list::<PodDisruptionBudget>(&Resource::BUDGETS, Some(own.namespace())).ok()?;
    let (other, pod) =
        all.into_iter().filter(|other| other.metadata().name() != own.name()).find_map(|other| {
            let selector = other.spec().selector().if_set()?;
            Some((
                other,
                pods.iter().find(|pod| isopod_rules::labels::matches(selector, pod.metadata().labels()))?,
            ))
        })?;
    let message = format!(
        "pod {} cannot be evicted, because PodDisruptionBudget {} selects it too",
        pod.metadata().name(),
        other.metadata().name()
    );
    let step = Step::problem(Cause::DrainBlocked, subject_of(&Resource::BUDGETS, budget.json()), message);
    Some(step.with_hint("delete one budget, or narrow its selector"))
}

/// Reports the first pod on a cordoned node, or on this one, that cannot be evicted.
pub(super) fn check(scope: &Scope, budget: &PodDisruptionBudget, node: Option<&str>) -> Option<Step> {
    let status = budget.status();
    let nodes = scope.facts.list::<Node>(&Resource::NODES, None).ok()?;
    let cordoned = nodes.iter().filter(|one| one.spec().unschedulable()).map(|one| one.metadata().name());
    let cordoned = Vec::from_iter(cordoned.filter(|name| node.is_none_or(|node| node == *name)));
    let may_leave_unready = budget.spec().unhealthy_pod_eviction_policy().text() == "AlwaysAllow"
        || status.current_healthy() >= status.desired_healthy();
    let mut pods = (!cordoned.is_empty()).then(|| selected(scope, budget))?;
    pods.retain(|pod| {
        cordoned.contains(&pod.spec().node_name())
            && !pod.metadata().is_deleting()
            && !owner_of(pod.json()).is_some_and(|owner| Resource::DAEMON_SETS.has(&owner))
            && pod.status().phase().text() != "Pending"
    });
    if status.disruptions_allowed() > 0 || status.expected_pods() == 0 {
        return overlap(scope, budget, &pods);
    }
    let pod = pods.into_iter().find(|pod| is_ready(pod) || !may_leave_unready)?;
    let message = format!(
        "node {} is cordoned, but its pod {} cannot be evicted: PodDisruptionBudget {} needs {}, and has {}",
        pod.spec().node_name(),
        pod.metadata().name(),
        budget.metadata().name(),
        counted(status.desired_healthy().unsigned_abs(), "ready pod"),
        status.current_healthy()
    );
    let step = Step::problem(Cause::DrainBlocked, subject_of(&Resource::BUDGETS, budget.json()), message);
    Some(step.with_hint(remedy(budget)))
}

/// The budgets that hold up the drain of a node.
pub(in crate::workloads) fn of_node(scope: &Scope, node: &str) -> Vec<Step> {
    let budgets = scope.facts.list::<PodDisruptionBudget>(&Resource::BUDGETS, None).unwrap_or_default();
    budgets.into_iter().filter_map(|budget| check(scope, budget, Some(node))).collect()
}

/// The first step of a budget's chain.
pub(in crate::workloads) fn summary(
    scope: &Scope,
    subject: &Subject,
    budget: &PodDisruptionBudget,
    others: &[Step],
) -> Step {
    if let Err(why) = scope.facts.list::<Pod>(&Resource::PODS, Some(&subject.namespace)) {
        return Step::unchecked(subject.clone(), "the budget's pods", &why);
    }
    let (pods, allowed) =
        (selected(scope, budget).len() as u64, budget.status().disruptions_allowed().unsigned_abs());
    let message =
        format!("{subject} selects {}, and allows {}", counted(pods, "pod"), counted(allowed, "disruption"));
    match (pods, allowed) {
        (0, _) => Step::warning(Cause::NoPods, subject.clone(), message)
            .with_hint("compare its selector with the pods' labels"),
        (_, 0) if others.is_empty() => {
            Step::warning(Cause::DrainBlocked, subject.clone(), message + ", so a drain would wait")
                .with_hint(remedy(budget))
        }
        _ => match overlap(scope, budget, &selected(scope, budget)).filter(|_| others.is_empty()) {
            Some(step) => Step { verdict: Verdict::Warning, ..step },
            None => Step::ok(subject.clone(), message),
        },
    }
}
