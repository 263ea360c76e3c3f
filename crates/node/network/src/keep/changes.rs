//! The kernel's notifications about what the pod network has set on the host.

use crate::addresses::gateway;
use crate::{BRIDGE, Error, Network, links};
use futures::StreamExt;
use futures::stream::BoxStream;
use ipnet::IpNet;
use nix::libc;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::address::AddressAttribute;
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use tokio::net::unix::pipe::Receiver;

/// What may have to be restored.
#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// The bridge, its addresses or its routes.
    pub(super) bridge: bool,
    /// The host ends of pods' links. They also look broken while a pod is attached or detached.
    pub(super) ports: BTreeSet<String>,
    /// Pods' addresses whose neighbour entry is no longer permanent. With IPv6, nothing else resolves them.
    pub(super) neighbours: BTreeSet<IpAddr>,
}

/// A subscription.
pub(super) struct Changes {
    _handle: rtnetlink::Handle,
    messages: BoxStream<'static, NetlinkPayload<RouteNetlinkMessage>>,
    /// Readable after a change of the forwarding sysctls. rtnetlink does not decode these messages.
    sysctls: Receiver,
}

impl Changes {
    pub(super) fn subscribe() -> Result<Self, Error> {
        use MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route, Link, Neigh};
        let failed = || Error::io("open", "netlink socket");
        let groups = [Link, Ipv4Ifaddr, Ipv6Ifaddr, Ipv4Route, Ipv6Route, Neigh];
        let (connection, handle, messages) = rtnetlink::new_multicast_connection(&groups).map_err(failed())?;
        tokio::spawn(connection);
        let messages = messages.map(|(message, _)| message.payload).boxed();
        Ok(Self { _handle: handle, messages, sysctls: subscribe_to_sysctls().map_err(failed())? })
    }

    /// Waits for a change of a sysctl, or one that adds to `suspects`. Cancel safe.
    pub(super) async fn next(&mut self, network: &Network, suspects: &mut Suspects) {
        loop {
            tokio::select! {
                Some(change) = self.messages.next() => {
                    suspects.bridge |= replaces_route(&change, network);
                    if note(&change, &network.pod_cidrs(), suspects) {
                        return;
                    }
                }
                Ok(()) = self.sysctls.readable() => {
                    // Another error means that the socket has overflowed.
                    if !self.sysctls.try_read(&mut [0; 64]).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock) {
                        return;
                    }
                }
                else => std::future::pending().await,
            }
        }
    }
}

fn subscribe_to_sysctls() -> io::Result<Receiver> {
    let mut socket = netlink_sys::Socket::new(netlink_sys::protocols::NETLINK_ROUTE)?;
    socket.bind_auto()?;
    socket.add_membership(libc::RTNLGRP_IPV4_NETCONF)?;
    socket.add_membership(libc::RTNLGRP_IPV6_NETCONF)?;
    socket.set_non_blocking(true)?;
    // It is polled and read like the reading end of a pipe.
    Receiver::from_file_unchecked(File::from(socket.as_fd().try_clone_to_owned()?))
}

/// Whether another program has added a route for a CIDR of the bridge. The kernel does not report the one that it replaces.
fn replaces_route(change: &NetlinkPayload<RouteNetlinkMessage>, network: &Network) -> bool {
    let NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) = change else { return false };
    links::foreign_destination(route)
        .is_some_and(|to| network.pod_cidrs().contains(&to) || network.config.service_cidrs.contains(&to))
}

/// Adds what a change may have broken, and returns whether there is any.
fn note(change: &NetlinkPayload<RouteNetlinkMessage>, pod_cidrs: &[IpNet], suspects: &mut Suspects) -> bool {
    let is_gateway = |ip: &IpAddr| pod_cidrs.iter().any(|range| gateway(*range) == *ip);
    let NetlinkPayload::InnerMessage(change) = change else {
        // Notifications were lost.
        suspects.bridge |= matches!(change, NetlinkPayload::Overrun(_));
        return suspects.bridge;
    };
    suspects.bridge |= match change {
        RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link) => {
            let is_down = matches!(change, RouteNetlinkMessage::DelLink(_))
                || !link.header.flags.contains(LinkFlags::Up);
            match name(link) {
                Some(BRIDGE) => is_down || !has_own_mac(link, pod_cidrs),
                Some(name) if links::is_pod_end(name) && (is_down || links::controller(link).is_none()) => {
                    suspects.ports.insert(name.to_owned());
                    return true;
                }
                // A new link becomes a port after its first notification. The bridge also reports a port that is leaving.
                Some(name) if link.header.interface_family != AddressFamily::Bridge => {
                    suspects.ports.remove(name);
                    false
                }
                _ => false,
            }
        }
        RouteNetlinkMessage::DelAddress(address) => address
            .attributes
            .iter()
            .any(|attribute| matches!(attribute, AddressAttribute::Address(ip) if is_gateway(ip))),
        RouteNetlinkMessage::NewNeighbour(entry) | RouteNetlinkMessage::DelNeighbour(entry) => {
            let is_lost = matches!(change, RouteNetlinkMessage::DelNeighbour(_))
                || entry.header.state != NeighbourState::Permanent;
            match destination(entry).filter(|ip| is_lost && pod_cidrs.iter().any(|range| range.contains(ip)))
            {
                Some(ip) => {
                    suspects.neighbours.insert(ip);
                    return true;
                }
                None => false,
            }
        }
        RouteNetlinkMessage::DelRoute(route) => leads_to_bridge(route, pod_cidrs),
        _ => false,
    };
    suspects.bridge
}

fn name(link: &LinkMessage) -> Option<&str> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    })
}

fn destination(entry: &NeighbourMessage) -> Option<IpAddr> {
    entry.attributes.iter().find_map(|attribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(ip)) => Some((*ip).into()),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(ip)) => Some((*ip).into()),
        _ => None,
    })
}

fn has_own_mac(bridge: &LinkMessage, pod_cidrs: &[IpNet]) -> bool {
    let own = pod_cidrs.first().map(|range| LinkAttribute::Address(links::mac(gateway(*range))));
    own.is_none_or(|own| bridge.attributes.contains(&own))
}

/// Whether it is the route of a Service CIDR or of this node's pod CIDR.
fn leads_to_bridge(route: &RouteMessage, pod_cidrs: &[IpNet]) -> bool {
    let is_pod_cidr = |ip: IpAddr| {
        IpNet::new(ip, route.header.destination_prefix_length).is_ok_and(|to| pod_cidrs.contains(&to))
    };
    let mut is_relevant = route.header.protocol == links::ours();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Gateway(_) => return false,
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => is_relevant |= is_pod_cidr((*ip).into()),
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => is_relevant |= is_pod_cidr((*ip).into()),
            _ => {}
        }
    }
    is_relevant
}

#[cfg(test)]
mod tests {
    use super::*;
    use rtnetlink::LinkUnspec;

    #[test]
    fn a_link_that_has_become_a_port_is_no_suspect() {
        let mut suspects = Suspects::default();
        let mut is_suspect_after = |link: LinkMessage| {
            note(&NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewLink(link)), &[], &mut suspects);
            !suspects.ports.is_empty()
        };
        let link = || LinkUnspec::new_with_name("isopod012345678").up();
        assert!(is_suspect_after(link().build()));
        assert!(is_suspect_after(link().controller(2).interface_family(AddressFamily::Bridge).build()));
        assert!(!is_suspect_after(link().controller(2).build()));
    }
}
