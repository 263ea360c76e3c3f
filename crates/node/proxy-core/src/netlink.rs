//! Netlink requests that read kube-proxy's tables, and their responses.

use crate::TABLE;
use crate::affinity::AffinityEntry;
use crate::input::{Family, Protocol};
use crate::model::affinity_map;
use isopod_nftables::TableFamily;
use isopod_nftables::wire::{self, DUMP, text};
use std::net::{IpAddr, SocketAddr};

// linux/netfilter/nfnetlink.h and nf_tables.h
const SUBSYSTEM: u16 = 10;
const GET_RULE: u16 = SUBSYSTEM << 8 | 7;
const GET_ELEMENT: u16 = SUBSYSTEM << 8 | 13;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const DATA_VALUE: u16 = 1;

/// Bytes of a register, to which a port is padded.
const REGISTER: usize = 4;

/// A dump request for the rules of one of the proxy's chains. The response has one message per rule.
#[must_use]
pub fn get_rules(of: Family, chain: &str) -> Vec<u8> {
    let mut out = Vec::new();
    wire::message(&mut out, (GET_RULE, DUMP, 0), (TableFamily::from(of) as u8, 0), |out| {
        text(out, RULE_TABLE, TABLE);
        text(out, RULE_CHAIN, chain);
    });
    out
}

/// A dump request for the affinity entries of a protocol; [`remembered`] parses the responses.
#[must_use]
pub fn get_affinity(of: Family, protocol: Protocol) -> Vec<u8> {
    let mut out = Vec::new();
    wire::message(&mut out, (GET_ELEMENT, DUMP, 0), (TableFamily::from(of) as u8, 0), |out| {
        text(out, LIST_TABLE, TABLE);
        text(out, LIST_SET, affinity_map(protocol));
    });
    out
}

/// Reads a message with elements of an affinity map.
pub fn remembered(of: Family, message: wire::Message<'_>) -> impl Iterator<Item = AffinityEntry> + '_ {
    let elements = wire::find(message.attributes(), LIST_ELEMENTS).unwrap_or(&[]);
    wire::attributes(elements).filter_map(move |(_, element)| {
        let (frontend, rest) = socket_address(of, wire::dig(element, &[ELEMENT_KEY, DATA_VALUE])?)?;
        let (endpoint, _) = socket_address(of, wire::dig(element, &[ELEMENT_DATA, DATA_VALUE])?)?;
        Some(AffinityEntry { frontend, client: address(of, rest)?.0, endpoint })
    })
}

fn address(of: Family, data: &[u8]) -> Option<(IpAddr, &[u8])> {
    Some(match of {
        Family::V4 => data.split_first_chunk::<4>().map(|(ip, rest)| ((*ip).into(), rest))?,
        Family::V6 => data.split_first_chunk::<16>().map(|(ip, rest)| ((*ip).into(), rest))?,
    })
}

fn socket_address(of: Family, data: &[u8]) -> Option<(SocketAddr, &[u8])> {
    let (ip, rest) = address(of, data)?;
    let (&[high, low, ..], rest) = rest.split_first_chunk::<REGISTER>()?;
    Some((SocketAddr::new(ip, u16::from_be_bytes([high, low])), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Key, Tuple, Value};
    use crate::{Change, Transaction};
    use isopod_nftables::Batch;

    #[test]
    fn affinity_entries_round_trip_through_netlink() {
        for (of, ip) in [(Family::V4, "10.43.0.80"), (Family::V6, "2001:db8::1")] {
            let client = "10.42.0.9".parse().unwrap();
            let (client, endpoint): (IpAddr, SocketAddr) = match of {
                Family::V4 => (client, "10.42.0.5:8080".parse().unwrap()),
                Family::V6 => ("2001:db8::9".parse().unwrap(), "[2001:db8::5]:8080".parse().unwrap()),
            };
            let tuple = Tuple { ip: ip.parse().unwrap(), protocol: Protocol::Udp, port: 53 };
            let add = Change::Add(Key::Affinity(tuple, client), Value::Endpoint(endpoint));
            let batch =
                Batch::new(&Transaction { elements: vec![add, add], ..Transaction::default() }.script())
                    .commit();
            let read: Vec<_> = wire::messages(&batch).flat_map(|message| remembered(of, message)).collect();
            let expected = AffinityEntry { frontend: SocketAddr::new(tuple.ip, 53), client, endpoint };
            assert_eq!(read, [expected, expected]);
        }
    }
}
