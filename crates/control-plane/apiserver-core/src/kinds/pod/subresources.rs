//! Pods written through `ephemeralcontainers`, `resize` and `binding`.
//!
//! Unlike upstream, a container with `resources.claims` can be resized as long as the claims stay unchanged, since a
//! resize does not affect them.

use isopod_api::Value;
use isopod_api::field::ErrorList;
use isopod_api::release::Gate;
use isopod_api::release::changes::kinds as changes;
use isopod_api::view::core::{Container, Pod, PodSpec, ResourceRequirements};
use isopod_api::view::{At, Cursor, Field, QuantityString, StringMap, View, check_update};
use isopod_rules::pod::{MIRROR, is_sidecar};
use isopod_rules::qos::QosClass;

use super::annotations;
use crate::kinds::Context;

/// Validates the pod that results from a subresource request. Errors about the whole pod have upstream's path `[]`.
pub(super) fn validate(new: &Value, old: &Value, context: &Context<'_>) -> ErrorList {
    check_update(Pod::of(new), Pod::of(old), |new, old| match context.subresource {
        "ephemeralcontainers" => {
            super::rules(&new);
            annotations::changes(&new, &old);
            if old.metadata().annotations().entry(MIRROR).is_set() {
                new.entry("").forbidden("static pods do not support ephemeral containers");
            }
        }
        "resize" => {
            super::rules(&new);
            annotations::changes(&new, &old);
            resize(&new, &old);
        }
        _ => {}
    })
}

const CPU_AND_MEMORY: [&str; 2] = ["cpu", "memory"];
const AMOUNTS: [Field<ResourceRequirements, StringMap<QuantityString>>; 2] =
    [ResourceRequirements::REQUESTS, ResourceRequirements::LIMITS];

fn resize(new: &At<'_, Pod>, old: &At<'_, Pod>) {
    let (spec, was) = (new.spec(), old.spec());
    let is_pod_level_refused = (has_pod_level(&spec) || has_pod_level(&was))
        && !Gate::InPlacePodLevelResourcesVerticalScaling.is_on();
    if is_pod_level_refused && !changes::POD_LEVEL_RESIZE_GATE.is_on() {
        return new.entry("").forbidden("pods with pod-level resources cannot be resized");
    }
    if old.metadata().annotations().entry(MIRROR).is_set() {
        return new.entry("").forbidden("static pods cannot be resized");
    }
    if spec.os().name().str() == "windows" {
        return new.entry("").forbidden("windows pods cannot be resized");
    }
    // Both classes are computed, since the stored one may come from other rules.
    let class = QosClass::compute(spec.view());
    if QosClass::compute(was.view()) != class {
        spec.invalid_as(class.name(), "Pod QOS Class may not change as a result of resizing");
    }
    // A kubelet that can resize reports the resources of running containers.
    let running = old.status().container_statuses().items().find(|status| status.state().running().is_set());
    if running.is_some_and(|status| !status.resources().is_set()) {
        spec.forbidden("Pod running on node without support for resize");
    }
    if !old.status().node_allocatable_resource_claim_statuses().is_empty() {
        spec.forbidden("pods with node allocatable resource claims cannot be resized");
    }
    if is_pod_level_refused {
        return new.entry("").forbidden(
            "resize of pods with pod-level resources is forbidden when InPlacePodLevelResourcesVerticalScalingEnabled feature gate is disabled",
        );
    }
    resources_not_removed(&spec.resources(), &was.resources(), "pod-level resource");
    if other_resources_changed(&spec.resources(), &was.resources()) {
        spec.forbidden("only cpu and memory resources are mutable at pod-level");
    }
    for (container, before) in spec.init_containers().items().zip(was.init_containers().items()) {
        if Gate::InPlacePodVerticalScalingInitContainers.is_on() {
            init_container(&container, &before);
        } else {
            sidecar_only(&spec, &container, &before);
        }
    }
    for (container, before) in spec.containers().items().zip(was.containers().items()) {
        resources_not_removed(&container.resources(), &before.resources(), "resource");
        if others_changed(&container, &before) {
            spec.forbidden("only cpu and memory resources are mutable");
        }
    }
}

fn has_pod_level(spec: &At<'_, PodSpec>) -> bool {
    !spec.resources().requests().is_empty() || !spec.resources().limits().is_empty()
}

/// Validates the resize of an init container where all of them can be resized.
fn init_container(container: &At<'_, Container>, before: &At<'_, Container>) {
    resources_not_removed(&container.resources(), &before.resources(), "resource");
    if others_changed(container, before) {
        container.forbidden("only cpu and memory resources for init or sidecar containers are mutable");
    }
    let restarts =
        container.view().resize_policy().iter().any(|policy| policy.restart_policy() == "RestartContainer");
    if restarts && !is_sidecar(before.view()) && changed(container, before) {
        container.forbidden(
            "non-sidecar init containers with a resize policy of RestartContainer cannot be resized",
        );
    }
}

/// Validates the resize of an init container where only sidecars can be resized.
fn sidecar_only(spec: &At<'_, PodSpec>, container: &At<'_, Container>, before: &At<'_, Container>) {
    if is_sidecar(before.view()) {
        resources_not_removed(&container.resources(), &before.resources(), "resource");
        if others_changed(container, before) {
            spec.forbidden("only cpu and memory resources for sidecar containers are mutable");
        }
    } else if changed(container, before) {
        spec.forbidden("resources for non-sidecar init containers are immutable");
    }
}

/// Requests and limits cannot be removed, from a container or from the pod.
fn resources_not_removed(
    resources: &At<'_, ResourceRequirements>,
    before: &At<'_, ResourceRequirements>,
    what: &str,
) {
    for kind in AMOUNTS {
        let (now, was) = (resources.field(kind), before.field(kind));
        if was.entries().any(|(name, _)| !now.entry(name).is_set()) {
            now.forbidden(format!("{what} {kind} cannot be removed"));
        }
    }
}

/// Whether a container's resize policy, or a resource other than CPU and memory, differs.
fn others_changed(container: &At<'_, Container>, before: &At<'_, Container>) -> bool {
    other_resources_changed(&container.resources(), &before.resources())
        || changed(&container.resize_policy(), &before.resize_policy())
}

fn other_resources_changed(
    resources: &At<'_, ResourceRequirements>,
    before: &At<'_, ResourceRequirements>,
) -> bool {
    let amounts = AMOUNTS.into_iter().any(|kind| {
        let (now, was) = (resources.field(kind), before.field(kind));
        let names = now.entries().chain(was.entries()).map(|(name, _)| name);
        names
            .filter(|name| !CPU_AND_MEMORY.contains(name))
            .any(|name| now.entry(name).quantity() != was.entry(name).quantity())
    });
    amounts || changed(&resources.claims(), &before.claims())
}

/// An absent value equals an empty object or list.
fn changed(now: &Cursor<'_>, was: &Cursor<'_>) -> bool {
    !(now.json() == was.json() || now.is_empty() && was.is_empty())
}
