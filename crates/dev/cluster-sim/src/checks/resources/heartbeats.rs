//! A node is given up if its kubelet is silent, and only then. It then gets no new pods, and its pods get no traffic.
//!
//! The end of a script heals all nodes, so the liveness rules matter only with a [deadline](super::promptness).

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod, TaintEffect};
use isopod_rules::node::condition_status;
use isopod_rules::pod::is_ready;
use jiff::Timestamp;

use super::knowledge::Changes;
use super::predicates::author;
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, Occurrence, World, describe};

pub(super) const RULES: &[&str] =
    &["silent-node-is-unknown", "unknown-node-is-tainted", "pods-of-unknown-node-are-unready"];

/// The grace period is 50 seconds, and starts again when the first node returns after an outage of all.
const SILENCE_MIN: Duration = Duration::from_secs(40);
const SILENCE_MAX: Duration = Duration::from_secs(110);

#[derive(Default)]
pub(super) struct Heartbeats {
    /// By node, the last two renewals of its Lease. The later one may be too recent to be known.
    renewed: BTreeMap<String, [Timestamp; 2]>,
    /// By name, when a kubelet last wrote its Lease or its Node.
    heard: Changes,
    /// By UID, the horizon when a node became Unknown.
    given_up: BTreeMap<String, Timestamp>,
    /// When a pod became ready.
    readied: Changes,
}

impl Check for Heartbeats {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        let name = write.object().metadata().name();
        if matches!(author(write), Some(Component::Kubelet(_))) {
            self.heard.note(name, matches!(write.kind, "Lease" | "Node"), world);
            if write.kind == "Lease" {
                let times = self.renewed.entry(name.to_owned()).or_insert([Timestamp::MIN; 2]);
                *times = [times[1], world.now];
            }
        }
        if let Some((old, Some(pod))) = write.of::<Pod>() {
            self.readied.note(pod.uid(), is_ready(pod) && !old.is_some_and(is_ready), world);
        }
        match write.of::<Node>() {
            Some((Some(old), Some(new))) if is_unknown(new) && !is_unknown(old) => {
                self.given_up.insert(new.uid().to_owned(), world.horizon());
                let mut known =
                    self.renewed.get(name).into_iter().flatten().filter(|at| **at < world.horizon());
                let recent = known.find(|at| world.now < **at + SILENCE_MIN && Some(**at) > world.restored);
                require(recent.is_none(), "live-node-is-not-unknown", || {
                    format!("{name} renewed its Lease at {recent:?}")
                })
            }
            _ => Ok(()),
        }
    }

    fn settled(&self, world: &World) -> Verdict {
        world.objects.all::<Node>().try_for_each(|node| {
            let name = || node.name().to_owned();
            if !is_unknown(node) {
                let created = node.metadata().creation_timestamp().get().unwrap_or(world.now);
                let heard = self.heard.last(node.name(), world).max(created);
                return require(world.now < heard + SILENCE_MAX, "silent-node-is-unknown", name);
            }
            let is_tainted = node.spec().taints().iter().any(|taint| {
                taint.key() == "node.kubernetes.io/unreachable" && taint.effect() == TaintEffect::NoSchedule
            });
            require(is_tainted, "unknown-node-is-tainted", name)?;
            // A kubelet that still reports has the last word on its pods.
            let horizon = self.given_up.get(node.uid()).copied().unwrap_or(Timestamp::MIN);
            let pods = world.objects.all::<Pod>().filter(|pod| pod.spec().node_name() == node.name());
            pods.filter(|pod| self.readied.last(pod.uid(), world) < horizon).try_for_each(|pod| {
                require(!is_ready(pod), "pods-of-unknown-node-are-unready", || {
                    format!("{} is ready on {}", describe(pod.json()), node.name())
                })
            })
        })
    }
}

fn is_unknown(node: &Node) -> bool {
    condition_status(node, "Ready") == Some("Unknown")
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, pod};

    use super::super::scene::{Scene, controller};
    use super::*;

    #[test]
    fn a_node_is_given_up_after_its_grace_period_and_with_its_pods() {
        let mut scene = Scene::new(Heartbeats::default());
        let unknown = || named("n0").status(json!({"conditions": [{"type": "Ready", "status": "Unknown"}]}));
        scene.write(Component::Kubelet(0), "Lease", named("n0"));
        scene.remove(Component::User, "Lease", "n0");
        scene.put("Node", named("n0").ready(true));
        scene.put("Pod", pod("a").on("n0").ready(true));
        scene.wait();
        assert_eq!(scene.write(controller("node-controller"), "Node", unknown()), "live-node-is-not-unknown");
        assert_eq!(scene.settled(), "unknown-node-is-tainted");
        let taints = json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]);
        scene.put("Node", unknown().spec(json!({"taints": taints})));
        assert_eq!(scene.settled(), "pods-of-unknown-node-are-unready");
    }
}
