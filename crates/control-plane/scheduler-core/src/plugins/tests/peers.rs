//! Tests of inter-pod affinity, anti-affinity and topology spread.

use super::*;
use crate::framework::ClusterEvent;
use crate::schedule::Checks;
use isopod_api::view::View;
use isopod_api::view::core::{Namespace, Node};
use isopod_fixtures::merged;

const ZONE: &str = "zone";

/// Nodes `a1`, `a2` of zone a, `b1`, `b2` of zone b, and `x` without a zone.
fn zones() -> Cache {
    let of = |name: &str, zone: Value| {
        let labels = json!({"kubernetes.io/hostname": name, "zone": zone});
        node(
            name,
            json!({"metadata": {"labels": labels}, "status": {"allocatable": {"cpu": "99", "pods": "99"}}}),
        )
    };
    cluster(&[
        of("a1", json!("a")),
        of("a2", json!("a")),
        of("b1", json!("b")),
        of("b2", json!("b")),
        of("x", Value::Null),
    ])
}

fn labelled(uid: &str, namespace: &str, labels: Value, spec: Value) -> PodInfo {
    let pod = isopod_fixtures::pod(uid).namespace(namespace).labels(labels);
    PodInfo::new(pod.patch(json!({"spec": spec})).arc())
}

fn place(cache: &mut Cache, node: &str, uid: &str, app: &str, spec: Value) {
    cache.set_pod(node, Arc::new(labelled(uid, "d", json!({"app": app}), spec)));
}

/// The nodes that a pod fits, or the reason that all of them give.
fn fitting(cache: &mut Cache, pod: &PodInfo) -> String {
    cache.prepare(pod);
    let profile = default_profile();
    let checks = Checks::new(&profile, cache, pod).unwrap_or_else(|refused| panic!("{refused:?}"));
    let mut names = Vec::new();
    let mut reasons = Vec::new();
    for node in cache.nodes() {
        match checks.node(node) {
            Ok(()) => names.push(node.name.clone()),
            Err(refused) => reasons.extend(refused.reasons.iter().map(str::to_owned)),
        }
    }
    reasons.dedup();
    if names.is_empty() { reasons.join(", ") } else { names.join(" ") }
}

fn term(key: &str, app: &str) -> Value {
    json!({"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}})
}

fn require(kind: &str, terms: Value) -> Value {
    json!({"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": terms}}})
}

#[test]
fn a_removed_peer_wakes_only_a_pod_that_can_be_the_first_of_its_group() {
    let wakes = |app: &str, removed: &str| {
        let pod =
            labelled("new", "d", json!({"app": app}), require("podAffinity", json!([term(ZONE, "db")])));
        let removed = labelled("old", "d", json!({"app": removed}), json!({}));
        InterPodAffinity::default().hint(&ClusterEvent::PodRemoved(&removed), &pod)
    };
    assert_eq!([wakes("db", "db"), wakes("web", "db"), wakes("db", "web")], [true, false, false]);
}

#[test]
fn required_pod_affinity_and_anti_affinity_filter_nodes() {
    let mut cache = zones();
    place(&mut cache, "a1", "db-1", "db", json!({}));
    place(&mut cache, "b1", "loner", "loner", require("podAntiAffinity", json!([term(ZONE, "shy")])));
    let ns = json!({"metadata": {"name": "other", "labels": {"team": "t"}}});
    cache.set_namespace(&Namespace::from_json(ns));
    cache.set_pod("b2", Arc::new(labelled("far", "other", json!({"app": "db"}), json!({}))));
    let both = |first: Value, second: Value| json!([first, second]);
    let with = |term: Value, more: Value| json!([merged(term, &more)]);
    let near = |terms| require("podAffinity", terms);
    let far = |terms| require("podAntiAffinity", terms);
    let no_company = "node(s) didn't match pod affinity rules";
    for (what, app, spec, want) in [
        ("nothing", "web", json!({}), "a1 a2 b1 b2 x"),
        ("near a database", "web", near(json!([term(ZONE, "db")])), "a1 a2"),
        ("on its very node", "web", near(json!([term("kubernetes.io/hostname", "db")])), "a1"),
        ("near nobody", "web", near(json!([term(ZONE, "nobody")])), no_company),
        ("near its own kind, as the first", "new", near(json!([term(ZONE, "new")])), "a1 a2 b1 b2"),
        ("near one pod that is both", "web", near(both(term(ZONE, "db"), term(ZONE, "loner"))), no_company),
        ("far from databases", "web", far(json!([term(ZONE, "db")])), "b1 b2 x"),
        ("far from either", "web", far(both(term(ZONE, "db"), term(ZONE, "loner"))), "x"),
        ("unwanted by one that is there", "shy", json!({}), "a1 a2 x"),
        ("namespace by name", "web", near(with(term(ZONE, "db"), json!({"namespaces": ["other"]}))), "b1 b2"),
        (
            "namespaces by label",
            "web",
            near(with(term(ZONE, "db"), json!({"namespaceSelector": {"matchLabels": {"team": "t"}}}))),
            "b1 b2",
        ),
        (
            "all namespaces",
            "web",
            near(with(term(ZONE, "db"), json!({"namespaceSelector": {}}))),
            "a1 a2 b1 b2",
        ),
        (
            "own label",
            "db",
            near(json!([{"topologyKey": ZONE, "labelSelector": {}, "matchLabelKeys": ["app"]}])),
            "a1 a2",
        ),
        (
            "others' label",
            "db",
            far(json!([{"topologyKey": ZONE, "labelSelector": {}, "mismatchLabelKeys": ["app"]}])),
            "a1 a2 x",
        ),
    ] {
        let pod = labelled("new", "d", json!({"app": app}), spec);
        assert_eq!(fitting(&mut cache, &pod), want, "{what}");
    }
    cache.remove_pod("loner");
    assert_eq!(fitting(&mut cache, &labelled("new", "d", json!({"app": "shy"}), json!({}))), "a1 a2 b1 b2 x");
}

#[test]
fn topology_spread_constraints_filter_nodes() {
    let mut cache = zones();
    for (node, uid) in [("a1", "1"), ("a2", "2"), ("b1", "3")] {
        place(&mut cache, node, uid, "web", json!({}));
    }
    let going = isopod_fixtures::pod("4").labels(json!({"app": "web"})).deleted("2026-01-01T00:00:00Z");
    cache.set_pod("b1", Arc::new(PodInfo::new(going.arc())));
    let spread = |more: Value| {
        let constraint =
            merged(term(ZONE, "web"), &json!({"maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule"}));
        json!({"topologySpreadConstraints": [merged(constraint, &more)]})
    };
    let only_a = json!({"nodeSelector": {"zone": "a"}});
    let full = "node(s) didn't match pod topology spread constraints";
    for (what, app, spec, want) in [
        ("the emptier zone", "web", spread(json!({})), "b1 b2"),
        ("one more is allowed", "web", spread(json!({"maxSkew": 2})), "a1 a2 b1 b2"),
        ("one that does not count itself", "api", spread(json!({})), "a1 a2 b1 b2"),
        ("too few zones", "web", spread(json!({"minDomains": 3, "maxSkew": 2})), "b1 b2"),
        ("only zones that it may go to", "web", merged(spread(json!({})), &only_a), "a1 a2"),
        (
            "also zones that it may not go to",
            "web",
            merged(spread(json!({"nodeAffinityPolicy": "Ignore"})), &only_a),
            "node(s) didn't match pod topology spread constraints, node(s) didn't match Pod's node affinity/selector",
        ),
        ("by node", "web", spread(json!({"topologyKey": "kubernetes.io/hostname"})), "b2 x"),
        ("no selector selects nobody", "web", spread(json!({"labelSelector": null})), "a1 a2 b1 b2"),
        ("a label that no node has", "web", spread(json!({"topologyKey": "rack"})), full),
    ] {
        let pod = labelled("new", "d", json!({"app": app}), spec);
        let fits = fitting(&mut cache, &pod);
        if want == full {
            assert_eq!(fits, format!("{full} (missing required label)"), "{what}");
        } else if want.starts_with(full) {
            assert!(fits.contains(full), "{what}: {fits}");
        } else {
            assert_eq!(fits, want, "{what}");
        }
    }
}

#[test]
fn preferred_pod_affinity_and_soft_spread_rank_feasible_nodes() {
    let mut cache = zones();
    place(&mut cache, "a1", "1", "web", json!({}));
    place(&mut cache, "b1", "2", "db", json!({}));
    let wish = |kind: &str, key: &str, app: &str| {
        let terms = json!([{"weight": 100, "podAffinityTerm": term(key, app)}]);
        json!({"affinity": {kind: {"preferredDuringSchedulingIgnoredDuringExecution": terms}}})
    };
    let host = "kubernetes.io/hostname";
    let anyway = merged(term(ZONE, "web"), &json!({"maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}));
    for (what, spec, want) in [
        ("with the database", wish("podAffinity", host, "db"), "b1"),
        ("in another zone than the web", wish("podAntiAffinity", ZONE, "web"), "b1 b2 x"),
        ("spread over zones", json!({"topologySpreadConstraints": [anyway]}), "b1 b2"),
    ] {
        let pod = labelled("new", "d", json!({"app": "web"}), spec);
        let node = decide(&mut cache, &pod).expect(what);
        assert!(want.split(' ').any(|name| name == node), "{what}: {node}");
    }
}

/// After any change, the incremental counts equal a full recount.
#[test]
fn incremental_topology_counts_match_a_full_recount() {
    let asks = json!({
        "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "p1"}}, "nodeTaintsPolicy": "Honor"}],
        "affinity": require("podAntiAffinity", json!([term(ZONE, "p2")]))["affinity"],
    });
    let asking = labelled("asking", "d", json!({"app": "p1"}), asks.clone());
    let mut seed = 7u64;
    let mut random = move |below: u64| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) % below
    };
    let mut cache = Cache::new();
    cache.prepare(&asking);
    let (mut nodes, mut pods) = (std::collections::BTreeMap::new(), std::collections::BTreeMap::new());
    for step in 0..2_000 {
        let (name, uid) = (format!("n{}", random(6)), format!("u{}", random(20)));
        match random(5) {
            0 => {
                let taints =
                    if random(3) == 0 { json!([{"key": "k", "effect": "NoSchedule"}]) } else { json!([]) };
                let zone = format!("z{}", random(3));
                let node = Node::from_json(node(
                    &name,
                    json!({"metadata": {"labels": {"zone": zone}}, "spec": {"taints": taints}}),
                ));
                cache.set_node(&node);
                nodes.insert(name, node);
            }
            1 if random(3) == 0 => {
                cache.remove_node(&name);
                nodes.remove(&name);
            }
            1 => {
                cache.remove_pod(&uid);
                pods.remove(&uid);
            }
            _ => {
                let spec = if random(2) == 0 { asks.clone() } else { json!({}) };
                let pod = Arc::new(labelled(&uid, "d", json!({"app": format!("p{}", random(3))}), spec));
                cache.set_pod(&name, pod.clone());
                pods.insert(uid, (name, pod));
            }
        }
        let mut fresh = Cache::new();
        nodes.values().for_each(|node| fresh.set_node(node));
        for (node, pod) in pods.values() {
            fresh.set_pod(node, pod.clone());
        }
        fresh.prepare(&asking);
        assert_eq!(cache.tallies().written(), fresh.tallies().written(), "step {step}");
    }
}

#[test]
fn relabelling_a_pod_does_not_change_the_peers_that_its_label_keys_selected() {
    let mut cache = cluster(&[node("a", json!({}))]);
    let merged = json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["web"]}]});
    let term = json!({"topologyKey": "name", "labelSelector": merged, "matchLabelKeys": ["app"]});
    let apart = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    place(&mut cache, "a", "old", "quarantined", json!({"affinity": apart}));
    assert!(decide(&mut cache, &labelled("new", "d", json!({"app": "web"}), json!({}))).is_err());
}
