//! The questions about many objects: those of a namespace, or the pods of a workload.

use isopod_api::view::View;
use isopod_api::view::core::Pod;

use super::kinds::{OTHERS, WORKLOADS, find};
use super::scope::Scope;
use super::{lingering, pod, workload};
use crate::{Facts, Resource, Step, Subject, Unknown, Verdict};

/// The problems of the workloads, pods, claims and nodes of a namespace or of all: one step for each cause and subject.
pub(crate) fn survey(namespace: Option<&str>, facts: &Facts) -> Vec<Step> {
    let scope = Scope::new(facts, namespace);
    let mut unread = None;
    let mut steps = match facts.list::<Pod>(&Resource::PODS, namespace) {
        Ok(pods) => pod::explain_needed(&scope, &pods),
        Err(why) => vec![Step::unchecked(None, "the pods", &why)],
    };
    // Nodes and namespaces concern one namespace only through its pods.
    for resource in WORKLOADS.iter().chain(&OTHERS).filter(|one| one.is_namespaced || namespace.is_none()) {
        match facts.list::<Pod>(resource, namespace) {
            Ok(objects) => {
                for object in objects {
                    workload::explain(&scope, resource, object.json(), &mut steps);
                }
            }
            Err(why) => unread = unread.or(Some(Step::unchecked(None, "everything", &why))),
        }
    }
    steps.retain(|step| {
        matches!(step.verdict, Verdict::Problem | Verdict::Unknown)
            || step.cause.as_ref().is_some_and(|cause| cause.as_str() == lingering::STILL_RUNNING)
    });
    steps.extend(unread);
    pod::merged(steps)
}

/// Why some pods are not ready: one step for each cause and workload.
pub(crate) fn pods(pods: &[&Pod], facts: &Facts) -> Vec<Step> {
    let first = pods.first().map(|pod| pod.metadata().namespace());
    let namespace = first.filter(|first| pods.iter().all(|pod| pod.metadata().namespace() == *first));
    pod::explain(&Scope::new(facts, namespace), pods)
}

/// The pods of a workload, or the pod itself; `None` if the object does not exist.
pub(crate) fn pods_of<'f>(subject: &Subject, facts: &'f Facts) -> Result<Option<Vec<&'f Pod>>, Unknown> {
    let Some(object) = find(subject, facts)? else { return Ok(None) };
    if Resource::PODS.has(subject) {
        return Ok(Some(vec![object.view()]));
    }
    Scope::new(facts, Some(subject.namespace.as_str()).filter(|name| !name.is_empty()))
        .pods_of(subject)
        .map(Some)
}
