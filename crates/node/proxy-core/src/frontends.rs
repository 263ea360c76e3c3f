//! Computes which endpoints each frontend of a Service offers to which clients on this node, for all proxy backends.
//!
//! The nftables backend turns this into elements ([`crate::plan`]), and the userspace backend into a [`crate::Policy`].
//!
//! Unlike upstream, `loadBalancerSourceRanges` with ranges of only one IP family block all traffic of the other, so
//! that an allowlist fails closed.

use crate::chains::FrontendKind;
use crate::endpoints::{Selection, select};
use crate::input::{Endpoint, Family, Hold, NodeView, Protocol, Service, ServicePort};
use crate::model::{Port, Tuple};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Where packets for a Service arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Frontend {
    /// An address and port.
    Ip(Tuple),
    /// A port on the node's addresses.
    NodePort(Port),
}

impl Frontend {
    /// The address family.
    #[must_use]
    pub fn family(&self) -> Family {
        match self {
            Self::Ip(tuple) => Family::of(tuple.ip),
            Self::NodePort(port) => port.family,
        }
    }

    /// The transport protocol.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        let (Self::Ip(Tuple { protocol, .. }) | Self::NodePort(Port { protocol, .. })) = self;
        *protocol
    }
}

/// The endpoints and traffic settings of a frontend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrontendConfig {
    /// The frontend.
    pub at: Frontend,
    /// Its kind.
    pub front: FrontendKind,
    /// Endpoints for everyone; at an external frontend under policy Local, those on this node. Sorted.
    pub endpoints: Arc<[SocketAddr]>,
    /// At an external frontend with policy Local: the endpoints for pods and the node itself. Their traffic passed no
    /// external load balancer, so it need not stay on this node. Sorted.
    pub inside: Arc<[SocketAddr]>,
    /// All serving endpoints. As in upstream, existing UDP flows to them continue; TCP connections end by themselves.
    /// Sorted.
    pub serving: Arc<[SocketAddr]>,
    /// Whether any node could serve. If so, traffic without a local endpoint is dropped, so that a load balancer tries
    /// another node; otherwise it is rejected.
    pub elsewhere: bool,
    /// The timeout of ClientIP session affinity, if enabled.
    pub affinity_seconds: Option<u32>,
    /// The allowed source CIDRs, without duplicates. `None` allows all.
    pub sources: Option<Vec<IpNet>>,
    /// Whether its traffic is counted for an autoscaler.
    pub is_metered: bool,
    /// Whether new connections wait for a pod.
    pub is_held: bool,
}

/// The configuration of each frontend of a Service. Conflicts with other Services are resolved later.
#[must_use]
pub fn offers(service: &Service, endpoints: &[Endpoint], view: &NodeView) -> Vec<FrontendConfig> {
    let mut seen = BTreeSet::new();
    let mut out = Vec::new();
    for &family in &view.families {
        let of_family = |ip: &&IpAddr| Family::of(**ip) == family;
        // A single-stack Service leaves its ports in the other family to the node's processes.
        if !service.cluster_ips.is_empty() && !service.cluster_ips.iter().any(|ip| of_family(&ip)) {
            continue;
        }
        for port in &service.ports {
            let rule = PortRule::new(service, port, family, select(endpoints, port, family));
            let cluster = service.cluster_ips.iter().filter(of_family).map(|ip| rule.cluster_ip(*ip));
            let external = service.external_ips.iter().chain(&service.load_balancer_ips);
            let external = external.filter(of_family).map(|ip| rule.external_ip(*ip, view));
            let node_port = port.node_port.map(|number| rule.node_port(number));
            out.extend(cluster.chain(external).chain(node_port).filter(|offer| seen.insert(offer.at)));
        }
    }
    out
}

/// One port of a Service in one family.
struct PortRule<'a> {
    service: &'a Service,
    port: &'a ServicePort,
    family: Family,
    cluster: Arc<[SocketAddr]>,
    local: Arc<[SocketAddr]>,
    serving: Arc<[SocketAddr]>,
    any: bool,
    is_held: bool,
}

impl<'a> PortRule<'a> {
    fn new(service: &'a Service, port: &'a ServicePort, family: Family, chosen: Selection) -> Self {
        let Selection { cluster, local, serving, any, is_ready } = chosen;
        let is_held =
            service.metered.is_some_and(|hold| hold == Hold::All || hold == Hold::Unserved && !is_ready);
        let cluster: Arc<[SocketAddr]> = cluster.into();
        // Usually equal, so share the allocation: there are many Services.
        let serving = if *serving == *cluster { cluster.clone() } else { serving.into() };
        Self { service, port, family, cluster, local: local.into(), serving, any, is_held }
    }

    fn offer(&self, at: Frontend, front: FrontendKind) -> FrontendConfig {
        let nobody: Arc<[SocketAddr]> = Arc::default();
        let (endpoints, inside) = match front {
            FrontendKind::ClusterIp if self.service.internal_local => (self.local.clone(), nobody),
            FrontendKind::ClusterIp | FrontendKind::External | FrontendKind::NodePort => {
                (self.cluster.clone(), nobody)
            }
            FrontendKind::ExternalLocal | FrontendKind::NodePortLocal => {
                (self.local.clone(), self.cluster.clone())
            }
        };
        let affinity_seconds = self.service.affinity_seconds;
        let serving = self.serving.clone();
        FrontendConfig {
            at,
            front,
            endpoints,
            inside,
            serving,
            elsewhere: self.any,
            affinity_seconds,
            sources: None,
            is_metered: self.service.metered.is_some(),
            is_held: self.is_held,
        }
    }

    fn at(&self, ip: IpAddr) -> Frontend {
        Frontend::Ip(Tuple { ip, protocol: self.port.protocol, port: self.port.port })
    }

    fn cluster_ip(&self, ip: IpAddr) -> FrontendConfig {
        self.offer(self.at(ip), FrontendKind::ClusterIp)
    }

    fn external_ip(&self, ip: IpAddr, view: &NodeView) -> FrontendConfig {
        let front =
            if self.service.external_local { FrontendKind::ExternalLocal } else { FrontendKind::External };
        let restricted =
            !self.service.source_ranges.is_empty() && self.service.load_balancer_ips.contains(&ip);
        FrontendConfig { sources: restricted.then(|| self.sources(view)), ..self.offer(self.at(ip), front) }
    }

    fn node_port(&self, number: u16) -> FrontendConfig {
        let front =
            if self.service.external_local { FrontendKind::NodePortLocal } else { FrontendKind::NodePort };
        let port = Port { family: self.family, protocol: self.port.protocol, port: number };
        self.offer(Frontend::NodePort(port), front)
    }

    fn sources(&self, view: &NodeView) -> Vec<IpNet> {
        let ranges = self.service.source_ranges.iter().map(IpNet::trunc);
        let mut ranges: Vec<IpNet> = ranges.filter(|range| Family::of(range.addr()) == self.family).collect();
        if view.node_ips.iter().any(|ip| ranges.iter().any(|range| range.contains(ip))) {
            // A node to which a load balancer IP is assigned uses it as the source of its own connections.
            let own = self.service.load_balancer_ips.iter().filter(|ip| Family::of(**ip) == self.family);
            ranges.extend(own.map(|ip| IpNet::from(*ip)));
        }
        // nftables rejects an interval that another one contains.
        IpNet::aggregate(&ranges)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allowed_node_may_use_the_load_balancer_ip_as_its_source() {
        let service = Service {
            load_balancer_ips: vec![[203, 0, 113, 7].into()],
            source_ranges: vec!["192.0.2.0/24".parse().expect("a CIDR")],
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: None,
            }],
            ..Service::default()
        };
        let sources = |node: [u8; 4]| {
            let view = NodeView { node_ips: vec![node.into()], ..NodeView::default() };
            format!("{:?}", offers(&service, &[], &view)[0].sources)
        };
        assert_eq!(sources([192, 0, 2, 1]), "Some([192.0.2.0/24, 203.0.113.7/32])");
        assert_eq!(sources([198, 51, 100, 1]), "Some([192.0.2.0/24])");
    }

    #[test]
    fn a_single_stack_service_has_no_frontend_in_the_other_family() {
        let service = Service {
            cluster_ips: vec![[10, 43, 0, 80].into()],
            external_ips: vec![[0xfd00; 8].into()],
            ports: vec![ServicePort {
                name: String::new(),
                protocol: Protocol::Tcp,
                port: 80,
                node_port: Some(30_080),
            }],
            ..Service::default()
        };
        let view = NodeView { families: vec![Family::V4, Family::V6], ..NodeView::default() };
        let families: Vec<Family> =
            offers(&service, &[], &view).iter().map(|offer| offer.at.family()).collect();
        assert_eq!(families, [Family::V4; 2]);
    }
}
