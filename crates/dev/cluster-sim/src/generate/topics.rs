//! What a script is about besides the moves of its workloads' kinds.

use super::builder::Builder;
use super::dice::{Choice, Dice};
use super::workload::{Move, Workload};
use super::{lifecycle, nodes, ownership, pods, policies, services, storage};
use crate::actions::Action;
use crate::script::Step;

/// Pod templates ask for these names, to get the fields that a topic acts on.
const TOPICS: &[Choice<&[Move]>] = &[
    ("pods", 6, pods::MOVES),
    ("lifecycle", 5, lifecycle::MOVES),
    ("nodes", 5, nodes::MOVES),
    ("services", 4, services::MOVES),
    ("storage", 4, storage::MOVES),
    ("capacity", 3, pods::CAPACITY_MOVES),
    ("budgets", 3, policies::BUDGET_MOVES),
    ("quotas", 3, policies::QUOTA_MOVES),
    ("ownership", 4, ownership::MOVES),
    ("namespace", 2, lifecycle::NAMESPACE_MOVES),
];

/// The share of the moves that belong to the workload's kind.
const OWN_SHARES: &[Choice<f64>] =
    &[("mostly topics", 2, 0.2), ("balanced", 3, 0.5), ("mostly the workload", 2, 0.85)];

const RHYTHMS: &[Move] = &[("single moves", 8, play), ("bursts", 1, burst), ("repetitions", 2, repeat)];

/// Decides what the script is about.
pub(super) fn select(dice: &Dice) {
    dice.restrict(TOPICS, dice.pick(&[1, 2, 2, 3, 3, 4]));
    dice.restrict(OWN_SHARES, 1);
}

/// Appends one move.
pub(super) fn play(b: &mut Builder, w: &mut Workload) {
    if !w.exists(b) {
        w.create(b);
        return b.wait_for_pods();
    }
    let is_own = b.dice.chance(b.dice.choose(OWN_SHARES));
    let moves = if is_own { w.profile.moves } else { b.dice.choose(TOPICS) };
    b.dice.choose(moves)(b, w);
}

/// Appends a move, or several that overlap.
pub(super) fn play_some(b: &mut Builder, w: &mut Workload) {
    b.dice.choose(RHYTHMS)(b, w);
}

/// Several moves without a pause, so that controllers find them all at once.
fn burst(b: &mut Builder, w: &mut Workload) {
    for _ in 0..b.dice.between(2..=4) {
        play(b, w);
    }
}

/// Does the last action again, as an impatient user or a retrying client does, or does it to the next object.
fn repeat(b: &mut Builder, w: &mut Workload) {
    play(b, w);
    let Some(Step::Do(mut action)) = b.steps.last().cloned() else { return };
    let stride = b.dice.between(0..=1);
    for _ in 0..b.dice.between(1..=3) {
        match &mut action {
            Action::Delete { target, .. } | Action::Patch { target, .. } | Action::Evict(target) => {
                target.pick += stride;
            }
            Action::Restart(_) | Action::RollBack { .. } => {}
            _ => return,
        }
        b.short_pause();
        b.act(action.clone());
    }
}
