//! Accesses nftables set elements over netlink, which is 10 times faster than running `nft`.

use crate::netlink::{Netlink, NetlinkError};
use isopod_proxy_core::wire::{self, ACK, CREATE};

// linux/netfilter/nfnetlink.h and nf_tables.h
const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;
const NEW_ELEMENT: u16 = SUBSYSTEM << 8 | 12;
const DELETE_ELEMENT: u16 = SUBSYSTEM << 8 | 14;
const LIST_TABLE: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;
const LIST_ELEMENT: u16 = 1;
const ELEMENT_KEY: u16 = 1;
const DATA_VALUE: u16 = 1;

/// The nftables `bridge` family.
pub const BRIDGE: u8 = 7;

/// An element of a set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// Number of the table's address family.
    pub family: u8,
    /// The table.
    pub table: &'static str,
    /// The set.
    pub set: &'static str,
    /// The key in the kernel's format, with each field of a concatenation padded to a multiple of four bytes.
    pub key: Vec<u8>,
}

/// An operation on set elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Add the elements.
    Add,
    /// Delete the elements. A missing one is an error.
    Delete,
}

/// Adds or deletes elements atomically.
pub async fn change(netlink: &mut Netlink, verb: Verb, elements: &[Element]) -> Result<(), NetlinkError> {
    if elements.is_empty() {
        return Ok(());
    }
    let request = batch(verb, elements);
    netlink.with(move |channel| channel.ask(&request, |_| {})).await
}

fn batch(verb: Verb, elements: &[Element]) -> Vec<u8> {
    let (kind, flags) = match verb {
        Verb::Add => (NEW_ELEMENT, CREATE | ACK),
        Verb::Delete => (DELETE_ELEMENT, ACK),
    };
    let mut out = Vec::new();
    wire::message(&mut out, (BATCH_BEGIN, 0, 0), (0, SUBSYSTEM), |_| {});
    for (sequence, element) in (1..).zip(elements) {
        wire::message(&mut out, (kind, flags, sequence), (element.family, 0), |out| {
            text(out, LIST_TABLE, element.table);
            text(out, LIST_SET, element.set);
            wire::nested(out, LIST_ELEMENTS, |out| {
                wire::nested(out, LIST_ELEMENT, |out| {
                    wire::nested(out, ELEMENT_KEY, |out| {
                        wire::attribute(out, DATA_VALUE, |out| out.extend(&element.key));
                    });
                });
            });
        });
    }
    wire::message(&mut out, (BATCH_END, 0, 0), (0, SUBSYSTEM), |_| {});
    out
}

fn text(out: &mut Vec<u8>, kind: u16, text: &str) {
    wire::attribute(out, kind, |out| {
        out.extend(text.as_bytes());
        out.push(0);
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::{isolated, run};

    /// In a network namespace, which needs root.
    #[test]
    fn all_or_none() {
        let element = |last| Element { family: BRIDGE, table: "t", set: "s", key: vec![10, 42, 0, last] };
        let change = |verb, elements: &[Element]| {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(change(&mut Netlink::default(), verb, elements))
        };
        isolated(|| {
            run("nft add table bridge t");
            run("nft add set bridge t s { type ipv4_addr ; }");
            let listing = || run("nft list set bridge t s");
            change(Verb::Add, &[element(2), element(3)]).unwrap();
            assert!(listing().contains("{ 10.42.0.2, 10.42.0.3 }"), "{}", listing());
            change(Verb::Add, &[element(3)]).unwrap();
            assert!(change(Verb::Delete, &[element(2), element(4)]).unwrap_err().is_not_found());
            assert!(listing().contains("{ 10.42.0.2, 10.42.0.3 }"), "{}", listing());
            change(Verb::Delete, &[element(3)]).unwrap();
            assert!(listing().contains("{ 10.42.0.2 }"), "{}", listing());
        });
    }
}
