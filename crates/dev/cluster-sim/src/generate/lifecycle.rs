//! Deletion of workloads, of what they control and of their namespace, and their return under the same name.

use serde_json::json;

use super::builder::{Builder, release};
use super::episodes;
use super::workload::{Move, NAMESPACE, Workload};
use crate::actions::{Action, Propagation};
use crate::script::Target;

pub(super) const MOVES: &[Move] = &[
    ("recreate", 6, recreate),
    ("orphan and adopt", 3, orphan),
    ("delete the workload", 1, |b, w| b.delete(w.target(), b.any_policy())),
    ("delete a child", 5, |b, w| b.delete(child(b, w), b.any_policy())),
    ("disown a child", 2, |b, w| {
        b.act(Action::merge(child(b, w), json!({"metadata": {"ownerReferences": null}})))
    }),
    ("relabel a child", 3, relabel_child),
    ("hold a child", 1, |b, w| {
        let child = child(b, w);
        b.hold(child.clone());
        b.delete(child, Propagation::Background);
    }),
    ("hold the workload", 2, hold),
];

pub(super) const NAMESPACE_MOVES: &[Move] = &[("recreate the namespace", 1, recreate_namespace)];

/// Deletes the workload, and creates another of its name.
pub(super) fn recreate(b: &mut Builder, w: &mut Workload) {
    replace(b, w, b.any_policy());
}

/// Deletes the workload without its dependents, and creates another that may adopt them.
pub(super) fn orphan(b: &mut Builder, w: &mut Workload) {
    // The garbage collector and the workload's controller may learn of the deletion in either order.
    if b.dice.chance(0.5) {
        episodes::lag(b, w.profile.kind, 1);
    }
    replace(b, w, Propagation::Orphan);
}

/// The released object keeps its name, which is a hash collision for its successor. When it returns, the workload has
/// two with the same template.
fn relabel_child(b: &mut Builder, w: &mut Workload) {
    let (child, released) = (child(b, w), format!("was-{}", w.name));
    let again = Target { labels: Some(format!("app={released}")), ..w.first(&child.kind) };
    b.act(Action::merge(child, json!({"metadata": {"labels": {"app": released}}})));
    if b.dice.chance(0.7) {
        b.wait_seconds(1..=20);
        b.act(Action::merge(again, json!({"metadata": {"labels": w.labels()}})));
    } else {
        b.undo_later(Action::delete(again, Propagation::Background).for_all());
    }
}

fn replace(b: &mut Builder, w: &mut Workload, policy: Propagation) {
    b.delete(w.target(), policy);
    // The name is taken until the garbage collector or the kubelet has acted.
    if policy == Propagation::Foreground || w.profile.kind == "Pod" {
        b.wait_seconds(3..=25);
    } else if policy == Propagation::Orphan {
        b.wait_seconds(1..=5);
    } else {
        b.short_pause();
    }
    w.create(b);
}

/// A ReplicaSet, a revision, a Job or a pod.
fn child(b: &Builder, w: &Workload) -> Target {
    w.any(b, w.profile.child.filter(|_| b.dice.chance(0.8)).unwrap_or("Pod"))
}

/// Keeps the workload terminating, in which its controller must neither create nor adopt.
fn hold(b: &mut Builder, w: &mut Workload) {
    b.hold(w.target());
    b.delete(w.target(), b.any_policy());
    b.short_pause();
    b.delete(child(b, w), Propagation::Background);
    b.pause();
    b.act(release(w.profile.kind));
    b.wait_seconds(1..=10);
}

fn recreate_namespace(b: &mut Builder, w: &mut Workload) {
    if w.namespace.is_none() {
        return recreate(b, w);
    }
    b.delete(Target::named("Namespace", NAMESPACE), Propagation::Background);
    if b.dice.chance(0.3) {
        // A creation races with the namespace's deletion.
        b.short_pause();
        b.create("ConfigMap", w.namespace, "late", json!({}));
    }
    b.wait_seconds(15..=70);
    w.create(b);
}
