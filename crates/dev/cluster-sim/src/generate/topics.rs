//! What a script is about besides the moves of its workloads' kinds.

use super::builder::Builder;
use super::dice::{Choice, Dice};
use super::workload::{Move, Workload};
use super::{lifecycle, nodes, ownership, pods, policies, services, storage};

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
    ("ownership", 3, ownership::MOVES),
    ("namespace", 1, lifecycle::NAMESPACE_MOVES),
];

/// The share of the moves that belong to the workload's kind.
const OWN_SHARES: &[Choice<f64>] =
    &[("mostly topics", 2, 0.2), ("balanced", 3, 0.5), ("mostly the workload", 2, 0.85)];

/// Decides what the script is about.
pub(super) fn select(dice: &Dice) {
    dice.restrict(TOPICS, dice.between(1..=3));
    dice.restrict(OWN_SHARES, 1);
}

/// Appends one move.
pub(super) fn play(b: &mut Builder, w: &mut Workload) {
    if !w.exists(b) {
        return w.create(b);
    }
    let is_own = b.dice.chance(b.dice.choose(OWN_SHARES));
    let moves = if is_own { w.profile.moves } else { b.dice.choose(TOPICS) };
    b.dice.choose(moves)(b, w);
}
