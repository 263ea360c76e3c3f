//! The VXLAN overlay, for pod traffic between nodes that cannot use a direct route.
//!
//! Every node has one VXLAN link, `isopod-vxlan`, on UDP port 8472. Neighbour and FDB entries are derived from Node
//! objects and never learned, so the overlay needs no multicast and recovers as soon as the underlying network does.
//!
//! VXLAN does not authenticate senders. An nftables table therefore admits only packets from node IPs, which is only as
//! secure as the underlying network's protection against IP spoofing.

use crate::error::Error;
use crate::path_selection::PeerRoutes;
use crate::requests::Request;
use crate::{links, sysctl};
use ipnet::IpNet;
use isopod_netfilter::netlink::Netlink;
use isopod_netfilter::nftables::{BaseChain, Constant, Element, Field, HookPoint, Script, Set, Statement};
use isopod_netfilter::{Family, Protocol, tables};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::link::{InfoData, InfoVxlan, LinkAttribute, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteMessage};
use rtnetlink::{Handle, LinkUnspec, LinkVxlan};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Name of this node's tunnel link.
pub(crate) const LINK: &str = "isopod-vxlan";
/// Name of the table that guards it.
pub(crate) const TABLE: &str = "isopod-overlay";
/// The port that Linux, and most pod networks, use.
pub(crate) const PORT: u16 = 8472;
/// The VXLAN network identifier (VNI), which separates this overlay from others on the same port.
const ID: u32 = 4_242;

/// The configuration of this node's VXLAN tunnel endpoint.
pub(crate) struct End {
    /// The node's address, from which packets leave.
    pub(crate) node: IpAddr,
    pub(crate) mac: Vec<u8>,
    /// The pod gateways. Traffic that is masqueraded into the overlay gets one of these as its source, so that replies
    /// can return.
    pub(crate) gateways: Vec<IpAddr>,
}

/// Creates or updates the overlay and returns the index of its link. `nodes` are the addresses of all other nodes.
pub(crate) async fn ensure(
    handle: &Handle,
    end: &End,
    ways: &PeerRoutes,
    nodes: &BTreeSet<IpAddr>,
) -> Result<u32, Error> {
    let link = match links::find(handle, LINK).await? {
        Some(link) if leaves_from(&link, end.node) => link,
        old => {
            if old.is_some() {
                links::remove(handle, LINK).await?;
            }
            make(handle, end).await?
        }
    };
    guard(Family::of(end.node), nodes).await;
    let index = link.header.index;
    let mut set = LinkUnspec::new_with_index(index).mtu(ways.mtu).up();
    // Setting the MAC address, even to the same value, flushes the neighbour entries and so drops packets.
    if !link.attributes.contains(&LinkAttribute::Address(end.mac.clone())) {
        set = set.address(end.mac.clone());
    }
    handle.link().set(set.build()).execute().await.map_err(Error::netlink(format!("set up {LINK}")))?;
    let gateways: Vec<IpNet> = end.gateways.iter().copied().map(IpNet::from).collect();
    links::set_gateways(handle, index, &gateways).await?;
    for tunnel in ways.tunnels.values() {
        Request::add_neighbour(index, tunnel.gateway, &tunnel.mac).send(handle).await?;
        let entry = handle.neighbours().add_bridge(index, &tunnel.mac).destination(tunnel.node);
        let entry = entry.flags(NeighbourFlags::Own).replace().execute().await;
        entry.map_err(Error::netlink(format!("add VXLAN entries for node {}", tunnel.node)))?;
    }
    forget_others(handle, index, ways).await?;
    Ok(index)
}

/// Whether the link is isopod's VXLAN link with the node's address as its source.
fn leaves_from(link: &LinkMessage, node: IpAddr) -> bool {
    let local = match node {
        IpAddr::V4(ip) => InfoVxlan::Local(ip),
        IpAddr::V6(ip) => InfoVxlan::Local6(ip),
    };
    let infos = link
        .attributes
        .iter()
        .filter_map(|a| if let LinkAttribute::LinkInfo(all) = a { Some(all) } else { None });
    infos.flatten().any(|info| match info {
        LinkInfo::Data(InfoData::Vxlan(data)) => data.contains(&local) && data.contains(&InfoVxlan::Id(ID)),
        _ => false,
    })
}

/// The link is created with its MAC address, since udev replaces a random one.
pub(crate) async fn make(handle: &Handle, end: &End) -> Result<LinkMessage, Error> {
    let link = LinkVxlan::new(LINK, ID).port(PORT).learning(false).address(end.mac.clone());
    let link = match end.node {
        IpAddr::V4(ip) => link.local(ip),
        IpAddr::V6(ip) => link.local6(ip),
    };
    handle.link().add(link.build()).execute().await.map_err(Error::netlink(format!("create link {LINK}")))?;
    closed(LINK)?;
    links::find(handle, LINK).await?.ok_or_else(|| Error::NoLink(LINK.into()))
}

/// Sets the sysctls of a tunnel link. Peers must not change this node's routes or be reachable by link-local addresses.
/// Replies may arrive on another link while only one of two nodes knows that a tunnel works.
pub(crate) fn closed(link: &str) -> Result<(), Error> {
    for (setting, value) in [
        ("ipv6/conf", "accept_ra", "0"),
        ("ipv6/conf", "addr_gen_mode", "1"),
        ("ipv4/conf", "rp_filter", "2"),
    ]
    .map(|(family, name, value)| (format!("net/{family}/{link}/{name}"), value))
    {
        if let Err(error) = sysctl::set(&setting, value)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            return Err(Error::io("set", setting)(error));
        }
    }
    Ok(())
}

/// Removes the neighbour and FDB entries of nodes that are gone.
async fn forget_others(handle: &Handle, link: u32, ways: &PeerRoutes) -> Result<(), Error> {
    let wanted = |message: &NeighbourMessage| {
        message.attributes.iter().any(|attribute| match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(ip))
                if message.header.family != AddressFamily::Bridge =>
            {
                ways.tunnels.values().any(|t| t.gateway == IpAddr::V4(*ip))
            }
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip))
                if message.header.family != AddressFamily::Bridge =>
            {
                ip.is_multicast() || ways.tunnels.values().any(|t| t.gateway == IpAddr::V6(*ip))
            }
            NeighbourAttribute::LinkLayerAddress(mac) if message.header.family == AddressFamily::Bridge => {
                ways.tunnels.values().any(|t| t.mac == *mac)
            }
            _ => false,
        })
    };
    for family in [AddressFamily::Inet, AddressFamily::Inet6, AddressFamily::Bridge] {
        let listed = links::neighbours(handle, family).await?;
        for old in listed.into_iter().filter(|old| old.header.ifindex == link && !wanted(old)) {
            // It may already be gone.
            let _ = handle.neighbours().del(old).execute().await;
        }
    }
    Ok(())
}

/// Accepts VXLAN packets only from nodes. Without nftables, anyone who reaches the port can reach pods.
async fn guard(family: Family, nodes: &BTreeSet<IpAddr>) {
    if let Err(error) = isopod_netfilter::apply(&mut Netlink::default(), filter(family, nodes)).await {
        tracing::warn!(%error, "failed to restrict VXLAN to cluster nodes: UDP port {PORT} accepts any source");
    }
}

/// The commands that recreate the table which drops VXLAN packets from other addresses than `nodes`.
pub(crate) fn filter(family: Family, nodes: &BTreeSet<IpAddr>) -> Script {
    let (mut script, source) = (Script::default(), [Field::Source(family)]);
    let mut table = script.table(family, TABLE);
    table.recreate(None);
    table.set(Set::new("nodes", &source));
    let own = nodes.iter().filter(|node| Family::of(**node) == family);
    table.add_elements("nodes", own.map(|node| Element::member(vec![Constant::Address(*node)])).collect());
    let is_overlay = Statement::is(Field::Port(Protocol::Udp), Constant::Port(PORT));
    let rule = vec![is_overlay, Statement::is_not_in(&source, "nodes"), Statement::DROP];
    table.base_chain("input", BaseChain::Filter(HookPoint::Input, 0), vec![rule]);
    script
}

/// Removes the overlay, if there is one.
pub(crate) async fn remove(handle: &Handle) -> Result<(), Error> {
    if links::find(handle, LINK).await?.is_some() {
        links::remove(handle, LINK).await?;
        tables::remove(TABLE).await.map_err(Error::Tables)?;
    }
    Ok(())
}

/// The route to a CIDR through the overlay. The node's own traffic uses its gateway as the source, so that replies can
/// return.
pub(crate) fn route(to: IpNet, via: IpAddr, link: u32, source: IpAddr) -> RouteMessage {
    let mut route = links::route(to, Some(via), Some(link));
    route.header.flags.insert(RouteFlags::Onlink);
    route.attributes.push(RouteAttribute::PrefSource(match source {
        IpAddr::V4(ip) => RouteAddress::Inet(ip),
        IpAddr::V6(ip) => RouteAddress::Inet6(ip),
    }));
    route
}
