//! The values that rules compare and that sets hold: fields of a packet, and constants.
//!
//! The kernel keeps values in four-byte registers. Each part of a concatenation starts a new register and is
//! zero-padded. Addresses, ports and protocols are in network byte order, and slots in host byte order.

use crate::{Family, Protocol};
use ipnet::IpNet;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

/// Bytes of a register.
pub(super) const REGISTER_BYTES: usize = 4;

/// Size of a link name in the kernel (`IFNAMSIZ`).
const LINK_BYTES: usize = 16;

/// A value that the kernel takes from a packet or its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    /// The source IP.
    Source(Family),
    /// The destination IP.
    Destination(Family),
    /// The protocol field of the IP header.
    NextHeader(Family),
    /// The transport protocol, after any IPv6 extension headers.
    Protocol,
    /// The destination port. A rule with this field matches only packets of that protocol.
    Port(Protocol),
    /// The destination port, whatever the protocol.
    AnyPort,
    /// The source IP before NAT.
    OriginalSource(Family),
    /// The destination IP before NAT.
    OriginalDestination(Family),
    /// The source port before NAT.
    OriginalSourcePort,
    /// The destination port before NAT.
    OriginalPort,
    /// The name of the incoming link.
    InputLink,
    /// The name of the outgoing link.
    OutputLink,
    /// The destination MAC address.
    DestinationMac,
    /// The sender's IP in an ARP packet.
    ArpSender,
    /// A random number.
    Random {
        /// How many numbers are possible.
        count: u32,
        /// The lowest of them.
        first: u32,
    },
    /// The packet's priority in traffic control.
    Priority,
}

/// One of `nft`'s data types. The kernel stores its number for `nft list`.
pub(super) struct DataType {
    pub(super) name: &'static str,
    pub(super) number: u32,
    pub(super) bytes: usize,
}

impl Field {
    pub(super) fn data_type(self) -> DataType {
        let address = |family| match family {
            Family::V4 => ("ipv4_addr", 7, 4),
            Family::V6 => ("ipv6_addr", 8, 16),
        };
        let (name, number, bytes) = match self {
            Self::Source(family)
            | Self::Destination(family)
            | Self::OriginalSource(family)
            | Self::OriginalDestination(family) => address(family),
            Self::ArpSender => address(Family::V4),
            Self::NextHeader(_) | Self::Protocol => ("inet_proto", 12, 1),
            Self::Port(_) | Self::AnyPort | Self::OriginalSourcePort | Self::OriginalPort => {
                ("inet_service", 13, 2)
            }
            Self::InputLink | Self::OutputLink => ("ifname", 41, LINK_BYTES),
            Self::DestinationMac => ("ether_addr", 9, 6),
            Self::Random { .. } => ("integer", 4, 4),
            Self::Priority => ("classid", 23, 4),
        };
        DataType { name, number, bytes }
    }

    /// Its size in a concatenation.
    pub(super) fn padded_bytes(self) -> usize {
        self.data_type().bytes.next_multiple_of(REGISTER_BYTES)
    }
}

impl fmt::Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Source(family) => write!(f, "{} saddr", family.word()),
            Self::Destination(family) => write!(f, "{} daddr", family.word()),
            Self::NextHeader(Family::V4) => f.write_str("ip protocol"),
            Self::NextHeader(Family::V6) => f.write_str("ip6 nexthdr"),
            Self::Protocol => f.write_str("meta l4proto"),
            Self::Port(protocol) => write!(f, "{} dport", protocol.word()),
            Self::AnyPort => f.write_str("th dport"),
            Self::OriginalSource(family) => write!(f, "ct original {} saddr", family.word()),
            Self::OriginalDestination(family) => write!(f, "ct original {} daddr", family.word()),
            Self::OriginalSourcePort => f.write_str("ct original proto-src"),
            Self::OriginalPort => f.write_str("ct original proto-dst"),
            Self::InputLink => f.write_str("iifname"),
            Self::OutputLink => f.write_str("oifname"),
            Self::DestinationMac => f.write_str("ether daddr"),
            Self::ArpSender => f.write_str("arp saddr ip"),
            Self::Random { count, first: 0 } => write!(f, "numgen random mod {count}"),
            Self::Random { count, first } => write!(f, "numgen random mod {count} offset {first}"),
            Self::Priority => f.write_str("meta priority"),
        }
    }
}

/// A value in a rule or an element.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Constant {
    /// An IP address.
    Address(IpAddr),
    /// The addresses of a CIDR.
    Cidr(IpNet),
    /// An IP protocol number.
    Protocol(u8),
    /// A port.
    Port(u16),
    /// The ports from the first to the last, inclusive.
    Ports(u16, u16),
    /// A value of [`Field::Random`].
    Slot(u32),
    /// The name of a link. In a comparison, a final `*` matches any suffix.
    Link(String),
    /// A MAC address.
    Mac([u8; 6]),
}

impl From<Protocol> for Constant {
    fn from(protocol: Protocol) -> Self {
        Self::Protocol(protocol.number())
    }
}

impl Constant {
    /// The loopback addresses.
    #[must_use]
    pub fn loopback(family: Family) -> Self {
        match family {
            Family::V4 => Self::Cidr("127.0.0.0/8".parse().expect("a literal CIDR")),
            Family::V6 => Self::Address(Ipv6Addr::LOCALHOST.into()),
        }
    }

    /// A port, or a range of several. `nft` 1.0.2 refuses a range of one.
    #[must_use]
    pub fn ports(first: u16, last: u16) -> Self {
        if first == last { Self::Port(first) } else { Self::Ports(first, last) }
    }

    /// Writes its bytes, without padding. For a range, writes its first or, with `is_end`, its last value.
    pub(super) fn write(&self, out: &mut Vec<u8>, is_end: bool) {
        let mut address = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => out.extend(ip.octets()),
            IpAddr::V6(ip) => out.extend(ip.octets()),
        };
        match self {
            Self::Address(ip) => address(*ip),
            Self::Cidr(range) => address(if is_end { range.broadcast() } else { range.network() }),
            Self::Protocol(number) => out.push(*number),
            Self::Port(port) => out.extend(port.to_be_bytes()),
            Self::Ports(first, last) => out.extend(if is_end { last } else { first }.to_be_bytes()),
            Self::Slot(slot) => out.extend(slot.to_ne_bytes()),
            Self::Link(name) => {
                out.extend(name.as_bytes());
                out.resize(out.len() + LINK_BYTES.saturating_sub(name.len()), 0);
            }
            Self::Mac(mac) => out.extend(mac),
        }
    }

    pub(super) fn bytes(&self, is_end: bool) -> Vec<u8> {
        let mut out = Vec::new();
        self.write(&mut out, is_end);
        out
    }

    pub(super) fn is_range(&self) -> bool {
        matches!(self, Self::Cidr(_) | Self::Ports(..))
    }
}

impl fmt::Display for Constant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(ip) => write!(f, "{ip}"),
            Self::Cidr(range) => write!(f, "{range}"),
            Self::Protocol(number) => match Protocol::ALL.iter().find(|known| known.number() == *number) {
                Some(protocol) => f.write_str(protocol.word()),
                None => write!(f, "{number}"),
            },
            Self::Port(port) => write!(f, "{port}"),
            Self::Ports(first, last) => write!(f, "{first}-{last}"),
            Self::Slot(slot) => write!(f, "{slot}"),
            Self::Link(name) => write!(f, "\"{name}\""),
            Self::Mac(mac) => f.write_str(&mac.map(|byte| format!("{byte:02x}")).join(":")),
        }
    }
}
