//! Tests of Service behaviour with real packets and plain clients, run against every backend. Needs root.

mod connections;
mod flows;
mod own_address;
mod world;

use crate::backend::Mode;
use crate::convert::NodeInfo;
use crate::proxier::Proxier;
use connections::{
    connection_reset_is_forwarded, established_connections_survive_endpoint_removal,
    half_closed_connection_receives_the_whole_response,
    host_listener_on_the_same_port_does_not_affect_the_service, named_service_ports_reach_their_target_ports,
};
use flows::{
    early_udp_clients_are_served_once_an_endpoint_exists, udp_clients_move_when_their_endpoint_is_removed,
    udp_clients_stay_while_their_endpoint_drains,
};
use isopod_api::view::core::Service;
use isopod_api::view::discovery::EndpointSlice;
use isopod_proxy_core::input::Family;
use isopod_testkit::netns::ProbeResult;
use own_address::load_balancer_on_node_ip_leaves_used_ports_to_host_processes;
use serde_json::{Value, json};
use std::sync::Arc;
use world::{Machine, World, ask_tcp, ask_udp, check, endpoint, ip, object, put, put_endpoints, run, set};

/// Runs the tests against every backend, in every family.
macro_rules! for_every_backend {
    ($($test:ident,)*) => {
        for_every_backend!(nftables Nftables V4 $($test)*);
        for_every_backend!(nftables_ipv6 Nftables V6 $($test)*);
        for_every_backend!(userspace Userspace V4 $($test)*);
        for_every_backend!(userspace_ipv6 Userspace V6 $($test)*);
    };
    ($name:ident $mode:ident $family:ident $($test:ident)*) => {
        mod $name {
            $(#[test] fn $test() { super::check(crate::Mode::$mode, super::Family::$family, super::$test); })*
        }
    };
}

for_every_backend! {
    cluster_ip_reaches_endpoints_from_every_client,
    node_ports_and_external_addresses_reach_endpoints,
    load_balancer_source_ranges_restrict_clients,
    load_balancer_on_node_ip_leaves_used_ports_to_host_processes,
    terminating_endpoints_are_the_last_resort,
    internal_traffic_policy_local_uses_only_local_endpoints,
    session_affinity_keeps_client_on_one_endpoint,
    udp_clients_move_when_their_endpoint_is_removed,
    udp_clients_stay_while_their_endpoint_drains,
    early_udp_clients_are_served_once_an_endpoint_exists,
    endpoint_on_the_node_itself_is_reachable,
    external_ip_of_another_machine_captures_only_service_ports,
    unusable_load_balancer_ips_do_not_affect_other_services,
    node_ports_follow_a_changed_node_address,
    deleted_kernel_state_is_detected_and_restored,
    named_service_ports_reach_their_target_ports,
    host_listener_on_the_same_port_does_not_affect_the_service,
    half_closed_connection_receives_the_whole_response,
    connection_reset_is_forwarded,
    established_connections_survive_endpoint_removal,
}

async fn cluster_ip_reaches_endpoints_from_every_client(world: World, proxier: &mut Proxier<'static>) {
    put(proxier, json!({}), "TCP", 8080, &[2, 3]);
    proxier.sync().await.unwrap();
    let both = set(&["pod2", "pod3"]);
    let [pod2, pod3] = &world.pods[..] else { panic!("two pods") };
    // From a pod (which also reaches itself), from the node, and from a machine that routes cluster IPs here.
    assert_eq!(World::servers(|| pod2.ask_tcp("10.43.0.80:80"), 32), both);
    assert_eq!(World::servers(|| ask_tcp("10.43.0.80:80"), 32), both);
    assert_eq!(World::servers(|| world.outside.ask_tcp("10.43.0.80:80"), 32), both);
    // A pod sees the client pod's own address; itself it sees as the gateway.
    for _ in 0..16 {
        match pod3.ask_tcp("10.43.0.80:80") {
            ProbeResult::From(server, client) if server == "pod2" => {
                assert_eq!(client, world.seen("10.42.0.3"))
            }
            ProbeResult::From(_, client) => assert_eq!(client, ip("10.42.0.1")),
            other => panic!("{other:?}"),
        }
    }
    // A port that the Service lacks is rejected; an unallocated cluster IP is dropped.
    assert_eq!(ask_tcp("10.43.0.80:81"), ProbeResult::Refused);
    assert_eq!(pod2.ask_tcp("10.43.0.80:81"), ProbeResult::Refused);
    assert_eq!(ask_tcp("10.43.0.81:80").server(), None);

    put(proxier, json!({}), "TCP", 8080, &[3]);
    proxier.sync().await.unwrap();
    assert_eq!(World::servers(|| pod2.ask_tcp("10.43.0.80:80"), 8), set(&["pod3"]));

    put(proxier, json!({}), "TCP", 8080, &[]);
    proxier.sync().await.unwrap();
    assert_eq!(pod2.ask_tcp("10.43.0.80:80"), ProbeResult::Refused);
    assert_eq!(ask_tcp("10.43.0.80:80"), ProbeResult::Refused);
    assert_eq!(world.outside.ask_tcp("192.0.2.1:30080"), ProbeResult::Refused);

    put(proxier, json!({}), "TCP", 8080, &[2]);
    proxier.sync().await.unwrap();
    assert_eq!(World::servers(|| pod2.ask_tcp("10.43.0.80:80"), 8), set(&["pod2"]));

    proxier.set_service("ns/web", None, &[]);
    proxier.sync().await.unwrap();
    assert_eq!(ask_tcp("10.43.0.80:80").server(), None);
}

async fn node_ports_and_external_addresses_reach_endpoints(world: World, proxier: &mut Proxier<'static>) {
    put(proxier, json!({"externalIPs": ["198.51.100.7"]}), "TCP", 8080, &[2, 3]);
    proxier.sync().await.unwrap();
    let both = set(&["pod2", "pod3"]);
    let pod2 = &world.pods[0];
    for to in ["192.0.2.1:30080", "198.51.100.7:80"] {
        assert_eq!(World::servers(|| world.outside.ask_tcp(to), 32), both, "{to}");
        assert_eq!(World::servers(|| pod2.ask_tcp(to), 32), both, "{to}");
        assert_eq!(World::servers(|| ask_tcp(to), 32), both, "{to}");
        // Policy Cluster masquerades the source.
        let ProbeResult::From(_, client) = world.outside.ask_tcp(to) else { panic!("no answer") };
        assert_eq!(client, ip("10.42.0.1"));
    }
    assert_eq!(ask_tcp("127.0.0.1:30080"), ProbeResult::Refused);

    let local = json!({"externalIPs": ["198.51.100.7"], "externalTrafficPolicy": "Local"});
    put(proxier, local.clone(), "TCP", 8080, &[2, 13]);
    proxier.sync().await.unwrap();
    for to in ["192.0.2.1:30080", "198.51.100.7:80"] {
        for _ in 0..8 {
            assert_eq!(
                world.outside.ask_tcp(to),
                ProbeResult::From("pod2".into(), world.seen("192.0.2.9")),
                "{to}"
            );
        }
    }
    // No endpoint here: dropped, so that a load balancer goes elsewhere.
    put(proxier, local, "TCP", 8080, &[13]);
    proxier.sync().await.unwrap();
    assert_eq!(world.outside.ask_tcp("192.0.2.1:30080"), ProbeResult::Nothing);
    assert_eq!(world.outside.ask_tcp("198.51.100.7:80"), ProbeResult::Nothing);
}

async fn load_balancer_source_ranges_restrict_clients(world: World, proxier: &mut Proxier<'static>) {
    let service = |ranges: Value| -> Service {
        object(json!({
            "metadata": {"name": "web", "namespace": "ns"},
            "spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.80", "clusterIPs": ["10.43.0.80"],
                "loadBalancerSourceRanges": ranges, "ports": [{"port": 80}]},
            "status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.8"}]}},
        }))
    };
    let slice: EndpointSlice = object(json!({
        "metadata": {"name": "web-1", "namespace": "ns", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.42.0.2"]}], "ports": [{"port": 8080}],
    }));
    let slices = [Arc::new(slice)];
    proxier.set_service("ns/web", Some(&service(json!(["192.0.2.0/24"]))), &slices);
    proxier.sync().await.unwrap();
    assert_eq!(world.outside.ask_tcp("198.51.100.8:80").server(), Some("pod2"));
    proxier.set_service("ns/web", Some(&service(json!(["203.0.113.0/24"]))), &slices);
    proxier.sync().await.unwrap();
    assert_eq!(world.outside.ask_tcp("198.51.100.8:80"), ProbeResult::Nothing);
    assert_eq!(world.outside.ask_tcp("10.43.0.80:80").server(), Some("pod2"));
}

async fn terminating_endpoints_are_the_last_resort(world: World, proxier: &mut Proxier<'static>) {
    let draining = endpoint(2, json!({"ready": false, "serving": true, "terminating": true}));
    let unready = |pod| endpoint(pod, json!({"ready": false, "serving": false}));
    // An endpoint that is published although it is not ready is ready as far as slices say.
    for (endpoints, wanted) in [
        (vec![draining.clone(), endpoint(3, json!({"ready": true, "serving": false}))], "pod3"),
        (vec![draining, unready(3)], "pod2"),
        (vec![unready(2), unready(3)], "nobody"),
    ] {
        put_endpoints(proxier, json!({}), "TCP", 8080, endpoints);
        proxier.sync().await.unwrap();
        assert_eq!(World::servers(|| world.pods[0].ask_tcp("10.43.0.80:80"), 16), set(&[wanted]));
    }
    assert_eq!(ask_tcp("10.43.0.80:80"), ProbeResult::Refused);
}

async fn internal_traffic_policy_local_uses_only_local_endpoints(
    world: World,
    proxier: &mut Proxier<'static>,
) {
    let local = json!({"internalTrafficPolicy": "Local"});
    put(proxier, local.clone(), "TCP", 8080, &[2, 13]);
    proxier.sync().await.unwrap();
    assert_eq!(World::servers(|| world.pods[1].ask_tcp("10.43.0.80:80"), 16), set(&["pod2"]));
    // Others have endpoints, this node has none.
    put(proxier, local, "TCP", 8080, &[13]);
    proxier.sync().await.unwrap();
    assert_eq!(world.pods[1].ask_tcp("10.43.0.80:80"), ProbeResult::Nothing);
    assert_eq!(ask_tcp("10.43.0.80:80"), ProbeResult::Nothing);
}

async fn session_affinity_keeps_client_on_one_endpoint(world: World, proxier: &mut Proxier<'static>) {
    let sticky = json!({"sessionAffinity": "ClientIP"});
    put(proxier, sticky.clone(), "TCP", 8080, &[2, 3]);
    proxier.sync().await.unwrap();
    let pod2 = &world.pods[0];
    for to in ["10.43.0.80:80", "192.0.2.1:30080"] {
        assert_eq!(World::servers(|| pod2.ask_tcp(to), 16).len(), 1, "{to}");
        assert_eq!(World::servers(|| ask_tcp(to), 16).len(), 1, "{to}");
    }
    let first = pod2.ask_tcp("10.43.0.80:80");
    let (gone, other) = if first.server() == Some("pod2") { (2, 3) } else { (3, 2) };

    // Adding endpoints does not move a client. Removing its endpoint does, and it then sticks to the new one.
    put(proxier, sticky.clone(), "TCP", 8080, &[other]);
    proxier.sync().await.unwrap();
    assert_eq!(World::servers(|| pod2.ask_tcp("10.43.0.80:80"), 4), set(&[&format!("pod{other}")]));
    put(proxier, sticky, "TCP", 8080, &[gone, other]);
    proxier.sync().await.unwrap();
    assert_eq!(World::servers(|| pod2.ask_tcp("10.43.0.80:80"), 16), set(&[&format!("pod{other}")]));

    put(proxier, json!({}), "TCP", 8080, &[2, 3]);
    proxier.sync().await.unwrap();
    assert_eq!(World::servers(|| pod2.ask_tcp("10.43.0.80:80"), 32), set(&["pod2", "pod3"]));
}

async fn endpoint_on_the_node_itself_is_reachable(world: World, proxier: &mut Proxier<'static>) {
    // As cluster DNS has it: the gateway serves, and the node's own address towards Services is the gateway's.
    Machine::current().serve_udp("10.42.0.1:5300", "node");
    Machine::current().serve_tcp("10.42.0.1:5300", "node");
    run("ip route add 10.43.0.0/16 dev pod2 src 10.42.0.1");
    for (protocol, ask) in [("UDP", ask_udp as fn(&str) -> ProbeResult), ("TCP", ask_tcp)] {
        put(proxier, json!({}), protocol, 5300, &[1]);
        proxier.sync().await.unwrap();
        assert_eq!(ask("10.43.0.80:80").server(), Some("node"), "{protocol}");
        let from_pod = world.pods[0].within(|| ask("10.43.0.80:80"));
        assert_eq!(from_pod, ProbeResult::From("node".into(), world.seen("10.42.0.2")), "{protocol}");
    }
}

/// The Service gets its own ports on that IP; all others still reach the other machine.
async fn external_ip_of_another_machine_captures_only_service_ports(
    world: World,
    proxier: &mut Proxier<'static>,
) {
    world.outside.run("ip route add 10.42.0.0/16 via 192.0.2.1");
    world.outside.serve_tcp("192.0.2.9:81", "outside");
    for (protocol, port, ask) in [("TCP", 8080, ask_tcp as fn(&str) -> ProbeResult), ("UDP", 5353, ask_udp)] {
        put(proxier, json!({"externalIPs": ["192.0.2.9"]}), protocol, port, &[2]);
        proxier.sync().await.unwrap();
        for from in [&Machine::current(), &world.pods[1]] {
            assert_eq!(from.within(|| ask("192.0.2.9:80")).server(), Some("pod2"), "{protocol}");
            assert_eq!(from.ask_tcp("192.0.2.9:81").server(), Some("outside"), "{protocol}");
        }
    }
    proxier.set_service("ns/web", None, &[]);
    proxier.sync().await.unwrap();
    world.outside.serve_tcp("192.0.2.9:80", "outside");
    assert_eq!(ask_tcp("192.0.2.9:80").server(), Some("outside"));
}

/// A Service's status may hold any IP, which must not take a port from another Service.
async fn unusable_load_balancer_ips_do_not_affect_other_services(
    world: World,
    proxier: &mut Proxier<'static>,
) {
    let ingress = ["0.0.0.0", "224.0.0.1", "255.255.255.255", "127.0.0.1"].map(|ip| json!({"ip": ip}));
    let service: Service = object(json!({
        "metadata": {"name": "odd", "namespace": "ns"},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.81", "clusterIPs": ["10.43.0.81"],
            "ports": [{"port": 80}]},
        "status": {"loadBalancer": {"ingress": ingress}},
    }));
    proxier.set_service("ns/odd", Some(&service), &[]);
    assert_eq!(proxier.sync().await.unwrap(), []);
    put(proxier, json!({}), "TCP", 8080, &[2]);
    assert_eq!(proxier.sync().await.unwrap(), []);
    assert_eq!(world.pods[0].ask_tcp("10.43.0.80:80").server(), Some("pod2"));
    assert_eq!(ask_tcp("10.43.0.81:80"), ProbeResult::Refused);
}

async fn node_ports_follow_a_changed_node_address(world: World, proxier: &mut Proxier<'static>) {
    put(proxier, json!({}), "TCP", 8080, &[2]);
    proxier.sync().await.unwrap();
    run("ip address add 192.0.2.2/24 dev up0");
    let addresses = vec![ip("192.0.2.2")];
    assert!(proxier.set_node(NodeInfo { addresses, zone: None, eligible: true, ..NodeInfo::default() }));
    put(proxier, json!({}), "TCP", 8080, &[2]);
    proxier.sync().await.unwrap();
    assert_eq!(world.outside.ask_tcp("192.0.2.2:30080").server(), Some("pod2"));
    assert_eq!(world.outside.ask_tcp("192.0.2.1:30080"), ProbeResult::Refused);
}

async fn deleted_kernel_state_is_detected_and_restored(world: World, proxier: &mut Proxier<'static>) {
    put(proxier, json!({}), "TCP", 8080, &[2]);
    proxier.sync().await.unwrap();
    assert!(proxier.backend.check().await.unwrap());
    run(match world.mode {
        Mode::Nftables => "nft flush ruleset",
        Mode::Userspace => "ip link delete isopod-svc",
    });
    assert!(!proxier.backend.check().await.unwrap());
    proxier.sync().await.unwrap();
    assert!(proxier.backend.check().await.unwrap());
    assert_eq!(world.pods[0].ask_tcp("10.43.0.80:80").server(), Some("pod2"));
}

#[test]
fn flushed_rules_are_restored() {
    check(Mode::Nftables, Family::V4, async |world, proxier| {
        put(proxier, json!({}), "TCP", 8080, &[2]);
        proxier.sync().await.unwrap();
        run("nft flush table ip isopod-proxy");
        assert!(!proxier.backend.check().await.unwrap());
        proxier.sync().await.unwrap();
        assert_eq!(world.pods[0].ask_tcp("10.43.0.80:80").server(), Some("pod2"));
    });
}

#[test]
fn next_sync_recovers_from_a_refused_rule_update() {
    check(Mode::Nftables, Family::V4, async |world, proxier| {
        put(proxier, json!({}), "TCP", 8080, &[2]);
        proxier.sync().await.unwrap();
        run("nft flush ruleset");
        put(proxier, json!({}), "TCP", 8080, &[2, 3]);
        assert!(proxier.sync().await.is_err());
        proxier.sync().await.unwrap();
        assert_eq!(World::servers(|| world.pods[0].ask_tcp("10.43.0.80:80"), 32), set(&["pod2", "pod3"]));
    });
}
