//! Services and their endpoints. Explicit addresses and ports come from few values, so that they collide.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::dice::Choice;
use super::policies::race;
use super::workload::{Move, Workload};
use crate::actions::{Action, Propagation};
use crate::script::{Effect, Fault, RequestFilter, Span, Target};
use crate::world::{Component, Verb};

type Change = Choice<fn(&mut Builder, &Workload, &str)>;

pub(super) const MOVES: &[Move] = &[("service move", 1, |b, w| {
    race(b, w, &[("service", 1, play)], &["services", "endpoints", "endpointslices", "pods"])
})];

const CHANGES: &[Change] = &[
    ("change the type", 4, change_type),
    ("change the selector", 3, |b, w, name| {
        let selector = b.dice.one_of(&json!([
            {"app": w.name, "version": null},
            {"app": w.name, "version": "v2"},
            {"app": "a"},
            {"app": "none"},
            null,
        ]));
        b.patch_spec(service(name), json!({"selector": selector}));
    }),
    ("change the ports", 3, |b, _, name| b.patch_spec(service(name), json!({"ports": ports(b, false)}))),
    ("change a Service's setting", 2, |b, _, name| {
        b.patch_spec(service(name), b.dice.one_field(&settings()))
    }),
    ("delete a Service", 2, |b, _, name| b.delete(service(name), b.any_policy())),
    ("recreate a Service", 3, |b, w, name| {
        b.delete(service(name), Propagation::Background);
        b.short_pause();
        create(b, w, name);
    }),
    ("delete an EndpointSlice", 2, |b, _, name| b.delete(any_slice(b, name), Propagation::Background)),
    ("edit an EndpointSlice", 2, |b, _, name| {
        let edit = b.dice.one_of(&json!([{"endpoints": []}, {"endpoints": [{"addresses": ["192.0.2.7"]}]}]));
        b.act(Action::merge(any_slice(b, name), edit));
    }),
    ("switch mirroring", 1, |b, _, name| {
        let labels = json!({"endpointslice.kubernetes.io/skip-mirror": b.dice.pick(&[Some("true"), None])});
        b.act(Action::merge(Target::named("Endpoints", name), json!({"metadata": {"labels": labels}})));
    }),
    ("label a Service", 1, |b, _, name| {
        let labels = json!({"tier": b.dice.pick(&[Some("front"), Some("back"), None])});
        b.act(Action::merge(service(name), json!({"metadata": {"labels": labels}})));
    }),
    ("relabel a Service's pod", 2, |b, w, _| {
        let labels = json!({"version": b.dice.pick(&[Some("v2"), None])});
        b.act(Action::merge(w.any(b, "Pod"), json!({"metadata": {"labels": labels}})));
    }),
    ("delete a Service's pod", 3, |b, w, _| b.delete(w.any(b, "Pod"), Propagation::Background)),
    ("restart the controllers of a Service", 6, |b, w, _| {
        if !b.has_faults {
            return b.delete(w.any(b, "Pod"), Propagation::Background);
        }
        b.wait_seconds(5..=15);
        let of = Component::ControllerManager(b.dice.between(0..=b.setup.servers - 1));
        let resource =
            Some(b.dice.pick(&["pods", "pods", "nodes", "endpoints", "endpointslices"]).to_owned());
        let matching = RequestFilter { resource, verb: Some(Verb::List) };
        b.fault(Fault::Requests { of, matching, count: 1, effect: Effect::DelayRequest(Span::seconds(3)) });
        b.fault(Fault::Crash { of, lasts: Span::seconds(1) });
        b.wait_seconds(20..=25);
    }),
    ("delete Endpoints", 1, |b, _, name| b.delete(Target::named("Endpoints", name), Propagation::Background)),
    ("edit Endpoints", 2, |b, w, name| {
        if b.manifest("Service", name).is_some_and(|service| service["spec"]["selector"].is_null())
            && !b.exists("Endpoints", name)
        {
            b.create("Endpoints", w.namespace, name, subsets(b));
        } else {
            b.act(Action::merge(Target::named("Endpoints", name), subsets(b)));
        }
    }),
];

fn play(b: &mut Builder, w: &mut Workload) {
    let other = b.exists("Service", w.name) && b.dice.uses("several Services");
    let name = if other { format!("{}-{}", w.name, b.dice.between(2..=3)) } else { w.name.to_owned() };
    if b.exists("Service", &name) { b.dice.choose(CHANGES)(b, w, &name) } else { create(b, w, &name) }
}

fn service(name: &str) -> Target {
    Target::named("Service", name)
}

fn any_slice(b: &Builder, service: &str) -> Target {
    let labels = Some(format!("kubernetes.io/service-name={service}"));
    Target { kind: "EndpointSlice".to_owned(), labels, pick: b.dice.between(0..=1), ..Target::default() }
}

fn create(b: &mut Builder, w: &Workload, name: &str) {
    let type_ = b.dice.pick(&[None, None, Some("NodePort"), Some("LoadBalancer")]);
    let has_selector = b.dice.chance(0.85);
    let mut spec = json!({"type": type_, "selector": has_selector.then(|| w.labels()), "ports": ports(b, type_.is_some())});
    if type_.is_none() && b.dice.chance(0.35) {
        spec["clusterIP"] = json!("None");
        if b.dice.chance(0.3) {
            spec["ports"] = Value::Null;
        }
    } else if b.dice.uses("clusterIP") {
        spec["clusterIP"] = json!(format!("10.43.0.{}", b.dice.pick(&[2, 2, 3, 17, 30])));
    }
    if type_.is_some() && b.dice.uses("externalTrafficPolicy") {
        spec["externalTrafficPolicy"] = json!("Local");
    }
    if type_ == Some("LoadBalancer") && b.dice.chance(0.2) {
        spec["allocateLoadBalancerNodePorts"] = json!(false);
    }
    let mut manifest = json!({"spec": merged(spec, b.dice.some_fields(&settings()))});
    if b.dice.chance(0.1) {
        manifest["metadata"]["annotations"]["service.kubernetes.io/topology-mode"] = json!("Auto");
    }
    b.create("Service", w.namespace, name, manifest);
    if !has_selector && !b.exists("Endpoints", name) {
        b.create("Endpoints", w.namespace, name, subsets(b));
    }
}

fn settings() -> Value {
    json!({
        "publishNotReadyAddresses": [true, true, false],
        "trafficDistribution": ["PreferClose", "PreferSameZone", "PreferSameNode", null],
    })
}

fn ports(b: &Builder, has_node_ports: bool) -> Value {
    let mut first = json!({"name": "web", "port": b.dice.pick(&[80, 80, 81])});
    first["targetPort"] = b.dice.one_of(&json!(["http", "http", 8080]));
    if has_node_ports && b.dice.uses("nodePort") {
        first["nodePort"] = json!(b.dice.pick(&[30000, 30000, 30001, 30011]));
    }
    if b.dice.chance(0.25) {
        first["appProtocol"] = json!(b.dice.pick(&["http", "kubernetes.io/h2c"]));
    }
    let second = json!({"name": "dns", "port": 53, "protocol": b.dice.pick(&["TCP", "UDP"])});
    if b.dice.chance(0.3) { json!([first, second]) } else { json!([first]) }
}

/// The API server clears the fields that the new type lacks. A headless Service can only become an ExternalName.
fn change_type(b: &mut Builder, _: &Workload, name: &str) {
    let is_headless =
        b.manifest("Service", name).is_some_and(|service| service["spec"]["clusterIP"] == "None");
    let types =
        ["ExternalName", "ClusterIP", "ClusterIP", "NodePort", "NodePort", "LoadBalancer", "LoadBalancer"];
    let type_ = b.dice.pick(&types[..if is_headless { 1 } else { types.len() }]);
    let mut spec = json!({"type": type_, "externalName": (type_ == "ExternalName").then_some("db.example")});
    if matches!(type_, "NodePort" | "LoadBalancer") && b.dice.chance(0.5) {
        spec["ports"] = ports(b, true);
        spec["externalTrafficPolicy"] = json!(b.dice.pick(&["Cluster", "Local"]));
    }
    b.patch_spec(service(name), spec);
}

/// Hand-made endpoints, with addresses that are reserved for documentation.
fn subsets(b: &Builder) -> Value {
    let addresses: Vec<_> =
        (1..=b.dice.between(1..=3)).map(|host| json!({"ip": format!("192.0.2.{host}")})).collect();
    let mut subset =
        json!({"addresses": addresses, "ports": [{"name": "web", "port": b.dice.pick(&[8080, 8081])}]});
    if b.dice.chance(0.4) {
        subset["notReadyAddresses"] = json!([{"ip": "192.0.2.9"}]);
    }
    let other = json!({"addresses": [{"ip": "192.0.2.20"}], "ports": [{"name": "web", "port": b.dice.pick(&[8080, 9090])}]});
    json!({"subsets": b.dice.one_of(&json!([[subset], [subset], [subset, other], []]))})
}
