//! Prints the whole ruleset for a support bundle, on a host without `nft`.
//!
//! Rules appear as the kernel's expressions, much as `nft --debug=netlink` shows them. The text cannot be loaded.

use crate::netlink::{Channel, NetlinkError};
use crate::ruleset::{self, GET_CHAIN, GET_RULE, Table, number, text};
use isopod_nftables::wire::{self, DUMP};
use std::net::IpAddr;

// linux/netfilter/nf_tables.h
const GET_SET: u16 = 10 << 8 | 10;
const GET_ELEMENT: u16 = 10 << 8 | 13;
const SET_NAME: u16 = 2;
const SET_KEY_TYPE: u16 = 4;
const SET_DATA_TYPE: u16 = 6;
const LIST_ELEMENTS: u16 = 3;
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const ELEMENT_FLAGS: u16 = 3;
const ELEMENT_KEY_END: u16 = 10;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const CHAIN_PRIORITY: u16 = 2;

/// The attributes of common expressions, from number 1 on.
const ATTRIBUTES: [(&str, &str); 13] = [
    ("bitwise", "sreg dreg len mask xor"),
    ("cmp", "sreg op data"),
    ("ct", "dreg key direction sreg"),
    ("dynset", "set id op sreg-key sreg-data timeout"),
    ("fib", "dreg result flags"),
    ("immediate", "dreg data"),
    ("lookup", "set sreg dreg id flags"),
    ("match", "name revision info"),
    ("meta", "dreg key sreg"),
    ("nat", "type family address-min address-max port-min port-max flags"),
    ("numgen", "dreg modulus type offset"),
    ("payload", "dreg base offset len"),
    ("target", "name revision info"),
];

/// All tables with their sets, elements, chains and rules. A table that cannot be listed to its end, for example
/// because it is deleted meanwhile, ends with the error, and the other tables follow.
pub fn text_of_ruleset(channel: &mut Channel) -> Result<String, NetlinkError> {
    let mut lines = Vec::new();
    let chains = channel.list(&ruleset::dump(GET_CHAIN, None), |message| Some(message.body.to_vec()))?;
    for table in ruleset::tables(channel)? {
        lines.push(format!("table {} {}", table.family.word(), table.name));
        if let Err(error) = list_table(channel, &table, &chains, &mut lines) {
            lines.push(format!("  # failed to list the rest: {error:?}"));
        }
    }
    Ok(lines.join("\n") + "\n")
}

fn list_table(
    channel: &mut Channel,
    table: &Table,
    chains: &[Vec<u8>],
    lines: &mut Vec<String>,
) -> Result<(), NetlinkError> {
    list_sets(channel, table, lines)?;
    let rules = channel.list(&ruleset::dump(GET_RULE, Some(table)), |message| {
        Some((text(message.attributes(), ruleset::RULE_CHAIN), rule(message.attributes())))
    })?;
    let own = chains.iter().filter(|body| body.first() == Some(&(table.family as u8)));
    for chain in own.filter_map(|body| body.get(4..)) {
        if text(chain, ruleset::TABLE_NAME) == table.name {
            let name = text(chain, ruleset::CHAIN_NAME);
            lines.push(format!("  chain {name}{}", hook(chain).unwrap_or_default()));
            lines.extend(rules.iter().filter(|rule| rule.0 == name).map(|rule| format!("    {}", rule.1)));
        }
    }
    Ok(())
}

fn hook(chain: &[u8]) -> Option<String> {
    let hook = wire::find(chain, ruleset::CHAIN_HOOK)?;
    let names = ["prerouting", "input", "forward", "output", "postrouting", "ingress"];
    Some(format!(
        ": type {} hook {} priority {} policy {}",
        text(chain, ruleset::CHAIN_TYPE),
        names.get(number(hook, ruleset::HOOK_NUMBER)? as usize)?,
        number(hook, CHAIN_PRIORITY)?.cast_signed(),
        if number(chain, ruleset::CHAIN_POLICY) == Some(0) { "drop" } else { "accept" }
    ))
}

fn rule(attributes: &[u8]) -> String {
    let mut out = String::new();
    for (_, expression) in wire::attributes(wire::find(attributes, ruleset::RULE_EXPRESSIONS).unwrap_or(&[]))
    {
        let name = text(expression, ruleset::EXPRESSION_NAME);
        let labels = ATTRIBUTES.iter().find(|known| known.0 == name).map_or("", |known| known.1);
        let all = wire::find(expression, ruleset::EXPRESSION_DATA).unwrap_or(&[]);
        out += &format!("[{name}");
        for (kind, value) in wire::attributes(all) {
            let label = labels.split_whitespace().nth(usize::from(kind).wrapping_sub(1));
            let value = match label {
                Some("set" | "name") => text(all, kind),
                Some("data" | "mask" | "xor") => data(value, 0),
                _ => number(all, kind).map_or_else(|| hex(value), |number| number.to_string()),
            };
            out += &format!(" {}={value}", label.map_or_else(|| kind.to_string(), str::to_owned));
        }
        out += "] ";
    }
    out.trim_end().to_owned()
}

fn list_sets(channel: &mut Channel, table: &Table, lines: &mut Vec<String>) -> Result<(), NetlinkError> {
    let sets = channel.list(&ruleset::dump(GET_SET, Some(table)), |message| {
        let types = [SET_KEY_TYPE, SET_DATA_TYPE].map(|kind| number(message.attributes(), kind).unwrap_or(0));
        Some((text(message.attributes(), SET_NAME), types))
    })?;
    for (name, types) in sets {
        let mut request = Vec::new();
        wire::message(&mut request, (GET_ELEMENT, DUMP, 0), (table.family as u8, 0), |out| {
            wire::text(out, ruleset::TABLE_NAME, &table.name);
            wire::text(out, SET_NAME, &name);
        });
        lines.push(format!("  set {name}"));
        let listed = channel.list(&request, |message| {
            let elements = wire::attributes(wire::find(message.attributes(), LIST_ELEMENTS).unwrap_or(&[]));
            elements.map(|(_, one)| element(one, types)).collect::<Vec<_>>()
        });
        match listed {
            Ok(elements) => lines.extend(elements),
            // The set was deleted meanwhile.
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn element(attributes: &[u8], [key_type, data_type]: [u32; 2]) -> String {
    let mut out = String::new();
    for (kind, before, types) in [
        (ELEMENT_KEY, "    ", key_type),
        (ELEMENT_KEY_END, " to ", key_type),
        (ELEMENT_DATA, " : ", data_type),
    ] {
        out.extend(wire::find(attributes, kind).map(|value| format!("{before}{}", data(value, types))));
    }
    if number(attributes, ELEMENT_FLAGS).is_some_and(|flags| flags & 1 != 0) {
        out += " (after an interval)";
    }
    out
}

/// A verdict or a value. `types` has the number of each part's data type in six bits, and is 0 if they are unknown.
fn data(attributes: &[u8], types: u32) -> String {
    if let Some(verdict) = wire::find(attributes, DATA_VERDICT) {
        return format!("{:?}", ruleset::verdict(verdict));
    }
    let (mut rest, mut parts) = (wire::find(attributes, DATA_VALUE).unwrap_or(&[]), Vec::new());
    for kind in (0..5).rev().map(|part| types >> (6 * part) & 0x3f).filter(|kind| *kind != 0) {
        let Some((part, bytes)) = part(kind, rest) else { break };
        parts.push(part);
        rest = rest.get(bytes..).unwrap_or(&[]);
    }
    parts.extend((!rest.is_empty()).then(|| hex(rest)));
    parts.join(" . ")
}

/// The start of a value as one of `nft`'s data types, and its size with padding.
fn part(kind: u32, value: &[u8]) -> Option<(String, usize)> {
    Some(match kind {
        4 | 23 => (u32::from_ne_bytes(*value.first_chunk()?).to_string(), 4),
        7 => (IpAddr::from(*value.first_chunk::<4>()?).to_string(), 4),
        8 => (IpAddr::from(*value.first_chunk::<16>()?).to_string(), 16),
        12 => (value.first()?.to_string(), 4),
        13 => (u16::from_be_bytes(*value.first_chunk()?).to_string(), 4),
        41 => (ruleset::until_nul(value.get(..16)?), 16),
        _ => return None,
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold("0x".to_owned(), |text, byte| text + &format!("{byte:02x}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_testkit::netns::isolated;

    /// In a network namespace, which needs root.
    #[test]
    fn ruleset_listing_shows_elements_and_rules_as_text() {
        let listing = isolated(|| {
            isopod_testkit::nft::load(
                "table ip t {
                    map m { type ipv4_addr . inet_service : verdict; elements = { 192.0.2.1 . 80 : drop }; }
                    chain c { type filter hook input priority -5; ip daddr . th dport vmap @m; accept; }
                }",
            );
            text_of_ruleset(&mut Channel::open().unwrap()).unwrap()
        });
        for line in [
            "table ip t\n  set m\n    192.0.2.1 . 80 : Deny\n",
            "  chain c: type filter hook input priority -5 policy accept\n",
            "    [payload dreg=1 base=1 offset=16 len=4] [payload ",
            "    [immediate dreg=0 data=Accept]\n",
        ] {
            assert!(listing.contains(line), "{line:?} is not in\n{listing}");
        }
    }
}
