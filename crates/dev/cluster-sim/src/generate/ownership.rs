//! Ownership graphs for the garbage collector: chains, diamonds and cycles of ConfigMaps and Secrets, which a
//! workload, a cluster-scoped object or nothing at all may own. With two kinds, owners and dependents are seen out of order.

use serde_json::{Value, json};

use super::builder::{Builder, release};
use super::policies::race;
use super::workload::{Move, Workload};
use crate::actions::{Action, Propagation};
use crate::script::{Fault, Recovery, Span, Target};
use crate::world::Component;

const KINDS: [&str; 2] = ["ConfigMap", "Secret"];
const MEMBERS_MAX: usize = 6;

/// The kind and the name of an object of the graph.
type Member = (&'static str, String);

pub(super) const MOVES: &[Move] =
    &[("ownership move", 1, |b, w| race(b, w, CHANGES, &["configmaps", "secrets"]))];

const CHANGES: &[Move] = &[
    ("add a dependent", 3, grow),
    ("delete an owner", 5, |b, w| {
        let owner = any_member(b, w);
        b.delete(target(&owner), b.any_policy());
    }),
    ("delete an object again", 8, delete_again),
    ("recreate an owner", 3, |b, w| {
        let owner = any_member(b, w);
        b.delete(target(&owner), Propagation::Background);
        create(b, w, &owner);
    }),
    ("short-lived owner", 9, |b, w| {
        let owner = (b.dice.pick(&KINDS), format!("brief-{}", b.steps.len()));
        create(b, w, &owner);
        add_dependent(b, w, &owner);
        b.short_pause();
        b.delete(target(&owner), b.any_policy());
    }),
    ("add a dependent to a dying owner", 2, |b, w| {
        let owner = any_member(b, w);
        b.delete(target(&owner), b.dice.pick(&[Propagation::Foreground, Propagation::Orphan]));
        add_dependent(b, w, &owner);
    }),
    ("change the owners", 4, |b, w| {
        let member = any_member(b, w);
        let owners = owners(b, w, &member);
        b.act(Action::merge(target(&member), json!({"metadata": {"ownerReferences": owners}})));
    }),
    ("lose one of two owners", 2, |b, w| {
        let owner = any_member(b, w);
        share_dependent(b, w, &owner);
    }),
    ("name an owner in another namespace", 3, |b, w| {
        let owner = any_member(b, w);
        let metadata = json!({"ownerReferences": [{"kind": owner.0, "name": owner.1}]});
        let name = format!("foreign-{}", b.steps.len());
        b.create(b.dice.pick(&KINDS), Some("kube-public"), &name, json!({"metadata": metadata}));
        b.short_pause();
        if b.dice.chance(0.7) {
            share_dependent(b, w, &owner);
        }
    }),
    ("hold a dependent", 2, |b, w| {
        let member = any_member(b, w);
        b.hold(target(&member));
    }),
    ("release the dependents", 1, |b, _| b.act(release(b.dice.pick(&KINDS)))),
    ("stop blocking an owner", 2, |b, w| {
        let owner = any_member(b, w);
        let dependent = target(&add_dependent(b, w, &owner));
        b.hold(dependent.clone());
        b.delete(target(&owner), Propagation::Foreground);
        b.pause();
        let owners = b.dice.one_of(&json!([null, [{"kind": owner.0, "name": owner.1}]]));
        b.act(Action::merge(dependent, json!({"metadata": {"ownerReferences": owners}})));
    }),
    ("own a workload or a pod", 2, |b, w| {
        let (kind, name) = any_member(b, w);
        let target = if b.dice.chance(0.5) { w.target() } else { w.any(b, "Pod") };
        b.act(Action::strategic(
            target,
            json!({"metadata": {"ownerReferences": [reference(b, kind, &name)]}}),
        ));
    }),
    ("delete the cluster-scoped owner", 1, |b, w| {
        if b.exists("ClusterRole", "owner") {
            b.delete(Target::named("ClusterRole", "owner"), b.any_policy());
        } else {
            grow(b, w);
        }
    }),
    ("delete a busy namespace", 2, delete_busy_namespace),
];

fn target((kind, name): &Member) -> Target {
    Target::named(kind, name)
}

/// The members of the workload's graph that exist, or those that do not.
fn members(b: &Builder, w: &Workload, exist: bool) -> Vec<Member> {
    let all = (0..MEMBERS_MAX).map(|number| (KINDS[number % 2], format!("{}-member-{number}", w.name)));
    all.filter(|(kind, name)| b.exists(kind, name) == exist).collect()
}

/// A member of a graph with at least three.
fn any_member(b: &mut Builder, w: &mut Workload) -> Member {
    while members(b, w, true).len() < 3 {
        grow(b, w);
    }
    b.dice.pick(&members(b, w, true))
}

fn grow(b: &mut Builder, w: &mut Workload) {
    match members(b, w, false).first() {
        Some(member) => create(b, w, member),
        None => b.delete(target(&members(b, w, true)[0]), b.any_policy()),
    }
}

fn create(b: &mut Builder, w: &Workload, member: &Member) {
    let owners = owners(b, w, member);
    b.create(member.0, w.namespace, &member.1, json!({"metadata": {"ownerReferences": owners}}));
}

/// Creates an object that has no other owner, usually of the other kind.
fn add_dependent(b: &mut Builder, w: &Workload, (kind, name): &Member) -> Member {
    let other = KINDS[usize::from((*kind == KINDS[0]) == b.dice.chance(0.8))];
    let (dependent, owners) = (format!("leaf-{}", b.steps.len()), json!([reference(b, kind, name)]));
    b.create(other, w.namespace, &dependent, json!({"metadata": {"ownerReferences": owners}}));
    (other, dependent)
}

/// A new object loses its other owner. The collector looks at a live owner only when it has such a reason.
fn share_dependent(b: &mut Builder, w: &Workload, (kind, name): &Member) {
    let other = (b.dice.pick(&KINDS), format!("brief-{}", b.steps.len()));
    b.create(other.0, w.namespace, &other.1, json!({}));
    let owners = json!([reference(b, kind, name), reference(b, other.0, &other.1)]);
    let dependent = format!("leaf-{}", b.steps.len());
    b.create(b.dice.pick(&KINDS), w.namespace, &dependent, json!({"metadata": {"ownerReferences": owners}}));
    b.short_pause();
    b.delete(target(&other), b.any_policy());
}

/// Repeats a deletion that a finalizer or a grace period keeps from completing, with the same policy or another.
fn delete_again(b: &mut Builder, w: &mut Workload) {
    let object = if b.dice.chance(0.25) { w.first("Pod") } else { target(&any_member(b, w)) };
    if b.dice.chance(0.8) {
        b.hold(object.clone());
    }
    let policy = b.any_policy();
    for _ in 0..b.dice.between(2..=3) {
        b.delete(object.clone(), if b.dice.chance(0.6) { policy } else { b.any_policy() });
        b.short_pause();
    }
}

/// Deletes a namespace while a client keeps creating objects in it, perhaps through a server that has not heard of that.
fn delete_busy_namespace(b: &mut Builder, _: &mut Workload) {
    let name = format!("busy-{}", b.steps.len());
    b.create("Namespace", None, &name, json!({}));
    let count = b.dice.between(3..=6);
    for number in 0..count {
        b.create(b.dice.pick(&KINDS), Some(&name), &format!("{name}-{number}"), json!({}));
        if number == 0 {
            b.wait_seconds(1..=2);
            if b.has_faults && b.dice.chance(0.7) {
                let of = Component::ApiServer(b.dice.between(0..=b.setup.servers - 1));
                let (resource, lasts) =
                    (Some("namespaces".to_owned()), Span::seconds(b.dice.pick(&[2, 4, 10])));
                b.fault(Fault::StaleCache { of, resource, lasts, then: Recovery::CatchUp });
            }
            b.delete(Target::named("Namespace", &name), Propagation::Background);
        }
        b.wait(Span::millis(b.dice.between(1..=900)));
    }
}

/// Up to three owners, or null.
fn owners(b: &mut Builder, w: &Workload, dependent: &Member) -> Value {
    let mut others = members(b, w, true);
    others.retain(|member| member != dependent);
    let mut owners = Vec::new();
    for _ in 0..b.dice.pick(&[0, 1, 1, 1, 1, 2, 2]).min(others.len()) {
        let (kind, name) = others.remove(b.dice.between(0..=others.len() - 1));
        owners.push(reference(b, kind, &name));
    }
    match b.dice.between(0..=9) {
        0 => owners.push(reference(b, KINDS[0], "missing")),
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
