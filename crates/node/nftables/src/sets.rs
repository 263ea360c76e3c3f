//! Sets, maps and their elements, and their netlink attributes.
//!
//! The kernel knows only the sizes of keys and values. Their data types, and for `typeof` the expressions, are opaque
//! numbers and user data that `nft list` reads back. Their format is that of libnftnl and is stable across versions.

use super::field::{Constant, Field, REGISTER_BYTES};
use super::joined;
use super::rule::Verdict;
use crate::wire::{attribute, nested, number, text};
use crate::{Family, Protocol};
use std::fmt;

// linux/netfilter/nf_tables.h
const SET_FLAGS: u16 = 3;
const SET_KEY_TYPE: u16 = 4;
const SET_KEY_LEN: u16 = 5;
const SET_DATA_TYPE: u16 = 6;
const SET_DATA_LEN: u16 = 7;
const SET_DESC: u16 = 9;
const SET_USERDATA: u16 = 13;
const DESC_SIZE: u16 = 1;
const DESC_CONCAT: u16 = 2;
const FIELD_LEN: u16 = 1;
const FLAG_ANONYMOUS_CONSTANT: u32 = 0x3;
const FLAG_INTERVAL: u32 = 0x4;
const FLAG_MAP: u32 = 0x8;
const FLAG_TIMEOUT_DYNAMIC: u32 = 0x30;
const FLAG_CONCAT: u32 = 0x80;
const TYPE_VERDICT: u32 = 0xffff_ff00;
pub(super) const LIST_ITEM: u16 = 1;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const ELEMENT_FLAGS: u16 = 3;
const ELEMENT_USERDATA: u16 = 6;
const ELEMENT_KEY_END: u16 = 10;
const INTERVAL_END: u32 = 1;
pub(super) const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;

// libnftnl/udata.h
const USER_KEY_BYTE_ORDER: u8 = 0;
const USER_KEY_TYPEOF: u8 = 3;
const USER_DATA_TYPEOF: u8 = 4;
const USER_ELEMENT_FLAGS: u8 = 1;
const INTERVAL_OPEN: u32 = 1;
const BIG_ENDIAN: u32 = 2;

/// Bits of each part in the data type number of a concatenation.
const TYPE_BITS: u32 = 6;

/// A named set or map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Set {
    /// The name.
    pub name: String,
    /// Fields of the types that a key consists of.
    pub key: Vec<Field>,
    /// What keys map to.
    pub data: SetData,
    /// What the elements are.
    pub kind: SetKind,
}

/// What the keys of a [`Set`] map to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SetData {
    /// Nothing: it is a set.
    None,
    /// A chain to go to.
    Verdict,
    /// An address and a port. The protocol appears only in a `typeof` declaration.
    Endpoint(Family, Protocol),
}

/// What the elements of a [`Set`] are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetKind {
    /// Single keys.
    Plain,
    /// Concatenations that have a range.
    Ranges,
    /// Keys with a timeout that rules add, up to this many.
    Dynamic(u32),
}

/// An element of a set or map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Element {
    /// The parts of the key.
    pub key: Vec<Constant>,
    /// What it maps to. Ignored in a deletion.
    pub data: ElementData,
}

/// What an [`Element`] maps to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ElementData {
    /// Nothing.
    None,
    /// A chain to go to.
    Goto(String),
    /// An address and a port.
    Endpoint(std::net::SocketAddr),
}

impl Element {
    /// An element of a set.
    #[must_use]
    pub fn member(key: Vec<Constant>) -> Self {
        Self { key, data: ElementData::None }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>, has_data: bool) {
        nested(out, LIST_ITEM, |out| {
            nested(out, ELEMENT_KEY, |out| value(out, &self.key, false));
            if self.key.iter().any(Constant::is_range) {
                nested(out, ELEMENT_KEY_END, |out| value(out, &self.key, true));
            }
            match &self.data {
                ElementData::Goto(chain) if has_data => {
                    nested(out, ELEMENT_DATA, |out| verdict(out, &Verdict::Goto(chain.clone())));
                }
                ElementData::Endpoint(to) if has_data => nested(out, ELEMENT_DATA, |out| {
                    value(out, &[Constant::Address(to.ip()), Constant::Port(to.port())], false);
                }),
                _ => {}
            }
        });
    }

    pub(super) fn text(&self, has_data: bool) -> String {
        let key = joined(&self.key, " . ");
        match &self.data {
            ElementData::Goto(chain) if has_data => format!("{key} : goto {chain}"),
            ElementData::Endpoint(to) if has_data => format!("{key} : {} . {}", to.ip(), to.port()),
            _ => key.to_string(),
        }
    }
}

fn value(out: &mut Vec<u8>, parts: &[Constant], is_end: bool) {
    attribute(out, DATA_VALUE, |out| {
        for part in parts {
            part.write(out, is_end);
            if parts.len() > 1 {
                out.resize(out.len().next_multiple_of(REGISTER_BYTES), 0);
            }
        }
    });
}

pub(super) fn verdict(out: &mut Vec<u8>, verdict: &Verdict) {
    let (code, chain): (i32, _) = match verdict {
        Verdict::Drop => (0, None),
        Verdict::Accept => (1, None),
        Verdict::Jump(chain) => (-3, Some(chain)),
        Verdict::Goto(chain) => (-4, Some(chain)),
        Verdict::Return => (-5, None),
    };
    nested(out, DATA_VERDICT, |out| {
        number(out, VERDICT_CODE, code.cast_unsigned());
        chain.into_iter().for_each(|chain| text(out, VERDICT_CHAIN, chain));
    });
}

impl Set {
    /// A set of single keys.
    #[must_use]
    pub fn new(name: &str, key: &[Field]) -> Self {
        Self::map(name, key, SetData::None)
    }

    /// A map of single keys.
    #[must_use]
    pub fn map(name: &str, key: &[Field], data: SetData) -> Self {
        Self { name: name.to_owned(), key: key.to_vec(), data, kind: SetKind::Plain }
    }

    fn data_fields(&self) -> Option<[Field; 2]> {
        let SetData::Endpoint(family, protocol) = self.data else { return None };
        Some([Field::Destination(family), Field::Port(protocol)])
    }

    /// Whether it is declared by expressions. A slot has no data type that `nft` can name.
    fn is_typeof(&self) -> bool {
        matches!(self.kind, SetKind::Dynamic(_))
            || self.key.iter().any(|field| matches!(field, Field::Random { .. } | Field::Priority))
    }

    /// Writes all attributes but the names and the ID.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let flags = match self.kind {
            SetKind::Plain => 0,
            SetKind::Ranges => FLAG_INTERVAL | FLAG_CONCAT,
            SetKind::Dynamic(_) => FLAG_TIMEOUT_DYNAMIC,
        };
        number(out, SET_FLAGS, flags | if self.data == SetData::None { 0 } else { FLAG_MAP });
        layout(out, (SET_KEY_TYPE, SET_KEY_LEN), &self.key);
        match self.data_fields() {
            Some(fields) => layout(out, (SET_DATA_TYPE, SET_DATA_LEN), &fields),
            None if self.data == SetData::Verdict => number(out, SET_DATA_TYPE, TYPE_VERDICT),
            None => {}
        }
        match self.kind {
            SetKind::Plain => {}
            SetKind::Dynamic(size) => nested(out, SET_DESC, |out| number(out, DESC_SIZE, size)),
            SetKind::Ranges => nested(out, SET_DESC, |out| {
                nested(out, DESC_CONCAT, |out| {
                    for field in &self.key {
                        nested(out, LIST_ITEM, |out| number(out, FIELD_LEN, field.data_type().bytes as u32));
                    }
                });
            }),
        }
        attribute(out, SET_USERDATA, |out| {
            user_number(out, USER_KEY_BYTE_ORDER, if self.key.len() == 1 { BIG_ENDIAN } else { 0 });
            if self.is_typeof() {
                user_data(out, USER_KEY_TYPEOF, |out| concatenation(out, &self.key));
                if let Some(fields) = self.data_fields() {
                    user_data(out, USER_DATA_TYPEOF, |out| concatenation(out, &fields));
                }
            }
        });
    }
}

impl fmt::Display for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let declare = |fields: &[Field]| {
            let part = |field: &Field| match self.is_typeof() {
                true => field.to_string(),
                false => field.data_type().name.to_owned(),
            };
            fields.iter().map(part).collect::<Vec<_>>().join(" . ")
        };
        let keyword = if self.is_typeof() { "typeof" } else { "type" };
        write!(f, "{} {{ {keyword} {}", self.name, declare(&self.key))?;
        match self.data_fields() {
            Some(fields) => write!(f, " : {}", declare(&fields))?,
            None if self.data == SetData::Verdict => f.write_str(" : verdict")?,
            None => {}
        }
        match self.kind {
            SetKind::Plain => f.write_str(" ; }"),
            SetKind::Ranges => f.write_str(" ; flags interval ; }"),
            SetKind::Dynamic(size) => write!(f, " ; flags dynamic,timeout ; size {size} ; }}"),
        }
    }
}

/// Writes the data type and the size of a key or value.
fn layout(out: &mut Vec<u8>, (type_attribute, size_attribute): (u16, u16), fields: &[Field]) {
    number(out, type_attribute, fields.iter().fold(0, |all, one| all << TYPE_BITS | one.data_type().number));
    let bytes = match fields {
        [field] => field.data_type().bytes,
        _ => fields.iter().map(|field| field.padded_bytes()).sum(),
    };
    number(out, size_attribute, bytes as u32);
}

/// Writes an item of user data: a type, a length and a value, without padding.
pub(super) fn user_data(out: &mut Vec<u8>, kind: u8, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend([kind, 0]);
    let start = out.len();
    write(out);
    out[start - 1] = u8::try_from(out.len() - start).expect("user data under 256 bytes");
}

fn user_number(out: &mut Vec<u8>, kind: u8, value: u32) {
    user_data(out, kind, |out| out.extend(value.to_ne_bytes()));
}

/// Describes the expressions of a `typeof`. Each has the number of its kind in `nft`, and that kind's parameters.
fn concatenation(out: &mut Vec<u8>, fields: &[Field]) {
    const PAYLOAD: u32 = 7;
    const META: u32 = 9;
    const CONCATENATION: u32 = 13;
    const NUMGEN: u32 = 23;
    user_number(out, 0, CONCATENATION);
    user_data(out, 1, |out| {
        for (position, field) in (0..).zip(fields) {
            // A payload is the number of a header and that of its field.
            let (kind, parameters): (u32, &[u32]) = match *field {
                Field::Source(Family::V4) => (PAYLOAD, &[12, 11]),
                Field::Destination(Family::V4) => (PAYLOAD, &[12, 12]),
                Field::Source(Family::V6) => (PAYLOAD, &[13, 8]),
                Field::Destination(Family::V6) => (PAYLOAD, &[13, 9]),
                Field::Port(Protocol::Udp) => (PAYLOAD, &[6, 2]),
                Field::Port(Protocol::Tcp) => (PAYLOAD, &[8, 2]),
                Field::Port(Protocol::Sctp) => (PAYLOAD, &[10, 2]),
                Field::Priority => (META, &[2]),
                Field::Random { count, first } => (NUMGEN, &[1, count, first]),
                other => unreachable!("no map is declared with typeof {other}"),
            };
            user_data(out, position, |out| {
                user_number(out, 0, kind);
                user_data(out, 1, |out| {
                    (0..).zip(parameters).for_each(|(at, one)| user_number(out, at, *one))
                });
            });
        }
    });
}

/// The anonymous set behind a list in a rule.
pub(super) struct AnonymousSet {
    field: Field,
    is_interval: bool,
    /// The size hint, from which the kernel chooses a data structure.
    size: usize,
    pub(super) elements: Vec<Boundary>,
}

/// An element of an [`AnonymousSet`]. An interval is two: its first value, and the value after its last.
pub(super) enum Boundary {
    Start(u128),
    /// The start of an interval that includes the highest value.
    OpenStart(u128),
    End(u128),
}

impl AnonymousSet {
    pub(super) fn new(field: Field, values: &[Constant]) -> Self {
        let bound = |value: &Constant, is_end| {
            value.bytes(is_end).into_iter().fold(0, |all, byte| all << 8 | u128::from(byte))
        };
        let mut ranges: Vec<_> = values.iter().map(|one| (bound(one, false), bound(one, true))).collect();
        ranges.sort_unstable();
        if !values.iter().any(Constant::is_range) {
            let elements = ranges.iter().map(|(value, _)| Boundary::Start(*value)).collect();
            return Self { field, is_interval: false, size: ranges.len(), elements };
        }
        // The kernel rejects intervals that overlap.
        ranges.dedup_by(|next, before| {
            let is_joined = next.0 <= before.1.saturating_add(1);
            if is_joined {
                before.1 = before.1.max(next.1);
            }
            is_joined
        });
        let highest = u128::MAX >> (128 - 8 * field.data_type().bytes);
        let mut elements = Vec::from_iter((ranges[0].0 > 0).then_some(Boundary::End(0)));
        for &(first, last) in &ranges {
            if last == highest {
                elements.push(Boundary::OpenStart(first));
            } else {
                elements.extend([Boundary::Start(first), Boundary::End(last + 1)]);
            }
        }
        Self { field, is_interval: true, size: 2 * ranges.len() + 1, elements }
    }

    /// Writes all attributes but the names and the ID.
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        number(out, SET_FLAGS, FLAG_ANONYMOUS_CONSTANT | if self.is_interval { FLAG_INTERVAL } else { 0 });
        layout(out, (SET_KEY_TYPE, SET_KEY_LEN), &[self.field]);
        nested(out, SET_DESC, |out| number(out, DESC_SIZE, self.size as u32));
        attribute(out, SET_USERDATA, |out| user_number(out, USER_KEY_BYTE_ORDER, BIG_ENDIAN));
    }

    pub(super) fn write_element(&self, out: &mut Vec<u8>, element: &Boundary) {
        let (Boundary::Start(key) | Boundary::OpenStart(key) | Boundary::End(key)) = element;
        let key = &key.to_be_bytes()[16 - self.field.data_type().bytes..];
        nested(out, LIST_ITEM, |out| {
            nested(out, ELEMENT_KEY, |out| attribute(out, DATA_VALUE, |out| out.extend(key)));
            match element {
                Boundary::Start(_) => {}
                Boundary::OpenStart(_) => {
                    attribute(out, ELEMENT_USERDATA, |out| {
                        user_number(out, USER_ELEMENT_FLAGS, INTERVAL_OPEN)
                    });
                }
                Boundary::End(_) => number(out, ELEMENT_FLAGS, INTERVAL_END),
            }
        });
    }
}
