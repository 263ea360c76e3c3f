//! The scheduler binds a pod only to a node that passes its filters, as far as the scheduler must know.

mod spread;

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::kind::ApiObject;
use isopod_api::resource_list::{ResourceList, Total};
use isopod_api::view::View;
use isopod_api::view::core::{
    Node, PersistentVolume, PersistentVolumeClaim, Pod, PodAffinityTerm, Taint, TaintEffect,
};
use isopod_rules::host_ports::HostPort;
use isopod_rules::node_affinity::{NodeAffinity, Term};
use isopod_rules::pod::is_terminal;
use isopod_rules::resources::{self, Kind, Options};
use isopod_rules::{labels, taints};
use jiff::Timestamp;

use super::knowledge::{Changes, Disruptions};
use super::nodes::UNSCHEDULABLE;
use super::predicates::{author, places};
use super::volumes::claim_names;
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, Occurrence, World, Write, describe};

#[derive(Default)]
pub(super) struct Scheduling {
    disruptions: Disruptions,
    /// When a pod got its node.
    placed: Changes,
    /// The pods that a scheduler has bound.
    scheduled: BTreeSet<String>,
    /// The horizon at the creation of each pod that has claims.
    waiting: BTreeMap<String, Timestamp>,
    /// When the labels or requests of a pod changed, or it left a terminal phase.
    edited: Changes,
    /// By namespace, when a pod was removed or relabelled.
    departed: Changes,
    /// By namespace, when a claim was removed.
    unclaimed: Changes,
    /// When the labels or resources of a node changed.
    reshaped: Changes,
    /// When a node got a taint or was cordoned.
    tainted: Changes,
}

impl Check for Scheduling {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.disruptions.observe(occurrence, world);
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if let Some((Some(old), new)) = write.of::<Node>() {
            self.node_changed(old, new, write, world);
        }
        if let Some((Some(claim), None)) = write.of::<PersistentVolumeClaim>() {
            self.unclaimed.note(claim.namespace(), true, world);
        }
        match write.of::<Pod>() {
            Some((None, Some(pod))) => {
                self.placed.note(pod.uid(), places(None, pod), world);
                if claim_names(pod).next().is_some() {
                    self.waiting.insert(pod.uid().to_owned(), world.horizon());
                }
            }
            Some((Some(old), Some(new))) if places(Some(old), new) => return self.bound(new, write, world),
            Some((Some(old), Some(new))) => {
                let is_relabelled = old.metadata().labels() != new.metadata().labels();
                // A kubelet's patch that is under way undoes a terminal phase that someone else has just written.
                let is_revived = is_terminal(old) && !is_terminal(new);
                self.edited.note(new.uid(), is_relabelled || is_revived || held(old) != held(new), world);
                self.departed.note(new.namespace(), is_relabelled, world);
                return require(
                    old.spec().node_name() == new.spec().node_name(),
                    "pod-keeps-its-node",
                    || format!("{} has left {}", describe(new.json()), old.spec().node_name()),
                );
            }
            Some((Some(pod), None)) => self.departed.note(pod.namespace(), true, world),
            _ => {}
        }
        Ok(())
    }
}

impl Scheduling {
    fn node_changed(&mut self, old: &Node, new: Option<&Node>, write: &Write, world: &World) {
        // Controllers add only deprecated copies of labels.
        let is_by_controller = matches!(author(write), Some(Component::ControllerManager(_)));
        let is_reshaped = new.is_none_or(|new| {
            (old.metadata().labels() != new.metadata().labels() && !is_by_controller)
                || old.status().allocatable() != new.status().allocatable()
        });
        let is_tainted = new.is_none_or(|new| {
            new.spec().taints().iter().any(|taint| !old.spec().taints().as_slice().contains(taint))
                || (new.spec().unschedulable() && !old.spec().unschedulable())
        });
        self.reshaped.note(old.name(), is_reshaped, world);
        self.tainted.note(old.name(), is_tainted, world);
    }

    fn bound(&mut self, pod: &Pod, write: &Write, world: &World) -> Verdict {
        self.placed.note(pod.uid(), true, world);
        require(pod.spec().scheduling_gates().is_empty(), "gated-pod-is-not-bound", || describe(pod.json()))?;
        if !matches!(author(write), Some(Component::Scheduler(_))) {
            return Ok(());
        }
        self.scheduled.insert(pod.uid().to_owned());
        // A binding waits for volumes, so the node may have been chosen at any time since the pod's creation.
        let horizon = match claim_names(pod).next() {
            Some(_) => self.waiting.get(pod.uid()).copied().unwrap_or(Timestamp::MIN),
            None => world.horizon(),
        };
        let decision = Decision { memory: self, world, horizon, pod };
        let Some(node) = decision.node_of(pod).filter(|_| decision.knows(&self.edited, pod.uid())) else {
            return Ok(());
        };
        let others = decision.known_pods();
        decision.node_accepts(node)?;
        decision.has_room(node, &others)?;
        decision.keeps_apart(node, &others)?;
        decision.keeps_together(node)?;
        decision.keeps_spread(node, &others)?;
        decision.reaches_volumes(node)
    }
}

/// A binding, with the time before which its scheduler had seen everything.
struct Decision<'a> {
    memory: &'a Scheduling,
    world: &'a World,
    horizon: Timestamp,
    pod: &'a Pod,
}

impl<'a> Decision<'a> {
    fn knows(&self, changes: &Changes, key: &str) -> bool {
        changes.last(key, self.world) < self.horizon
    }

    /// A pod's node, if the scheduler knows it as it is.
    fn node_of(&self, pod: &Pod) -> Option<&'a Node> {
        let name = pod.spec().node_name();
        self.world.objects.get("", name).filter(|_| self.knows(&self.memory.reshaped, name))
    }

    /// The other pods that the scheduler must count on their nodes.
    fn known_pods(&self) -> Vec<&'a Pod> {
        let Scheduling { disruptions, placed, scheduled, edited, .. } = self.memory;
        let remembers = !disruptions.hit(Component::Scheduler, self.horizon, self.world);
        let is_known = |pod: &&Pod| {
            !pod.spec().node_name().is_empty()
                && !is_terminal(pod)
                && self.knows(edited, pod.uid())
                && (self.knows(placed, pod.uid()) || (remembers && scheduled.contains(pod.uid())))
        };
        self.world.objects.all::<Pod>().filter(|pod| pod.uid() != self.pod.uid()).filter(is_known).collect()
    }

    fn require(&self, holds: bool, rule: &str, why: impl FnOnce() -> String) -> Verdict {
        require(holds, rule, || {
            format!(
                "{} is bound to {}, but {}",
                describe(self.pod.json()),
                self.pod.spec().node_name(),
                why()
            )
        })
    }

    fn node_accepts(&self, node: &Node) -> Verdict {
        let spec = self.pod.spec();
        let matches = NodeAffinity::new(spec).matches(node.name(), node.metadata().labels());
        self.require(matches, "binding-matches-node-affinity", || "does not select it".to_owned())?;
        if !self.knows(&self.memory.tainted, node.name()) {
            return Ok(());
        }
        let mut all = node.spec().taints().to_vec();
        if node.spec().unschedulable() {
            all.push(
                Taint::default().with(Taint::KEY, UNSCHEDULABLE).with(Taint::EFFECT, TaintEffect::NoSchedule),
            );
        }
        let effects = [TaintEffect::NoSchedule, TaintEffect::NoExecute];
        let taint = taints::untolerated(&all, spec.tolerations().as_slice(), &effects);
        self.require(taint.is_none(), "binding-tolerates-taints", || {
            format!("does not tolerate {}", taint.unwrap_or_default().key())
        })
    }

    fn has_room(&self, node: &Node, others: &[&Pod]) -> Verdict {
        let (wanted, ports) = (held(self.pod), HostPort::all_of(self.pod.spec()));
        let (mut total, mut count) = (wanted.clone(), 1);
        for other in others.iter().filter(|other| other.spec().node_name() == node.name()) {
            total.add(&held(other));
            count += 1;
            self.require(!shares_port(&ports, other), "binding-has-free-host-ports", || {
                format!("{} has its port", describe(other.json()))
            })?;
        }
        let allocatable = |name: &str| node.status().allocatable().entry(name).get();
        let has_slot = allocatable("pods").is_none_or(|most| count <= most.value());
        self.require(has_slot, "binding-fits-node", || format!("is pod number {count} there"))?;
        wanted.iter().filter(|(_, amount)| !amount.is_zero()).try_for_each(|(name, _)| {
            let (sum, most) = (total.get(name).unwrap_or_default(), allocatable(name).unwrap_or_default());
            self.require(sum <= most, "binding-fits-node", || {
                format!("its pods request {sum} of {most} {name}")
            })
        })
    }

    /// Required anti-affinity, of the pod and against it.
    fn keeps_apart(&self, node: &Node, others: &[&Pod]) -> Verdict {
        others.iter().try_for_each(|other| {
            let Some(theirs) = self.node_of(other) else { return Ok(()) };
            let repels = |owner: &Pod, target: &Pod| {
                let affinity = owner.spec().affinity().pod_anti_affinity();
                let mut terms = affinity.required_during_scheduling_ignored_during_execution().iter();
                terms.any(|term| selects(term, owner, target) && shares_domain(term, node, theirs))
            };
            self.require(
                !repels(self.pod, other) && !repels(other, self.pod),
                "binding-keeps-anti-affinity",
                || format!("{} is on {}", describe(other.json()), theirs.name()),
            )
        })
    }

    /// Required affinity within the pod's namespace. The first pod of a group that selects itself may go anywhere.
    fn keeps_together(&self, node: &Node) -> Verdict {
        let affinity = self.pod.spec().affinity().pod_affinity();
        affinity.required_during_scheduling_ignored_during_execution().iter().try_for_each(|term| {
            let is_local = term.namespaces().is_empty() && !term.namespace_selector().is_set();
            // A pod without a node may have been assumed on one.
            let may_be_near =
                |other: &Pod| self.node_of(other).is_none_or(|theirs| shares_domain(term, node, theirs));
            let holds = !is_local
                || !self.knows(&self.memory.departed, self.pod.namespace())
                || self
                    .world
                    .objects
                    .all::<Pod>()
                    .any(|other| selects(term, self.pod, other) && may_be_near(other));
            self.require(holds, "binding-keeps-affinity", || {
                format!("no partner shares its {}", term.topology_key())
            })
        })
    }

    fn reaches_volumes(&self, node: &Node) -> Verdict {
        if !self.knows(&self.memory.unclaimed, self.pod.namespace()) {
            return Ok(());
        }
        let objects = &self.world.objects;
        claim_names(self.pod).try_for_each(|name| {
            let claim = objects.get::<PersistentVolumeClaim>(self.pod.namespace(), &name);
            let volume = claim.unwrap_or_default().spec().volume_name();
            self.require(!volume.is_empty(), "binding-waits-for-claims", || format!("{name} has no volume"))?;
            let required = objects
                .get::<PersistentVolume>("", volume)
                .unwrap_or_default()
                .spec()
                .node_affinity()
                .required();
            let mut terms = required.node_selector_terms().iter().map(Term::new);
            let reaches =
                !required.is_set() || terms.any(|term| term.matches(node.name(), node.metadata().labels()));
            self.require(reaches, "binding-reaches-volumes", || format!("{volume} is elsewhere"))
        })
    }
}

/// What a pod takes from its node for the scheduler: during a resize, the larger of the old and new requests.
fn held(pod: &Pod) -> ResourceList<'_> {
    let options = Options { status: Some(pod.status()), pod_level_resize: true, ..Options::default() };
    resources::total(pod.spec(), Kind::Requests, &options)
}

/// Whether a pod has one of these host ports.
pub(super) fn shares_port(ports: &[HostPort], pod: &Pod) -> bool {
    ports.iter().any(|port| HostPort::all_of(pod.spec()).iter().any(|other| port.conflicts(other)))
}

/// Whether a term of `owner` selects `target`, whatever the labels of namespaces are.
fn selects(term: &PodAffinityTerm, owner: &Pod, target: &Pod) -> bool {
    let is_in_scope = term.namespaces().contains(target.namespace())
        || match term.namespace_selector().if_set() {
            Some(selector) => labels::is_empty(selector),
            None => term.namespaces().is_empty() && owner.namespace() == target.namespace(),
        };
    is_in_scope
        && term.label_selector().is_set()
        && labels::matches(term.label_selector(), target.metadata().labels())
}

fn shares_domain(term: &PodAffinityTerm, one: &Node, other: &Node) -> bool {
    let [one, other] = [one, other].map(|node| node.metadata().labels().get(term.topology_key()));
    one.is_some() && one == other
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{Builder, named, pod};

    use super::super::scene::Scene;
    use super::*;
    use crate::script::{Fault, Span};

    fn node() -> Builder {
        named("n0").labels(json!({"zone": "z0"})).status(json!({"allocatable": {"cpu": "3"}}))
    }

    fn scene() -> Scene<Scheduling> {
        let mut scene = Scene::new(Scheduling::default());
        scene.put("Node", node());
        scene
    }

    fn bind(scene: &mut Scene<Scheduling>, pod: impl Fn() -> Builder) -> String {
        scene.put("Pod", pod());
        scene.write(Component::Scheduler(0), "Pod", pod().on("n0"))
    }

    #[test]
    fn a_scheduler_counts_its_own_bindings_unless_it_has_crashed() {
        let mut scene = scene();
        assert_eq!(bind(&mut scene, || pod("a").requests("cpu", "2")), "");
        assert_eq!(bind(&mut scene, || pod("b").requests("cpu", "2")), "binding-fits-node");
        scene.begin(Fault::Crash { of: Component::Scheduler(0), lasts: Span::seconds(1) });
        assert_eq!(bind(&mut scene, || pod("c").requests("cpu", "2")), "");
    }

    #[test]
    fn a_revived_pod_counts_once_it_must_have_been_seen() {
        let mut scene = scene();
        for phase in ["Succeeded", "Running"] {
            scene.wait();
            scene.put("Pod", pod("a").requests("cpu", "2").on("n0").phase(phase));
        }
        assert_eq!(bind(&mut scene, || pod("b").requests("cpu", "2")), "");
        scene.wait();
        assert_eq!(bind(&mut scene, || pod("c").requests("cpu", "1")), "binding-fits-node");
    }

    #[test]
    fn a_cordon_counts_once_it_must_have_been_seen() {
        let mut scene = scene();
        scene.put("Node", node().spec(json!({"unschedulable": true})));
        assert_eq!(bind(&mut scene, || pod("a")), "");
        scene.wait();
        assert_eq!(bind(&mut scene, || pod("b")), "binding-tolerates-taints");
    }

    #[test]
    fn anti_affinity_is_symmetric() {
        let mut scene = scene();
        let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"labelSelector": {}, "topologyKey": "zone"}]});
        assert_eq!(bind(&mut scene, || pod("a").spec(json!({"affinity": {"podAntiAffinity": terms}}))), "");
        assert_eq!(bind(&mut scene, || pod("b")), "binding-keeps-anti-affinity");
    }
}
