//! Encodes changes as netlink messages: set element updates, which are nearly all changes, and all deletions. This is
//! 100 times cheaper than running `nft`.

use crate::TABLE;
use crate::group::Element;
use isopod_proxy_core::input::Family;
use isopod_proxy_core::wire::{self, ACK, CREATE, attribute, nested};
use std::net::IpAddr;

// linux/netfilter/nfnetlink.h and nf_tables.h
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const SUBSYSTEM: u16 = 10;
const DELETE_CHAIN: u16 = SUBSYSTEM << 8 | 5;
const NEW_RULE: u16 = SUBSYSTEM << 8 | 6;
const DELETE_RULE: u16 = SUBSYSTEM << 8 | 8;
const DELETE_SET: u16 = SUBSYSTEM << 8 | 11;
const NEW_ELEMENT: u16 = SUBSYSTEM << 8 | 12;
const DELETE_ELEMENT: u16 = SUBSYSTEM << 8 | 14;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const LIST_ELEMENT: u16 = 1;
const ELEMENT_KEY: u16 = 1;
const DATA_VALUE: u16 = 1;

const TABLE_NAME: u16 = 1;
const SET_NAME: u16 = 2;
const RULE_CHAIN: u16 = 2;
const CHAIN_NAME: u16 = 3;
const RULE_EXPRESSIONS: u16 = 4;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
const APPEND: u16 = 0x800;
const JUMP: i32 = -3;

/// Maximum elements per message, whose list must stay under 64 KiB.
const ELEMENTS_MAX: usize = 1_000;

/// Elements of one set that are to be added or deleted.
pub(crate) struct Members {
    pub(crate) add: bool,
    pub(crate) set: String,
    pub(crate) elements: Vec<Element>,
}

/// Encodes the changes as one atomic batch. The last message requests an acknowledgement, so that there is always a
/// response.
pub(crate) fn batch(changes: &[Members], families: &[Family]) -> Vec<u8> {
    let mut parts = Vec::new();
    for change in changes {
        for family in families {
            let own = change.elements.iter().filter(|(ip, _)| Family::of(*ip) == *family);
            let own: Vec<&Element> = own.collect();
            parts.extend(own.chunks(ELEMENTS_MAX).map(|chunk| (change, *family, chunk.to_vec())));
        }
    }
    let write = |out: &mut Vec<u8>, (change, _, elements): &(&Members, Family, Vec<&Element>)| {
        text(out, LIST_TABLE, TABLE);
        text(out, LIST_SET, &change.set);
        nested(out, LIST_ELEMENTS, |out| {
            for element in elements {
                nested(out, LIST_ELEMENT, |out| {
                    nested(out, ELEMENT_KEY, |out| attribute(out, DATA_VALUE, |out| key(out, element)));
                });
            }
        });
    };
    let all = parts.iter().map(|part| -> Part<'_> {
        let kind = if part.0.add { (NEW_ELEMENT, CREATE) } else { (DELETE_ELEMENT, 0) };
        (kind, part.1, Box::new(move |out| write(out, part)))
    });
    together(all.collect())
}

/// A message's kind and flags, its family and what writes its attributes.
type Part<'a> = ((u16, u16), Family, Box<dyn FnOnce(&mut Vec<u8>) + 'a>);

/// Encodes one batch whose last message requests an acknowledgement. Empty if there are no messages.
fn together(parts: Vec<Part<'_>>) -> Vec<u8> {
    let mut out = Vec::new();
    if parts.is_empty() {
        return out;
    }
    let edge = |out: &mut Vec<u8>, kind| wire::message(out, (kind, 0, u32::MAX), (0, SUBSYSTEM), |_| {});
    edge(&mut out, BATCH_BEGIN);
    let last = parts.len() - 1;
    for (number, ((kind, flags), family, write)) in parts.into_iter().enumerate() {
        let flags = if number == last { flags | ACK } else { flags };
        let of = if family == Family::V4 { 2 } else { 10 };
        let sequence = u32::try_from(number).unwrap_or(u32::MAX);
        wire::message(&mut out, (kind, flags, sequence), (of, 0), write);
    }
    edge(&mut out, BATCH_END);
    out
}

/// Replaces the rules of each chain with a single jump.
pub(crate) fn lead(chains: &[(Family, String, String)]) -> Vec<u8> {
    let mut parts: Vec<Part<'_>> = Vec::new();
    for (family, name, to) in chains {
        let place = move |out: &mut Vec<u8>| {
            text(out, TABLE_NAME, TABLE);
            text(out, RULE_CHAIN, name);
        };
        parts.push(((DELETE_RULE, 0), *family, Box::new(place)));
        let rule = move |out: &mut Vec<u8>| {
            place(out);
            nested(out, RULE_EXPRESSIONS, |out| nested(out, LIST_ELEMENT, |out| jump(out, to)));
        };
        parts.push(((NEW_RULE, CREATE | APPEND), *family, Box::new(rule)));
    }
    together(parts)
}

/// Writes a jump expression: an immediate verdict in register 0.
fn jump(out: &mut Vec<u8>, to: &str) {
    text(out, EXPRESSION_NAME, "immediate");
    nested(out, EXPRESSION_DATA, |out| {
        attribute(out, 1, |out| out.extend(0_u32.to_be_bytes()));
        nested(out, 2, |out| {
            nested(out, 2, |out| {
                attribute(out, 1, |out| out.extend(JUMP.to_be_bytes()));
                text(out, 2, to);
            });
        });
    });
}

/// What can be removed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Removal {
    Chain(String),
    Set(String),
}

/// Removes chains and sets; all chains are emptied first.
pub(crate) fn remove(gone: &[(Family, Removal)]) -> Vec<u8> {
    let named = |kind: u16, name: &'_ str| {
        let name = name.to_owned();
        Box::new(move |out: &mut Vec<u8>| {
            text(out, TABLE_NAME, TABLE);
            text(out, kind, &name);
        })
    };
    let mut parts: Vec<Part<'_>> = Vec::new();
    for (family, removal) in gone {
        if let Removal::Chain(name) = removal {
            parts.push(((DELETE_RULE, 0), *family, named(RULE_CHAIN, name)));
        }
    }
    for (family, removal) in gone {
        let (message, kind, name) = match removal {
            Removal::Chain(name) => (DELETE_CHAIN, CHAIN_NAME, name),
            Removal::Set(name) => (DELETE_SET, SET_NAME, name),
        };
        parts.push(((message, 0), *family, named(kind, name)));
    }
    together(parts)
}

fn text(out: &mut Vec<u8>, kind: u16, text: &str) {
    attribute(out, kind, |out| {
        out.extend(text.as_bytes());
        out.push(0);
    });
}

/// Each field is padded to a whole number of 32-bit registers.
fn key(out: &mut Vec<u8>, (ip, port): &Element) {
    match ip {
        IpAddr::V4(ip) => out.extend(ip.octets()),
        IpAddr::V6(ip) => out.extend(ip.octets()),
    }
    if *port != 0 {
        out.extend(port.to_be_bytes());
        out.extend([0, 0]);
    }
}
