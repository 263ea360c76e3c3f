//! Finds the chain of another firewall that most likely dropped a packet.
//!
//! Rules are read only to explain a test that has failed, never to predict its result. Matches are not evaluated: a
//! rule counts as unconditional, as meant for pods, or as one that may apply.

use isopod_netfilter::nft;
use std::process::Stdio;

/// Jumps that are followed in a row; the kernel's limit.
const DEPTH_MAX: usize = 16;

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

/// The host's tables, as far as the programs that list them are installed.
pub(super) async fn read() -> Vec<Table> {
    let (ruleset, ipv4, ipv6) = tokio::join!(
        nft::run(&["--stateless", "--terse", "list", "ruleset"], ""),
        read_legacy("ip"),
        read_legacy("ip6")
    );
    parse_nft(&ruleset.unwrap_or_default()).into_iter().chain(ipv4).chain(ipv6).collect()
}

async fn read_legacy(family: &str) -> Option<Table> {
    // Listing a table that does not exist would create it.
    let names = std::fs::read_to_string(format!("/proc/net/{family}_tables_names")).ok()?;
    names.lines().find(|name| *name == "filter")?;
    let mut command = tokio::process::Command::new(format!("{family}tables-legacy-save"));
    let output =
        command.args(["-t", "filter"]).stdin(Stdio::null()).kill_on_drop(true).output().await.ok()?;
    Some(parse_legacy(family, &String::from_utf8_lossy(&output.stdout)))
}

/// Parses the output of `nft list ruleset`.
pub(super) fn parse_nft(ruleset: &str) -> Vec<Table> {
    let mut tables: Vec<Table> = Vec::new();
    for line in ruleset.lines() {
        let words: Vec<&str> = line.split_whitespace().map(|word| word.trim_end_matches(';')).collect();
        if let ["table", family, name, "{", ..] = words[..] {
            let (family, name) = (family.to_owned(), name.to_owned());
            tables.push(Table { frontend: Frontend::Nft, family, name, chains: Vec::new() });
            continue;
        }
        let Some(table) = tables.last_mut() else { continue };
        if let ["chain", name, "{", ..] = words[..] {
            if table.name == "firewalld" && name.ends_with("_ZONES") {
                table.frontend = Frontend::Firewalld;
            } else if table.name == "filter"
                && table.family != "inet"
                && matches!(name, "INPUT" | "FORWARD" | "OUTPUT")
            {
                table.frontend = Frontend::Iptables;
            }
            table.chains.push(Chain { name: name.to_owned(), ..Chain::default() });
            continue;
        }
        let Some(chain) = table.chains.last_mut() else { continue };
        if let ["type", _, "hook", hook, ..] = words[..] {
            chain.hook = Hook::parse(hook);
            chain.drops_by_default = words.ends_with(&["policy", "drop"]);
        } else {
            chain.rules.extend(nft_rule(line, &words));
        }
    }
    tables.retain(|table| !table.name.starts_with("isopod"));
    tables
}

fn nft_rule(line: &str, words: &[&str]) -> Option<Rule> {
    let (at, action) = words.iter().enumerate().find_map(|(at, word)| match *word {
        "accept" => Some((at, Action::Accept)),
        "drop" | "reject" | "REJECT" | "\"REJECT\"" => Some((at, Action::Drop)),
        "jump" | "goto" => Some((at, Action::Jump((*words.get(at + 1)?).to_owned()))),
        _ => None,
    })?;
    let unconditional = words[..at].iter().all(|word| matches!(*word, "counter" | "log" | "xt" | "target"));
    Some(Rule { text: line.to_lowercase(), action, unconditional })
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
mod tests {
    use super::*;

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
            ("accept", "jump f", None),
        ] {
            let tables = parse_nft(&table("inet t", policy, rules));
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
        assert_eq!(forward(&parse_nft(&ruleset.concat())), Some(("strict", Verdict::Drops)));
    }

    #[test]
    fn legacy_tables_are_read_too() {
        let saved = "*filter\n:INPUT DROP [0:0]\n:FORWARD ACCEPT [0:0]\n:x - [0:0]\n-A FORWARD -j x\n\
                     -A x -j REJECT --reject-with icmp-host-prohibited\nCOMMIT\n";
        assert_eq!(forward(&[parse_legacy("ip", saved)]), Some(("filter", Verdict::Drops)));
        let accepted = saved.replace("-A FORWARD", "-A FORWARD -i isopod+ -j ACCEPT\n-A FORWARD");
        assert_eq!(forward(&[parse_legacy("ip", &accepted)]), None);
    }
}
