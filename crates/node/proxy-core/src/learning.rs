//! The rule that records IPv6 session affinity, encoded as a netlink message.
//!
//! All other rules are text. `nft` 1.0.6 (Debian 12) aborts with an assertion on this one: it allocates registers in
//! groups of four, and an IPv6 frontend, client and endpoint need more than exist. The kernel addresses registers
//! individually and has enough. The rule is the IPv6 equivalent of [`AffinityChain::rules`].

use crate::chains::AffinityChain;
use crate::input::Family;
use crate::model::affinity_map;
use crate::netlink::{edge, family, text};
use crate::wire::{self, ACK, CREATE, attribute, nested};

// linux/netfilter/nf_tables.h
const NEW_RULE: u16 = 10 << 8 | 6;
const APPEND: u16 = 0x800;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const LIST_ELEMENT: u16 = 1;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
const META_L4PROTO: u32 = 16;
const CT_PROTO_DST: u32 = 12;
const CT_SRC_IP6: u32 = 21;
const CT_DST_IP6: u32 = 22;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const EQUAL: u32 = 0;
const UPDATE: u32 = 1;

/// The first 32-bit register. An address takes four.
const FIRST: u32 = 8;
/// The register of the endpoint, after the frontend's address and port and the client's address.
const ENDPOINT: u32 = FIRST + 4 + 1 + 4;

/// A number attribute of an expression.
type Number = (u16, u32);

/// A netlink batch that adds the rules of these chains, which must exist and be empty.
#[must_use]
pub fn rules(chains: &[AffinityChain]) -> Vec<u8> {
    let mut out = Vec::new();
    edge(&mut out, true);
    for (sequence, learn) in (0..).zip(chains) {
        let ask = if sequence as usize + 1 == chains.len() { ACK } else { 0 };
        wire::message(
            &mut out,
            (NEW_RULE, CREATE | APPEND | ask, sequence),
            (family(Family::V6), 0),
            |out| {
                text(out, RULE_TABLE, crate::TABLE);
                text(out, RULE_CHAIN, &learn.to_string());
                nested(out, RULE_EXPRESSIONS, |out| expressions(out, learn));
            },
        );
    }
    edge(&mut out, false);
    out
}

fn expressions(out: &mut Vec<u8>, learn: &AffinityChain) {
    let number = |out: &mut Vec<u8>, (kind, value): Number| {
        attribute(out, kind, |out| out.extend(value.to_be_bytes()))
    };
    let numbers = |out: &mut Vec<u8>, all: &[Number]| all.iter().for_each(|one| number(out, *one));
    // Loads a field of the connection's original tuple.
    let original = |out: &mut Vec<u8>, key, register| {
        expression(out, "ct", |out| {
            numbers(out, &[(2, key), (1, register)]);
            attribute(out, 3, |out| out.push(0));
        });
    };
    let payload = |out: &mut Vec<u8>, register, (header, offset, length)| {
        expression(out, "payload", |out| {
            numbers(out, &[(1, register), (2, header), (3, offset), (4, length)])
        });
    };
    expression(out, "meta", |out| numbers(out, &[(2, META_L4PROTO), (1, FIRST)]));
    expression(out, "cmp", |out| {
        numbers(out, &[(1, FIRST), (2, EQUAL)]);
        nested(out, 3, |out| attribute(out, 1, |out| out.push(learn.protocol.number())));
    });
    original(out, CT_DST_IP6, FIRST);
    original(out, CT_PROTO_DST, FIRST + 4);
    original(out, CT_SRC_IP6, FIRST + 5);
    payload(out, ENDPOINT, (NETWORK_HEADER, 24, 16));
    payload(out, ENDPOINT + 4, (TRANSPORT_HEADER, 2, 2));
    expression(out, "dynset", |out| {
        text(out, 1, affinity_map(learn.protocol));
        numbers(out, &[(3, UPDATE), (4, FIRST), (5, ENDPOINT)]);
        attribute(out, 6, |out| out.extend((u64::from(learn.seconds) * 1_000).to_be_bytes()));
    });
}

fn expression(out: &mut Vec<u8>, name: &str, data: impl FnOnce(&mut Vec<u8>)) {
    nested(out, LIST_ELEMENT, |out| {
        text(out, EXPRESSION_NAME, name);
        nested(out, EXPRESSION_DATA, data);
    });
}
