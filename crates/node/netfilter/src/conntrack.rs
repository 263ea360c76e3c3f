//! Lists NATed and unanswered connections, and deletes the conntrack entries of lost endpoints, over ctnetlink.
//!
//! The kernel applies the NAT decision of a connection's first packet to all later ones. TCP notices a dead peer, but a
//! UDP client that keeps its source port would send to a dead address forever. So when the endpoints of a UDP frontend
//! change, its entries are listed and those that do not point to a current endpoint are deleted.

use crate::netlink::{Channel, NetlinkError};
use isopod_nftables::Protocol;
use isopod_nftables::wire::{self, ACK, DUMP, dig, find};
use std::net::{IpAddr, SocketAddr};

// linux/netfilter/nfnetlink.h and nfnetlink_conntrack.h
const CT_GET: u16 = 0x101;
const CT_DELETE: u16 = 0x102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_STATUS: u16 = 3;
const CTA_STATUS_MASK: u16 = 26;
const IPS_SEEN_REPLY: u32 = 2;
const CTA_PROTOINFO: u16 = 4;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_ID: u16 = 12;
/// The states of a TCP connection that the server has answered and that not both sides have closed: `SYN_RECV` to
/// `CLOSE_WAIT`. An unanswered one is listed for two minutes after its client has given up.
const TCP_OPEN: std::ops::RangeInclusive<u8> = 2..=5;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// A tracked connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Flow {
    /// The destination of replies: the client, unless the source was NATed.
    pub answered_to: SocketAddr,
    /// The original destination.
    pub to: SocketAddr,
    /// The reply source: the endpoint, if the connection was NATed.
    pub answered_by: SocketAddr,
    /// The original tuple as a netlink attribute, which identifies the entry for deletion.
    original: Vec<u8>,
}

/// A connection whose destination was translated. A closed one stays listed for at least 10 seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Translated {
    /// Tells it from other connections, also from earlier ones with the same addresses.
    pub id: u32,
    /// The transport protocol.
    pub protocol: Protocol,
    /// The original destination.
    pub to: SocketAddr,
    /// The endpoint.
    pub answered_by: SocketAddr,
    /// Only TCP connections are ever closed.
    pub is_open: bool,
}

/// What `read` makes of the translated connections of both IP families.
pub fn list_translated<T>(
    channel: &mut Channel,
    read: impl Fn(Translated) -> Option<T>,
) -> Result<Vec<T>, NetlinkError> {
    channel.list(&request(CT_GET, DUMP, 0, &[]), |message| translated(message.attributes()).and_then(&read))
}

fn translated(data: &[u8]) -> Option<Translated> {
    let (tuple, reply) = (find(data, CTA_TUPLE_ORIG)?, find(data, CTA_TUPLE_REPLY)?);
    let (to, answered_by) = (end(tuple, false)?, end(reply, true)?);
    let number = dig(tuple, &[CTA_TUPLE_PROTO, CTA_PROTO_NUM]).filter(|_| to != answered_by)?;
    let protocol = Protocol::ALL.into_iter().find(|protocol| number == [protocol.number()])?;
    let id = u32::from_be_bytes(*find(data, CTA_ID)?.first_chunk()?);
    Some(Translated { id, protocol, to, answered_by, is_open: is_tcp_open(data).unwrap_or(true) })
}

/// `None` for another protocol.
fn is_tcp_open(data: &[u8]) -> Option<bool> {
    let state = dig(data, &[CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE])?.first()?;
    Some(TCP_OPEN.contains(state))
}

/// For each TCP connection that `selects` by its client and its endpoint, whether the connection is open.
pub fn list_tcp(
    channel: &mut Channel,
    selects: impl Fn(IpAddr, IpAddr) -> bool,
) -> Result<Vec<bool>, NetlinkError> {
    channel.list(&request(CT_GET, DUMP, 0, &[]), |message| {
        let source = |tuple| Some(end(find(message.attributes(), tuple)?, true)?.ip());
        is_tcp_open(message.attributes())
            .zip(source(CTA_TUPLE_ORIG).zip(source(CTA_TUPLE_REPLY)))
            .and_then(|(is_open, (client, endpoint))| selects(client, endpoint).then_some(is_open))
    })
}

/// Deletes the UDP conntrack entries that `is_stale` selects, and returns their number.
pub fn delete_udp(
    channel: &mut Channel,
    ipv6: bool,
    is_stale: impl Fn(&Flow) -> bool,
) -> Result<u64, NetlinkError> {
    let mut deleted = 0;
    for family in [AF_INET, AF_INET6].into_iter().take(if ipv6 { 2 } else { 1 }) {
        let request = request(CT_GET, DUMP, family, &[]);
        let flows = channel.list(&request, |message| udp_flow(message.attributes()).filter(&is_stale))?;
        deleted += delete(channel, &flows)?;
    }
    Ok(deleted)
}

/// The connections of both IP families to which nothing has replied yet.
pub fn list_unanswered(channel: &mut Channel) -> Result<Vec<Flow>, NetlinkError> {
    let mut filter = Vec::new();
    wire::number(&mut filter, CTA_STATUS, 0);
    wire::number(&mut filter, CTA_STATUS_MASK, IPS_SEEN_REPLY);
    // Kernels before 5.15 ignore the filter.
    let unanswered = |data: &[u8]| {
        let status = u32::from_be_bytes(*find(data, CTA_STATUS)?.first_chunk()?);
        (status & IPS_SEEN_REPLY == 0).then(|| flow(data))?
    };
    channel.list(&request(CT_GET, DUMP, 0, &filter), |message| unanswered(message.attributes()))
}

/// Deletes conntrack entries, and returns how many still existed.
pub fn delete(channel: &mut Channel, flows: &[Flow]) -> Result<u64, NetlinkError> {
    let mut deleted = 0;
    for flow in flows {
        let family = if flow.to.is_ipv4() { AF_INET } else { AF_INET6 };
        match channel.ask(&request(CT_DELETE, ACK, family, &flow.original), |_| {}) {
            Ok(()) => deleted += 1,
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(deleted)
}

fn request(kind: u16, flags: u16, family: u8, attributes: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    wire::message(&mut out, (kind, flags, 0), (family, 0), |out| out.extend(attributes));
    out
}

fn udp_flow(data: &[u8]) -> Option<Flow> {
    let protocol = dig(data, &[CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, CTA_PROTO_NUM])?;
    (protocol == [Protocol::Udp.number()]).then(|| flow(data))?
}

fn flow(data: &[u8]) -> Option<Flow> {
    let (tuple, reply) = (find(data, CTA_TUPLE_ORIG)?, find(data, CTA_TUPLE_REPLY)?);
    let mut original = Vec::new();
    wire::nested(&mut original, CTA_TUPLE_ORIG, |out| out.extend(tuple));
    Some(Flow {
        answered_to: end(reply, false)?,
        to: end(tuple, false)?,
        answered_by: end(reply, true)?,
        original,
    })
}

/// The source or destination of a tuple.
fn end(tuple: &[u8], source: bool) -> Option<SocketAddr> {
    let (v4, v6, port) = if source {
        (CTA_IP_V4_SRC, CTA_IP_V6_SRC, CTA_PROTO_SRC_PORT)
    } else {
        (CTA_IP_V4_DST, CTA_IP_V6_DST, CTA_PROTO_DST_PORT)
    };
    let ip = find(tuple, CTA_TUPLE_IP)?;
    let ip = match find(ip, v4) {
        Some(bytes) => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        None => IpAddr::from(<[u8; 16]>::try_from(find(ip, v6)?).ok()?),
    };
    let port = dig(tuple, &[CTA_TUPLE_PROTO, port])?;
    Some(SocketAddr::new(ip, u16::from_be_bytes(port.try_into().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UDP: u8 = 17;

    fn tuple(kind: u16, src: ([u8; 4], u16), dst: ([u8; 4], u16), proto: u8) -> Vec<u8> {
        let mut out = Vec::new();
        let put = |out: &mut Vec<u8>, kind, value: &[u8]| wire::attribute(out, kind, |out| out.extend(value));
        wire::nested(&mut out, kind, |out| {
            wire::nested(out, CTA_TUPLE_IP, |out| {
                put(out, CTA_IP_V4_SRC, &src.0);
                put(out, CTA_IP_V4_DST, &dst.0);
            });
            wire::nested(out, CTA_TUPLE_PROTO, |out| {
                put(out, CTA_PROTO_NUM, &[proto]);
                put(out, CTA_PROTO_SRC_PORT, &src.1.to_be_bytes());
                put(out, CTA_PROTO_DST_PORT, &dst.1.to_be_bytes());
            });
        });
        out
    }

    #[test]
    fn an_unanswered_or_closed_tcp_connection_is_not_open() {
        let (client, service, pod) = (([10, 42, 0, 9], 4000), ([10, 43, 0, 10], 80), ([10, 42, 0, 5], 8080));
        let is_open = |state: u8| {
            let mut data =
                [tuple(CTA_TUPLE_ORIG, client, service, 6), tuple(CTA_TUPLE_REPLY, pod, client, 6)].concat();
            wire::attribute(&mut data, CTA_ID, |out| out.extend([0, 0, 0, 1]));
            wire::nested(&mut data, CTA_PROTOINFO, |out| {
                wire::nested(out, CTA_PROTOINFO_TCP, |out| {
                    wire::attribute(out, CTA_PROTOINFO_TCP_STATE, |out| out.push(state));
                });
            });
            translated(&data).unwrap().is_open
        };
        let [syn_sent, established, close_wait, time_wait] = [1, 3, 5, 7].map(is_open);
        assert!(!syn_sent && established && close_wait && !time_wait);
    }

    #[test]
    fn nat_udp_conntrack_entry_is_parsed() {
        let (client, service, pod) = (([10, 42, 0, 9], 4000), ([10, 43, 0, 10], 53), ([10, 42, 0, 5], 5353));
        let of = |proto| {
            [tuple(CTA_TUPLE_ORIG, client, service, proto), tuple(CTA_TUPLE_REPLY, pod, client, proto)]
                .concat()
        };
        let got = udp_flow(&of(UDP)).unwrap();
        assert_eq!((got.to, got.answered_by), (service.into(), pod.into()));
        assert_eq!(got.original, tuple(CTA_TUPLE_ORIG, client, service, UDP));
        assert_eq!(udp_flow(&of(6)), None);
        for cut in 0..of(UDP).len() {
            // Truncated input causes no out-of-bounds read.
            let _ = udp_flow(&of(UDP)[..cut]);
        }
    }
}
