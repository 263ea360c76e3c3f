//! Tests of nodes connected by kernel WireGuard.
//!
//! Container hosts often lack WireGuard, so the test copies itself into a virtual machine with Debian's kernel. It is
//! run by `make test-all`, not by `make test`.

#![allow(clippy::unwrap_used, reason = "a failed test panics")]
#![allow(clippy::disallowed_methods, reason = "runs the script that boots the machine")]

#[path = "network/nodes.rs"]
mod nodes;

use isopod_testkit::eventually;
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, ProbeResult, isolated};
use nodes::{LIMIT, Node, check_large_response, connect};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

const INSIDE: &str = "inside";
const DONE: &str = "the kernel connects them";

fn main() {
    if std::env::args().nth(1).as_deref() == Some(INSIDE) {
        isolated(|| {
            pods_connect_through_nat();
            pods_connect_over_wireguard();
        });
        println!("{DONE}");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str| directory.path().join(name);
    std::fs::copy(std::env::current_exe().unwrap(), file("wireguard")).unwrap();
    std::fs::write(file("programs"), "/usr/sbin/nft\n/usr/sbin/ip\n").unwrap();
    let run = format!("#!/bin/sh\nPATH=/usr/sbin:$PATH exec /test/wireguard {INSIDE} 2>&1\n");
    std::fs::write(file("run"), run).unwrap();
    std::fs::set_permissions(file("run"), PermissionsExt::from_mode(0o755)).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../scripts/vm");
    let output = Command::new(script).arg(directory.path()).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains(DONE), "{text}{}", String::from_utf8_lossy(&output.stderr));
}

/// Two nodes with the same address behind different NAT routers that block inbound traffic; a server, and another node
/// on its network.
fn pods_connect_through_nat() {
    let api = FakeApi::default();
    let internet = Netns::new();
    internet.run("sysctl -qw net.ipv4.ip_forward=1");
    let mut server = Node::new(&api, 1, "203.0.113.1");
    let mut far = Node::new(&api, 2, "198.51.100.2");
    connect(&internet, "server", &server.machine, "203.0.113.1/24", "203.0.113.254", false);
    connect(&internet, "far", &far.machine, "198.51.100.2/24", "198.51.100.254", false);
    server.is_server = true;
    server.publish(&api, "203.0.113.1");
    let homes = [Netns::new(), Netns::new()];
    let mut hidden = [3, 4].map(|number| Node::new(&api, number, "192.168.1.2"));
    for (number, (home, node)) in homes.iter().zip(&mut hidden).enumerate() {
        let outside = format!("192.0.2.{}", 4 * number + 1);
        let gateway = format!("192.0.2.{}", 4 * number + 2);
        internet.join(
            &format!("home{number}"),
            &format!("{gateway}/30"),
            home,
            "outside",
            &format!("{outside}/30"),
        );
        home.run(&format!("ip route add default via {gateway}"));
        home.run("sysctl -qw net.ipv4.ip_forward=1");
        home.run("nft add table ip home");
        home.run("nft add chain ip home out { type nat hook postrouting priority 100 ; }");
        home.run("nft add rule ip home out oifname outside masquerade random");
        home.run("nft add chain ip home in { type filter hook forward priority 0 ; }");
        home.run("nft add rule ip home in iifname outside ct state new drop");
        connect(home, "inside", &node.machine, "192.168.1.2/24", "192.168.1.1", false);
        node.router = outside.parse().ok();
    }
    let [mut one, mut two] = hidden;
    for node in [&mut server, &mut far, &mut one, &mut two] {
        node.sealed = true;
        node.start(&api);
        node.serve();
    }
    let all_reach_each_other = |nodes: &[(&Node, &Node)]| {
        for (from, to) in nodes {
            eventually("pods reach each other", LIMIT, || from.reaches(to) && to.reaches(from)).unwrap();
        }
    };
    all_reach_each_other(&[(&server, &one), (&far, &one), (&one, &two), (&server, &far)]);
    check_large_response(&one, &two);
    check_large_response(&far, &two);
    assert_eq!(one.route(&two), "10.42.4.0/24 via 10.42.4.1 dev isopod-wg proto 118 src 10.42.3.1 onlink");
    assert!(one.machine.run("ip link show isopod-wg").contains("mtu 1420"));
    // The node itself is answered too.
    let seen = ProbeResult::From("pod-3".into(), "10.42.1.1".parse().unwrap());
    assert_eq!(server.machine.ask_tcp("10.42.3.2:80"), seen);
    let key = one.directory.path().join("wireguard.key");
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    // A restarted server contacts its previous peers instead of waiting for them.
    server.stop();
    server.start(&api);
    all_reach_each_other(&[(&server, &one), (&one, &two)]);

    // Connectivity recovers by itself after a NAT mapping changes its port, and after a link returns.
    homes[0].run("ip link set outside down");
    assert!(!server.reaches(&one));
    homes[0].run("ip link set outside up");
    homes[0].run("ip route add default via 192.0.2.2");
    all_reach_each_other(&[(&server, &one), (&two, &one)]);
}

/// Two nodes with a router between them that lets VXLAN pass, and WireGuard later.
fn pods_connect_over_wireguard() {
    let api = FakeApi::default();
    let router = Netns::new();
    router.run("sysctl -qw net.ipv4.ip_forward=1");
    router.run("nft add table ip closed");
    router.run("nft add chain ip closed forward { type filter hook forward priority 0 ; }");
    router.run("nft add rule ip closed forward udp dport 8473 drop");
    let [mut one, mut two] = [(1, "192.0.2.1"), (2, "198.51.100.2")].map(|(n, at)| Node::new(&api, n, at));
    connect(&router, "one", &one.machine, "192.0.2.1/24", "192.0.2.254", false);
    connect(&router, "two", &two.machine, "198.51.100.2/24", "198.51.100.254", false);
    for node in [&mut one, &mut two] {
        node.sealed = true;
        node.start(&api);
        node.serve();
    }
    let has_key = || {
        api.get("api/v1/nodes", "", "node-1").unwrap()["metadata"]["annotations"]["isopod.dev/wireguard"]
            .is_string()
    };
    eventually("the node tells of its key", LIMIT, has_key).unwrap();
    eventually("pods reach each other", LIMIT, || one.reaches(&two) && two.reaches(&one)).unwrap();
    let by = |link: &str| one.route(&two).contains(link) && two.route(&one).contains(link);
    assert!(by("isopod-vxlan"));
    router.run("nft delete table ip closed");
    eventually("WireGuard gets through, and is taken", LIMIT, || by("isopod-wg")).unwrap();
    eventually("pods reach each other", LIMIT, || one.reaches(&two) && two.reaches(&one)).unwrap();
    check_large_response(&one, &two);
}
