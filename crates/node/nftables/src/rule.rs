//! Rules: statements that are evaluated in order, until one does not match or gives a verdict.

use super::field::{Constant, Field};
use super::joined;
use crate::Family;
use std::fmt;
use std::net::IpAddr;

/// A rule.
pub type Rule = Vec<Statement>;

/// What happens to a packet next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It leaves this base chain.
    Accept,
    /// It is discarded.
    Drop,
    /// It continues in the calling chain.
    Return,
    /// It enters a chain, and returns from it.
    Jump(String),
    /// It enters a chain, and does not return.
    Goto(String),
}

/// Whether a match is negated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relation {
    /// The packet has the value.
    Is = 0,
    /// It has another value.
    IsNot = 1,
}

/// The kernel module by which a rule queues packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueSupport {
    /// `nft_queue`.
    Native,
    /// iptables' target `NFQUEUE`, through `nft_compat`. Some kernels for virtual machines have only this one.
    Compat,
}

/// A match or an action. Sets and maps are named within the rule's table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Statement {
    /// Compares a field with a value or a range.
    Compare(Field, Relation, Constant),
    /// Matches if a field is less than a value.
    Below(Field, Constant),
    /// Compares a field with a list of addresses or ports, and ranges of them.
    AnyOf(Field, Relation, Vec<Constant>),
    /// Looks up a key in a set.
    Lookup(Vec<Field>, Relation, String),
    /// Applies the verdict that a map has for a key, if any.
    Dispatch(Vec<Field>, String),
    /// Matches a source address of this machine.
    FromLocal,
    /// Matches a destination address of this machine.
    ToLocal,
    /// Matches the first packet of a connection.
    IsNew,
    /// Matches later packets of a connection, and related ones such as ICMP errors.
    IsEstablished,
    /// Matches a packet that fits no tracked connection, and cannot begin one.
    IsInvalid,
    /// Matches a TCP segment without the flag SYN.
    LacksSyn,
    /// Matches a TCP segment with the flag FIN or RST.
    HasFinOrReset,
    /// Matches a connection whose destination was translated.
    IsDnat,
    /// Matches an ICMP redirect.
    IsRedirect(Family),
    /// Matches an IPv6 neighbour advertisement.
    IsNeighbourAdvert,
    /// Matches a frame that carries IP.
    CarriesIp(Family),
    /// Matches a frame that carries ARP.
    CarriesArp,
    /// Matches if the packet mark has one of these bits.
    Marked(u32),
    /// Matches if it has none of them.
    Unmarked(u32),
    /// Sets bits of the packet mark.
    SetMark(u32),
    /// Inverts bits of the packet mark.
    ToggleMark(u32),
    /// Stores a field as the packet's priority.
    SetPriority(Field),
    /// Translates the destination to the address and port that a map has for a key, if any.
    Dnat(Family, Vec<Field>, String),
    /// Adds an element to a map, or restarts its timeout.
    Update {
        /// The map.
        map: String,
        /// The element's key.
        key: Vec<Field>,
        /// The element's timeout.
        seconds: u32,
        /// The value of a new element.
        data: Vec<Field>,
    },
    /// Translates the source to the address of the outgoing link and a random port.
    Masquerade,
    /// Hands the packet, unchanged, to the transparent socket on this port of the incoming link's address. Only for the
    /// families `ip` and `ip6`, after a match on TCP or UDP.
    Tproxy(u16),
    /// Sends an unchanged copy of the packet to this next hop. Only for the families `ip` and `ip6`.
    Duplicate(IpAddr),
    /// Answers with an ICMP "port unreachable". Only for the families `ip` and `ip6`.
    Reject,
    /// Answers with a TCP reset.
    Reset,
    /// Keeps the packet in the queue with this number, until a process gives a verdict.
    Queue(u16, QueueSupport),
    /// Ends the rule.
    Verdict(Verdict),
    /// A comment on the rule, of at most 127 bytes.
    Comment(String),
}

impl Statement {
    /// Accepts the packet.
    pub const ACCEPT: Self = Self::Verdict(Verdict::Accept);
    /// Drops the packet.
    pub const DROP: Self = Self::Verdict(Verdict::Drop);
    /// Leaves the chain.
    pub const RETURN: Self = Self::Verdict(Verdict::Return);

    /// Calls a chain.
    #[must_use]
    pub fn jump(chain: &str) -> Self {
        Self::Verdict(Verdict::Jump(chain.to_owned()))
    }

    /// Continues in a chain.
    #[must_use]
    pub fn goto(chain: &str) -> Self {
        Self::Verdict(Verdict::Goto(chain.to_owned()))
    }

    /// Matches if a field has a value, or is in a range.
    #[must_use]
    pub fn is(field: Field, value: Constant) -> Self {
        Self::Compare(field, Relation::Is, value)
    }

    /// The opposite of [`is`](Self::is).
    #[must_use]
    pub fn is_not(field: Field, value: Constant) -> Self {
        Self::Compare(field, Relation::IsNot, value)
    }

    /// Matches if a set has a key.
    #[must_use]
    pub fn is_in(key: &[Field], set: &str) -> Self {
        Self::Lookup(key.to_vec(), Relation::Is, set.to_owned())
    }

    /// The opposite of [`is_in`](Self::is_in).
    #[must_use]
    pub fn is_not_in(key: &[Field], set: &str) -> Self {
        Self::Lookup(key.to_vec(), Relation::IsNot, set.to_owned())
    }
}

/// A rule in the syntax of `nft`.
#[must_use]
pub fn rule_text(rule: &[Statement]) -> String {
    joined(rule, " ").to_string()
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Accept => f.write_str("accept"),
            Self::Drop => f.write_str("drop"),
            Self::Return => f.write_str("return"),
            Self::Jump(chain) => write!(f, "jump {chain}"),
            Self::Goto(chain) => write!(f, "goto {chain}"),
        }
    }
}

impl fmt::Display for Relation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Is { " " } else { " != " })
    }
}

impl fmt::Display for Statement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let concat = |fields| joined::<Field>(fields, " . ");
        match self {
            Self::Compare(field, relation, value) => write!(f, "{field}{relation}{value}"),
            Self::Below(field, value) => write!(f, "{field} < {value}"),
            Self::AnyOf(field, relation, values) => {
                write!(f, "{field}{relation}{{ {} }}", joined(values, ", "))
            }
            Self::Lookup(key, relation, set) => write!(f, "{}{relation}@{set}", concat(key)),
            Self::Dispatch(key, map) => write!(f, "{} vmap @{map}", concat(key)),
            Self::FromLocal => f.write_str("fib saddr type local"),
            Self::ToLocal => f.write_str("fib daddr type local"),
            Self::IsNew => f.write_str("ct state new"),
            Self::IsEstablished => f.write_str("ct state established,related"),
            Self::IsInvalid => f.write_str("ct state invalid"),
            Self::LacksSyn => f.write_str("tcp flags & syn == 0"),
            Self::HasFinOrReset => f.write_str("tcp flags & (fin | rst) != 0"),
            Self::Duplicate(via) => write!(f, "dup to {via}"),
            Self::IsDnat => f.write_str("ct status dnat"),
            Self::IsRedirect(Family::V4) => f.write_str("icmp type redirect"),
            Self::IsRedirect(Family::V6) => f.write_str("icmpv6 type nd-redirect"),
            Self::IsNeighbourAdvert => f.write_str("icmpv6 type nd-neighbor-advert"),
            Self::CarriesIp(family) => write!(f, "ether type {}", family.word()),
            Self::CarriesArp => f.write_str("ether type arp"),
            Self::Marked(bits) => write!(f, "meta mark and {bits:#x} != 0"),
            Self::Unmarked(bits) => write!(f, "meta mark and {bits:#x} == 0"),
            Self::SetMark(bits) => write!(f, "meta mark set meta mark or {bits:#x}"),
            Self::ToggleMark(bits) => write!(f, "meta mark set meta mark xor {bits:#x}"),
            Self::SetPriority(field) => write!(f, "meta priority set {field}"),
            Self::Dnat(family, key, map) => write!(f, "dnat {} to {} map @{map}", family.word(), concat(key)),
            Self::Update { map, key, seconds, data } => {
                write!(f, "update @{map} {{ {} timeout {seconds}s : {} }}", concat(key), concat(data))
            }
            Self::Masquerade => f.write_str("masquerade fully-random"),
            Self::Tproxy(port) => write!(f, "tproxy to :{port}"),
            Self::Queue(number, _) => write!(f, "queue num {number}"),
            Self::Reject => f.write_str("reject"),
            Self::Reset => f.write_str("reject with tcp reset"),
            Self::Verdict(verdict) => write!(f, "{verdict}"),
            Self::Comment(text) => write!(f, "comment \"{text}\""),
        }
    }
}
