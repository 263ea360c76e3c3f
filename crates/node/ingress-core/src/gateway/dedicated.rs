//! Dedicated Gateways, which have a Service and addresses of their own.

use crate::endpoints::{load_balancer_addresses, ports_of};
use crate::item::Item;
use crate::objects::Lookup;
use crate::ports::{Owner, Socket};
use isopod_api::view::core::Service;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;

/// The longest name of a Service, and the longest label value.
const NAME_MAX: usize = 63;
const SUFFIX: &str = "-isopod";

/// The type of a dedicated Gateway's Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceType {
    /// Reachable from inside the cluster.
    ClusterIp,
    /// Reachable at the addresses that a load balancer assigns.
    LoadBalancer,
}

/// A dedicated Gateway and the Service that it needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DedicatedGateway {
    /// The owner of its ports in the table.
    pub owner: Owner,
    /// The namespace of the Gateway and the Service.
    pub namespace: String,
    /// The Gateway's name.
    pub name: String,
    /// The Gateway's UID.
    pub uid: String,
    /// The Service's name.
    pub service: String,
    /// The Service's type.
    pub service_type: ServiceType,
    /// The Service's labels.
    pub labels: BTreeMap<String, String>,
    /// The Service's annotations.
    pub annotations: BTreeMap<String, String>,
    /// The address to ask for.
    pub address: Option<IpAddr>,
    /// The Service's ports. Without any, there is no Service.
    pub sockets: BTreeSet<Socket>,
}

/// `NAME-isopod`, or a shortened name with a part of the UID if that is not a valid name of a Service.
fn service_name(gateway: &str, uid: &str) -> String {
    let is_valid = gateway.len() + SUFFIX.len() <= NAME_MAX
        && gateway.starts_with(|c: char| c.is_ascii_lowercase())
        && !gateway.contains('.');
    if is_valid {
        return format!("{gateway}{SUFFIX}");
    }
    let start: String = gateway.replace('.', "-").chars().take(32).collect();
    format!("gateway-{start}-{}{SUFFIX}", uid.get(..8).unwrap_or(uid))
}

impl DedicatedGateway {
    pub(super) fn new(gateway: &Item<'_>, service_type: ServiceType, address: Option<IpAddr>) -> Self {
        let uid = gateway.meta.uid().to_owned();
        let mut hasher = DefaultHasher::new();
        (gateway.namespace(), gateway.name(), &uid).hash(&mut hasher);
        let infrastructure = gateway.gateway_spec().infrastructure();
        let mut labels = infrastructure.labels().to_map();
        let class = gateway.gateway_spec().gateway_class_name();
        for (label, value) in [("gateway-name", gateway.name()), ("gateway-class-name", class)] {
            if value.len() <= NAME_MAX {
                labels.insert(format!("gateway.networking.k8s.io/{label}"), value.to_owned());
            }
        }
        Self {
            owner: Owner::Gateway(hasher.finish()),
            namespace: gateway.namespace().to_owned(),
            name: gateway.name().to_owned(),
            service: service_name(gateway.name(), &uid),
            uid,
            service_type,
            labels,
            annotations: infrastructure.annotations().to_map(),
            address,
            sockets: BTreeSet::new(),
        }
    }

    /// Whether a Service was created for this Gateway. Another one of the same name is left alone.
    #[must_use]
    pub fn owns(&self, service: &Service) -> bool {
        service.metadata().owner_references().iter().any(|owner| owner.uid() == self.uid)
    }

    /// The addresses at which the Service has a socket.
    pub(super) fn addresses(&self, socket: Socket, lookup: &dyn Lookup) -> Vec<String> {
        let service = lookup.service(&self.namespace, &self.service).filter(|service| self.owns(service));
        let Some(service) = service else { return Vec::new() };
        let has_port =
            ports_of(&service, socket.transport).any(|port| port.port() == i64::from(socket.port.number));
        match self.service_type {
            _ if !has_port => Vec::new(),
            ServiceType::ClusterIp => service.spec().cluster_ips().to_strings(),
            ServiceType::LoadBalancer => load_balancer_addresses(&service),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_names_are_dns_labels() {
        let name = |gateway: &str| service_name(gateway, "0a1b2c3d-4e5f");
        assert_eq!(name("web"), "web-isopod");
        assert_eq!(name("example.com"), "gateway-example-com-0a1b2c3d-isopod");
        assert_eq!(name("1st"), "gateway-1st-0a1b2c3d-isopod");
        assert_eq!(name(&"a".repeat(56)).len(), NAME_MAX);
        assert!(name(&"a".repeat(253)).len() <= NAME_MAX);
    }
}
