//! The bytes that add, remove and announce a virtual IP, and the ARP and NDP frames that concern it.
//!
//! Nodes tell each other a [`Rank`] or [`LINGERING`] in a byte that other machines ignore: the last of an ARP request's
//! target hardware address, or of an NDP message's reserved field.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use nix::libc;

/// Lifetime of the address. The kernel removes it when the server stops renewing it, even after SIGKILL.
const VALID_SECONDS: u32 = 2;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
pub(crate) const ICMPV6: u8 = 58;
const BROADCAST: Mac = [0xff; 6];
/// The EtherType of ARP, and its header up to the operation for IPv4 on Ethernet.
const ARP_HEAD: [u8; 9] = [0x08, 0x06, 0, 1, 0x08, 0, 6, 4, 0];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// Flags of a neighbour advertisement.
const OVERRIDE: u8 = 0x20;
const SOLICITED: u8 = 0x40;

/// Marks the request of [`Heard::Lingering`].
const LINGERING: u8 = 0x10;
/// The offsets of the mark in a frame.
const ARP_MARK_AT: usize = 37;
const NDP_MARK_AT: usize = 61;

/// How well a machine can serve an address, best first. The numbers are sent to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// Nothing speaks against it. Other machines, and nodes of releases without ranks, have this rank.
    Fit = 0,
    /// It works, but is about to be maintained.
    Cordoned = 1,
    /// It does not learn of changes in the cluster.
    Stale = 2,
    /// It is giving the address up.
    Leaving = 3,
}

/// An Ethernet address.
pub type Mac = [u8; 6];

/// What another machine on the link has sent about an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Heard {
    /// It has the address.
    Claim(Mac, Rank),
    /// It asks whether anyone has the address, before it takes it.
    Probe(Mac),
    /// It wants to send to the address.
    Request(Requester),
    /// It serves connections to the address, and asks the next holder to relay their packets to it.
    Lingering(Requester),
}

/// A machine that waits for a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Requester {
    /// Its hardware address.
    pub mac: Mac,
    /// Its own address on the link.
    pub ip: IpAddr,
}

/// An rtnetlink request that adds the address as a host address, or renews it. Its preferred lifetime is 0, which marks
/// it as deprecated: it is not chosen as a source address, nor as the node's address.
pub(crate) fn add_request(link: u32, address: IpAddr) -> Vec<u8> {
    let lifetimes = [0, VALID_SECONDS, 0, 0].map(u32::to_ne_bytes).concat();
    let more = attribute(libc::IFA_CACHEINFO, &lifetimes);
    request(libc::RTM_NEWADDR, libc::NLM_F_CREATE | libc::NLM_F_REPLACE, link, address, &more)
}

/// An rtnetlink request that removes the address.
pub(crate) fn remove_request(link: u32, address: IpAddr) -> Vec<u8> {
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

/// The Ethernet frame that makes neighbours send to `mac` what is meant for `address`: RFC 5227, section 2.3, and
/// RFC 4861, section 7.2.6.
pub(crate) fn announcement(mac: Mac, address: IpAddr, rank: Rank) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_request(rank as u8, (mac, address), address),
        IpAddr::V6(address) => advertisement([OVERRIDE, rank as u8], (mac, address), multicast(ALL_NODES)),
    }
}

/// The frame that asks whether a machine has `address`, and changes no neighbour cache.
pub(crate) fn probe(mac: Mac, address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp_request(0, (mac, Ipv4Addr::UNSPECIFIED), address),
        IpAddr::V6(address) => solicitation(0, (mac, Ipv6Addr::UNSPECIFIED), address),
    }
}

/// The frame of [`Heard::Lingering`]. To other machines it is an ordinary request for `address`.
pub(crate) fn lingering(from: Requester, address: IpAddr) -> Option<Vec<u8>> {
    match (from.ip, address) {
        (IpAddr::V4(ip), IpAddr::V4(address)) => Some(arp_request(LINGERING, (from.mac, ip), address)),
        (IpAddr::V6(ip), IpAddr::V6(address)) => Some(solicitation(LINGERING, (from.mac, ip), address)),
        _ => None,
    }
}

/// The reply to a request for `address`.
pub(crate) fn reply(mac: Mac, address: IpAddr, to: Requester) -> Vec<u8> {
    match (address, to.ip) {
        (IpAddr::V4(address), IpAddr::V4(ip)) => arp(ARP_REPLY, (mac, address), (to.mac, ip)),
        (IpAddr::V6(address), IpAddr::V6(ip)) => {
            advertisement([OVERRIDE | SOLICITED, 0], (mac, address), (to.mac, ip))
        }
        _ => announcement(mac, address, Rank::Fit),
    }
}

/// What a frame says about `address`, if anything.
pub(crate) fn parse(frame: &[u8], address: IpAddr) -> Option<Heard> {
    fn field<const N: usize>(frame: &[u8], at: usize) -> Option<[u8; N]> {
        frame.get(at..)?.first_chunk().copied()
    }
    let (mac, ip, is_request): (Mac, IpAddr, bool) = match address {
        IpAddr::V4(address) if field(frame, 12)? == ARP_HEAD => {
            let (mac, sender) = (field(frame, 22)?, Ipv4Addr::from(field::<4>(frame, 28)?));
            let is_request = frame[21] == ARP_REQUEST && sender != address;
            let subject = if is_request { field::<4>(frame, 38)?.into() } else { sender };
            (subject == address).then_some((mac, sender.into(), is_request))?
        }
        // Only a frame from this link has the hop limit 255.
        IpAddr::V6(address)
            if field(frame, 20)? == [ICMPV6, 255] && field(frame, 62)? == address.octets() =>
        {
            let kind = [SOLICITATION, ADVERTISEMENT].into_iter().find(|kind| *kind == frame[54])?;
            (field(frame, 6)?, field::<16>(frame, 22)?.into(), kind == SOLICITATION)
        }
        _ => return None,
    };
    // Other machines may have a hardware address in an ARP frame's field.
    let mark = match address {
        IpAddr::V4(_) if field(frame, ARP_MARK_AT - 5)? == [0; 5] => *frame.get(ARP_MARK_AT)?,
        IpAddr::V4(_) => 0,
        IpAddr::V6(_) => *frame.get(NDP_MARK_AT)?,
    };
    let rank = [Rank::Cordoned, Rank::Stale, Rank::Leaving].into_iter().find(|rank| *rank as u8 == mark);
    Some(match is_request {
        true if ip.is_unspecified() => Heard::Probe(mac),
        true if mark == LINGERING => Heard::Lingering(Requester { mac, ip }),
        true => Heard::Request(Requester { mac, ip }),
        false => Heard::Claim(mac, rank.unwrap_or(Rank::Fit)),
    })
}

/// The multicast group to which requests for an address go.
pub(crate) fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., high, low] = address.segments();
    Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low)
}

fn multicast(group: Ipv6Addr) -> (Mac, Ipv6Addr) {
    let [.., a, b, c, d] = group.octets();
    ([0x33, 0x33, a, b, c, d], group)
}

fn arp(operation: u8, from: (Mac, Ipv4Addr), to: (Mac, Ipv4Addr)) -> Vec<u8> {
    let target = if operation == ARP_REPLY { to.0 } else { [0; 6] };
    [&to.0[..], &from.0, &ARP_HEAD, &[operation], &from.0, &from.1.octets(), &target, &to.1.octets()].concat()
}

fn arp_request(mark: u8, from: (Mac, Ipv4Addr), address: Ipv4Addr) -> Vec<u8> {
    let mut frame = arp(ARP_REQUEST, from, (BROADCAST, address));
    frame[ARP_MARK_AT] = mark;
    frame
}

fn solicitation(mark: u8, from: (Mac, Ipv6Addr), address: Ipv6Addr) -> Vec<u8> {
    let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, mark][..], &address.octets()].concat();
    icmpv6(message, from, multicast(solicited_node(address)))
}

fn advertisement([flags, mark]: [u8; 2], from: (Mac, Ipv6Addr), to: (Mac, Ipv6Addr)) -> Vec<u8> {
    let message =
        [&[ADVERTISEMENT, 0, 0, 0, flags, 0, 0, mark][..], &from.1.octets(), &[2, 1], &from.0].concat();
    icmpv6(message, from, to)
}

fn icmpv6(mut message: Vec<u8>, from: (Mac, Ipv6Addr), to: (Mac, Ipv6Addr)) -> Vec<u8> {
    let (source, destination, length) = (from.1.octets(), to.1.octets(), message.len() as u8);
    let sum = checksum(&[&source[..], &destination, &[0, length, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let (ethertype, header) = ([0x86, 0xdd], [0x60, 0, 0, 0, 0, length, ICMPV6, 255]);
    [&to.0[..], &from.0, &ethertype, &header, &source, &destination, &message].concat()
}

/// The Internet checksum of an even number of bytes.
pub fn checksum(bytes: &[u8]) -> u16 {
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
        let frame = announcement(MAC, [192, 0, 2, 9].into(), Rank::Fit);
        assert_eq!((frame.len(), &frame[22..28]), (42, &MAC[..]));
        assert_eq!([&frame[28..32], &frame[38..]], [[192, 0, 2, 9]; 2]);
    }

    #[test]
    fn frames_are_parsed_only_if_whole_and_about_the_address() {
        for [address, other] in [["192.0.2.9", "192.0.2.7"], ["2001:db8::9", "2001:db8::7"]] {
            let [address, other] = [address, other].map(|text| text.parse::<IpAddr>().unwrap());
            let requester = Requester { mac: [2, 0, 0, 0, 0, 1], ip: other };
            assert_eq!(
                parse(&lingering(requester, address).unwrap(), address),
                Some(Heard::Lingering(requester))
            );
            for (frame, heard) in [
                (announcement(MAC, address, Rank::Fit), Heard::Claim(MAC, Rank::Fit)),
                (announcement(MAC, address, Rank::Stale), Heard::Claim(MAC, Rank::Stale)),
                (reply(MAC, address, requester), Heard::Claim(MAC, Rank::Fit)),
                (probe(MAC, address), Heard::Probe(MAC)),
            ] {
                assert_eq!((parse(&frame, address), parse(&frame, other)), (Some(heard), None));
                assert!((0..32).all(|length| parse(&frame[..length], address).is_none()));
            }
        }
        let (address, client) = (Ipv4Addr::new(192, 0, 2, 9), Ipv4Addr::new(192, 0, 2, 7));
        let heard = parse(&arp(ARP_REQUEST, (MAC, client), (BROADCAST, address)), address.into());
        assert_eq!(heard, Some(Heard::Request(Requester { mac: MAC, ip: client.into() })));
    }

    #[test]
    fn the_advertisement_has_a_valid_checksum() {
        assert_eq!(
            checksum(&[0x00, 0x01, 0xf2, 0x03, 0xf4, 0xf5, 0xf6, 0xf7]),
            !0xddf2,
            "RFC 1071, section 3"
        );
        let frame = announcement(MAC, "2001:db8::9".parse().unwrap(), Rank::Stale);
        assert_eq!((frame.len(), &frame[80..]), (86, &MAC[..]));
        assert_eq!(checksum(&[&frame[22..], &[0, 32, 0, ICMPV6]].concat()), 0);
    }
}
