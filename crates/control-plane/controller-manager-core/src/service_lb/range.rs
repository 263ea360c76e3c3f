//! One value of `--load-balancer-pool`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::str::FromStr;

use ipnet::IpNet;

/// A CIDR, a range such as `192.0.2.10-192.0.2.20`, or one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolRange {
    addresses: RangeInclusive<IpAddr>,
    is_cidr: bool,
}

/// Text that is not a [`PoolRange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("must be a CIDR, a range such as 192.0.2.10-192.0.2.20, or an IP address")]
pub struct InvalidRange;

impl FromStr for PoolRange {
    type Err = InvalidRange;

    fn from_str(text: &str) -> Result<Self, InvalidRange> {
        if let Ok(net) = text.trim().parse::<IpNet>() {
            let is_cidr = net.prefix_len() + 1 < net.max_prefix_len();
            return Ok(Self { addresses: net.network()..=net.broadcast(), is_cidr });
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.trim().parse::<IpAddr>(), last.trim().parse::<IpAddr>()) {
            (Ok(first), Ok(last)) if first <= last && first.is_ipv4() == last.is_ipv4() => {
                Ok(Self { addresses: first..=last, is_cidr: false })
            }
            _ => Err(InvalidRange),
        }
    }
}

impl PoolRange {
    /// Whether it has an address of `net`.
    pub fn overlaps(&self, net: IpNet) -> bool {
        *self.addresses.start() <= net.broadcast() && net.network() <= *self.addresses.end()
    }

    /// A CIDR lacks the addresses that usually stand for the subnet, its broadcast or its routers.
    pub(super) fn contains(&self, ip: IpAddr) -> bool {
        let is_reserved = match ip {
            IpAddr::V4(ip) => matches!(ip.octets()[3], 0 | 255),
            IpAddr::V6(ip) => ip.to_bits() as u64 == 0,
        };
        self.addresses.contains(&ip) && !(self.is_cidr && is_reserved)
    }

    pub(super) fn first(&self) -> IpAddr {
        *self.addresses.start()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = IpAddr> {
        let next = |ip: &IpAddr| match ip {
            IpAddr::V4(ip) => ip.to_bits().checked_add(1).map(|bits| Ipv4Addr::from_bits(bits).into()),
            IpAddr::V6(ip) => ip.to_bits().checked_add(1).map(|bits| Ipv6Addr::from_bits(bits).into()),
        };
        let all = std::iter::successors(Some(*self.addresses.start()), next);
        all.take_while(|ip| ip <= self.addresses.end()).filter(|ip| self.contains(*ip))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_cidrs_intervals_or_single_addresses() {
        let first = |text: &str| {
            let range = text.parse::<PoolRange>()?;
            Ok(range.iter().take(3).map(|ip| ip.to_string()).collect::<Vec<_>>().join(" "))
        };
        for (text, want) in [
            ("192.0.2.0/30", Ok("192.0.2.1 192.0.2.2 192.0.2.3")),
            ("192.0.2.253/30", Ok("192.0.2.252 192.0.2.253 192.0.2.254")),
            ("192.0.2.255 - 192.0.3.0", Ok("192.0.2.255 192.0.3.0")),
            ("255.255.255.255", Ok("255.255.255.255")),
            ("2001:db8::/64", Ok("2001:db8::1 2001:db8::2 2001:db8::3")),
            ("192.0.2.9-192.0.2.1", Err(InvalidRange)),
            ("192.0.2.1-2001:db8::1", Err(InvalidRange)),
            ("192.0.2.1-9", Err(InvalidRange)),
        ] {
            assert_eq!(first(text), want.map(str::to_owned), "{text}");
        }
    }
}
