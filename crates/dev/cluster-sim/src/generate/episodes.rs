//! Short sequences for the workloads of any kind: something befalls their pods, and then the workload must go on.
//!
//! Independent moves rarely test a controller on damaged pods, because the next move replaces them. And each move
//! wakes the controller, which hides a wake-up that it has missed. So an episode often ends with a [rest].

use serde_json::json;

use super::builder::Builder;
use super::dice::Choice;
use super::workload::{self, Move, Play, Workload};
use super::{lifecycle, pods};
use crate::actions::Propagation;
use crate::script::{Fault, Recovery, Span, Target};
use crate::world::{Component, node_name};

/// The name of the move that [`play`] is in the table of each kind.
pub(super) const NAME: &str = "episode";

const EPISODES: &[Choice<Play>] = &[
    ("damage, then change", 12, |b, w| {
        b.wait_seconds(2..=15);
        pods::damage(b, w);
        b.wait_seconds(1..=12);
        change(b, w);
    }),
    ("change, then damage", 4, |b, w| {
        change(b, w);
        b.short_pause();
        pods::damage(b, w);
    }),
    ("damage several pods", 3, |b, w| {
        for _ in 0..b.dice.between(2..=4) {
            b.wait_seconds(1..=8);
            pods::damage(b, w);
        }
    }),
    ("roll out a defect", 4, roll_out_defect),
    ("lagging owner", 5, lagging_owner),
    ("retire a node", 3, retire_node),
];

/// Appends an episode.
pub(super) fn play(b: &mut Builder, w: &mut Workload) {
    // After its end, nothing has an effect on a Job.
    if w.profile.kind == "Job" && b.dice.chance(0.6) {
        b.delete(w.target(), Propagation::Background);
        w.create(b);
    }
    play_now(b, w);
}

/// Appends an episode for the workload as it is.
pub(super) fn play_now(b: &mut Builder, w: &mut Workload) {
    if w.is_gated() && b.dice.chance(0.7) {
        pods::vary_readiness(b, w);
    } else if w.profile.kind == "Job" && b.has_faults && b.dice.chance(0.4) {
        // A Job's status is its controller's memory.
        lagging_owner(b, w);
    } else if b.has_faults && w.profile.kind != "Pod" && b.dice.chance(replacement_rate(w)) {
        replace_at_work(b, w);
        return rest(b);
    } else if w.profile.is_long_running && b.dice.chance(0.08) {
        return obstruct(b, w);
    } else {
        b.dice.choose(EPISODES)(b, w);
    }
    if b.dice.chance(0.6) {
        rest(b);
    }
}

/// Few other episodes apply to a kind without rollouts.
fn replacement_rate(w: &Workload) -> f64 {
    if w.profile.is_long_running && w.profile.child.is_none() { 0.3 } else { 0.04 }
}

/// The workload gives way to a namesake while its controller waits to see its own writes. No pass finds the name free,
/// so whatever the controller remembers by name meets the wrong object.
fn replace_at_work(b: &mut Builder, w: &mut Workload) {
    b.wait_seconds(2..=4);
    let replace: Play = |b, w| {
        b.delete(w.target(), Propagation::Background);
        w.create(b);
    };
    lag(b, w.profile.child.filter(|_| b.dice.chance(0.3)).unwrap_or("Pod"), 8);
    // A new workload has the most to do.
    b.dice.pick(&[replace, replace, change])(b, w);
    b.wait_seconds(1..=2);
    lag(b, w.profile.kind, 2);
    replace(b, w);
}

/// Some work fails for minutes, during which the controller must do the rest of it and keep its status true.
fn obstruct(b: &mut Builder, w: &mut Workload) {
    b.wait_seconds(2..=10);
    let quota = format!("{}-{}", w.name, b.steps.len());
    let is_refused = b.dice.chance(0.5);
    if is_refused {
        b.create("ResourceQuota", w.namespace, &quota, json!({"spec": {"hard": {"pods": "0"}}}));
        b.wait_seconds(1..=3);
        b.dice.pick(&[workload::delete_pod, change])(b, w);
    } else {
        workload::reject_template(b, w);
    }
    b.wait_seconds(3..=20);
    b.dice.pick(&[pods::damage, workload::delete_pod])(b, w);
    rest(b);
    if is_refused {
        b.delete(Target::named("ResourceQuota", &quota), Propagation::Background);
    }
}

/// Leaves the cluster alone until the liveness rules run out of patience.
pub(super) fn rest(b: &mut Builder) {
    b.wait_seconds(270..=300);
}

/// Makes a move of the workload's kind that is no sequence itself.
pub(super) fn own_move(b: &mut Builder, w: &mut Workload) {
    let is_single = |(name, ..): &Move| ![NAME, "interrupt a rollout"].contains(name);
    let moves: Vec<_> = w.profile.moves.iter().copied().filter(is_single).collect();
    b.dice.choose(&moves)(b, w);
}

/// Gives the controller work, most often a rollout.
fn change(b: &mut Builder, w: &mut Workload) {
    let rolls = w.profile.is_long_running && w.profile.child.is_some();
    if rolls && b.dice.chance(0.75) { workload::change_template(b, w) } else { own_move(b, w) }
}

/// The pods of a template cannot run, and those of the next one may not either.
fn roll_out_defect(b: &mut Builder, w: &mut Workload) {
    if !w.profile.is_long_running {
        return change(b, w);
    }
    workload::break_template(b, w);
    b.wait_seconds(3..=40);
    if b.dice.chance(0.75) {
        b.dice.pick(&[workload::break_template, workload::revert_template, change])(b, w);
    }
}

/// The controller sees its pods change, but not its own writes to the workload. A user's change of the workload would
/// make those writes conflict, which ends the controller's pass early.
fn lagging_owner(b: &mut Builder, w: &mut Workload) {
    b.wait_seconds(2..=4);
    let seconds = b.dice.pick(&[10, 20, 40]);
    lag(b, w.profile.child.filter(|_| b.dice.chance(0.3)).unwrap_or(w.profile.kind), seconds);
    match b.dice.between(0..=4) {
        0 => lifecycle::orphan(b, w),
        1 => {}
        _ if w.profile.is_long_running => pods::damage(b, w),
        _ => pods::succeed(b, w),
    }
    b.wait_seconds(seconds / 2..=seconds);
}

/// Holds up the controllers' view of a kind, in a script with faults.
pub(super) fn lag(b: &mut Builder, kind: &str, seconds: u64) {
    let then = b.dice.pick(&[Recovery::CatchUp, Recovery::Relist]);
    for server in 0..if b.has_faults { b.setup.servers } else { 0 } {
        let (of, resource) = (Component::ControllerManager(server), format!("{}s", kind.to_lowercase()));
        b.fault(Fault::StaleCache { of, resource: Some(resource), lasts: Span::seconds(seconds), then });
    }
}

/// A node goes for good while pods are on their way to it. A running kubelet would register it again.
fn retire_node(b: &mut Builder, w: &mut Workload) {
    if !b.has_faults || b.setup.nodes == 1 {
        return change(b, w);
    }
    if b.dice.chance(0.6) {
        for server in 0..b.setup.servers {
            b.fault(Fault::Partition { of: Component::Scheduler(server), lasts: Span::seconds(12) });
        }
    }
    b.dice.pick(&[change, pods::force_delete_all])(b, w);
    b.wait_seconds(1..=4);
    let node = b.any_node();
    b.fault(Fault::PowerOff { node, lasts: Span::seconds(5) });
    b.delete(Target::named("Node", &node_name(node)), Propagation::Background);
    b.wait_seconds(6..=20);
}
