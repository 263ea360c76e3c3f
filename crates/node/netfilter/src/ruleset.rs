//! Reads the structure of the nftables ruleset over netlink: tables, chains, and the verdict of each rule.
//!
//! Unlike `nft list`, this starts no process, skips set elements, and reads what any version of `nft` or iptables-nft
//! wrote.

use crate::netlink::{Channel, NetlinkError};
use isopod_nftables::wire::{self, DUMP, Message};
use std::net::IpAddr;

pub use isopod_nftables::TableFamily as Family;

// linux/netfilter/nf_tables.h
pub(crate) const GET_TABLE: u16 = 10 << 8 | 1;
pub(crate) const GET_CHAIN: u16 = 10 << 8 | 4;
pub(crate) const GET_RULE: u16 = 10 << 8 | 7;
/// The table's name, in messages about tables, chains and rules.
pub(crate) const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const TABLE_HANDLE: u16 = 4;
const TABLE_IS_OWNED: u32 = 2;
pub(crate) const CHAIN_NAME: u16 = 3;
pub(crate) const CHAIN_HOOK: u16 = 4;
pub(crate) const CHAIN_POLICY: u16 = 5;
const CHAIN_USES: u16 = 6;
pub(crate) const CHAIN_TYPE: u16 = 7;
pub(crate) const HOOK_NUMBER: u16 = 1;
pub(crate) const RULE_CHAIN: u16 = 2;
const RULE_HANDLE: u16 = 3;
pub(crate) const RULE_EXPRESSIONS: u16 = 4;
const RULE_USERDATA: u16 = 7;
pub(crate) const EXPRESSION_NAME: u16 = 1;
pub(crate) const EXPRESSION_DATA: u16 = 2;
const IMMEDIATE_VERDICT: [u16; 2] = [2, 2];
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;
const EXTENSION_NAME: u16 = 1;
const EXTENSION_INFO: u16 = 3;
const META_KEY: u16 = 2;
/// The names of the incoming and the outgoing interface.
const META_INTERFACES: [u32; 2] = [6, 7];
/// The IP family, the transport protocol and the packet type.
const META_PROTOCOLS: [u32; 3] = [15, 16, 19];
const COMPARE_OPERATOR: u16 = 2;
const COMPARE_VALUE: [u16; 2] = [3, 1];
const BITWISE_MASK: [u16; 2] = [4, 1];
const EQUAL: u32 = 0;
const LOOKUP_DESTINATION: u16 = 3;
const VERDICT_REGISTER: u32 = 0;
const DROP: u32 = 0;

fn family(message: &Message<'_>) -> Option<Family> {
    let number = *message.body.first()?;
    [Family::Inet, Family::Ip, Family::Bridge, Family::Ip6].into_iter().find(|family| *family as u8 == number)
}

/// A table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    /// The address family.
    pub family: Family,
    /// The name.
    pub name: String,
    /// Changes when the table is deleted and created again.
    pub handle: u64,
    /// Whether only the process that created it may change it.
    pub is_owned: bool,
    /// The chains.
    pub chains: Vec<Chain>,
}

/// Where a base chain sees packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hook {
    /// It filters packets for this machine.
    Input,
    /// It filters packets that this machine routes.
    Forward,
    /// It filters packets from this machine.
    Output,
    /// Another hook, or a chain that is not of the type `filter`.
    Other,
}

/// A chain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Chain {
    /// The name.
    pub name: String,
    /// `None` unless it is a base chain.
    pub hook: Option<Hook>,
    /// Whether its policy is to drop.
    pub has_drop_policy: bool,
    /// Whether it has a rule or is the target of one.
    pub is_used: bool,
    /// Empty until [`read_rules`] is called.
    pub rules: Vec<Rule>,
}

/// Which packets a rule matches, from most to fewest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// All packets.
    #[default]
    Always,
    /// All packets of a protocol, or all up to a rate.
    Protocol,
    /// Those of an interface.
    Interface,
    /// Anything more specific.
    Specific,
}

/// What a rule does with the packets that it matches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Verdict {
    /// No verdict: it counts or logs.
    #[default]
    Continue,
    /// A verdict map, a queue or an extension decides.
    Unknown,
    /// Accepts them.
    Accept,
    /// Drops or rejects them.
    Deny,
    /// Leaves the chain.
    Return,
    /// Calls a chain.
    Jump(String),
    /// Continues in a chain without returning.
    Goto(String),
}

/// A rule.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    /// Identifies it within its table.
    pub handle: u64,
    /// Which packets it matches.
    pub condition: Condition,
    /// What it does with them.
    pub verdict: Verdict,
    /// Often empty.
    pub comment: String,
    /// The names of links, or their prefixes, that it matches.
    pub links: Vec<String>,
    /// The source and destination CIDRs that it matches, each an address and a prefix length.
    pub cidrs: Vec<(IpAddr, u32)>,
    /// Whether it has an extension of iptables, which only iptables writes.
    pub has_extension: bool,
}

/// Lists the tables with their chains, without rules.
pub fn tables(channel: &mut Channel) -> Result<Vec<Table>, NetlinkError> {
    let mut tables = channel.list(&dump(GET_TABLE, None), |message| {
        let attributes = message.attributes();
        family(&message).map(|family| Table {
            family,
            name: text(attributes, TABLE_NAME),
            handle: handle(attributes, TABLE_HANDLE),
            is_owned: number(attributes, TABLE_FLAGS).is_some_and(|flags| flags & TABLE_IS_OWNED != 0),
            chains: Vec::new(),
        })
    })?;
    let chains = channel.list(&dump(GET_CHAIN, None), |message| {
        Some((family(&message), text(message.attributes(), TABLE_NAME), chain(message.attributes())))
    })?;
    for (family, name, chain) in chains {
        if let Some(table) = tables.iter_mut().find(|t| Some(t.family) == family && t.name == name) {
            table.chains.push(chain);
        }
    }
    Ok(tables)
}

/// Adds their rules to the chains of a table.
pub fn read_rules(channel: &mut Channel, table: &mut Table) -> Result<(), NetlinkError> {
    let rules = channel.list(&dump(GET_RULE, Some(table)), |message| {
        Some((text(message.attributes(), RULE_CHAIN), rule(message.attributes())))
    })?;
    // The kernel lists chain by chain, so most rules need no search.
    let mut at = 0;
    for (name, rule) in rules {
        if table.chains.get(at).is_none_or(|chain| chain.name != name) {
            let Some(found) = table.chains.iter().position(|chain| chain.name == name) else { continue };
            at = found;
        }
        table.chains[at].rules.push(rule);
    }
    Ok(())
}

pub(crate) fn dump(kind: u16, table: Option<&Table>) -> Vec<u8> {
    let mut out = Vec::new();
    wire::message(&mut out, (kind, DUMP, 0), (table.map_or(0, |table| table.family as u8), 0), |out| {
        if let Some(table) = table {
            wire::attribute(out, TABLE_NAME, |out| out.extend(table.name.bytes().chain([0])));
        }
    });
    out
}

fn chain(attributes: &[u8]) -> Chain {
    let is_filter = text(attributes, CHAIN_TYPE) == "filter";
    Chain {
        name: text(attributes, CHAIN_NAME),
        hook: wire::find(attributes, CHAIN_HOOK).map(|hook| match number(hook, HOOK_NUMBER) {
            Some(1) if is_filter => Hook::Input,
            Some(2) if is_filter => Hook::Forward,
            Some(3) if is_filter => Hook::Output,
            _ => Hook::Other,
        }),
        has_drop_policy: number(attributes, CHAIN_POLICY) == Some(DROP),
        is_used: number(attributes, CHAIN_USES) != Some(0),
        rules: Vec::new(),
    }
}

fn rule(attributes: &[u8]) -> Rule {
    let mut rule = Rule { handle: handle(attributes, RULE_HANDLE), ..Rule::default() };
    // User data is a list of type, length and value, in which a comment has the type 0 and comes first.
    if let Some([0, _, comment @ ..]) = wire::find(attributes, RULE_USERDATA) {
        rule.comment = until_nul(comment);
    }
    let mut operand = Operand::Other;
    for (_, expression) in wire::attributes(wire::find(attributes, RULE_EXPRESSIONS).unwrap_or(&[])) {
        let data = wire::find(expression, EXPRESSION_DATA).unwrap_or(&[]);
        let name = text(expression, EXPRESSION_NAME);
        operand = operand.after(&name, data, &mut rule);
        rule.has_extension |= name == "match" || name == "target";
        match name.as_str() {
            // A comparison is as specific as the expression that loaded its value.
            "counter" | "log" | "cmp" => {}
            "immediate" => {
                rule.verdict = wire::dig(data, &IMMEDIATE_VERDICT).map(verdict).unwrap_or_default();
            }
            "reject" => rule.verdict = Verdict::Deny,
            "target" if text(data, EXTENSION_NAME) == "REJECT" => rule.verdict = Verdict::Deny,
            "match" if text(data, EXTENSION_NAME) == "comment" => rule.comment = text(data, EXTENSION_INFO),
            "target" if ["LOG", "NFLOG"].contains(&text(data, EXTENSION_NAME).as_str()) => {}
            "target" | "queue" => rule.verdict = Verdict::Unknown,
            "lookup" if number(data, LOOKUP_DESTINATION) == Some(VERDICT_REGISTER) => {
                (rule.condition, rule.verdict) = (Condition::Specific, Verdict::Unknown);
            }
            "limit" => rule.condition = rule.condition.max(Condition::Protocol),
            "meta" => rule.condition = rule.condition.max(meta_condition(data)),
            "payload" if is_ip_protocol(data) => rule.condition = rule.condition.max(Condition::Protocol),
            _ => rule.condition = Condition::Specific,
        }
    }
    rule
}

/// What the expressions so far have loaded for the next comparison.
#[derive(Clone, Copy)]
enum Operand {
    Link,
    /// An IP address, and the prefix length if it was masked.
    Address {
        is_ipv6: bool,
        prefix: Option<u32>,
    },
    Other,
}

impl Operand {
    /// Follows one expression, and records a comparison for equality in `rule`.
    fn after(self, name: &str, data: &[u8], rule: &mut Rule) -> Self {
        match (name, self) {
            ("meta", _) if meta_condition(data) == Condition::Interface => return Self::Link,
            ("payload", _) => {
                // The network header, and the offset of an address in it.
                if let [Some(1), Some(offset @ (8 | 12 | 16 | 24))] = [2, 3].map(|kind| number(data, kind)) {
                    return Self::Address { is_ipv6: matches!(offset, 8 | 24), prefix: None };
                }
            }
            ("bitwise", Self::Address { is_ipv6, .. }) => {
                let ones = |mask: &[u8]| mask.iter().map(|byte| byte.count_ones()).sum::<u32>();
                return Self::Address { is_ipv6, prefix: wire::dig(data, &BITWISE_MASK).map(ones) };
            }
            ("cmp", _) if number(data, COMPARE_OPERATOR) == Some(EQUAL) => {
                self.record(wire::dig(data, &COMPARE_VALUE).unwrap_or(&[]), rule);
            }
            _ => {}
        }
        Self::Other
    }

    fn record(self, value: &[u8], rule: &mut Rule) {
        let byte = |at: usize| value.get(at).copied().unwrap_or(0);
        match self {
            Self::Link => rule.links.push(until_nul(value)),
            Self::Address { is_ipv6, prefix } => {
                let address = match is_ipv6 {
                    true => IpAddr::from(std::array::from_fn::<u8, 16, _>(byte)),
                    false => IpAddr::from(std::array::from_fn::<u8, 4, _>(byte)),
                };
                rule.cidrs.push((address, prefix.unwrap_or(8 * value.len() as u32)));
            }
            Self::Other => {}
        }
    }
}

fn meta_condition(data: &[u8]) -> Condition {
    match number(data, META_KEY) {
        Some(key) if META_PROTOCOLS.contains(&key) => Condition::Protocol,
        Some(key) if META_INTERFACES.contains(&key) => Condition::Interface,
        _ => Condition::Specific,
    }
}

/// Whether a payload expression loads the protocol field of IPv4: base, offset and length.
fn is_ip_protocol(data: &[u8]) -> bool {
    [2, 3, 4].map(|kind| number(data, kind)) == [Some(1), Some(9), Some(1)]
}

pub(crate) fn verdict(data: &[u8]) -> Verdict {
    match number(data, VERDICT_CODE).map(|code| i32::from_ne_bytes(code.to_ne_bytes())) {
        Some(0) => Verdict::Deny,
        Some(1) => Verdict::Accept,
        Some(-3) => Verdict::Jump(text(data, VERDICT_CHAIN)),
        Some(-4) => Verdict::Goto(text(data, VERDICT_CHAIN)),
        Some(-5) => Verdict::Return,
        _ => Verdict::Continue,
    }
}

/// A string attribute; empty if it is missing.
pub(crate) fn text(attributes: &[u8], kind: u16) -> String {
    until_nul(wire::find(attributes, kind).unwrap_or(&[]))
}

pub(crate) fn until_nul(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == 0).next().unwrap_or(&[])).into_owned()
}

pub(crate) fn number(attributes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_be_bytes(wire::find(attributes, kind)?.try_into().ok()?))
}

fn handle(attributes: &[u8], kind: u16) -> u64 {
    wire::find(attributes, kind).and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::Netlink;
    use isopod_testkit::netns::{isolated, run};

    /// In a network namespace, which needs root.
    #[test]
    fn rules_written_by_nft_are_read_with_condition_and_verdict() {
        let written = [
            ("tcp dport 22 accept", Condition::Specific, Verdict::Accept),
            ("counter jump other", Condition::Always, Verdict::Jump("other".into())),
            ("meta l4proto tcp reject with tcp reset", Condition::Protocol, Verdict::Deny),
            ("ip protocol udp goto other", Condition::Protocol, Verdict::Goto("other".into())),
            ("meta pkttype host limit rate 5/second reject", Condition::Protocol, Verdict::Deny),
            ("iifname eth0 accept", Condition::Interface, Verdict::Accept),
            ("ip saddr vmap { 192.0.2.1 : drop }", Condition::Specific, Verdict::Unknown),
            ("log", Condition::Always, Verdict::Continue),
            ("drop", Condition::Always, Verdict::Deny),
            ("return comment last", Condition::Always, Verdict::Return),
        ];
        let table = isolated(|| {
            run("nft add table ip t");
            run("nft add chain ip t in { type filter hook input priority 0 ; policy drop ; }");
            run("nft add chain ip t other");
            for (rule, ..) in &written {
                run(&format!("nft add rule ip t in {rule}"));
            }
            let read = |channel: &mut Channel| {
                let mut table = tables(channel)?.remove(0);
                read_rules(channel, &mut table).map(|()| table)
            };
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            runtime.block_on(Netlink::default().with(read)).unwrap()
        });
        assert_eq!((table.family, table.name.as_str(), table.is_owned), (Family::Ip, "t", false));
        let [input, other] = &table.chains[..] else { panic!("{table:?}") };
        assert_eq!((input.hook, input.has_drop_policy), (Some(Hook::Input), true));
        assert_eq!((other.hook, other.has_drop_policy, other.rules.len()), (None, false, 0));
        let read: Vec<_> = input.rules.iter().map(|rule| (rule.condition, rule.verdict.clone())).collect();
        assert_eq!(read, written.map(|(_, condition, verdict)| (condition, verdict)));
        assert_eq!(input.rules[9].comment, "last");
    }
}
