//! Ownership graphs for the garbage collector: chains, diamonds and cycles of ConfigMaps, which a workload, a
//! cluster-scoped object or nothing at all may own.

use serde_json::{Value, json};

use super::builder::{Builder, release};
use super::workload::{Move, Workload};
use crate::actions::{Action, Propagation};
use crate::script::Target;

const MAP: &str = "ConfigMap";
const MAPS_MAX: usize = 6;

pub(super) const MOVES: &[Move] = &[
    ("add a dependent", 4, grow),
    ("delete an owner", 6, |b, w| {
        let name = any_map(b, w);
        b.delete(Target::named(MAP, &name), b.any_policy());
    }),
    ("delete an owner twice", 1, |b, w| {
        let map = Target::named(MAP, &any_map(b, w));
        b.delete(map.clone(), b.any_policy());
        b.delete(map, b.any_policy());
    }),
    ("recreate an owner", 3, |b, w| {
        let name = any_map(b, w);
        b.delete(Target::named(MAP, &name), Propagation::Background);
        create(b, w, &name);
    }),
    ("add a dependent to a dying owner", 2, |b, w| {
        let name = any_map(b, w);
        b.delete(Target::named(MAP, &name), b.dice.pick(&[Propagation::Foreground, Propagation::Orphan]));
        let owners = json!([reference(b, MAP, &name)]);
        b.create(
            MAP,
            w.namespace,
            &format!("late-{}", b.steps.len()),
            json!({"metadata": {"ownerReferences": owners}}),
        );
    }),
    ("change the owners", 4, |b, w| {
        let name = any_map(b, w);
        let owners = owners(b, w, &name);
        b.act(Action::merge(Target::named(MAP, &name), json!({"metadata": {"ownerReferences": owners}})));
    }),
    ("hold a dependent", 2, |b, w| {
        let name = any_map(b, w);
        b.hold(Target::named(MAP, &name));
    }),
    ("release the dependents", 1, |b, _| b.act(release(MAP))),
    ("own a workload or a pod", 2, |b, w| {
        let name = any_map(b, w);
        let target = if b.dice.chance(0.5) { w.target() } else { w.any(b, "Pod") };
        b.act(Action::strategic(
            target,
            json!({"metadata": {"ownerReferences": [reference(b, MAP, &name)]}}),
        ));
    }),
    ("delete the cluster-scoped owner", 1, |b, w| {
        if b.exists("ClusterRole", "owner") {
            b.delete(Target::named("ClusterRole", "owner"), b.any_policy());
        } else {
            grow(b, w);
        }
    }),
];

/// The names of the workload's ConfigMaps that exist, or of those that do not.
fn maps(b: &Builder, w: &Workload, exist: bool) -> Vec<String> {
    let names = (0..MAPS_MAX).map(|number| format!("{}-map-{number}", w.name));
    names.filter(|name| b.exists(MAP, name) == exist).collect()
}

/// A ConfigMap of a graph with at least three.
fn any_map(b: &mut Builder, w: &mut Workload) -> String {
    while maps(b, w, true).len() < 3 {
        grow(b, w);
    }
    b.dice.pick(&maps(b, w, true))
}

fn grow(b: &mut Builder, w: &mut Workload) {
    match maps(b, w, false).first() {
        Some(name) => create(b, w, name),
        None => b.delete(Target::named(MAP, &maps(b, w, true)[0]), b.any_policy()),
    }
}

fn create(b: &mut Builder, w: &Workload, name: &str) {
    let owners = owners(b, w, name);
    b.create(MAP, w.namespace, name, json!({"metadata": {"ownerReferences": owners}}));
}

/// Up to three owners, or null.
fn owners(b: &mut Builder, w: &Workload, dependent: &str) -> Value {
    let mut others = maps(b, w, true);
    others.retain(|name| name != dependent);
    let mut owners = Vec::new();
    for _ in 0..b.dice.pick(&[0, 1, 1, 1, 1, 2, 2]).min(others.len()) {
        let name = others.remove(b.dice.between(0..=others.len() - 1));
        owners.push(reference(b, MAP, &name));
    }
    match b.dice.between(0..=9) {
        0 => owners.push(reference(b, MAP, "missing")),
        1 => owners.push(reference(b, w.profile.kind, w.name)),
        2 => {
            if !b.exists("ClusterRole", "owner") {
                b.create("ClusterRole", None, "owner", json!({}));
            }
            owners.push(reference(b, "ClusterRole", "owner"));
        }
        _ => {}
    }
    json!((!owners.is_empty()).then_some(owners))
}

fn reference(b: &Builder, kind: &str, name: &str) -> Value {
    let mut reference = json!({"kind": kind, "name": name});
    if b.dice.chance(0.6) {
        reference["blockOwnerDeletion"] = json!(true);
    }
    reference
}
