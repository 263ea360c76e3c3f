//! Syncs routes to the pods of other nodes from Node objects: direct where [probes](crate::probe) pass, and otherwise over
//! [WireGuard](crate::wireguard) or [VXLAN](crate::overlay), as decided by [`crate::path_selection`].
//!
//! Level-triggered: on any change, the desired routes are compared with the kernel's. Only routes with isopod's
//! protocol number and a gateway are ever removed. On a node without the built-in pod network, such as one with
//! isopod's kube-proxy and a network add-on, a pod CIDR that has another program's route is left to that program.

mod install;
mod syncer;

pub use syncer::{Config, OverlayConfig};

use crate::peer::Peer;
use crate::wireguard::Wireguard;
use crate::{Error, links, overlay};
use futures::StreamExt;
use futures::future::BoxFuture;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::Node;
use isopod_client::Client;
use isopod_client::{Event, Watch};
use isopod_netfilter::monitor::{Monitor, Scope};
use netlink_sys::AsyncSocket as _;
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::packet_route::route::RouteAttribute;
use socket2::{SockFilter, SockRef};
use std::collections::BTreeMap;
use std::time::Duration;
use syncer::RouteSyncer;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Resync period of the kernel's routes.
const RESYNC: Duration = Duration::from_secs(60);

/// Changes within this time are handled together.
const SETTLE: Duration = Duration::from_millis(50);

/// The same for another program's route to a node's pods. It limits a contest with a program that keeps its route too.
const FOREIGN_ROUTE_SETTLE: Duration = Duration::from_secs(1);

/// The same for the results of probes. It is short, since a strict reverse path filter drops packets until both nodes have
/// switched.
const PROBE_SETTLE: Duration = Duration::from_millis(2);

/// Keeps the routes to all other nodes until `shutdown`. Routes stay when it ends: a restart must not cut traffic.
pub fn run(
    client: Client,
    config: Config,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), Error>> {
    Box::pin(async move {
        // A link that goes down takes its routes with it, and one that comes may be shared with other nodes.
        use MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route, Link};
        let groups = [Link, Ipv4Ifaddr, Ipv6Ifaddr, Ipv4Route, Ipv6Route];
        let (mut connection, _subscription, mut changes) =
            rtnetlink::new_multicast_connection(&groups).map_err(Error::io("open", "netlink socket"))?;
        // Without the filter, the same notifications are dropped after they were decoded.
        let _ = SockRef::from(connection.socket_mut().socket_ref()).attach_filter(&without_own_links());
        tokio::spawn(connection);
        // Requests have a socket of their own: when notifications overflow a socket, its replies are dropped too, and a
        // request would wait forever.
        let handle = links::connect()?;
        let mut watch = Watch::<Node>::all(client);
        let mut nodes: BTreeMap<String, Peer> = BTreeMap::new();
        let mut listed = BTreeMap::new();
        let mut ready = false;
        let mut due = Instant::now() + RESYNC;
        let state_dir = config.overlay.as_ref().map(|overlay| overlay.wireguard.state_dir.clone());
        let mut syncer = RouteSyncer::new(handle, config);
        tokio::spawn(crate::silence::watch(syncer.targets.subscribe(), state_dir));
        tokio::spawn(crate::silence::departure::announce(syncer.probed_ranges.subscribe()));
        let mut guard_deletions = Monitor::open(Scope::Deletions(overlay::TABLE));
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return Ok(()),
                () = tokio::time::sleep_until(due), if ready => {
                    syncer.sync(&nodes).await;
                    due = Instant::now() + RESYNC;
                }
                () = tokio::time::sleep_until(syncer.next_handshake_check), if !syncer.unreached.is_empty() => {
                    if syncer.has_reached_others().await {
                        due = Instant::now();
                    }
                }
                event = syncer.prober.next() => {
                    if syncer.prober.handle(event, &syncer.handle).await {
                        due = due.min(Instant::now() + PROBE_SETTLE);
                    }
                }
                () = changed(&mut syncer.wireguard) => due = due.min(Instant::now() + SETTLE),
                change = guard_deletions.changed() => {
                    if syncer.has_lost_guard(change).await {
                        due = Instant::now();
                    }
                }
                Some((change, _)) = changes.next() => {
                    if is_relevant_change(&change.payload) {
                        due = due.min(Instant::now() + SETTLE);
                    } else if is_foreign_route_to_pods(&change.payload, &nodes) {
                        due = due.min(Instant::now() + FOREIGN_ROUTE_SETTLE);
                    }
                }
                event = watch.next() => {
                    // The watcher logs its own errors and retries.
                    let Ok(event) = event else { continue };
                    match event {
                        Event::Listing => listed.clear(),
                        Event::Listed(node) => { listed.insert(node.name().to_owned(), Peer::of(&node)); }
                        Event::Complete => { nodes = std::mem::take(&mut listed); ready = true; }
                        Event::Changed(node) => {
                            // Heartbeats touch nodes all the time; only what routes depend on counts.
                            if nodes.get(node.name()) == Some(&Peer::of(&node)) { continue; }
                            nodes.insert(node.name().to_owned(), Peer::of(&node));
                        }
                        Event::Deleted(node) => { nodes.remove(node.name()); }
                    }
                    due = due.min(Instant::now() + SETTLE);
                }
            }
        }
    })
}

async fn changed(wireguard: &mut Option<Wireguard>) {
    match wireguard {
        Some(wireguard) => wireguard.changed().await,
        None => std::future::pending().await,
    }
}

/// Classic BPF that drops the notifications about links named `isopod*`, of which each pod causes a dozen. It loads numbers
/// as big-endian.
fn without_own_links() -> [SockFilter; 11] {
    use nix::libc::{BPF_ABS, BPF_H, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
    use nix::libc::{IFLA_IFNAME, RTM_DELLINK, RTM_NEWLINK};
    // The offsets of the message's type, and of the type and the value of a link's first attribute, which is its name.
    let (kind, attribute, name) = (4, 34, 36);
    let load = |size: u32, offset| SockFilter::new((BPF_LD | size | BPF_ABS) as u16, 0, 0, offset);
    let equals = |value, yes, no| SockFilter::new((BPF_JMP | BPF_JEQ) as u16, yes, no, value);
    let keep = |bytes| SockFilter::new(BPF_RET as u16, 0, 0, bytes);
    [
        load(BPF_H, kind),
        equals(RTM_NEWLINK.to_be().into(), 1, 0),
        equals(RTM_DELLINK.to_be().into(), 0, 7),
        load(BPF_H, attribute),
        equals(IFLA_IFNAME.to_be().into(), 0, 5),
        load(BPF_W, name),
        equals(u32::from_be_bytes(*b"isop"), 0, 3),
        load(BPF_H, name + 4),
        equals(u16::from_be_bytes(*b"od").into(), 0, 1),
        keep(0),
        keep(u32::MAX),
    ]
}

/// Whether a change may affect the routes to nodes. Pod links and their routes change all the time and do not.
fn is_relevant_change(change: &NetlinkPayload<RouteNetlinkMessage>) -> bool {
    let NetlinkPayload::InnerMessage(change) = change else {
        return matches!(change, NetlinkPayload::Overrun(_));
    };
    match change {
        RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link) => {
            let ours =
                |a: &LinkAttribute| matches!(a, LinkAttribute::IfName(name) if name.starts_with("isopod"));
            !link.attributes.iter().any(ours)
        }
        RouteNetlinkMessage::NewAddress(_) | RouteNetlinkMessage::DelAddress(_) => true,
        // systemd-networkd and NetworkManager remove other programs' routes when they restart.
        RouteNetlinkMessage::DelRoute(route) => {
            route.header.protocol == links::ours()
                && route.attributes.iter().any(|attribute| matches!(attribute, RouteAttribute::Gateway(_)))
        }
        _ => false,
    }
}

/// The kernel reports a route that replaces isopod's only as a new one.
fn is_foreign_route_to_pods(
    change: &NetlinkPayload<RouteNetlinkMessage>,
    nodes: &BTreeMap<String, Peer>,
) -> bool {
    let NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewRoute(route)) = change else { return false };
    links::foreign_destination(route).is_some_and(|to| nodes.values().any(|node| node.ranges.contains(&to)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::{isolated, run};
    use nix::libc::{MSG_DONTWAIT, RTNLGRP_IPV4_IFADDR, RTNLGRP_LINK};

    #[test]
    fn the_kernel_drops_only_notifications_about_own_links() {
        isolated(|| {
            let mut socket = netlink_sys::Socket::new(netlink_sys::protocols::NETLINK_ROUTE).unwrap();
            socket.bind_auto().unwrap();
            SockRef::from(&socket).attach_filter(&without_own_links()).unwrap();
            [RTNLGRP_LINK, RTNLGRP_IPV4_IFADDR]
                .into_iter()
                .for_each(|group| socket.add_membership(group).unwrap());
            for (change, is_reported) in [
                ("ip link add isopod0 type bridge", false),
                ("ip link delete isopod0", false),
                ("ip link add isopx type bridge", true),
                ("ip address add 192.0.2.1/24 dev isopx", true),
                ("ip link delete isopx", true),
            ] {
                run(change);
                let received =
                    std::iter::from_fn(|| socket.recv(&mut Vec::with_capacity(64), MSG_DONTWAIT).ok());
                assert_eq!(received.count() > 0, is_reported, "{change}");
            }
        });
    }
}
