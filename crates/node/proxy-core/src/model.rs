//! The set and map elements that hold all per-Service state.
//!
//! [`Key::fields`] and [`Value::data`] define an element's layout, which must match the sets of the [skeleton](crate::render).

use crate::chains::{AffinityChain, Chain};
use crate::frontends::Frontend;
use crate::input::{Family, Protocol};
use ipnet::IpNet;
use isopod_nftables::{Constant, ElementData};
use std::net::{IpAddr, SocketAddr};

/// A frontend: address, protocol and port. Ordered by protocol first, since some maps are per protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tuple {
    /// Transport protocol.
    pub protocol: Protocol,
    /// Address.
    pub ip: IpAddr,
    /// Port.
    pub port: u16,
}

/// A node port in one family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Port {
    /// Family.
    pub family: Family,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port.
    pub port: u16,
}

/// An element of a set or map. The variant names the set; the order of variants is the order of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    /// Set `cluster-ips`: every cluster IP in use.
    ClusterIp(IpAddr),
    /// Set `nodeport-ips`: the addresses that answer on node ports.
    NodePortIp(IpAddr),
    /// Set `hairpin`: addresses of endpoints on this node, paired with themselves.
    Hairpin(IpAddr),
    /// Set `firewalled`: load balancer frontends with source ranges.
    Firewalled(Tuple),
    /// Set `firewall-allow`: a source range allowed at such a frontend.
    FirewallAllow(Tuple, IpNet),
    /// Map `endpoints-PROTOCOL`: the endpoint in a slot of a frontend.
    Endpoint(Tuple, u32),
    /// Map `nodeport-endpoints-PROTOCOL`.
    NodePortEndpoint(Port, u32),
    /// Map `affinity-PROTOCOL`: a client's affinity at a frontend. The kernel adds these; the proxy only deletes them.
    Affinity(Tuple, IpAddr),
    /// Map `affinity-ips`: frontends with session affinity.
    AffinityIp(Tuple),
    /// Map `affinity-nodeports`.
    AffinityNodePort(Port),
    /// Set `refused-services`: frontends without endpoints.
    RefusedIp(Tuple),
    /// Set `refused-nodeports`.
    RefusedNodePort(Port),
    /// Set `silent-services`: frontends that only other nodes serve.
    SilentIp(Tuple),
    /// Set `silent-nodeports`.
    SilentNodePort(Port),
    /// Set `held-services`: frontends whose new connections wait for a pod.
    HeldIp(Tuple),
    /// Set `held-nodeports`.
    HeldNodePort(Port),
    /// Map `service-ips`: frontend to chain.
    ServiceIp(Tuple),
    /// Map `service-nodeports`.
    ServiceNodePort(Port),
}

/// What a [`Key`] maps to; `Unit` for the elements of sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Value {
    /// Member of a set.
    Unit,
    /// An endpoint.
    Endpoint(SocketAddr),
    /// Go to a balancing chain.
    Chain(Chain),
    /// Go to a chain that records session affinity.
    AffinityChain(AffinityChain),
}

impl Value {
    /// What its element maps to.
    #[must_use]
    pub fn data(&self) -> ElementData {
        match self {
            Self::Unit => ElementData::None,
            Self::Endpoint(to) => ElementData::Endpoint(*to),
            Self::Chain(chain) => ElementData::Goto(chain.to_string()),
            Self::AffinityChain(learn) => ElementData::Goto(learn.to_string()),
        }
    }
}

/// The name of a protocol's affinity map.
#[must_use]
pub(crate) fn affinity_map(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Tcp => "affinity-tcp",
        Protocol::Udp => "affinity-udp",
        Protocol::Sctp => "affinity-sctp",
    }
}

impl Key {
    /// What the key is made of, in order.
    #[must_use]
    pub fn fields(&self) -> Vec<Constant> {
        use Constant::{Address, Cidr, Slot};
        let port = Constant::Port;
        match *self {
            Self::ClusterIp(ip) | Self::NodePortIp(ip) => vec![Address(ip)],
            Self::Hairpin(ip) => vec![Address(ip), Address(ip)],
            Self::Firewalled(t)
            | Self::AffinityIp(t)
            | Self::RefusedIp(t)
            | Self::SilentIp(t)
            | Self::HeldIp(t)
            | Self::ServiceIp(t) => vec![Address(t.ip), t.protocol.into(), port(t.port)],
            Self::FirewallAllow(t, range) => {
                vec![Address(t.ip), t.protocol.into(), port(t.port), Cidr(range)]
            }
            Self::Endpoint(t, slot) => vec![Address(t.ip), port(t.port), Slot(slot)],
            Self::Affinity(t, client) => vec![Address(t.ip), port(t.port), Address(client)],
            Self::NodePortEndpoint(p, slot) => vec![port(p.port), Slot(slot)],
            Self::AffinityNodePort(p)
            | Self::RefusedNodePort(p)
            | Self::SilentNodePort(p)
            | Self::HeldNodePort(p)
            | Self::ServiceNodePort(p) => vec![p.protocol.into(), port(p.port)],
        }
    }

    /// The frontend that it belongs to. `None` for per-node elements that Services share.
    #[must_use]
    pub fn frontend(&self) -> Option<Frontend> {
        match *self {
            Self::ClusterIp(_) | Self::NodePortIp(_) | Self::Hairpin(_) => None,
            Self::Firewalled(t)
            | Self::FirewallAllow(t, _)
            | Self::Endpoint(t, _)
            | Self::Affinity(t, _)
            | Self::AffinityIp(t)
            | Self::RefusedIp(t)
            | Self::SilentIp(t)
            | Self::HeldIp(t)
            | Self::ServiceIp(t) => Some(Frontend::Ip(t)),
            Self::NodePortEndpoint(p, _)
            | Self::AffinityNodePort(p)
            | Self::RefusedNodePort(p)
            | Self::SilentNodePort(p)
            | Self::HeldNodePort(p)
            | Self::ServiceNodePort(p) => Some(Frontend::NodePort(p)),
        }
    }

    /// The IP family of the table that contains it.
    #[must_use]
    pub fn family(&self) -> Family {
        match self {
            Self::ClusterIp(ip) | Self::NodePortIp(ip) | Self::Hairpin(ip) => Family::of(*ip),
            _ => self.frontend().map_or(Family::V4, |frontend| frontend.family()),
        }
    }

    /// The set or map that contains it.
    #[must_use]
    pub fn set(&self) -> &'static str {
        match self {
            Self::ClusterIp(_) => "cluster-ips",
            Self::NodePortIp(_) => "nodeport-ips",
            Self::Hairpin(_) => "hairpin",
            Self::Firewalled(_) => "firewalled",
            Self::FirewallAllow(..) => "firewall-allow",
            Self::Endpoint(t, _) => match t.protocol {
                Protocol::Tcp => "endpoints-tcp",
                Protocol::Udp => "endpoints-udp",
                Protocol::Sctp => "endpoints-sctp",
            },
            Self::NodePortEndpoint(p, _) => match p.protocol {
                Protocol::Tcp => "nodeport-endpoints-tcp",
                Protocol::Udp => "nodeport-endpoints-udp",
                Protocol::Sctp => "nodeport-endpoints-sctp",
            },
            Self::Affinity(t, _) => affinity_map(t.protocol),
            Self::AffinityIp(_) => "affinity-ips",
            Self::AffinityNodePort(_) => "affinity-nodeports",
            Self::RefusedIp(_) => "refused-services",
            Self::RefusedNodePort(_) => "refused-nodeports",
            Self::SilentIp(_) => "silent-services",
            Self::SilentNodePort(_) => "silent-nodeports",
            Self::HeldIp(_) => "held-services",
            Self::HeldNodePort(_) => "held-nodeports",
            Self::ServiceIp(_) => "service-ips",
            Self::ServiceNodePort(_) => "service-nodeports",
        }
    }
}
