//! Integration tests of network policies, from API objects to real packets between network namespaces. Needs root.

#![allow(clippy::unwrap_used, reason = "a failed test panics")]

use async_trait::async_trait;
use isopod_api::keys::{NETWORK_POLICY_PEERS_MANAGER, POD_LABELS};
use isopod_api::view::core::Event;
use isopod_api::well_known::ENDPOINT_SLICE_MANAGED_BY;
use isopod_client::{EventRecorder, Informers};
use isopod_cri::{PodNetwork, PodNetworkRequest};
use isopod_netpolicy::{Config, Policies, Sandbox};
use isopod_testkit::fake_api::FakeApi;
use isopod_testkit::netns::{Netns, ProbeResult, ask_tcp, isolated, run};
use isopod_testkit::without_netfilter;
use kube::api::ListParams;
use serde_json::{Value, json};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const POLICIES: &str = "apis/networking.k8s.io/v1/networkpolicies";
const LIMIT: Duration = Duration::from_secs(60);

/// A node with the pods `web`, `friend` and `other` in namespace `ns`, 10.42.0.2 to 4, and a machine outside, 192.0.2.9. The
/// Service address 10.43.0.80 leads to `web`, as kube-proxy has it, and what leaves for other machines is masqueraded.
struct World {
    api: FakeApi,
    pods: Vec<Netns>,
    outside: Netns,
}

const PODS: [&str; 3] = ["web", "friend", "other"];

fn address(pod: usize) -> String {
    format!("10.42.0.{}", pod + 2)
}

fn pod_object(pod: usize, status: Value) -> Value {
    let name = PODS[pod];
    let ports = [json!({"name": "http", "containerPort": 8080})];
    json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": "ns", "uid": name, "labels": {"app": name}},
        "spec": {"nodeName": "node-1", "containers": [{"name": "c", "ports": ports}]}, "status": status})
}

/// Publishes a pod as the peers controller does.
fn put_peers(api: &FakeApi, pod: usize, ips: &[String]) {
    for ip in ips {
        let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
        let labels = json!({"app": PODS[pod]}).to_string();
        let metadata = json!({"name": format!("{}-{family}", PODS[pod]), "namespace": "ns",
            "labels": {ENDPOINT_SLICE_MANAGED_BY: NETWORK_POLICY_PEERS_MANAGER},
            "annotations": {POD_LABELS.name: labels}});
        let ports = json!([{"name": "http", "port": 8080, "protocol": "TCP"}]);
        api.put(
            "apis/discovery.k8s.io/v1/endpointslices",
            json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
                "addressType": family, "endpoints": [{"addresses": [ip]}], "ports": ports}),
        );
    }
}

impl World {
    fn new() -> Self {
        run("sysctl -qw net.ipv4.ip_forward=1");
        let (api, node, outside) = (FakeApi::default(), Netns::current(), Netns::new());
        node.join("up0", "192.0.2.1/24", &outside, "eth0", "192.0.2.9/24");
        run("ip route add default via 192.0.2.9");
        outside.run("ip route add 10.42.0.0/15 via 192.0.2.1");
        outside.serve_tcp("0.0.0.0:8080".parse().unwrap(), "outside");
        let pods = (0..PODS.len()).map(|n| {
            let (pod, ip) = (Netns::new(), address(n));
            node.join(&format!("pod{n}"), "10.42.0.1/32", &pod, "eth0", &format!("{ip}/32"));
            run(&format!("ip route add {ip}/32 dev pod{n}"));
            pod.run("ip route add 10.42.0.1/32 dev eth0");
            pod.run("ip route add default via 10.42.0.1");
            pod.serve_tcp("0.0.0.0:8080".parse().unwrap(), PODS[n]);
            pod.serve_tcp("0.0.0.0:8081".parse().unwrap(), PODS[n]);
            api.put("api/v1/pods", pod_object(n, json!({"phase": "Running"})));
            put_peers(&api, n, &[ip]);
            pod
        });
        let pods = pods.collect();
        api.put(
            "api/v1/namespaces",
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ns"}}),
        );
        Self { api, pods, outside }
    }

    fn translate(&self) {
        run("nft add table ip services");
        run("nft add chain ip services pre { type nat hook prerouting priority dstnat ; }");
        run("nft add rule ip services pre ip daddr 10.43.0.80 tcp dport 80 dnat to 10.42.0.2:8080");
        run("nft add chain ip services post { type nat hook postrouting priority srcnat ; }");
        run("nft add rule ip services post ip daddr 10.42.0.2 ip saddr 192.0.2.9 masquerade");
        run("nft add rule ip services post ip saddr . ip daddr { 10.42.0.2 . 10.42.0.2 } masquerade");
    }

    fn put_policy(&self, name: &str, spec: Value) {
        let metadata = json!({"name": name, "namespace": "ns"});
        let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec});
        self.api.put(POLICIES, policy);
    }

    /// Starts policy enforcement as a process that finds the pods already attached.
    fn start(&self, attached: &[usize]) -> (Policies, CancellationToken, JoinHandle<()>) {
        let (policies, shutdown) = (Policies::default(), CancellationToken::new());
        policies.take_over(attached.iter().map(|n| sandbox(*n, &[address(*n)])));
        let cluster_cidrs = ["10.42.0.0/16", "fd42::/64"].map(|range| range.parse().unwrap()).into();
        let config = Config { node_name: "node-1".into(), cluster_cidrs, is_opt_in: false };
        let informers = Informers::new(self.api.client().into(), shutdown.clone());
        let recorder = EventRecorder::new(self.api.client().into(), "network-policy", "node-1");
        let running = tokio::spawn(policies.clone().run(config, informers, recorder, shutdown.clone()));
        (policies, shutdown, running)
    }
}

fn sandbox(pod: usize, ips: &[String]) -> Sandbox {
    Sandbox {
        id: format!("sandbox-{pod}"),
        namespace: "ns".into(),
        name: PODS[pod].into(),
        uid: PODS[pod].into(),
        ips: ips.iter().map(|ip| ip.parse().unwrap()).collect(),
    }
}

fn on_a_node(test: impl AsyncFnOnce(World) + Send) {
    isolated(|| {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        runtime.block_on(async { test(World::new()).await });
    });
}

/// Waits until the kernel's rules are as wanted.
async fn rules(holds: impl Fn(&str) -> bool) {
    let deadline = Instant::now() + LIMIT;
    loop {
        let rules = run("nft list ruleset");
        if holds(&rules) {
            return;
        }
        assert!(Instant::now() < deadline, "the rules stay\n{rules}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn answers(answer: &ProbeResult) -> bool {
    answer.server().is_some()
}

#[test]
fn policies_apply_to_real_addresses_and_only_to_new_connections() {
    on_a_node(async |world| {
        world.translate();
        let [web, friend, other] = &world.pods[..] else { panic!("three pods") };
        let (_policies, shutdown, running) = world.start(&[0, 1, 2]);
        assert!(answers(&other.ask_tcp("10.42.0.2:8080")), "no policy, no isolation");
        let listener = web.within(|| TcpListener::bind("0.0.0.0:9000")).unwrap();
        let mut old = other.within(|| TcpStream::connect("10.42.0.2:9000")).unwrap();
        let (mut served, _) = listener.accept().unwrap();

        let from = json!([{"podSelector": {"matchLabels": {"app": "friend"}}}]);
        let web_selector = json!({"matchLabels": {"app": "web"}});
        world.put_policy(
            "web",
            json!({"podSelector": web_selector, "ingress": [{"from": from, "ports": [{"port": "http"}]}]}),
        );
        rules(|rules| rules.contains("to-10.42.0.2")).await;
        assert_eq!(
            friend.ask_tcp("10.42.0.2:8080"),
            ProbeResult::From("web".into(), "10.42.0.3".parse().unwrap())
        );
        assert_eq!(friend.ask_tcp("10.42.0.2:8081"), ProbeResult::Nothing, "another port");
        assert_eq!(other.ask_tcp("10.42.0.2:8080"), ProbeResult::Nothing);
        assert_eq!(world.outside.ask_tcp("10.42.0.2:8080"), ProbeResult::Nothing);
        // By the Service too, and the pod itself by it.
        assert!(answers(&friend.ask_tcp("10.43.0.80:80")));
        assert_eq!(other.ask_tcp("10.43.0.80:80"), ProbeResult::Nothing);
        assert!(answers(&web.ask_tcp("10.43.0.80:80")));
        // Probes come from the node.
        assert!(answers(&ask_tcp("10.42.0.2:8081")));
        // Egress is unrestricted, and established connections continue.
        assert!(answers(&web.ask_tcp("10.42.0.4:8080")));
        old.write_all(b"still").unwrap();
        let mut heard = [0; 5];
        served.set_read_timeout(Some(LIMIT)).unwrap();
        served.read_exact(&mut heard).unwrap();

        // A machine outside by its own address, though the pod sees that of the node.
        let block = json!([{"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.1/32"]}}]);
        world.put_policy("outside", json!({"podSelector": web_selector, "ingress": [{"from": block}]}));
        rules(|rules| rules.contains("192.0.2.0/24")).await;
        let ProbeResult::From(_, seen) = world.outside.ask_tcp("10.42.0.2:8080") else { panic!("no answer") };
        assert_eq!(seen, "10.42.0.1".parse::<IpAddr>().unwrap());
        assert_eq!(other.ask_tcp("10.42.0.2:8080"), ProbeResult::Nothing);

        // Egress: to the pod behind the Service, and to the node, where DNS is; nowhere else.
        let to = json!([{"podSelector": web_selector}]);
        world.put_policy("friend", json!({"podSelector": {"matchLabels": {"app": "friend"}}, "policyTypes": ["Egress"], "egress": [{"to": to}]}));
        rules(|rules| rules.contains("from-10.42.0.3")).await;
        Netns::current().serve_udp("10.42.0.1:5353".parse().unwrap(), "dns");
        assert!(answers(&friend.ask_tcp("10.43.0.80:80")));
        assert!(answers(&friend.ask_udp("10.42.0.1:5353")));
        assert_eq!(friend.ask_tcp("10.42.0.4:8080"), ProbeResult::Nothing);
        assert_eq!(friend.ask_tcp("192.0.2.9:8080"), ProbeResult::Nothing);

        for name in ["web", "outside", "friend"] {
            world.api.delete(POLICIES, "ns", name);
        }
        rules(|rules| !rules.contains("isopod-policy")).await;
        assert!(answers(&other.ask_tcp("10.42.0.2:8080")));
        shutdown.cancel();
        running.await.unwrap();
    });
}

#[test]
fn pods_stay_isolated_across_an_enforcer_restart() {
    on_a_node(async |world| {
        world.put_policy("deny", json!({"podSelector": {"matchLabels": {"app": "web"}}}));
        let (_policies, shutdown, running) = world.start(&[0, 1, 2]);
        rules(|rules| rules.contains("to-10.42.0.2")).await;
        shutdown.cancel();
        running.await.unwrap();
        // Sends datagrams while no enforcer runs, and while a new process rewrites the rules, which a second pod's
        // chain signals.
        let heard = world.pods[0].within(|| UdpSocket::bind("0.0.0.0:9001")).unwrap();
        heard.set_nonblocking(true).unwrap();
        let sender = world.pods[2].within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let sending = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                sender.send_to(b"?", "10.42.0.2:9001").unwrap();
                std::thread::yield_now();
            }
            sender
        });
        world.put_policy("more", json!({"podSelector": {"matchLabels": {"app": "friend"}}}));
        let (_policies, shutdown, running) = world.start(&[0, 1, 2]);
        rules(|rules| rules.contains("to-10.42.0.3")).await;
        stop.store(true, Ordering::Relaxed);
        let sender = sending.join().unwrap();
        assert_eq!(heard.recv(&mut [0; 8]).unwrap_err().kind(), ErrorKind::WouldBlock);
        // Control: without the policy, the datagrams arrive.
        world.api.delete(POLICIES, "ns", "deny");
        rules(|rules| !rules.contains("to-10.42.0.2")).await;
        sender.send_to(b"?", "10.42.0.2:9001").unwrap();
        heard.set_nonblocking(false).unwrap();
        heard.set_read_timeout(Some(LIMIT)).unwrap();
        assert_eq!(heard.recv(&mut [0; 8]).unwrap(), 1);
        shutdown.cancel();
        running.await.unwrap();
    });
}

#[test]
fn policies_are_enforced_for_ipv4_and_ipv6() {
    on_a_node(async |world| {
        run("sysctl -qw net.ipv6.conf.all.forwarding=1");
        for (n, pod) in world.pods.iter().enumerate() {
            let ip = format!("fd42::{}", n + 2);
            run(&format!("ip address add fd42::1/128 dev pod{n} nodad"));
            run(&format!("ip route add {ip}/128 dev pod{n}"));
            pod.run(&format!("ip address add {ip}/128 dev eth0 nodad"));
            pod.run("ip route add fd42::1/128 dev eth0");
            pod.run(&format!("ip route add default via fd42::1 src {ip}"));
            pod.serve_tcp(format!("[{ip}]:8080").parse().unwrap(), PODS[n]);
            put_peers(&world.api, n, &[ip]);
        }
        let (policies, shutdown, running) = world.start(&[]);
        policies.take_over((0..3).map(|n| sandbox(n, &[address(n), format!("fd42::{}", n + 2)])));
        let [_, friend, other] = &world.pods[..] else { panic!("three pods") };
        // The kernel takes a moment to take in an IPv6 address.
        let deadline = Instant::now() + LIMIT;
        while !answers(&other.ask_tcp("[fd42::2]:8080")) || !answers(&friend.ask_tcp("[fd42::2]:8080")) {
            assert!(Instant::now() < deadline, "no policy, no isolation");
        }
        let from = json!([{"podSelector": {"matchLabels": {"app": "friend"}}}, {"ipBlock": {"cidr": "fd99::/16", "except": ["fd99:1::/32"]}}]);
        let ports = json!([{"port": "http"}, {"port": 8090, "endPort": 8099}]);
        world.put_policy("web", json!({"podSelector": {"matchLabels": {"app": "web"}}, "ingress": [{"from": from, "ports": ports}]}));
        rules(|rules| rules.contains("to-fd42__2")).await;
        assert!(answers(&friend.ask_tcp("[fd42::2]:8080")));
        assert_eq!(other.ask_tcp("[fd42::2]:8080"), ProbeResult::Nothing);
        assert_eq!(other.ask_tcp("10.42.0.2:8080"), ProbeResult::Nothing);
        shutdown.cancel();
        running.await.unwrap();
        isopod_netpolicy::purge().await.unwrap();
        assert!(answers(&other.ask_tcp("[fd42::2]:8080")));
    });
}

/// A network that gives each sandbox the address that its id names.
struct Addresses;

#[async_trait]
impl PodNetwork for Addresses {
    async fn attach(&self, request: PodNetworkRequest) -> Result<Vec<IpAddr>, isopod_cri::Error> {
        Ok(vec![request.sandbox_id.parse().unwrap()])
    }

    async fn detach(&self, _: PodNetworkRequest) -> Result<(), isopod_cri::Error> {
        Ok(())
    }
}

fn request(pod: usize) -> PodNetworkRequest {
    PodNetworkRequest {
        netns_path: String::new(),
        namespace: "ns".into(),
        name: PODS[pod].into(),
        uid: PODS[pod].into(),
        sandbox_id: address(pod),
        host_ports: Vec::new(),
        annotations: Default::default(),
    }
}

#[test]
fn a_pod_is_isolated_before_it_starts() {
    on_a_node(async |world| {
        let (policies, shutdown, running) = world.start(&[]);
        let network = policies.guard(Arc::new(Addresses));
        // Nobody waits where there are no policies, not even for the pod's object.
        world.api.delete("api/v1/pods", "ns", "friend");
        network.attach(request(1)).await.unwrap();
        // The API knows the pod, but not its address.
        world.api.put("api/v1/pods", pod_object(0, json!({"phase": "Pending"})));
        world.put_policy("deny", json!({"podSelector": {}}));
        world.api.put("api/v1/pods", pod_object(1, json!({"phase": "Pending"})));
        rules(|rules| rules.contains("to-10.42.0.3")).await;
        network.attach(request(0)).await.unwrap();
        assert!(run("nft list ruleset").contains("to-10.42.0.2"), "in force when the network is ready");
        assert_eq!(world.pods[2].ask_tcp("10.42.0.2:8080"), ProbeResult::Nothing);
        network.detach(request(0)).await.unwrap();
        rules(|rules| !rules.contains("10.42.0.2")).await;
        shutdown.cancel();
        running.await.unwrap();
    });
}

#[test]
fn a_pod_of_an_external_runtime_is_isolated_before_its_address_is_reported() {
    on_a_node(async |world| {
        world.put_policy("deny", json!({"podSelector": {}}));
        let (policies, shutdown, running) = world.start(&[]);
        policies.use_reported_ips();
        policies.isolate(sandbox(0, &[address(0)])).await.unwrap();
        assert!(run("nft list ruleset").contains("to-10.42.0.2"));
        world.api.delete("api/v1/pods", "ns", "web");
        rules(|rules| !rules.contains("to-10.42.0.2")).await;
        shutdown.cancel();
        running.await.unwrap();
    });
}

#[test]
fn a_node_without_nftables_starts_no_pod_that_a_policy_selects() {
    without_netfilter(|| {
        on_a_node(async |world| {
            world.put_policy("deny", json!({"podSelector": {"matchLabels": {"app": "web"}}}));
            let (policies, shutdown, running) = world.start(&[0]);
            let events = isopod_client::Api::<Event>::namespaced(world.api.client().into(), "ns");
            let deadline = Instant::now() + LIMIT;
            let event = loop {
                if let Some(event) = events.list(&ListParams::default()).await.unwrap().items.pop() {
                    break event;
                }
                assert!(Instant::now() < deadline, "no event");
                tokio::time::sleep(Duration::from_millis(10)).await;
            };
            assert_eq!(event.involved_object().name(), "web");
            assert_eq!(event.reason(), "PolicyNotEnforced");
            // Only a pod that no policy selects starts.
            let network = policies.guard(Arc::new(Addresses));
            network.attach(request(1)).await.unwrap();
            let refused = network.attach(request(0)).await.unwrap_err();
            assert!(refused.message.contains("cannot use nftables"), "{refused}");
            shutdown.cancel();
            running.await.unwrap();
        });
    });
}
