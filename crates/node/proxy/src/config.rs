//! kube-proxy's configuration.

use crate::{Conntrack, Error, LocalDns, Mode};
use ipnet::IpNet;
use isopod_proxy_core::input::Family;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

/// The node addresses on which NodePorts are served.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum NodePortAddresses {
    /// The addresses in the Node object (upstream's `primary`, the default of its nftables mode).
    #[default]
    Primary,
    /// The local addresses in these CIDRs, except loopback. A family without a CIDR is not restricted.
    Within(Vec<IpNet>),
}

/// How traffic from pods is detected (`detectLocalMode`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum DetectLocal {
    /// Its source is in the cluster's pod CIDRs.
    #[default]
    ClusterCidr,
    /// Its source is in this node's pod CIDRs.
    NodeCidr,
    /// It arrives on this interface. Not available in userspace mode.
    BridgeInterface(String),
    /// It arrives on an interface with this prefix. Not available in userspace mode.
    InterfaceNamePrefix(String),
}

impl DetectLocal {
    /// The interface name or pattern, in the modes that have one.
    pub(crate) fn interface(&self) -> Option<String> {
        match self {
            Self::ClusterCidr | Self::NodeCidr => None,
            Self::BridgeInterface(name) => Some(name.clone()),
            Self::InterfaceNamePrefix(prefix) => Some(format!("{prefix}*")),
        }
    }
}

/// Configuration of kube-proxy; the fields are upstream's where upstream has them.
#[derive(Debug, Clone)]
pub struct Config {
    /// Name of the node object (`hostnameOverride`).
    pub node_name: String,
    /// The proxy mode (`mode`). `None`: nftables if available, otherwise userspace.
    pub mode: Option<Mode>,
    /// Pod CIDRs (`clusterCIDR`). Traffic to a cluster IP from elsewhere is masqueraded. Together with the Service
    /// CIDRs they determine the IP families.
    pub cluster_cidrs: Vec<IpNet>,
    /// How traffic from pods is detected.
    pub detect_local: DetectLocal,
    /// The kernel's conntrack settings, in nftables mode.
    pub conntrack: Conntrack,
    /// Service CIDRs, in addition to those of ServiceCIDR objects. Packets to an unallocated cluster IP are dropped.
    pub service_cidrs: Vec<IpNet>,
    /// Masquerade all traffic to cluster IPs.
    pub masquerade_all: bool,
    /// Bit of the packet mark used for masquerading, 0–31. 14 as upstream.
    pub masquerade_bit: u8,
    /// The addresses on which NodePorts are served.
    pub node_port_addresses: NodePortAddresses,
    /// Minimum interval between syncs; changes in between are batched. Expensive syncs run less often.
    pub min_sync_period: Duration,
    /// How often to check that the rules still exist. Zero disables the check.
    pub check_period: Duration,
    /// Where `/healthz` and `/livez` are served; `None` disables them. 0.0.0.0 means all addresses, including IPv6 if
    /// that family is served.
    pub healthz_bind_address: Option<SocketAddr>,
    /// Where `/metrics` is served; `None`: nowhere.
    pub metrics_bind_address: Option<SocketAddr>,
    /// Whether `/flagz` is served there too. It needs no credentials, so only a process of its own should.
    pub serve_flags: bool,
    /// The cluster DNS server in this process, which then answers this node's queries.
    pub local_dns: Option<LocalDns>,
}

impl Config {
    /// The defaults, for a node of that name.
    #[must_use]
    pub fn new(node_name: impl Into<String>) -> Self {
        Self {
            node_name: node_name.into(),
            mode: None,
            cluster_cidrs: Vec::new(),
            detect_local: DetectLocal::default(),
            conntrack: Conntrack::default(),
            service_cidrs: Vec::new(),
            masquerade_all: false,
            masquerade_bit: 14,
            node_port_addresses: NodePortAddresses::default(),
            min_sync_period: Duration::from_millis(10),
            check_period: Duration::from_secs(60),
            healthz_bind_address: Some(([0, 0, 0, 0], 10256).into()),
            metrics_bind_address: Some(([127, 0, 0, 1], 10249).into()),
            serve_flags: false,
            local_dns: None,
        }
    }

    /// The IP families of the cluster's CIDRs; empty if none is configured.
    pub(crate) fn families(&self) -> Vec<Family> {
        let ranges = || self.cluster_cidrs.iter().chain(&self.service_cidrs);
        let has = |family: &Family| ranges().any(|range| Family::of(range.addr()) == *family);
        [Family::V4, Family::V6].into_iter().filter(has).collect()
    }

    /// The address to bind in order to be reachable at `at`. A socket on `[::]` accepts IPv4 too.
    pub(crate) fn listen(&self, at: SocketAddr) -> SocketAddr {
        let all = at.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED);
        let all = all && self.families().contains(&Family::V6);
        if all { (Ipv6Addr::UNSPECIFIED, at.port()).into() } else { at }
    }

    /// Checks the fields.
    pub fn validate(&self) -> Result<(), Error> {
        if self.node_name.is_empty() {
            return Err(Error::Config("nodeName: must not be empty".into()));
        }
        if let DetectLocal::BridgeInterface(name) | DetectLocal::InterfaceNamePrefix(name) =
            &self.detect_local
        {
            let is_plain = name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
            if !is_plain || !(1..=15).contains(&name.len()) {
                return Err(Error::Config(format!("detectLocal: {name:?} is not an interface name")));
            }
        }
        if self.masquerade_bit > 31 {
            return Err(Error::Config(format!(
                "masqueradeBit: {} is not within the range [0, 31]",
                self.masquerade_bit
            )));
        }
        Ok(())
    }
}
