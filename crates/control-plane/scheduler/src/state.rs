//! The scheduler's state, updated from watch events.

use crate::plugin_metrics;
use isopod_client::Change;
use isopod_scheduler_core::framework::Rejection;
use isopod_scheduler_core::framework::{ClusterEvent, Profile};
use isopod_scheduler_core::gangs::Gangs;
use isopod_scheduler_core::preemption::{Preemption, PreemptionFailure, preempt, preemptions};
use isopod_scheduler_core::queue::Backoff;
use isopod_scheduler_core::schedule::{FitError, offers, unfit_with};
use isopod_scheduler_core::storage::VolumeAssignment;
use isopod_scheduler_core::{Cache, NodeInfo, Outcome, PodInfo, Queue, schedule};
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::resource::v1::{DeviceClass, ResourceClaim, ResourceSlice};
use k8s_openapi::api::storage::v1::StorageClass;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The result of a scheduling cycle.
pub(crate) enum Decision {
    /// Bind the pod, which is already assumed on the node.
    Bind {
        /// The node.
        node: String,
        /// The volumes to bind or provision first.
        volumes: Vec<VolumeAssignment>,
    },
    /// The pod is unschedulable.
    Wait {
        /// The message of the event.
        message: String,
        /// The new nominated node; empty clears it, and `None` leaves it unchanged.
        nominated: Option<String>,
        /// The pods to preempt on that node.
        victims: Vec<Arc<PodInfo>>,
        /// Lower-priority pods that lose their nomination to that node.
        outranked: Vec<Arc<PodInfo>>,
    },
    /// An error occurred; the pod is retried.
    Failed {
        /// The message of the event.
        message: String,
    },
}

pub(crate) struct State {
    pub(crate) cache: Cache,
    pub(crate) queue: Queue,
    pub(crate) profiles: Vec<Profile>,
    /// The index of the node at which the next search starts.
    pub(crate) next_start: usize,
    /// Assumed pods: scheduled to a node, but their binding has not been observed yet.
    assumed: HashSet<String>,
    /// PodGroups, if gang scheduling is enabled.
    pub(crate) gangs: Option<Gangs>,
}

fn finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// Whether more than the status differs, so that an unschedulable pod should be retried.
fn spec_changed(old: &Pod, new: &Pod) -> bool {
    let claims = |pod: &Pod| pod.status.as_ref().and_then(|status| status.resource_claim_statuses.clone());
    old.spec != new.spec || old.metadata.labels != new.metadata.labels || claims(old) != claims(new)
}

/// Whether a scheduled pod's labels or requests changed, which may affect pending pods.
fn differs(old: &PodInfo, new: &PodInfo) -> bool {
    old.labels() != new.labels() || old.requests != new.requests
}

fn node_facts_changed(old: &Node, new: &Node) -> bool {
    let allocatable = |n: &Node| n.status.as_ref().and_then(|s| s.allocatable.clone());
    let spec = |n: &Node| n.spec.as_ref().map(|s| (s.taints.clone(), s.unschedulable));
    spec(old) != spec(new)
        || old.metadata.labels != new.metadata.labels
        || allocatable(old) != allocatable(new)
}

/// The plugins whose queueing hints wake the pod. In a cluster without nodes no plugin rejects it, so every plugin that
/// waits for nodes is listed.
fn refusers(unfit: &FitError) -> Vec<&'static str> {
    if unfit.plugins.is_empty() { vec!["NodeName", "NodeUnschedulable"] } else { unfit.plugins.clone() }
}

impl State {
    pub(crate) fn new(profiles: Vec<Profile>, backoff: Backoff, gangs: bool) -> Self {
        State {
            cache: Cache::new(),
            queue: Queue::new(backoff),
            profiles,
            next_start: 0,
            assumed: HashSet::new(),
            gangs: gangs.then(Gangs::default),
        }
    }

    pub(crate) fn wake(&mut self, event: &ClusterEvent<'_>, now: Duration) {
        self.queue.event(event, &self.profiles, now);
    }

    fn wake_by_node(&mut self, name: &str, event: fn(&NodeInfo) -> ClusterEvent<'_>, now: Duration) {
        if let Some(node) = self.cache.node(name) {
            self.queue.event(&event(node), &self.profiles, now);
        }
    }

    pub(crate) fn node_changed(&mut self, change: &Change<Node>, now: Duration) {
        let name = change.object().metadata.name.clone().unwrap_or_default();
        match change {
            Change::Added(node) => {
                self.cache.set_node(node);
                self.wake_by_node(&name, |node| ClusterEvent::NodeAdded(node), now);
            }
            Change::Updated { old, new } => {
                self.cache.set_node(new);
                if node_facts_changed(old, new) {
                    self.wake_by_node(&name, |node| ClusterEvent::NodeChanged(node), now);
                }
            }
            Change::Deleted(_) => self.cache.remove_node(&name),
        }
    }

    pub(crate) fn claim_changed(&mut self, change: &Change<PersistentVolumeClaim>, now: Duration) {
        match change {
            Change::Added(claim) | Change::Updated { new: claim, .. } => {
                self.cache.storage.set_claim(claim.clone())
            }
            Change::Deleted(claim) => self.cache.storage.remove_claim(claim),
        }
        self.wake(&ClusterEvent::StorageChanged, now);
    }

    pub(crate) fn volume_changed(&mut self, change: &Change<PersistentVolume>, now: Duration) {
        match change {
            Change::Added(volume) | Change::Updated { new: volume, .. } => {
                self.cache.storage.set_volume(volume.clone());
            }
            Change::Deleted(volume) => {
                self.cache.storage.remove_volume(volume.metadata.name.as_deref().unwrap_or_default());
            }
        }
        self.wake(&ClusterEvent::StorageChanged, now);
    }

    pub(crate) fn class_changed(&mut self, change: &Change<StorageClass>, now: Duration) {
        match change {
            Change::Added(class) | Change::Updated { new: class, .. } => {
                self.cache.storage.set_class(class.clone())
            }
            Change::Deleted(class) => {
                self.cache.storage.remove_class(class.metadata.name.as_deref().unwrap_or_default());
            }
        }
        self.wake(&ClusterEvent::StorageChanged, now);
    }

    pub(crate) fn device_claim_changed(&mut self, change: &Change<ResourceClaim>, now: Duration) {
        match change {
            Change::Added(claim) | Change::Updated { new: claim, .. } => {
                self.cache.devices.set_claim(claim.clone());
            }
            Change::Deleted(claim) => self.cache.devices.remove_claim(claim),
        }
        if !matches!(change, Change::Updated { old, new } if old.status == new.status) {
            self.wake(&ClusterEvent::StorageChanged, now);
        }
    }

    pub(crate) fn device_class_changed(&mut self, change: &Change<DeviceClass>, now: Duration) {
        match change {
            Change::Added(class) | Change::Updated { new: class, .. } => {
                self.cache.set_device_class(class.clone());
            }
            Change::Deleted(class) => {
                self.cache.remove_device_class(class.metadata.name.as_deref().unwrap_or_default());
            }
        }
        self.wake(&ClusterEvent::ClassChanged, now);
    }

    pub(crate) fn slice_changed(&mut self, change: &Change<ResourceSlice>, now: Duration) {
        match change {
            Change::Added(slice) | Change::Updated { new: slice, .. } => {
                self.cache.devices.set_slice(slice.clone());
            }
            Change::Deleted(slice) => {
                self.cache.devices.remove_slice(slice.metadata.name.as_deref().unwrap_or_default());
            }
        }
        self.wake(&ClusterEvent::StorageChanged, now);
    }

    pub(crate) fn namespace_changed(&mut self, change: &Change<Namespace>) {
        match change {
            Change::Added(namespace) | Change::Updated { new: namespace, .. } => {
                self.cache.set_namespace(namespace);
            }
            Change::Deleted(namespace) => {
                self.cache.remove_namespace(namespace.metadata.name.as_deref().unwrap_or_default());
            }
        }
    }

    pub(crate) fn budget_changed(&mut self, change: &Change<PodDisruptionBudget>) {
        match change {
            Change::Added(budget) | Change::Updated { new: budget, .. } => self.cache.budgets.set(budget),
            Change::Deleted(budget) => self.cache.budgets.remove(budget),
        }
    }

    pub(crate) fn pod_changed(&mut self, change: &Change<Pod>, now: Duration) {
        let pod = change.object();
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let gone = matches!(change, Change::Deleted(_)) || finished(pod);
        let node = pod.spec.as_ref().and_then(|s| s.node_name.clone()).unwrap_or_default();
        if gone {
            self.queue.remove(&uid);
            self.assumed.remove(&uid);
            self.cache.nominations.remove(&uid);
            self.left(pod);
            if let Some(was) = self.cache.remove_pod(&uid) {
                self.wake(&ClusterEvent::PodRemoved(&was), now);
            }
        } else if !node.is_empty() {
            self.queue.remove(&uid);
            self.cache.nominations.remove(&uid);
            let was_assumed = self.assumed.remove(&uid);
            let info = Arc::new(PodInfo::new(pod.clone()));
            let was = self.cache.set_pod(&node, info.clone()).filter(|_| !was_assumed);
            self.joined(&info);
            match was {
                Some(was) if differs(&was, &info) => {
                    self.wake(&ClusterEvent::PodRemoved(&was), now);
                    self.wake(&ClusterEvent::PodAssigned(&info), now);
                }
                None => self.wake(&ClusterEvent::PodAssigned(&info), now),
                Some(_) => {}
            }
        } else if !self.assumed.contains(&uid) {
            self.waiting(change, &uid, now);
        }
    }

    fn waiting(&mut self, change: &Change<Pod>, uid: &str, now: Duration) {
        let pod = change.object();
        if pod.metadata.deletion_timestamp.is_some() {
            self.queue.remove(uid);
            self.cache.nominations.remove(uid);
            self.left(pod);
            return;
        }
        let info = Arc::new(PodInfo::new(pod.clone()));
        if !self.profiles.iter().any(|p| p.scheduler_name == info.scheduler_name()) {
            return;
        }
        let meaningful = match change {
            Change::Updated { old, new } => spec_changed(old, new),
            _ => true,
        };
        // Set by this scheduler before a restart, or by another component that knows where the pod will fit.
        let nominated = pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
        if let Some(node) = nominated.filter(|node| !node.is_empty()) {
            self.cache.nominations.set(node, info.clone());
        }
        self.queue.set(info.clone(), meaningful, now);
        self.joined(&info);
    }

    /// The next pod to schedule or, if none is ready, when one will be.
    pub(crate) fn next(&mut self, now: Duration) -> Result<Arc<PodInfo>, Option<Duration>> {
        let next = self.queue.tick(now);
        loop {
            let pod = self.queue.pop().ok_or(next)?;
            if self.profile(&pod).is_some() {
                return Ok(pod);
            }
            self.queue.remove(&pod.uid);
        }
    }

    fn profile(&self, pod: &PodInfo) -> Option<usize> {
        self.profiles.iter().position(|profile| profile.scheduler_name == pod.scheduler_name())
    }

    /// Schedules a pod that was popped from the queue.
    pub(crate) fn decide(
        &mut self,
        pod: &Arc<PodInfo>,
        now: Duration,
        random: &mut dyn FnMut(usize) -> usize,
    ) -> Decision {
        let profile = self.profile(pod).expect("a pod of ours");
        let State { cache, profiles, next_start, .. } = self;
        match schedule(&profiles[profile], cache, pod, next_start, random) {
            Outcome::Bind { node } => self.settle(pod, node),
            Outcome::Unschedulable(unfit) => {
                let began = Instant::now();
                let found = preempt(&profiles[profile], cache, pod, &unfit, random);
                if profiles[profile].preemption.is_some() {
                    let (name, failed) = (pod.scheduler_name(), found.is_err());
                    plugin_metrics::ran("DefaultPreemption", "PostFilter", name, failed, began.elapsed());
                }
                self.refuse(pod, unfit, found, now)
            }
        }
    }

    /// The feasible nodes and their scores, for extenders.
    pub(crate) fn offers(&mut self, pod: &PodInfo) -> Result<Vec<(String, i64)>, FitError> {
        let profile = self.profile(pod).expect("a pod of ours");
        let State { cache, profiles, next_start, .. } = self;
        let offers = offers(&profiles[profile], cache, pod, next_start)?;
        Ok(offers.iter().map(|offer| (cache.nodes()[offer.place].name.clone(), offer.score)).collect())
    }

    /// Why no node fits, including the extenders' rejections.
    pub(crate) fn unfit_with(&mut self, pod: &PodInfo, refused: &HashMap<String, Rejection>) -> FitError {
        let profile = self.profile(pod).expect("a pod of ours");
        unfit_with(&self.profiles[profile], &mut self.cache, pod, refused)
    }

    /// The preemption candidates for a pod.
    pub(crate) fn preemptions(
        &mut self,
        pod: &PodInfo,
        unfit: &FitError,
    ) -> Result<Vec<Preemption>, PreemptionFailure> {
        let profile = self.profile(pod).expect("a pod of ours");
        let found = preemptions(&self.profiles[profile], &mut self.cache, pod, unfit, &mut crate::random)?;
        Ok(found.into_iter().map(|(_, preemption)| Arc::unwrap_or_clone(preemption)).collect())
    }

    /// Assumes a pod on a node.
    pub(crate) fn settle(&mut self, pod: &Arc<PodInfo>, node: String) -> Decision {
        let cache = &mut self.cache;
        let needs = cache.storage.needs(pod).ok();
        let volumes = needs.zip(cache.node(&node)).and_then(|(needs, node)| needs.on(node).ok());
        let volumes = volumes.unwrap_or_default();
        cache.storage.promise(pod, &volumes);
        cache.promise_devices(pod, &node, &mut crate::random);
        self.assume(&node, pod.clone());
        Decision::Bind { node, volumes }
    }

    /// Requeues an unschedulable pod, and applies the preemption that was found for it, if any.
    pub(crate) fn refuse(
        &mut self,
        pod: &Arc<PodInfo>,
        mut unfit: FitError,
        found: Result<Preemption, PreemptionFailure>,
        now: Duration,
    ) -> Decision {
        self.queue.refused(&pod.uid, refusers(&unfit), now);
        let cache = &mut self.cache;
        let (mut victims, mut outranked) = (Vec::new(), Vec::new());
        let nominated = match found {
            Ok(preemption) => {
                let lower = |other: &&Arc<PodInfo>| other.priority < pod.priority;
                outranked = cache.nominated(&preemption.node).filter(lower).cloned().collect();
                outranked.iter().for_each(|other| cache.nominations.remove(&other.uid));
                cache.nominations.set(&preemption.node, pod.clone());
                victims = preemption.victims;
                Some(preemption.node)
            }
            Err(no_room) => {
                if !no_room.text.is_empty() {
                    unfit.message = format!("{} {}", unfit.message, no_room.text);
                }
                let reserved = !no_room.awaited && cache.nominated_node(&pod.uid).is_some();
                if reserved {
                    cache.nominations.remove(&pod.uid);
                }
                reserved.then(String::new)
            }
        };
        Decision::Wait { message: unfit.message, nominated, victims, outranked }
    }

    /// Requeues a pod after an error.
    pub(crate) fn failed(&mut self, pod: &PodInfo, message: String, now: Duration) -> Decision {
        self.queue.refused(&pod.uid, Vec::new(), now);
        Decision::Failed { message }
    }

    pub(crate) fn assume(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.assumed.insert(pod.uid.clone());
        self.cache.nominations.remove(&pod.uid);
        self.cache.set_pod(node, pod);
    }

    /// Records a successful binding. Returns the pod's attempts and enqueue time, unless the informer already reported
    /// it as bound.
    pub(crate) fn bound(&mut self, uid: &str) -> Option<(u32, Duration)> {
        let history = self.queue.history(uid);
        self.queue.remove(uid);
        history
    }

    /// The number of assumed pods.
    pub(crate) fn assumed(&self) -> usize {
        self.assumed.len()
    }

    /// The binding failed: the pod is taken off the node and tried again later, if it still exists.
    pub(crate) fn unassume(&mut self, uid: &str, now: Duration) {
        if let Some(pod) = self.take_back(uid) {
            self.queue.refused(uid, Vec::new(), now);
            self.wake(&ClusterEvent::PodRemoved(&pod), now);
        }
    }

    /// Removes an assumed pod from its node, and releases its volumes and devices.
    pub(crate) fn take_back(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        if !self.assumed.remove(uid) {
            return None;
        }
        self.cache.storage.break_promises(uid);
        self.cache.devices.break_promises(uid);
        self.cache.remove_pod(uid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_scheduler_core::plugins::{ProfileOptions, profile};

    fn pod(node: &str, phase: &str) -> Arc<Pod> {
        let pod = json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"},
            "spec": {"containers": [], "nodeName": node}, "status": {"phase": phase}});
        Arc::new(isopod_api::object::typed(&pod).expect("a pod"))
    }
    fn state() -> State {
        State::new(vec![profile(&ProfileOptions::default()).expect("a profile")], Backoff::default(), true)
    }

    #[test]
    fn an_assumed_pod_stays_until_its_binding_fails() {
        let mut state = state();
        state.pod_changed(&Change::Added(pod("", "Pending")), Duration::ZERO);
        let info = state.queue.pop().expect("waiting");
        state.assume("n", info);
        let update = Change::Updated { old: pod("", "Pending"), new: pod("", "Pending") };
        state.pod_changed(&update, Duration::ZERO);
        assert_eq!(state.cache.node_of("u"), Some("n"), "a status update does not unassume");
        state.unassume("u", Duration::ZERO);
        assert_eq!(state.cache.node_of("u"), None);
        assert_eq!(state.queue.tick(Duration::from_secs(1)), None);
        assert!(state.queue.pop().is_some(), "tried again after its back-off");
    }

    #[test]
    fn a_pod_is_tried_again_when_its_claim_has_a_volume() {
        let claim = |bound: bool| {
            let phase = if bound { "Bound" } else { "Pending" };
            let claim = json!({"metadata": {"name": "c", "namespace": "d"}, "spec": {"volumeName": "v"},
                "status": {"phase": phase}});
            Arc::new(isopod_api::object::typed(&claim).expect("a claim"))
        };
        let mut state = state();
        state.pod_changed(&Change::Added(pod("", "Pending")), Duration::ZERO);
        state.queue.pop().expect("waiting");
        state.queue.refused("u", vec!["VolumeBinding"], Duration::ZERO);
        let later = Duration::from_secs(2);
        state.claim_changed(&Change::Updated { old: claim(false), new: claim(true) }, later);
        assert!(state.queue.pop().is_some());
    }

    #[test]
    fn a_late_failure_after_the_binding_was_seen_changes_nothing() {
        let mut state = state();
        state.pod_changed(&Change::Added(pod("", "Pending")), Duration::ZERO);
        let info = state.queue.pop().expect("waiting");
        state.assume("n", info);
        state.pod_changed(&Change::Updated { old: pod("", ""), new: pod("n", "") }, Duration::ZERO);
        state.unassume("u", Duration::ZERO);
        assert_eq!(state.cache.node_of("u"), Some("n"));
        assert!(state.queue.is_empty());
        state.pod_changed(&Change::Updated { old: pod("n", ""), new: pod("n", "Succeeded") }, Duration::ZERO);
        assert_eq!(state.cache.node_of("u"), None, "a finished pod holds nothing");
    }
}
