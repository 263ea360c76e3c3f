//! The pod network's nftables tables: masquerading of cluster egress, host ports and loopback protection. Pure.
//!
//! `route_localnet` is deliberately left off, so that services bound to loopback are unreachable from outside (see
//! CVE-2020-8558). Connections from 127.0.0.1 to host ports are [forwarded in userspace](crate::loopback) instead.

use crate::addresses::Lease;
use crate::overlay::PORT;
use crate::{BRIDGE, TABLE};
use ipnet::IpNet;
use isopod_netfilter::nftables::BaseChain::{Filter, Nat};
use isopod_netfilter::nftables::HookPoint::{Forward, Output, Postrouting, Prerouting};
use isopod_netfilter::nftables::{
    Constant, Element, ElementData, Field, Relation, Rule, Script, Set, SetData, Statement, TableWriter,
};
use isopod_netfilter::{Family, Protocol};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// What happens to the elements of a pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Add,
    /// A missing element is an error.
    Delete,
}

impl Verb {
    pub(crate) fn write(self, table: &mut TableWriter<'_>, set: &str, element: Element) {
        match self {
            Self::Add => table.add_elements(set, vec![element]),
            Self::Delete => table.delete_elements(set, vec![element]),
        }
    }
}

/// What the tables depend on.
pub(crate) struct Inputs<'a> {
    pub(crate) cluster_cidrs: &'a [IpNet],
    pub(crate) service_cidrs: &'a [IpNet],
    pub(crate) leases: &'a BTreeMap<IpAddr, Lease>,
}

/// The script that recreates all tables.
pub(crate) fn full(inputs: &Inputs<'_>) -> Script {
    let mut out = Script::default();
    table(&mut out, inputs, Family::V4);
    if inputs.cluster_cidrs.iter().any(|net| net.addr().is_ipv6()) {
        table(&mut out, inputs, Family::V6);
    }
    for (ip, lease) in inputs.leases {
        host_ports(&mut out, Verb::Add, *ip, lease);
    }
    out
}

/// The addresses to which a frame is not unicast.
pub(crate) fn multicast(family: Family) -> Constant {
    let cidr = if family == Family::V4 { "224.0.0.0/4" } else { "ff00::/8" };
    Constant::Cidr(cidr.parse().expect("a literal CIDR"))
}

fn table(out: &mut Script, inputs: &Inputs<'_>, family: Family) {
    let (from, to) = (Field::Source(family), Field::Destination(family));
    let mut table = out.table(family, TABLE);
    table.recreate(Some("Pod network (isopod)"));
    let pod = SetData::Endpoint(family, Protocol::Tcp);
    table.set(Set::map("hostports", &[Field::Protocol, Field::AnyPort], pod.clone()));
    table.set(Set::map("hostports-at", &[to, Field::Protocol, Field::AnyPort], pod));
    table.set(Set::new("hostport-pods", &[from, to]));
    let mut translations = Vec::new();
    for protocol in Protocol::ALL {
        let key = [to, Field::Protocol, Field::Port(protocol)];
        for (key, map) in [(&key[..], "hostports-at"), (&key[1..], "hostports")] {
            translations.push(vec![Statement::Dnat(family, key.to_vec(), map.into())]);
        }
    }
    table.chain("host-ports", translations);
    let (loopback, bridge) = (|| Constant::loopback(family), || Constant::Link(BRIDGE.into()));
    let foreign = Statement::is_not(Field::InputLink, Constant::Link("lo".into()));
    let martian = |field| vec![foreign.clone(), Statement::is(field, loopback()), Statement::DROP];
    table.base_chain("loopback", Filter(Prerouting, -300), vec![martian(to), martian(from)]);
    let to_node =
        |field| vec![Statement::ToLocal, Statement::is_not(field, loopback()), Statement::jump("host-ports")];
    // Before kube-proxy's, so that a host port wins over a node port of the same number.
    table.base_chain("hostport-prerouting", Nat(Prerouting, -101), vec![to_node(to)]);
    // What comes from loopback itself could not leave towards the pod.
    table.base_chain("hostport-output", Nat(Output, -101), vec![to_node(from)]);
    // Pods deliberately talk through the gateway, so it must not send them ICMP redirects.
    let redirect =
        vec![Statement::is(Field::OutputLink, bridge()), Statement::IsRedirect(family), Statement::DROP];
    table.base_chain("redirects", Filter(Output, 0), vec![redirect]);
    if let Some(elsewhere) = within(to, Relation::IsNot, inputs.cluster_cidrs, family) {
        // Nodes accept overlay packets from each other's addresses, and masquerading would give a pod one of those.
        let is_overlay = Statement::is(Field::Port(Protocol::Udp), Constant::Port(PORT));
        let forged = vec![Statement::is(Field::InputLink, bridge()), is_overlay, elsewhere, Statement::DROP];
        table.base_chain("overlay", Filter(Forward, 0), vec![forged]);
    }
    table.base_chain("leaving", Nat(Postrouting, 100), masquerading(inputs, family));
}

/// Compares an address with those of `ranges` that are of the family. `None` if there are none.
fn within(field: Field, relation: Relation, ranges: &[IpNet], family: Family) -> Option<Statement> {
    let own = ranges.iter().filter(|range| Family::of(range.addr()) == family);
    let own: Vec<Constant> = own.copied().map(Constant::Cidr).collect();
    (!own.is_empty()).then_some(Statement::AnyOf(field, relation, own))
}

fn masquerading(inputs: &Inputs<'_>, family: Family) -> Vec<Rule> {
    let (from, to) = (Field::Source(family), Field::Destination(family));
    let hairpin =
        vec![Statement::IsDnat, Statement::is_in(&[from, to], "hostport-pods"), Statement::Masquerade];
    let Some(from_pod) = within(from, Relation::Is, inputs.cluster_cidrs, family) else {
        return vec![hairpin];
    };
    let mut leaving = vec![from_pod];
    leaving.extend(within(to, Relation::IsNot, inputs.cluster_cidrs, family));
    // Service traffic is not masqueraded, since kube-proxy in userspace mode needs the client's address.
    leaving.extend(within(to, Relation::IsNot, inputs.service_cidrs, family));
    leaving.extend([Statement::is_not(to, multicast(family)), Statement::Masquerade]);
    vec![hairpin, leaving]
}

/// Writes the commands that add or delete the host ports of one address.
pub(crate) fn host_ports(out: &mut Script, verb: Verb, pod: IpAddr, lease: &Lease) {
    let mut table = out.table(Family::of(pod), TABLE);
    let ports = lease.host_ports.iter().filter(|p| p.host_ip.is_none_or(|at| same_family(at, pod)));
    for port in ports.clone() {
        let at = port.host_ip.filter(|at| !at.is_unspecified());
        let frontend = [crate::forward::protocol(port).into(), Constant::Port(port.host_port)];
        let key = at.map(Constant::Address).into_iter().chain(frontend).collect();
        let element = Element { key, data: ElementData::Endpoint((pod, port.container_port).into()) };
        verb.write(&mut table, if at.is_some() { "hostports-at" } else { "hostports" }, element);
    }
    if ports.count() > 0 {
        verb.write(&mut table, "hostport-pods", Element::member(vec![Constant::Address(pod); 2]));
    }
}

fn same_family(a: IpAddr, b: IpAddr) -> bool {
    a.is_ipv4() == b.is_ipv4()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::LeasedPort;
    use expect_test::expect;
    use isopod_netfilter::netlink::Netlink;
    use isopod_testkit::nft;

    fn lease() -> Lease {
        let port = |host_ip: Option<&str>| LeasedPort {
            protocol: "tcp".into(),
            container_port: 80,
            host_port: 8080,
            host_ip: host_ip.map(|ip| ip.parse().unwrap()),
        };
        Lease {
            sandbox_id: "s".into(),
            namespace: "ns".into(),
            name: "web".into(),
            uid: "u".into(),
            link: "isopod0123".into(),
            host_ports: vec![port(None), port(Some("192.0.2.1")), port(Some("::"))],
        }
    }

    /// In network namespaces, which needs root.
    #[test]
    fn pod_network_rules_via_netlink_equal_those_loaded_by_nft() {
        let cidrs = |all: &[&str]| -> Vec<IpNet> { all.iter().map(|one| one.parse().unwrap()).collect() };
        let ips: [IpAddr; 2] = [[10, 42, 0, 2].into(), [0xfd42, 0, 0, 0, 0, 0, 0, 2].into()];
        // The last port repeats the first in IPv6, and an element cannot be deleted twice.
        let lease = Lease { host_ports: lease().host_ports[..2].to_vec(), ..lease() };
        let leases = ips.map(|ip| (ip, lease.clone())).into();
        let cluster = cidrs(&["10.42.0.0/16", "fd42::/47"]);
        let services = cidrs(&["10.43.0.0/16", "10.96.0.0/12", "10.96.0.0/24", "fd43::/112"]);
        let tables = full(&Inputs { cluster_cidrs: &cluster, service_cidrs: &services, leases: &leases });
        let mut deletion = crate::sources::pod(Verb::Delete, &lease.link, ips);
        for ip in ips {
            host_ports(&mut deletion, Verb::Delete, ip, &lease);
        }
        let sources = crate::sources::table(Some([10, 42, 0, 1].into()), &leases);
        let [overlay, overlay6] =
            [Family::V4, Family::V6].map(|one| crate::overlay::filter(one, &ips.into()));
        let [relay, relay6] =
            ips.map(|ip| crate::load_balancer::relay::script(Family::of(ip), &[(ip, ip)].into()));
        let scripts = [tables.clone(), sources, overlay, overlay6, relay, relay6, deletion, tables];
        nft::assert_equivalent(&scripts, |script| {
            nft::block_on(isopod_netfilter::apply(&mut Netlink::default(), script.clone())).unwrap();
        });
    }

    #[test]
    fn full_ruleset_renders_as_the_expected_nft_script() {
        let leases = [(IpAddr::from([10, 42, 0, 2]), lease())].into();
        let cluster = ["10.42.0.0/16".parse().unwrap()];
        let services = ["10.43.0.0/16".parse().unwrap()];
        expect![[r#"
            add table ip isopod-net
            delete table ip isopod-net
            add table ip isopod-net { comment "Pod network (isopod)" ; }
            add map ip isopod-net hostports { type inet_proto . inet_service : ipv4_addr . inet_service ; }
            add map ip isopod-net hostports-at { type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service ; }
            add set ip isopod-net hostport-pods { type ipv4_addr . ipv4_addr ; }
            add chain ip isopod-net host-ports
            add rule ip isopod-net host-ports dnat ip to ip daddr . meta l4proto . tcp dport map @hostports-at
            add rule ip isopod-net host-ports dnat ip to meta l4proto . tcp dport map @hostports
            add rule ip isopod-net host-ports dnat ip to ip daddr . meta l4proto . udp dport map @hostports-at
            add rule ip isopod-net host-ports dnat ip to meta l4proto . udp dport map @hostports
            add rule ip isopod-net host-ports dnat ip to ip daddr . meta l4proto . sctp dport map @hostports-at
            add rule ip isopod-net host-ports dnat ip to meta l4proto . sctp dport map @hostports
            add chain ip isopod-net loopback { type filter hook prerouting priority -300 ; }
            add rule ip isopod-net loopback iifname != "lo" ip daddr 127.0.0.0/8 drop
            add rule ip isopod-net loopback iifname != "lo" ip saddr 127.0.0.0/8 drop
            add chain ip isopod-net hostport-prerouting { type nat hook prerouting priority -101 ; }
            add rule ip isopod-net hostport-prerouting fib daddr type local ip daddr != 127.0.0.0/8 jump host-ports
            add chain ip isopod-net hostport-output { type nat hook output priority -101 ; }
            add rule ip isopod-net hostport-output fib daddr type local ip saddr != 127.0.0.0/8 jump host-ports
            add chain ip isopod-net redirects { type filter hook output priority 0 ; }
            add rule ip isopod-net redirects oifname "isopod0" icmp type redirect drop
            add chain ip isopod-net overlay { type filter hook forward priority 0 ; }
            add rule ip isopod-net overlay iifname "isopod0" udp dport 8472 ip daddr != { 10.42.0.0/16 } drop
            add chain ip isopod-net leaving { type nat hook postrouting priority 100 ; }
            add rule ip isopod-net leaving ct status dnat ip saddr . ip daddr @hostport-pods masquerade fully-random
            add rule ip isopod-net leaving ip saddr { 10.42.0.0/16 } ip daddr != { 10.42.0.0/16 } ip daddr != { 10.43.0.0/16 } ip daddr != 224.0.0.0/4 masquerade fully-random
            add element ip isopod-net hostports { tcp . 8080 : 10.42.0.2 . 80 }
            add element ip isopod-net hostports-at { 192.0.2.1 . tcp . 8080 : 10.42.0.2 . 80 }
            add element ip isopod-net hostport-pods { 10.42.0.2 . 10.42.0.2 }
        "#]]
        .assert_eq(&full(&Inputs { cluster_cidrs: &cluster, service_cidrs: &services, leases: &leases }).to_string());
    }
}
