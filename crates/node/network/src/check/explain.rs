//! Turns failed traffic tests into one sentence for each cause, with its remedy. Pure.

use super::firewalls::{self, Frontend, Hook, Suspect, Table, Verdict};
use super::other_nodes::{NODE_PORT, OtherNode};
use super::traffic::{Diagnosis, Outcome, Route};
use crate::names::BRIDGE;
use crate::reached::Carrier;
use crate::{overlay, wireguard};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// What is known about the host after a failure.
#[derive(Default)]
pub(super) struct HostState {
    pub(super) cluster_cidrs: Vec<IpNet>,
    pub(super) forwards_ipv4: bool,
    pub(super) forwards_ipv6: bool,
    pub(super) firewalls: Vec<Table>,
    /// The nodes whose pods were not reached, by pod gateway, except those without a route. `None` if unknown.
    pub(super) other_nodes: Option<BTreeMap<IpAddr, OtherNode>>,
    /// The destinations that a routing rule sends to another table than the main one.
    pub(super) detours: BTreeMap<IpAddr, u32>,
    pub(super) has_stp: bool,
}

/// The diagnosis for a network to which no pod can be attached.
pub(super) fn unattached(error: &str) -> Diagnosis {
    let message = format!(
        "pods cannot be attached to the network ({error}): fix that, or restart isopod to set it up again"
    );
    Diagnosis { routes: Vec::new(), message }
}

/// The diagnosis for a node that waits for its pod CIDR.
pub(super) fn without_pod_cidr() -> Diagnosis {
    let message = "the node has no pod CIDR: unless it is still starting, look for the reason in `kubectl describe node`";
    Diagnosis { routes: Vec::new(), message: message.to_owned() }
}

/// Groups the failures by their cause.
pub(super) fn failures(outcomes: &[Outcome], host: &HostState) -> Vec<Diagnosis> {
    let failed: Vec<&Outcome> = outcomes.iter().filter(|outcome| outcome.failure.is_some()).collect();
    let mut groups: Vec<(String, Vec<&Outcome>)> = Vec::new();
    for &outcome in &failed {
        let cause = cause(outcome, &failed, host);
        match groups.iter_mut().find(|group| group.0 == cause) {
            Some(group) => group.1.push(outcome),
            None => groups.push((cause, vec![outcome])),
        }
    }
    let diagnose = |(cause, outcomes): (String, Vec<&Outcome>)| {
        let mut routes: Vec<Route> = Vec::new();
        let mut names = Vec::new();
        for outcome in outcomes {
            if outcome.route == Route::PodToOtherNode {
                names.push(format!("{} at {}", outcome.route.name(), outcome.destination));
            } else if !routes.contains(&outcome.route) {
                names.push(outcome.route.name().to_owned());
            }
            if !routes.contains(&outcome.route) {
                routes.push(outcome.route);
            }
        }
        Diagnosis { routes, message: format!("traffic is cut ({}) {cause}", names.join(", ")) }
    };
    groups.into_iter().map(diagnose).collect()
}

/// The end of the sentence: the cause and the remedy.
fn cause(outcome: &Outcome, failed: &[&Outcome], host: &HostState) -> String {
    let ipv6 = outcome.destination.is_ipv6();
    let fails =
        |route| failed.iter().any(|other| other.route == route && other.destination.is_ipv6() == ipv6);
    // A Service's endpoint is on this node or behind it, so a simpler route that fails too shows where to look.
    let hooks: &[Hook] = match outcome.route {
        Route::PodToNode => &[Hook::Input, Hook::Output],
        Route::NodeToPod => &[Hook::Output, Hook::Input],
        Route::PodToService | Route::PodToDns | Route::PodToApi if fails(Route::PodToNode) => {
            &[Hook::Input, Hook::Output]
        }
        _ if fails(Route::PodToPod) => &[Hook::Forward],
        _ => &[],
    };
    if hooks == [Hook::Forward] && !(if ipv6 { host.forwards_ipv6 } else { host.forwards_ipv4 }) {
        let setting = if ipv6 { "net.ipv6.conf.all.forwarding" } else { "net.ipv4.ip_forward" };
        return format!(
            "because IP forwarding is off: run `sysctl -w {setting}=1`, and set it in /etc/sysctl.d"
        );
    }
    let cidr = host.cluster_cidrs.iter().copied().find(|cidr| cidr.addr().is_ipv6() == ipv6);
    if host.has_stp && fails(Route::PodToNode) {
        return format!(
            "because the bridge {BRIDGE} runs STP: run `ip link set {BRIDGE} type bridge stp_state 0`"
        );
    }
    let mut detours = host.detours.iter().filter(|(destination, _)| destination.is_ipv6() == ipv6);
    if let (Some(cidr), Some((_, table))) = (cidr, detours.next()) {
        let ip = if ipv6 { "ip -6" } else { "ip" };
        return format!(
            "because a routing rule, such as a VPN's, sends pod addresses to the table {table}: run `{ip} rule add to \
             {cidr} lookup main priority 1`, and make that permanent, or exclude {cidr} from the VPN"
        );
    }
    if let Some(cidr) = cidr
        && let Some(suspect) = firewalls::suspect(&host.firewalls, hooks, cidr)
    {
        return firewall(suspect, cidr);
    }
    if let Some(nodes) =
        host.other_nodes.as_ref().filter(|_| outcome.route == Route::PodToOtherNode && hooks.is_empty())
    {
        let missing = "because this node has no route to that pod CIDR: the log says why it cannot add one";
        return nodes
            .get(&outcome.destination)
            .map_or_else(|| missing.to_owned(), |node| between_nodes(*node));
    }
    let advice = match outcome.route {
        _ if !hooks.is_empty() => "look for firewall rules or routes that affect the link isopod0",
        Route::PodToOtherNode => {
            "check that the other node is up, and that firewalls let the nodes exchange pod traffic and UDP ports \
             8472 and 8473"
        }
        Route::PodToApi => {
            "check `kubectl get endpointslices kubernetes`, the firewall's rules for that port, and the log"
        }
        _ => {
            "check `kubectl -n kube-system get endpointslices`, the firewall's rules for port 53, and the log"
        }
    };
    format!("with the error \"{}\": {advice}", outcome.failure.as_deref().unwrap_or_default())
}

/// The cause and the remedy if pod traffic works on this node, and is lost on the way to another.
fn between_nodes(node: OtherNode) -> String {
    const WHERE: &str = "between the nodes, in security groups and host firewalls";
    const THERE: &str = "run `isopod status` on that node, which finds a stopped isopod, a VPN or a firewall there; if it finds nothing";
    let (vxlan, wireguard) = (overlay::PORT, wireguard::PORT);
    match (node.carrier, node.address) {
        (_, Some((ip, false))) => format!(
            "because the node {ip} does not answer at its own address either: start that machine or, if it runs, run \
             `isopod status` on it; the nodes need TCP port {NODE_PORT} and UDP ports {vxlan} and {wireguard}"
        ),
        (Carrier::Direct, Some((ip, true))) => format!(
            "although the node {ip} answers at its own address: {THERE}, the network drops packets with pod addresses, \
             as cloud networks do; the node switches to the overlay network within 30 s, and if this check still fails \
             then, allow UDP port {vxlan} {WHERE}"
        ),
        (Carrier::Vxlan, Some((ip, true))) => format!(
            "although the node {ip} answers, but not through VXLAN: {THERE}, allow UDP port {vxlan} {WHERE}"
        ),
        (Carrier::Wireguard, _) => format!(
            "because the WireGuard tunnel carries no traffic: {THERE}, allow UDP port {wireguard} {WHERE}"
        ),
        (_, None) => "because the overlay network has no address for that node: read the log".to_owned(),
    }
}

fn firewall(suspect: Suspect<'_>, cidr: IpNet) -> String {
    let Suspect { table, chain, hook, verdict } = suspect;
    let ip = if cidr.addr().is_ipv6() { "ip6" } else { "ip" };
    let iptables = |program: String| {
        let matches = match hook {
            Hook::Input => vec!["-i isopod+".to_owned()],
            Hook::Output => vec!["-o isopod+".to_owned()],
            Hook::Forward => vec![format!("-s {cidr}"), format!("-d {cidr}")],
        };
        let commands: Vec<_> =
            matches.iter().map(|rule| format!("{program} -I {chain} {rule} -j ACCEPT")).collect();
        (format!("chain {chain} of {program}"), commands.join("; "))
    };
    let (culprit, command) = match table.frontend {
        Frontend::Iptables => iptables(format!("{ip}tables")),
        Frontend::IptablesLegacy => iptables(format!("{ip}tables-legacy")),
        Frontend::Firewalld => {
            ("firewalld".to_owned(), format!("firewall-cmd --zone=trusted --add-source={cidr}"))
        }
        Frontend::Nft => {
            let matches = match hook {
                Hook::Input => vec!["iifname \"isopod*\"".to_owned()],
                Hook::Output => vec!["oifname \"isopod*\"".to_owned()],
                Hook::Forward => vec![format!("{ip} saddr {cidr}"), format!("{ip} daddr {cidr}")],
            };
            let table = format!("{} {}", table.family, table.name);
            let rules: Vec<_> =
                matches.iter().map(|rule| format!("insert rule {table} {chain} {rule} accept")).collect();
            (format!("chain {chain} of the nftables table {table}"), format!("nft '{}'", rules.join("; ")))
        }
    };
    let because = if verdict == Verdict::Drops { "because" } else { "probably because" };
    format!(
        "{because} {culprit} blocks it: run `{command}`, and make that permanent in the firewall's configuration"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::{Expect, expect};

    fn check(routes: &[Route], forwards_ipv4: bool, firewalls: Vec<Table>, want: Expect) {
        let destination = [10, 42, 1, 1].into();
        let failed = |&route: &Route| Outcome { route, destination, failure: Some("timed out".into()) };
        let outcomes: Vec<Outcome> = routes.iter().map(failed).collect();
        let cluster_cidrs = vec!["10.42.0.0/16".parse().unwrap()];
        let host = HostState {
            cluster_cidrs,
            forwards_ipv4,
            forwards_ipv6: false,
            firewalls,
            other_nodes: None,
            ..HostState::default()
        };
        let text: String = failures(&outcomes, &host).into_iter().map(|found| found.message + "\n").collect();
        want.assert_eq(&text);
    }

    #[test]
    fn each_chain_is_named_once() {
        let ruleset = "table inet host {\nchain incoming {\ntype filter hook input priority 10; policy drop;\n}\n\
                       chain through {\ntype filter hook forward priority 10; policy accept;\nreject\n}\n}";
        check(
            &[Route::PodToNode, Route::PodToPod, Route::PodToDns],
            true,
            firewalls::tests::loaded(ruleset),
            expect![[r#"
                traffic is cut (pod to node, pod to DNS) because chain incoming of the nftables table inet host blocks it: run `nft 'insert rule inet host incoming iifname "isopod*" accept'`, and make that permanent in the firewall's configuration
                traffic is cut (pod to pod) because chain through of the nftables table inet host blocks it: run `nft 'insert rule inet host through ip saddr 10.42.0.0/16 accept; insert rule inet host through ip daddr 10.42.0.0/16 accept'`, and make that permanent in the firewall's configuration
            "#]],
        );
    }

    #[test]
    fn a_cut_between_nodes_names_the_node_and_what_to_open() {
        let destination = [10, 42, 1, 1].into();
        let outcomes =
            [Outcome { route: Route::PodToOtherNode, destination, failure: Some("timed out".into()) }];
        for (carrier, answers, wanted) in [
            (Carrier::Direct, false, "the node 192.0.2.2 does not answer at its own address"),
            (
                Carrier::Direct,
                true,
                "the node 192.0.2.2 answers at its own address: run `isopod status` on that node",
            ),
            (Carrier::Vxlan, true, "if it finds nothing, allow UDP port 8472"),
            (Carrier::Wireguard, true, "allow UDP port 8473"),
        ] {
            let node = OtherNode { carrier, address: Some(([192, 0, 2, 2].into(), answers)) };
            let mut host = HostState {
                cluster_cidrs: Vec::new(),
                forwards_ipv4: true,
                forwards_ipv6: false,
                firewalls: Vec::new(),
                other_nodes: Some([(destination, node)].into()),
                ..HostState::default()
            };
            let message = &failures(&outcomes, &host)[0].message;
            assert!(message.contains(wanted), "{message}");
            host.other_nodes = Some(BTreeMap::new());
            assert!(failures(&outcomes, &host)[0].message.contains("has no route to that pod CIDR"));
        }
    }

    #[test]
    fn the_remedy_fits_the_cause() {
        let legacy = || vec![firewalls::parse_legacy("ip", ":FORWARD DROP [0:0]")];
        check(
            &[Route::PodToPod],
            true,
            legacy(),
            expect![[r#"
                traffic is cut (pod to pod) because chain FORWARD of iptables-legacy blocks it: run `iptables-legacy -I FORWARD -s 10.42.0.0/16 -j ACCEPT; iptables-legacy -I FORWARD -d 10.42.0.0/16 -j ACCEPT`, and make that permanent in the firewall's configuration
            "#]],
        );
        check(
            &[Route::PodToPod],
            false,
            legacy(),
            expect![[r#"
                traffic is cut (pod to pod) because IP forwarding is off: run `sysctl -w net.ipv4.ip_forward=1`, and set it in /etc/sysctl.d
            "#]],
        );
        check(
            &[Route::PodToOtherNode],
            true,
            legacy(),
            expect![[r#"
                traffic is cut (pod to other node at 10.42.1.1) with the error "timed out": check that the other node is up, and that firewalls let the nodes exchange pod traffic and UDP ports 8472 and 8473
            "#]],
        );
    }

    #[test]
    fn a_vpn_and_stp_are_named_instead_of_a_firewall() {
        let destination = [10, 42, 0, 3].into();
        let outcomes = [Route::PodToNode, Route::NodeToPod].map(|route| Outcome {
            route,
            destination,
            failure: Some("timed out".into()),
        });
        let host =
            || HostState { cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()], ..HostState::default() };
        for (host, wanted) in [
            (
                HostState { detours: [(destination, 52)].into(), ..host() },
                "table 52: run `ip rule add to 10.42.0.0/16 lookup main",
            ),
            (HostState { has_stp: true, ..host() }, "stp_state 0"),
        ] {
            let found = failures(&outcomes, &host);
            assert!(found.len() == 1 && found[0].message.contains(wanted), "{found:?}");
        }
    }
}
