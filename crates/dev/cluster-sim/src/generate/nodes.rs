//! What administrators do to nodes.

use super::builder::Builder;
use super::placement::{TAINT, label_node};
use super::workload::{Move, Workload};
use crate::actions::{Action, Propagation, TaintEffect};
use crate::script::{Fault, Span, Target};
use crate::world::{Component, node_name};

pub(super) const MOVES: &[Move] = &[
    ("cordon", 2, |b, _| close(b, Action::Cordon)),
    ("drain", 4, drain),
    ("taint", 6, taint),
    ("label a node", 4, |b, _| {
        let (node, disk) = (b.any_node(), b.dice.pick(&[Some("ssd"), Some("ssd"), Some("hdd"), None]));
        b.act(label_node(node, disk));
        if disk != Some("ssd") {
            b.undo_later(label_node(node, Some("ssd")));
        }
    }),
    ("delete a node", 2, |b, _| delete(b, b.any_node())),
];

pub(super) fn drain(b: &mut Builder, _: &mut Workload) {
    close(b, Action::Drain);
}

/// Deletes a Node. Its kubelet registers it again only when it starts.
pub(super) fn delete(b: &mut Builder, node: u8) {
    if b.setup.nodes == 1 && !b.has_faults {
        return close(b, Action::Drain);
    }
    b.delete(Target::named("Node", &node_name(node)), Propagation::Background);
    if b.has_faults && b.dice.chance(0.8) {
        b.pause();
        b.fault(Fault::Crash { of: Component::Kubelet(node), lasts: Span::seconds(1) });
    }
}

/// Acts, and reverts that after a pause or at the end.
fn for_a_while(b: &mut Builder, action: Action, revert: Action) {
    b.act(action);
    if b.dice.chance(0.6) {
        b.pause();
        b.act(revert);
    } else {
        b.undo_later(revert);
    }
}

fn close(b: &mut Builder, action: fn(u8) -> Action) {
    let node = b.any_node();
    for_a_while(b, action(node), Action::Uncordon(node));
}

fn taint(b: &mut Builder, _: &mut Workload) {
    let effect = b.dice.choose(&[
        ("NoExecute", 4, TaintEffect::NoExecute),
        ("NoSchedule", 3, TaintEffect::NoSchedule),
        ("PreferNoSchedule", 1, TaintEffect::PreferNoSchedule),
    ]);
    let (node, key) = (b.any_node(), b.dice.pick(&[TAINT, TAINT, TAINT, "other"]).to_owned());
    let taint = Action::Taint { node, key: key.clone(), value: b.dice.pick(&["", "x"]).to_owned(), effect };
    for_a_while(b, taint, Action::Untaint { node, key });
}
