//! Applies the rules to pods, once for the pods of a workload that are in the same state.

use isopod_api::view::apps::Deployment;
use std::collections::BTreeMap;

use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod};
use isopod_rules::pod::{is_ready, is_terminal};

use super::case::{Case, members};
use super::kinds::find;
use super::scope::{Scope, condition, owner_of};
use super::text::quote;
use super::{
    claim, configuration, crash, image, immutable, lingering, node, probe, revision, scheduling, workload,
};
use crate::{Cause, Resource, Step, Subject, Unknown, Verdict};

/// Seconds in which a node creates a pod's containers.
const CREATION_MAX: i64 = 600;
/// Seconds in which a node that is up reports a pod's state.
const REPORT_MAX: i64 = 60;

/// Explains the pods of workloads, without the ended ones that nothing has to replace.
pub(super) fn explain_needed(scope: &Scope, pods: &[&Pod]) -> Vec<Step> {
    let needed: Vec<&Pod> = pods.iter().copied().filter(|pod| !is_left_over(scope, pod)).collect();
    explain(scope, &needed)
}

/// Whether a pod has ended, and all replicas of its owner are ready. The other controllers delete or count such pods.
fn is_left_over(scope: &Scope, pod: &Pod) -> bool {
    let owner = || match owner_of(pod.json())? {
        owner if Resource::REPLICA_SETS.has(&owner) => scope.parent(pod.json()).ok()?,
        owner if Resource::REPLICATION_CONTROLLERS.has(&owner) => find(&owner, scope.facts).ok()?,
        _ => None,
    };
    is_kept_failure(pod)
        && owner().is_some_and(|owner| {
            let ready = owner.view::<Deployment>().status().ready_replicas();
            owner.view::<Deployment>().spec().replicas().is_some_and(|wanted| ready >= wanted)
        })
}

fn is_kept_failure(pod: &Pod) -> bool {
    pod.status().phase().text() == "Failed" && !pod.metadata().deletion_timestamp().is_set()
}

pub(super) fn explain(scope: &Scope, pods: &[&Pod]) -> Vec<Step> {
    let (fine, suspects): (Vec<&Pod>, Vec<&Pod>) = pods.iter().partition(|pod| is_fine(scope, pod));
    // The owner decides which pods are inspected, so it has to be known first.
    if suspects.iter().filter(|pod| matches!(scope.parent(pod.json()), Err(Unknown::Pending))).count() > 0 {
        return vec![Step::unchecked(None, "the owners of the pods", &Unknown::Pending)];
    }
    let mut current = BTreeMap::new();
    for pod in pods.iter().filter(|_| !suspects.is_empty()) {
        let newest = current.entry(scope.owner(pod)).or_insert(None);
        *newest = revision::of(scope, pod).max(*newest);
    }
    let mut newest_fine = BTreeMap::new();
    for pod in fine.into_iter().filter(|_| !suspects.is_empty()) {
        let newest = newest_fine.entry(scope.owner(pod)).or_insert(None);
        *newest = pod.metadata().creation_timestamp().get().max(*newest);
    }
    let is_outdated = |pod: &Pod, owner: &Subject| {
        revision::of(scope, pod)
            .is_some_and(|own| current.get(owner).is_some_and(|newest| Some(own) < *newest))
    };
    let mut groups = BTreeMap::<(Subject, String), Vec<&Pod>>::new();
    for pod in suspects {
        let owner = scope.owner(pod);
        let is_replaced = newest_fine
            .get(&owner)
            .is_some_and(|newest| *newest >= pod.metadata().creation_timestamp().get());
        let is_history = || {
            scope
                .parent(pod.json())
                .ok()
                .flatten()
                .is_some_and(|job| workload::job_failed::is_history(scope, job))
        };
        if is_kept_failure(pod) && is_outdated(pod, &owner) {
            continue;
        }
        if !(is_terminal(pod) && (is_replaced || is_history())) {
            let case = Case { scope, pod, owner };
            let state = state(&case);
            groups.entry((case.owner, state)).or_default().push(pod);
        }
    }
    let steps = groups.into_iter().filter_map(|((owner, _), pods)| {
        let pod = pods.iter().min_by_key(|pod| pod.metadata().creation_timestamp().get())?;
        let case = Case { scope, pod, owner };
        let mut step = cause(&case, is_outdated(pod, &case.owner));
        if step.verdict == Verdict::Problem && node::of_pod(&case).is_none() {
            step = workload::old_revision::of_run(&case, &step)
                .unwrap_or_else(|| revision::offering_undo(&case, immutable::advising(&case, step)));
        }
        step.pods = pods.iter().map(|pod| pod.metadata().name().to_owned()).collect();
        Some(step.affecting([case.owner]))
    });
    merged(steps.collect())
}

pub(super) fn is_fine(scope: &Scope, pod: &Pod) -> bool {
    let runs = is_ready(pod) && members(pod).all(|member| crash::ending(scope, pod, &member).is_none());
    !pod.metadata().deletion_timestamp().is_set() && (runs || pod.status().phase().text() == "Succeeded")
}

/// What pods with one cause have in common.
fn state(case: &Case) -> String {
    let Case { scope, pod, .. } = *case;
    let broken_node = node::of_pod(case).map(|_| pod.spec().node_name());
    let containers: Vec<_> = members(pod)
        .map(|member| match crash::ending(scope, pod, &member) {
            Some(ending) => (ending.reason(), ending.exit_code()),
            None => (member.status.state().waiting().reason(), i64::from(member.status.ready())),
        })
        .collect();
    let unscheduled = condition(pod.json(), "PodScheduled", "False").map(|one| one.message());
    let is_deleted = pod.metadata().deletion_timestamp().is_set();
    let parent = owner_of(pod.json());
    format!("{:?}", (parent, is_deleted, broken_node, pod.status().reason(), unscheduled, containers))
}

fn cause(case: &Case, is_outdated: bool) -> Step {
    let pod = case.pod;
    let found = node::of_pod(case)
        .or_else(|| workload::terminating::check(case.scope, &case.owner, pod.json()))
        .or_else(|| {
            is_outdated
                .then(|| case.waiting(Cause::Outdated, "pods of an outdated pod template are not ready"))
        })
        .or_else(|| node::evicted::check(case));
    if let Some(step) = found {
        return step;
    }
    if pod.spec().node_name().is_empty() && !is_terminal(pod) {
        return claim::of_pod(case).unwrap_or_else(|| scheduling::explain(case));
    }
    let found = members(pod)
        .find_map(|member| image::explain(case, &member).or_else(|| crash::explain(case, &member)));
    let found = found
        .or_else(|| configuration::explain(case))
        .or_else(|| members(pod).find_map(|member| probe::explain(case, &member)));
    found.unwrap_or_else(|| starting(case))
}

fn starting(case: &Case) -> Step {
    let pod = case.pod;
    if is_terminal(pod) {
        return Step::unexplained(
            case.owner.clone(),
            format!("the pod has failed for an unknown reason {}", quote(pod.status().message())).trim_end(),
        );
    }
    if let Some(step) = image::pulling::check(case).or_else(|| lingering::check(case)) {
        return step;
    }
    let is_initializing = pod.status().phase().text() == "Pending";
    if let Some(member) =
        members(pod).filter(|one| one.status.state().running().is_set() && !one.status.ready()).last()
    {
        let verb = if member.is_init && !member.is_sidecar() && is_initializing {
            "has not finished"
        } else if !member.spec.readiness_probe().is_set() && !member.spec.startup_probe().is_set() {
            "is not ready yet"
        } else {
            "has not passed its probes yet"
        };
        return case.waiting(Cause::Starting, format!("{member} {verb}"));
    }
    let mut gates = pod.spec().readiness_gates().iter().map(|gate| gate.condition_type());
    match gates.find(|gate| !is_initializing && condition(pod.json(), gate, "True").is_none()) {
        Some(gate) => case.waiting(Cause::ReadinessGate, format!("the readiness gate {gate} is not True")),
        None => without_cause(case),
    }
}

/// A pod on a node that no rule explains.
fn without_cause(case: &Case) -> Step {
    let (pod, node) = (case.pod, case.pod.spec().node_name());
    let age = case.scope.age(pod.metadata().creation_timestamp());
    let is_creating = members(pod)
        .any(|one| matches!(one.status.state().waiting().reason(), "ContainerCreating" | "PodInitializing"));
    let is_pending = pod.status().phase().text() == "Pending";
    let changed = condition(pod.json(), "Ready", "False").map(|ready| ready.last_transition_time());
    let quiet = changed.filter(|time| time.is_set()).map_or(age, |time| case.scope.age(time));
    let unread = case.scope.facts.get::<Node>(&Resource::NODES, "", node).err();
    if is_creating && (!is_pending || age <= CREATION_MAX) && (unread.is_none() || quiet <= REPORT_MAX) {
        return case.waiting(Cause::Starting, format!("node {node} is starting the containers"));
    }
    let state = if is_pending { "has not started" } else { "is not ready" };
    // Without the condition, nothing tells how long a running pod has been unready.
    if quiet <= REPORT_MAX || (!is_pending && changed.is_none()) {
        return case.waiting(Cause::Starting, format!("the pod {state} yet"));
    }
    match unread {
        Some(why) => {
            Step::unchecked(case.owner.clone(), &format!("node {node}, on which the pod {state}"), &why)
        }
        None => Step::unexplained(
            case.owner.clone(),
            format!("the pod {state}, and node {node} reports no reason"),
        ),
    }
}

/// One step for each subject and cause, problems last.
pub(super) fn merged(steps: Vec<Step>) -> Vec<Step> {
    let mut merged = BTreeMap::<_, Step>::new();
    for step in steps {
        let text = (step.verdict == Verdict::Unknown).then(|| step.message.clone());
        let key = (step.verdict, step.subject.clone(), step.cause, step.node.clone(), text);
        let step = match merged.remove(&key) {
            Some(first) => {
                Step { pods: [first.pods.clone(), step.pods].concat(), ..first }.affecting(step.affects)
            }
            None => step,
        };
        merged.insert(key, step);
    }
    merged.into_values().collect()
}
