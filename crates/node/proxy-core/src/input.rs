//! Input of the rules: the fields of Services, EndpointSlices and the Node that affect packet handling.

use ipnet::IpNet;
use isopod_nftables::QueueSupport;
use std::net::IpAddr;

pub use isopod_nftables::{Family, Protocol};

/// One port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    /// Name of the port; empty when the Service has one unnamed port.
    pub name: String,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port on the cluster, external and load balancer addresses.
    pub port: u16,
    /// Port on the node's addresses, when one is allocated.
    pub node_port: Option<u16>,
}

/// For a Service whose traffic is counted for an autoscaler: which new connections wait instead of being passed on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hold {
    /// None.
    Nothing,
    /// Those to a port without a ready endpoint.
    Unserved,
    /// All.
    All,
}

/// A Service as the packet filter sees it. Headless and ExternalName Services never come this far.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Service {
    /// Cluster IPs, at most one per family.
    pub cluster_ips: Vec<IpAddr>,
    /// `spec.externalIPs`.
    pub external_ips: Vec<IpAddr>,
    /// Addresses of `status.loadBalancer.ingress` whose `ipMode` is not `Proxy`.
    pub load_balancer_ips: Vec<IpAddr>,
    /// `spec.loadBalancerSourceRanges`; empty means everyone.
    pub source_ranges: Vec<IpNet>,
    /// `internalTrafficPolicy: Local`.
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`.
    pub external_local: bool,
    /// The timeout of ClientIP session affinity, if enabled.
    pub affinity_seconds: Option<u32>,
    /// `spec.healthCheckNodePort`, when set.
    pub health_check_node_port: Option<u16>,
    /// Set if its traffic is counted for an autoscaler.
    pub metered: Option<Hold>,
    /// The ports.
    pub ports: Vec<ServicePort>,
}

/// One endpoint of one Service port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Name of the Service port it backs.
    pub port_name: String,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Address of the pod.
    pub address: IpAddr,
    /// Port on the pod.
    pub port: u16,
    /// Condition `ready` (absent counts as true).
    pub ready: bool,
    /// Condition `serving` (absent counts as true).
    pub serving: bool,
    /// Condition `terminating`.
    pub terminating: bool,
    /// Whether it runs on this node.
    pub local: bool,
    /// Hint for this node: `None` when the endpoint has no node hints, else whether this node is among them.
    pub node_hint: Option<bool>,
    /// Hint for this node's zone: `None` when the endpoint has no zone hints, else whether the zone is among them.
    pub zone_hint: Option<bool>,
}

/// The node addresses on which NodePorts are served.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodePortAddresses {
    /// Only these.
    Only(Vec<IpAddr>),
    /// Every local address but loopback.
    AnyLocal,
    /// Those of them in these CIDRs. As upstream, a family without a CIDR is not restricted.
    Within(Vec<IpNet>),
}

impl NodePortAddresses {
    /// The CIDRs that restrict the local addresses of a family, without overlaps; empty if none does.
    #[must_use]
    pub fn ranges(&self, family: Family) -> Vec<IpNet> {
        let Self::Within(ranges) = self else { return Vec::new() };
        let ranges = ranges.iter().filter(|range| Family::of(range.addr()) == family).map(IpNet::trunc);
        let mut ranges = IpNet::aggregate(&ranges.collect());
        ranges.retain(|range| range.prefix_len() > 0);
        ranges
    }

    /// Whether NodePorts are served on an address, given that it is local.
    #[must_use]
    pub fn includes(&self, ip: IpAddr) -> bool {
        if let Self::Only(only) = self {
            return only.contains(&ip);
        }
        let ranges = self.ranges(Family::of(ip));
        !ip.is_loopback() && (ranges.is_empty() || ranges.iter().any(|range| range.contains(&ip)))
    }
}

/// What the rules need to know of the node and of kube-proxy's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    /// Families to write tables for.
    pub families: Vec<Family>,
    /// Pod CIDRs. Traffic to a cluster IP from other sources is masqueraded; if empty, none is.
    pub cluster_cidrs: Vec<IpNet>,
    /// If set, pod traffic is detected by its input interface instead of `cluster_cidrs`. A final `*` matches any
    /// suffix.
    pub pod_interface: Option<String>,
    /// The addresses in the Node object.
    pub node_ips: Vec<IpAddr>,
    /// Service CIDRs. Packets to an unallocated cluster IP are dropped instead of leaving the node. May be empty.
    pub service_cidrs: Vec<IpNet>,
    /// Masquerade all traffic to cluster IPs.
    pub masquerade_all: bool,
    /// Bit of the packet mark (0–31) that says "masquerade this".
    pub masquerade_bit: u8,
    /// The addresses on which NodePorts are served.
    pub node_port_addresses: NodePortAddresses,
    /// Pass the random slot through the packet's priority, for a host whose `nft` cannot list a random number in a key.
    pub is_slot_in_priority: bool,
    /// How held packets are queued. `None` until a Service needs it, since it loads kernel modules.
    pub queue: Option<QueueSupport>,
}

impl Default for NodeView {
    fn default() -> Self {
        Self {
            families: vec![Family::V4],
            cluster_cidrs: Vec::new(),
            pod_interface: None,
            node_ips: Vec::new(),
            service_cidrs: Vec::new(),
            masquerade_all: false,
            masquerade_bit: 14,
            node_port_addresses: NodePortAddresses::AnyLocal,
            is_slot_in_priority: false,
            queue: None,
        }
    }
}
