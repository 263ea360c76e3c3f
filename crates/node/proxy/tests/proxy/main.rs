//! Integration tests of kube-proxy against a fake API server, with real connections. Needs root.

#![allow(clippy::unwrap_used, reason = "a failed test panics")]

use isopod_api::view::core::Event;
use isopod_connections::silent::{self, AddressSet};
use isopod_proxy::{Config, LocalDns, Mode};
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, ProbeResult, ask_tcp, ask_udp, isolated, run};
use isopod_testkit::without_netfilter;
use kube::api::ListParams;
use serde_json::json;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const SERVICES: &str = "api/v1/services";
const SLICES: &str = "apis/discovery.k8s.io/v1/endpointslices";

/// A metric of another part of the process.
const UNRELATED_METRIC: &str = "apiserver_something_total";
isopod_metrics::metrics! {
    target = ApiServer;
    OTHER_PART: IntCounter = Alpha(UNRELATED_METRIC, "Another part's.");
}

fn put_service(api: &FakeApi, policy: &str) {
    api.put(
        SERVICES,
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "ns"},
        "spec": {"type": "LoadBalancer", "clusterIP": "10.43.0.80", "clusterIPs": ["10.43.0.80"],
            "externalTrafficPolicy": policy, "healthCheckNodePort": 31000, "externalIPs": ["198.51.100.7"],
            "ports": [{"name": "http", "port": 80, "protocol": "TCP", "nodePort": 30080},
                {"name": "dns", "port": 53, "protocol": "UDP", "nodePort": 30053}]}}),
    );
}

fn put_slice(api: &FakeApi, addresses: &[&str]) {
    put_labelled_slice(api, addresses, "example.com/plain");
}

fn put_labelled_slice(api: &FakeApi, addresses: &[&str], label: &str) {
    let endpoints: Vec<_> =
        addresses.iter().map(|a| json!({"addresses": [a], "nodeName": "node-1"})).collect();
    api.put(
        SLICES,
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "web-1", "namespace": "ns", "labels": {"kubernetes.io/service-name": "web", label: ""}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080, "protocol": "TCP"},
            {"name": "dns", "port": 5353, "protocol": "UDP"}],
        "endpoints": endpoints}),
    );
}

fn put_node(api: &FakeApi, address: &str) {
    api.put(
        "api/v1/nodes",
        json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "node-1"},
        "status": {"addresses": [{"type": "InternalIP", "address": address}]}}),
    );
}

/// Polls until `holds` is true, the only external sign that a change has been applied.
async fn becomes(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !holds() {
        assert!(Instant::now() < deadline, "{what} did not come true");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn get(at: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(at).unwrap();
    stream
        .write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").as_bytes())
        .unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    text
}

/// The mode is detected from what the kernel permits.
#[test]
fn proxy_follows_the_api_in_nftables_mode() {
    on_a_node(async |node| follows_the_api(node, "nftables").await);
}

#[test]
fn proxy_falls_back_to_userspace_mode_when_nftables_is_refused() {
    without_netfilter(|| on_a_node(async |node| follows_the_api(node, "userspace").await));
}

/// A node, 192.0.2.1, with two "pods" on an address of its own each: what matters here is the way from API to kernel.
struct Node {
    api: FakeApi,
    /// A machine on the node's network.
    outside: Netns,
}

fn on_a_node(test: impl AsyncFnOnce(Node) + Send) {
    isolated(|| {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(async {
            let (node, outside) = (Netns::current(), Netns::new());
            node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
            run("ip route add default via 192.0.2.9");
            for (address, name) in [("10.42.0.2", "one"), ("10.42.0.3", "two")] {
                run(&format!("ip address add {address}/32 dev lo"));
                node.serve_tcp(format!("{address}:8080").parse().unwrap(), name);
                node.serve_udp(format!("{address}:5353").parse().unwrap(), name);
            }
            test(Node { api: FakeApi::default(), outside }).await;
        });
    });
}

impl Node {
    /// Starts kube-proxy, and returns its shutdown token and task.
    fn start(&self, mode: Option<Mode>) -> (CancellationToken, JoinHandle<Result<(), isopod_proxy::Error>>) {
        let config =
            Config { mode, cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()], ..Config::new("node-1") };
        let shutdown = CancellationToken::new();
        let proxy = isopod_proxy::run(config, self.api.client().into(), shutdown.clone());
        (shutdown, tokio::spawn(proxy))
    }
}

async fn follows_the_api(node: Node, mode: &str) {
    let (shutdown, proxy) = node.start(None);
    let api = &node.api;

    put_service(api, "Local");
    put_slice(api, &["10.42.0.2"]);
    becomes("the first endpoint", || ask_tcp("10.43.0.80:80").server() == Some("one")).await;
    assert_eq!(ask_tcp("192.0.2.1:30080"), ProbeResult::Refused, "the node's address is not known yet");
    put_node(api, "192.0.2.1");
    becomes("the node port", || ask_tcp("192.0.2.1:30080").server() == Some("one")).await;
    put_slice(api, &["10.42.0.3"]);
    becomes("the second endpoint", || ask_tcp("10.43.0.80:80").server() == Some("two")).await;

    let health = get("127.0.0.1:10256", "/healthz");
    assert!(health.starts_with("HTTP/1.1 200") && health.contains("\"nodeEligible\":true"), "{health}");
    let live = get("127.0.0.1:10256", "/livez");
    assert!(
        live.contains("\"healthy\":true") && live.contains("IPv4") && !live.contains("nodeEligible"),
        "{live}"
    );
    if mode == "nftables" {
        assert_eq!(run("sysctl -n net.netfilter.nf_conntrack_tcp_timeout_close_wait").trim(), "3600");
    }
    assert!(get("127.0.0.1:10249", "/proxyMode").ends_with(&format!("\r\n\r\n{mode}")));
    OTHER_PART.inc();
    let metrics = get("127.0.0.1:10249", "/metrics");
    assert!(metrics.contains("kubeproxy_sync_proxy_rules_duration_seconds_count"), "{metrics}");
    assert!(!metrics.contains(UNRELATED_METRIC), "metrics of other parts of the process: {metrics}");
    let check = get("192.0.2.1:31000", "/");
    assert!(check.starts_with("HTTP/1.1 200") && check.contains("\"localEndpoints\":1"), "{check}");
    assert!(TcpStream::connect("127.0.0.1:31000").is_err(), "only NodePort addresses serve health checks");

    put_slice(api, &[]);
    becomes("the refusal", || ask_tcp("10.43.0.80:80") == ProbeResult::Refused).await;
    becomes("the failed health check", || get("192.0.2.1:31000", "/").starts_with("HTTP/1.1 503")).await;
    put_slice(api, &["10.42.0.2"]);
    becomes("the endpoint", || ask_tcp("10.43.0.80:80").server().is_some()).await;
    put_labelled_slice(api, &["10.42.0.2"], "service.kubernetes.io/headless");
    becomes("the refusal of a headless slice", || ask_tcp("10.43.0.80:80") == ProbeResult::Refused).await;
    api.put(
        "apis/networking.k8s.io/v1/servicecidrs",
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": "more"},
        "spec": {"cidrs": ["10.50.0.0/24"]}}),
    );
    if mode == "nftables" {
        becomes("the added range", || run("nft list ruleset").contains("10.50.0.0/24")).await;
    }
    put_slice(api, &["10.42.0.2", "10.42.0.3"]);
    becomes("both endpoints", || ask_tcp("10.43.0.80:80").server().is_some()).await;
    put_service(api, "Cluster");
    becomes("the end of the health check", || TcpStream::connect("192.0.2.1:31000").is_err()).await;
    api.delete(SERVICES, "ns", "web");
    becomes("the end", || ask_tcp("10.43.0.80:80").server().is_none()).await;

    shutdown.cancel();
    proxy.await.unwrap().unwrap();
    if mode == "nftables" {
        assert!(run("nft list tables").contains("isopod-proxy"), "rules outlive the proxy");
    }
    // Purging is idempotent.
    isopod_proxy::purge().await.unwrap();
    isopod_proxy::purge().await.unwrap();
    assert!(!run("ip rule show").contains("10249"));
    if mode == "nftables" {
        assert_eq!(run("nft list tables"), "");
    }
}

/// No other test has an endpoint on this address, since the silent addresses are the whole process's.
#[test]
fn endpoint_on_a_silent_node_gets_no_new_connections_unless_it_is_the_last() {
    const FAR: &str = "10.42.91.2";
    for mode in [Mode::Nftables, Mode::Userspace] {
        on_a_node(async |node| {
            run(&format!("ip address add {FAR}/32 dev lo"));
            Netns::current().serve_tcp(format!("{FAR}:8080").parse().unwrap(), "far");
            let _proxy = node.start(Some(mode));
            put_service(&node.api, "Cluster");
            put_slice(&node.api, &["10.42.0.2", FAR]);
            let is_at = |server| ask_tcp("10.43.0.80:80").server() == Some(server);
            becomes("the far endpoint", || is_at("far")).await;
            silent::set(AddressSet::new(["10.42.91.0/24".parse().unwrap()]));
            becomes("only the near endpoint", || (0..40).all(|_| is_at("one"))).await;
            put_slice(&node.api, &[FAR]);
            becomes("the last endpoint", || is_at("far")).await;
            put_slice(&node.api, &["10.42.0.2", FAR]);
            becomes("only the near endpoint again", || (0..40).all(|_| is_at("one"))).await;
            silent::set(AddressSet::default());
            becomes("the far endpoint again", || is_at("far")).await;
        });
    }
}

/// A mode's kernel state exists while it is in use, and is removed when another mode replaces it.
#[test]
fn restart_in_another_mode_removes_the_previous_modes_kernel_state() {
    on_a_node(async |node| {
        put_node(&node.api, "192.0.2.1");
        put_service(&node.api, "Cluster");
        put_slice(&node.api, &["10.42.0.2"]);
        for mode in [Mode::Nftables, Mode::Userspace, Mode::Nftables] {
            let (shutdown, proxy) = node.start(Some(mode));
            let forwards = mode == Mode::Userspace;
            let served = |to| ask_tcp(to).server() == Some("one");
            becomes("the Service", || {
                // The kernel takes a network namespace away some time after its last user.
                run("nft list tables").contains("isopod") != forwards
                    && run("ip link show").contains("isopod") == forwards
                    && served("10.43.0.80:80")
                    && served("192.0.2.1:30080")
                    && served("198.51.100.7:80")
            })
            .await;
            assert_eq!(run("ip route show").contains("10.43"), forwards, "{mode}");
            assert_eq!(run("ip rule show").contains("10249"), forwards, "{mode}");
            shutdown.cancel();
            proxy.await.unwrap().unwrap();
        }
    });
}

/// conntrack keeps a UDP flow's first NAT decision, whichever mode made it.
#[test]
fn udp_flows_are_still_served_after_a_mode_change() {
    on_a_node(async |node| {
        // Stands in for the pod network's NAT chain: without any, the kernel would drop all NAT state.
        run("nft add table ip pods");
        run("nft add chain ip pods post { type nat hook postrouting priority 100 ; }");
        put_node(&node.api, "192.0.2.1");
        put_service(&node.api, "Cluster");
        let client = |to: &str| {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.connect(to).unwrap();
            socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
            socket
        };
        let clients = [client("10.43.0.80:53"), node.outside.within(|| client("192.0.2.1:30053"))];
        let all_get = |server: &str| {
            clients.iter().all(|client| {
                let mut answer = [0; 64];
                let asked = client.send(b"?").and_then(|_| client.recv(&mut answer));
                asked.is_ok_and(|length| answer[..length].starts_with(server.as_bytes()))
            })
        };
        for mode in [Mode::Nftables, Mode::Userspace, Mode::Nftables] {
            let (shutdown, proxy) = node.start(Some(mode));
            for (address, server) in [("10.42.0.2", "one"), ("10.42.0.3", "two")] {
                put_slice(&node.api, &[address]);
                becomes(&format!("{server} by {mode}"), || all_get(server)).await;
            }
            shutdown.cancel();
            proxy.await.unwrap().unwrap();
        }
    });
}

#[test]
fn proxy_start_records_a_node_event() {
    on_a_node(async |node| {
        let (shutdown, proxy) = node.start(Some(Mode::Userspace));
        let events = isopod_client::Api::<Event>::namespaced(node.api.client().into(), "default");
        let first = async {
            loop {
                if let Some(event) = events.list(&ListParams::default()).await.unwrap().items.pop() {
                    break event;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let event = tokio::time::timeout(Duration::from_secs(60), first).await.expect("an event");
        assert_eq!((event.reason(), event.involved_object().kind()), ("Starting", "Node"));
        shutdown.cancel();
        proxy.await.unwrap().unwrap();
    });
}

/// The Service gets an event for ports that cannot be opened on the node.
#[test]
fn node_port_in_use_records_a_service_warning_event() {
    on_a_node(async |node| {
        let holders = ["192.0.2.1:30080", "0.0.0.0:31000"].map(|at| TcpListener::bind(at).unwrap());
        put_node(&node.api, "192.0.2.1");
        put_service(&node.api, "Local");
        put_slice(&node.api, &["10.42.0.2"]);
        let (shutdown, proxy) = node.start(Some(Mode::Userspace));
        let events = isopod_client::Api::<Event>::namespaced(node.api.client().into(), "ns");
        let recorded_events = loop {
            let recorded_events = events.list(&ListParams::default()).await.unwrap().items;
            if recorded_events.len() >= holders.len() {
                break recorded_events;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };
        for (reason, wanted) in [
            (
                "PortInUse",
                "node port 30080/TCP cannot be served on this node: another process of the node listens on 192.0.2.1:30080",
            ),
            ("FailedToStartServiceHealthcheck", "health check node port 31000 cannot be served on this node"),
        ] {
            let event = recorded_events.iter().find(|event| event.reason() == reason).expect(reason);
            let about = event.involved_object();
            assert_eq!((about.kind(), about.name()), ("Service", "web"));
            assert_eq!(event.type_(), "Warning");
            let message = event.message();
            assert!(message.starts_with(wanted), "{message}");
        }
        assert_eq!(ask_tcp("10.43.0.80:80").server(), Some("one"), "its other ports are served");
        drop(holders);
        shutdown.cancel();
        proxy.await.unwrap().unwrap();
    });
}

#[test]
fn dns_goes_to_the_local_server_in_nftables_mode() {
    isopod_testkit::own_process!();
    on_a_node(async |node| dns_goes_to_the_local_server(node, Mode::Nftables).await);
}

#[test]
fn dns_goes_to_the_local_server_in_userspace_mode() {
    isopod_testkit::own_process!();
    without_netfilter(|| on_a_node(async |node| dns_goes_to_the_local_server(node, Mode::Userspace).await));
}

/// "one" stands for the DNS server of this node, "two" for that of a server.
async fn dns_goes_to_the_local_server(node: Node, mode: Mode) {
    let api = &node.api;
    put_node(api, "192.0.2.1");
    let local = "10.42.0.2:5353".parse().unwrap();
    Netns::current().serve_tcp(local, "one");
    let (listening, receiver) = tokio::sync::watch::channel(vec![local]);
    let config = Config {
        mode: Some(mode),
        cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()],
        local_dns: Some(LocalDns { service_ip: [10, 43, 0, 10].into(), listening: receiver }),
        ..Config::new("node-1")
    };
    let shutdown = CancellationToken::new();
    let proxy = tokio::spawn(isopod_proxy::run(config, api.client().into(), shutdown.clone()));
    let answers = async |what: &str, server: &str| {
        let ask = |ask: fn(&str) -> ProbeResult| ask("10.43.0.10:53").server() == Some(server);
        becomes(what, || (0..8).all(|_| ask(ask_udp) && ask(ask_tcp))).await;
    };
    let put_service = |name: &str, selector: serde_json::Value| {
        let ports = json!([{"name": "dns", "port": 53, "protocol": "UDP"},
            {"name": "dns-tcp", "port": 53, "protocol": "TCP"}]);
        let spec = json!({"clusterIPs": ["10.43.0.10"], "ports": ports, "selector": selector});
        api.put(SERVICES, json!({"metadata": {"name": name, "namespace": "kube-system"}, "spec": spec}));
    };
    let put_slice = |service: &str, manager: &str| {
        let labels =
            json!({"kubernetes.io/service-name": service, "endpointslice.kubernetes.io/managed-by": manager});
        api.put(
            SLICES,
            json!({"metadata": {"name": "dns", "namespace": "kube-system", "labels": labels},
            "addressType": "IPv4", "endpoints": [{"addresses": ["10.42.0.3"], "nodeName": "server"}],
            "ports": [{"name": "dns", "port": 5353, "protocol": "UDP"},
                {"name": "dns-tcp", "port": 8080, "protocol": "TCP"}]}),
        );
    };
    answers("the local server without a Service", "one").await;
    put_slice("other-dns", "somebody");
    put_service("other-dns", json!({"app": "dns"}));
    answers("the Service that holds the address", "two").await;
    api.delete(SERVICES, "kube-system", "other-dns");
    answers("the local server once the address is free", "one").await;

    put_slice("kube-dns", "isopod-dns");
    put_service("kube-dns", json!({"k8s-app": "kube-dns"}));
    answers("the endpoints of a Service with a selector", "two").await;
    put_service("kube-dns", json!(null));
    answers("the local server instead of the published one", "one").await;
    put_slice("kube-dns", "somebody");
    answers("endpoints that somebody else manages", "two").await;
    put_slice("kube-dns", "isopod-dns");
    answers("the local server again", "one").await;
    listening.send_replace(Vec::new());
    answers("the published server while the local one is down", "two").await;
    listening.send_replace(vec![local]);
    answers("the local server when it is back", "one").await;
    // In a rolling restart, the other servers may still be avoided when this one stops.
    let mut own = api.get(SLICES, "kube-system", "dns").unwrap();
    own["metadata"]["name"] = json!("own");
    own["endpoints"] = json!([{"addresses": ["10.42.0.2"], "nodeName": "node-1"}]);
    api.put(SLICES, own);
    silent::set(AddressSet::new(["10.42.0.3/32".parse().unwrap()]));
    listening.send_replace(Vec::new());
    answers("an avoided server rather than the stopped local one", "two").await;
    listening.send_replace(vec![local]);
    answers("the local server once more", "one").await;

    shutdown.cancel();
    proxy.await.unwrap().unwrap();
    if mode == Mode::Nftables {
        answers("the published server after a shutdown", "two").await;
    }
}
