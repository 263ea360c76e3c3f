//! Renders nft commands: elements, chains and the fixed skeleton of each table.

use crate::TABLE;
use crate::input::{Family, NodePortAddresses, NodeView, Protocol};
use crate::model::{Data, Field, Key, Value};
use std::fmt::Write;

/// Maximum number of session affinity entries per family and protocol, which bounds kernel memory (about 150 bytes
/// each). Beyond it, new clients are balanced without affinity.
pub const AFFINITY_CLIENTS_MAX: u32 = 1_048_576;

/// Writes an element as `key` or `key : value`.
pub fn element(out: &mut String, key: &Key, value: Option<&Value>) {
    let mut before = "";
    for field in key.fields() {
        out.push_str(before);
        write_field(out, field);
        before = " . ";
    }
    match value.and_then(Value::data) {
        None => {}
        Some(Data::Fields([address, port])) => {
            out.push_str(" : ");
            write_field(out, address);
            out.push_str(" . ");
            write_field(out, port);
        }
        Some(Data::Goto(chain)) => {
            write!(out, " : goto {chain}").expect("writing to a string does not fail");
        }
    }
}

fn write_field(out: &mut String, field: Field) {
    let result = match field {
        Field::Address(ip) => write!(out, "{ip}"),
        Field::Range(range) => write!(out, "{range}"),
        Field::Protocol(protocol) => out.write_str(protocol.word()),
        Field::Port(port) => write!(out, "{port}"),
        Field::Slot(slot) => write!(out, "{slot}"),
    };
    result.expect("writing to a string does not fail");
}

/// Writes a chain with its rules.
pub fn chain(out: &mut String, family: Family, name: &str, rules: &[String]) {
    let word = family.word();
    line(out, &format!("add chain {word} {TABLE} {name}"));
    for rule in rules {
        line(out, &format!("add rule {word} {TABLE} {name} {rule}"));
    }
}

fn line(out: &mut String, text: &str) {
    out.push_str(text);
    out.push('\n');
}

/// Writes the commands that recreate the table with its sets, maps and hooks, but no Services. The first two lines
/// delete the old table in the same transaction.
pub fn skeleton(out: &mut String, family: Family, view: &NodeView) {
    let (word, addr) = (family.word(), family.addr_type());
    line(out, &format!("add table {word} {TABLE}"));
    line(out, &format!("delete table {word} {TABLE}"));
    line(out, &format!("add table {word} {TABLE} {{ comment \"Service rules of kube-proxy (isopod)\" ; }}"));
    let tuple = format!("type {addr} . inet_proto . inet_service");
    for (kind, name, body) in [
        ("set", "cluster-ips", format!("type {addr} ;")),
        ("set", "nodeport-ips", format!("type {addr} ;")),
        ("set", "hairpin", format!("type {addr} . {addr} ;")),
        ("set", "firewalled", format!("{tuple} ;")),
        ("set", "firewall-allow", format!("{tuple} . {addr} ; flags interval ;")),
        ("map", "affinity-ips", format!("{tuple} : verdict ;")),
        ("map", "affinity-nodeports", "type inet_proto . inet_service : verdict ;".into()),
        ("set", "refused-services", format!("{tuple} ;")),
        ("set", "refused-nodeports", "type inet_proto . inet_service ;".into()),
        ("set", "silent-services", format!("{tuple} ;")),
        ("set", "silent-nodeports", "type inet_proto . inet_service ;".into()),
        ("map", "service-ips", format!("{tuple} : verdict ;")),
        ("map", "service-nodeports", "type inet_proto . inet_service : verdict ;".into()),
    ] {
        line(out, &format!("add {kind} {word} {TABLE} {name} {{ {body} }}"));
    }
    for proto in Protocol::ALL {
        let proto = proto.word();
        // A slot has no data type of its own, so maps with a slot are declared by the expressions that look it up.
        let slot = format!("{proto} dport . numgen random mod 2");
        let target = format!("{word} daddr . {proto} dport");
        for (name, body) in [
            ("endpoints", format!("typeof {word} daddr . {slot} : {target} ;")),
            ("nodeport-endpoints", format!("typeof {slot} : {target} ;")),
            (
                "affinity",
                format!(
                    "typeof {word} daddr . {proto} dport . {word} saddr : {target} ; \
                     flags dynamic,timeout ; size {AFFINITY_CLIENTS_MAX} ;"
                ),
            ),
        ] {
            line(out, &format!("add map {word} {TABLE} {name}-{proto} {{ {body} }}"));
        }
    }
    for (name, rules) in plain_chains(family, view) {
        chain(out, family, name, &rules);
    }
    for (name, hook, rules) in hooks(family, view) {
        line(out, &format!("add chain {word} {TABLE} {name} {{ {hook} ; }}"));
        for rule in rules {
            line(out, &format!("add rule {word} {TABLE} {name} {rule}"));
        }
    }
}

/// Chains that the hooks jump to, in an order in which none names a later one.
fn plain_chains(family: Family, view: &NodeView) -> Vec<(&'static str, Vec<String>)> {
    let word = family.word();
    let bit = 1u32 << view.masquerade_bit;
    let frontend = format!("{word} daddr . meta l4proto . th dport");
    // In an interval set, nftables 1.0 makes the kernel byte-swap `meta l4proto`, and newer kernels refuse to swap a
    // single byte.
    let protocol = if family == Family::V4 { "protocol" } else { "nexthdr" };
    let client = format!("{word} daddr . {word} {protocol} . th dport . {word} saddr");
    let local = to_node_port_address(family, &view.node_port_addresses);
    let mut unallocated = vec![format!("{word} daddr @cluster-ips goto refuse")];
    for cidr in view.service_cidrs.iter().filter(|n| Family::of(n.addr()) == family) {
        unallocated.push(format!("{word} daddr {cidr} drop"));
    }
    let mut learn = Vec::new();
    for proto in Protocol::ALL {
        let proto = proto.word();
        learn.push(format!(
            "meta l4proto {proto} ct original {word} daddr . meta l4proto . ct original proto-dst vmap @affinity-ips"
        ));
        learn.push(format!(
            "meta l4proto {proto} meta l4proto . ct original proto-dst vmap @affinity-nodeports"
        ));
    }
    vec![
        ("mark-masquerade", vec![format!("meta mark set meta mark or {bit:#x}")]),
        ("refuse", refuse(family)),
        (
            "services",
            vec![
                format!("{frontend} vmap @service-ips"),
                format!("{local} meta l4proto . th dport vmap @service-nodeports"),
            ],
        ),
        ("firewall", vec![format!("{frontend} @firewalled {client} != @firewall-allow drop")]),
        (
            "unserved",
            vec![
                format!("{frontend} @refused-services goto refuse"),
                format!("{frontend} @silent-services drop"),
                format!("{local} meta l4proto . th dport @refused-nodeports goto refuse"),
                format!("{local} meta l4proto . th dport @silent-nodeports drop"),
            ],
        ),
        ("unallocated", unallocated),
        ("learn", learn),
    ]
}

/// The expression that matches packets to an address on which NodePorts are served.
fn to_node_port_address(family: Family, addresses: &NodePortAddresses) -> String {
    let word = family.word();
    if matches!(addresses, NodePortAddresses::Only(_)) {
        return format!("{word} daddr @nodeport-ips");
    }
    let loopback = if family == Family::V4 { "127.0.0.0/8" } else { "::1" };
    let local = format!("fib daddr type local {word} daddr != {loopback}");
    let ranges: Vec<String> = addresses.ranges(family).iter().map(ToString::to_string).collect();
    if ranges.is_empty() { local } else { format!("{word} daddr {{ {} }} {local}", ranges.join(", ")) }
}

/// The rules that reject a packet. In IPv6, redirects to pods count against the per-host ICMP rate limit and cannot be
/// disabled, so TCP is rejected with a reset there.
fn refuse(family: Family) -> Vec<String> {
    let by_tcp = (family == Family::V6).then(|| "meta l4proto tcp reject with tcp reset".to_owned());
    by_tcp.into_iter().chain(["reject".to_owned()]).collect()
}

/// Base chains: name, hook, rules. Only the first packet of a connection is evaluated: filter chains check that, and
/// the kernel ensures it for nat chains.
fn hooks(family: Family, view: &NodeView) -> Vec<(&'static str, &'static str, Vec<String>)> {
    let bit = 1u32 << view.masquerade_bit;
    let on_new = |chains: &[&str]| -> Vec<String> {
        chains.iter().map(|c| format!("ct state new jump {c}")).collect()
    };
    let learn = "ct state new ct status dnat jump learn".to_owned();
    let services = || vec!["jump services".to_owned()];
    let mut input = on_new(&["unserved"]);
    input.push(learn.clone());
    let mut passing = on_new(&["unserved", "unallocated"]);
    passing.push(learn);
    vec![
        // Before DNAT, while the packet still has the frontend's address.
        ("firewall-prerouting", "type filter hook prerouting priority -110", on_new(&["firewall"])),
        ("firewall-output", "type filter hook output priority -110", on_new(&["firewall"])),
        ("nat-prerouting", "type nat hook prerouting priority -100", services()),
        ("nat-output", "type nat hook output priority -100", services()),
        // After DNAT: a packet that still has a frontend's address was not NATed.
        ("filter-input", "type filter hook input priority 0", input),
        ("filter-forward", "type filter hook forward priority 0", passing.clone()),
        ("filter-output", "type filter hook output priority 0", passing),
        ("nat-postrouting", "type nat hook postrouting priority 100", postrouting(family.word(), bit)),
    ]
}

fn postrouting(ip: &str, bit: u32) -> Vec<String> {
    vec![
        // Hairpin: a pod that reaches itself through a Service must be masqueraded.
        format!("ct status dnat {ip} saddr . {ip} daddr @hairpin masquerade fully-random"),
        format!("meta mark and {bit:#x} == 0 return"),
        format!("meta mark set meta mark xor {bit:#x}"),
        "masquerade fully-random".into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidrs_restrict_the_node_port_addresses_of_their_family() {
        let within = |cidrs: &[&str]| {
            NodePortAddresses::Within(cidrs.iter().map(|cidr| cidr.parse().expect("a CIDR")).collect())
        };
        let any = "fib daddr type local ip daddr != 127.0.0.0/8";
        let private = within(&["10.1.2.3/16", "10.0.0.0/8"]);
        assert_eq!(to_node_port_address(Family::V4, &private), format!("ip daddr {{ 10.0.0.0/8 }} {any}"));
        assert_eq!(to_node_port_address(Family::V6, &private), "fib daddr type local ip6 daddr != ::1");
        assert_eq!(to_node_port_address(Family::V4, &within(&["0.0.0.0/0"])), any);
        let includes = |ip: &str| private.includes(ip.parse().expect("an IP"));
        assert_eq!(["10.9.0.1", "192.0.2.1", "fd00::1", "::1"].map(includes), [true, false, true, false]);
    }
}
