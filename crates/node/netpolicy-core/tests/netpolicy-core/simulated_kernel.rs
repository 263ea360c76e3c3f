//! A simulated kernel: parses scripts as `nft` would, and returns the verdict for the first packet of a connection.
//!
//! It panics on syntax that the rules do not use, and on operations that the kernel rejects, such as deleting a missing
//! element or a chain that is still referenced.

use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The first packet of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Packet<'a> {
    pub(crate) from: &'a str,
    pub(crate) to: &'a str,
    pub(crate) protocol: &'a str,
    pub(crate) port: u16,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Kernel {
    /// Elements of sets and maps with their values.
    sets: BTreeMap<String, BTreeMap<String, String>>,
    pub(crate) chains: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Accept,
    Drop,
    Next,
}

impl Kernel {
    /// Applies the lines for the table of IPv4.
    pub(crate) fn apply(&mut self, script: &str) {
        for line in script.lines() {
            let (command, rest) = line.split_once(" ip isopod-policy").unwrap_or_else(|| panic!("{line}"));
            let rest = rest.trim();
            let (name, rest) = rest.split_once(' ').unwrap_or((rest, ""));
            let name = name.to_owned();
            match command {
                "add table" => {}
                "delete table" => *self = Self::default(),
                "add set" | "add map" => assert!(self.sets.insert(name, BTreeMap::new()).is_none(), "{line}"),
                "add chain" => assert!(self.chains.insert(name, Vec::new()).is_none(), "{line}"),
                "flush chain" => self.chains.get_mut(&name).expect(line).clear(),
                "add rule" => {
                    if let Some((_, target)) = rest.split_once("jump ") {
                        assert!(self.chains.contains_key(target), "{line}");
                    }
                    if let Some((_, set)) = rest.split_once('@') {
                        assert!(self.sets.contains_key(set.split(' ').next().unwrap()), "{line}");
                    }
                    self.chains.get_mut(&name).expect(line).push(rest.to_owned());
                }
                "delete chain" => {
                    assert!(!self.is_used(&name), "in use: {line}");
                    self.chains.remove(&name).expect(line);
                }
                "delete set" => {
                    assert!(!self.is_used(&format!("@{name}")), "in use: {line}");
                    self.sets.remove(&name).expect(line);
                }
                "add element" | "delete element" => {
                    let set = self.sets.get_mut(&name).expect(line);
                    for element in rest.trim_matches(['{', '}', ' ']).split(", ") {
                        let (key, value) = element.split_once(" : ").unwrap_or((element, ""));
                        let known = if command == "add element" {
                            set.insert(key.to_owned(), value.to_owned()).is_none()
                        } else {
                            set.remove(key).is_some()
                        };
                        assert!(known, "{line}");
                    }
                }
                _ => panic!("{line}"),
            }
        }
    }

    fn is_used(&self, name: &str) -> bool {
        let rules = self.chains.values().flatten();
        let values = self.sets.values().flat_map(BTreeMap::values);
        rules.chain(values).any(|text| text.split(' ').any(|word| word == name))
    }

    /// Whether the packet gets through both hooks.
    pub(crate) fn passes(&self, packet: &Packet<'_>) -> bool {
        let hooks = ["forward-egress", "forward-ingress"];
        hooks
            .iter()
            .filter(|hook| self.chains.contains_key(**hook))
            .all(|hook| self.run(hook, packet) != Verdict::Drop)
    }

    fn run(&self, chain: &str, packet: &Packet<'_>) -> Verdict {
        for rule in &self.chains[chain] {
            let verdict = self.rule(rule, packet);
            if verdict != Verdict::Next {
                return verdict;
            }
        }
        Verdict::Next
    }

    fn rule(&self, rule: &str, packet: &Packet<'_>) -> Verdict {
        let words: Vec<&str> = rule.split(' ').collect();
        let mut at = 0;
        let field = |name: &str, of: &str| match (name, of) {
            ("ip", "saddr") => Some(packet.from.to_owned()),
            ("ip", "daddr") => Some(packet.to.to_owned()),
            ("meta", "l4proto") => Some(packet.protocol.to_owned()),
            (protocol, "dport") => (protocol == packet.protocol).then(|| packet.port.to_string()),
            _ => panic!("{rule}"),
        };
        while at < words.len() {
            match words[at] {
                "accept" => return Verdict::Accept,
                "drop" => return Verdict::Drop,
                "jump" => return self.run(words[at + 1], packet),
                // A first packet belongs to no connection.
                "ct" => return Verdict::Next,
                _ => {}
            }
            let mut value = field(words[at], words[at + 1]);
            at += 2;
            while words[at] == "." {
                let second = field(words[at + 1], words[at + 2]);
                value = value.zip(second).map(|(a, b)| format!("{a} . {b}"));
                at += 3;
            }
            let Some(value) = value else { return Verdict::Next };
            let matches = match words[at] {
                "vmap" => {
                    let verdict = self.sets[&words[at + 1][1..]].get(&value);
                    return verdict
                        .map_or(Verdict::Next, |v| self.run(v.strip_prefix("goto ").expect(rule), packet));
                }
                "!=" => {
                    at += 1;
                    !within(words[at], &value)
                }
                "{" => {
                    let end = at + words[at..].iter().position(|word| *word == "}").expect(rule);
                    let port: u16 = value.parse().expect(rule);
                    let mut ranges = words[at + 1..end].iter().map(|range| {
                        let range = range.trim_end_matches(',');
                        let (first, last) = range.split_once('-').unwrap_or((range, range));
                        first.parse::<u16>().unwrap()..=last.parse().unwrap()
                    });
                    let found = ranges.any(|range| range.contains(&port));
                    at = end;
                    found
                }
                word => match word.strip_prefix('@') {
                    Some(set) => self.sets[set].contains_key(&value),
                    None => within(word, &value),
                },
            };
            if !matches {
                return Verdict::Next;
            }
            at += 1;
        }
        panic!("no verdict: {rule}");
    }
}

fn within(range: &str, value: &str) -> bool {
    match (range.parse::<IpNet>(), value.parse::<IpAddr>()) {
        (Ok(range), Ok(ip)) => range.contains(&ip),
        _ => range == value,
    }
}
