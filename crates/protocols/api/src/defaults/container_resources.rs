//! Defaults resource requests from limits, at container and pod level.

use super::default_amount;
use crate::quantity::Quantity;
use crate::release::Gate;
use crate::resource_list::{ResourceList, peak};
use crate::view::core::{Container, Pod, PodSpec, ResourceRequirements};
use crate::view::{Field, QuantityString, StringMap, View};
use crate::{Text, Value};
use std::collections::BTreeMap;

/// Defaults a container's missing requests to its limits.
pub(super) fn requests_from_limits(container: &mut Container) {
    let Some(resources) = container.field_mut(Container::RESOURCES) else { return };
    let Some(limits) = resources.limits().if_set().cloned() else { return };
    let requests = resources.requests_mut();
    for (name, amount) in limits.iter() {
        default_amount(requests, name, amount);
    }
    if requests.is_empty() {
        resources.remove(ResourceRequirements::REQUESTS);
    }
}

/// Defaults the pod-level resources of a pod that is decoded, unless [`pod_level_resources`] does that later.
pub(super) fn pod_level_on_decode(spec: &mut PodSpec) {
    if !has_pod_level(spec) || Gate::PodLevelResourcesFixDefaulting.is_on() {
        return;
    }
    huge_page_limits(spec);
    if !spec.resources().limits().is_empty() {
        pod_requests(spec);
    }
}

/// Defaults the pod-level resources of a pod that is created or resized, after admission has changed its containers.
/// It does nothing while the gate `PodLevelResourcesFixDefaulting` is off, since they are then defaulted on decoding.
pub fn pod_level_resources(pod: &mut Value) {
    let pod = Pod::of_mut(pod);
    if has_pod_level(pod.spec()) && Gate::PodLevelResourcesFixDefaulting.is_on() {
        let spec = pod.spec_mut();
        huge_page_limits(spec);
        pod_requests(spec);
        pod_limits(spec);
    }
}

fn has_pod_level(spec: &PodSpec) -> bool {
    let resources = spec.resources();
    !resources.limits().is_empty() || !resources.requests().is_empty()
}

fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES)
}

/// The limit on huge pages that the pod does not mention is the containers' total.
fn huge_page_limits(spec: &mut PodSpec) {
    let huge = aggregate(spec, ResourceRequirements::LIMITS);
    let resources = spec.resources_mut();
    for (name, amount) in huge.iter().filter(|(name, _)| name.starts_with(HUGE_PAGES)) {
        if !resources.requests().contains_key(name) {
            default_amount(resources.limits_mut(), name, amount.to_string());
        }
    }
}

/// A missing request is the containers' total, or else the pod's limit.
fn pod_requests(spec: &mut PodSpec) {
    let limits = spec.resources().limits().clone();
    let together = aggregate(spec, ResourceRequirements::REQUESTS);
    let requests = spec.resources_mut().requests_mut();
    for (name, amount) in &together {
        if matches!(name.as_str(), "cpu" | "memory") {
            default_amount(requests, name, amount.to_string());
        }
    }
    for (name, amount) in limits.iter() {
        if is_pod_level(name) {
            default_amount(requests, name, amount);
        }
    }
}

/// A missing limit that every container has is their total, or the pod's request if that is higher.
fn pod_limits(spec: &mut PodSpec) {
    for (name, total) in aggregate(spec, ResourceRequirements::LIMITS) {
        let ephemeral = spec.ephemeral_containers().iter().map(View::cast);
        let mut containers = spec.containers().iter().chain(spec.init_containers()).chain(ephemeral);
        let is_limited = containers.all(|container| container.resources().limits().contains_key(&name));
        if let Some(request) = spec.resources().requests().entry(&name).get()
            && is_limited
            && is_pod_level(&name)
        {
            let limit = if request > total { request } else { total };
            default_amount(spec.resources_mut().limits_mut(), &name, limit.to_string());
        }
    }
}

const HUGE_PAGES: &str = "hugepages-";

/// The effective `requests` or `limits` of a pod's containers.
fn aggregate<'a>(
    spec: &'a PodSpec,
    which: Field<ResourceRequirements, StringMap<QuantityString>>,
) -> BTreeMap<Text, Quantity> {
    let amounts =
        |container: &'a Container| ResourceList::parse(container.resources().field(which).json().as_object());
    let total = peak(
        spec.containers().iter().map(amounts),
        spec.init_containers()
            .iter()
            .map(|container| (container.restart_policy() == Some("Always"), amounts(container))),
    );
    total.iter().map(|(name, amount)| (Text::from(name), amount)).collect()
}
