//! Links, addresses and routes, by netlink.

use crate::error::Error;
use crate::names::{BRIDGE, ROUTE_PROTOCOL};
use crate::path_selection::Link;
use crate::requests::{Request, family};
use crate::sysctl;
use futures::TryStreamExt;
use ipnet::IpNet;
use isopod_netfilter::links::{self, tolerate};
use nix::libc;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{InfoBridge, InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::neighbour::NeighbourMessage;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope};
use rtnetlink::{Handle, LinkBridge, LinkUnspec, RouteMessageBuilder};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The MTU to use if the node has no default route.
pub(crate) const MTU_DEFAULT: u32 = 1500;

/// Held during a dump. Tasks share netlink sockets, and the kernel refuses a second dump on one with `EBUSY`.
static DUMP: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Opens a netlink socket for requests. Must be called within a runtime.
pub(crate) fn connect() -> Result<Handle, Error> {
    links::connect().map_err(Error::io("open", "netlink socket"))
}

/// The link of a name, if there is one.
pub(crate) async fn find(handle: &Handle, name: &str) -> Result<Option<LinkMessage>, Error> {
    links::find(handle, name).await.map_err(Error::netlink(format!("look up link {name}")))
}

/// The index of a link that must exist.
pub(crate) async fn index(handle: &Handle, name: &str) -> Result<u32, Error> {
    find(handle, name).await?.map(|link| link.header.index).ok_or_else(|| Error::NoLink(name.into()))
}

/// All links whose name starts with `prefix`, with their kind.
pub(crate) async fn with_prefix(
    handle: &Handle,
    prefix: &str,
) -> Result<Vec<(String, u32, Option<InfoKind>)>, Error> {
    let _dumping = DUMP.lock().await;
    let fail = || Error::netlink("list links");
    let mut stream = std::pin::pin!(handle.link().get().execute());
    let mut out = Vec::new();
    while let Some(link) = stream.try_next().await.map_err(fail())? {
        let name = link.attributes.iter().find_map(|a| match a {
            LinkAttribute::IfName(name) => Some(name.clone()),
            _ => None,
        });
        if let Some(name) = name.filter(|name| name.starts_with(prefix)) {
            out.push((name, link.header.index, kind(&link)));
        }
    }
    Ok(out)
}

fn kind(link: &LinkMessage) -> Option<InfoKind> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::LinkInfo(infos) => infos.iter().find_map(|info| match info {
            LinkInfo::Kind(kind) => Some(kind.clone()),
            _ => None,
        }),
        _ => None,
    })
}

/// Whether a name is that of the host end of a pod's veth pair.
pub(crate) fn is_pod_end(name: &str) -> bool {
    name.len() == 15 && name.starts_with("isopod")
}

/// The index of the bridge that a link is a port of.
pub(crate) fn controller(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Controller(index) => Some(*index),
        _ => None,
    })
}

/// Removes a link; it may be gone already.
pub(crate) async fn remove(handle: &Handle, name: &str) -> Result<(), Error> {
    let Some(link) = find(handle, name).await? else { return Ok(()) };
    links::delete(handle, link.header.index).await.map_err(Error::netlink(format!("remove link {name}")))
}

/// Derives a MAC address from an IP as other container networks do: `0a:58` and four bytes. A reused IP gets the same
/// MAC, so no neighbour entry goes stale.
pub(crate) fn mac(ip: IpAddr) -> Vec<u8> {
    let tail = match ip {
        IpAddr::V4(ip) => ip.octets(),
        IpAddr::V6(ip) => {
            let [.., a, b, c, d] = ip.octets();
            [a, b, c, d]
        }
    };
    [&[0x0a, 0x58][..], &tail].concat()
}

/// Creates or adopts the bridge, and returns its index. Its MAC address is fixed, since one inherited from its ports
/// would change as pods come and go. The bridge is created with that address, or udev would replace a random one with its
/// own, possibly after isopod has set it.
pub(crate) async fn ensure_bridge(handle: &Handle, gateways: &[IpNet], mtu: u32) -> Result<u32, Error> {
    let address = mac(gateways.first().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpNet::addr));
    let present = find(handle, BRIDGE).await?;
    let is_named =
        |attribute: &LinkAttribute| matches!(attribute, LinkAttribute::Address(own) if *own == address);
    let has_address = present.as_ref().is_none_or(|link| link.attributes.iter().any(is_named));
    let bridge = match present {
        Some(link) => link.header.index,
        None => {
            let bridge = LinkBridge::new(BRIDGE).append_info_data(InfoBridge::ForwardDelay(0));
            let message = bridge.address(address.clone()).build();
            let result = handle.link().add(message).execute().await;
            tolerate(result, &[libc::EEXIST]).map_err(Error::netlink(format!("create bridge {BRIDGE}")))?;
            index(handle, BRIDGE).await?
        }
    };
    ignore_advertisements().map_err(Error::io("set", "accept_ra of the bridge"))?;
    if gateways.iter().any(|gateway| gateway.addr().is_ipv6()) {
        sysctl::require(&format!("net/ipv6/conf/{BRIDGE}/disable_ipv6"), "0")?;
    }
    let mut message = LinkUnspec::new_with_index(bridge).mtu(mtu).up();
    // Setting a link's MAC address, even to the same value, flushes its neighbour entries. For IPv6, only this process
    // can restore those of pods.
    if !has_address {
        message = message.address(address);
    }
    handle
        .link()
        .set(message.build())
        .execute()
        .await
        .map_err(Error::netlink(format!("set up bridge {BRIDGE}")))?;
    set_gateways(handle, bridge, gateways).await?;
    Ok(bridge)
}

/// Gives a link these addresses, and removes those of an earlier pod CIDR, which another node may have by now.
pub(crate) async fn set_gateways(handle: &Handle, link: u32, gateways: &[IpNet]) -> Result<(), Error> {
    let present = addresses(handle, link).await?;
    for old in present.iter().filter(|old| !gateways.contains(old) && !is_link_local(old.addr())) {
        let mut message = rtnetlink::packet_route::address::AddressMessage::default();
        message.header.index = link;
        message.header.prefix_len = old.prefix_len();
        message.header.family = family(old.addr());
        message.attributes.push(AddressAttribute::Local(old.addr()));
        let result = handle.address().del(message).execute().await;
        tolerate(result, &[libc::EADDRNOTAVAIL]).map_err(Error::netlink(format!("remove address {old}")))?;
    }
    for gateway in gateways {
        Request::add_address(link, *gateway).send(handle).await?;
    }
    Ok(())
}

/// Pods may send router advertisements; a node that accepted them would route its own traffic to a pod.
fn ignore_advertisements() -> std::io::Result<()> {
    match sysctl::set(&format!("net/ipv6/conf/{BRIDGE}/accept_ra"), "0") {
        // The kernel has no IPv6.
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

async fn addresses(handle: &Handle, link: u32) -> Result<Vec<IpNet>, Error> {
    let _dumping = DUMP.lock().await;
    let mut stream = std::pin::pin!(handle.address().get().set_link_index_filter(link).execute());
    let mut out = Vec::new();
    while let Some(message) = stream.try_next().await.map_err(Error::netlink("list addresses"))? {
        let ip = message.attributes.iter().find_map(|a| match a {
            AddressAttribute::Address(ip) => Some(*ip),
            _ => None,
        });
        out.extend(ip.and_then(|ip| IpNet::new(ip, message.header.prefix_len).ok()));
    }
    Ok(out)
}

/// All addresses of the node, on whatever link.
pub(crate) async fn own_addresses(handle: &Handle) -> Result<BTreeSet<IpAddr>, Error> {
    let _dumping = DUMP.lock().await;
    let mut stream = std::pin::pin!(handle.address().get().execute());
    let mut out = BTreeSet::new();
    while let Some(message) = stream.try_next().await.map_err(Error::netlink("list addresses"))? {
        // On a point-to-point link, `Address` is the peer's.
        let own = |a: &AddressAttribute| if let AddressAttribute::Local(ip) = a { Some(*ip) } else { None };
        let plain =
            |a: &AddressAttribute| if let AddressAttribute::Address(ip) = a { Some(*ip) } else { None };
        out.extend(
            message.attributes.iter().find_map(own).or_else(|| message.attributes.iter().find_map(plain)),
        );
    }
    Ok(out)
}

/// Makes the host end of a pod's veth pair a port of the bridge again.
pub(crate) async fn restore_port(
    handle: &Handle,
    name: &str,
    link: u32,
    bridge: u32,
    pod_mac: &[u8],
) -> Result<(), Error> {
    let message = LinkUnspec::new_with_index(link).controller(bridge).up().build();
    handle.link().set(message).execute().await.map_err(Error::netlink(format!("add {name} to {BRIDGE}")))?;
    for request in Request::configure_port(name, link, pod_mac) {
        request.send(handle).await?;
    }
    Ok(())
}

/// All entries of one neighbour table.
pub(crate) async fn neighbours(
    handle: &Handle,
    family: rtnetlink::packet_route::AddressFamily,
) -> Result<Vec<NeighbourMessage>, Error> {
    let _dumping = DUMP.lock().await;
    let listed = handle.neighbours().get().set_address_family(family).execute();
    listed.try_collect().await.map_err(Error::netlink("list neighbours"))
}

/// The route protocol number that marks isopod's routes.
pub(crate) fn ours() -> RouteProtocol {
    RouteProtocol::Other(ROUTE_PROTOCOL)
}

/// Builds a route.
pub(crate) fn route(to: IpNet, via: Option<IpAddr>, link: Option<u32>) -> RouteMessage {
    let scope = if via.is_some() { RouteScope::Universe } else { RouteScope::Link };
    let mut message = match to {
        IpNet::V4(net) => {
            let mut b = RouteMessageBuilder::<Ipv4Addr>::new().protocol(ours()).scope(scope);
            if net.prefix_len() > 0 {
                b = b.destination_prefix(net.network(), net.prefix_len());
            }
            b.build()
        }
        IpNet::V6(net) => {
            let mut b = RouteMessageBuilder::<Ipv6Addr>::new().protocol(ours());
            if net.prefix_len() > 0 {
                b = b.destination_prefix(net.network(), net.prefix_len());
            }
            b.build()
        }
    };
    message.attributes.extend(link.map(RouteAttribute::Oif));
    message.attributes.extend(via.map(|ip| {
        RouteAttribute::Gateway(match ip {
            IpAddr::V4(ip) => RouteAddress::Inet(ip),
            IpAddr::V6(ip) => RouteAddress::Inet6(ip),
        })
    }));
    message
}

/// Adds a route, replacing one to the same destination.
pub(crate) async fn add_route(handle: &Handle, message: RouteMessage, what: &str) -> Result<(), Error> {
    Request::add_route(message, what).send(handle).await
}

/// Removes a route; it may be gone already.
pub(crate) async fn remove_route(handle: &Handle, message: RouteMessage, what: &str) -> Result<(), Error> {
    let result = handle.route().del(message).execute().await;
    tolerate(result, &[libc::ESRCH, libc::ENODEV]).map_err(Error::netlink(format!("remove route {what}")))
}

/// A route as the kernel has it.
#[derive(Debug, Clone)]
pub(crate) struct KernelRoute {
    pub(crate) to: IpNet,
    pub(crate) via: Option<IpAddr>,
    pub(crate) link: Option<u32>,
    pub(crate) message: RouteMessage,
}

impl KernelRoute {
    /// Whether it is isopod's, and leads to another node. Those without a gateway lead to this node's pods.
    pub(crate) fn is_to_other_node(&self) -> bool {
        self.message.header.protocol == ours() && self.via.is_some()
    }
}

/// All unicast routes of the main table, of both families.
pub(crate) async fn routes(handle: &Handle) -> Result<Vec<KernelRoute>, Error> {
    let _dumping = DUMP.lock().await;
    let mut out = Vec::new();
    for query in
        [RouteMessageBuilder::<Ipv4Addr>::new().build(), RouteMessageBuilder::<Ipv6Addr>::new().build()]
    {
        let mut stream = std::pin::pin!(handle.route().get(query).execute());
        while let Some(message) = stream.try_next().await.map_err(Error::netlink("list routes"))? {
            out.extend(installed(message));
        }
    }
    Ok(out)
}

/// The destination of a route of any type that another program has put into the main table.
pub(crate) fn foreign_destination(route: &RouteMessage) -> Option<IpNet> {
    use rtnetlink::packet_route::route::{RouteHeader, RouteProtocol};
    let header = &route.header;
    let is_foreign = header.table == RouteHeader::RT_TABLE_MAIN
        && ![ours(), RouteProtocol::Kernel].contains(&header.protocol);
    let to = route.attributes.iter().filter(|_| is_foreign).find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(ip)) => Some(IpAddr::V4(*ip)),
        RouteAttribute::Destination(RouteAddress::Inet6(ip)) => Some(IpAddr::V6(*ip)),
        _ => None,
    })?;
    IpNet::new(to, header.destination_prefix_length).ok()
}

fn installed(message: RouteMessage) -> Option<KernelRoute> {
    use rtnetlink::packet_route::route::{RouteHeader, RouteType};
    let v6 = message.header.address_family == rtnetlink::packet_route::AddressFamily::Inet6;
    if message.header.table != RouteHeader::RT_TABLE_MAIN || message.header.kind != RouteType::Unicast {
        return None;
    }
    let ip = |address: &RouteAddress| match address {
        RouteAddress::Inet(ip) => Some(IpAddr::V4(*ip)),
        RouteAddress::Inet6(ip) => Some(IpAddr::V6(*ip)),
        _ => None,
    };
    let everything = if v6 { IpAddr::V6(Ipv6Addr::UNSPECIFIED) } else { IpAddr::V4(Ipv4Addr::UNSPECIFIED) };
    let (mut to, mut via, mut link) = (everything, None, None);
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Destination(address) => to = ip(address)?,
            RouteAttribute::Gateway(address) => via = ip(address),
            RouteAttribute::Oif(index) => link = Some(*index),
            _ => {}
        }
    }
    let to = IpNet::new(to, message.header.destination_prefix_length).ok()?;
    Some(KernelRoute { to, via, link, message })
}

/// The properties of each link that matter for reaching other nodes.
pub(crate) async fn facts(handle: &Handle) -> Result<BTreeMap<u32, Link>, Error> {
    let _dumping = DUMP.lock().await;
    let mut stream = std::pin::pin!(handle.link().get().execute());
    let mut out = BTreeMap::new();
    while let Some(link) = stream.try_next().await.map_err(Error::netlink("list links"))? {
        let mtu = link
            .attributes
            .iter()
            .find_map(|a| if let LinkAttribute::Mtu(mtu) = a { Some(*mtu) } else { None });
        let alone = LinkFlags::Noarp | LinkFlags::Pointopoint;
        let shared = !link.header.flags.intersects(alone);
        out.insert(link.header.index, Link { mtu: mtu.unwrap_or(MTU_DEFAULT), shared });
    }
    Ok(out)
}

/// The MTU of the default route's link.
pub(crate) async fn uplink_mtu(handle: &Handle) -> Result<u32, Error> {
    let uplink = routes(handle).await?.into_iter().find(|r| r.to.prefix_len() == 0).and_then(|r| r.link);
    let Some(uplink) = uplink else { return Ok(MTU_DEFAULT) };
    let link = handle.link().get().match_index(uplink).execute().try_next().await;
    let link = link.map_err(Error::netlink("look up the uplink"))?;
    let mtu = link.and_then(|link| {
        link.attributes.iter().find_map(|a| match a {
            LinkAttribute::Mtu(mtu) => Some(*mtu),
            _ => None,
        })
    });
    Ok(mtu.unwrap_or(MTU_DEFAULT))
}
