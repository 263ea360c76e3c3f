//! The inverse of `netlink.rs`: decodes a batch of messages into `nft` commands, using the sets' declared data types.

use isopod_proxy_core::wire::{self, Message};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

/// Data types of a set's key and of what it maps to, by family and name.
#[derive(Default)]
pub(crate) struct SetTypes(BTreeMap<String, (Vec<Type>, Vec<Type>)>);

#[derive(Clone, Copy)]
enum Type {
    Ipv4,
    Ipv6,
    Protocol,
    Port,
    Number,
    Verdict,
}

impl Type {
    fn parse(word: &str) -> Self {
        match word.trim() {
            "ipv4_addr" | "ip daddr" | "ip saddr" => Self::Ipv4,
            "ipv6_addr" | "ip6 daddr" | "ip6 saddr" => Self::Ipv6,
            "inet_proto" => Self::Protocol,
            "inet_service" | "tcp dport" | "udp dport" | "sctp dport" => Self::Port,
            "verdict" => Self::Verdict,
            number if number.starts_with("numgen ") => Self::Number,
            other => panic!("unknown type {other:?}"),
        }
    }

    /// Reads a value off the front of some registers.
    fn take(self, data: &mut &[u8]) -> String {
        let length = if matches!(self, Self::Ipv6) { 16 } else { 4 };
        let (value, rest) = data.split_at(length);
        *data = rest;
        let padded = |used: usize| assert!(value[used..].iter().all(|byte| *byte == 0), "padding");
        match self {
            Self::Ipv4 => Ipv4Addr::from(<[u8; 4]>::try_from(value).unwrap()).to_string(),
            Self::Ipv6 => Ipv6Addr::from(<[u8; 16]>::try_from(value).unwrap()).to_string(),
            Self::Protocol => {
                padded(1);
                match value[0] {
                    6 => "tcp".into(),
                    17 => "udp".into(),
                    132 => "sctp".into(),
                    other => panic!("protocol {other}"),
                }
            }
            Self::Port => {
                padded(2);
                u16::from_be_bytes([value[0], value[1]]).to_string()
            }
            Self::Number => u32::from_ne_bytes(value.try_into().unwrap()).to_string(),
            Self::Verdict => panic!("a verdict is no value"),
        }
    }
}

fn values(types: &[Type], mut data: &[u8]) -> Vec<String> {
    let out = types.iter().map(|t| t.take(&mut data)).collect();
    assert!(data.is_empty(), "{} bytes too many", data.len());
    out
}

fn text(data: &[u8]) -> &str {
    std::str::from_utf8(data.strip_suffix(b"\0").expect("a final zero")).unwrap()
}

/// The first and last address of a range, as a network.
fn network(first: &str, last: &str) -> String {
    let number = |ip: &str| match ip.parse().unwrap() {
        std::net::IpAddr::V4(ip) => (u128::from(ip.to_bits()), 32),
        std::net::IpAddr::V6(ip) => (ip.to_bits(), 128),
    };
    let ((from, bits), (to, _)) = (number(first), number(last));
    format!("{first}/{}", bits - (to - from + 1).trailing_zeros())
}

impl SetTypes {
    /// Takes in `add set` and `add map` commands.
    pub(crate) fn learn(&mut self, structure: &str) {
        for line in structure.lines() {
            let words: Vec<&str> = line.splitn(6, ' ').collect();
            let ["add", "set" | "map", family, _, name, body] = words[..] else { continue };
            let body = body.trim_start_matches("{ type").trim_start_matches("of").split(';').next().unwrap();
            let (key, data) = body.split_once(" : ").unwrap_or((body, ""));
            let types = |text: &str| text.split(" . ").filter(|w| !w.is_empty()).map(Type::parse).collect();
            self.0.insert(format!("{family} {name}"), (types(key), types(data)));
        }
    }

    /// A batch as text, one element a command.
    pub(crate) fn text(&self, batch: &[u8]) -> String {
        let all: Vec<Message<'_>> = wire::messages(batch).collect();
        let [begin, elements @ .., end] = &all[..] else { panic!("{} messages", all.len()) };
        assert_eq!((begin.kind, begin.body, end.kind, end.body), (16, &[0, 0, 0, 10][..], 17, begin.body));
        let mut out = String::new();
        for (at, message) in elements.iter().enumerate() {
            assert_eq!(message.sequence as usize, at);
            let asks = message.flags & wire::ACK != 0;
            assert_eq!(asks, at + 1 == elements.len(), "the last message alone asks for an answer");
            out.push_str(&self.element(message));
        }
        out
    }

    fn element(&self, message: &Message<'_>) -> String {
        let verb = match message.kind {
            0x0a0c => "add",
            0x0a0e => "delete",
            other => panic!("message {other:#x}"),
        };
        let family = if message.body[0] == 2 { "ip" } else { "ip6" };
        let find = |path: &[u16]| wire::dig(message.attributes(), path);
        let (table, set) = (text(find(&[1]).unwrap()), text(find(&[2]).unwrap()));
        let (key_types, data_types) = &self.0[&format!("{family} {set}")];
        let mut key = values(key_types, find(&[3, 1, 1, 1]).expect("a key"));
        if let Some(end) = find(&[3, 1, 10, 1]) {
            let last = values(key_types, end).pop().unwrap();
            let first = key.pop().unwrap();
            key.push(network(&first, &last));
        }
        let data = match (&data_types[..], find(&[3, 1, 2])) {
            (_, None) => String::new(),
            ([Type::Verdict], Some(data)) => {
                let code = wire::dig(data, &[2, 1]).expect("a verdict");
                match (i32::from_be_bytes(code.try_into().unwrap()), wire::dig(data, &[2, 2])) {
                    (0, None) => " : drop".into(),
                    (-4, Some(chain)) => format!(" : goto {}", text(chain)),
                    other => panic!("verdict {other:?}"),
                }
            }
            (types, Some(data)) => {
                format!(" : {}", values(types, wire::find(data, 1).expect("a value")).join(" . "))
            }
        };
        format!("{verb} element {family} {table} {set} {{ {}{data} }}\n", key.join(" . "))
    }
}
