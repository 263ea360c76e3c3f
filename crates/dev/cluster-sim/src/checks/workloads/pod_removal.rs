//! Taint-based eviction, the pod garbage collector and preemption remove only the pods that they may.

use std::collections::BTreeMap;

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod, Taint, TaintEffect};
use isopod_rules::node::is_ready;
use isopod_rules::pod::is_terminal;
use isopod_rules::priority::priority;
use isopod_rules::taints::tolerates;
use jiff::Timestamp;

use super::rules::Rules;
use super::sight::{Sight, insist};
use super::terms::{after, is_active, node_of};
use crate::checks::Verdict;
use crate::world::{Component, World, Write, kind_of};

#[derive(Default)]
pub(super) struct Removals {
    /// For each node, its NoExecute taints since it was last seen to have none, and when each was added. A removed one
    /// still counts, because an eviction that is scheduled is not postponed while another taint remains.
    taints: BTreeMap<String, Vec<(Taint, Timestamp)>>,
    /// By UID, a pod before each edit of its tolerations, since a longer limit does not postpone an eviction.
    edited: BTreeMap<String, Vec<Pod>>,
}

impl Rules for Removals {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        if let Some((_, Some(node))) = write.of::<Node>()
            && evicting_taints(node).next().is_some()
        {
            let before = Sight::new(write, world).forgetful().named::<Node>(node.name());
            if !before.ever(|node| evicting_taints(node).next().is_some()) {
                self.taints.remove(node.name());
            }
            self.note(node, world.now);
        }
        let Some((Some(pod), new)) = write.of::<Pod>() else { return Ok(()) };
        if new.is_some_and(|new| new.spec().tolerations() != pod.spec().tolerations()) {
            self.edited.entry(pod.uid().to_owned()).or_default().push(pod.clone());
        }
        let is_by_scheduler =
            write.sender().is_some_and(|it| matches!(it.component, Component::Scheduler(_)));
        if write.is_by("pod-garbage-collector") && !is_terminal(pod) && new.is_none_or(|new| !is_active(new))
        {
            let is_garbage = is_garbage(pod, Sight::new(write, world));
            insist(write, is_garbage, "pod-gc-takes-live-pod", || "its node exists and is in service".into())
        } else if write.is_by("node-controller") && write.starts_deletion() {
            self.taint_eviction(write, pod, Sight::new(write, world).forgetful())
        } else if is_by_scheduler && write.starts_deletion() {
            insist(write, has_preemptor(pod, world), "preemption-without-preemptor", || {
                format!("no pod above the priority {} may preempt", priority(pod))
            })
        } else {
            Ok(())
        }
    }

    fn restored(&mut self, objects: &[Value]) {
        for node in objects.iter().filter(|object| kind_of(object) == "Node") {
            self.note(Node::of(node), Timestamp::MIN);
        }
    }
}

impl Removals {
    fn note(&mut self, node: &Node, now: Timestamp) {
        let known = self.taints.entry(node.name().to_owned()).or_default();
        for taint in evicting_taints(node) {
            if known.iter().all(|(other, _)| other != taint) {
                known.push((taint.clone(), taint.time_added().get().map_or(now, |added| added.min(now))));
            }
        }
    }

    fn taint_eviction(&self, write: &Write, pod: &Pod, sight: Sight<'_>) -> Verdict {
        let (victim, node) = (sight.subject::<Pod>(), sight.named::<Node>(node_of(pod)));
        let threatens = |taint: &Taint| victim.ever(|pod| due(pod, taint, Timestamp::MIN).is_some());
        insist(
            write,
            node.ever(|node| evicting_taints(node).any(threatens)),
            "taint-eviction-without-taint",
            || format!("it tolerates the taints of {}", node_of(pod)),
        )?;
        let taints = self.taints.get(node_of(pod)).into_iter().flatten();
        let edited = self.edited.get(pod.uid()).into_iter().flatten();
        let versions: Vec<&Pod> = victim.versions().chain(edited).collect();
        let first =
            taints.flat_map(|(taint, since)| versions.iter().filter_map(|pod| due(pod, taint, *since))).min();
        insist(write, first.is_some_and(|at| at <= sight.now()), "taint-eviction-early", || {
            first.map_or_else(
                || "its toleration has no limit".into(),
                |at| format!("its toleration lasts until {at}"),
            )
        })
    }
}

fn evicting_taints(node: &Node) -> impl Iterator<Item = &Taint> {
    node.spec().taints().iter().filter(|taint| taint.effect() == TaintEffect::NoExecute)
}

/// When a taint that was added at `since` evicts a pod, if ever.
fn due(pod: &Pod, taint: &Taint, since: Timestamp) -> Option<Timestamp> {
    let Some(toleration) = pod.spec().tolerations().iter().find(|it| tolerates(it, taint)) else {
        return Some(Timestamp::MIN);
    };
    let start = pod.meta().creation_timestamp().get().map_or(since, |created| created.max(since));
    Some(after(start, toleration.toleration_seconds()?.max(0)))
}

fn is_garbage(pod: &Pod, sight: Sight<'_>) -> bool {
    let is_out_of_service = |node: &Node| {
        !is_ready(node)
            && node.spec().taints().iter().any(|it| it.key() == "node.kubernetes.io/out-of-service")
    };
    let node = sight.named::<Node>(node_of(pod));
    match node_of(pod) {
        "" => pod.meta().is_deleting(),
        _ => !node.always(|_| true) || (pod.meta().is_deleting() && node.ever(is_out_of_service)),
    }
}

fn has_preemptor(victim: &Pod, world: &World) -> bool {
    let versions = world.history.of_kind("Pod").flatten();
    versions.filter_map(|version| version.object.as_ref().map(Pod::of)).any(|pod| {
        let may_preempt = pod.spec().preemption_policy().text() != "Never";
        node_of(pod).is_empty() && is_active(pod) && may_preempt && priority(pod) > priority(victim)
    })
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::super::trial::{Trial, object, pod};
    use super::*;

    #[test]
    fn eviction_waits_for_the_toleration() {
        let node = object("Node", "n0", json!({"spec": {"taints": [{"key": "k", "effect": "NoExecute"}]}}));
        for (seconds, expected) in
            [(Some(60), "ok"), (Some(61), "taint-eviction-early"), (None, "taint-eviction-without-taint")]
        {
            let toleration = json!({"operator": "Exists", "tolerationSeconds": seconds});
            let victim = pod("p", json!({"spec": {"tolerations": [toleration]}}));
            assert_eq!(
                Trial::of::<Removals>(&[&node, &victim]).by("node-controller").remove(&victim),
                expected
            );
        }
    }

    #[test]
    fn garbage_collector_takes_only_the_pods_of_missing_nodes() {
        let victim = pod("p", json!({}));
        for (name, expected) in [("n0", "pod-gc-takes-live-pod"), ("n1", "ok")] {
            let mut trial = Trial::of::<Removals>(&[&object("Node", name, json!({})), &victim]);
            assert_eq!(trial.by("pod-garbage-collector").remove(&victim), expected);
        }
    }

    #[test]
    fn preemptor_has_a_higher_priority() {
        let victim = pod("p", json!({}));
        for (priority, expected) in [(0, "preemption-without-preemptor"), (1, "ok")] {
            let waiting = object("Pod", "q", json!({"spec": {"priority": priority}}));
            let mut trial = Trial::of::<Removals>(&[&victim, &waiting]);
            assert_eq!(trial.by_component(Component::Scheduler(0)).remove(&victim), expected);
        }
    }
}
