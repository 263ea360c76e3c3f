//! The cases of upstream's `test/e2e/network/netpol`: reachability among three namespaces with three pods each.
//!
//! The pods are spread over two nodes, and a packet must pass the rules of both. A node knows remote pods only through
//! the network policy peers controller. Every policy is applied twice: incrementally, and as a full sync after a
//! restart.

#![allow(clippy::unwrap_used, reason = "a failed test panics")]

mod simulated_kernel;

use isopod_api::view::core;
use isopod_api::view::discovery::EndpointSlice;
use isopod_controller_manager_core::network_policy_peers::{View, reconcile};
use isopod_controller_manager_core::plan::{Step, Write};
use isopod_netpolicy_core::{Pod, Ruleset};
use isopod_nftables::Family;
use serde_json::{Value, json};
use simulated_kernel::{Kernel, Packet};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Source, destination, and whether the traffic is allowed.
type Line<'a> = (&'a str, &'a str, bool);

const NODES: [&str; 2] = ["node-1", "node-2"];

fn key(name: &str) -> (String, String) {
    let (namespace, name) = name.split_once('/').unwrap();
    (namespace.into(), name.into())
}

fn names() -> Vec<String> {
    ["x", "y", "z"].iter().flat_map(|ns| ["a", "b", "c"].map(|pod| format!("{ns}/{pod}"))).collect()
}

fn ip(name: &str) -> String {
    let at = names().iter().position(|n| n == name).unwrap();
    format!("10.42.{}.{}", at % 2, at + 2)
}

fn pod(name: &str, labels: &Value) -> core::Pod {
    let node = NODES[names().iter().position(|n| n == name).unwrap() % 2];
    let port = |n: u16, protocol: &str| {
        let name = format!("serve-{n}-{}", protocol.to_lowercase());
        json!({"name": name, "containerPort": n, "protocol": protocol})
    };
    let ports = [port(80, "TCP"), port(81, "TCP"), port(80, "UDP")];
    serde_json::from_value(json!({
        "metadata": {"labels": labels},
        "spec": {"nodeName": node, "containers": [{"name": "c", "ports": ports}]},
        "status": {"phase": "Running", "podIP": ip(name), "podIPs": [{"ip": ip(name)}]},
    }))
    .unwrap()
}

/// A node with its rules and what the kernel made of them.
struct Node {
    name: &'static str,
    pods: BTreeMap<String, Arc<core::Pod>>,
    rules: Ruleset,
    kernel: Kernel,
    slices: usize,
}

impl Node {
    fn put_pod(&mut self, name: &str, pod: Option<core::Pod>) {
        let local = pod.as_ref().filter(|pod| pod.spec().node_name() == self.name);
        let attached = |pod: &core::Pod| vec![pod.status().pod_ip().parse().unwrap()];
        self.rules.set_pod(key(name), local.and_then(|pod| Pod::local(pod, attached(pod))));
        self.pods.remove(name);
        self.pods.extend(pod.map(|pod| (name.to_owned(), Arc::new(pod))));
        self.publish_slices(&key(name).0);
    }

    /// Publishes a namespace's pods in new slices.
    fn publish_slices(&mut self, namespace: &str) {
        let object = serde_json::from_value(json!({"metadata": {"name": namespace}})).unwrap();
        let pods = self.pods.iter().filter(|(name, _)| key(name).0 == namespace);
        let pods: Vec<_> = pods.map(|(_, pod)| pod.clone()).collect();
        let steps = reconcile(&object, &View { wanted: true, pods, slices: Vec::new() }).steps;
        let actions = steps.iter().flat_map(|step| match step {
            Step::All(actions) => actions.as_slice(),
            other => panic!("{other:?}"),
        });
        let mut slices: Vec<EndpointSlice> = Vec::new();
        for action in actions {
            let Write::Create { body, .. } = &action.write else { panic!("{action:?}") };
            slices.push(serde_json::from_str(&body.to_string()).unwrap());
        }
        for at in 0..self.slices.max(slices.len()) {
            let slice = (namespace.to_owned(), format!("slice {at}"));
            self.rules.set_pod(slice, slices.get(at).map(|slice| Pod::peers(slice).unwrap()));
        }
        self.slices = self.slices.max(slices.len());
    }

    fn put_policy(&mut self, name: &str, spec: &Value) {
        let policy = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
        self.rules.set_policy(key(name), Some(&policy));
    }

    fn sync(&mut self) {
        let changes = self.rules.take_changes();
        for step in [&changes.script, &changes.switch, &changes.sweep] {
            self.kernel.apply(&step.to_string());
        }
        assert_eq!(self.rules.take_changes(), isopod_netpolicy_core::Changes::default());
    }
}

struct World([Node; 2]);

impl World {
    fn new() -> Self {
        Self(NODES.map(|name| {
            let (rules, kernel) = (Ruleset::new(vec![Family::V4]), Kernel::default());
            let mut node = Node { name, pods: BTreeMap::new(), rules, kernel, slices: 0 };
            for name in names() {
                node.put_pod(&name, Some(pod(&name, &json!({"pod": name[2..]}))));
            }
            for namespace in ["x", "y", "z"] {
                let label = ("kubernetes.io/metadata.name".to_owned(), namespace.to_owned());
                node.rules.set_namespace(namespace, Some([label].into()));
            }
            node.sync();
            node
        }))
    }

    fn for_each_node(&mut self, change: impl Fn(&mut Node)) {
        for node in &mut self.0 {
            change(node);
            node.sync();
        }
    }

    /// All pods reach each other except as the lines say; later lines win. A pod always reaches itself.
    fn expect(&self, protocol: &str, port: u16, lines: &[Line<'_>]) {
        let is = |pattern: &str, name: &str| {
            pattern == "*"
                || pattern == name
                || pattern.strip_suffix('*').is_some_and(|ns| name.starts_with(ns))
        };
        for from in names() {
            for to in names() {
                let verdict = lines.iter().rev().find(|(a, b, _)| is(a, &from) && is(b, &to));
                let wanted = from == to || verdict.is_none_or(|line| line.2);
                let packet = Packet { from: &ip(&from), to: &ip(&to), protocol, port };
                let passes = self.0.iter().all(|node| node.kernel.passes(&packet));
                assert_eq!(passes, wanted, "{from} to {to} by {protocol} {port}");
            }
        }
    }
}

/// Sets policies of namespace x (or `ns:` another), and expects for each protocol and port.
fn check(policies: &[Value], expected: &[(&str, u16, &[Line<'_>])]) {
    let name = |at: usize, spec: &Value| format!("{}/p{at}", spec["ns"].as_str().unwrap_or("x"));
    let (mut changed, mut restarted) = (World::new(), World::new());
    for (at, spec) in policies.iter().enumerate() {
        changed.for_each_node(|node| node.put_policy(&name(at, spec), spec));
    }
    restarted.for_each_node(|node| {
        node.rules.forget();
        policies.iter().enumerate().for_each(|(at, spec)| node.put_policy(&name(at, spec), spec));
    });
    for world in [&changed, &restarted] {
        for (protocol, port, lines) in expected {
            world.expect(protocol, *port, lines);
        }
    }
    for (at, spec) in policies.iter().enumerate() {
        changed.for_each_node(|node| node.rules.set_policy(key(&name(at, spec)), None));
    }
    changed.expect("tcp", 80, &[]);
    for node in changed.0 {
        assert_eq!(node.kernel, Kernel::default(), "nothing is left");
    }
}

fn a() -> Value {
    json!({"matchLabels": {"pod": "a"}})
}

fn namespace(operator: &str, name: &str) -> Value {
    json!({"matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": operator, "values": [name]}]})
}

const OPEN: &[Line<'_>] = &[];

#[test]
fn policy_types_isolate_selected_pods_by_default() {
    let into_x: &[_] = &[("*", "x/*", false)];
    check(&[json!({"podSelector": {}})], &[("tcp", 80, into_x), ("udp", 80, into_x)]);
    check(
        &[json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]})],
        &[("tcp", 80, &[("*", "x/*", false), ("x/*", "*", false)])],
    );
    check(&[json!({"podSelector": {}, "policyTypes": ["Egress"]})], &[("tcp", 80, &[("x/*", "*", false)])]);
    check(&[json!({"podSelector": a(), "policyTypes": ["Egress"]})], &[("udp", 80, &[("x/a", "*", false)])]);
    // Types that the API server has not filled in: egress counts if it has rules.
    let sections = json!({"podSelector": a(), "ingress": [{}], "egress": [{"ports": [{"port": 80}]}]});
    check(&[sections], &[("tcp", 80, OPEN), ("tcp", 81, &[("x/a", "*", false)])]);
    check(&[json!({"podSelector": a(), "egress": [], "ingress": [{}]})], &[("tcp", 80, OPEN)]);
}

#[test]
fn peers_match_by_pod_and_namespace_selectors() {
    let from = |peers: Value| json!({"podSelector": a(), "ingress": [{"from": peers}]});
    let pods =
        |names: &[&str]| json!({"matchExpressions": [{"key": "pod", "operator": "In", "values": names}]});
    let none = ("*", "x/a", false);
    for (peers, expected) in [
        (json!([{"podSelector": {"matchLabels": {"pod": "b"}}}]), vec![none, ("x/b", "x/a", true)]),
        (json!([{"podSelector": pods(&["b"])}]), vec![none, ("x/b", "x/a", true)]),
        (json!([{"namespaceSelector": {}}]), vec![]),
        (json!([{"namespaceSelector": {}, "podSelector": {}}]), vec![]),
        (json!([{"podSelector": {}}]), vec![none, ("x/*", "x/a", true)]),
        (json!([{"namespaceSelector": namespace("In", "y")}]), vec![none, ("y/*", "x/a", true)]),
        // One or the other, and both at once.
        (
            json!([{"namespaceSelector": namespace("NotIn", "x")}, {"podSelector": pods(&["b"])}]),
            vec![("x/c", "x/a", false)],
        ),
        (
            json!([{"namespaceSelector": namespace("NotIn", "x"), "podSelector": pods(&["b", "c"])}]),
            vec![("x/*", "x/a", false), ("y/a", "x/a", false), ("z/a", "x/a", false)],
        ),
        (
            json!([{"podSelector": pods(&["b"])}, {"podSelector": pods(&["c"])}]),
            vec![none, ("x/b", "x/a", true), ("x/c", "x/a", true)],
        ),
        (
            json!([{"namespaceSelector": namespace("In", "y"), "podSelector": pods(&["a"])}]),
            vec![none, ("y/a", "x/a", true)],
        ),
    ] {
        check(&[from(peers)], &[("tcp", 80, &expected)]);
    }
    let to = json!({"podSelector": a(), "policyTypes": ["Egress"],
        "egress": [{"to": [{"namespaceSelector": namespace("NotIn", "y")}]}]});
    check(&[to], &[("tcp", 80, &[("x/a", "y/*", false)])]);
}

#[test]
fn ports_match_by_number_name_range_and_protocol() {
    let y = json!([{"namespaceSelector": namespace("In", "y")}]);
    let ingress =
        |from: &Value, ports: Value| json!({"podSelector": a(), "ingress": [{"from": from, "ports": ports}]});
    let (none, only_y): (&[_], &[_]) = (&[("*", "x/a", false)], &[("*", "x/a", false), ("y/*", "x/a", true)]);
    check(
        &[ingress(&y, json!([{"port": 81}]))],
        &[("tcp", 81, only_y), ("tcp", 80, none), ("udp", 81, none)],
    );
    let both = [ingress(&y, json!([{"port": 81}])), ingress(&y, json!([{"port": 80}]))];
    check(&both, &[("tcp", 81, only_y), ("tcp", 80, only_y)]);
    let named = ingress(&y, json!([{"port": "serve-80-tcp", "protocol": "TCP"}]));
    check(&[named], &[("tcp", 80, only_y), ("tcp", 81, none), ("udp", 80, none)]);
    let all = json!([]);
    check(&[ingress(&all, json!([{"port": "serve-81-tcp"}]))], &[("tcp", 81, OPEN), ("tcp", 80, none)]);
    check(&[ingress(&all, json!([{"port": "nobody"}]))], &[("tcp", 81, none)]);
    check(&[ingress(&all, json!([{"protocol": "TCP"}]))], &[("tcp", 80, OPEN), ("udp", 80, none)]);
    for protocol in ["SCTP", "UDP"] {
        let other = ingress(&all, json!([{"port": 81, "protocol": protocol}]));
        check(&[other], &[("tcp", 81, none), (&protocol.to_lowercase(), 81, OPEN)]);
    }
    let ranges =
        json!([{"port": 80, "endPort": 90}, {"port": 85, "endPort": 100}, {"port": 100}, {"port": 443}]);
    check(
        &[ingress(&all, ranges)],
        &[("tcp", 79, none), ("tcp", 80, OPEN), ("tcp", 100, OPEN), ("tcp", 101, none), ("tcp", 443, OPEN)],
    );
    let egress = json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"ports": [{"port": "serve-80-tcp"}]}]});
    check(&[egress], &[("tcp", 80, OPEN), ("tcp", 81, &[("x/*", "*", false)])]);
}

#[test]
fn policies_are_additive_and_both_ingress_and_egress_must_allow() {
    let deny = json!({"podSelector": {}});
    let all =
        json!({"podSelector": a(), "ingress": [{"from": [{"podSelector": {}, "namespaceSelector": {}}]}]});
    check(&[deny, all], &[("tcp", 80, &[("*", "x/b", false), ("*", "x/c", false)])]);
    let egress = |rule: Value| json!({"podSelector": {}, "policyTypes": ["Egress"], "egress": [rule]});
    let port = egress(json!({"ports": [{"port": 80}]}));
    check(std::slice::from_ref(&port), &[("tcp", 81, &[("x/*", "*", false)]), ("tcp", 80, OPEN)]);
    check(&[port, egress(json!({}))], &[("tcp", 81, OPEN)]);
    let both = json!({"podSelector": a(), "policyTypes": ["Egress", "Ingress"],
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"pod": "b"}}}]}], "egress": [{"ports": [{"port": 80}]}]});
    check(
        &[both],
        &[
            ("tcp", 80, &[("*", "x/a", false), ("x/b", "x/a", true)]),
            ("tcp", 81, &[("*", "x/a", false), ("x/a", "*", false), ("x/b", "x/a", true)]),
        ],
    );
    let a_of = |ns: &str| json!([{"namespaceSelector": namespace("In", ns), "podSelector": a()}]);
    let from_x = |pod: &str| json!({"ns": "y", "podSelector": {"matchLabels": {"pod": pod}}, "ingress": [{"from": a_of("x")}]});
    check(
        &[egress_of_a(&a_of("y")), from_x("a"), from_x("b")],
        &[(
            "tcp",
            80,
            &[("x/a", "*", false), ("*", "y/a", false), ("x/a", "y/a", true), ("*", "y/b", false)],
        )],
    );
}

fn egress_of_a(to: &Value) -> Value {
    json!({"podSelector": a(), "policyTypes": ["Egress"], "egress": [{"to": to}]})
}

#[test]
fn ip_blocks_match_their_cidr_minus_exceptions() {
    let block = |cidr: String, except: &[String]| {
        egress_of_a(&json!([{"ipBlock": {"cidr": cidr, "except": except}}]))
    };
    let (b, one) = (ip("x/b"), |name: &str| format!("{}/32", ip(name)));
    check(&[block(one("y/b"), &[])], &[("tcp", 80, &[("x/a", "*", false), ("x/a", "y/b", true)])]);
    // Upstream writes ranges by an address within.
    let without_b = block(format!("{}/4", ip("x/a")), &[format!("{b}/32")]);
    check(std::slice::from_ref(&without_b), &[("tcp", 80, &[("x/a", "x/b", false)])]);
    check(&[without_b, block(one("x/b"), &[])], &[("tcp", 80, OPEN)]);
    check(
        &[block("0.0.0.0/0".into(), &["10.42.1.0/24".into(), one("x/c")])],
        &[(
            "tcp",
            80,
            &[
                ("x/a", "x/b", false),
                ("x/a", "x/c", false),
                ("x/a", "y/a", false),
                ("x/a", "y/c", false),
                ("x/a", "z/b", false),
            ],
        )],
    );
    check(&[block("::/0".into(), &[])], &[("tcp", 80, &[("x/a", "*", false)])]);
}

#[test]
fn rules_follow_changes_to_labels_pods_and_policies() {
    let mut world = World::new();
    let from = |peer: Value| json!({"podSelector": a(), "ingress": [{"from": [peer]}]});
    let (none, updated) = (("*", "x/a", false), json!({"matchLabels": {"new": "yes"}}));
    // Labels of a namespace.
    world.for_each_node(|node| node.put_policy("x/p", &from(json!({"namespaceSelector": updated}))));
    world.expect("tcp", 80, &[none]);
    let label = |key: &str| [(key.to_owned(), "yes".to_owned())].into();
    world.for_each_node(|node| node.rules.set_namespace("y", Some(label("new"))));
    world.expect("tcp", 80, &[none, ("y/*", "x/a", true)]);
    // A policy, and labels of a peer.
    world.for_each_node(|node| node.put_policy("x/p", &from(json!({"podSelector": updated}))));
    world.expect("tcp", 80, &[none]);
    world.for_each_node(|node| node.put_pod("x/b", Some(pod("x/b", &json!({"pod": "b", "new": "yes"})))));
    world.expect("tcp", 80, &[none, ("x/b", "x/a", true)]);
    // A deleted peer, and one whose IP is reused before the API reports its deletion.
    world.for_each_node(|node| {
        node.put_pod("x/heir", Some(pod("x/b", &json!({"new": "yes"}))));
    });
    world.for_each_node(|node| node.put_pod("x/b", None));
    world.expect("tcp", 80, &[none, ("x/b", "x/a", true)]);
    world.for_each_node(|node| node.put_pod("x/heir", None));
    world.expect("tcp", 80, &[none]);
    world.for_each_node(|node| node.put_pod("x/b", Some(pod("x/b", &json!({"pod": "b"})))));
    // Labels of the pod itself.
    world.for_each_node(|node| node.put_pod("x/a", Some(pod("x/a", &json!({"pod": "other"})))));
    world.expect("tcp", 80, OPEN);
    world.for_each_node(|node| node.put_pod("x/a", Some(pod("x/a", &json!({"pod": "a"})))));
    world.expect("tcp", 80, &[none]);
}

#[test]
fn host_network_and_terminated_pods_are_ignored() {
    let of = |spec: &str, value: Value, phase: &str| {
        let mut all = serde_json::to_value(pod("x/a", &json!({}))).unwrap();
        all["spec"][spec] = value;
        all["status"]["phase"] = phase.into();
        Pod::local(&serde_json::from_value(all).unwrap(), Vec::new())
    };
    assert_eq!(of("hostNetwork", json!(true), "Running"), None);
    assert_eq!(of("hostNetwork", json!(false), "Succeeded"), None);
    assert_eq!(of("hostNetwork", json!(false), "Failed"), None);
    assert!(of("hostNetwork", json!(false), "Pending").is_some_and(|pod| pod.local));
}

#[test]
fn a_pod_is_isolated_in_an_ip_family_that_the_cluster_cidrs_lack() {
    let mut rules = Ruleset::new(vec![Family::V4]);
    let policy = json!({"spec": {"podSelector": {}, "policyTypes": ["Ingress"]}});
    rules.set_policy(key("x/deny"), Some(&serde_json::from_value(policy).unwrap()));
    let mut attach = |name: &str, ips: &[&str]| {
        let ips = ips.iter().map(|ip| ip.parse().unwrap()).collect();
        rules.set_pod(key(name), Pod::local(&pod(name, &json!({})), ips));
        rules.take_changes().script.to_string()
    };
    assert!(!attach("x/a", &["10.42.0.2"]).contains("ip6"));
    let script = attach("x/c", &["10.42.0.3", "fd00::3"]);
    for command in ["add table ip6 ", " to-fd00__3 ", " to-10.42.0.2 "] {
        assert!(script.contains(command), "{command}: {script}");
    }
}
