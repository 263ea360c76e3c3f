//! Builds a ResourceClaim's `status.allocation` from the allocated devices.

use super::search::Solution;
use isopod_api::quantity::Quantity;
use isopod_api::release::changes;
use k8s_openapi::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult, DeviceRequestAllocationResult,
    ResourceClaim,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;

/// Builds the allocation result. Shares get their IDs later, in [`super::name_shares`].
pub(super) fn allocation(claim: &ResourceClaim, solution: &Solution<'_>, node: &str) -> AllocationResult {
    let api = |amount: &Quantity| ApiQuantity(amount.to_string());
    let results = solution.found.iter().map(|found| {
        let want = &solution.wants[found.request][found.alternative];
        let (id, device) = (&found.place.slice.ids[found.place.device], found.place.object());
        let share = found.share.as_ref().filter(|share| !share.is_empty());
        DeviceRequestAllocationResult {
            admin_access: want.admin_access.then_some(true),
            binding_conditions: device.binding_conditions.clone(),
            binding_failure_conditions: device.binding_failure_conditions.clone(),
            consumed_capacity: share
                .map(|share| share.iter().map(|(name, takes)| (name.clone(), api(takes))).collect()),
            device: id.device.to_string(),
            driver: id.driver.to_string(),
            pool: id.pool.to_string(),
            request: want.asker.name(),
            share_id: found.share.as_ref().map(|_| String::new()),
            tolerations: want.tolerations.cloned(),
        }
    });
    let results: Vec<_> = results.collect();
    let config = configuration(claim, solution);
    AllocationResult {
        allocation_timestamp: None,
        devices: Some(DeviceAllocationResult {
            config: Some(config).filter(|config| !config.is_empty()),
            results: Some(results).filter(|results| !results.is_empty()),
        }),
        node_selector: reach(solution, node),
    }
}

/// The driver configuration: each class's once, for all requests that use the class, followed by the claim's own.
fn configuration(claim: &ResourceClaim, solution: &Solution<'_>) -> Vec<DeviceAllocationConfiguration> {
    let mut out: Vec<DeviceAllocationConfiguration> = Vec::new();
    let mut classes: Vec<(Option<&String>, std::ops::Range<usize>)> = Vec::new();
    let taken = || solution.wants.iter().zip(&solution.chosen).filter_map(|(ways, chosen)| ways.get(*chosen));
    for want in taken() {
        let name = want.class.metadata.name.as_ref();
        if let Some((_, range)) = classes.iter().find(|(known, _)| *known == name) {
            out[range.clone()].iter_mut().for_each(|config| {
                config.requests.get_or_insert_default().push(want.asker.name());
            });
            continue;
        }
        let first = out.len();
        out.extend(want.class.spec.config.iter().flatten().map(|config| DeviceAllocationConfiguration {
            opaque: config.opaque.clone(),
            requests: Some(vec![want.asker.name()]),
            source: "FromClass".into(),
        }));
        classes.push((name, first..out.len()));
    }
    let own = claim.spec.devices.iter().flat_map(|devices| devices.config.iter().flatten());
    for config in own {
        let requests = config.requests.as_deref().unwrap_or_default();
        if requests.is_empty() || taken().any(|want| want.asker.is_among(requests)) {
            out.push(DeviceAllocationConfiguration {
                opaque: config.opaque.clone(),
                requests: config.requests.clone(),
                source: "FromClaim".into(),
            });
        }
    }
    if !out.is_empty() && changes::scheduler::OMITS_REQUESTS_OF_COMMON_CONFIG.is_on() {
        for config in &mut out {
            config.requests.take_if(|requests| taken().all(|want| want.asker.is_among(requests)));
        }
    }
    out
}

/// The nodes that can access all of the devices; `None` for any node.
fn reach(solution: &Solution<'_>, node: &str) -> Option<NodeSelector> {
    let mut term = NodeSelectorTerm::default();
    for found in &solution.found {
        let (device, spec) = (found.place.object(), &found.place.slice.object.spec);
        let (name, selector) = match spec.per_device_node_selection {
            Some(true) => (&device.node_name, &device.node_selector),
            _ => (&spec.node_name, &spec.node_selector),
        };
        if name.is_some() || device.binds_to_node == Some(true) {
            let only = NodeSelectorRequirement {
                key: "metadata.name".into(),
                operator: "In".into(),
                values: Some(vec![node.to_owned()]),
            };
            let term = NodeSelectorTerm { match_fields: Some(vec![only]), match_expressions: None };
            return Some(NodeSelector { node_selector_terms: vec![term] });
        }
        let add = |from: &Option<Vec<NodeSelectorRequirement>>, to: &mut Option<Vec<_>>| {
            for requirement in from.iter().flatten() {
                let to = to.get_or_insert_default();
                if !to.contains(requirement) {
                    to.push(requirement.clone());
                }
            }
        };
        if let Some(of) = selector.as_ref().and_then(|selector| selector.node_selector_terms.first()) {
            add(&of.match_fields, &mut term.match_fields);
            add(&of.match_expressions, &mut term.match_expressions);
        }
    }
    let is_limited = term.match_fields.is_some() || term.match_expressions.is_some();
    is_limited.then(|| NodeSelector { node_selector_terms: vec![term] })
}
