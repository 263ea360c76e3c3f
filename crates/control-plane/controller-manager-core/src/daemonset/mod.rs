//! The DaemonSet controller: one pod on each eligible node, with rolling updates by `maxUnavailable` or `maxSurge`.
//!
//! The scheduler binds the pods; each has a node affinity for the name of its node.
//! Matches upstream's pkg/controller/daemon.
//!
//! Upstream delays the replacement of every failed pod, by up to 15 minutes. Here the back-off is that of ReplicaSets,
//! so a pod that had started and is at least 10 s old is replaced at once. Also unlike upstream, an adopted revision is
//! labelled with its hash, since its name can be too long for a label, and the status follows a change of a node's
//! NoSchedule taint without waiting for a pod to change.

mod pod;
mod revisions;
mod rollout;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::apps::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use isopod_api::view::core::{Pod, PodPhase, TaintEffect, Toleration};
use isopod_rules::node_affinity::NodeAffinity;
use isopod_rules::taints::untolerated;
use jiff::Timestamp;

use crate::claim::claim;
use crate::history::REVISION_HASH;
use crate::labels;
use crate::meta::reference;
use crate::node_summary::NodeSummary;
use crate::plan::{Action, Event, Plan, Step};
use crate::pod_backoff::HeldPods;
use crate::pods;
use pod::{target_node, tolerations};

/// The most pods created or deleted in one pass.
const BURST: usize = 250;

/// The cluster state that one DaemonSet is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// All nodes.
    pub nodes: Vec<Arc<NodeSummary>>,
    /// Pods that the set controls, and the orphans that it may adopt.
    pub pods: Vec<Arc<Pod>>,
    /// Revisions that the set controls, and the orphans that it may adopt.
    pub revisions: Vec<Arc<ControllerRevision>>,
    /// The cache has caught up with this set's earlier creations and deletions.
    pub settled: bool,
    /// Failed pods whose replacement waits for its back-off.
    pub held: HeldPods,
}

/// Each node has its own back-off.
pub fn slot_of(pod: &Pod) -> &str {
    target_node(pod).unwrap_or_default()
}

struct Pass<'a> {
    set: &'a DaemonSet,
    spec: &'a DaemonSetSpec,
    nodes: Vec<Arc<NodeSummary>>,
    /// The node selector and affinity of the set's pods.
    affinity: NodeAffinity,
    /// The tolerations of the set's pods.
    tolerations: Vec<Toleration>,
    /// Pods by their assigned or target node, without those that have finished and are being deleted.
    by_node: BTreeMap<String, Vec<Arc<Pod>>>,
    hash: String,
    /// Hashes of other revisions with the same template.
    twins: BTreeSet<String>,
    now: Timestamp,
}

/// Reconciles one DaemonSet.
pub fn reconcile(set: &Arc<DaemonSet>, view: View, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let spec = set.spec();
    if labels::is_empty(spec.selector()) {
        let text = "This daemon set is selecting all pods. A non-empty selector is required.";
        plan.note(Event::warning(reference(set.as_ref()), "SelectingAll", text));
        return plan;
    }
    if set.deleting() {
        return plan;
    }
    let mut history = revisions::claim(set, spec, &view.revisions);
    if let Some(step) = history.step() {
        // Adopted objects requeue the owner through the informer.
        plan.steps.extend(view.settled.then_some(step));
        return plan;
    }
    let history = history.owned;
    let mut claimed =
        claim(set.as_ref(), &view.pods, |pod| labels::matches(spec.selector(), pod.labels()), None);
    if let Some(step) = claimed.step() {
        plan.steps.extend(view.settled.then_some(step));
        return plan;
    }
    let Some(current) = revisions::current(set, spec, &history) else {
        // Pods need the new revision's hash; the informer requeues the set when it arrives.
        if view.settled {
            revisions::create(&mut plan, set, spec, &history);
        }
        return plan;
    };
    plan.steps.extend(current.update.map(Step::One));
    let mut by_node: BTreeMap<String, Vec<Arc<Pod>>> = BTreeMap::new();
    for pod in claimed.owned.iter().filter(|pod| !(pod.deleting() && pods::is_terminal(pod))) {
        if let Some(node) = target_node(pod) {
            by_node.entry(node.to_owned()).or_default().push(pod.clone());
        }
    }
    by_node.values_mut().for_each(|pods| pods.sort_by(|a, b| keep_order(a).cmp(&keep_order(b))));
    let tolerations = tolerations(spec.template().spec());
    let pass = Pass {
        set,
        spec,
        nodes: view.nodes,
        affinity: NodeAffinity::new(spec.template().spec()),
        tolerations,
        by_node,
        hash: current.hash,
        twins: current.twins,
        now,
    };
    plan.steps.extend(pass.relabelled());
    if view.settled {
        let (mut create, mut delete) = pass.manage(&view.held, &mut plan);
        create.retain(|node| !view.held.contains_key(node));
        if create.is_empty() && delete.is_empty() && pass.is_rolling() {
            (create, delete) = pass.roll();
            create.retain(|node| !view.held.contains_key(node));
        }
        plan.steps.extend(pass.steps(&create, &delete));
        plan.steps.extend(
            revisions::truncate(spec, &history, &pass.hash, &claimed.owned).into_iter().map(Step::One),
        );
    }
    plan.steps.extend(pass.report(view.settled).map(Step::Status));
    let all: Vec<_> = pass.by_node.values().flatten().cloned().collect();
    if let Some(after) = pods::next_availability(&all, pass.min_ready(), now) {
        plan.requeue(after);
    }
    plan
}

/// Orders the pods of one node; the first is the one to keep and to report.
fn keep_order(pod: &Pod) -> (bool, Option<Timestamp>, &str) {
    (pods::node(pod).is_empty(), pod.created(), pod.name())
}

impl Pass<'_> {
    fn min_ready(&self) -> i64 {
        self.spec.min_ready_seconds()
    }

    /// Whether a node should get a pod, and whether one that is there may stay.
    fn wants(&self, node: &NodeSummary) -> (bool, bool) {
        let named = self.spec.template().spec().node_name();
        if (!named.is_empty() && named != node.name) || !self.affinity.matches(&node.name, &node.labels) {
            return (false, false);
        }
        let (taints, tolerations) = (&node.taints, &self.tolerations);
        if untolerated(taints, tolerations, &[TaintEffect::NoSchedule, TaintEffect::NoExecute]).is_some() {
            return (false, untolerated(taints, tolerations, &[TaintEffect::NoExecute]).is_none());
        }
        (true, true)
    }

    fn is_updated(&self, pod: &Pod) -> bool {
        pod.labels().get(REVISION_HASH).is_some_and(|hash| hash == self.hash || self.twins.contains(hash))
            || pod::has_template_generation(self.set, pod)
    }

    /// Relabels the pods of duplicate revisions with the current revision.
    fn relabelled(&self) -> Option<Step> {
        let of_twin = |pod: &&Arc<Pod>| {
            !pod.deleting() && pod.labels().get(REVISION_HASH).is_some_and(|hash| self.twins.contains(hash))
        };
        let pods = self.by_node.values().flatten().filter(of_twin);
        let all: Vec<_> = pods.map(|pod| revisions::relabel(pod, &self.hash)).collect();
        (!all.is_empty()).then_some(Step::All(all))
    }

    fn is_available(&self, pod: &Pod) -> bool {
        pods::is_available(pod, self.min_ready(), self.now)
    }

    /// Nodes that need a pod and pods that must go.
    fn manage(&self, held: &HeldPods, plan: &mut Plan) -> (Vec<String>, Vec<Arc<Pod>>) {
        let (mut create, mut delete) = (Vec::new(), Vec::new());
        for node in &self.nodes {
            let (should_run, may_stay) = self.wants(node);
            let present = self.by_node.get(&node.name).map(Vec::as_slice).unwrap_or_default();
            if should_run && present.is_empty() {
                create.push(node.name.clone());
            } else if may_stay {
                self.manage_node_pods(node, should_run, present, held, plan, &mut create, &mut delete);
            } else {
                delete.extend(present.iter().filter(|pod| !pod.deleting()).cloned());
            }
        }
        let known: BTreeSet<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        for (node, pods) in &self.by_node {
            // Pods that target deleted nodes would stay pending forever.
            if !known.contains(node.as_str()) {
                let waiting = pods.iter().filter(|pod| pods::node(pod).is_empty() && !pod.deleting());
                delete.extend(waiting.cloned());
            }
        }
        (create, delete)
    }

    #[allow(clippy::too_many_arguments, reason = "one step of manage, split off for length")]
    fn manage_node_pods(
        &self,
        node: &NodeSummary,
        should_run: bool,
        present: &[Arc<Pod>],
        held: &HeldPods,
        plan: &mut Plan,
        create: &mut Vec<String>,
        delete: &mut Vec<Arc<Pod>>,
    ) {
        let about = || reference(self.set);
        let mut running = Vec::new();
        for pod in present.iter().filter(|pod| !pod.deleting()) {
            let place = format!("{}/{} on node {}", pod.namespace(), pod.name(), node.name);
            match pods::phase(pod).get() {
                Some(PodPhase::Failed | PodPhase::Succeeded) if held.contains_key(&node.name) => {}
                Some(PodPhase::Failed) => {
                    let text = format!("Found failed daemon pod {place}, will try to kill it");
                    plan.note(Event::warning(about(), "FailedDaemonPod", text));
                    delete.push(pod.clone());
                }
                Some(PodPhase::Succeeded) => {
                    let text = format!("Found succeeded daemon pod {place}, will try to delete it");
                    plan.note(Event::normal(about(), "SucceededDaemonPod", text));
                    delete.push(pod.clone());
                }
                _ => running.push(pod.clone()),
            }
        }
        if self.max_surge_set() {
            if running.is_empty() && should_run {
                create.push(node.name.clone());
            }
            // The oldest of the new pods and the oldest of the old ones stay, until the new one is available
            // or the old one is not ready.
            let (new, old): (Vec<_>, Vec<_>) = running.into_iter().partition(|pod| self.is_updated(pod));
            delete.extend(new.iter().skip(1).cloned());
            let broken = old.first().is_some_and(|pod| !pods::is_ready(pod));
            let replaced = new.first().is_some_and(|pod| broken || self.is_available(pod));
            delete.extend(old.into_iter().skip(usize::from(!replaced)));
        } else {
            delete.extend(running.into_iter().skip(1));
        }
    }

    fn steps(&self, create: &[String], delete: &[Arc<Pod>]) -> Vec<Step> {
        let mut steps = Vec::new();
        if !create.is_empty() {
            let each = create
                .iter()
                .take(BURST)
                .map(|node| pods::create(self.set, &pod::make(self.set, self.spec, &self.hash, node)));
            steps.push(Step::SlowStart(each.collect()));
        }
        if !delete.is_empty() {
            let each = delete.iter().take(BURST).map(|pod| pods::delete(self.set, pod.as_ref()));
            // A full quota refuses the creations until the deletions have freed it.
            steps.push(Step::Regardless(each.collect()));
        }
        steps
    }

    /// The status update. The generation counts as observed only in a pass that `acted` on it.
    fn report(&self, acted: bool) -> Option<Action> {
        let mut status = self.set.status().clone();
        let (mut desired, mut current, mut misscheduled) = (0, 0, 0);
        let (mut ready, mut available, mut updated) = (0, 0, 0);
        for node in &self.nodes {
            let (should_run, _) = self.wants(node);
            let present = self.by_node.get(&node.name).map(Vec::as_slice).unwrap_or_default();
            if !should_run {
                misscheduled += i64::from(!present.is_empty());
                continue;
            }
            desired += 1;
            let Some(pod) = present.first() else { continue };
            current += 1;
            ready += i64::from(pods::is_ready(pod));
            available += i64::from(self.is_available(pod));
            updated += i64::from(self.is_updated(pod));
        }
        status.set(DaemonSetStatus::DESIRED_NUMBER_SCHEDULED, desired);
        status.set(DaemonSetStatus::CURRENT_NUMBER_SCHEDULED, current);
        status.set(DaemonSetStatus::NUMBER_MISSCHEDULED, misscheduled);
        status.set(DaemonSetStatus::NUMBER_READY, ready);
        status.set_or_omit(DaemonSetStatus::UPDATED_NUMBER_SCHEDULED, updated);
        status.set_or_omit(DaemonSetStatus::NUMBER_AVAILABLE, available);
        status.set_or_omit(DaemonSetStatus::NUMBER_UNAVAILABLE, desired - available);
        if acted {
            status.set(DaemonSetStatus::OBSERVED_GENERATION, self.set.generation());
        }
        (status != *self.set.status()).then(|| {
            let mut copy = self.set.clone();
            copy.set(DaemonSet::STATUS, status);
            Action::update_status(&copy)
        })
    }
}
