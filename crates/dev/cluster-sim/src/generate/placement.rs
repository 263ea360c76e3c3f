//! The fields of a pod that decide where it runs, and whom it displaces.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::template::{Feature, main, put};
use super::workload::Workload;
use crate::actions::Action;
use crate::script::Target;
use crate::world::node_name;

/// The key of the taints that scripts set.
pub(super) const TAINT: &str = "dedicated";
pub(super) const OTHER_TAINT: &str = "other";
pub(super) const ZONE: &str = "topology.kubernetes.io/zone";
const HOSTNAME: &str = "kubernetes.io/hostname";

const FEATURES: &[Feature] = &[
    ("node selector", 3, node_selector),
    ("node affinity", 2, node_affinity),
    ("pod affinity", 1, |b, w, spec| spec["affinity"]["podAffinity"] = pod_affinity(b, w)),
    ("pod anti-affinity", 3, |b, w, spec| spec["affinity"]["podAntiAffinity"] = pod_affinity(b, w)),
    ("topology spread", 3, topology_spread),
    ("host port", 2, |b, _, spec| {
        put(
            &mut main(spec)["ports"],
            json!({"name": "host", "containerPort": 90, "hostPort": b.dice.pick(&[90, 90, 91])}),
        );
    }),
    ("tolerations", 4, tolerations),
    ("priority", 2, priority),
];

pub(super) fn add_feature(b: &mut Builder, w: &Workload, spec: &mut Value) {
    b.dice.choose(FEATURES)(b, w, spec);
}

/// Sets or removes the label of a node that pods select.
pub(super) fn label_node(node: u8, disk: Option<&str>) -> Action {
    Action::merge(Target::named("Node", &node_name(node)), json!({"metadata": {"labels": {"disk": disk}}}))
}

pub(super) fn priority(b: &mut Builder, _: &Workload, spec: &mut Value) {
    let name = b.dice.pick(&["low", "medium", "medium", "high", "patient"]);
    ensure_priority_class(b, name);
    spec["priorityClassName"] = json!(name);
}

pub(super) fn ensure_priority_class(b: &mut Builder, name: &str) {
    let class = match name {
        "low" => json!({"value": -10}),
        "medium" => json!({"value": 10}),
        "patient" => json!({"value": 1000, "preemptionPolicy": "Never"}),
        _ => json!({"value": 1000}),
    };
    if !b.exists("PriorityClass", name) {
        b.create("PriorityClass", None, name, class);
    }
}

fn node_selector(b: &mut Builder, _: &Workload, spec: &mut Value) {
    spec["nodeSelector"] = b.dice.one_of(&json!([{"disk": "ssd"}, {"disk": "ssd"}, {ZONE: "z0"}]));
    if spec["nodeSelector"]["disk"].is_string() {
        b.act(label_node(b.any_node(), Some("ssd")));
    }
}

fn node_affinity(b: &mut Builder, _: &Workload, spec: &mut Value) {
    let term = b.dice.one_of(&json!([
        {"matchExpressions": [{"key": "disk", "operator": "DoesNotExist"}]},
        {"matchExpressions": [{"key": "disk", "operator": "NotIn", "values": ["hdd"]}]},
        {"matchExpressions": [{"key": ZONE, "operator": "In", "values": [b.dice.pick(&["z0", "z1"])]}]},
        {"matchFields": [{"key": "metadata.name", "operator": b.dice.pick(&["In", "NotIn"]), "values": [node_name(b.any_node())]}]},
    ]));
    spec["affinity"]["nodeAffinity"] = if b.dice.chance(0.75) {
        json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}})
    } else {
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "preference": term}]})
    };
}

/// A term about the workload's own pods, or about those of the first workload.
fn pod_affinity(b: &Builder, w: &Workload) -> Value {
    let mut term = json!({
        "labelSelector": {"matchLabels": {"app": b.dice.pick(&[w.name, "a"])}},
        "topologyKey": b.dice.pick(&[HOSTNAME, HOSTNAME, ZONE]),
    });
    if b.dice.chance(0.3) {
        let scope = json!({"matchLabelKeys": [["version"]], "mismatchLabelKeys": [["version"]], "namespaceSelector": [{}]});
        term = merged(term, b.dice.one_field(&scope));
    }
    if b.dice.chance(0.75) {
        json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]})
    } else {
        json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 100, "podAffinityTerm": term}]})
    }
}

fn topology_spread(b: &mut Builder, w: &Workload, spec: &mut Value) {
    let mut constraint = b.dice.some_fields(&json!({
        "minDomains": [2, 3],
        "nodeAffinityPolicy": ["Ignore"],
        "nodeTaintsPolicy": ["Honor"],
        "matchLabelKeys": [["version"]],
    }));
    let is_required = !constraint["minDomains"].is_null() || b.dice.chance(0.75);
    constraint["whenUnsatisfiable"] = json!(if is_required { "DoNotSchedule" } else { "ScheduleAnyway" });
    constraint["maxSkew"] = json!(b.dice.pick(&[1, 1, 2]));
    constraint["topologyKey"] = json!(b.dice.pick(&[HOSTNAME, ZONE]));
    constraint["labelSelector"] = w.selector();
    spec["topologySpreadConstraints"] = json!([constraint]);
}

fn tolerations(b: &mut Builder, _: &Workload, spec: &mut Value) {
    let for_a_while = |key: &str| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": b.dice.pick(&[0, 2, 2, 5, 5, 30, 30])});
    spec["tolerations"] = b.dice.one_of(&json!([
        [{"operator": "Exists"}],
        [{"key": TAINT, "operator": "Exists"}],
        [{"key": TAINT, "value": "x"}],
        [{"key": TAINT, "operator": "Exists", "effect": "NoSchedule"}],
        [for_a_while(TAINT)],
        [for_a_while(TAINT)],
        mixed_tolerations(b),
        [for_a_while("node.kubernetes.io/unreachable"), for_a_while("node.kubernetes.io/not-ready")],
    ]));
}

/// Tolerates each of the scripts' taints for ever, for a while, or not at all.
pub(super) fn mixed_tolerations(b: &Builder) -> Value {
    let keys = [TAINT, OTHER_TAINT].into_iter().filter(|_| b.dice.chance(0.9));
    keys.map(|key| {
        let mut toleration = json!({"key": key, "operator": "Exists", "effect": "NoExecute"});
        if b.dice.chance(0.55) {
            toleration["tolerationSeconds"] = json!(b.dice.pick(&[5, 10, 10, 30]));
        }
        toleration
    })
    .collect()
}
