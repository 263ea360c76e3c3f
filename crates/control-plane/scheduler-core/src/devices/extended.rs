//! Extended resources backed by a DeviceClass (KEP-5004): a pod requests `example.com/gpu: 1` as it would from a device
//! plugin, and gets its devices through a ResourceClaim that the scheduler creates.
//!
//! As upstream, if a node's device plugin provides the resource, the plugin is used and no claim is created.

use super::{Devices, NodeInfo, PodInfo, selectors};
use isopod_cel::Budget;
use isopod_rules::devices::{BY_CLASS, EXTENDED};
use isopod_rules::pod::is_sidecar;
use k8s_openapi::api::core::v1::{Container, ContainerExtendedResourceRequest};
use k8s_openapi::api::resource::v1::{
    DeviceClaim, DeviceClass, DeviceRequest, ExactDeviceRequest, ResourceClaim, ResourceClaimSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Classes by the extended resource that they provide. The newest class wins, and then the first by name.
pub(super) fn offered<'a>(classes: impl Iterator<Item = &'a Arc<DeviceClass>>) -> HashMap<String, String> {
    let mut best: HashMap<&str, &DeviceClass> = HashMap::new();
    let rank = |class: &DeviceClass| {
        let made = class.metadata.creation_timestamp.as_ref().map(|made| made.0);
        (made, Reverse(class.metadata.name.clone()))
    };
    for class in classes {
        let Some(resource) = class.spec.extended_resource_name.as_deref() else { continue };
        let known = best.entry(resource).or_insert(class);
        if rank(class) > rank(known) {
            *known = class;
        }
    }
    let named = |(resource, class): (&str, &DeviceClass)| {
        (resource.to_owned(), class.metadata.name.clone().unwrap_or_default())
    };
    best.into_iter().map(named).collect()
}

impl Devices {
    /// The DeviceClass that provides an extended resource.
    fn class_of(&self, resource: &str) -> Option<&Arc<DeviceClass>> {
        if !self.features.extended_resources {
            return None;
        }
        let by_itself = resource.strip_prefix(BY_CLASS);
        self.classes.get(by_itself.or_else(|| self.offered.get(resource).map(String::as_str))?)
    }
    /// Whether an extended resource is provided through DRA on this node.
    pub fn gives(&self, node: &NodeInfo, resource: &str) -> bool {
        node.allocatable.get(resource) == 0 && self.class_of(resource).is_some()
    }
    /// How many devices provide an extended resource on a node, and how many of them are allocated. `None` if no
    /// DeviceClass provides it, or a selector of the class fails.
    pub fn totals(&self, node: &NodeInfo, resource: &str) -> Option<(i64, i64)> {
        let class = self.class_of(resource)?;
        let mut budget = Budget::new(selectors::COST_MAX);
        let mut compiled = Vec::new();
        for cel in class.spec.selectors.iter().flatten().filter_map(|selector| selector.cel.as_ref()) {
            compiled.push(self.selectors.get(&cel.expression, &mut budget).ok()?);
        }
        let pools: BTreeSet<_> = self.pools_of(&node.name).collect();
        let slices = pools.into_iter().flat_map(|pool| self.slices_of(pool));
        let (mut all, mut allocated) = (0, 0);
        for slice in slices.filter(|slice| slice.concerns(node)) {
            for (device, id) in slice.ids.iter().enumerate() {
                let mut counts = slice.reaches(device, node);
                for selector in &compiled {
                    counts = counts && slice.selected(device, selector, &mut budget).ok()?;
                }
                all += i64::from(counts);
                allocated += i64::from(counts && self.taken.is_in_use(id));
            }
        }
        Some((all, allocated))
    }
    /// The pod's extended resource requests that DeviceClasses provide.
    pub(super) fn extended<'a>(&'a self, pod: &'a PodInfo) -> Option<ExtendedRequests<'a>> {
        let asked = pod.requests.scalar.iter().filter(|(_, count)| **count > 0);
        let offered = asked.filter_map(|(name, _)| Some((name.as_str(), self.class_of(name)?.as_ref())));
        let offered: Vec<_> = offered.collect();
        (!offered.is_empty()).then_some(ExtendedRequests { pod, offered })
    }
}

/// A pod's extended resource requests that DeviceClasses provide.
#[derive(Debug)]
pub(super) struct ExtendedRequests<'a> {
    pod: &'a PodInfo,
    offered: Vec<(&'a str, &'a DeviceClass)>,
}

/// The claim for extended resources before it is created, and the mapping of containers to its requests.
pub(super) struct ExtendedClaim {
    pub(super) claim: Arc<ResourceClaim>,
    pub(super) mappings: Vec<ContainerExtendedResourceRequest>,
}

impl ExtendedRequests<'_> {
    /// The claim for the extended resources that the node's device plugins do not provide.
    pub(super) fn on(&self, node: &NodeInfo) -> Option<ExtendedClaim> {
        let (mut requests, mut mappings) = (Vec::new(), Vec::new());
        for (resource, class) in &self.offered {
            if node.allocatable.get(resource) == 0 {
                add_requests(self.pod, resource, class, &mut requests, &mut mappings);
            }
        }
        if requests.is_empty() {
            return None;
        }
        requests.sort_by(|a, b| a.name.cmp(&b.name));
        let (name, uid) = (self.pod.name().to_owned(), self.pod.uid.clone());
        let metadata = ObjectMeta {
            generate_name: Some(format!("{name}-extended-resources-")),
            namespace: Some(self.pod.namespace().to_owned()),
            // A placeholder until the claim is created.
            uid: Some(format!("extended-resources-of-{uid}")),
            annotations: Some([(EXTENDED.to_owned(), "true".to_owned())].into()),
            owner_references: Some(vec![OwnerReference {
                api_version: "v1".into(),
                kind: "Pod".into(),
                name,
                uid,
                controller: Some(true),
                block_owner_deletion: None,
            }]),
            ..ObjectMeta::default()
        };
        let devices = DeviceClaim { requests: Some(requests), ..DeviceClaim::default() };
        let spec = ResourceClaimSpec { devices: Some(devices) };
        Some(ExtendedClaim { claim: Arc::new(ResourceClaim { metadata, spec, status: None }), mappings })
    }
}

fn count(container: &Container, resource: &str) -> i64 {
    let requests = container.resources.as_ref().and_then(|resources| resources.requests.as_ref());
    requests.and_then(|requests| requests.get(resource)).map_or(0, crate::resources::value)
}

/// Adds the requests for one resource, per container. Init containers reuse the devices of later containers, and share
/// any extra devices, since only one of them runs at a time.
fn add_requests(
    pod: &PodInfo,
    resource: &str,
    class: &DeviceClass,
    requests: &mut Vec<DeviceRequest>,
    mappings: &mut Vec<ContainerExtendedResourceRequest>,
) {
    let Some(spec) = &pod.pod.spec else { return };
    let init = spec.init_containers.as_deref().unwrap_or_default();
    let request = |at: usize, container: &Container, count: i64| {
        // Requests are named after the container's index and the resource's index in name order.
        let all = container.resources.iter().flat_map(|resources| resources.requests.iter().flatten());
        let number = all.take_while(|(name, _)| *name != resource).count();
        let exactly = ExactDeviceRequest {
            device_class_name: class.metadata.name.clone().unwrap_or_default(),
            allocation_mode: Some("ExactCount".into()),
            count: Some(count),
            ..ExactDeviceRequest::default()
        };
        let name = format!("container-{at}-request-{number}");
        DeviceRequest { name, exactly: Some(exactly), first_available: None }
    };
    let mapping = |container: &Container, request: &str| ContainerExtendedResourceRequest {
        container_name: container.name.clone(),
        resource_name: resource.to_owned(),
        request_name: request.to_owned(),
    };
    let all = init.iter().chain(&spec.containers).enumerate();
    let all = all.map(|(at, c)| (at, c, count(c, resource))).filter(|(.., count)| *count > 0);
    let is_passing = |at: usize, c: &Container| at < init.len() && !is_sidecar(c);
    let (passing, staying): (Vec<_>, Vec<_>) = all.partition(|(at, c, _)| is_passing(*at, c));
    let kept: Vec<_> = staying.iter().map(|(at, c, count)| (*at, *count, request(*at, c, *count))).collect();
    mappings.extend(staying.iter().zip(&kept).map(|((_, c, _), (.., of))| mapping(c, &of.name)));

    // The devices that each can reuse from later containers, and how many more it needs.
    let borrowing = passing.into_iter().map(|(at, container, mut lacks)| {
        let mut later = Vec::new();
        for (_, count, request) in kept.iter().filter(|(later, ..)| *later > at) {
            if lacks > 0 {
                later.push(&request.name);
                lacks -= count;
            }
        }
        (at, container, later, lacks.max(0))
    });
    let borrowing: Vec<_> = borrowing.collect();
    // The first of those that need the most extra devices.
    let most = borrowing.iter().rev().max_by_key(|(.., lacks)| *lacks).filter(|(.., lacks)| *lacks > 0);
    let most = most.map(|(at, container, _, lacks)| request(*at, container, *lacks));
    for (_, container, later, lacks) in &borrowing {
        let own = most.iter().filter(|_| *lacks > 0).map(|most| &most.name);
        mappings.extend(later.iter().copied().chain(own).map(|name| mapping(container, name)));
    }
    requests.extend(most);
    requests.extend(kept.into_iter().map(|(.., request)| request));
}
