//! The Service network namespace, and the routes into it.
//!
//! A veth pair connects it to the host. Both ends have the same MAC address and ARP disabled, so the pair acts as a
//! point-to-point link. The gateway exists only so that the kernel keeps one neighbour entry instead of one per
//! Service.
//!
//! The Service CIDR is routed as two halves, because the pod network routes the whole CIDR to its bridge. The more
//! specific routes win, and disappear with the link. External IPs use [policy routing](detour).

use super::{AddressOwner, ListenAddress, UserspaceError, detour};
use futures::TryStreamExt;
use futures::future::try_join_all;
use ipnet::IpNet;
use isopod_connections::handover::{Owner, Registration};
use isopod_netfilter::links::{self, LOOPBACK};
use isopod_proxy_core::input::Protocol;
use isopod_proxy_core::model::Tuple;
use nix::libc;
use rtnetlink::packet_route::link::{LinkFlags, LinkMessage};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use rtnetlink::{Handle, LinkMessageBuilder, LinkUnspec, RouteMessageBuilder};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsRawFd;
use std::sync::Arc;

/// The host end of the veth pair. Shorter than the names of pod links, by which the pod network recognizes those.
const LINK: &str = "isopod-svc";

/// The other end.
const INSIDE: &str = "eth0";

/// The MAC address of both ends.
const LINK_ADDRESS: [u8; 6] = [0x0a, 0x58, 0, 0, 0, 1];

/// The gateway: the IPv4 dummy address (RFC 7600), which no host has. The kernel rejects a local address as gateway.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// The source of ICMPv6 errors: a discard address (RFC 6666). The kernel sends none from addresses that are local only
/// by a route, as Service IPs are here.
const REFUSING: Ipv6Addr = Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 1);

/// A route or rule that packets need to reach a listen address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum RouteEntry {
    /// A local route for the IP inside the namespace.
    In(IpAddr),
    /// The node routes the address here.
    To(IpAddr),
    /// The node routes a port of the address here.
    ToPort(Tuple),
}

/// The Services' network namespace. It disappears, with its link and routes, once its sockets are closed and this is
/// dropped.
pub(super) struct Namespace {
    file: Arc<File>,
    node: Handle,
    inside: Handle,
    /// The node's end.
    link: u32,
    /// The other end.
    uplink: u32,
    /// CIDRs that are routed as a whole.
    ranges: Vec<IpNet>,
    /// Reference counts of the routes outside those CIDRs.
    needed: HashMap<RouteEntry, usize>,
    installed_routes: HashSet<RouteEntry>,
    changed: BTreeSet<RouteEntry>,
    whole: bool,
    /// Whether it may have routes of the previous program that no listen address needs.
    is_inherited: bool,
    _kept: Registration,
}

impl Namespace {
    /// Takes over the namespace of the previous program, in which clients are waiting, if it is intact and has the same
    /// ranges.
    pub(super) async fn take_over(ranges: &[IpNet]) -> Option<Self> {
        let (descriptor, kept) = isopod_connections::handover::claim(Owner::Services, &kept_name(ranges))?;
        let file = Arc::new(File::from(descriptor));
        let (node, inside) =
            (links::connect().ok()?, links::in_namespace(Some(file.clone()), links::connect).await.ok()?);
        let (link, uplink) = (index(&node, LINK).await.ok()?, index(&inside, INSIDE).await.ok()?);
        let mut inherited = Self::new(file, kept, (node, link), (inside, uplink), ranges);
        inherited.route_ranges().await.ok()?;
        inherited.check_link().await.ok()?.then_some(inherited)
    }

    /// Each end of the link is given by the handle of its namespace and its index.
    fn new(
        file: Arc<File>,
        kept: Registration,
        node: (Handle, u32),
        inside: (Handle, u32),
        ranges: &[IpNet],
    ) -> Self {
        Self {
            file,
            node: node.0,
            inside: inside.0,
            link: node.1,
            uplink: inside.1,
            ranges: ranges.to_vec(),
            needed: HashMap::new(),
            installed_routes: HashSet::new(),
            changed: BTreeSet::new(),
            whole: true,
            is_inherited: kept.is_inherited(),
            _kept: kept,
        }
    }

    /// Makes the namespace, with routes for the Service ranges.
    pub(super) async fn make(ranges: &[IpNet]) -> Result<Self, UserspaceError> {
        let prepare = || {
            // Lift the ICMP rate limit, so that every client gets "port unreachable" at once. Where sysctls are
            // read-only the usual limit holds.
            for limit in ["ipv4/icmp_ratelimit", "ipv6/icmp/ratelimit"] {
                let _ = std::fs::write(format!("/proc/sys/net/{limit}"), "0");
            }
            links::connect()
        };
        let (file, inside) = links::in_new_namespace(prepare).await.map_err(UserspaceError::Namespace)?;
        let node = links::connect().map_err(UserspaceError::Namespace)?;
        // Left by a process that has just exited, or by an earlier attempt.
        detour::purge().await.map_err(failed("remove old routing rules"))?;
        if let Some(old) = find(&node, LINK).await? {
            let _ = links::delete(&node, old.header.index).await;
        }
        let peer = LinkMessageBuilder::<LinkUnspec>::new()
            .name(INSIDE)
            .address(LINK_ADDRESS.into())
            .arp(false)
            .setns_by_fd(file.as_raw_fd());
        let pair = links::veth(LINK, peer).address(LINK_ADDRESS.into()).arp(false);
        node.link().add(pair.build()).execute().await.map_err(failed(format!("create link {LINK}")))?;
        let link = index(&node, LINK).await?;
        let uplink = index(&inside, INSIDE).await?;
        for index in [LOOPBACK, uplink] {
            links::set_up(&inside, index).await.map_err(failed("bring up the Service links"))?;
        }
        // Fails harmlessly on a kernel without IPv6.
        let _ = inside.address().add(LOOPBACK, REFUSING.into(), 128).execute().await;
        // Packets from this link must be forwarded to clients such as pods, and the node's route to their source may
        // use another link.
        for (setting, value) in [("forwarding", "1"), ("rp_filter", "2")] {
            let file = format!("/proc/sys/net/ipv4/conf/{LINK}/{setting}");
            if let Err(error) = std::fs::write(&file, value) {
                tracing::warn!(%error, "failed to set {file} to {value}: Services may be reachable only from this node");
            }
        }
        let kept = isopod_connections::handover::keep(Owner::Services, &kept_name(ranges), &file)
            .map_err(UserspaceError::Namespace)?;
        let new = Self::new(Arc::new(file), kept, (node, link), (inside, uplink), ranges);
        new.route_ranges().await?;
        Ok(new)
    }

    async fn route_ranges(&self) -> Result<(), UserspaceError> {
        for everything in ["0.0.0.0/0", "::/0"].map(|all| all.parse::<IpNet>().expect("a literal range")) {
            let (back, mut detour) = (through(everything, self.uplink), through(everything, self.link));
            detour.attributes.push(RouteAttribute::Table(detour::TABLE));
            for (handle, route) in [(&self.inside, back), (&self.node, detour)] {
                let result = handle.route().add(route).replace().execute().await;
                // Errors for IPv6 are ignored, since the kernel may lack it.
                if everything.addr().is_ipv4() {
                    result.map_err(failed("route Service replies"))?;
                }
            }
        }
        for range in &self.ranges {
            add(&self.inside, local(*range), range).await?;
            let halves = range.subnets(range.prefix_len() + 1).map_or(vec![*range], Iterator::collect);
            for half in halves {
                add(&self.node, through(half, self.link), range).await?;
            }
        }
        Ok(())
    }

    /// Registers a listen address.
    pub(super) fn enter(&mut self, place: ListenAddress, protocol: Protocol) {
        for way in self.extra_routes(place, protocol).into_iter().flatten() {
            *self.needed.entry(way).or_default() += 1;
            self.changed.insert(way);
        }
    }

    /// Unregisters a listen address.
    pub(super) fn leave(&mut self, place: ListenAddress, protocol: Protocol) {
        for way in self.extra_routes(place, protocol).into_iter().flatten() {
            let Some(count) = self.needed.get_mut(&way) else { continue };
            *count -= 1;
            if *count == 0 {
                self.needed.remove(&way);
                self.changed.insert(way);
            }
        }
    }

    /// The routes that a listen address needs beyond the routed CIDRs.
    fn extra_routes(&self, place: ListenAddress, protocol: Protocol) -> [Option<RouteEntry>; 2] {
        let (ip, port) = (place.at.ip(), place.at.port());
        if place.ground == AddressOwner::Node || self.ranges.iter().any(|range| range.contains(&ip)) {
            return [None, None];
        }
        let there = if place.ground == AddressOwner::Service {
            RouteEntry::To(ip)
        } else {
            RouteEntry::ToPort(Tuple { protocol, ip, port })
        };
        [Some(RouteEntry::In(ip)), Some(there)]
    }

    /// Syncs the routes with the listen addresses. Returns the unreachable ports with their errors; the next call
    /// retries them.
    pub(super) async fn route(&mut self) -> Result<Vec<(Tuple, io::Error)>, UserspaceError> {
        let (mut come, mut go) = (Vec::new(), Vec::new());
        for way in std::mem::take(&mut self.changed) {
            if self.needed.contains_key(&way) {
                come.extend(self.installed_routes.insert(way).then_some(way));
            } else {
                go.extend(self.installed_routes.remove(&way).then_some(way));
            }
        }
        let refused = try_join_all(come.into_iter().map(|way| self.open(way))).await?;
        for way in go {
            self.close(way).await?;
        }
        if std::mem::take(&mut self.is_inherited) {
            self.close_stale().await?;
        }
        let refused: Vec<_> = refused.into_iter().flatten().collect();
        for (to, _) in &refused {
            self.installed_routes.remove(&RouteEntry::ToPort(*to));
            self.changed.insert(RouteEntry::ToPort(*to));
        }
        Ok(refused)
    }

    /// Removes the routes and rules that only the previous program needed.
    async fn close_stale(&self) -> Result<(), UserspaceError> {
        let ports = self.needed.keys().filter_map(|way| match way {
            RouteEntry::ToPort(to) => Some(*to),
            RouteEntry::In(_) | RouteEntry::To(_) => None,
        });
        let ports: Vec<Tuple> = ports.collect();
        detour::retain(&self.node, &ports).await.map_err(failed("remove old routing rules"))?;
        for family in
            [RouteMessageBuilder::<Ipv4Addr>::new().build(), RouteMessageBuilder::<Ipv6Addr>::new().build()]
        {
            // The kernel may lack IPv6.
            let routes: Vec<RouteMessage> =
                self.inside.route().get(family).execute().try_collect().await.unwrap_or_default();
            for ip in routes.iter().filter_map(local_ip) {
                let is_in_range = self.ranges.iter().any(|range| range.contains(&ip));
                for way in [RouteEntry::In(ip), RouteEntry::To(ip)] {
                    if !is_in_range && !self.needed.contains_key(&way) {
                        self.close(way).await?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds a route. A kernel may lack per-port policy routing and still serve everything else.
    async fn open(&self, way: RouteEntry) -> Result<Option<(Tuple, io::Error)>, UserspaceError> {
        match way {
            RouteEntry::In(ip) => add(&self.inside, local(ip.into()), &ip.into()).await?,
            RouteEntry::To(ip) => add(&self.node, through(ip.into(), self.link), &ip.into()).await?,
            RouteEntry::ToPort(to) => {
                let refused = detour::add(&self.node, to).await.err();
                return Ok(refused.map(|error| {
                    (to, io::Error::other(format!("failed to add a routing rule for the port: {error}")))
                }));
            }
        }
        Ok(None)
    }

    async fn close(&self, way: RouteEntry) -> Result<(), UserspaceError> {
        let (result, ip) = match way {
            RouteEntry::In(ip) => (self.inside.route().del(local(ip.into())).execute().await, ip),
            RouteEntry::To(ip) => (self.node.route().del(through(ip.into(), self.link)).execute().await, ip),
            RouteEntry::ToPort(to) => (detour::remove(&self.node, to).await, to.ip),
        };
        links::tolerate(result, &[libc::ESRCH]).map_err(failed(format!("remove the route to {ip}")))
    }

    /// The namespace's file, for `setns`.
    pub(super) fn file(&self) -> Arc<File> {
        self.file.clone()
    }

    /// Whether the namespace and its routes are believed to be intact.
    pub(super) fn is_whole(&self) -> bool {
        self.whole
    }

    /// Marks the namespace as broken.
    pub(super) fn mark_broken(&mut self) {
        self.whole = false;
    }

    /// Checks that the link exists and is up.
    pub(super) async fn check_link(&mut self) -> Result<bool, UserspaceError> {
        let link = find(&self.node, LINK).await?;
        let same =
            |link: LinkMessage| link.header.index == self.link && link.header.flags.contains(LinkFlags::Up);
        self.whole &= link.is_some_and(same);
        Ok(self.whole)
    }
}

/// The name under which the namespace outlives a restart.
fn kept_name(ranges: &[IpNet]) -> String {
    ranges.iter().fold("namespace".to_owned(), |name, range| format!("{name} {range}"))
}

fn failed(what: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> UserspaceError {
    move |error| UserspaceError::Route(what.into(), Box::new(error))
}

async fn find(handle: &Handle, name: &str) -> Result<Option<LinkMessage>, UserspaceError> {
    links::find(handle, name).await.map_err(failed(format!("look up link {name}")))
}

async fn index(handle: &Handle, name: &str) -> Result<u32, UserspaceError> {
    let link = find(handle, name).await?;
    let gone = || UserspaceError::Namespace(io::Error::other(format!("link {name} disappeared")));
    link.map(|link| link.header.index).ok_or_else(gone)
}

async fn add(handle: &Handle, route: RouteMessage, to: &IpNet) -> Result<(), UserspaceError> {
    handle.route().add(route).replace().execute().await.map_err(failed(format!("route {to}")))
}

/// A route over the link.
fn through(to: IpNet, link: u32) -> RouteMessage {
    match to {
        IpNet::V4(net) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(net.network(), net.prefix_len())
            .gateway(GATEWAY)
            .output_interface(link)
            .onlink()
            .build(),
        IpNet::V6(net) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(net.network(), net.prefix_len())
            .gateway(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1))
            .output_interface(link)
            .onlink()
            .build(),
    }
}

/// The destination of a route that [`local`] has made. The kernel's own have another protocol.
fn local_ip(route: &RouteMessage) -> Option<IpAddr> {
    let is_ours = route.header.kind == RouteType::Local && route.header.protocol == RouteProtocol::Static;
    route.attributes.iter().filter(|_| is_ours).find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(ip)) => Some(IpAddr::V4(*ip)),
        RouteAttribute::Destination(RouteAddress::Inet6(ip)) => Some(IpAddr::V6(*ip)),
        _ => None,
    })
}

/// A route that makes addresses local to the namespace.
fn local(to: IpNet) -> RouteMessage {
    let table = u32::from(libc::RT_TABLE_LOCAL);
    match to {
        IpNet::V4(net) => RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(net.network(), net.prefix_len())
            .output_interface(LOOPBACK)
            .kind(RouteType::Local)
            .scope(RouteScope::Host)
            .table_id(table)
            .build(),
        IpNet::V6(net) => RouteMessageBuilder::<Ipv6Addr>::new()
            .destination_prefix(net.network(), net.prefix_len())
            .output_interface(LOOPBACK)
            .kind(RouteType::Local)
            .scope(RouteScope::Host)
            .table_id(table)
            .build(),
    }
}
