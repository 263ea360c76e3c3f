//! The bytes that add, remove and announce the virtual IP.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nix::libc;

/// Lifetime of the address. The kernel removes it when the server stops renewing it, even after SIGKILL.
const VALID_SECONDS: u32 = 2;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ICMPV6: u8 = 58;

/// An rtnetlink request that adds the address as a host address, or renews it. Its preferred lifetime is 0, which marks
/// it as deprecated: it is not chosen as a source address, nor as the node's address.
pub(super) fn add_request(link: u32, address: IpAddr) -> Vec<u8> {
    let lifetimes = [0, VALID_SECONDS, 0, 0].map(u32::to_ne_bytes).concat();
    let more = attribute(libc::IFA_CACHEINFO, &lifetimes);
    request(libc::RTM_NEWADDR, libc::NLM_F_CREATE | libc::NLM_F_REPLACE, link, address, &more)
}

/// An rtnetlink request that removes the address.
pub(super) fn remove_request(link: u32, address: IpAddr) -> Vec<u8> {
    request(libc::RTM_DELADDR, 0, link, address, &[])
}

fn request(kind: u16, flags: i32, link: u32, address: IpAddr, more: &[u8]) -> Vec<u8> {
    // Duplicate address detection would delay a takeover by a second, and fail on the previous holder.
    let (family, octets, address_flags) = match address {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec(), 0),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec(), libc::IFA_F_NODAD),
    };
    let body = [
        &[family as u8, 8 * octets.len() as u8, address_flags as u8, libc::RT_SCOPE_UNIVERSE][..],
        &link.to_ne_bytes(),
        &attribute(libc::IFA_LOCAL, &octets),
        &attribute(libc::IFA_ADDRESS, &octets),
        more,
    ]
    .concat();
    let flags = (flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    [&(16 + body.len() as u32).to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &body]
        .concat()
}

/// A netlink attribute. All values here have a multiple of four bytes, and need no padding.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    [&(4 + value.len() as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat()
}

/// The Ethernet frame that makes neighbours send to `mac` what is meant for `address`.
pub(super) fn announcement(mac: [u8; 6], address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => gratuitous_arp(mac, address),
        IpAddr::V6(address) => neighbour_advertisement(mac, address),
    }
}

/// An ARP announcement (RFC 5227, section 2.3).
fn gratuitous_arp(mac: [u8; 6], address: Ipv4Addr) -> Vec<u8> {
    let (ethertype, request_for_ipv4) = ([0x08, 0x06], [0, 1, 0x08, 0, 6, 4, 0, 1]);
    let address = address.octets();
    [&[0xff; 6][..], &mac, &ethertype, &request_for_ipv4, &mac, &address, &[0; 6], &address].concat()
}

/// An unsolicited neighbour advertisement with the override flag (RFC 4861, section 7.2.6).
fn neighbour_advertisement(mac: [u8; 6], address: Ipv6Addr) -> Vec<u8> {
    let (source, destination) = (address.octets(), ALL_NODES.octets());
    let mut message = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &source, &[2, 1], &mac].concat();
    let length = message.len() as u8;
    let sum = checksum(&[&source[..], &destination, &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let (all_nodes, ethertype) = ([0x33, 0x33, 0, 0, 0, 1], [0x86, 0xdd]);
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    [&all_nodes[..], &mac, &ethertype, &header, &source, &destination, &message].concat()
}

/// The Internet checksum of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let sum: u32 = bytes.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum();
    let folded = (sum & 0xffff) + (sum >> 16);
    !((folded + (folded >> 16)) as u16)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 7];

    #[test]
    fn gratuitous_arp_targets_the_senders_own_address() {
        let frame = announcement(MAC, [192, 0, 2, 9].into());
        assert_eq!((frame.len(), &frame[22..28]), (42, &MAC[..]));
        assert_eq!([&frame[28..32], &frame[38..]], [[192, 0, 2, 9]; 2]);
    }

    #[test]
    fn the_advertisement_has_a_valid_checksum() {
        assert_eq!(
            checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]),
            !0xddf2,
            "RFC 1071, section 3"
        );
        let frame = announcement(MAC, "2001:db8::9".parse().unwrap());
        assert_eq!((frame.len(), &frame[80..]), (86, &MAC[..]));
        assert_eq!(checksum(&[&frame[22..], &[0, 32, 0, ICMPV6]].concat()), 0);
    }
}
