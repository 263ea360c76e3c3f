//! The addresses of LoadBalancer Services, which the controller manager assigns and nodes announce.

use std::net::IpAddr;

use isopod_api::keys::POOL_ADDRESSES;
use k8s_openapi::api::core::v1::{Node, Service};

/// The label that excludes a node from external load balancers.
pub const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// MetalLB's annotation for fixed addresses, in its current and its earlier spelling.
pub const FIXED_ADDRESSES: [&str; 2] = ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"];
/// Taint of a node that is about to be removed.
const TO_BE_DELETED: &str = "ToBeDeletedByClusterAutoscaler";

/// Whether a node is about to be removed, or excluded by its label.
pub fn is_excluded(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_some()
        || node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(EXCLUDED))
        || taints.any(|taint| taint.key == TO_BE_DELETED)
}

/// The addresses in the Service's status.
pub fn addresses(service: &Service) -> Vec<IpAddr> {
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let points = balancer.into_iter().flat_map(|balancer| balancer.ingress.iter().flatten());
    points.filter_map(|point| isopod_api::ip::parse(point.ip.as_ref()?)).collect()
}

/// The same, if they are from the pool of the built-in load balancer.
pub fn pool_addresses(service: &Service) -> Vec<IpAddr> {
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_pooled = conditions.any(|condition| condition.type_ == POOL_ADDRESSES);
    if is_pooled { addresses(service) } else { Vec::new() }
}

/// Whether only nodes with an endpoint take the Service's external traffic.
pub fn is_local(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}
