//! Chooses the node IPs among this machine's addresses when `--node-ip` is not set.
//!
//! A start prefers the source address of the default route. A running node keeps its address for as long as the machine
//! has it, so that a VPN or a second uplink does not move the node. When the address is gone, the node takes another of
//! the same interface or that of the default route, but never that of an unrelated interface.

use ipnet::IpNet;
use isopod_installation::daemon::restart;
use isopod_network::host::{self, HostAddress};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The variable in which a restarting process passes on its [`Selection`], as `LINK IP...`.
const VARIABLE: &str = "ISOPOD_NODE_IPS";
/// Name prefixes of the bridges that container and VM managers create. They exist without any network.
const LOCAL_BRIDGES: [&str; 7] = ["docker", "podman", "cni", "flannel", "virbr", "lxcbr", "lxdbr"];

/// The addresses of a machine.
#[derive(Debug, Default)]
pub(crate) struct HostNetwork {
    addresses: Vec<HostAddress>,
    /// The source addresses of the default routes.
    routed: Vec<IpAddr>,
}

/// The node IPs that were chosen.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Selection {
    /// At most one per IP family; none without a network.
    pub(crate) ips: Vec<IpAddr>,
    /// The interface of the first or, if there is none now, of the last one that the node had.
    link: Option<String>,
}

/// How a selection differs from the one in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// The IPs are the same.
    Kept,
    /// The interface has another address, or the node has gained one.
    Replaced,
    /// An address is gone, and the node could go on with another interface's or without one.
    Fallback,
    /// An address is gone that the node cannot work without.
    Lost,
}

impl Selection {
    /// Compares this selection with the `next`. `needs_ipv6` is the IP family that the node requires, if any.
    pub(super) fn change_to(&self, next: &Self, needs_ipv6: Option<bool>) -> Change {
        let lacks = |ipv6: bool| {
            let has = |ips: &[IpAddr]| ips.iter().any(|ip| ip.is_ipv6() == ipv6);
            has(&self.ips) && !has(&next.ips)
        };
        if self.ips.iter().all(|ip| next.ips.contains(ip)) {
            if self.ips.len() == next.ips.len() { Change::Kept } else { Change::Replaced }
        } else if needs_ipv6.is_some_and(lacks) {
            Change::Lost
        } else if lacks(false) || lacks(true) || self.link != next.link {
            Change::Fallback
        } else {
            Change::Replaced
        }
    }

    /// The selection of the process that restarted into this one; empty on any other start.
    #[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
    pub(crate) fn inherited() -> Self {
        let text = std::env::var(VARIABLE).unwrap_or_default();
        let mut words = text.split_whitespace();
        Self { link: words.next().map(str::to_owned), ips: words.filter_map(|ip| ip.parse().ok()).collect() }
    }

    /// Makes this the selection that a restart inherits.
    pub(crate) fn pass_on(&self) {
        let words = self.link.iter().cloned().chain(self.ips.iter().map(IpAddr::to_string));
        restart::pass_on(VARIABLE, words.collect::<Vec<_>>().join(" "));
    }
}

/// The source address of the default route. No packet is sent.
fn routed(ipv6: bool) -> Option<IpAddr> {
    if ipv6 {
        source_for(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into())
    } else {
        source_for(Ipv4Addr::new(192, 0, 2, 1).into())
    }
}

/// The source address of packets to `destination`, which is that address itself if it is local. No packet is sent.
pub(super) fn source_for(destination: IpAddr) -> Option<IpAddr> {
    let socket = isopod_connections::udp::connect((destination, 9).into()).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Whether pods and other nodes could reach the node at this address.
fn is_usable(address: &HostAddress) -> bool {
    let ip = address.net.addr();
    let is_link_local = matches!(ip, IpAddr::V4(ip) if ip.is_link_local());
    !ip.is_unspecified() && !ip.is_loopback() && !is_link_local && !address.is_isopods()
}

fn is_local_bridge(link: &str) -> bool {
    // Docker's networks have an ID there; `br-ex` and `br-lan` are uplinks.
    let is_id = |id: &str| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    LOCAL_BRIDGES.iter().any(|prefix| link.starts_with(prefix)) || link.strip_prefix("br-").is_some_and(is_id)
}

impl HostNetwork {
    /// This machine's.
    pub(crate) fn try_read() -> Result<Self, isopod_network::Error> {
        Ok(Self {
            routed: [false, true].into_iter().filter_map(routed).collect(),
            addresses: host::addresses()?,
        })
    }

    /// This machine's, or as much as is known without a list of its addresses.
    pub(crate) fn read() -> Self {
        Self::try_read().unwrap_or_else(|error| {
            tracing::warn!(error = error.report(), "using only the address of the default route");
            let routed: Vec<IpAddr> = [false, true].into_iter().filter_map(routed).collect();
            let alone = |ip: &IpAddr| HostAddress { net: (*ip).into(), link: "?".into(), is_stable: true };
            Self { addresses: routed.iter().map(alone).collect(), routed }
        })
    }

    /// The node IPs for the IP families of the cluster CIDRs (IPv4 if there are none), given the `last` ones.
    pub(crate) fn select(&self, ranges: &[IpNet], last: &Selection) -> Selection {
        if last.link.as_deref().is_some_and(is_local_bridge) {
            let fresh = self.select(ranges, &Selection::default());
            if fresh.link.as_deref().is_some_and(|link| !is_local_bridge(link)) {
                return fresh;
            }
        }
        let families = ranges.iter().map(|range| range.addr().is_ipv6());
        let families = families.chain(ranges.is_empty().then_some(false));
        let chosen: Vec<&HostAddress> = families.filter_map(|ipv6| self.select_one(ipv6, last)).collect();
        Selection {
            ips: chosen.iter().map(|address| address.net.addr()).collect(),
            link: chosen.first().map(|address| &address.link).or(last.link.as_ref()).cloned(),
        }
    }

    fn select_one(&self, ipv6: bool, last: &Selection) -> Option<&HostAddress> {
        let all = || self.addresses.iter().filter(|a| a.net.addr().is_ipv6() == ipv6 && is_usable(a));
        let stable = || all().filter(|address| address.is_stable);
        let own = all().find(|address| last.ips.contains(&address.net.addr()));
        // The kernel may prefer a privacy address, which would change every day.
        let routed = all().find(|address| self.routed.contains(&address.net.addr())).and_then(|source| {
            let beside = || stable().find(|address| address.link == source.link);
            Some(source).filter(|source| source.is_stable).or_else(beside)
        });
        let is_on_last_link = |address: &&HostAddress| last.link.as_ref() == Some(&address.link);
        // An address without a subnet may be a virtual IP.
        let has_subnet = |address: &&HostAddress| address.net.prefix_len() < address.net.max_prefix_len();
        let any = stable().min_by_key(|address| is_local_bridge(&address.link));
        own.filter(|own| own.is_stable)
            .or(routed.filter(is_on_last_link))
            .or(stable().filter(has_subnet).find(is_on_last_link))
            .or(routed)
            .or(own)
            .or(any.filter(|_| last.link.is_none()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Addresses as `LINK=CIDR`, with `*` after the source of a default route and `~` after an unstable one.
    fn host(text: &str) -> HostNetwork {
        let mut host = HostNetwork::default();
        for word in text.split_whitespace() {
            let (link, net) = word.trim_end_matches(['*', '~']).split_once('=').expect("LINK=CIDR");
            let net: IpNet = net.parse().expect("a CIDR");
            host.routed.extend(word.contains('*').then_some(net.addr()));
            host.addresses.push(HostAddress { net, link: link.into(), is_stable: !word.contains('~') });
        }
        host
    }

    /// Checks the node IPs of a dual-stack node after each state of its machine.
    fn assert_selects(steps: &[(&str, &str)]) {
        let ranges = ["10.42.0.0/16", "fd42::/48"].map(|range| range.parse().expect("a CIDR"));
        let mut last = Selection::default();
        for (addresses, want) in steps {
            let host = host(addresses);
            last = host.select(&ranges, &last);
            assert_eq!(format!("{:?}", last.ips), format!("[{want}]"), "{addresses}");
            assert_eq!(host.select(&ranges, &last), last, "a restart would choose again: {addresses}");
        }
    }

    #[test]
    fn a_start_prefers_the_default_route() {
        assert_selects(&[("eth0=10.0.0.2/24 eth1=10.1.0.2/24*", "10.1.0.2")]);
        assert_selects(&[("docker0=172.17.0.1/16 eth0=10.0.0.2/24", "10.0.0.2")]);
        assert_selects(&[("eth0=fd00::7/64*~ eth1=fd01::2/64 eth0=fd00::2/64", "fd00::2")]);
        assert_selects(&[("lo=127.0.0.1/8 lo=192.0.0.8/32 isopod0=10.42.0.1/24* eth0=169.254.3.4/16", "")]);
    }

    #[test]
    fn an_address_is_kept_while_the_machine_has_it() {
        assert_selects(&[
            ("eth0=10.0.0.2/24*", "10.0.0.2"),
            ("eth0=10.0.0.2/24 tun0=10.8.0.2/24*", "10.0.0.2"),
            ("eth0=10.0.0.3/24 tun0=10.8.0.2/24*", "10.0.0.3"),
            ("eth0=10.0.0.3/24~", "10.0.0.3"),
            ("eth0=10.0.0.3/24~ eth0=10.0.0.4/24*", "10.0.0.4"),
            ("wlan0=10.5.0.2/24*", "10.5.0.2"),
        ]);
        assert_selects(&[
            ("br-ex=10.0.0.2/24*", "10.0.0.2"),
            ("br-ex=10.0.0.2/24 tun0=10.8.0.2/24*", "10.0.0.2"),
        ]);
    }

    #[test]
    fn only_a_replacement_on_the_same_interface_is_final() {
        let ranges = ["10.42.0.0/16", "fd42::/48"].map(|range| range.parse().expect("a CIDR"));
        let (ipv4, both) = ("eth0=10.0.0.2/24*", "eth0=10.0.0.2/24* eth0=fd00::2/64");
        for (before, after, needs_ipv6, want) in [
            (ipv4, "eth0=10.0.0.2/24 tun0=10.8.0.2/24*", None, Change::Kept),
            (ipv4, "eth0=10.0.0.3/24", Some(false), Change::Replaced),
            (ipv4, both, None, Change::Replaced),
            ("", ipv4, None, Change::Replaced),
            (ipv4, "wlan0=10.5.0.2/24*", Some(false), Change::Fallback),
            (both, ipv4, Some(false), Change::Fallback),
            (ipv4, "", None, Change::Fallback),
            (both, "eth0=fd00::2/64", Some(false), Change::Lost),
        ] {
            let last = host(before).select(&ranges, &Selection::default());
            let next = host(after).select(&ranges, &last);
            assert_eq!(last.change_to(&next, needs_ipv6), want, "{before} to {after}");
        }
    }

    #[test]
    fn neither_another_interface_nor_a_virtual_ip_replaces_a_lost_address() {
        assert_selects(&[
            ("eth0=10.0.0.2/24* eth1=10.1.0.2/24", "10.0.0.2"),
            ("eth0=10.0.0.100/32*~ eth0=10.0.0.101/32~ eth1=10.1.0.2/24", ""),
            ("eth0=10.0.0.101/32 docker0=172.17.0.1/16", ""),
            ("eth0=10.0.0.101/32 eth0=10.0.0.3/24", "10.0.0.3"),
        ]);
    }

    #[test]
    fn a_network_that_appears_later_is_used() {
        assert_selects(&[
            ("", ""),
            ("docker0=172.17.0.1/16", "172.17.0.1"),
            ("docker0=172.17.0.1/16 eth0=10.0.0.2/24", "10.0.0.2"),
            ("eth0=10.0.0.2/24 eth0=fd00::2/64~", "10.0.0.2"),
            ("eth0=10.0.0.2/24 eth0=fd00::2/64", "10.0.0.2, fd00::2"),
        ]);
    }
}
