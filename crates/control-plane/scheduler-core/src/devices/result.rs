//! Builds a ResourceClaim's `status.allocation` from the allocated devices.

use super::search::Solution;
use isopod_api::kind::ApiObject;
use isopod_api::release::changes;
use isopod_api::view::core::{NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm};
use isopod_api::view::resource::{
    AllocationConfigSource, AllocationResult, DeviceAllocationConfiguration, DeviceAllocationResult,
    DeviceRequestAllocationResult, ResourceClaim,
};
use isopod_api::view::{QuantityString, StringMap, View};

/// Builds the allocation result. Shares get their IDs later, in [`super::name_shares`].
pub(super) fn allocation(claim: &ResourceClaim, solution: &Solution<'_>, node: &str) -> AllocationResult {
    let results = solution.found.iter().map(|found| {
        let want = &solution.wants[found.request][found.alternative];
        let (id, device) = (&found.place.slice.ids[found.place.device], found.place.object());
        let share = found.share.as_ref().filter(|share| !share.is_empty());
        let consumed = share.map(|share| {
            share.iter().map(|(name, takes)| (name, *takes)).collect::<StringMap<QuantityString>>()
        });
        DeviceRequestAllocationResult::default()
            .with(DeviceRequestAllocationResult::ADMIN_ACCESS, want.admin_access.then_some(true))
            .with(DeviceRequestAllocationResult::BINDING_CONDITIONS, device.binding_conditions())
            .with(
                DeviceRequestAllocationResult::BINDING_FAILURE_CONDITIONS,
                device.binding_failure_conditions(),
            )
            .with(DeviceRequestAllocationResult::CONSUMED_CAPACITY, consumed)
            .with(DeviceRequestAllocationResult::DEVICE, &*id.device)
            .with(DeviceRequestAllocationResult::DRIVER, &*id.driver)
            .with(DeviceRequestAllocationResult::POOL, &*id.pool)
            .with(DeviceRequestAllocationResult::REQUEST, want.asker.name())
            .with(DeviceRequestAllocationResult::SHARE_ID, found.share.as_ref().map(|_| ""))
            .with(DeviceRequestAllocationResult::TOLERATIONS, want.tolerations)
    });
    let devices = DeviceAllocationResult::default()
        .with_or_omit(DeviceAllocationResult::CONFIG, configuration(claim, solution))
        .with_or_omit(DeviceAllocationResult::RESULTS, results.collect::<Vec<_>>());
    AllocationResult::default()
        .with(AllocationResult::DEVICES, devices)
        .with(AllocationResult::NODE_SELECTOR, reach(solution, node))
}

/// The driver configuration: each class's once, for all requests that use the class, followed by the claim's own.
fn configuration(claim: &ResourceClaim, solution: &Solution<'_>) -> Vec<DeviceAllocationConfiguration> {
    let mut out: Vec<DeviceAllocationConfiguration> = Vec::new();
    let mut classes: Vec<(&str, std::ops::Range<usize>)> = Vec::new();
    let taken = || solution.wants.iter().zip(&solution.chosen).filter_map(|(ways, chosen)| ways.get(*chosen));
    for want in taken() {
        let name = want.class.name();
        if let Some((_, range)) = classes.iter().find(|(known, _)| *known == name) {
            out[range.clone()].iter_mut().for_each(|config| {
                config.push(DeviceAllocationConfiguration::REQUESTS, want.asker.name());
            });
            continue;
        }
        let first = out.len();
        out.extend(want.class.spec().config().iter().map(|config| {
            DeviceAllocationConfiguration::default()
                .with(DeviceAllocationConfiguration::OPAQUE, config.opaque())
                .with(DeviceAllocationConfiguration::REQUESTS, [want.asker.name()])
                .with(DeviceAllocationConfiguration::SOURCE, AllocationConfigSource::FromClass)
        }));
        classes.push((name, first..out.len()));
    }
    for config in claim.spec().devices().config() {
        let requests = config.requests();
        if requests.is_empty() || taken().any(|want| want.asker.is_among(requests)) {
            out.push(
                DeviceAllocationConfiguration::default()
                    .with(DeviceAllocationConfiguration::OPAQUE, config.opaque())
                    .with(DeviceAllocationConfiguration::REQUESTS, requests)
                    .with(DeviceAllocationConfiguration::SOURCE, AllocationConfigSource::FromClaim),
            );
        }
    }
    if !out.is_empty() && changes::scheduler::OMITS_REQUESTS_OF_COMMON_CONFIG.is_on() {
        for config in &mut out {
            if taken().all(|want| want.asker.is_among(config.requests())) {
                config.remove(DeviceAllocationConfiguration::REQUESTS);
            }
        }
    }
    out
}

/// The nodes that can access all of the devices; `None` for any node.
fn reach(solution: &Solution<'_>, node: &str) -> Option<NodeSelector> {
    let selecting =
        |term: NodeSelectorTerm| NodeSelector::default().with(NodeSelector::NODE_SELECTOR_TERMS, [term]);
    let mut term = NodeSelectorTerm::default();
    for found in &solution.found {
        let (device, spec) = (found.place.object(), found.place.slice.object.spec());
        let (name, selector) = match spec.per_device_node_selection() {
            Some(true) => (device.node_name(), device.node_selector()),
            _ => (spec.node_name(), spec.node_selector()),
        };
        if name.is_some() || device.binds_to_node() == Some(true) {
            let only = NodeSelectorRequirement::default()
                .with(NodeSelectorRequirement::KEY, "metadata.name")
                .with(NodeSelectorRequirement::OPERATOR, NodeSelectorOperator::In)
                .with(NodeSelectorRequirement::VALUES, [node]);
            return Some(selecting(NodeSelectorTerm::default().with(NodeSelectorTerm::MATCH_FIELDS, [only])));
        }
        let first = selector.node_selector_terms().first().unwrap_or_default();
        for field in [NodeSelectorTerm::MATCH_FIELDS, NodeSelectorTerm::MATCH_EXPRESSIONS] {
            for requirement in first.field(field) {
                if !term.field(field).as_slice().contains(requirement) {
                    term.push(field, requirement);
                }
            }
        }
    }
    (term != NodeSelectorTerm::default()).then(|| selecting(term))
}
