//! Defaults resource requests from limits, at container and pod level.

use super::{is_empty, object, object_or_new, set};
use crate::quantity::Quantity;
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

/// Defaults the pod-level requests if pod-level limits are set: to the containers' total, or else to the limits.
pub(super) fn pod_level(spec: &mut Map) {
    let Some(resources) = spec.get("resources").and_then(Value::as_object) else { return };
    if is_empty(resources, "limits") && is_empty(resources, "requests") {
        return;
    }
    let huge = aggregate(spec, "limits");
    let resources = object_or_new(spec, "resources");
    for (name, amount) in huge.iter().filter(|(name, _)| name.starts_with(HUGE_PAGES)) {
        if resources.get("requests").is_none_or(|requests| requests.get(name.as_str()).is_none()) {
            set(object_or_new(resources, "limits"), name, amount.to_string());
        }
    }
    let limits = resources.get("limits").and_then(Value::as_object).cloned().unwrap_or_default();
    if limits.is_empty() {
        return;
    }
    let together = aggregate(spec, "requests");
    let requests = object_or_new(object_or_new(spec, "resources"), "requests");
    for (name, amount) in &together {
        if matches!(name.as_str(), "cpu" | "memory") {
            set(requests, name, amount.to_string());
        }
    }
    for (name, amount) in limits {
        if matches!(name.as_str(), "cpu" | "memory") || name.starts_with(HUGE_PAGES) {
            set(requests, &name, amount);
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
