//! The last changes of a script, while the first attempt of each write fails.
//!
//! In the middle of a script, the next event makes up for a missing retry. After the last change, nothing does. And the
//! work that follows a deletion is the last for its objects, so some scripts end by deleting everything.

use super::builder::Builder;
use super::workload::{NAMESPACE, Workload};
use super::{episodes, pods, topics};
use crate::actions::{Action, Propagation};
use crate::script::{Effect, Fault, Span, Target};
use crate::world::Component;

/// Outlasts the reactions to a change. The end of the script ends the fault sooner.
const LASTS: Span = Span::seconds(50);

/// Sometimes appends one more move for each workload.
pub(super) fn last_moves(b: &mut Builder, workloads: &mut [Workload]) {
    if !b.has_faults || !b.dice.chance(0.25) {
        return;
    }
    fail_first_attempts(b);
    for w in workloads {
        topics::play(b, w);
    }
    b.wait_seconds(10..=25);
}

/// Sometimes deletes the workloads together with their pods, in either order, and their namespace.
pub(super) fn tear_down(b: &mut Builder, workloads: &mut [Workload]) {
    let has_namespace = b.exists("Namespace", NAMESPACE);
    if !b.has_faults || !b.dice.chance(if has_namespace { 0.4 } else { 0.15 }) {
        return;
    }
    // The deletions must not hide what the script has left.
    episodes::rest(b);
    // A Job has ended by then.
    for w in workloads.iter_mut().filter(|w| w.profile.kind == "Job") {
        b.delete(w.target(), Propagation::Background);
        w.create(b);
        b.wait_seconds(1..=2);
    }
    fail_first_attempts(b);
    for w in workloads {
        if b.dice.chance(0.6) {
            episodes::lag(b, w.profile.kind, b.dice.pick(&[3, 10, 20]));
        }
        // Otherwise the workload goes with its namespace.
        if w.namespace.is_none() || b.dice.chance(0.5) {
            delete_with_pods(b, w);
        }
    }
    if has_namespace {
        b.delete(Target::named("Namespace", NAMESPACE), Propagation::Background);
    }
    b.wait_seconds(25..=40);
}

fn delete_with_pods(b: &mut Builder, w: &mut Workload) {
    let place = b.dice.between(0..=2);
    for turn in 0..2 {
        if turn == place && b.dice.chance(0.5) {
            pods::force_delete_all(b, w);
        } else if turn == place {
            b.act(Action::delete(w.first("Pod"), Propagation::Background).for_all());
        }
        if turn == 0 {
            b.delete(w.target(), b.any_policy());
        }
    }
}

fn fail_first_attempts(b: &mut Builder) {
    let effect = b.dice.pick(&[Effect::Error, Effect::Error, Effect::Error, Effect::LoseResponse]);
    let mut all: Vec<_> = (0..b.setup.servers).map(Component::ControllerManager).collect();
    let others = [Component::Scheduler(0), Component::Kubelet(b.any_node())];
    all.extend(others.into_iter().filter(|_| b.dice.chance(0.2)));
    for of in all {
        b.fault(Fault::FirstAttempts { of, effect, lasts: LASTS });
    }
}
