//! The fixed skeleton of each table: its sets, maps and hooks.

use crate::chains::slot_field;
use crate::input::{Family, NodePortAddresses, NodeView, Protocol};
use crate::model::affinity_map;
use crate::{HOLD_QUEUE, TABLE};
use isopod_nftables::Field::{AnyPort, Destination, OriginalDestination, OriginalPort, Port, Source};
use isopod_nftables::{
    BaseChain, Constant, Field, HookPoint, QueueSupport, Relation, Rule, Script, Set, SetData, SetKind,
    Statement,
};

/// Maximum number of session affinity entries per family and protocol, which bounds kernel memory (about 150 bytes
/// each). Beyond it, new clients are balanced without affinity.
pub const AFFINITY_CLIENTS_MAX: u32 = 1_048_576;

/// The key of a node port.
const NODE_PORT: [Field; 2] = [Field::Protocol, AnyPort];

/// The key of a frontend with an address.
fn frontend(family: Family) -> [Field; 3] {
    [Destination(family), Field::Protocol, AnyPort]
}

/// The key of a client at such a frontend. In an interval set, nftables 1.0 makes the kernel byte-swap `meta l4proto`,
/// and newer kernels refuse to swap a single byte, so a listing with it could not be loaded.
fn client(family: Family) -> [Field; 4] {
    [Destination(family), Field::NextHeader(family), AnyPort, Source(family)]
}

/// Writes the commands that replace the table with one that has its sets, maps and hooks, but no Services.
pub fn skeleton(script: &mut Script, family: Family, view: &NodeView) {
    let mut table = script.table(family, TABLE);
    table.recreate(Some("Service rules of kube-proxy (isopod)"));
    sets(family, view).into_iter().for_each(|set| table.set(set));
    for (name, rules) in plain_chains(family, view) {
        table.chain(name, rules);
    }
    for (name, base, rules) in hooks(family, view) {
        table.base_chain(name, base, rules);
    }
    if let Some(support) = view.queue {
        table.set(Set::new("held-services", &frontend(family)));
        table.set(Set::new("held-nodeports", &NODE_PORT));
        table.chain("hold", hold(family, view, support));
        // After the firewall and before DNAT, so that a released packet takes the usual path from its start.
        for (name, hook) in [("hold-prerouting", HookPoint::Prerouting), ("hold-output", HookPoint::Output)] {
            let on_new = vec![Statement::IsNew, Statement::jump("hold")];
            table.base_chain(name, BaseChain::Filter(hook, -105), vec![on_new]);
        }
    }
}

/// While no process reads the queue, as in a restart, packets are dropped, and clients send them again.
fn hold(family: Family, view: &NodeView, support: QueueSupport) -> Vec<Rule> {
    let queue = || Statement::Queue(HOLD_QUEUE, support);
    let mut at_node_port = to_node_port_address(family, &view.node_port_addresses);
    at_node_port.extend([Statement::is_in(&NODE_PORT, "held-nodeports"), queue()]);
    vec![vec![Statement::is_in(&frontend(family), "held-services"), queue()], at_node_port]
}

fn sets(family: Family, view: &NodeView) -> Vec<Set> {
    let (address, frontend) = (Destination(family), frontend(family));
    let mut sets = vec![
        Set::new("cluster-ips", &[address]),
        Set::new("nodeport-ips", &[address]),
        Set::new("hairpin", &[Source(family), address]),
        Set::new("firewalled", &frontend),
        Set { kind: SetKind::Ranges, ..Set::new("firewall-allow", &client(family)) },
        Set::map("affinity-ips", &frontend, SetData::Verdict),
        Set::map("affinity-nodeports", &NODE_PORT, SetData::Verdict),
        Set::new("refused-services", &frontend),
        Set::new("refused-nodeports", &NODE_PORT),
        Set::new("silent-services", &frontend),
        Set::new("silent-nodeports", &NODE_PORT),
        Set::map("service-ips", &frontend, SetData::Verdict),
        Set::map("service-nodeports", &NODE_PORT, SetData::Verdict),
    ];
    let slot = slot_field(Field::Random { count: 2, first: 0 }, view);
    for protocol in Protocol::ALL {
        let (word, port) = (protocol.word(), Port(protocol));
        let map = |name: &str, key: &[Field]| Set::map(name, key, SetData::Endpoint(family, protocol));
        sets.extend([
            map(&format!("endpoints-{word}"), &[address, port, slot]),
            map(&format!("nodeport-endpoints-{word}"), &[port, slot]),
            Set {
                kind: SetKind::Dynamic(AFFINITY_CLIENTS_MAX),
                ..map(affinity_map(protocol), &[address, port, Source(family)])
            },
        ]);
    }
    sets
}

/// Chains that the hooks jump to, in an order in which none names a later one.
fn plain_chains(family: Family, view: &NodeView) -> Vec<(&'static str, Vec<Rule>)> {
    let (address, frontend) = (Destination(family), frontend(family));
    let local = to_node_port_address(family, &view.node_port_addresses);
    let at_node_port = |rest: &[Statement]| [&local[..], rest].concat();
    let to_refuse = || Statement::goto("refuse");
    let mut unallocated = vec![vec![Statement::is_in(&[address], "cluster-ips"), to_refuse()]];
    for cidr in view.service_cidrs.iter().filter(|n| Family::of(n.addr()) == family) {
        unallocated.push(vec![Statement::is(address, Constant::Cidr(*cidr)), Statement::DROP]);
    }
    let mut learn = Vec::new();
    for protocol in Protocol::ALL {
        let original = [OriginalDestination(family), Field::Protocol, OriginalPort];
        for (key, map) in [(&original[..], "affinity-ips"), (&original[1..], "affinity-nodeports")] {
            let dispatch = Statement::Dispatch(key.to_vec(), map.into());
            learn.push(vec![Statement::is(Field::Protocol, protocol.into()), dispatch]);
        }
    }
    let services = vec![
        vec![Statement::Dispatch(frontend.to_vec(), "service-ips".into())],
        at_node_port(&[Statement::Dispatch(NODE_PORT.to_vec(), "service-nodeports".into())]),
    ];
    let firewall = vec![
        Statement::is_in(&frontend, "firewalled"),
        Statement::is_not_in(&client(family), "firewall-allow"),
        Statement::DROP,
    ];
    let unserved = vec![
        vec![Statement::is_in(&frontend, "refused-services"), to_refuse()],
        vec![Statement::is_in(&frontend, "silent-services"), Statement::DROP],
        at_node_port(&[Statement::is_in(&NODE_PORT, "refused-nodeports"), to_refuse()]),
        at_node_port(&[Statement::is_in(&NODE_PORT, "silent-nodeports"), Statement::DROP]),
    ];
    vec![
        ("mark-masquerade", vec![vec![Statement::SetMark(1 << view.masquerade_bit)]]),
        ("refuse", refuse(family)),
        ("services", services),
        ("firewall", vec![firewall]),
        ("unserved", unserved),
        ("unallocated", unallocated),
        ("learn", learn),
    ]
}

/// The statements that match packets to an address on which NodePorts are served.
fn to_node_port_address(family: Family, addresses: &NodePortAddresses) -> Vec<Statement> {
    let address = Destination(family);
    if matches!(addresses, NodePortAddresses::Only(_)) {
        return vec![Statement::is_in(&[address], "nodeport-ips")];
    }
    let ranges: Vec<Constant> = addresses.ranges(family).into_iter().map(Constant::Cidr).collect();
    let within = (!ranges.is_empty()).then_some(Statement::AnyOf(address, Relation::Is, ranges));
    let local = [Statement::ToLocal, Statement::is_not(address, Constant::loopback(family))];
    within.into_iter().chain(local).collect()
}

/// The rules that reject a packet. In IPv6, redirects to pods count against the per-host ICMP rate limit and cannot be
/// disabled, so TCP is rejected with a reset there.
fn refuse(family: Family) -> Vec<Rule> {
    let reset = || vec![Statement::is(Field::Protocol, Protocol::Tcp.into()), Statement::Reset];
    (family == Family::V6).then(reset).into_iter().chain([vec![Statement::Reject]]).collect()
}

/// Base chains: name, hook, rules. Only the first packet of a connection is evaluated: filter chains check that, and
/// the kernel ensures it for nat chains.
fn hooks(family: Family, view: &NodeView) -> Vec<(&'static str, BaseChain, Vec<Rule>)> {
    use BaseChain::{Filter, Nat};
    use HookPoint::{Forward, Input, Output, Postrouting, Prerouting};
    let on_new = |chain: &str| vec![Statement::IsNew, Statement::jump(chain)];
    let learn = || vec![Statement::IsNew, Statement::IsDnat, Statement::jump("learn")];
    let services = || vec![vec![Statement::jump("services")]];
    let passing = || vec![on_new("unserved"), on_new("unallocated"), learn()];
    vec![
        // Before DNAT, while the packet still has the frontend's address.
        ("firewall-prerouting", Filter(Prerouting, -110), vec![on_new("firewall")]),
        ("firewall-output", Filter(Output, -110), vec![on_new("firewall")]),
        ("nat-prerouting", Nat(Prerouting, -100), services()),
        ("nat-output", Nat(Output, -100), services()),
        // After DNAT: a packet that still has a frontend's address was not NATed.
        ("filter-input", Filter(Input, 0), vec![on_new("unserved"), learn()]),
        ("filter-forward", Filter(Forward, 0), passing()),
        ("filter-output", Filter(Output, 0), passing()),
        ("nat-postrouting", Nat(Postrouting, 100), postrouting(family, 1 << view.masquerade_bit)),
    ]
}

fn postrouting(family: Family, bit: u32) -> Vec<Rule> {
    // A pod that reaches itself through a Service must be masqueraded.
    let hairpin = Statement::is_in(&[Source(family), Destination(family)], "hairpin");
    vec![
        vec![Statement::IsDnat, hairpin, Statement::Masquerade],
        vec![Statement::Unmarked(bit), Statement::RETURN],
        vec![Statement::ToggleMark(bit)],
        vec![Statement::Masquerade],
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_nftables::rule_text;

    #[test]
    fn cidrs_restrict_the_node_port_addresses_of_their_family() {
        let within = |cidrs: &[&str]| {
            NodePortAddresses::Within(cidrs.iter().map(|cidr| cidr.parse().expect("a CIDR")).collect())
        };
        let text =
            |family, addresses: &NodePortAddresses| rule_text(&to_node_port_address(family, addresses));
        let any = "fib daddr type local ip daddr != 127.0.0.0/8";
        let private = within(&["10.1.2.3/16", "10.0.0.0/8"]);
        assert_eq!(text(Family::V4, &private), format!("ip daddr {{ 10.0.0.0/8 }} {any}"));
        assert_eq!(text(Family::V6, &private), "fib daddr type local ip6 daddr != ::1");
        assert_eq!(text(Family::V4, &within(&["0.0.0.0/0"])), any);
        let includes = |ip: &str| private.includes(ip.parse().expect("an IP"));
        assert_eq!(["10.9.0.1", "192.0.2.1", "fd00::1", "::1"].map(includes), [true, false, true, false]);
    }
}
