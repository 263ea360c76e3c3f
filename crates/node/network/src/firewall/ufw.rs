//! Applies the rules of `ufw deny` and `ufw reject` to published ports.
//!
//! ufw filters after NAT. By then a connection to a NodePort, a host port or an Ingress has another address and port,
//! and is usually forwarded, so those rules miss it. isopod's chains repeat them for the original address and port.
//! A jump to ufw's chain would not do, and would keep ufw from deleting it.

use super::iptables;
use super::program::FirewallError;
use ipnet::IpNet;
use isopod_netfilter::Family as IpFamily;
use isopod_netfilter::nftables::{Constant, Field, Statement};
use isopod_netfilter::ruleset::{Table, Verdict};

/// The chains with the rules for incoming connections, for IPv4 and IPv6.
const CHAINS: [&str; 2] = ["ufw-user-input", "ufw6-user-input"];

/// A rule that the administrator gave to ufw.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UserRule {
    pub(super) matches: Vec<Match>,
    pub(super) is_allow: bool,
}

/// A condition on a connection as it was before NAT. Ports are inclusive ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Match {
    Interface(String),
    Protocol(String),
    Source(IpNet),
    Destination(IpNet),
    SourcePorts(u16, u16),
    DestinationPorts(u16, u16),
}

impl Match {
    pub(super) fn iptables(&self) -> String {
        match self {
            Self::Interface(name) => format!("-i {name}"),
            Self::Protocol(name) => format!("-p {name}"),
            Self::Source(range) => format!("-s {range}"),
            Self::Destination(range) => format!("-m conntrack --ctorigdst {range}"),
            Self::SourcePorts(first, last) => format!("-m conntrack --ctorigsrcport {first}:{last}"),
            Self::DestinationPorts(first, last) => format!("-m conntrack --ctorigdstport {first}:{last}"),
        }
    }

    pub(super) fn nft(&self) -> Statement {
        let (field, value) = match *self {
            Self::Interface(ref name) => (Field::InputLink, Constant::Link(name.replace('+', "*"))),
            Self::Protocol(ref name) => (Field::Protocol, Constant::Protocol(protocol_number(name))),
            Self::Source(range) => (Field::Source(IpFamily::of(range.addr())), Constant::Cidr(range)),
            Self::Destination(range) => {
                (Field::OriginalDestination(IpFamily::of(range.addr())), Constant::Cidr(range))
            }
            Self::SourcePorts(first, last) => (Field::OriginalSourcePort, Constant::ports(first, last)),
            Self::DestinationPorts(first, last) => (Field::OriginalPort, Constant::ports(first, last)),
        };
        Statement::is(field, value)
    }
}

/// Only protocols with ports can be published. Other names get a reserved number, which matches nothing.
fn protocol_number(name: &str) -> u8 {
    let known = isopod_netfilter::Protocol::ALL.into_iter().find(|protocol| protocol.word() == name);
    known.map(isopod_netfilter::Protocol::number).or_else(|| name.parse().ok()).unwrap_or(u8::MAX)
}

/// ufw's rules in a table, up to the last that denies. `variant` is `legacy` or `nft`.
pub(super) async fn read(variant: &str, table: &Table) -> Result<Vec<UserRule>, FirewallError> {
    let chains = table.chains.iter().filter(|chain| CHAINS.contains(&chain.name.as_str()));
    let denies = chains.flat_map(|chain| &chain.rules).any(|rule| rule.verdict == Verdict::Deny);
    if !denies {
        return Ok(Vec::new());
    }
    Ok(parse(&iptables::save(variant, table.family).await?))
}

fn parse(saved: &str) -> Vec<UserRule> {
    let mut out = Vec::new();
    for line in saved.lines() {
        if let ["-A", chain, words @ ..] = &iptables::words(line)[..]
            && CHAINS.contains(chain)
        {
            out.extend(rules(words).into_iter().flatten());
        }
    }
    out.truncate(out.iter().rposition(|rule| !rule.is_allow).map_or(0, |at| at + 1));
    out
}

/// One rule for each port of a list. `None` for the rules with which ufw logs and limits rates.
fn rules(words: &[&str]) -> Option<Vec<UserRule>> {
    let mut alternatives: Vec<Vec<Match>> = vec![Vec::new()];
    for pair in words.chunks_exact(2) {
        let any_of = match (pair[0], pair[1]) {
            ("-m" | "--comment", _) => continue,
            ("-i", name) => vec![Match::Interface(name.to_owned())],
            ("-p", name) => vec![Match::Protocol(name.to_owned())],
            ("-s", range) => vec![Match::Source(range.parse().ok()?)],
            ("-d", range) => vec![Match::Destination(range.parse().ok()?)],
            ("--sport" | "--sports", list) => ports(list, Match::SourcePorts)?,
            ("--dport" | "--dports", list) => ports(list, Match::DestinationPorts)?,
            ("-j", target) => {
                let is_allow = target == "ACCEPT" || target.ends_with("-user-limit-accept");
                let rules = alternatives.into_iter().map(|matches| UserRule { matches, is_allow });
                return (is_allow || matches!(target, "DROP" | "REJECT")).then(|| rules.collect());
            }
            _ => return None,
        };
        let mut longer = Vec::new();
        for matches in &alternatives {
            longer.extend(any_of.iter().map(|one| [&matches[..], std::slice::from_ref(one)].concat()));
        }
        alternatives = longer;
    }
    None
}

/// Parses a list such as `80,8000:8080`.
fn ports(list: &str, kind: fn(u16, u16) -> Match) -> Option<Vec<Match>> {
    let range = |item: &str| {
        let (first, last) = item.split_once(':').unwrap_or((item, item));
        Some(kind(first.parse().ok()?, last.parse().ok()?))
    };
    list.split(',').map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::firewall::exceptions::tests::ranges;
    use expect_test::expect;
    use isopod_netfilter::ruleset::{Family, Hook};

    #[test]
    fn rules_are_repeated_in_order_for_the_original_destination() {
        let saved = r#"-A ufw-user-forward -s 192.0.2.1/32 -j DROP
-A ufw-user-input -s 192.0.2.7/32 -j ACCEPT
-A ufw-user-input -p tcp -m tcp --dport 22 -m conntrack --ctstate NEW -m recent --set
-A ufw-user-input -s 192.0.2.9/32 -j ufw-user-logging-input
-A ufw-user-input -s 192.0.2.9/32 -d 192.0.2.2/32 -j DROP
-A ufw-user-input -i eth0 -p tcp -m multiport --dports 80,30000:32767 -m comment --comment "a b" -j REJECT --reject-with tcp-reset
-A ufw-user-input -p tcp -m tcp --dport 443 -j ACCEPT
"#;
        let rules = ranges(&[]).exceptions(Family::Ip, Hook::Input, &parse(saved));
        expect![[r#"
            -i isopod+ -j ACCEPT
            -m conntrack --ctorigdst 10.43.0.0/16 -j RETURN
            -s 192.0.2.7/32 -d 10.42.0.0/16 -m conntrack --ctstate DNAT -j ACCEPT
            -s 192.0.2.7/32 -m mark --mark 0x4000/0x4000 -m conntrack --ctstate DNAT -j ACCEPT
            -s 192.0.2.9/32 -m conntrack --ctorigdst 192.0.2.2/32 -j RETURN
            -i eth0 -p tcp -m conntrack --ctorigdstport 80:80 -j RETURN
            -i eth0 -p tcp -m conntrack --ctorigdstport 30000:32767 -j RETURN
            -d 10.42.0.0/16 -m conntrack --ctstate DNAT -j ACCEPT
            -m mark --mark 0x4000/0x4000 -m conntrack --ctstate DNAT -j ACCEPT
        "#]]
        .assert_eq(&rules.iter().map(|rule| rule.iptables() + "\n").collect::<String>());
    }
}
