//! The traffic that a host firewall must accept for the pod network, as rules of iptables and of nftables. Pure.
//!
//! Nothing here admits an outside client to a port of the host. Such a client reaches only what a Service, an Ingress
//! or a `hostPort` publishes, which is recognized by its DNAT.

use super::ufw::{Match, UserRule};
use ipnet::IpNet;
use isopod_netfilter::nftables::{Constant, Field, Rule, Statement};
use isopod_netfilter::ruleset::{Family, Hook};
use std::net::IpAddr;

/// The names of the bridge, the tunnels and the userspace proxy's link start with this.
pub(super) const LINK_PREFIX: &str = "isopod";

/// The mark with which kube-proxy selects packets for masquerading.
const MASQUERADE_MARK: u32 = 0x4000;

/// The addresses that the exceptions depend on.
#[derive(Debug, Clone, Default)]
pub(super) struct Ranges {
    /// The cluster's pod CIDRs.
    pub(super) pods: Vec<IpNet>,
    pub(super) services: Vec<IpNet>,
    /// The nodes that are reached without a tunnel, whose packets arrive on a link of the host.
    pub(super) direct_nodes: Vec<IpAddr>,
}

/// A rule of isopod's chains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Exception {
    /// From local pods, or through a tunnel.
    FromOwnLinks,
    /// To pods, in a connection whose first packet was accepted.
    EstablishedToOwnLinks,
    /// The same for a published connection that is served on another node.
    EstablishedPublished,
    /// From a source to a destination.
    Between(IpNet, IpNet),
    /// Leaves the chain: cluster IPs are subject to DNAT too, but are not published.
    SkipClusterIps(IpNet),
    /// Published, and served by a pod or by the ingress controller on the pods' gateway.
    PublishedTo(IpNet),
    /// Published by kube-proxy, and served elsewhere, such as by a `hostNetwork` pod.
    PublishedMasqueraded,
    /// Leaves the chain, so that the firewall's default applies.
    Skip,
    /// Another rule, for only some packets.
    Matching(Vec<Match>, Box<Exception>),
}

impl Ranges {
    /// The rules for a hook of a table, in order. Empty if the cluster does not use the table's IP family.
    pub(super) fn exceptions(&self, family: Family, hook: Hook, ufw: &[UserRule]) -> Vec<Exception> {
        let fits =
            |range: &IpNet| family == Family::Inet || range.addr().is_ipv6() == (family == Family::Ip6);
        let pods: Vec<IpNet> = self.pods.iter().copied().filter(fits).collect();
        if pods.is_empty() {
            return Vec::new();
        }
        let mut out = vec![Exception::FromOwnLinks];
        if hook == Hook::Forward {
            out.extend([Exception::EstablishedToOwnLinks, Exception::EstablishedPublished]);
        }
        for to in &pods {
            let same_family = |range: &IpNet| range.addr().is_ipv6() == to.addr().is_ipv6();
            let nodes: Vec<IpNet> =
                self.direct_nodes.iter().map(|node| IpNet::from(*node)).filter(same_family).collect();
            // Without such nodes, a pod's address on a link of the host is forged.
            if !nodes.is_empty() {
                out.extend(
                    pods.iter().copied().filter(same_family).map(|from| Exception::Between(from, *to)),
                );
            }
            out.extend(nodes.into_iter().map(|from| Exception::Between(from, *to)));
        }
        out.extend(self.services.iter().copied().filter(fits).map(Exception::SkipClusterIps));
        let published: Vec<Exception> =
            pods.into_iter().map(Exception::PublishedTo).chain([Exception::PublishedMasqueraded]).collect();
        for rule in ufw {
            let verdicts = if rule.is_allow { published.clone() } else { vec![Exception::Skip] };
            out.extend(
                verdicts.into_iter().map(|then| Exception::Matching(rule.matches.clone(), Box::new(then))),
            );
        }
        out.extend(published);
        out
    }
}

impl Exception {
    pub(super) fn iptables(&self) -> String {
        match self {
            Self::FromOwnLinks => format!("-i {LINK_PREFIX}+ -j ACCEPT"),
            Self::EstablishedToOwnLinks => {
                format!("-o {LINK_PREFIX}+ -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT")
            }
            Self::EstablishedPublished => {
                "-m conntrack --ctstate RELATED,ESTABLISHED -m conntrack --ctstate DNAT -j ACCEPT".to_owned()
            }
            Self::Between(from, to) => format!("-s {from} -d {to} -j ACCEPT"),
            Self::SkipClusterIps(range) => format!("-m conntrack --ctorigdst {range} -j RETURN"),
            Self::PublishedTo(range) => format!("-d {range} -m conntrack --ctstate DNAT -j ACCEPT"),
            Self::PublishedMasqueraded => {
                format!(
                    "-m mark --mark {MASQUERADE_MARK:#x}/{MASQUERADE_MARK:#x} -m conntrack --ctstate DNAT -j ACCEPT"
                )
            }
            Self::Skip => "-j RETURN".to_owned(),
            Self::Matching(matches, then) => {
                matches.iter().map(|one| one.iptables() + " ").chain([then.iptables()]).collect()
            }
        }
    }

    pub(super) fn nft(&self) -> Rule {
        use Statement::{IsDnat, IsEstablished};
        let own = |field| Statement::is(field, Constant::Link(format!("{LINK_PREFIX}*")));
        let within = |field: fn(isopod_netfilter::Family) -> Field, range: &IpNet| {
            Statement::is(field(isopod_netfilter::Family::of(range.addr())), Constant::Cidr(*range))
        };
        match self {
            Self::FromOwnLinks => vec![own(Field::InputLink), Statement::ACCEPT],
            Self::EstablishedToOwnLinks => vec![own(Field::OutputLink), IsEstablished, Statement::ACCEPT],
            Self::EstablishedPublished => vec![IsEstablished, IsDnat, Statement::ACCEPT],
            Self::Between(from, to) => {
                vec![within(Field::Source, from), within(Field::Destination, to), Statement::ACCEPT]
            }
            Self::SkipClusterIps(range) => vec![within(Field::OriginalDestination, range), Statement::RETURN],
            Self::PublishedTo(range) => vec![within(Field::Destination, range), IsDnat, Statement::ACCEPT],
            Self::PublishedMasqueraded => vec![Statement::Marked(MASQUERADE_MARK), IsDnat, Statement::ACCEPT],
            Self::Skip => vec![Statement::RETURN],
            Self::Matching(matches, then) => matches.iter().map(Match::nft).chain(then.nft()).collect(),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use expect_test::expect;
    use isopod_netfilter::nftables::rule_text;

    pub(in crate::firewall) fn ranges(direct_nodes: &[&str]) -> Ranges {
        Ranges {
            pods: vec!["10.42.0.0/16".parse().unwrap()],
            services: vec!["10.43.0.0/16".parse().unwrap()],
            direct_nodes: direct_nodes.iter().map(|node| node.parse().unwrap()).collect(),
        }
    }

    fn lines(ranges: &Ranges, family: Family, hook: Hook, render: fn(&Exception) -> String) -> String {
        ranges.exceptions(family, hook, &[]).iter().map(|rule| render(rule) + "\n").collect()
    }

    #[test]
    fn a_single_node_trusts_no_address() {
        expect![[r#"
            -i isopod+ -j ACCEPT
            -m conntrack --ctorigdst 10.43.0.0/16 -j RETURN
            -d 10.42.0.0/16 -m conntrack --ctstate DNAT -j ACCEPT
            -m mark --mark 0x4000/0x4000 -m conntrack --ctstate DNAT -j ACCEPT
        "#]]
        .assert_eq(&lines(&ranges(&[]), Family::Ip, Hook::Input, Exception::iptables));
        assert!(ranges(&[]).exceptions(Family::Ip6, Hook::Input, &[]).is_empty());
    }

    #[test]
    fn other_nodes_reach_only_pod_addresses_of_their_family() {
        let mut ranges = ranges(&["192.0.2.7"]);
        ranges.pods.push("fd42::/48".parse().unwrap());
        expect![[r#"
            iifname "isopod*" accept
            oifname "isopod*" ct state established,related accept
            ct state established,related ct status dnat accept
            ip saddr 10.42.0.0/16 ip daddr 10.42.0.0/16 accept
            ip saddr 192.0.2.7/32 ip daddr 10.42.0.0/16 accept
            ct original ip daddr 10.43.0.0/16 return
            ip daddr 10.42.0.0/16 ct status dnat accept
            ip6 daddr fd42::/48 ct status dnat accept
            meta mark and 0x4000 != 0 ct status dnat accept
        "#]]
        .assert_eq(&lines(&ranges, Family::Inet, Hook::Forward, |rule| rule_text(&rule.nft())));
    }
}
