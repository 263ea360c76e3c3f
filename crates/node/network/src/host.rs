//! The machine's own network: its addresses and routes, their changes, and the address that stands in for a network.

use crate::error::Error;
use crate::links::{self, connect};
use futures::StreamExt;
use futures::future::BoxFuture;
use ipnet::IpNet;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::{NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use tokio::sync::watch;

/// The node IPs of a machine without a network, on its loopback interface: the dummy addresses of RFC 7600 and RFC 9780,
/// which no network routes. Pods cannot reach a loopback address, and endpoints cannot be link-local.
pub const OFFLINE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)), IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 1, 0, 0, 0, 1))];

/// The index of the loopback interface in every network namespace.
const LOOPBACK: u32 = 1;

/// An address of this machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAddress {
    /// The address, with the prefix length of its subnet.
    pub net: IpNet,
    /// The name of its interface.
    pub link: String,
    /// False if it is deprecated, an IPv6 privacy address, or has not passed duplicate address detection.
    pub is_stable: bool,
}

impl HostAddress {
    /// Whether isopod assigned it.
    #[must_use]
    pub fn is_isopods(&self) -> bool {
        self.link.starts_with("isopod") || (self.link == "lo" && OFFLINE.contains(&self.net.addr()))
    }
}

/// All addresses but IPv6 link-local ones, in the kernel's order. Needs no async runtime.
pub fn addresses() -> Result<Vec<HostAddress>, Error> {
    let messages = dump_addresses().map_err(Error::io("list", "IP addresses"))?;
    let with_link = |message: &AddressMessage| {
        let net = net_of(message)?;
        let link = match nix::net::if_::if_indextoname(message.header.index) {
            Ok(name) => name.into_string().ok()?,
            // The link was deleted meanwhile.
            Err(nix::Error::ENXIO | nix::Error::ENODEV) => return None,
            Err(errno) => return Some(Err(Error::io("list", "IP addresses")(errno.into()))),
        };
        let mut unstable =
            AddressHeaderFlags::Deprecated | AddressHeaderFlags::Tentative | AddressHeaderFlags::Dadfailed;
        if net.addr().is_ipv6() {
            // IFA_F_TEMPORARY has the same value.
            unstable |= AddressHeaderFlags::Secondary;
        }
        Some(Ok(HostAddress { net, link, is_stable: !message.header.flags.intersects(unstable) }))
    };
    messages.iter().filter_map(with_link).collect()
}

fn dump_addresses() -> io::Result<Vec<AddressMessage>> {
    let socket = netlink_sys::Socket::new(netlink_sys::protocols::NETLINK_ROUTE)?;
    let mut request = NetlinkMessage::from(RouteNetlinkMessage::GetAddress(AddressMessage::default()));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    socket.send_to(&bytes, &netlink_sys::SocketAddr::new(0, 0), 0)?;
    let mut all = Vec::new();
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        let mut rest = datagram.as_slice();
        while !rest.is_empty() {
            let message = NetlinkMessage::<RouteNetlinkMessage>::deserialize(rest)
                .map_err(|error| io::Error::other(error.to_string()))?;
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
            match message.payload {
                NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(address)) => all.push(address),
                NetlinkPayload::Done(_) => return Ok(all),
                NetlinkPayload::Error(error) => return Err(error.to_io()),
                _ => {}
            }
        }
    }
}

/// The local address, unless it is IPv6 link-local, as on every pod's interface.
fn net_of(message: &AddressMessage) -> Option<IpNet> {
    let mut found = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => found = Some(*ip),
            // On a point-to-point link, this is the other end.
            AddressAttribute::Address(ip) => found = found.or(Some(*ip)),
            _ => {}
        }
    }
    let ip = found.filter(|ip| !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local()))?;
    IpNet::new(ip, message.header.prefix_len).ok()
}

/// The destinations and interface names of the main table's routes that isopod did not cause.
pub fn routes() -> BoxFuture<'static, Result<Vec<(IpNet, String)>, Error>> {
    Box::pin(async {
        let mut found = Vec::new();
        for route in links::routes(&connect()?).await? {
            let name = route.link.and_then(|index| nix::net::if_::if_indextoname(index).ok());
            let link = name.and_then(|name| name.into_string().ok()).unwrap_or_default();
            if route.message.header.protocol != links::ours() && !link.starts_with("isopod") {
                found.push((route.to, link));
            }
        }
        Ok(found)
    })
}

/// Signals that an address or a default route may have changed. Must be called within a runtime, and listens for as
/// long as that runs.
pub fn changes() -> Result<watch::Receiver<()>, Error> {
    use MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route};
    let (connection, handle, mut messages) =
        rtnetlink::new_multicast_connection(&[Ipv4Ifaddr, Ipv6Ifaddr, Ipv4Route, Ipv6Route])
            .map_err(Error::io("open", "netlink socket"))?;
    tokio::spawn(connection);
    let (sender, receiver) = watch::channel(());
    tokio::spawn(async move {
        let _handle = handle;
        while let Some((message, _)) = messages.next().await {
            // Returning when the receiver is gone would make the connection log a warning.
            if is_relevant_change(&message.payload) {
                sender.send_replace(());
            }
        }
    });
    Ok(receiver)
}

fn is_relevant_change(change: &NetlinkPayload<RouteNetlinkMessage>) -> bool {
    match change {
        // Notifications were lost.
        NetlinkPayload::Overrun(_) => true,
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(address)) => {
            // A virtual IP, whose lifetime is extended all the time.
            let is_virtual = |net: &IpNet| {
                net.prefix_len() == net.max_prefix_len()
                    && address.header.flags.contains(AddressHeaderFlags::Deprecated)
            };
            net_of(address).is_some_and(|net| !is_virtual(&net))
        }
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelAddress(address)) => net_of(address).is_some(),
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) => {
            route.header.destination_prefix_length == 0
        }
        _ => false,
    }
}

/// Adds `wanted`, one of [`OFFLINE`], to the loopback interface, and removes the others from it.
pub fn set_offline_address(wanted: Option<IpAddr>) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        let present = dump_addresses().map_err(Error::io("list", "IP addresses"))?;
        let is_stale = |message: &AddressMessage| {
            let ip = net_of(message).map(|net| net.addr());
            message.header.index == LOOPBACK && ip != wanted && ip.is_some_and(|ip| OFFLINE.contains(&ip))
        };
        for message in present.into_iter().filter(is_stale) {
            let removed = connect()?.address().del(message).execute().await;
            removed.map_err(Error::netlink("remove the offline address from lo"))?;
        }
        let Some(ip) = wanted else { return Ok(()) };
        let mut request = connect()?.address().add(LOOPBACK, ip, IpNet::from(ip).prefix_len()).replace();
        let header = &mut request.message_mut().header;
        // It must never be the source of packets that leave the machine.
        (header.scope, header.flags) = (AddressScope::Host, AddressHeaderFlags::Nodad);
        request.execute().await.map_err(Error::netlink(format!("add address {ip} to lo")))
    })
}
