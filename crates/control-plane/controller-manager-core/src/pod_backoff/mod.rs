//! The back-off before a ReplicaSet, ReplicationController, StatefulSet or DaemonSet replaces pods that end at once.
//!
//! A kubelet may reject every pod of a template, and a taint or the pod garbage collector may remove each as soon as it
//! exists. Upstream replaces them as fast as its client's rate limit allows. Here only the replacements of those pods
//! wait: a pod that is deleted, drained or preempted, or that fails after it has run, is replaced at once.
//!
//! Failures are recorded from the changes of pods, because a removed pod may be gone before the next pass.
//!
//! A wait must not outlast its cause, so a [`Relief`] on the node of a failed pod starts a round early. Early rounds have
//! a budget, because a busy node never stops changing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_api::Value;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::resource_list::ResourceList;
use isopod_api::view::core::{Node, Pod, PodCondition, PodPhase};
use isopod_api::view::{QuantityString, StringMap};
use isopod_backoff::Exponential;
use isopod_rules::messages::controllers::{BACK_OFF, POD_ENDED};
use jiff::Timestamp;

use crate::meta::{plus_seconds, reference, until};
use crate::plan::{Event, Plan, Step};
use crate::pods;

/// Rounds of replacements without a delay, since a kubelet may reject a pod because it lost a race.
const FREE_ROUNDS: u32 = 3;
/// The time between later rounds.
const DELAYS: Exponential = Exponential::new(Duration::from_secs(1), Duration::from_secs(5 * 60));
/// The rounds are forgotten after this long without another.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(10 * 60);
/// The time from a relief to its early round, in which the kubelet and the other controllers learn of it too.
const RELIEF_SECONDS: i64 = 1;
/// The budget of early rounds, and the time in which it regains one.
const EARLY_ROUNDS: i64 = 5;
const REFILL_SECONDS: i64 = 60;
/// A pod that lasts this long has run.
const RUN_SECONDS: i64 = 10;
/// The same for a pod without containers. It is longer than the garbage collector's wait for a missing node.
const START_SECONDS: i64 = 120;

/// Names the place of a pod in its owner. Each place has its own back-off.
pub type SlotOf = fn(&Pod) -> &str;

/// A change on a node that may remove the reason why pods end there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relief {
    /// A pod has released its resources and ports, or a resize has released some.
    Room,
    /// The node has appeared, or admits other pods.
    Node,
}

impl Relief {
    /// The relief from a change of any pod. `new` is absent if the pod is gone.
    pub fn of_pod(old: &Pod, new: Option<&Pod>) -> Option<Self> {
        let has_left = new.is_none_or(|new| pods::is_terminal(new) && !pods::is_terminal(old));
        let has_released =
            (has_left && !is_rejected(new.unwrap_or(old))) || new.is_some_and(|new| has_shrunk(old, new));
        has_released.then_some(Self::Room)
    }

    /// The relief from a change of a node. `old` is absent if the node is new.
    pub fn of_node(old: Option<&Node>, new: &Node) -> Option<Self> {
        fn true_conditions(node: &Node) -> impl Iterator<Item = &str> {
            node.status().conditions().iter().filter(|it| it.status() == "True").map(|it| it.type_())
        }
        let has_changed = old.is_none_or(|old| {
            old.labels() != new.labels()
                || old.spec().taints() != new.spec().taints()
                || old.status().allocatable() != new.status().allocatable()
                || !true_conditions(old).eq(true_conditions(new))
        });
        has_changed.then_some(Self::Node)
    }
}

/// The back-off of one owner.
#[derive(Debug)]
pub struct PodBackoff {
    slot_of: SlotOf,
    /// The owner's spec in the last pass.
    spec: Option<Spec>,
    slots: BTreeMap<String, Slot>,
    /// By node, the slots whose pods have ended there, and whether the last one lacked room.
    nodes: BTreeMap<String, BTreeMap<String, bool>>,
}

/// One generation of an owner's spec.
#[derive(Debug)]
struct Spec {
    uid: String,
    generation: i64,
    fields: Value,
}

impl Spec {
    fn of<O: BuiltInKind>(owner: &O) -> Self {
        let fields = owner.json()["spec"].clone();
        Self { uid: owner.uid().to_owned(), generation: owner.generation(), fields }
    }

    /// Whether this spec asks for another attempt. A scale-down does not: a Deployment may shrink a rejected ReplicaSet
    /// in many small steps.
    fn ends_backoff_of(&self, old: &Self) -> bool {
        self.uid != old.uid || (self.generation != old.generation && !self.only_scales_down(old))
    }

    fn only_scales_down(&self, old: &Self) -> bool {
        let split = |spec: &Self| {
            let mut rest = spec.fields.clone();
            let replicas = rest.as_object_mut()?.remove("replicas")?.as_i64()?;
            Some((replicas, rest))
        };
        split(self).zip(split(old)).is_some_and(|(after, before)| after.0 < before.0 && after.1 == before.1)
    }
}

#[derive(Debug, Default)]
struct Slot {
    /// How often failed pods were replaced, and when last.
    rounds: u32,
    replaced: Timestamp,
    /// UIDs of the pods that wait for the next round.
    failed: BTreeSet<String>,
    /// Why the last of them failed, until an event has reported it.
    cause: Option<String>,
    /// When a relief asks for an early round.
    early: Option<Timestamp>,
    /// When the budget of early rounds is full again.
    refilled: Timestamp,
}

impl Slot {
    fn count_round(&mut self, at: Timestamp) {
        let earlier = if until(at, self.replaced) < FORGOTTEN_AFTER { self.rounds } else { 0 };
        (self.rounds, self.replaced) = (earlier.saturating_add(1), at);
    }

    /// Starts a round if one is due, and otherwise returns the time until then. An early round leaves the delay as it is.
    fn start_round(&mut self, delay: Duration, now: Timestamp) -> Option<Duration> {
        let regular = delay.saturating_sub(until(now, self.replaced));
        let affordable = plus_seconds(self.refilled, (1 - EARLY_ROUNDS) * REFILL_SECONDS);
        let left = self.early.map_or(regular, |at| until(at.max(affordable), now).min(regular));
        if !left.is_zero() {
            return Some(left);
        }
        if regular.is_zero() {
            self.count_round(now);
        } else {
            self.replaced = now;
            self.refilled = plus_seconds(self.refilled.max(now), REFILL_SECONDS);
        }
        self.early = self.early.filter(|at| *at > now);
        self.failed.clear();
        self.cause = None;
        None
    }
}

/// The UIDs of the failed pods that must be neither deleted nor replaced yet, by slot.
pub type HeldPods = BTreeMap<String, BTreeSet<String>>;

/// What the back-off contributes to a pass.
#[derive(Debug, Default)]
pub struct Decision {
    /// For the controller's view.
    pub held: HeldPods,
    /// The nodes whose reliefs have ceased to matter to the owner.
    pub forgotten_nodes: Vec<String>,
    event: Option<Event>,
    next_round: Option<Duration>,
}

impl Decision {
    /// Adds the event and the timer to the controller's plan.
    pub fn amend(self, mut plan: Plan) -> Plan {
        plan.steps.splice(..0, self.event.map(Step::Note));
        if let Some(after) = self.next_round {
            plan.requeue(after);
        }
        plan
    }
}

impl PodBackoff {
    /// A back-off without failures.
    pub fn new(slot_of: SlotOf) -> Self {
        Self { slot_of, spec: None, slots: BTreeMap::new(), nodes: BTreeMap::new() }
    }

    /// Whether a change of a pod can matter to [`Self::observe`].
    pub fn concerns(old: &Pod, new: &Pod) -> bool {
        !old.deleting() && !pods::is_active(new) && (pods::is_active(old) || new.deleting())
    }

    /// Records a change of one of the owner's pods.
    pub fn observe(&mut self, old: &Pod, new: &Pod, now: Timestamp) {
        let slot = (self.slot_of)(new);
        if new.deleting() && removal(new).is_none() {
            // Deleting a failed pod is how a user asks for another attempt.
            if let Some(slot) = self.slots.get_mut(slot) {
                slot.failed.remove(new.uid());
            }
        } else if pods::is_active(old) && !pods::is_active(new) && is_young(new, now) {
            let slots = self.nodes.entry(pods::node(new).to_owned()).or_default();
            slots.insert(slot.to_owned(), lacked_room(new));
            let slot = self.slots.entry(slot.to_owned()).or_default();
            slot.failed.insert(new.uid().to_owned());
            slot.cause = Some(POD_ENDED.fill([&new.name(), &cause(new)]));
        }
    }

    /// Whether reliefs on this node matter, until a [`Decision`] forgets it.
    pub fn follows(&self, node: &str) -> bool {
        self.nodes.contains_key(node)
    }

    /// Records a relief, and returns whether the owner needs a pass. It also counts for a pod whose failure is yet to be
    /// reported.
    pub fn relieve(&mut self, node: &str, relief: Relief, now: Timestamp) -> bool {
        let mut needs_pass = false;
        for (name, lacked_room) in self.nodes.get(node).into_iter().flatten() {
            if (relief == Relief::Node || *lacked_room)
                && let Some(slot) = self.slots.get_mut(name)
                && slot.early.is_none()
            {
                slot.early = Some(plus_seconds(now, RELIEF_SECONDS));
                needs_pass |= !slot.failed.is_empty();
            }
        }
        needs_pass
    }

    /// Starts the rounds that are due, and holds the other failed pods. A change of the owner's spec ends the back-off,
    /// unless it only lowers the replicas.
    pub fn decide<O: BuiltInKind>(&mut self, owner: &O, pods: &[Arc<Pod>], now: Timestamp) -> Decision {
        let spec = Spec::of(owner);
        let own = || pods.iter().map(Arc::as_ref).filter(|pod| pod.controlled_by(owner.uid()));
        match self.spec.take() {
            Some(old) if spec.ends_backoff_of(&old) => self.slots.clear(),
            Some(_) => {}
            None => self.restore(own()),
        }
        self.spec = Some(spec);
        self.slots.retain(|_, slot| !slot.failed.is_empty() || until(now, slot.replaced) < FORGOTTEN_AFTER);
        let mut decision = Decision::default();
        self.nodes.retain(|node, slots| {
            slots.retain(|name, _| self.slots.contains_key(name));
            if slots.is_empty() {
                decision.forgotten_nodes.push(node.clone());
            }
            !slots.is_empty()
        });
        if self.slots.is_empty() {
            return decision;
        }
        for pod in own().filter(|pod| pods::is_active(pod) && pods::is_available(pod, RUN_SECONDS, now)) {
            // Only a new pod shows that the cause is gone. Creation times are rounded down.
            if let Some(slot) = self.slots.get_mut((self.slot_of)(pod))
                && pod.created().is_some_and(|at| plus_seconds(at, 1) > slot.replaced)
            {
                slot.rounds = 0;
            }
        }
        for (name, slot) in self.slots.iter_mut().filter(|(_, slot)| !slot.failed.is_empty()) {
            let delay = slot.rounds.checked_sub(FREE_ROUNDS).map_or(Duration::ZERO, |n| DELAYS.delay(n));
            let Some(left) = slot.start_round(delay, now) else { continue };
            decision.held.insert(name.clone(), slot.failed.clone());
            decision.next_round = Some(decision.next_round.map_or(left, |other| other.min(left)));
            if let Some(cause) = slot.cause.take() {
                let text = BACK_OFF.fill([&delay.as_secs(), &cause]);
                decision.event = Some(Event::warning(reference(owner), "ReplacementBackOff", text));
            }
        }
        decision
    }

    /// Counts the rounds before a restart by the rejected pods that they left since the last pod that was admitted.
    fn restore<'p>(&mut self, pods: impl Iterator<Item = &'p Pod>) {
        let mut pods: Vec<_> = pods.filter_map(|pod| Some((pod.created()?, pod))).collect();
        pods.sort_by_key(|(created, _)| *created);
        for (created, pod) in pods {
            let Some(slot) = self.slots.get_mut((self.slot_of)(pod)) else { continue };
            if pods::is_ready(pod) {
                slot.rounds = 0;
            } else if is_rejected(pod) && created > slot.replaced {
                slot.count_round(created);
            }
        }
    }
}

/// Whether a pod failed before a kubelet admitted it, so that it has no logs.
pub(crate) fn is_rejected(pod: &Pod) -> bool {
    // A kubelet that restarts adds container statuses to the pods that it had rejected.
    let has_no_container = || pods::container_statuses(pod).all(|status| status.container_id().is_empty());
    pods::phase(pod) == PodPhase::Failed
        && (pod.status().container_statuses().is_empty()
            || (pod.status().message().starts_with("Pod was rejected") && has_no_container()))
}

/// Whether a kubelet has lowered what it allocates to a pod. A lower request in the spec frees nothing until then.
fn has_shrunk(old: &Pod, new: &Pod) -> bool {
    fn allocations(pod: &Pod) -> impl Iterator<Item = &StringMap<QuantityString>> {
        let containers =
            pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
        std::iter::once(pod.status().allocated_resources())
            .chain(containers.map(|one| one.allocated_resources()))
    }
    // Most pods are not being resized, and comparing is cheaper than parsing.
    allocations(old).zip(allocations(new)).filter(|(old, new)| old != new).any(|(old, new)| {
        let (old, new) = (ResourceList::parse(Some(old)), ResourceList::parse(Some(new)));
        new.iter().any(|(name, after)| old.get(name).is_some_and(|before| after < before))
    })
}

/// Whether a pod was rejected because other pods hold what it needs.
fn lacked_room(pod: &Pod) -> bool {
    let reason = pod.status().reason();
    reason.starts_with("OutOf")
        || matches!(reason, "NodePorts" | "UnexpectedAdmissionError" | "VolumeAttachmentLimitExceeded")
}

/// The condition of a pod that a taint or the garbage collector removes.
fn removal(pod: &Pod) -> Option<&PodCondition> {
    pods::condition(pod, "DisruptionTarget")
        .filter(|condition| condition.status() == "True" && condition.reason().starts_with("DeletionBy"))
}

fn is_young(pod: &Pod, now: Timestamp) -> bool {
    let mut statuses = pods::container_statuses(pod).chain(pod.status().init_container_statuses());
    let has_started = statuses.any(|status| !status.container_id().is_empty());
    let seconds = if has_started { RUN_SECONDS } else { START_SECONDS };
    pod.created().is_some_and(|at| now < plus_seconds(at, seconds))
}

fn cause(pod: &Pod) -> &str {
    let messages = [pod.status().message(), removal(pod).map_or("", |condition| condition.message())];
    messages.into_iter().find(|message| !message.is_empty()).unwrap_or("its containers exited")
}

#[cfg(test)]
mod tests;
