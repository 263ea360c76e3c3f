//! Encodes elements as the netlink messages that `nft` would send for them.
//!
//! The kernel stores a key in four-byte registers. Each field starts a new register and is zero-padded. Addresses,
//! ports and protocols are in network byte order; slots are in host byte order, since `numgen` produces them as
//! numbers. Tables, chains, sets and all rules but [one](crate::learning) are created only from text.

use crate::TABLE;
use crate::affinity::AffinityEntry;
use crate::input::{Family, Protocol};
use crate::model::{Data, Field, Key, Value, affinity_map};
use crate::transaction::Change;
use crate::wire::{self, ACK, CREATE, DUMP, attribute, nested};
use std::net::{IpAddr, SocketAddr};

// linux/netfilter/nfnetlink.h and nf_tables.h
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const SUBSYSTEM: u16 = 10;
const GET_CHAIN: u16 = SUBSYSTEM << 8 | 4;
const GET_RULE: u16 = SUBSYSTEM << 8 | 7;
const NEW_ELEMENT: u16 = SUBSYSTEM << 8 | 12;
const GET_ELEMENT: u16 = SUBSYSTEM << 8 | 13;
const DELETE_ELEMENT: u16 = SUBSYSTEM << 8 | 14;
const CHAIN_TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const LIST_ELEMENT: u16 = 1;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const ELEMENT_KEY_END: u16 = 10;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;
const GOTO: i32 = -4;

/// Bytes of a register.
const REGISTER: usize = 4;

/// Encodes changes as one atomic batch. The message with sequence number `n` carries change `n`, and the last one
/// requests an acknowledgement, so that there is always a response.
#[must_use]
pub fn batch(changes: &[Change]) -> Vec<u8> {
    let mut out = Vec::new();
    edge(&mut out, true);
    for (sequence, change) in (0..).zip(changes) {
        let ask = if sequence as usize + 1 == changes.len() { ACK } else { 0 };
        let (kind, flags, key, value) = match change {
            Change::Add(key, value) => (NEW_ELEMENT, CREATE | ask, key, Some(value)),
            Change::Delete(key) => (DELETE_ELEMENT, ask, key, None),
        };
        wire::message(&mut out, (kind, flags, sequence), (family(key.family()), 0), |out| {
            text(out, LIST_TABLE, TABLE);
            text(out, LIST_SET, key.set());
            nested(out, LIST_ELEMENTS, |out| nested(out, LIST_ELEMENT, |out| element(out, key, value)));
        });
    }
    edge(&mut out, false);
    out
}

/// Begins or ends a batch.
pub(crate) fn edge(out: &mut Vec<u8>, begins: bool) {
    let kind = if begins { BATCH_BEGIN } else { BATCH_END };
    wire::message(out, (kind, 0, u32::MAX), (0, SUBSYSTEM), |_| {});
}

/// A request for one of the proxy's chains. The response is the chain or a "not found" error.
#[must_use]
pub fn get_chain(of: Family, name: &str) -> Vec<u8> {
    let mut out = Vec::new();
    wire::message(&mut out, (GET_CHAIN, 0, 0), (family(of), 0), |out| {
        text(out, CHAIN_TABLE, TABLE);
        text(out, CHAIN_NAME, name);
    });
    out
}

/// A dump request for the rules of one of the proxy's chains. The response has one message per rule.
#[must_use]
pub fn get_rules(of: Family, chain: &str) -> Vec<u8> {
    let mut out = Vec::new();
    wire::message(&mut out, (GET_RULE, DUMP, 0), (family(of), 0), |out| {
        text(out, RULE_TABLE, TABLE);
        text(out, RULE_CHAIN, chain);
    });
    out
}

/// A dump request for the affinity entries of a protocol; [`remembered`] parses the responses.
#[must_use]
pub fn get_affinity(of: Family, protocol: Protocol) -> Vec<u8> {
    let mut out = Vec::new();
    wire::message(&mut out, (GET_ELEMENT, DUMP, 0), (family(of), 0), |out| {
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

pub(crate) fn family(of: Family) -> u8 {
    match of {
        Family::V4 => 2,
        Family::V6 => 10,
    }
}

pub(crate) fn text(out: &mut Vec<u8>, kind: u16, text: &str) {
    attribute(out, kind, |out| {
        out.extend(text.as_bytes());
        out.push(0);
    });
}

fn element(out: &mut Vec<u8>, key: &Key, value: Option<&Value>) {
    let fields = |out: &mut Vec<u8>, end| {
        attribute(out, DATA_VALUE, |out| key.fields().for_each(|f| field(out, f, end)));
    };
    nested(out, ELEMENT_KEY, |out| fields(out, false));
    if key.fields().any(|f| matches!(f, Field::Range(_))) {
        nested(out, ELEMENT_KEY_END, |out| fields(out, true));
    }
    let Some(data) = value.and_then(Value::data) else { return };
    nested(out, ELEMENT_DATA, |out| match data {
        Data::Fields(fields) => {
            attribute(out, DATA_VALUE, |out| fields.into_iter().for_each(|f| field(out, f, false)));
        }
        Data::Goto(chain) => nested(out, DATA_VERDICT, |out| {
            attribute(out, VERDICT_CODE, |out| out.extend(GOTO.to_be_bytes()));
            text(out, VERDICT_CHAIN, &chain.to_string());
        }),
    });
}

/// Writes a field, padded to whole registers. For a range, writes its first or, with `end`, its last address.
fn field(out: &mut Vec<u8>, field: Field, end: bool) {
    let mut address = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => out.extend(ip.octets()),
        IpAddr::V6(ip) => out.extend(ip.octets()),
    };
    match field {
        Field::Address(ip) => address(ip),
        Field::Range(range) => address(if end { range.broadcast() } else { range.network() }),
        Field::Protocol(protocol) => out.extend([protocol.number(), 0, 0, 0]),
        Field::Port(port) => {
            let [high, low] = port.to_be_bytes();
            out.extend([high, low, 0, 0]);
        }
        Field::Slot(slot) => out.extend(slot.to_ne_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chains::AffinityChain;
    use crate::model::Tuple;
    use expect_test::{Expect, expect};

    /// Compares the bytes of an element, one register per word, with the expected little-endian encoding.
    fn check(change: Change, expected: Expect) {
        let batch = batch(&[change]);
        let message = wire::messages(&batch).nth(1).expect("a message between begin and end");
        let element = wire::dig(message.attributes(), &[LIST_ELEMENTS, LIST_ELEMENT]).expect("an element");
        let words: Vec<String> = element.chunks(4).map(|w| format!("{:08x}", word(w))).collect();
        expected.assert_eq(&words.join(" "));
    }

    fn word(bytes: &[u8]) -> u32 {
        u32::from_be_bytes(bytes.try_into().expect("whole words"))
    }

    #[test]
    fn elements() {
        let tuple = |ip: &str, protocol| Tuple { ip: ip.parse().unwrap(), protocol, port: 80 };
        let web = tuple("10.43.0.80", Protocol::Tcp);
        check(
            Change::Add(Key::Endpoint(web, 65_537), Value::Endpoint("10.42.0.5:8080".parse().unwrap())),
            expect!["14000180 10000100 0a2b0050 00500000 01000100 10000280 0c000100 0a2a0005 1f900000"],
        );
        check(
            Change::Add(Key::RefusedIp(web), Value::Unit),
            expect!["14000180 10000100 0a2b0050 06000000 00500000"],
        );
        let learn = AffinityChain { family: Family::V4, protocol: Protocol::Tcp, seconds: 10 };
        check(
            Change::Add(Key::AffinityIp(web), Value::AffinityChain(learn)),
            expect![
                "14000180 10000100 0a2b0050 06000000 00500000 24000280 20000280 08000100 fffffffc 11000200 6c656172 6e2d7463 702d3130 00000000"
            ],
        );
        let allow = Key::FirewallAllow(web, "192.0.2.0/24".parse().unwrap());
        check(
            Change::Delete(allow),
            expect![
                "18000180 14000100 0a2b0050 06000000 00500000 c0000200 18000a80 14000100 0a2b0050 06000000 00500000 c00002ff"
            ],
        );
        check(
            Change::Delete(Key::ServiceIp(tuple("2001:db8::1", Protocol::Sctp))),
            expect!["20000180 1c000100 20010db8 00000000 00000000 00000001 84000000 00500000"],
        );
    }

    #[test]
    fn remembered_clients_are_read_back() {
        for (of, ip) in [(Family::V4, "10.43.0.80"), (Family::V6, "2001:db8::1")] {
            let client = "10.42.0.9".parse().unwrap();
            let (client, endpoint): (IpAddr, SocketAddr) = match of {
                Family::V4 => (client, "10.42.0.5:8080".parse().unwrap()),
                Family::V6 => ("2001:db8::9".parse().unwrap(), "[2001:db8::5]:8080".parse().unwrap()),
            };
            let tuple = Tuple { ip: ip.parse().unwrap(), protocol: Protocol::Udp, port: 53 };
            let add = Change::Add(Key::Affinity(tuple, client), Value::Endpoint(endpoint));
            let batch = batch(&[add, add]);
            let read: Vec<_> = wire::messages(&batch).flat_map(|message| remembered(of, message)).collect();
            let expected = AffinityEntry { frontend: SocketAddr::new(tuple.ip, 53), client, endpoint };
            assert_eq!(read, [expected, expected]);
        }
    }
}
