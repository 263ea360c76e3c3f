//! Chooses how packets reach the pods of other nodes. Pure.
//!
//! Nodes on the same link use direct routes, which are cheapest and keep the full MTU, if [probes](crate::probe) show that
//! the link carries pod traffic. Otherwise traffic is encapsulated: in [WireGuard](crate::wireguard) if both kernels support it and the tunnel has
//! been seen to work, and otherwise in [VXLAN](crate::overlay). Encapsulation also carries an IP family that the pods
//! have and the two nodes lack.
//!
//! A node behind NAT accepts no inbound connections, but can always reach a server. One server, the hub, therefore
//! keeps a WireGuard tunnel to every such node and relays its traffic. All nodes derive the same hub and routes from
//! the same Node objects.

use crate::addresses::gateway;
use crate::peer::Peer;
use crate::probe::Choice;
use crate::wireguard::{self, Key, Remote};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// VXLAN overhead in bytes: the inner Ethernet header, VXLAN, UDP and IP.
const AROUND_IPV4: u32 = 14 + 8 + 8 + 20;
const AROUND_IPV6: u32 = 14 + 8 + 8 + 40;
/// WireGuard overhead: its header and authentication tag, UDP, and IPv6. With IPv4 that leaves 20 bytes for
/// encapsulation on residential links.
const AROUND_WIREGUARD: u32 = 32 + 8 + 40;

/// The minimum MTU of IPv6.
const MTU_MIN: u32 = 1280;

/// A route on the node that isopod does not manage.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostRoute {
    pub(crate) to: IpNet,
    pub(crate) via: Option<IpAddr>,
    pub(crate) link: Option<u32>,
}

/// The relevant properties of a link.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Link {
    pub(crate) mtu: u32,
    /// Whether hosts on it share a layer 2 segment, so that one can be the next hop of another.
    pub(crate) shared: bool,
}

/// A route through the VXLAN overlay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Tunnel {
    /// The other node's gateway, which is the next hop.
    pub(crate) gateway: IpAddr,
    /// The MAC address of its VXLAN link, derived from its first pod CIDR so that it need not be published.
    pub(crate) mac: Vec<u8>,
    /// The other node's address.
    pub(crate) node: IpAddr,
}

/// One pod CIDR of a node on one of this node's links.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Neighbour {
    pub(crate) range: IpNet,
    /// The gateway in that CIDR, and the one in this node's CIDR of the same family.
    pub(crate) gateway: IpAddr,
    pub(crate) own_gateway: IpAddr,
    /// The node's address, and the link that it is on.
    pub(crate) address: IpAddr,
    pub(crate) link: u32,
    /// Whether either node has `--force-overlay`.
    pub(crate) is_forced: bool,
}

/// The kernel's routes, links and WireGuard state.
pub(crate) struct HostState<'a> {
    pub(crate) routes: &'a [HostRoute],
    pub(crate) links: &'a BTreeMap<u32, Link>,
    /// WireGuard peers with a completed handshake.
    pub(crate) open: &'a BTreeSet<Key>,
}

impl HostState<'_> {
    fn best(&self, ip: IpAddr) -> Option<&HostRoute> {
        self.routes.iter().filter(|route| route.to.contains(&ip)).max_by_key(|route| route.to.prefix_len())
    }

    fn link(&self, ip: IpAddr) -> Option<Link> {
        self.links.get(&self.best(ip)?.link?).copied()
    }

    /// The MTU towards an address, less the encapsulation overhead.
    fn mtu(&self, ip: IpAddr, around: u32) -> u32 {
        let mtu = self.link(ip).map_or(crate::links::MTU_DEFAULT, |link| link.mtu);
        mtu.saturating_sub(around).max(MTU_MIN)
    }

    /// A node's address in one family, if it shares a link with this node.
    fn near(&self, own: Option<&Peer>, other: &Peer, ipv6: bool) -> Option<IpAddr> {
        // A default route without a gateway is point-to-point, and its peer has no routes to pods.
        let is_near = |ip: &IpAddr| {
            self.best(*ip).is_some_and(|route| route.via.is_none() && route.to.prefix_len() > 0)
                && self.link(*ip).is_some_and(|link| link.shared)
        };
        let is_elsewhere = own.and_then(Peer::router) != other.router();
        other.address(ipv6).filter(is_near).filter(|_| !is_elsewhere)
    }
}

/// The routes to the pod CIDRs of all other nodes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerRoutes {
    /// Direct routes: each CIDR with the address of its node or of the hub. They take precedence over a tunnel for the
    /// same CIDR, which is then only set up for probing.
    pub(crate) direct: BTreeMap<IpNet, IpAddr>,
    /// Through WireGuard.
    pub(crate) sealed: BTreeSet<IpNet>,
    /// Through VXLAN.
    pub(crate) tunnels: BTreeMap<IpNet, Tunnel>,
    /// The WireGuard peers to configure, including those without a handshake.
    pub(crate) remotes: BTreeMap<Key, Remote>,
    /// The VXLAN MTU.
    pub(crate) mtu: u32,
    /// The WireGuard MTU.
    pub(crate) sealed_mtu: u32,
    /// CIDRs of nodes that share no IP family with this one.
    pub(crate) none: Vec<IpNet>,
}

/// The candidates for direct routes.
pub(crate) fn neighbours(own: &Peer, others: &[Peer], here: &HostState<'_>) -> Vec<Neighbour> {
    let neighbour = |other: &Peer, range: IpNet| {
        let ipv6 = range.addr().is_ipv6();
        let address = here.near(Some(own), other, ipv6)?;
        Some(Neighbour {
            range,
            gateway: gateway(range),
            own_gateway: own.gateway(ipv6)?,
            address,
            link: here.best(address)?.link?,
            is_forced: own.forces_overlay || other.forces_overlay,
        })
    };
    others
        .iter()
        .flat_map(|other| other.ranges.iter().filter_map(move |range| neighbour(other, *range)))
        .collect()
}

/// Computes the routes from a node. `choices` are those for its [`neighbours`], by gateway. A node without the built-in
/// pod network, which is `None`, has no tunnels and no gateway to probe from, so its routes are all direct.
pub(crate) fn find(
    own: Option<&Peer>,
    others: &[Peer],
    here: &HostState<'_>,
    choices: &BTreeMap<IpAddr, Choice>,
) -> PeerRoutes {
    let mut ways = PeerRoutes { mtu: u32::MAX, sealed_mtu: u32::MAX, ..PeerRoutes::default() };
    let hub = own.and_then(|own| hub(own, others));
    for other in others {
        let next = own.and_then(|own| passes_on(own, other, hub?, here.open)).unwrap_or(other);
        for range in &other.ranges {
            let ipv6 = range.addr().is_ipv6();
            let on_link = |hop: &Peer| {
                let choice = hop.gateway(ipv6).and_then(|gateway| choices.get(&gateway));
                let choice = choice.copied().unwrap_or(Choice::Direct);
                here.near(own, hop, ipv6).filter(|_| choice != Choice::Tunnel).map(|node| (node, choice))
            };
            if let Some((node, choice)) = on_link(other).or_else(|| on_link(next)) {
                if choice != Choice::Pending {
                    ways.direct.insert(*range, node);
                }
                if choice != Choice::Leaving {
                    continue;
                }
            }
            let Some((own, outer)) = own.and_then(|own| Some((own, own.addresses.first()?.is_ipv6()))) else {
                continue;
            };
            let Some(end) = next.end else { continue };
            if let Some((key, endpoint)) = wireguard(own, next, hub, outer) {
                let to = endpoint.map_or(own.addresses[0], |endpoint| endpoint.ip());
                ways.sealed_mtu = ways.sealed_mtu.min(here.mtu(to, AROUND_WIREGUARD));
                let remote = ways.remotes.entry(key).or_default();
                remote.endpoint = endpoint;
                remote.ranges.insert(*range);
                if here.open.contains(&key) {
                    // The handshake shows that this tunnel works.
                    ways.direct.remove(range);
                    ways.sealed.insert(*range);
                    continue;
                }
            }
            let Some(node) = next.address(outer) else {
                ways.none.push(*range);
                continue;
            };
            let around = if outer { AROUND_IPV6 } else { AROUND_IPV4 };
            ways.mtu = ways.mtu.min(here.mtu(node, around));
            ways.tunnels.insert(*range, Tunnel { gateway: gateway(*range), mac: mac(end), node });
        }
    }
    ways
}

/// The server that relays traffic for nodes behind NAT: the first ready server, or the first server if none is ready.
fn hub<'a>(own: &'a Peer, others: &'a [Peer]) -> Option<&'a Peer> {
    let all = std::iter::once(own).chain(others);
    let can =
        |peer: &&Peer| peer.is_server && peer.end.is_some() && peer.wireguard.is_some() && !peer.is_hidden();
    all.filter(can).min_by_key(|peer| (!peer.is_ready, peer.end))
}

/// The hub, if it relays between these two nodes.
fn passes_on<'a>(own: &Peer, other: &Peer, hub: &'a Peer, open: &BTreeSet<Key>) -> Option<&'a Peer> {
    if hub.end == own.end || hub.end == other.end {
        return None;
    }
    // The path to the hub may pass only VXLAN, which needs no hub.
    let is_reached = || hub.wireguard.as_ref().is_some_and(|end| open.contains(&end.public_key));
    let is_between = if own.is_hidden() { is_reached() } else { other.is_hidden() };
    is_between.then_some(hub)
}

/// The WireGuard peer and its endpoint, if two nodes should be connected by WireGuard. Both nodes reach the same
/// decision.
fn wireguard(own: &Peer, next: &Peer, hub: Option<&Peer>, ipv6: bool) -> Option<(Key, Option<SocketAddr>)> {
    let there = own.wireguard.as_ref().and(next.wireguard.as_ref())?;
    let is_hub = |peer: &Peer| hub.is_some_and(|hub| hub.end == peer.end);
    let endpoint = match (own.is_hidden(), next.is_hidden()) {
        (false, false) => Some(SocketAddr::new(next.address(ipv6)?, wireguard::PORT)),
        (true, false) if is_hub(next) => Some(there.endpoint),
        (false, true) if is_hub(own) => None,
        _ => return None,
    };
    Some((there.public_key, endpoint))
}

/// The MAC address of a node's VXLAN link: the last 40 bits of its first pod CIDR's prefix, which are unique in a
/// cluster.
pub(crate) fn mac(range: IpNet) -> Vec<u8> {
    let number = match range.network() {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let prefix = number.checked_shr(u32::from(range.max_prefix_len() - range.prefix_len())).unwrap_or(0);
    // The first byte marks a locally administered address.
    [&[0x0a][..], &prefix.to_be_bytes()[11..]].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::peer::tests::peer;
    use crate::wireguard::{UnreachableNode, WireguardAnnotation};

    /// Each CIDR with its route; `eth0` is 2, a point-to-point link 3.
    fn routes_and_mtu(own: &Peer, other: &Peer) -> (Vec<String>, u32) {
        let route = |to: &str, via: Option<&str>, link| HostRoute {
            to: to.parse().unwrap(),
            via: via.map(|via| via.parse().unwrap()),
            link: Some(link),
        };
        let routes = [
            route("0.0.0.0/0", Some("192.0.2.254"), 2),
            route("192.0.2.0/24", None, 2),
            route("2001:db8::/64", None, 2),
            route("203.0.113.0/24", None, 3),
        ];
        let links = [(2, Link { mtu: 1500, shared: true }), (3, Link { mtu: 1420, shared: false })].into();
        let here = HostState { routes: &routes, links: &links, open: &BTreeSet::new() };
        let found = find(Some(own), std::slice::from_ref(other), &here, &BTreeMap::new());
        let direct = found.direct.iter().map(|(range, node)| format!("{range} by {node}"));
        let tunnels =
            found.tunnels.iter().map(|(range, t)| format!("{range} by {} in {}", t.gateway, t.node));
        let none = found.none.iter().map(|range| format!("{range} not"));
        (direct.chain(tunnels).chain(none).collect(), found.mtu)
    }

    #[test]
    fn routes_are_direct_on_a_shared_link_and_use_vxlan_otherwise() {
        let (own, pods) = (peer(&["10.42.0.0/24"], &["192.0.2.1"]), ["10.42.1.0/24", "fd42:0:0:1::/64"]);
        for (addresses, wanted, mtu) in [
            (
                &["192.0.2.7", "2001:db8::7"][..],
                ["10.42.1.0/24 by 192.0.2.7", "fd42:0:0:1::/64 by 2001:db8::7"],
                u32::MAX,
            ),
            (
                &["198.51.100.7"],
                [
                    "10.42.1.0/24 by 10.42.1.1 in 198.51.100.7",
                    "fd42:0:0:1::/64 by fd42:0:0:1::1 in 198.51.100.7",
                ],
                1450,
            ),
            (
                &["203.0.113.7"],
                [
                    "10.42.1.0/24 by 10.42.1.1 in 203.0.113.7",
                    "fd42:0:0:1::/64 by fd42:0:0:1::1 in 203.0.113.7",
                ],
                1370,
            ),
            (
                &["192.0.2.7"],
                ["10.42.1.0/24 by 192.0.2.7", "fd42:0:0:1::/64 by fd42:0:0:1::1 in 192.0.2.7"],
                1450,
            ),
            (&["2001:db9::7"], ["10.42.1.0/24 not", "fd42:0:0:1::/64 not"], u32::MAX),
        ] {
            assert_eq!(
                routes_and_mtu(&own, &peer(&pods, addresses)),
                (wanted.map(str::to_owned).to_vec(), mtu),
                "{addresses:?}"
            );
        }
    }

    /// A node with pod CIDR 10.42.N.0/24 and WireGuard key N.
    fn sealed(number: u8, address: &str, router: Option<&str>) -> Peer {
        let mut node = peer(&[&format!("10.42.{number}.0/24")], &[address]);
        node.wireguard = Some(WireguardAnnotation {
            public_key: Key([number; 32]),
            endpoint: SocketAddr::new(node.addresses[0], 1000 + u16::from(number)),
            hidden: router.map(|router| UnreachableNode { router: router.parse().ok() }),
        });
        node
    }

    /// How one node reaches the others, by node number. `open` are those with a WireGuard handshake.
    fn routes_by_node(own: &Peer, others: &[&Peer], open: &[u8]) -> Vec<String> {
        routes_with_choice(own, others, open, Choice::Direct)
    }

    /// The same, with the `choice` of the probes for all neighbours.
    fn routes_with_choice(own: &Peer, others: &[&Peer], open: &[u8], choice: Choice) -> Vec<String> {
        let route = |to: &str, via: Option<&str>| HostRoute {
            to: to.parse().unwrap(),
            via: via.map(|via| via.parse().unwrap()),
            link: Some(2),
        };
        // Each is on a link of 256 addresses.
        let IpAddr::V4(ip) = own.addresses[0] else { unreachable!("the tests have none") };
        let [a, b, c, _] = ip.octets();
        let routes = [
            route("0.0.0.0/0", Some(&format!("{a}.{b}.{c}.254"))),
            route(&format!("{a}.{b}.{c}.0/24"), None),
        ];
        let links = [(2, Link { mtu: 1500, shared: true })].into();
        let open = open.iter().map(|number| Key([*number; 32])).collect();
        let others: Vec<Peer> = others.iter().map(|other| (*other).clone()).collect();
        let here = HostState { routes: &routes, links: &links, open: &open };
        let choices = neighbours(own, &others, &here).iter().map(|near| (near.gateway, choice)).collect();
        let found = find(Some(own), &others, &here, &choices);
        let number = |range: &IpNet| range.to_string().split('.').nth(2).unwrap().to_owned();
        let mut all: Vec<String> =
            found.direct.iter().map(|(r, node)| format!("{} by {node}", number(r))).collect();
        all.extend(
            found.tunnels.iter().map(|(r, tunnel)| format!("{} in VXLAN to {}", number(r), tunnel.node)),
        );
        all.extend(found.sealed.iter().map(|r| format!("{} sealed", number(r))));
        for (key, remote) in &found.remotes {
            let ranges: Vec<String> = remote.ranges.iter().map(number).collect();
            let at = remote.endpoint.map_or("anywhere".to_owned(), |at| at.to_string());
            all.push(format!("key {} at {at} for {}", key.0[0], ranges.join(" ")));
        }
        all.sort();
        all
    }

    #[test]
    fn wireguard_is_used_only_if_both_nodes_support_it_and_it_connects() {
        let (one, two) = (sealed(1, "192.0.2.1", None), sealed(2, "198.51.100.2", None));
        let key = "key 2 at 198.51.100.2:8473 for 2";
        assert_eq!(routes_by_node(&one, &[&two], &[]), ["2 in VXLAN to 198.51.100.2", key]);
        assert_eq!(routes_by_node(&one, &[&two], &[2]), ["2 sealed", key]);
        assert_eq!(
            routes_by_node(&one, &[&peer(&["10.42.2.0/24"], &["198.51.100.2"])], &[]),
            ["2 in VXLAN to 198.51.100.2"]
        );
        assert_eq!(routes_by_node(&one, &[&sealed(2, "192.0.2.2", None)], &[2]), ["2 by 192.0.2.2"]);
    }

    #[test]
    fn a_neighbour_is_routed_as_the_probes_have_chosen() {
        let (one, two) = (sealed(1, "192.0.2.1", None), sealed(2, "192.0.2.2", None));
        let (direct, vxlan, key) =
            ("2 by 192.0.2.2", "2 in VXLAN to 192.0.2.2", "key 2 at 192.0.2.2:8473 for 2");
        for (choice, open, wanted) in [
            (Choice::Pending, &[][..], &[][..]),
            (Choice::Direct, &[2], &[direct]),
            (Choice::Leaving, &[], &[direct, vxlan, key]),
            (Choice::Leaving, &[2], &["2 sealed", key]),
            (Choice::Tunnel, &[], &[vxlan, key]),
        ] {
            assert_eq!(routes_with_choice(&one, &[&two], open, choice), wanted, "{choice:?}");
        }
    }

    /// Two networks behind NAT use the same CIDR as each other and as the server.
    #[test]
    fn nodes_behind_nat_are_reached_through_a_server() {
        let mut server = sealed(1, "192.168.1.1", None);
        (server.is_server, server.is_ready) = (true, true);
        let near = sealed(2, "192.168.1.2", None);
        let far = peer(&["10.42.3.0/24"], &["198.51.100.3"]);
        let home = sealed(4, "192.168.1.4", Some("203.0.113.4"));
        let other_home = sealed(5, "192.168.1.5", Some("203.0.113.5"));
        let its_neighbour = sealed(6, "192.168.1.6", Some("203.0.113.5"));
        let all = [&server, &near, &far, &home, &other_home, &its_neighbour];
        let ways = |own: &Peer, open: &[u8]| {
            let others: Vec<&Peer> = all.iter().copied().filter(|other| other.end != own.end).collect();
            routes_by_node(own, &others, open)
        };
        assert_eq!(
            ways(&server, &[4, 5, 6]),
            [
                "2 by 192.168.1.2",
                "3 in VXLAN to 198.51.100.3",
                "4 sealed",
                "5 sealed",
                "6 sealed",
                "key 4 at anywhere for 4",
                "key 5 at anywhere for 5",
                "key 6 at anywhere for 6",
            ]
        );
        assert_eq!(
            ways(&near, &[]),
            [
                "1 by 192.168.1.1",
                "3 in VXLAN to 198.51.100.3",
                "4 by 192.168.1.1",
                "5 by 192.168.1.1",
                "6 by 192.168.1.1",
            ]
        );
        assert_eq!(
            ways(&far, &[]),
            [1, 2, 4, 5, 6].map(|n| format!("{n} in VXLAN to 192.168.1.{}", if n == 2 { 2 } else { 1 }))
        );
        assert_eq!(
            ways(&home, &[1]),
            [
                "1 sealed",
                "2 sealed",
                "3 sealed",
                "5 sealed",
                "6 sealed",
                "key 1 at 192.168.1.1:1001 for 1 2 3 5 6"
            ]
        );
        let near_home = [
            "1 sealed",
            "2 sealed",
            "3 sealed",
            "4 sealed",
            "6 by 192.168.1.6",
            "key 1 at 192.168.1.1:1001 for 1 2 3 4",
        ];
        assert_eq!(ways(&other_home, &[1]), near_home);

        // If the first server is not ready, another becomes the hub; without servers there is none.
        let mut second = sealed(7, "198.51.100.7", None);
        (second.is_server, second.is_ready) = (true, true);
        let hub = |first: &Peer, second: &Peer| routes_by_node(&home, &[first, second], &[1, 7]).pop();
        assert_eq!(hub(&server, &second).as_deref(), Some("key 1 at 192.168.1.1:1001 for 1 7"));
        server.is_ready = false;
        assert_eq!(hub(&server, &second).as_deref(), Some("key 7 at 198.51.100.7:1007 for 1 7"));
        second.is_ready = false;
        assert_eq!(hub(&server, &second).as_deref(), Some("key 1 at 192.168.1.1:1001 for 1 7"));
        assert_eq!(routes_by_node(&home, &[&far], &[3]), ["3 in VXLAN to 198.51.100.3"]);
    }

    #[test]
    fn peer_with_a_forged_overlay_endpoint_gets_no_routes() {
        let announced = peer(&["fd00::a2a:100:0:0:0/64", "10.42.1.0/24"], &["198.51.100.7"]);
        let (cluster, own) = (peer(&["10.42.0.0/16"], &[]), peer(&["10.42.0.0/24"], &["192.0.2.1"]));
        assert_eq!(routes_and_mtu(&own, &announced).0.len(), 2);
        assert_eq!(
            routes_and_mtu(&own, &announced.with_valid_cidrs(&cluster.ranges, &own.ranges)).0,
            [""; 0]
        );
    }

    #[test]
    fn overlay_mac_address_is_derived_from_the_pod_cidr() {
        let mac = |range: &str| mac(range.parse().unwrap());
        assert_eq!(mac("10.42.1.0/24"), [0x0a, 0, 0, 10, 42, 1]);
        assert_eq!(mac("fd42:0:0:107::/64"), [0x0a, 0, 0, 0, 1, 7]);
    }
}
