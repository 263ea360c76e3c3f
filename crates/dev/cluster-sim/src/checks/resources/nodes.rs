//! In the end, Nodes describe their machines, and no pod is on a node that it must leave.

use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod, Taint, TaintEffect};
use isopod_api::view::storage::CSINode;
use isopod_rules::{node, pod, taints};
use jiff::Timestamp;

use super::knowledge::Changes;
use super::predicates::{has_kubelet, is_active};
use crate::checks::{Check, Verdict, require};
use crate::world::{Occurrence, World, describe};

/// The taint of a cordoned node.
pub(super) const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";
const UNHEALTHY: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

/// How late an eviction may be: a new leader must be elected, and starts its timers again.
const EVICTION_DELAY_MAX: Duration = Duration::from_secs(90);

#[derive(Default)]
pub(super) struct Nodes {
    tainted: Changes,
    last_fault: Option<Timestamp>,
}

impl Check for Nodes {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        match occurrence {
            Occurrence::FaultEnded(_) => self.last_fault = Some(world.now),
            Occurrence::Write(write) => {
                if let Some((old, Some(new))) = write.of::<Node>() {
                    self.tainted.note(
                        new.name(),
                        old.unwrap_or_default().spec().taints() != new.spec().taints(),
                        world,
                    );
                }
                if let Some((Some(pod), _)) = write.of::<Pod>()
                    && write.is_by("node-controller")
                    && write.starts_deletion()
                {
                    return self.has_met_a_taint(pod, world);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A kubelet need not register again after its Node was deleted, so no rule asks for a Node.
    fn settled(&self, world: &World) -> Verdict {
        world.objects.all::<Node>().try_for_each(|node| is_current(node, world))?;
        let placed = world.objects.all::<Pod>().filter(|pod| !pod.spec().node_name().is_empty());
        placed.filter(|pod| !is_pinned(pod, world)).try_for_each(|pod| self.may_stay(pod, world))
    }
}

impl Nodes {
    /// However stale a cache is, a taint that was gone before a pod existed does not evict it.
    fn has_met_a_taint(&self, pod: &Pod, world: &World) -> Verdict {
        let Some(node) = world.objects.get::<Node>("", pod.spec().node_name()) else { return Ok(()) };
        let is_tainted = node.spec().taints().iter().any(|taint| taint.effect() == TaintEffect::NoExecute);
        let has_changed =
            Some(self.tainted.last(node.name(), world)) >= pod.metadata().creation_timestamp().get();
        require(is_tainted || has_changed, "eviction-needs-a-taint", || describe(pod.json()))
    }

    fn may_stay(&self, pod: &Pod, world: &World) -> Verdict {
        let place = || format!("{} is on {}", describe(pod.json()), pod.spec().node_name());
        let Some(node) = world.objects.get::<Node>("", pod.spec().node_name()) else {
            return require(pod.metadata().is_deleting(), "no-pod-on-missing-node", place);
        };
        let evicting = node.spec().taints().iter().filter(|taint| taint.effect() == TaintEffect::NoExecute);
        evicting.filter(|_| is_active(pod)).try_for_each(|taint| {
            require(self.still_tolerates(pod, taint, world), "no-execute-taint-evicts", || {
                format!("{} with the taint {}", place(), taint.key())
            })
        })
    }

    fn still_tolerates(&self, pod: &Pod, taint: &Taint, world: &World) -> bool {
        let scheduled = pod::condition(pod, "PodScheduled").unwrap_or_default().last_transition_time().get();
        let starts =
            [scheduled, pod.metadata().creation_timestamp().get(), self.last_fault].into_iter().flatten();
        let start = starts.fold(self.tainted.last(pod.spec().node_name(), world), Timestamp::max);
        let elapsed = (world.now - EVICTION_DELAY_MAX).duration_since(start).as_secs();
        pod.spec().tolerations().iter().any(|toleration| {
            taints::tolerates(toleration, taint)
                && toleration.toleration_seconds().is_none_or(|most| elapsed <= most)
        })
    }
}

fn is_current(node: &Node, world: &World) -> Verdict {
    let state = || format!("{} has {:?}", node.name(), node.spec());
    let all = node.spec().taints();
    let is_tainted =
        all.iter().any(|taint| taint.key() == UNSCHEDULABLE && taint.effect() == TaintEffect::NoSchedule);
    require(is_tainted == node.spec().unschedulable(), "cordon-matches-taint", state)?;
    require(!node.spec().pod_cidr().is_empty() || node.metadata().is_deleting(), "node-has-pod-cidr", state)?;
    let is_ready = node::is_ready(node);
    require(is_ready == has_kubelet(node.name(), world), "node-ready-if-healthy", || {
        format!("{} has Ready={:?}", node.name(), node::condition_status(node, "Ready"))
    })?;
    let drivers = world.objects.get::<CSINode>("", node.name()).unwrap_or_default().spec().drivers();
    require(!is_ready || !drivers.is_empty(), "node-lists-its-csi-driver", || node.name().to_owned())?;
    let is_repelling =
        |taint: &Taint| UNHEALTHY.contains(&taint.key()) && taint.effect() != TaintEffect::PreferNoSchedule;
    require(!is_ready || !all.iter().any(is_repelling), "ready-node-is-untainted", state)
}

/// Whether the pod's template names a node, so that each replacement goes there again.
fn is_pinned(pod: &Pod, world: &World) -> bool {
    let owner = world.objects.controller_of(pod.json());
    owner.is_some_and(|owner| owner.pointer("/spec/template/spec/nodeName").is_some())
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, pod};

    use super::super::scene::{Scene, controller};
    use super::*;

    #[test]
    fn pods_leave_missing_and_tainted_nodes() {
        let mut scene = Scene::new(Nodes::default());
        let node = || named("n0").spec(json!({"podCIDR": "10.0.0.0/24"})).ready(true);
        scene.put("Pod", pod("a").on("n0"));
        assert_eq!(scene.settled(), "no-pod-on-missing-node");
        scene.put("Node", node());
        assert_eq!(scene.settled(), "node-lists-its-csi-driver");
        scene.put("CSINode", named("n0").spec(json!({"drivers": [{"name": "d"}]})));
        assert_eq!(scene.settled(), "");
        scene.put("Node", node().spec(json!({"taints": [{"key": "k", "effect": "NoExecute"}]})));
        assert_eq!(scene.settled(), "no-execute-taint-evicts");
    }

    #[test]
    fn a_taint_that_was_gone_before_a_pod_does_not_evict_it() {
        let mut scene = Scene::new(Nodes::default());
        scene.put("Node", named("n0"));
        scene.put("Pod", pod("a").on("n0").metadata(json!({"creationTimestamp": "2031-01-01T00:00:00Z"})));
        assert_eq!(scene.remove(controller("node-controller"), "Pod", "a"), "eviction-needs-a-taint");
    }
}
