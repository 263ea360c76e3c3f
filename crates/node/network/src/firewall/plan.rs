//! Decides where isopod's chains belong in a firewall's table, and the steps that put them there. Pure.
//!
//! Only a base chain that denies by default gets a jump, directly before the rule or policy that does so. Whatever the
//! administrator denies explicitly therefore stays denied, and a firewall that denies nothing by default is left alone.

use super::exceptions::{Exception, Ranges};
use isopod_netfilter::ruleset::{Chain, Condition, Hook, Rule, Table, Verdict};
use std::hash::{DefaultHasher, Hash, Hasher};

/// isopod's chain for each hook.
const OWN_CHAINS: [(Hook, &str); 2] = [(Hook::Input, "ISOPOD-INPUT"), (Hook::Forward, "ISOPOD-FORWARD")];

/// The kernel's limit on nested jumps.
const DEPTH_MAX: usize = 16;

/// A change to a table. `own` is one of isopod's chains, and `chain` is a base chain.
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
pub(super) fn steps<'a>(table: &'a Table, ranges: &Ranges) -> Vec<Step<'a>> {
    let mut steps = Vec::new();
    for (hook, own) in OWN_CHAINS {
        let rules = ranges.exceptions(table.family, hook);
        let (mut jumps, mut is_needed) = (Vec::new(), false);
        for base in table.chains.iter().filter(|chain| chain.hook == Some(hook)) {
            let position = position(table, base).filter(|_| !rules.is_empty());
            is_needed |= position.is_some();
            let present: Vec<usize> =
                (0..base.rules.len()).filter(|at| is_own_jump(&base.rules[*at])).collect();
            if present == position.as_slice() {
                continue;
            }
            let chain = base.name.as_str();
            jumps.extend(present.iter().map(|at| Step::Unlink {
                own,
                chain,
                handle: base.rules[*at].handle,
            }));
            if let Some(at) = position {
                let before = foreign_rules(base).get(at).map(|rule| (at, rule.handle));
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
    table.chains.iter().find(|chain| chain.hook == Some(hook) && position(table, chain).is_some())
}

/// Identifies a list of rules, which are too hard to compare once the kernel has compiled them.
fn stamp(rules: &[Exception]) -> String {
    let mut hasher = DefaultHasher::new();
    rules.iter().for_each(|rule| rule.nft().hash(&mut hasher));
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

/// The index among the foreign rules at which the jump belongs. `None` if the chain accepts by default.
fn position(table: &Table, base: &Chain) -> Option<usize> {
    let rules = foreign_rules(base);
    let (end, outcome) = default_path(table, &rules, 0);
    if outcome == Outcome::Accepted || (outcome == Outcome::Undecided && !base.has_drop_policy) {
        return None;
    }
    let end = rules[..end].iter().position(|rule| begins_default(rule)).unwrap_or(end);
    // The rules directly before it count and log what is about to be denied.
    Some(rules[..end].iter().rposition(|rule| rule.verdict != Verdict::Continue).map_or(0, |at| at + 1))
}

/// Whether a rule is part of the default although it does not deny everything.
fn begins_default(rule: &Rule) -> bool {
    match &rule.verdict {
        // Such as a TCP reset ahead of the final reject.
        Verdict::Deny => rule.condition == Condition::Protocol,
        // ufw logs packets as blocked after its user's rules, and firewalld's zones have defaults of their own.
        Verdict::Jump(name) => {
            ["ufw-after-", "ufw6-after-"].iter().any(|start| name.starts_with(start))
                || ["_ZONES", "_POLICIES"].iter().any(|end| name.ends_with(end))
        }
        _ => false,
    }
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
        Some(chain) if depth < DEPTH_MAX => default_path(table, &foreign_rules(chain), depth + 1).1,
        _ => Outcome::Undecided,
    };
    for (at, rule) in rules.iter().enumerate().filter(|(_, rule)| rule.condition == Condition::Always) {
        match &rule.verdict {
            Verdict::Continue => {}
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
        parse(Family::Ip, &format!(":FORWARD {policy}\n:sub -\n:ufw-after-forward -\n{own}{rules}"))
    }

    #[test]
    fn the_jump_goes_before_the_default() {
        for (policy, rules, wanted) in [
            ("ACCEPT", "", None),
            ("ACCEPT", "FORWARD -s 192.0.2.1/32 -j DROP", None),
            ("DROP", "FORWARD -j ACCEPT", None),
            ("DROP", "", Some(0)),
            ("DROP", "FORWARD -j sub; FORWARD -d 192.0.2.1/32 -j DROP; sub -j RETURN", Some(2)),
            ("DROP", "FORWARD -j sub; FORWARD -j ufw-after-forward; FORWARD -j sub", Some(1)),
            ("DROP", "FORWARD -i a -j ACCEPT; FORWARD -m limit --limit 1/sec -j LOG", Some(1)),
            ("DROP", "FORWARD -g sub; FORWARD -j ACCEPT", Some(0)),
            ("ACCEPT", "FORWARD -i a -j DROP; FORWARD -j REJECT --reject-with icmp-host-prohibited", Some(1)),
            ("ACCEPT", "FORWARD -p tcp -j REJECT --reject-with tcp-reset; FORWARD -j REJECT", Some(0)),
            ("ACCEPT", "FORWARD -i a -j ACCEPT; FORWARD -j sub; sub -j LOG; sub -j DROP", Some(1)),
            ("ACCEPT", "FORWARD -j sub; sub -j sub", None),
        ] {
            let table = table(policy, rules);
            assert_eq!(position(&table, &table.chains[0]), wanted, "{policy}: {rules}");
        }
    }

    #[test]
    fn only_what_differs_is_changed() {
        let (own, chain, ranges) = ("ISOPOD-FORWARD", "FORWARD", ranges(&[]));
        let rules = ranges.exceptions(Family::Ip, Hook::Forward);
        let fill = || Step::Fill { own, rules: rules.clone(), stamp: stamp(&rules) };
        let mut filled: String = rules.iter().map(|rule| format!("{own} {}; ", rule.iptables())).collect();
        filled += &format!("{own} -m comment --comment {} -j RETURN", stamp(&rules));
        let unlink = || Step::Unlink { own, chain, handle: 0 };

        assert_eq!(steps(&table("ACCEPT", ""), &ranges), []);
        assert_eq!(steps(&table("DROP", ""), &ranges), [fill(), Step::Link { own, chain, before: None }]);
        let current = table("DROP", &format!("FORWARD -j {own}; {filled}"));
        assert_eq!(steps(&current, &ranges), []);
        assert_eq!(steps(&current, &Ranges::default()), [unlink(), Step::Remove { own }]);
        assert_eq!(steps(&table("DROP", &format!("FORWARD -j {own}")), &ranges), [fill()]);
        let hidden = table("ACCEPT", &format!("FORWARD -j DROP; FORWARD -j {own}; {filled}"));
        assert_eq!(steps(&hidden, &ranges), [unlink(), Step::Link { own, chain, before: Some((0, 0)) }]);
    }
}
