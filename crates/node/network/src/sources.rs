//! Anti-spoofing: a pod may send only from its own IPs.
//!
//! A container with `NET_RAW` can forge source addresses, on which network policies rely. An nftables table therefore
//! checks packets first as they enter the bridge, with one lookup of link and address regardless of the number of pods.
//! It also allows only frames sent to the gateway, since frames sent to a neighbour's MAC address would bypass the node
//! and its policies. Forged MAC addresses attract no traffic, because the bridge has learning disabled (see
//! [`links::add_veth`](crate::links::add_veth)).
//!
//! As a deliberate consequence, a pod that routes for others must masquerade their traffic.

use crate::addresses::Lease;
use crate::{TABLE, links};
use isopod_netfilter::sets::{BRIDGE, Element};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::IpAddr;

/// Size of a link name in the kernel (`IFNAMSIZ`).
const LINK_BYTES: usize = 16;

/// The table and its chains. Matches the frame's EtherType, so VLAN tags count, and pods have none. Neighbour
/// advertisements could claim any address, and pods are never asked for one.
const CHAINS: &str = "\
add set bridge isopod-net pods { type ifname . ipv4_addr ; }
add set bridge isopod-net pods6 { type ifname . ipv6_addr ; }
add set bridge isopod-net gateways { type ether_addr ; }
add chain bridge isopod-net from-ip
add rule bridge isopod-net from-ip iifname . ip saddr != @pods drop
add rule bridge isopod-net from-ip ether daddr @gateways accept
add rule bridge isopod-net from-ip ip daddr < 224.0.0.0 drop
add chain bridge isopod-net from-ip6
add rule bridge isopod-net from-ip6 iifname . ip6 saddr != @pods6 drop
add rule bridge isopod-net from-ip6 icmpv6 type nd-neighbor-advert drop
add rule bridge isopod-net from-ip6 ether daddr @gateways accept
add rule bridge isopod-net from-ip6 ip6 daddr != ff00::/8 drop
add chain bridge isopod-net from-arp
add rule bridge isopod-net from-arp iifname . arp saddr ip != @pods drop
add chain bridge isopod-net sources { type filter hook prerouting priority -300 ; }
add rule bridge isopod-net sources iifname != \"isopod*\" accept
add rule bridge isopod-net sources ether type vmap { ip : goto from-ip, ip6 : goto from-ip6, arp : goto from-arp }
add rule bridge isopod-net sources drop
";

/// The commands that delete the table, if it exists.
pub(crate) fn no_table() -> String {
    format!("add table bridge {TABLE}\ndelete table bridge {TABLE}\n")
}

/// The commands that recreate the table. `gateway` is the node's first gateway, if it is known.
pub(crate) fn table(gateway: Option<IpAddr>, leases: &BTreeMap<IpAddr, Lease>) -> String {
    let mut out = no_table();
    write!(
        out,
        "add table bridge {TABLE} {{ comment \"Addresses that pods send from (isopod)\" ; }}\n{CHAINS}"
    )
    .expect("writing to a string");
    let mut element = |set: &str, key: String| {
        writeln!(out, "add element bridge {TABLE} {set} {{ {key} }}").expect("writing to a string");
    };
    if let Some(gateway) = gateway {
        let bytes: Vec<String> = links::mac(gateway).iter().map(|byte| format!("{byte:02x}")).collect();
        element("gateways", bytes.join(":"));
    }
    for (ip, lease) in leases {
        element(set(*ip), format!("\"{}\" . {ip}", lease.link));
    }
    out
}

fn set(ip: IpAddr) -> &'static str {
    if ip.is_ipv6() { "pods6" } else { "pods" }
}

fn element(set: &'static str, key: Vec<u8>) -> Element {
    Element { family: BRIDGE, table: TABLE, set, key }
}

/// The set elements that let the pod on `link` send from `ips`.
pub(crate) fn pod(link: &str, ips: impl IntoIterator<Item = IpAddr>) -> Vec<Element> {
    let key = |ip| {
        let mut key = link.as_bytes().to_vec();
        key.resize(LINK_BYTES, 0);
        match ip {
            IpAddr::V4(ip) => key.extend(ip.octets()),
            IpAddr::V6(ip) => key.extend(ip.octets()),
        }
        key
    };
    ips.into_iter().map(|ip| element(set(ip), key(ip))).collect()
}

/// The set element that lets pods send to their gateway.
pub(crate) fn gateway(ip: IpAddr) -> Element {
    element("gateways", links::mac(ip))
}
