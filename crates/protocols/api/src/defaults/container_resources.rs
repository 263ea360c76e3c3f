//! Defaults resource requests from limits, at container and pod level.

use super::{is_empty, object, object_or_new, set};
use crate::quantity::Quantity;
use crate::release::Gate;
use crate::resource_list::{ResourceList, peak};
use crate::{Map, Text, Value};
use std::collections::BTreeMap;

/// Defaults a container's missing requests to its limits.
pub(super) fn requests_from_limits(container: &mut Map) {
    let Some(resources) = object(container, "resources") else { return };
    let Some(Value::Object(limits)) = resources.get("limits").cloned() else { return };
    let requests = object_or_new(resources, "requests");
    for (name, amount) in limits {
        set(requests, &name, amount);
    }
    if is_empty(resources, "requests") {
        resources.remove("requests");
    }
}

/// Defaults the pod-level resources of a pod that is decoded, unless [`pod_level_resources`] does that later.
pub(super) fn pod_level_on_decode(spec: &mut Map) {
    if !has_pod_level(spec) || Gate::PodLevelResourcesFixDefaulting.is_on() {
        return;
    }
    huge_page_limits(spec);
    if !is_empty(object_or_new(spec, "resources"), "limits") {
        pod_requests(spec);
    }
}

/// Defaults the pod-level resources of a pod that is created or resized, after admission has changed its containers.
/// It does nothing while the gate `PodLevelResourcesFixDefaulting` is off, since they are then defaulted on decoding.
pub fn pod_level_resources(pod: &mut Value) {
    if pod["spec"].as_object().is_some_and(has_pod_level)
        && Gate::PodLevelResourcesFixDefaulting.is_on()
        && let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut)
    {
        huge_page_limits(spec);
        pod_requests(spec);
        pod_limits(spec);
    }
}

fn has_pod_level(spec: &Map) -> bool {
    let resources = spec.get("resources").and_then(Value::as_object);
    resources.is_some_and(|resources| !is_empty(resources, "limits") || !is_empty(resources, "requests"))
}

fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with(HUGE_PAGES)
}

/// The limit on huge pages that the pod does not mention is the containers' total.
fn huge_page_limits(spec: &mut Map) {
    let huge = aggregate(spec, "limits");
    let resources = object_or_new(spec, "resources");
    for (name, amount) in huge.iter().filter(|(name, _)| name.starts_with(HUGE_PAGES)) {
        if resources.get("requests").is_none_or(|requests| requests.get(name.as_str()).is_none()) {
            set(object_or_new(resources, "limits"), name, amount.to_string());
        }
    }
}

/// A missing request is the containers' total, or else the pod's limit.
fn pod_requests(spec: &mut Map) {
    let limits = spec["resources"]["limits"].as_object().cloned().unwrap_or_default();
    let together = aggregate(spec, "requests");
    let requests = object_or_new(object_or_new(spec, "resources"), "requests");
    for (name, amount) in &together {
        if matches!(name.as_str(), "cpu" | "memory") {
            set(requests, name, amount.to_string());
        }
    }
    for (name, amount) in limits {
        if is_pod_level(&name) {
            set(requests, &name, amount);
        }
    }
}

/// A missing limit that every container has is their total, or the pod's request if that is higher.
fn pod_limits(spec: &mut Map) {
    for (name, total) in aggregate(spec, "limits") {
        let lists = ["containers", "initContainers", "ephemeralContainers"].into_iter();
        let is_limited = lists
            .flat_map(|list| spec[list].as_array().into_iter().flatten())
            .all(|container| container["resources"]["limits"].get(name.as_str()).is_some());
        let request = spec["resources"]["requests"][name.as_str()].as_str();
        if let Some(request) = request.and_then(|text| text.parse::<Quantity>().ok())
            && is_limited
            && is_pod_level(&name)
        {
            let limit = if request > total { request } else { total };
            set(object_or_new(object_or_new(spec, "resources"), "limits"), &name, limit.to_string());
        }
    }
}

const HUGE_PAGES: &str = "hugepages-";

/// The effective `requests` or `limits` of a pod's containers.
fn aggregate(spec: &Map, which: &str) -> BTreeMap<Text, Quantity> {
    let regular = spec["containers"].as_array().into_iter().flatten();
    let init = spec["initContainers"].as_array().into_iter().flatten();
    let total = peak(
        regular.map(|container| amounts(container, which)),
        init.map(|container| (container["restartPolicy"] == "Always", amounts(container, which))),
    );
    total.iter().map(|(name, amount)| (Text::from(name), amount)).collect()
}

fn amounts<'a>(container: &'a Value, which: &str) -> ResourceList<'a> {
    ResourceList::parse(container["resources"][which].as_object())
}
