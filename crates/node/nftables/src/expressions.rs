//! Compiles a rule into the kernel's expressions, the same that `nft` generates.
//!
//! A field of a header implies a match on that header's protocol, unless the table's family or an earlier statement
//! ensures it. `nft list` relies on these matches to name the field.

use super::field::{Constant, Field, REGISTER_BYTES};
use super::rule::{QueueSupport, Relation, Statement};
use super::script::TableFamily;
use super::sets::{self, DATA_VALUE, LIST_ITEM};
use crate::wire::{attribute, nested, number, text};
use crate::{Family, Protocol};

// linux/netfilter/nf_tables.h. Each expression numbers its attributes; the functions below name them.
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
const VERDICT_REGISTER: u32 = 0;
const FIRST_REGISTER: u32 = 8;
const REGISTERS: u32 = 16;
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
const LESS: u32 = 2;
const AT_MOST: u32 = 3;
const AT_LEAST: u32 = 5;
const LINK_HEADER: u32 = 0;
const NETWORK_HEADER: u32 = 1;
const TRANSPORT_HEADER: u32 = 2;
const META_PROTOCOL: u32 = 1;
const META_PRIORITY: u32 = 2;
const META_MARK: u32 = 3;
const META_IIFNAME: u32 = 6;
const META_OIFNAME: u32 = 7;
const META_NFPROTO: u32 = 15;
const META_L4PROTO: u32 = 16;
const CT_STATE: u32 = 0;
const CT_STATUS: u32 = 2;
const CT_PROTO_SRC: u32 = 11;
const CT_PROTO_DST: u32 = 12;
const CT_SRC_IP: u32 = 19;
const CT_DST_IP: u32 = 20;
const CT_SRC_IP6: u32 = 21;
const CT_DST_IP6: u32 = 22;
const STATE_INVALID: u32 = 0x1;
const STATE_ESTABLISHED_RELATED: u32 = 0x6;
const STATE_NEW: u32 = 0x8;
const STATUS_DNAT: u32 = 0x20;
const FIB_SOURCE: u32 = 1;
const FIB_DESTINATION: u32 = 2;
const FIB_ADDRESS_TYPE: u32 = 3;
const ROUTE_LOCAL: u32 = 2;
const NUMGEN_RANDOM: u32 = 1;
const DYNSET_UPDATE: u32 = 1;
const NAT_DESTINATION: u32 = 1;
const NAT_FULLY_RANDOM: u32 = 0x10;
const REJECT_ICMP: u32 = 0;
const REJECT_TCP_RESET: u32 = 1;

const ETHER_ARP: u16 = 0x0806;
const TCP_FLAGS: (u32, u32, u32) = (TRANSPORT_HEADER, 13, 1);
const TCP_SYN: u8 = 0x02;
const TCP_FIN_RST: u8 = 0x05;

/// The name of an anonymous set, which the kernel completes.
pub(super) const ANONYMOUS_SET: &str = "__set%d";

/// Writes the expressions of a rule. Its lists are the anonymous sets with the IDs from `first_set_id` on.
pub(super) fn write(out: &mut Vec<u8>, family: TableFamily, rule: &[Statement], first_set_id: u32) {
    let mut compiler = Compiler { out, family, network: None, transport: None, set_id: first_set_id };
    rule.iter().for_each(|statement| compiler.statement(statement));
}

struct Compiler<'a> {
    out: &'a mut Vec<u8>,
    family: TableFamily,
    /// The EtherType that the rule has matched so far.
    network: Option<u16>,
    /// The transport protocol that the rule has matched so far.
    transport: Option<u8>,
    set_id: u32,
}

fn ether_type(family: Family) -> u16 {
    if family == Family::V4 { 0x0800 } else { 0x86dd }
}

fn registers(fields: &[Field]) -> u32 {
    fields.iter().map(|field| (field.padded_bytes() / REGISTER_BYTES) as u32).sum()
}

/// The header, offset and length of a field that is read from the packet itself.
fn location(field: Field) -> Option<(u32, u32, u32)> {
    let (header, offset) = match field {
        Field::Source(Family::V4) => (NETWORK_HEADER, 12),
        Field::Destination(Family::V4) => (NETWORK_HEADER, 16),
        Field::NextHeader(Family::V4) => (NETWORK_HEADER, 9),
        Field::Source(Family::V6) => (NETWORK_HEADER, 8),
        Field::Destination(Family::V6) => (NETWORK_HEADER, 24),
        Field::NextHeader(Family::V6) => (NETWORK_HEADER, 6),
        Field::ArpSender => (NETWORK_HEADER, 14),
        Field::Port(_) | Field::AnyPort => (TRANSPORT_HEADER, 2),
        Field::DestinationMac => (LINK_HEADER, 0),
        _ => return None,
    };
    Some((header, offset, field.data_type().bytes as u32))
}

fn data(out: &mut Vec<u8>, kind: u16, value: &[u8]) {
    nested(out, kind, |out| attribute(out, DATA_VALUE, |out| out.extend(value)));
}

impl Compiler<'_> {
    fn statement(&mut self, statement: &Statement) {
        match statement {
            Statement::Compare(field, relation, value) => self.compare_field(*field, *relation, value),
            Statement::Below(field, value) => {
                self.load_all(&[*field], FIRST_REGISTER);
                self.compare(LESS, &value.bytes(false));
            }
            Statement::AnyOf(field, relation, values) => match &values[..] {
                [value] => self.compare_field(*field, *relation, value),
                _ => {
                    let id = self.set_id;
                    self.set_id += 1;
                    self.lookup(&[*field], ANONYMOUS_SET, &[(4, id), (5, *relation as u32)]);
                }
            },
            Statement::Lookup(key, relation, set) => self.lookup(key, set, &[(5, *relation as u32)]),
            Statement::Dispatch(key, map) => self.lookup(key, map, &[(3, VERDICT_REGISTER)]),
            Statement::FromLocal => self.is_local(FIB_SOURCE),
            Statement::ToLocal => self.is_local(FIB_DESTINATION),
            Statement::IsNew => self.has_bits("ct", CT_STATE, STATE_NEW, NOT_EQUAL),
            Statement::IsEstablished => self.has_bits("ct", CT_STATE, STATE_ESTABLISHED_RELATED, NOT_EQUAL),
            Statement::IsInvalid => self.has_bits("ct", CT_STATE, STATE_INVALID, NOT_EQUAL),
            Statement::LacksSyn => self.has_tcp_flags(TCP_SYN, EQUAL),
            Statement::HasFinOrReset => self.has_tcp_flags(TCP_FIN_RST, NOT_EQUAL),
            Statement::Duplicate(via) => {
                let via = Constant::Address(*via).bytes(false);
                self.expression("immediate", &[(1, FIRST_REGISTER)], &|out| data(out, 2, &via));
                self.simple("dup", &[(1, FIRST_REGISTER)]);
            }
            Statement::IsDnat => self.has_bits("ct", CT_STATUS, STATUS_DNAT, NOT_EQUAL),
            Statement::IsRedirect(Family::V4) => self.is_icmp(Family::V4, 5),
            Statement::IsRedirect(Family::V6) => self.is_icmp(Family::V6, 137),
            Statement::IsNeighbourAdvert => self.is_icmp(Family::V6, 136),
            Statement::CarriesIp(family) => self.carries(ether_type(*family)),
            Statement::CarriesArp => self.carries(ETHER_ARP),
            Statement::Marked(bits) => self.has_bits("meta", META_MARK, *bits, NOT_EQUAL),
            Statement::Unmarked(bits) => self.has_bits("meta", META_MARK, *bits, EQUAL),
            Statement::SetMark(bits) => self.change_mark(!bits, *bits),
            Statement::ToggleMark(bits) => self.change_mark(u32::MAX, *bits),
            Statement::SetPriority(field) => {
                self.load_all(&[*field], FIRST_REGISTER);
                self.set_meta(META_PRIORITY);
            }
            Statement::Dnat(family, key, map) => self.dnat(*family, key, map),
            Statement::Update { map, key, seconds, data } => self.update(map, key, *seconds, data),
            Statement::Masquerade => self.simple("masq", &[(1, NAT_FULLY_RANDOM)]),
            Statement::Tproxy(port) => {
                self.expression("immediate", &[(1, FIRST_REGISTER)], &|out| {
                    data(out, 2, &port.to_be_bytes())
                });
                self.simple("tproxy", &[(1, self.family as u32), (3, FIRST_REGISTER)]);
            }
            Statement::Reject => {
                self.reject(REJECT_ICMP, if self.family == TableFamily::Ip6 { 4 } else { 3 })
            }
            Statement::Queue(queue, support) => self.queue(*queue, *support),
            Statement::Reset => self.reject(REJECT_TCP_RESET, 0),
            Statement::Verdict(verdict) => self.expression("immediate", &[(1, VERDICT_REGISTER)], &|out| {
                nested(out, 2, |out| sets::verdict(out, verdict));
            }),
            Statement::Comment(_) => {}
        }
    }

    /// Writes an expression with attributes that are numbers, and those that `more` writes.
    fn expression(&mut self, name: &str, numbers: &[(u16, u32)], more: &dyn Fn(&mut Vec<u8>)) {
        nested(self.out, LIST_ITEM, |out| {
            text(out, EXPRESSION_NAME, name);
            nested(out, EXPRESSION_DATA, |out| {
                numbers.iter().for_each(|(kind, value)| number(out, *kind, *value));
                more(out);
            });
        });
    }

    fn simple(&mut self, name: &str, numbers: &[(u16, u32)]) {
        self.expression(name, numbers, &|_| {});
    }

    fn payload(&mut self, register: u32, (header, offset, length): (u32, u32, u32)) {
        self.simple("payload", &[(1, register), (2, header), (3, offset), (4, length)]);
    }

    fn meta(&mut self, register: u32, key: u32) {
        self.simple("meta", &[(1, register), (2, key)]);
    }

    fn set_meta(&mut self, key: u32) {
        self.simple("meta", &[(2, key), (3, FIRST_REGISTER)]);
    }

    /// Loads a field of the connection's original direction.
    fn original(&mut self, register: u32, key: u32) {
        self.expression("ct", &[(1, register), (2, key)], &|out| attribute(out, 3, |out| out.push(0)));
    }

    fn compare(&mut self, operator: u32, value: &[u8]) {
        self.expression("cmp", &[(1, FIRST_REGISTER), (2, operator)], &|out| data(out, 3, value));
    }

    fn bitwise(&mut self, mask: &[u8], xor: &[u8]) {
        let numbers = [(1, FIRST_REGISTER), (2, FIRST_REGISTER), (3, mask.len() as u32)];
        self.expression("bitwise", &numbers, &|out| {
            data(out, 4, mask);
            data(out, 5, xor);
        });
    }

    fn reject(&mut self, kind: u32, code: u8) {
        self.expression("reject", &[(1, kind)], &|out| attribute(out, 2, |out| out.push(code)));
    }

    /// Both forms have the first queue, the number of queues, and flags.
    fn queue(&mut self, queue: u16, support: QueueSupport) {
        const NFQUEUE_REVISION: u32 = 3;
        match support {
            QueueSupport::Native => self.expression("queue", &[], &|out| {
                for (kind, value) in [(1, queue), (2, 1), (3, 0)] {
                    attribute(out, kind, |out| out.extend(value.to_be_bytes()));
                }
            }),
            QueueSupport::Compat => self.expression("target", &[(2, NFQUEUE_REVISION)], &|out| {
                text(out, 1, "NFQUEUE");
                attribute(out, 3, |out| out.extend([queue, 1, 0, 0].into_iter().flat_map(u16::to_ne_bytes)));
            }),
        }
    }

    fn carries(&mut self, ether_type: u16) {
        self.payload(FIRST_REGISTER, (LINK_HEADER, 12, 2));
        self.compare(EQUAL, &ether_type.to_be_bytes());
        self.network = Some(ether_type);
    }

    fn require_ip(&mut self, family: Family) {
        if self.network.replace(ether_type(family)) == Some(ether_type(family)) {
            return;
        }
        match self.family {
            TableFamily::Ip | TableFamily::Ip6 => {}
            TableFamily::Inet => {
                self.meta(FIRST_REGISTER, META_NFPROTO);
                self.compare(EQUAL, &[TableFamily::from(family) as u8]);
            }
            TableFamily::Bridge => {
                self.meta(FIRST_REGISTER, META_PROTOCOL);
                self.compare(EQUAL, &ether_type(family).to_be_bytes());
            }
        }
    }

    fn require_transport(&mut self, protocol: u8) {
        if self.transport.replace(protocol) != Some(protocol) {
            self.meta(FIRST_REGISTER, META_L4PROTO);
            self.compare(EQUAL, &[protocol]);
        }
    }

    /// Writes the matches that these fields imply. They overwrite the first register.
    fn require(&mut self, fields: &[Field]) {
        for field in fields {
            match *field {
                Field::Source(family) | Field::Destination(family) | Field::NextHeader(family) => {
                    self.require_ip(family);
                }
                Field::Port(protocol) => self.require_transport(protocol.number()),
                Field::ArpSender if self.network != Some(ETHER_ARP) => self.carries(ETHER_ARP),
                _ => {}
            }
        }
    }

    /// Loads fields into consecutive registers.
    fn load_all(&mut self, fields: &[Field], mut register: u32) {
        self.require(fields);
        for &field in fields {
            match field {
                Field::Protocol => self.meta(register, META_L4PROTO),
                Field::InputLink => self.meta(register, META_IIFNAME),
                Field::OutputLink => self.meta(register, META_OIFNAME),
                Field::Priority => self.meta(register, META_PRIORITY),
                Field::OriginalSource(Family::V4) => self.original(register, CT_SRC_IP),
                Field::OriginalSource(Family::V6) => self.original(register, CT_SRC_IP6),
                Field::OriginalDestination(Family::V4) => self.original(register, CT_DST_IP),
                Field::OriginalDestination(Family::V6) => self.original(register, CT_DST_IP6),
                Field::OriginalSourcePort => self.original(register, CT_PROTO_SRC),
                Field::OriginalPort => self.original(register, CT_PROTO_DST),
                Field::Random { count, first } => {
                    self.simple("numgen", &[(1, register), (2, count), (3, NUMGEN_RANDOM), (4, first)]);
                }
                _ => self.payload(register, location(field).expect("all other fields are in the packet")),
            }
            register += registers(&[field]);
        }
    }

    fn compare_field(&mut self, field: Field, relation: Relation, value: &Constant) {
        let operator = if relation == Relation::Is { EQUAL } else { NOT_EQUAL };
        let mut bytes = value.bytes(false);
        let prefix_bits = match value {
            Constant::Cidr(range) => Some(usize::from(range.prefix_len())),
            Constant::Link(name) => name.strip_suffix('*').map(|prefix| prefix.len() * 8),
            _ => None,
        };
        // A prefix of whole bytes needs no mask.
        let is_masked = prefix_bits.is_some_and(|bits| bits == 0 || bits % 8 != 0);
        if let Some(bits) = prefix_bits.filter(|_| !is_masked) {
            bytes.truncate(bits / 8);
        }
        self.require(&[field]);
        match location(field) {
            Some((header, offset, _)) => self.payload(FIRST_REGISTER, (header, offset, bytes.len() as u32)),
            None => self.load_all(&[field], FIRST_REGISTER),
        }
        if let Some(bits) = prefix_bits.filter(|_| is_masked) {
            let mask = !(u128::MAX >> bits);
            let length = bytes.len();
            self.bitwise(&mask.to_be_bytes()[..length], &[0; 16][..length]);
            bytes.iter_mut().zip(mask.to_be_bytes()).for_each(|(byte, mask)| *byte &= mask);
        }
        match (value, relation) {
            (Constant::Ports(..), Relation::Is) => {
                self.compare(AT_LEAST, &bytes);
                self.compare(AT_MOST, &value.bytes(true));
            }
            (Constant::Ports(..), Relation::IsNot) => {
                self.expression("range", &[(1, FIRST_REGISTER), (2, NOT_EQUAL)], &|out| {
                    data(out, 3, &bytes);
                    data(out, 4, &value.bytes(true));
                });
            }
            _ => self.compare(operator, &bytes),
        }
        if let (Constant::Protocol(protocol), Relation::Is) = (value, relation) {
            self.transport = Some(*protocol);
        }
    }

    /// `more` may have the register for a map's value (3), the ID of an anonymous set (4), and 1 to negate (5).
    fn lookup(&mut self, key: &[Field], set: &str, more: &[(u16, u32)]) {
        self.load_all(key, FIRST_REGISTER);
        self.expression("lookup", more, &|out| {
            text(out, 1, set);
            number(out, 2, FIRST_REGISTER);
        });
    }

    fn is_local(&mut self, address: u32) {
        self.simple("fib", &[(1, FIRST_REGISTER), (2, FIB_ADDRESS_TYPE), (3, address)]);
        self.compare(EQUAL, &ROUTE_LOCAL.to_ne_bytes());
    }

    /// Compares some bits of a `ct` or `meta` key with zero.
    fn has_bits(&mut self, expression: &str, key: u32, bits: u32, operator: u32) {
        self.simple(expression, &[(1, FIRST_REGISTER), (2, key)]);
        self.bitwise(&bits.to_ne_bytes(), &[0; 4]);
        self.compare(operator, &[0; 4]);
    }

    fn is_icmp(&mut self, family: Family, icmp_type: u8) {
        if self.family == TableFamily::Bridge && self.network != Some(ether_type(family)) {
            self.carries(ether_type(family));
        }
        self.require_ip(family);
        self.require_transport(if family == Family::V4 { 1 } else { 58 });
        self.payload(FIRST_REGISTER, (TRANSPORT_HEADER, 0, 1));
        self.compare(EQUAL, &[icmp_type]);
    }

    fn has_tcp_flags(&mut self, flags: u8, operator: u32) {
        self.require_transport(Protocol::Tcp.number());
        self.payload(FIRST_REGISTER, TCP_FLAGS);
        self.bitwise(&[flags], &[0]);
        self.compare(operator, &[0]);
    }

    fn change_mark(&mut self, mask: u32, xor: u32) {
        self.meta(FIRST_REGISTER, META_MARK);
        self.bitwise(&mask.to_ne_bytes(), &xor.to_ne_bytes());
        self.set_meta(META_MARK);
    }

    fn dnat(&mut self, family: Family, key: &[Field], map: &str) {
        self.lookup(key, map, &[(3, FIRST_REGISTER)]);
        let port = FIRST_REGISTER + registers(&[Field::Destination(family)]);
        let family = TableFamily::from(family) as u32;
        self.simple("nat", &[(1, NAT_DESTINATION), (2, family), (3, FIRST_REGISTER), (5, port)]);
    }

    fn update(&mut self, map: &str, key: &[Field], seconds: u32, data: &[Field]) {
        // `nft` starts the value at a multiple of four registers, which leaves no room for an IPv6 key and value.
        let aligned = registers(key).next_multiple_of(4);
        let value =
            FIRST_REGISTER + if aligned + registers(data) <= REGISTERS { aligned } else { registers(key) };
        self.require(data);
        self.load_all(key, FIRST_REGISTER);
        self.load_all(data, value);
        self.expression("dynset", &[(3, DYNSET_UPDATE), (4, FIRST_REGISTER), (5, value)], &|out| {
            text(out, 1, map);
            attribute(out, 6, |out| out.extend((u64::from(seconds) * 1_000).to_be_bytes()));
        });
    }
}
