//! Nodes on one link, whose switch may filter addresses as a cloud network does. Needs root.

use crate::nodes::{LIMIT, Node, check_large_response, connect};
use isopod_testkit::eventually;
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::Netns;

const DIRECT: &str = "dev eth0";
const TUNNEL: &str = "dev isopod-vxlan";

/// A switch and two nodes that have not started. They filter by the reverse path strictly, as RHEL does.
fn link(api: &FakeApi) -> (Netns, [Node; 2]) {
    let switch = Netns::new();
    switch.run("ip link add lan type bridge");
    switch.run("ip link set lan up");
    let nodes = [1, 2].map(|number| {
        let node = Node::new(api, number, &format!("192.0.2.{number}"));
        connect(
            &switch,
            &format!("to{number}"),
            &node.machine,
            &format!("192.0.2.{number}/24"),
            "192.0.2.254",
            true,
        );
        node.machine.run("sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=1");
        node
    });
    (switch, nodes)
}

fn start(api: &FakeApi, nodes: &mut [Node; 2]) {
    for node in nodes {
        node.start(api);
        node.serve();
    }
}

/// Drops what these nodes send from other addresses than their own.
fn filter_sources(switch: &Netns, numbers: &[u8]) {
    switch.run("nft add table bridge cloud");
    switch.run("nft add chain bridge cloud check { type filter hook forward priority 0 ; }");
    for number in numbers {
        switch.run(&format!(
            "nft add rule bridge cloud check iifname to{number} ip saddr != 192.0.2.{number} drop"
        ));
    }
}

fn both_use([one, two]: &[Node; 2], path: &str) {
    let is_routed = || one.route(two).contains(path) && two.route(one).contains(path);
    eventually(path, LIMIT, || is_routed() && one.reaches(two) && two.reaches(one)).unwrap();
}

/// Replaces a node's process by the routes of a release without probes, which only its kernel then answers.
fn imitate_older_release(node: &mut Node, other: u8) {
    node.stop();
    node.machine.run(&format!("ip route replace 10.42.{other}.0/24 via 192.0.2.{other} proto 118"));
}

#[test]
fn nodes_behind_an_address_filter_use_the_tunnel_until_the_filter_is_gone() {
    // Also if only one direction is filtered.
    for filtered in [&[1, 2][..], &[2]] {
        let api = FakeApi::default();
        let (switch, mut nodes) = link(&api);
        filter_sources(&switch, filtered);
        start(&api, &mut nodes);
        both_use(&nodes, TUNNEL);
        check_large_response(&nodes[0], &nodes[1]);

        switch.run("nft delete table bridge cloud");
        // A start probes at once, and so makes the other node do the same.
        nodes[0].stop();
        nodes[0].start(&api);
        both_use(&nodes, DIRECT);
    }
}

#[test]
fn direct_routes_of_an_older_release_are_replaced_where_they_do_not_work() {
    let api = FakeApi::default();
    let (switch, mut nodes) = link(&api);
    filter_sources(&switch, &[1, 2]);
    imitate_older_release(&mut nodes[0], 2);
    imitate_older_release(&mut nodes[1], 1);
    start(&api, &mut nodes);
    both_use(&nodes, TUNNEL);
}

#[test]
fn a_node_of_an_older_release_gets_a_direct_route_which_returns_when_deleted_or_replaced() {
    let api = FakeApi::default();
    let (_switch, mut nodes) = link(&api);
    nodes[1].start(&api);
    nodes[1].serve();
    imitate_older_release(&mut nodes[1], 1);
    let [one, two] = &mut nodes;
    one.start(&api);
    one.serve();
    let reaches = || one.pod.ask_tcp("10.42.2.2:80").server() == Some("pod-2");
    eventually("a direct route", LIMIT, || one.route(two).contains(DIRECT) && reaches()).unwrap();
    for damage in [
        "ip route delete 10.42.2.0/24",
        "ip route replace 10.42.2.0/24 via 192.0.2.77",
        "ip route replace blackhole 10.42.2.0/24",
    ] {
        one.machine.run(damage);
        // Well before the periodic resync.
        eventually(damage, LIMIT / 2, || one.route(two).contains(DIRECT) && reaches()).unwrap();
    }
}

#[test]
fn force_overlay_on_one_node_moves_both_to_the_tunnel_and_back() {
    let api = FakeApi::default();
    let (_switch, mut nodes) = link(&api);
    start(&api, &mut nodes);
    both_use(&nodes, DIRECT);
    for (is_forced, path) in [(true, TUNNEL), (false, DIRECT)] {
        nodes[0].stop();
        nodes[0].forces_overlay = is_forced;
        nodes[0].start(&api);
        both_use(&nodes, path);
    }
}

#[test]
fn routes_are_restored_after_a_flood_of_notifications() {
    let api = FakeApi::default();
    let (_switch, mut nodes) = link(&api);
    start(&api, &mut nodes);
    both_use(&nodes, DIRECT);
    // Each deletion of isopod's route starts a sync, whose replies would share a socket with the flood.
    let flood = |round: u32| {
        let routes = (0..4000)
            .map(move |n| format!("route replace 172.{}.{}.{}/32 dev eth0\n", 16 + round, n / 250, n % 250));
        std::iter::once("route flush 10.42.2.0/24\n".to_owned()).chain(routes)
    };
    let batch = nodes[0].directory.path().join("batch");
    std::fs::write(&batch, (0..4).flat_map(flood).collect::<String>() + "route flush root 172.16.0.0/12\n")
        .unwrap();
    nodes[0].machine.run(&format!("ip -batch {}", batch.display()));
    nodes[0].machine.run("ip route flush 10.42.2.0/24");
    both_use(&nodes, DIRECT);
}
