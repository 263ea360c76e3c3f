//! ResourceQuotas, LimitRanges and PodDisruptionBudgets (PDBs). Each has the name of a workload.

use serde_json::{Value, json};

use super::builder::{Builder, merged};
use super::workload::{self, Move, Workload};
use super::{nodes, pods, template};
use crate::actions::{Action, Propagation};
use crate::script::{Fault, Recovery, Span, Step, Target, Writes};
use crate::world::Component;

const QUOTA: &str = "ResourceQuota";
const LIMITS: &str = "LimitRange";
const BUDGET: &str = "PodDisruptionBudget";

pub(super) const QUOTA_MOVES: &[Move] = &[
    ("quota", 16, quota),
    ("limit range", 4, limit_range),
    ("compete for a quota", 8, compete),
    ("change a counted pod", 12, change_counted_pod),
    // A new or changed quota is counted from scratch.
    ("count damaged pods", 3, |b, w| {
        b.wait_for_pods();
        b.dice.pick(&[pods::damage, pods::strand])(b, w);
        quota(b, w);
    }),
];

pub(super) const BUDGET_MOVES: &[Move] =
    &[("budget move", 1, |b, w| race(b, w, DISRUPTIONS, &["poddisruptionbudgets", "pods"]))];

const DISRUPTIONS: &[Move] = &[
    ("exhaust a budget", 8, exhaust_budget),
    ("evict under a budget", 6, |b, w| {
        ensure_budget(b, w);
        let first = w.any(b, "Pod");
        for next in 0..b.dice.between(1..=3) {
            b.act(Action::Evict(Target { pick: first.pick + next, ..first.clone() }));
        }
    }),
    ("drain under a budget", 4, |b, w| {
        ensure_budget(b, w);
        nodes::drain(b, w);
    }),
    ("change a budget", 3, |b, w| {
        ensure_budget(b, w);
        b.patch_spec(Target::named(BUDGET, w.name), budget(b));
    }),
    ("delete a pod under a budget", 2, |b, w| {
        ensure_budget(b, w);
        workload::delete_pod(b, w);
        b.act(Action::Evict(w.any(b, "Pod")));
    }),
    ("recreate a budget", 1, |b, w| {
        if b.exists(BUDGET, w.name) {
            b.delete(Target::named(BUDGET, w.name), Propagation::Background);
        }
        ensure_budget(b, w);
    }),
];

/// Makes a few moves of a controller that joins several resources. In a script with faults, its cache of one of them
/// often stands still from the start, or from just before a deletion.
pub(super) fn race(b: &mut Builder, w: &mut Workload, moves: &[Move], resources: &'static [&'static str]) {
    let start = b.steps.len();
    for _ in 0..b.dice.between(1..=3) {
        if b.steps.len() < start + 12 {
            b.dice.choose(moves)(b, w);
        }
    }
    b.affected = resources;
    if !b.has_faults || b.steps.len() == start || !b.dice.chance(0.6) {
        return;
    }
    let deletes = |at: &usize| matches!(b.steps[*at], Step::Do(Action::Delete { .. }));
    let at = b.dice.pick(&(start..b.steps.len()).filter(deletes).chain([start]).collect::<Vec<_>>());
    let (resource, lasts) = (b.dice.pick(resources), Span::seconds(b.dice.pick(&[3, 10, 20, 30])));
    let then = b.dice.pick(&[Recovery::CatchUp, Recovery::Relist]);
    // Either of them may lead.
    for of in (0..b.setup.servers).map(Component::ControllerManager) {
        let resource = Some(resource.to_owned());
        b.steps.insert(at, Step::Fault(Fault::StaleCache { of, resource, lasts, then }));
    }
}

/// Changes a pod in place under quotas that refuse nothing, and gives the controller no other reason for a recount.
fn change_counted_pod(b: &mut Builder, w: &mut Workload) {
    let sides = [["Terminating", "NotTerminating"], ["NotBestEffort", "NotTerminating"]];
    for scope in b.dice.pick(&sides) {
        let name = format!("{}-{}", w.name, scope.to_lowercase());
        if !b.exists(QUOTA, &name) {
            let spec = json!({"hard": {"pods": "100"}, "scopes": [scope]});
            b.create(QUOTA, w.namespace, &name, json!({"spec": spec}));
            b.undo_later(Action::delete(Target::named(QUOTA, &name), Propagation::Background));
        }
    }
    b.wait_seconds(8..=16);
    if b.dice.chance(0.5) {
        b.patch_spec(w.any(b, "Pod"), json!({"activeDeadlineSeconds": 100_000}));
    } else {
        pods::damage(b, w);
    }
    b.wait_seconds(45..=55);
}

/// Creates more objects than a new quota allows, and then frees some of it.
fn compete(b: &mut Builder, w: &mut Workload) {
    let name = format!("{}-{}", w.name, b.steps.len());
    let (kind, resource) = b.dice.pick(&[("Secret", "secrets"), ("ConfigMap", "count/configmaps")]);
    b.create(QUOTA, w.namespace, &name, json!({"spec": {"hard": {resource: b.dice.pick(&["2", "3"])}}}));
    b.undo_later(Action::delete(Target::named(QUOTA, &name), Propagation::Background));
    b.short_pause();
    for number in 0..4 {
        b.create(kind, w.namespace, &format!("{name}-{number}"), json!({}));
        if b.dice.chance(0.3) {
            b.delete(Target::named(kind, &format!("{name}-{number}")), Propagation::Background);
        }
    }
}

/// Asks for the eviction of one pod after another, while the controller is still counting the earlier ones.
fn exhaust_budget(b: &mut Builder, w: &mut Workload) {
    let count = b.dice.between(4..=6);
    if w.profile.is_long_running && w.profile.kind != "DaemonSet" {
        b.patch_spec(w.target(), json!({"replicas": count}));
    }
    ensure_budget(b, w);
    let allowed = b.dice.between(1..=3);
    let spec = b.dice.one_of(&json!([
        {"minAvailable": count - allowed, "maxUnavailable": null},
        {"minAvailable": null, "maxUnavailable": allowed},
    ]));
    b.patch_spec(Target::named(BUDGET, w.name), spec);
    b.wait_seconds(10..=30);
    for pick in 0..count {
        b.act(Action::Evict(Target { pick, ..w.first("Pod") }));
        if pick >= allowed - 1 && b.dice.chance(0.3) {
            b.steps.push(Step::WaitFor(Writes { writes: 1, of: Some("poddisruptionbudgets".to_owned()) }));
        }
    }
}

fn quota(b: &mut Builder, w: &mut Workload) {
    let target = Target::named(QUOTA, w.name);
    let Some(hard) = b.manifest(QUOTA, w.name).map(|quota| quota["spec"]["hard"].clone()) else {
        b.create(QUOTA, w.namespace, w.name, json!({"spec": quota_spec(b)}));
        // A quota that stays must still be counted correctly.
        if b.dice.chance(0.6) {
            b.undo_later(Action::delete(target, Propagation::Background));
        }
        return;
    };
    if b.dice.chance(0.25) {
        return b.delete(target, Propagation::Background);
    }
    let limits = limits(b);
    let resources = hard.as_object().into_iter().flat_map(|hard| hard.keys());
    let hard: Value = resources.map(|resource| (resource, b.dice.one_of(&limits[resource]))).collect();
    b.patch_spec(target, json!({"hard": hard}));
}

fn limits(b: &Builder) -> Value {
    json!({
        "pods": ["0", "1", "2", "3", "4", "6", "20"],
        "requests.cpu": [template::cpu(b), b.setup.cpus.to_string(), "100"],
        "limits.memory": [template::memory(b), "100Gi"],
        "count/pods": ["2", "5", "20"],
        "count/replicasets.apps": ["1", "2", "5"],
        "count/controllerrevisions.apps": ["1", "2", "5"],
        "count/jobs.batch": ["0", "1", "3"],
        "persistentvolumeclaims": ["0", "1", "3"],
        "requests.storage": ["1Gi", "3Gi", "100Gi"],
        "services": ["1", "2"],
        "services.nodeports": ["0", "1", "3"],
        "configmaps": ["2", "4"],
    })
}

/// A quota with a scope can limit only pods and their resources, and one for `BestEffort` only their number.
fn quota_spec(b: &Builder) -> Value {
    let limits = limits(b);
    let resource = b.dice.pick(&["pods", "pods", "requests.cpu"]);
    let mut spec = json!({"hard": {resource: b.dice.one_of(&limits[resource])}});
    if b.dice.chance(0.7) {
        for _ in 0..b.dice.between(0..=2) {
            spec["hard"] = merged(spec["hard"].take(), b.dice.one_field(&limits));
        }
        return spec;
    }
    let of_class = json!({"scopeName": "PriorityClass", "operator": b.dice.pick(&["In", "NotIn"]), "values": ["medium"]});
    let scope = b.dice.one_of(&json!([
        {"scopes": [if resource == "pods" { "BestEffort" } else { "NotBestEffort" }]},
        {"scopes": ["NotBestEffort"]},
        {"scopes": ["Terminating"]},
        {"scopes": ["NotTerminating"]},
        {"scopeSelector": {"matchExpressions": [of_class]}},
    ]));
    merged(spec, scope)
}

fn limit_range(b: &mut Builder, w: &mut Workload) {
    let target = Target::named(LIMITS, w.name);
    if b.exists(LIMITS, w.name) {
        return b.delete(target, Propagation::Background);
    }
    let limit = b.dice.one_of(&json!([
        {"type": "Container", "defaultRequest": {"cpu": template::cpu(b)}},
        {"type": "Container", "default": {"cpu": template::cpu(b), "memory": template::memory(b)}},
        {"type": "Container", "min": {"cpu": template::cpu(b)}},
        {"type": "Pod", "max": {"cpu": template::cpu(b)}},
        {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}},
    ]));
    b.create(LIMITS, w.namespace, w.name, json!({"spec": {"limits": [limit]}}));
    b.undo_later(Action::delete(target, Propagation::Background));
}

/// Creates a PDB, and waits for its status, without which it refuses every eviction.
fn ensure_budget(b: &mut Builder, w: &Workload) {
    if b.exists(BUDGET, w.name) {
        return;
    }
    // The empty selector covers all pods of the namespace, and so overlaps with other budgets.
    let selector = if b.dice.chance(0.1) { json!({}) } else { w.selector() };
    b.create(BUDGET, w.namespace, w.name, json!({"spec": merged(json!({"selector": selector}), budget(b))}));
    b.wait_seconds(1..=15);
}

fn budget(b: &Builder) -> Value {
    let amount = b.dice.one_of(&json!([0, 1, 1, 1, 2, 2, 3, "0%", "1%", "34%", "50%", "100%"]));
    let mut spec = json!({"minAvailable": null, "maxUnavailable": null});
    if b.dice.chance(0.95) {
        spec[b.dice.pick(&["minAvailable", "maxUnavailable"])] = amount;
    }
    merged(
        spec,
        b.dice.some_fields(&json!({"unhealthyPodEvictionPolicy": ["AlwaysAllow", "IfHealthyBudget"]})),
    )
}
