//! Defaults resource requests from limits, at container and pod level.

use super::{is_empty, object, object_or_new, objects, set, text};
use crate::quantity::Quantity;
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

/// The effective total of a pod's containers: the larger of all containers plus sidecars, and each init container plus
/// the sidecars before it.
fn aggregate(spec: &mut Map, which: &str) -> BTreeMap<Text, Quantity> {
    let mut sum = BTreeMap::new();
    for container in objects(spec, "containers") {
        add(&mut sum, &amounts(container, which));
    }
    let mut sidecars = BTreeMap::new();
    let mut peak: BTreeMap<Text, Quantity> = BTreeMap::new();
    for container in objects(spec, "initContainers") {
        let own = amounts(container, which);
        let mut now = sidecars.clone();
        add(&mut now, &own);
        if text(container, "restartPolicy") == "Always" {
            add(&mut sum, &own);
            sidecars = now.clone();
        }
        for (name, amount) in now {
            let entry = peak.entry(name).or_insert(amount);
            *entry = (*entry).max(amount);
        }
    }
    for (name, amount) in peak {
        let entry = sum.entry(name).or_insert(amount);
        *entry = (*entry).max(amount);
    }
    sum
}

fn add(sum: &mut BTreeMap<Text, Quantity>, amounts: &BTreeMap<Text, Quantity>) {
    for (name, amount) in amounts {
        sum.entry(name.clone()).and_modify(|total| *total = total.add(*amount)).or_insert(*amount);
    }
}

fn amounts(container: &Map, which: &str) -> BTreeMap<Text, Quantity> {
    let amounts = container.get("resources").and_then(|resources| resources.get(which));
    let parse = |(name, amount): (&Text, &Value)| Some((name.clone(), amount.as_str()?.parse().ok()?));
    amounts.and_then(Value::as_object).into_iter().flatten().filter_map(parse).collect()
}
