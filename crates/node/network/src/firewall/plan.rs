//! Decides where isopod's chains belong in a firewall's table, and the steps that put them there. Pure.
//!
//! A jump goes directly before the rule or policy that denies by default. Whatever the administrator denies explicitly
//! therefore stays denied, and a firewall that denies nothing by default is left alone.

use super::exceptions::{Exception, Ranges};
use super::firewalld;
use super::ufw::UserRule;
use isopod_netfilter::nftables::rule_text;
use isopod_netfilter::ruleset::{Chain, Condition, Hook, Rule, Table, Verdict};
use std::hash::{DefaultHasher, Hash, Hasher};

/// isopod's chain for each hook.
const OWN_CHAINS: [(Hook, &str); 2] = [(Hook::Input, "ISOPOD-INPUT"), (Hook::Forward, "ISOPOD-FORWARD")];

/// The kernel's limit on nested jumps.
const DEPTH_MAX: usize = 16;

/// A change to a table. `own` is one of isopod's chains, and `chain` is one of the firewall's.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    /// Creates or replaces a chain. Its last rule has `stamp` as its comment.
    Fill { own: &'static str, rules: Vec<Exception>, stamp: String },
    /// Deletes a jump.
    Unlink { own: &'static str, chain: &'a str, handle: u64 },
    /// Adds a jump before the rule with this index and handle, or at the end.
    Link { own: &'static str, chain: &'a str, before: Option<(usize, u64)> },
    /// Deletes a chain.
    Remove { own: &'static str },
}

/// The steps that give a table the exceptions for `ranges`. Empty ranges remove all exceptions.
pub(super) fn steps<'a>(table: &'a Table, ranges: &Ranges, ufw: &[UserRule]) -> Vec<Step<'a>> {
    let mut steps = Vec::new();
    for (hook, own) in OWN_CHAINS {
        let rules = ranges.exceptions(table.family, hook, ufw);
        let sites = if rules.is_empty() { Vec::new() } else { sites(table, hook) };
        let (mut jumps, is_needed) = (Vec::new(), !sites.is_empty());
        for foreign in &table.chains {
            let position = sites.iter().find(|(chain, _)| chain.name == foreign.name).map(|(_, at)| *at);
            let is_jump = |rule: &Rule| is_own_jump(rule) && target(rule) == Some(own);
            let present: Vec<usize> =
                (0..foreign.rules.len()).filter(|at| is_jump(&foreign.rules[*at])).collect();
            if present == position.as_slice() {
                continue;
            }
            let chain = foreign.name.as_str();
            jumps.extend(present.iter().map(|at| Step::Unlink {
                own,
                chain,
                handle: foreign.rules[*at].handle,
            }));
            if let Some(at) = position {
                let before = foreign_rules(foreign).get(at).map(|rule| (at, rule.handle));
                jumps.push(Step::Link { own, chain, before });
            }
        }
        let (existing, stamp) = (find(table, own), stamp(&rules));
        let is_current = existing.is_some_and(|chain| {
            chain.rules.len() == rules.len() + 1 && chain.rules[rules.len()].comment == stamp
        });
        if is_needed && !is_current {
            steps.push(Step::Fill { own, rules, stamp });
        }
        steps.append(&mut jumps);
        if !is_needed && existing.is_some() {
            steps.push(Step::Remove { own });
        }
    }
    steps
}

/// The first base chain of a hook that denies by default.
pub(super) fn denying_chain(table: &Table, hook: Hook) -> Option<&Chain> {
    table.chains.iter().find(|chain| chain.hook == Some(hook) && site(table, chain).is_some())
}

/// Identifies a list of rules, which are too hard to compare once the kernel has compiled them.
fn stamp(rules: &[Exception]) -> String {
    let mut hasher = DefaultHasher::new();
    rules.iter().for_each(|rule| rule_text(&rule.nft()).hash(&mut hasher));
    format!("isopod-{:016x}", hasher.finish())
}

fn find<'a>(table: &'a Table, name: &str) -> Option<&'a Chain> {
    table.chains.iter().find(|chain| chain.name == name)
}

fn is_own_jump(rule: &Rule) -> bool {
    let is_own = |name: &str| OWN_CHAINS.iter().any(|(_, own)| *own == name);
    rule.condition == Condition::Always && matches!(&rule.verdict, Verdict::Jump(name) if is_own(name))
}

fn foreign_rules(chain: &Chain) -> Vec<&Rule> {
    chain.rules.iter().filter(|rule| !is_own_jump(rule)).collect()
}

/// The chain that a rule continues in.
fn target(rule: &Rule) -> Option<&str> {
    match &rule.verdict {
        Verdict::Jump(name) | Verdict::Goto(name) => Some(name),
        _ => None,
    }
}

/// A chain, and the index among its foreign rules at which a jump belongs.
type JumpSite<'a> = (&'a Chain, usize);

fn sites(table: &Table, hook: Hook) -> Vec<JumpSite<'_>> {
    let mut out = Vec::new();
    for base in table.chains.iter().filter(|chain| chain.hook == Some(hook)) {
        match zone_ends(table, base) {
            zones if zones.is_empty() => out.extend(site(table, base)),
            zones => out.extend(zones),
        }
    }
    out
}

/// The end of each firewalld zone that an interface is in. Policies and rich rules come before it. A zone that is bound
/// to sources is left out, since it is an explicit rule about them.
fn zone_ends<'a>(table: &'a Table, base: &Chain) -> Vec<JumpSite<'a>> {
    let dispatchers =
        base.rules.iter().filter_map(target).filter(|name| table.name == firewalld::TABLE && is_zones(name));
    let rules = dispatchers.filter_map(|name| find(table, name)).flat_map(|chain| &chain.rules);
    let zones = rules.filter(|rule| rule.condition <= Condition::Interface).filter_map(target);
    let ends = zones
        .filter(|name| !name.contains("_policy_"))
        .filter_map(|name| find(table, &format!("{name}_post")));
    ends.map(|chain| (chain, foreign_rules(chain).len())).collect()
}

/// Whether a chain is the one in which firewalld selects a zone. Version 2 has only the second kind.
pub(crate) fn is_zones(name: &str) -> bool {
    name.ends_with("_ZONES") || name.ends_with("_POLICIES")
}

/// Where the jump for a base chain belongs. `None` if the chain accepts by default.
fn site<'a>(table: &'a Table, base: &'a Chain) -> Option<JumpSite<'a>> {
    let outcome = default_path(table, &foreign_rules(base), 0).1;
    let denies = outcome == Outcome::Denied || (outcome == Outcome::Undecided && base.has_drop_policy);
    denies.then(|| before_default(table, base, 0))
}

fn before_default<'a>(table: &'a Table, chain: &'a Chain, depth: usize) -> JumpSite<'a> {
    let rules = foreign_rules(chain);
    let end = default_path(table, &rules, 0).0;
    // ufw logs packets as blocked before it denies them, and firewalld's zones have defaults of their own.
    let begins_default = |name: &str| name.contains("-after-logging-") || is_zones(name);
    let early = rules.iter().take(end + 1).position(|rule| target(rule).is_some_and(begins_default));
    // The default may follow explicit rules in another chain. One that several rules share, such as a chain that logs
    // and drops, also serves explicit rules.
    if early.is_none()
        && depth < DEPTH_MAX
        && let Some(name) = rules.get(end).and_then(|rule| target(rule))
        && table
            .chains
            .iter()
            .flat_map(|chain| &chain.rules)
            .filter(|rule| target(rule) == Some(name))
            .count()
            == 1
        && let Some(next) = find(table, name)
    {
        let inner = before_default(table, next, depth + 1);
        if inner.1 > 0 {
            return inner;
        }
    }
    // The rules directly before it log what is about to be denied, or choose how, such as with a TCP reset.
    let is_default = |rule: &Rule| {
        rule.verdict == Verdict::Continue
            || (rule.verdict == Verdict::Deny && rule.condition == Condition::Protocol)
    };
    (chain, rules[..early.unwrap_or(end)].iter().rposition(|rule| !is_default(rule)).map_or(0, |at| at + 1))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Accepted,
    Denied,
    Undecided,
}

/// Where a packet that matches no conditional rule leaves a chain, and with which outcome.
fn default_path(table: &Table, rules: &[&Rule], depth: usize) -> (usize, Outcome) {
    let enter = |name: &str| match find(table, name) {
        // A chain that returns some packets and drops the rest, as `ufw-not-local` does, is an explicit rule.
        Some(chain) if depth < DEPTH_MAX => {
            let rules = foreign_rules(chain);
            let (end, outcome) = default_path(table, &rules, depth + 1);
            let returns = rules[..end].iter().any(|rule| rule.verdict == Verdict::Return);
            if returns { Outcome::Undecided } else { outcome }
        }
        _ => Outcome::Undecided,
    };
    for (at, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.condition == Condition::Always) {
        match &rule.verdict {
            Verdict::Continue | Verdict::Unknown => {}
            Verdict::Accept => return (at, Outcome::Accepted),
            Verdict::Deny => return (at, Outcome::Denied),
            Verdict::Return => return (at, Outcome::Undecided),
            Verdict::Goto(name) => return (at, enter(name)),
            Verdict::Jump(name) => match enter(name) {
                Outcome::Undecided => {}
                outcome => return (at, outcome),
            },
        }
    }
    (rules.len(), Outcome::Undecided)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::exceptions::tests::ranges;
    use crate::firewall::iptables::parse;
    use isopod_netfilter::ruleset::Family;

    /// A table with a policy for FORWARD, the chain `sub`, and rules that are separated by semicolons.
    fn table(policy: &str, rules: &str) -> Table {
        let rules: String = rules.split_terminator("; ").map(|rule| format!("-A {rule}\n")).collect();
        let own = if rules.contains("ISOPOD") { ":ISOPOD-FORWARD -\n" } else { "" };
        parse(Family::Ip, &format!(":FORWARD {policy}\n:sub -\n:ufw-after-logging-forward -\n{own}{rules}"))
    }

    #[test]
    fn jump_is_inserted_before_the_chains_default_deny() {
        for (policy, rules, wanted) in [
            ("ACCEPT", "", ""),
            ("ACCEPT", "FORWARD -s 192.0.2.1/32 -j DROP", ""),
            ("DROP", "FORWARD -j ACCEPT", ""),
            ("DROP", "", "FORWARD 0"),
            ("DROP", "FORWARD -j sub; FORWARD -d 192.0.2.1/32 -j DROP; sub -j RETURN", "FORWARD 2"),
            ("DROP", "FORWARD -j sub; FORWARD -j ufw-after-logging-forward; FORWARD -j sub", "FORWARD 1"),
            ("DROP", "FORWARD -i a -j ACCEPT; FORWARD -m limit --limit 1/sec -j LOG", "FORWARD 1"),
            ("DROP", "FORWARD -g sub; FORWARD -j ACCEPT", "FORWARD 0"),
            ("DROP", "FORWARD -j sub; sub -m addrtype --dst-type LOCAL -j RETURN; sub -j DROP", "FORWARD 1"),
            ("ACCEPT", "FORWARD -j sub; sub -m addrtype --dst-type LOCAL -j RETURN; sub -j DROP", ""),
            ("DROP", "FORWARD -j NFQUEUE", "FORWARD 1"),
            ("DROP", "FORWARD -p icmp -j DROP; FORWARD -d 192.0.2.1/32 -j DROP", "FORWARD 2"),
            (
                "ACCEPT",
                "FORWARD -i a -j DROP; FORWARD -j REJECT --reject-with icmp-host-prohibited",
                "FORWARD 1",
            ),
            ("ACCEPT", "FORWARD -p tcp -j REJECT --reject-with tcp-reset; FORWARD -j REJECT", "FORWARD 0"),
            ("ACCEPT", "FORWARD -i a -j ACCEPT; FORWARD -j sub; sub -j LOG; sub -j DROP", "FORWARD 1"),
            ("ACCEPT", "FORWARD -j sub; sub -d 192.0.2.1/32 -j DROP; sub -j DROP", "sub 1"),
            ("ACCEPT", "FORWARD -i a -j sub; FORWARD -j sub; sub -i b -j DROP; sub -j DROP", "FORWARD 1"),
            ("ACCEPT", "FORWARD -j sub; sub -j sub", ""),
        ] {
            assert_eq!(listed(&table(policy, rules)), wanted, "{policy}: {rules}");
        }
    }

    fn listed(table: &Table) -> String {
        let sites = sites(table, Hook::Forward).into_iter().map(|(chain, at)| format!("{} {at}", chain.name));
        sites.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn the_jump_ends_each_zone_that_has_an_interface() {
        let saved = ":FORWARD ACCEPT\n:f_ZONES -\n:f_drop_post -\n:f_work_post -\n:f_public_post -\n\
            -A FORWARD -j f_ZONES\n-A FORWARD -j REJECT\n-A f_ZONES -s 10.42.1.0/24 -g f_drop\n\
            -A f_ZONES -i eth0 -g f_work\n-A f_ZONES -g f_public\n-A f_public_post -d 192.0.2.1/32 -j DROP\n";
        let mut table = parse(Family::Ip, saved);
        assert_eq!(listed(&table), "FORWARD 0");
        table.name = firewalld::TABLE.to_owned();
        assert_eq!(listed(&table), "f_work_post 0, f_public_post 1");
    }

    #[test]
    fn plan_contains_only_the_steps_that_change_something() {
        let (own, chain, ranges) = ("ISOPOD-FORWARD", "FORWARD", ranges(&[]));
        let rules = ranges.exceptions(Family::Ip, Hook::Forward, &[]);
        let fill = || Step::Fill { own, rules: rules.clone(), stamp: stamp(&rules) };
        let mut filled: String = rules.iter().map(|rule| format!("{own} {}; ", rule.iptables())).collect();
        filled += &format!("{own} -m comment --comment {} -j RETURN", stamp(&rules));
        let unlink = || Step::Unlink { own, chain, handle: 0 };

        assert_eq!(steps(&table("ACCEPT", ""), &ranges, &[]), []);
        assert_eq!(
            steps(&table("DROP", ""), &ranges, &[]),
            [fill(), Step::Link { own, chain, before: None }]
        );
        let current = table("DROP", &format!("FORWARD -j {own}; {filled}"));
        assert_eq!(steps(&current, &ranges, &[]), []);
        assert_eq!(steps(&current, &Ranges::default(), &[]), [unlink(), Step::Remove { own }]);
        assert_eq!(steps(&table("DROP", &format!("FORWARD -j {own}")), &ranges, &[]), [fill()]);
        let hidden = table("ACCEPT", &format!("FORWARD -j DROP; FORWARD -j {own}; {filled}"));
        assert_eq!(steps(&hidden, &ranges, &[]), [unlink(), Step::Link { own, chain, before: Some((0, 0)) }]);
    }
}
