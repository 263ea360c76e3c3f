//! Parses IP addresses and CIDRs from flags, and detects this machine's addresses.

use crate::flags::CommaSeparated;
use crate::node_ip::select::{HostNetwork, Selection};
use anyhow::{Context, Result, bail};
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Parses a flag that takes one value, or one per IP family. Each of `texts` is one occurrence of the flag; the last
/// value of each family wins, as with single-valued flags.
pub(super) fn by_family<T: std::str::FromStr>(
    flag: &str,
    texts: &[CommaSeparated],
    what: &str,
    is_ipv6: fn(&T) -> bool,
) -> Result<Vec<T>> {
    let parse =
        |text: &str| text.trim().parse().ok().with_context(|| format!("--{flag}: {text:?} is not {what}"));
    let mut all: Vec<T> = Vec::new();
    for CommaSeparated(text) in texts {
        let given: Vec<T> = text.split(',').map(parse).collect::<Result<_>>()?;
        match &given[..] {
            [_] => {}
            [one, two] if is_ipv6(one) != is_ipv6(two) => {}
            _ => bail!("--{flag}: {text:?} must be a single value, or one IPv4 and one IPv6 value"),
        }
        for one in given {
            match all.iter_mut().find(|earlier| is_ipv6(earlier) == is_ipv6(&one)) {
                Some(earlier) => *earlier = one,
                None => all.push(one),
            }
        }
    }
    Ok(all)
}

pub(super) fn ranges(flag: &str, texts: &[CommaSeparated]) -> Result<Vec<IpNet>> {
    let is_ipv6 = |range: &IpNet| range.addr().is_ipv6();
    let ranges = by_family(flag, texts, "a CIDR such as 10.42.0.0/16", is_ipv6)?;
    Ok(ranges.iter().map(IpNet::trunc).collect())
}

/// Formats CIDRs or addresses as a comma-separated list.
pub(crate) fn list<T: ToString>(all: &[T]) -> String {
    all.iter().map(T::to_string).collect::<Vec<_>>().join(",")
}

/// The node's address for each IP family of the cluster CIDRs (IPv4 if there are none), or loopback if it has no
/// address.
pub(crate) fn node_addresses(ranges: &[IpNet]) -> Vec<IpAddr> {
    let found = HostNetwork::read().select(ranges, &Selection::inherited()).ips;
    match &found[..] {
        [] if ranges.first().is_some_and(|range| range.addr().is_ipv6()) => vec![Ipv6Addr::LOCALHOST.into()],
        [] => vec![Ipv4Addr::LOCALHOST.into()],
        _ => found,
    }
}

/// The wildcard address that covers all of the node's addresses; an IPv6 socket also accepts IPv4.
pub(crate) fn everywhere(node: &[IpAddr]) -> IpAddr {
    if node.iter().any(IpAddr::is_ipv6) { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// The `n`th address of a CIDR.
pub(super) fn nth(net: &IpNet, n: u32) -> IpAddr {
    match net {
        IpNet::V4(net) => IpAddr::V4(Ipv4Addr::from(u32::from(net.network()) + n)),
        IpNet::V6(net) => IpAddr::V6((u128::from(net.network()) + u128::from(n)).into()),
    }
}
