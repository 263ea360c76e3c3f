//! The chain from one object to its root causes.

use isopod_api::Value;
use isopod_api::view::apps::Deployment;
use isopod_api::view::autoscaling::HorizontalPodAutoscaler;
use isopod_api::view::core::PersistentVolumeClaim;
use isopod_api::view::core::Pod;
use isopod_api::view::{AnyObject, View};
use isopod_rules::pod::{is_ready, is_terminal};

use super::kinds::{WORKLOADS, find, resource_of};
use super::overview::pods_of;
use super::scope::{Scope, condition, owner_of};
use super::{pod, recent, workload};
use crate::{Cause, Facts, Resource, Step, Subject, Verdict};

/// The chain of an object that `network` does not know.
pub(crate) fn object(subject: &Subject, facts: &Facts) -> Vec<Step> {
    let object = match find(subject, facts) {
        Ok(Some(object)) => object,
        Ok(None) => return vec![workload::not_found::explain(subject, facts)],
        Err(why) => return vec![Step::unchecked(subject.clone(), &subject.to_string(), &why)],
    };
    if Resource::NAMESPACES.has(subject) && !object.metadata().deletion_timestamp().is_set() {
        return vec![Step::ok(subject.clone(), format!("{subject} is active"))];
    }
    let scope = Scope::new(facts, Some(subject.namespace.as_str()).filter(|name| !name.is_empty()));
    let resource = resource_of(subject);
    let has_pods = resource.as_ref().is_none_or(|one| WORKLOADS.contains(one) || *one == Resource::PODS);
    let (pods, mut steps) = match has_pods.then(|| pods_of(subject, facts)) {
        Some(Err(why)) => (Vec::new(), vec![Step::unchecked(subject.clone(), "the pods", &why)]),
        Some(Ok(Some(pods))) => {
            let steps = match Resource::PODS.has(subject) {
                true => pod::explain(&scope, &pods),
                false => pod::explain_needed(&scope, &pods),
            };
            (pods, steps)
        }
        _ => Default::default(),
    };
    match &resource {
        Some(resource) if *resource == Resource::PODS => {}
        Some(resource) => workload::explain(&scope, resource, object, &mut steps),
        None => steps.extend(
            workload::terminating::check(&scope, subject, object)
                .or_else(|| workload::condition_failed::check(subject, object)),
        ),
    }
    if Resource::NODES.has(subject) {
        steps.extend(workload::budget::of_node(&scope, &subject.name));
    }
    if Resource::CRON_JOBS.has(subject) {
        for job in facts.list::<Pod>(&Resource::JOBS, Some(&subject.namespace)).unwrap_or_default() {
            if owner_of(job.json()).as_ref() == Some(subject) {
                workload::explain(&scope, &Resource::JOBS, job.json(), &mut steps);
            }
        }
    }
    let is_quiet = steps.iter().all(|step| step.verdict == Verdict::Ok);
    if is_quiet && resource.is_none() && pods.is_empty() && condition(object, "Ready", "True").is_none() {
        return vec![Step::unexplained(
            subject.clone(),
            format!(
                "{subject} exists, but has no pods and no failing condition, and `isopod why` has no checks for its kind"
            ),
        )];
    }
    let first = match Resource::BUDGETS.has(subject) {
        true => workload::budget::summary(&scope, subject, object.view(), &steps),
        false => summary(subject, object, &pods, steps.is_empty()),
    };
    let mut warnings = recent::explain(&scope, &pods, recent::Depth::Chain);
    warnings.extend(of_neighbours(&scope, subject, &pods));
    warnings.retain(|warning| steps.iter().all(|step| step.cause != warning.cause));
    [vec![first], warnings, pod::merged(steps)].concat()
}

/// The problems of a workload's autoscalers, and its claims that are being deleted, as warnings.
fn of_neighbours(scope: &Scope, subject: &Subject, pods: &[&Pod]) -> Vec<Step> {
    if !pods.iter().any(|pod| is_ready(pod)) {
        return Vec::new();
    }
    let list = |resource: &Resource| {
        scope.facts.list::<AnyObject>(resource, Some(&subject.namespace)).unwrap_or_default()
    };
    let mut steps = Vec::new();
    for scaler in list(&Resource::AUTOSCALERS).into_iter().map(View::json) {
        let target = scaler.view::<HorizontalPodAutoscaler>().spec().scale_target_ref();
        if target.kind() == subject.kind.as_str() && target.name() == subject.name.as_str() {
            workload::explain(scope, &Resource::AUTOSCALERS, scaler, &mut steps);
        }
    }
    for claim in
        list(&Resource::CLAIMS).into_iter().map(View::json).filter(|claim| claim.metadata().is_deleting())
    {
        let mut volumes = pods.iter().flat_map(|pod| pod.spec().volumes().iter());
        if volumes.any(|volume| volume.persistent_volume_claim().claim_name() == claim.metadata().name()) {
            workload::explain(scope, &Resource::CLAIMS, claim, &mut steps);
        }
    }
    let named = |step: Step| Step {
        verdict: step.verdict.min(Verdict::Warning),
        message: format!("{}: {}", step.subject.as_ref().unwrap_or(subject), step.message),
        ..step
    };
    steps.into_iter().map(named).collect()
}

/// The first step of a chain. If it is the only one, it tells what was checked.
fn summary(subject: &Subject, object: &Value, pods: &[&Pod], is_alone: bool) -> Step {
    let active = pods.iter().filter(|pod| !is_terminal(pod)).count();
    let staying =
        || pods.iter().filter(|pod| !is_terminal(pod) && !pod.metadata().deletion_timestamp().is_set());
    let ready = staying().filter(|pod| is_ready(pod)).count();
    // A rollout has more pods than replicas.
    let replicas = object
        .view::<Deployment>()
        .spec()
        .replicas()
        .filter(|count| *count > 0 && resource_of(subject).is_some());
    let wanted = replicas.and_then(|count| usize::try_from(count).ok()).unwrap_or_else(|| staying().count());
    let message = if condition(object, "Complete", "True").is_some()
        || object.view::<Pod>().status().phase().text() == "Succeeded"
    {
        format!("{subject} has completed")
    } else if object.view::<PersistentVolumeClaim>().status().phase().text() == "Bound" {
        format!("{subject} is bound")
    } else if condition(object, "Ready", "True").is_some() {
        format!("{subject} is ready")
    } else if active > 0 && wanted > 0 && !Resource::PODS.has(subject) {
        let message = format!("{subject} has {} of {wanted} pods ready", ready.min(wanted));
        if ready < wanted {
            return Step::waiting(Cause::PodsNotReady, subject.clone(), message);
        }
        let status = object.view::<Deployment>().status();
        if !is_alone && Resource::DEPLOYMENTS.has(subject) && status.updated_replicas() < status.replicas() {
            let message = format!("{message}, but its rollout has not finished");
            return Step::waiting(Cause::PodsNotReady, subject.clone(), message);
        }
        message
    } else if is_alone && Resource::CRON_JOBS.has(subject) {
        return workload::run_failed::last_run(subject, object.view());
    } else if is_alone && resource_of(subject).is_some_and(|one| WORKLOADS.contains(&one)) {
        format!("{subject} has no active pods, and its status reports no failure")
    } else if is_alone {
        format!("{subject} exists, and no check found a problem in its status")
    } else {
        format!("{subject} exists")
    };
    Step::ok(subject.clone(), message)
}
