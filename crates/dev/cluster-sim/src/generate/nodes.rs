//! What administrators do to nodes.

use serde_json::json;

use super::builder::Builder;
use super::placement::{OTHER_TAINT, TAINT, ZONE, label_node, mixed_tolerations};
use super::pods;
use super::workload::{Move, Workload};
use crate::actions::{Action, Propagation, TaintEffect};
use crate::script::{Effect, Fault, RequestFilter, Span, Target};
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
    ("lose a node", 5, lose),
    ("overlap taints", 2, |b, w| {
        let (node, key) = (b.any_node(), TAINT.to_owned());
        b.act(Action::Taint {
            node,
            key: key.clone(),
            value: "x".to_owned(),
            effect: TaintEffect::NoExecute,
        });
        b.short_pause();
        taint(b, w);
        b.act(Action::Untaint { node, key });
    }),
    ("vary the taints", 3, vary_taints),
    ("move a node to another zone", 1, |b, _| {
        let node = b.any_node();
        let label = |zone: u8| {
            let labels = json!({ZONE: format!("z{}", zone % 2)});
            Action::merge(Target::named("Node", &node_name(node)), json!({"metadata": {"labels": labels}}))
        };
        for_a_while(b, label(node + 1), label(node));
    }),
];

/// Some nodes are silent for long. The controllers react only when a timer ends, so a fault must wait for that.
fn lose(b: &mut Builder, w: &mut Workload) {
    if !b.has_faults {
        return drain(b, w);
    }
    b.wait_seconds(5..=15);
    let (first, length) = (b.any_node(), b.dice.pick(&[70, 200, 200]));
    for next in 0..b.dice.pick(&[1, 1, 1, 2, 4]).min(b.setup.nodes) {
        let (of, lasts) = (Component::Kubelet((first + next) % b.setup.nodes), Span::seconds(length));
        b.fault(Fault::Partition { of, lasts });
    }
    b.wait_seconds(35..=40);
    let of = Component::ControllerManager(b.dice.between(0..=b.setup.servers - 1));
    if b.dice.chance(0.7) {
        let resource = Some(b.dice.pick(&["nodes", "nodes/status", "pods/status"]).to_owned());
        let effect = b.dice.pick(&[Effect::Error, Effect::LoseResponse, Effect::Conflict]);
        b.fault(Fault::Requests { of, matching: RequestFilter { resource, verb: None }, count: 1, effect });
    } else if b.dice.chance(0.5) {
        b.wait_seconds(5..=20);
        b.fault(Fault::Crash { of, lasts: Span::seconds(1) });
    }
    b.wait(Span::seconds(length - 40));
    b.affected = &["nodes", "pods"];
}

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
    let (node, key) = (b.any_node(), b.dice.pick(&[TAINT, TAINT, TAINT, OTHER_TAINT]).to_owned());
    let taint = Action::Taint { node, key: key.clone(), value: b.dice.pick(&["", "x"]).to_owned(), effect };
    for_a_while(b, taint, Action::Untaint { node, key });
}

/// Taints come and go under pods that tolerate them differently, so that evictions are scheduled, moved and cancelled.
fn vary_taints(b: &mut Builder, w: &mut Workload) {
    let (node, keys) = (b.any_node(), [TAINT, OTHER_TAINT]);
    for _ in 0..b.dice.between(2..=3) {
        let spec = json!({"nodeName": node_name(node), "tolerations": mixed_tolerations(b)});
        pods::guest(b, w, spec);
    }
    let mut is_set = [false; 2];
    for turn in 0..b.dice.between(3..=4) {
        b.wait_seconds(1..=3);
        let which = if turn < keys.len() { turn } else { b.dice.between(0..=1) };
        let key = keys[which].to_owned();
        is_set[which] = !is_set[which];
        b.act(if is_set[which] {
            Action::Taint { node, key, value: String::new(), effect: TaintEffect::NoExecute }
        } else {
            Action::Untaint { node, key }
        });
    }
    b.wait_seconds(8..=35);
    for key in keys {
        b.act(Action::Untaint { node, key: key.to_owned() });
    }
}
