//! Finds the chain of another firewall that most likely dropped a packet.
//!
//! Rules are read only to explain a test that has failed, never to predict its result. Matches are not evaluated: a
//! rule counts as unconditional, as meant for pods, or as one that may apply.
#![allow(clippy::disallowed_types, reason = "waits for the program with a timeout")]

use isopod_netfilter::netlink::{Channel, Netlink, NetlinkError};
use isopod_netfilter::ruleset::{self, Condition};
use std::process::Stdio;

/// Jumps that are followed in a row; the kernel's limit.
const DEPTH_MAX: usize = 16;
/// iptables-legacy waits for a lock that any program can hold.
const LISTING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// A netfilter hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Hook {
    Input,
    Forward,
    Output,
}

impl Hook {
    fn parse(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "input" => Some(Self::Input),
            "forward" => Some(Self::Forward),
            "output" => Some(Self::Output),
            _ => None,
        }
    }
}

/// The program that manages a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Frontend {
    Nft,
    Iptables,
    IptablesLegacy,
    Firewalld,
}

impl Frontend {
    /// That of an nftables table with these chains.
    fn of(family: ruleset::Family, table: &str, chains: &[&str]) -> Self {
        let has_built_in = chains.iter().any(|name| matches!(*name, "INPUT" | "FORWARD" | "OUTPUT"));
        match table {
            "firewalld" if chains.iter().copied().any(crate::firewall::is_zones) => Self::Firewalld,
            "filter" if family != ruleset::Family::Inet && has_built_in => Self::Iptables,
            _ => Self::Nft,
        }
    }
}

/// A table that is not isopod's.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) frontend: Frontend,
    /// `ip`, `ip6` or `inet`.
    pub(super) family: String,
    pub(super) name: String,
    chains: Vec<Chain>,
}

#[derive(Debug, Default)]
struct Chain {
    name: String,
    hook: Option<Hook>,
    drops_by_default: bool,
    rules: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    /// Has the links, CIDRs, chains and comments that the rule names, in lower case.
    text: String,
    action: Action,
    unconditional: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Accept,
    Drop,
    Jump(String),
}

/// What a chain does to the packets of pods, from harmless to harmful.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Accepts,
    Continues,
    MayDrop,
    Drops,
}

/// A base chain that drops the packets of pods, or may do so.
#[derive(Debug, Clone, Copy)]
pub(super) struct Suspect<'a> {
    pub(super) table: &'a Table,
    pub(super) chain: &'a str,
    pub(super) hook: Hook,
    pub(super) verdict: Verdict,
}

/// The host's tables. Those of iptables-legacy are missing unless it is installed.
pub(super) async fn read() -> Vec<Table> {
    let mut netlink = Netlink::default();
    let (tables, ipv4, ipv6) =
        tokio::join!(netlink.with(read_nftables), read_legacy("ip"), read_legacy("ip6"));
    tables.unwrap_or_default().into_iter().chain(ipv4).chain(ipv6).collect()
}

async fn read_legacy(family: &str) -> Option<Table> {
    // Listing a table that does not exist would create it.
    let names = std::fs::read_to_string(format!("/proc/net/{family}_tables_names")).ok()?;
    names.lines().find(|name| *name == "filter")?;
    let mut command = tokio::process::Command::new(format!("{family}tables-legacy-save"));
    let running = command.args(["-t", "filter"]).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = tokio::time::timeout(LISTING_TIMEOUT, running).await.ok()?.ok()?;
    Some(parse_legacy(family, &String::from_utf8_lossy(&output.stdout)))
}

fn read_nftables(channel: &mut Channel) -> Result<Vec<Table>, NetlinkError> {
    let mut out = Vec::new();
    for mut table in ruleset::tables(channel)?.into_iter().filter(|table| !table.name.starts_with("isopod")) {
        ruleset::read_rules(channel, &mut table)?;
        let names: Vec<&str> = table.chains.iter().map(|chain| chain.name.as_str()).collect();
        let frontend = Frontend::of(table.family, &table.name, &names);
        let chains = table.chains.iter().map(nft_chain).collect();
        out.push(Table { frontend, family: table.family.word().to_owned(), name: table.name, chains });
    }
    Ok(out)
}

fn nft_chain(chain: &ruleset::Chain) -> Chain {
    let hook = match chain.hook {
        Some(ruleset::Hook::Input) => Some(Hook::Input),
        Some(ruleset::Hook::Forward) => Some(Hook::Forward),
        Some(ruleset::Hook::Output) => Some(Hook::Output),
        Some(ruleset::Hook::Other) | None => None,
    };
    let rules = chain.rules.iter().filter_map(nft_rule).collect();
    Chain { name: chain.name.clone(), hook, drops_by_default: chain.has_drop_policy, rules }
}

fn nft_rule(rule: &ruleset::Rule) -> Option<Rule> {
    let mut words = rule.links.clone();
    words.extend(rule.cidrs.iter().map(|(address, prefix)| format!("{address}/{prefix}")));
    words.push(rule.comment.clone());
    let action = match &rule.verdict {
        ruleset::Verdict::Accept => Action::Accept,
        ruleset::Verdict::Deny => Action::Drop,
        ruleset::Verdict::Jump(chain) | ruleset::Verdict::Goto(chain) => {
            words.push(chain.clone());
            Action::Jump(chain.clone())
        }
        _ => return None,
    };
    let unconditional = rule.condition == Condition::Always;
    Some(Rule { text: words.join(" ").to_lowercase(), action, unconditional })
}

/// Parses the output of `iptables-save -t filter`.
pub(super) fn parse_legacy(family: &str, saved: &str) -> Table {
    let mut chains: Vec<Chain> = Vec::new();
    for line in saved.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            [name, policy, ..] if name.starts_with(':') => chains.push(Chain {
                name: name[1..].to_owned(),
                hook: Hook::parse(&name[1..]),
                drops_by_default: policy == "DROP",
                rules: Vec::new(),
            }),
            ["-A", name, ref rest @ ..] => {
                let Some(at) = rest.iter().position(|word| matches!(*word, "-j" | "-g")) else { continue };
                let action = match rest.get(at + 1).copied().unwrap_or_default() {
                    "ACCEPT" => Action::Accept,
                    "DROP" | "REJECT" => Action::Drop,
                    target => Action::Jump(target.to_owned()),
                };
                if let Some(chain) = chains.iter_mut().find(|chain| chain.name == name) {
                    chain.rules.push(Rule { text: line.to_lowercase(), action, unconditional: at == 0 });
                }
            }
            _ => {}
        }
    }
    Table { frontend: Frontend::IptablesLegacy, family: family.to_owned(), name: "filter".to_owned(), chains }
}

impl Table {
    fn verdict(&self, chain: &Chain, cidr: &str, depth: usize) -> Verdict {
        let mut so_far = Verdict::Continues;
        for rule in &chain.rules {
            let verdict = match &rule.action {
                Action::Accept => Verdict::Accepts,
                Action::Drop => Verdict::Drops,
                Action::Jump(name) => match self.chains.iter().find(|chain| chain.name == *name) {
                    Some(next) if depth < DEPTH_MAX => self.verdict(next, cidr, depth + 1),
                    _ => Verdict::Continues,
                },
            };
            let applies = rule.unconditional || rule.text.contains("isopod") || rule.text.contains(cidr);
            match verdict {
                Verdict::Accepts if applies && so_far == Verdict::MayDrop => return so_far,
                Verdict::Accepts | Verdict::Drops if applies => return verdict,
                Verdict::Drops | Verdict::MayDrop => so_far = Verdict::MayDrop,
                Verdict::Accepts | Verdict::Continues => {}
            }
        }
        if chain.drops_by_default { Verdict::Drops } else { so_far }
    }
}

/// The most harmful chain for the pods in `cidr`. Among equals, the one at the earliest of `hooks`.
pub(super) fn suspect<'a>(tables: &'a [Table], hooks: &[Hook], cidr: ipnet::IpNet) -> Option<Suspect<'a>> {
    let (family, cidr) = (if cidr.addr().is_ipv6() { "ip6" } else { "ip" }, cidr.to_string());
    let mut worst: Option<Suspect<'a>> = None;
    for &hook in hooks {
        for table in tables.iter().filter(|table| table.family == family || table.family == "inet") {
            for chain in table.chains.iter().filter(|chain| chain.hook == Some(hook)) {
                let verdict = table.verdict(chain, &cidr, 0);
                if verdict > worst.map_or(Verdict::Continues, |worst| worst.verdict) {
                    worst = Some(Suspect { table, chain: &chain.name, hook, verdict });
                }
            }
        }
    }
    worst
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use isopod_testkit::netns::isolated;
    use isopod_testkit::nft;

    /// Loads a ruleset in a network namespace, which needs root, and reads it back.
    pub(in crate::check) fn loaded(ruleset: &str) -> Vec<Table> {
        isolated(|| {
            nft::load(ruleset);
            nft::block_on(Netlink::default().with(read_nftables)).unwrap()
        })
    }

    fn forward(tables: &[Table]) -> Option<(&str, Verdict)> {
        let found = suspect(tables, &[Hook::Forward], "10.42.0.0/16".parse().unwrap());
        found.map(|found| (found.table.name.as_str(), found.verdict))
    }

    fn table(name: &str, policy: &str, rules: &str) -> String {
        format!(
            "table {name} {{\nchain f {{\ntype filter hook forward priority filter + 10; policy {policy};\n{rules}\n}}\n}}\n"
        )
    }

    #[test]
    fn rules_are_followed_in_order() {
        for (policy, rules, want) in [
            ("accept", "", None),
            ("drop", "iifname \"docker0\" accept", Some(Verdict::Drops)),
            ("drop", "iifname \"isopod*\" counter accept", None),
            ("drop", "ip saddr 10.42.0.0/16 accept", None),
            ("accept", "counter drop\niifname \"isopod*\" accept", Some(Verdict::Drops)),
            ("accept", "ct status dnat accept\nreject with icmpx admin-prohibited", Some(Verdict::Drops)),
            ("accept", "tcp dport 25 drop", Some(Verdict::MayDrop)),
            ("accept", "counter jump x\n}\nchain x {\ncounter reject", Some(Verdict::Drops)),
            ("accept", "iifname \"eth0\" jump x\n}\nchain x {\ndrop", Some(Verdict::MayDrop)),
            ("drop", "ip saddr 10.42.0.0/17 accept", Some(Verdict::Drops)),
        ] {
            let tables = loaded(&table("inet t", policy, rules));
            assert_eq!(forward(&tables).map(|found| found.1), want, "{rules}");
        }
    }

    #[test]
    fn the_worst_foreign_chain_of_the_family_is_chosen() {
        let ruleset = [
            table("ip isopod-policy", "drop", ""),
            table("ip6 other", "drop", ""),
            table("ip mild", "accept", "ct state invalid drop"),
            table("inet strict", "drop", ""),
        ];
        assert_eq!(forward(&loaded(&ruleset.concat())), Some(("strict", Verdict::Drops)));
    }

    #[test]
    fn legacy_tables_are_read_too() {
        let saved = "*filter\n:INPUT DROP [0:0]\n:FORWARD ACCEPT [0:0]\n:x - [0:0]\n-A FORWARD -j x\n\
                     -A x -j REJECT --reject-with icmp-host-prohibited\nCOMMIT\n";
        assert_eq!(forward(&[parse_legacy("ip", saved)]), Some(("filter", Verdict::Drops)));
        let accepted = saved.replace("-A FORWARD", "-A FORWARD -i isopod+ -j ACCEPT\n-A FORWARD");
        assert_eq!(forward(&[parse_legacy("ip", &accepted)]), None);
    }

    #[test]
    fn both_versions_of_firewalld_are_recognized_by_their_chains() {
        let of = |table, chain| Frontend::of(ruleset::Family::Inet, table, &["filter_INPUT", chain]);
        assert_eq!(of("firewalld", "filter_INPUT_ZONES"), Frontend::Firewalld);
        assert_eq!(of("firewalld", "filter_INPUT_POLICIES"), Frontend::Firewalld);
        assert_eq!(of("filter", "INPUT"), Frontend::Nft);
    }
}
