//! Changes of links, addresses, neighbours and routes as values, which an async handle or a blocking socket sends.
//!
//! The kernel executes a request inside the call that sends it, after it has waited for its one lock on all links (RTNL).
//! Frequent requests therefore go through a [`BlockingSocket`], on a thread that may wait.

use crate::error::Error;
use futures::StreamExt;
use ipnet::IpNet;
use isopod_netfilter::links::{outcome, tolerate};
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc;
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NLM_F_REQUEST, NLMSG_ERROR, NetlinkMessage,
};
use rtnetlink::packet_route::address::AddressHeaderFlags;
use rtnetlink::packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridgePort, InfoPortData, InfoPortKind, LinkAttribute,
    LinkMessage,
};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::{AddressMessageBuilder, Handle, LinkMessageBuilder, LinkUnspec};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const CREATE_OR_REPLACE: u16 = NLM_F_CREATE | NLM_F_REPLACE;
/// An error repeats its request. Longer responses are cut short, and not read.
const RESPONSE_BYTES_MAX: usize = 4096;

/// One change.
pub(crate) struct Request {
    message: NetlinkMessage<RouteNetlinkMessage>,
    /// For the error: "failed to …".
    operation: String,
    /// The error numbers that count as success.
    tolerated: &'static [i32],
}

impl Request {
    fn new(message: RouteNetlinkMessage, flags: u16, operation: String) -> Self {
        let mut message = NetlinkMessage::from(message);
        message.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
        message.finalize();
        Self { message, operation, tolerated: &[] }
    }

    fn tolerating(self, tolerated: &'static [i32]) -> Self {
        Self { tolerated, ..self }
    }

    /// Creates a veth pair.
    pub(crate) fn add_veth(name: &str, pair: LinkMessage) -> Self {
        Self::new(
            RouteNetlinkMessage::NewLink(pair),
            NLM_F_CREATE | NLM_F_EXCL,
            format!("create veth pair {name}"),
        )
    }

    /// Brings a link up.
    pub(crate) fn up(name: &str) -> Self {
        let link = LinkUnspec::new_with_name(name).up().build();
        Self::new(RouteNetlinkMessage::SetLink(link), 0, format!("bring up {name}"))
    }

    /// Keeps a link that has no carrier yet from getting a link-local address. The sysctl for that does not wait for RTNL,
    /// but restarts the system call until the lock is free.
    pub(crate) fn forbid_link_local(name: &str) -> Self {
        let mode = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
        let link =
            LinkUnspec::new_with_name(name).append_extra_attribute(LinkAttribute::AfSpecUnspec(vec![mode]));
        let operation = format!("disable link-local addresses of {name}");
        // The kernel has no IPv6, or the link's MTU is too small for it.
        Self::new(RouteNetlinkMessage::SetLink(link.build()), 0, operation).tolerating(&[libc::EAFNOSUPPORT])
    }

    /// Has the kernel act on a change of a link's carrier, which it otherwise defers. A link drops packets until then.
    pub(crate) fn settle(name: &str) -> Self {
        let link = LinkUnspec::new_with_name(name).build();
        Self::new(RouteNetlinkMessage::GetLink(link), 0, format!("look up link {name}"))
    }

    /// Sends frames for a pod's MAC address only to its bridge port, and lets no other port claim that address.
    pub(crate) fn configure_port(name: &str, link: u32, pod_mac: &[u8]) -> [Self; 2] {
        // Hairpin mode: with br_netfilter, a packet that a pod sends to itself through a Service is DNATed inside the
        // bridge and must leave by the port it arrived on.
        let port = LinkMessageBuilder::<LinkUnspec>::default()
            .index(link)
            .set_port_kind(InfoPortKind::Bridge)
            .set_port_data(InfoPortData::BridgePort(vec![
                InfoBridgePort::HairpinMode(true),
                // No MAC learning: a pod that spoofed another's MAC address would receive its traffic.
                InfoBridgePort::Learning(false),
            ]));
        let mut entry = NeighbourMessage::default();
        (entry.header.family, entry.header.ifindex) = (AddressFamily::Bridge, link);
        (entry.header.state, entry.header.flags) = (NeighbourState::Noarp, NeighbourFlags::Controller);
        entry.attributes.push(NeighbourAttribute::LinkLayerAddress(pod_mac.to_vec()));
        let (port, entry) =
            (RouteNetlinkMessage::NewLink(port.build()), RouteNetlinkMessage::NewNeighbour(entry));
        [
            Self::new(port, 0, format!("configure {name} as a bridge port")),
            Self::new(entry, CREATE_OR_REPLACE, format!("add bridge FDB entry for {name}")),
        ]
    }

    /// Moves a link to a link group.
    pub(crate) fn set_group(name: &str, group: u32) -> Self {
        let link = LinkUnspec::new_with_name(name).link_group(group).build();
        Self::new(RouteNetlinkMessage::SetLink(link), 0, format!("set the group of {name}"))
    }

    /// Fails if a link group has a link, and changes nothing. A dump cannot select a group, so this sets the MTU of the group's
    /// links to -1, which the kernel refuses for any link.
    pub(crate) fn require_empty_group(group: u32) -> Self {
        let links = LinkMessageBuilder::<LinkUnspec>::new().link_group(group).mtu(u32::MAX).build();
        Self::new(RouteNetlinkMessage::NewLink(links), 0, format!("use link group {group}"))
    }

    /// Removes all links of a group.
    pub(crate) fn remove_group(group: u32) -> Self {
        let links = LinkMessageBuilder::<LinkUnspec>::new().link_group(group).build();
        Self::new(RouteNetlinkMessage::DelLink(links), 0, format!("remove link group {group}"))
    }

    /// Removes a link; it may be gone already.
    pub(crate) fn remove_link(name: &str) -> Self {
        let link = LinkUnspec::new_with_name(name).build();
        Self::new(RouteNetlinkMessage::DelLink(link), 0, format!("remove link {name}"))
            .tolerating(&[libc::ENODEV])
    }

    /// Adds an address to a link. IPv6 addresses skip duplicate address detection, since this crate allocates them.
    pub(crate) fn add_address(link: u32, net: IpNet) -> Self {
        let bits = net.prefix_len();
        let mut address = match net.addr() {
            IpAddr::V4(ip) => AddressMessageBuilder::<Ipv4Addr>::new().index(link).address(ip, bits).build(),
            IpAddr::V6(ip) => AddressMessageBuilder::<Ipv6Addr>::new().index(link).address(ip, bits).build(),
        };
        address.header.flags.set(AddressHeaderFlags::Nodad, net.addr().is_ipv6());
        Self::new(RouteNetlinkMessage::NewAddress(address), CREATE_OR_REPLACE, format!("add address {net}"))
            .tolerating(&[libc::EEXIST])
    }

    /// Adds a permanent neighbour entry, so that neither side needs ARP or NDP: the first packet leaves at once, and no pod
    /// can claim another's IP. Permanent entries do not count towards `gc_thresh3`, so many pods need no larger table.
    pub(crate) fn add_neighbour(link: u32, ip: IpAddr, mac: &[u8]) -> Self {
        let mut entry = neighbour(link, ip);
        entry.header.state = NeighbourState::Permanent;
        entry.attributes.push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
        Self::new(RouteNetlinkMessage::NewNeighbour(entry), CREATE_OR_REPLACE, format!("add neighbour {ip}"))
    }

    /// Removes a neighbour entry, if it exists.
    pub(crate) fn remove_neighbour(link: u32, ip: IpAddr) -> Self {
        Self::new(RouteNetlinkMessage::DelNeighbour(neighbour(link, ip)), 0, format!("remove neighbour {ip}"))
            .tolerating(&[libc::ENOENT, libc::ENODEV])
    }

    /// Adds a route, replacing one to the same destination.
    pub(crate) fn add_route(route: RouteMessage, what: &str) -> Self {
        Self::new(RouteNetlinkMessage::NewRoute(route), CREATE_OR_REPLACE, format!("add route {what}"))
            .tolerating(&[libc::EEXIST])
    }

    /// Sends the request, which the handle's task executes.
    pub(crate) async fn send(self, handle: &Handle) -> Result<(), Error> {
        let Self { message, operation, tolerated } = self;
        let exchange = async {
            let mut responses = handle.clone().request(message)?;
            while let Some(response) = responses.next().await {
                outcome(response)?;
            }
            Ok(())
        };
        tolerate(exchange.await, tolerated).map_err(Error::netlink(operation))
    }
}

fn neighbour(link: u32, ip: IpAddr) -> NeighbourMessage {
    let mut entry = NeighbourMessage::default();
    (entry.header.family, entry.header.ifindex) = (family(ip), link);
    entry.attributes.push(NeighbourAttribute::Destination(match ip {
        IpAddr::V4(ip) => NeighbourAddress::Inet(ip),
        IpAddr::V6(ip) => NeighbourAddress::Inet6(ip),
    }));
    entry
}

pub(crate) fn family(ip: IpAddr) -> AddressFamily {
    if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// A socket in the network namespace of the thread that opened it.
pub(crate) struct BlockingSocket(Socket);

impl BlockingSocket {
    pub(crate) fn open() -> Result<Self, Error> {
        Socket::new(NETLINK_ROUTE).map(Self).map_err(Error::io("open", "netlink socket"))
    }

    /// Executes a request.
    pub(crate) fn send(&self, request: Request) -> Result<(), Error> {
        let failed = || Error::io("use", "netlink socket");
        let mut bytes = vec![0; request.message.buffer_len()];
        request.message.serialize(&mut bytes);
        self.0.send(&bytes, 0).map_err(failed())?;
        let mut response = Vec::with_capacity(RESPONSE_BYTES_MAX);
        // The type of a message follows its length. That of an error is also that of an acknowledgement, which comes last.
        while response.get(4..6) != Some(&NLMSG_ERROR.to_ne_bytes()) {
            response.clear();
            self.0.recv(&mut response, libc::MSG_DONTWAIT).map_err(failed())?;
        }
        let response = NetlinkMessage::deserialize(&response).map_err(|_| rtnetlink::Error::RequestFailed);
        tolerate(response.and_then(outcome), request.tolerated).map_err(Error::netlink(request.operation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::{isolated, run};

    #[test]
    fn a_blocking_socket_reports_each_requests_own_outcome() {
        isolated(|| {
            let socket = BlockingSocket::open().unwrap();
            run("ip link add one type veth peer name other");
            socket.send(Request::settle("one")).unwrap();
            let refused = socket.send(Request::up("missing")).unwrap_err().report();
            assert!(refused.starts_with("failed to bring up missing") && refused.contains("No such device"));
            socket.send(Request::remove_link("missing")).unwrap();
            // Too small for IPv6.
            run("ip link set one mtu 1000");
            socket.send(Request::forbid_link_local("one")).unwrap();
        });
    }

    #[test]
    fn a_link_group_is_empty_again_after_its_removal() {
        isolated(|| {
            let socket = BlockingSocket::open().unwrap();
            let is_empty = || socket.send(Request::require_empty_group(7)).is_ok();
            run("ip link add one type veth peer name other");
            assert!(is_empty());
            socket.send(Request::set_group("one", 7)).unwrap();
            assert!(!is_empty());
            assert!(run("ip link show dev one").contains("mtu 1500"));
            socket.send(Request::remove_group(7)).unwrap();
            assert!(is_empty() && socket.send(Request::settle("one")).is_err());
        });
    }
}
