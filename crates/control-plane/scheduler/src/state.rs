//! The scheduler's state, updated from watch events.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use isopod_api::view::policy::PodDisruptionBudget;
use isopod_api::view::resource::{DeviceClass, ResourceClaim, ResourceSlice};
use isopod_api::view::storage::StorageClass;
use isopod_client::Change;
use isopod_rules::pod::is_terminal;
use isopod_scheduler_core::arrivals::Trigger;
use isopod_scheduler_core::framework::{ClusterEvent, Profile};
use isopod_scheduler_core::gangs::Gangs;
use isopod_scheduler_core::queue::Backoff;
use isopod_scheduler_core::storage::VolumeAssignment;
use isopod_scheduler_core::{Cache, NodeInfo, PodInfo, Queue};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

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
        /// Whether the pod stays out of the queue until the evictions have returned.
        is_held: bool,
    },
    /// An error occurred; the pod is retried.
    Failed {
        /// The message of the event.
        message: String,
    },
}

/// Why a pod's PreBind step was cancelled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Cancelled {
    #[error("pod does not exist any more")]
    PodGone,
    #[error("node does not exist any more")]
    NodeGone,
    #[error("preempted by DefaultPreemption")]
    Preempted,
}

pub(crate) struct State {
    pub(crate) cache: Cache,
    pub(crate) queue: Queue,
    pub(crate) profiles: Vec<Profile>,
    /// The index of the node at which the next search starts.
    pub(crate) next_start: usize,
    /// Assumed pods: scheduled to a node, but their binding has not been observed yet.
    pub(crate) assumed: HashSet<String>,
    /// The attempts and enqueue times of pods whose binding was observed before its request returned.
    pub(crate) confirmed: HashMap<String, (u32, Duration)>,
    /// The pods that wait for volumes or devices, each with the reason to stop waiting once there is one.
    pub(crate) pre_binding: HashMap<String, Option<Cancelled>>,
    /// Whether one of them was cancelled and has not been woken yet.
    pub(crate) has_cancelled: bool,
    /// The pods whose victims are being evicted, with the plugins that rejected them. They are requeued afterwards.
    pub(crate) preempting: HashMap<String, Vec<&'static str>>,
    /// PodGroups, if gang scheduling is enabled.
    pub(crate) gangs: Option<Gangs>,
}

pub(crate) fn nominated(pod: &Pod) -> Option<&str> {
    Some(pod.status().nominated_node_name()).filter(|node| !node.is_empty())
}

/// Whether more than the status differs, so that an unschedulable pod should be retried.
fn spec_changed(old: &Pod, new: &Pod) -> bool {
    old.spec() != new.spec()
        || old.metadata().labels() != new.metadata().labels()
        || old.status().resource_claim_statuses() != new.status().resource_claim_statuses()
}

/// The event of a change, for metrics. `resource` is upstream's name.
pub(crate) fn trigger<K>(resource: &'static str, change: &Change<K>) -> Trigger {
    let action = match change {
        Change::Added(_) => "Add",
        Change::Updated { .. } => "Update",
        Change::Deleted(_) => "Delete",
    };
    Trigger::new(resource, action)
}

/// How a scheduled pod changed, if that may affect pending pods.
fn pod_update(old: &PodInfo, new: &PodInfo) -> Option<Trigger> {
    let action = if old.labels() != new.labels() {
        "UpdatePodLabel"
    } else if old.requests != new.requests {
        "UpdatePodScaleDown"
    } else {
        return None;
    };
    Some(Trigger::new("AssignedPod", action))
}

/// How a node changed, if that may affect pending pods.
fn node_update(old: &Node, new: &Node) -> Option<Trigger> {
    let action = if old.spec().taints() != new.spec().taints()
        || old.spec().unschedulable() != new.spec().unschedulable()
    {
        "UpdateNodeTaint"
    } else if old.status().allocatable() != new.status().allocatable() {
        "UpdateNodeAllocatable"
    } else if old.metadata().labels() != new.metadata().labels() {
        "UpdateNodeLabel"
    } else if old.status().declared_features() != new.status().declared_features() {
        "UpdateNodeDeclaredFeature"
    } else {
        return None;
    };
    Some(Trigger::new("Node", action))
}

impl State {
    pub(crate) fn new(profiles: Vec<Profile>, backoff: Backoff, gangs: bool) -> Self {
        State {
            cache: Cache::new(),
            queue: Queue::new(backoff),
            profiles,
            next_start: 0,
            assumed: HashSet::new(),
            confirmed: HashMap::new(),
            pre_binding: HashMap::new(),
            has_cancelled: false,
            preempting: HashMap::new(),
            gangs: gangs.then(Gangs::default),
        }
    }

    /// Cancels a pod's PreBind step. Returns false if it is not in that step.
    pub(crate) fn cancel(&mut self, uid: &str, why: Cancelled) -> bool {
        let Some(cancelled) = self.pre_binding.get_mut(uid) else { return false };
        *cancelled = Some(why);
        self.has_cancelled = true;
        true
    }

    pub(crate) fn wake(&mut self, event: &ClusterEvent<'_>, trigger: Trigger, now: Duration) {
        self.queue.event(event, trigger, &self.profiles, now);
    }

    fn wake_by_node(
        &mut self,
        name: &str,
        event: fn(&NodeInfo) -> ClusterEvent<'_>,
        trigger: Trigger,
        now: Duration,
    ) {
        if let Some(node) = self.cache.node(name) {
            self.queue.event(&event(node), trigger, &self.profiles, now);
        }
    }

    pub(crate) fn node_changed(&mut self, change: &Change<Node>, now: Duration) {
        let name = change.object().name();
        match change {
            Change::Added(node) => {
                self.cache.set_node(node);
                self.wake_by_node(name, |node| ClusterEvent::NodeAdded(node), trigger("Node", change), now);
            }
            Change::Updated { old, new } => {
                self.cache.set_node(new);
                if let Some(update) = node_update(old, new) {
                    self.wake_by_node(name, |node| ClusterEvent::NodeChanged(node), update, now);
                }
            }
            Change::Deleted(_) => {
                let pods = self.cache.node(name).map(|node| node.pods.clone()).unwrap_or_default();
                for pod in pods {
                    self.cancel(&pod.uid, Cancelled::NodeGone);
                }
                self.cache.remove_node(name);
                self.wake(&ClusterEvent::NodeRemoved, trigger("Node", change), now);
            }
        }
    }

    pub(crate) fn claim_changed(&mut self, change: &Change<PersistentVolumeClaim>, now: Duration) {
        match change {
            Change::Added(claim) | Change::Updated { new: claim, .. } => {
                self.cache.storage.set_claim(claim.clone())
            }
            Change::Deleted(claim) => self.cache.storage.remove_claim(claim),
        }
        self.wake(&ClusterEvent::StorageChanged, trigger("PersistentVolumeClaim", change), now);
    }

    pub(crate) fn volume_changed(&mut self, change: &Change<PersistentVolume>, now: Duration) {
        match change {
            Change::Added(volume) | Change::Updated { new: volume, .. } => {
                self.cache.storage.set_volume(volume.clone());
            }
            Change::Deleted(volume) => {
                self.cache.storage.remove_volume(volume.name());
            }
        }
        self.wake(&ClusterEvent::StorageChanged, trigger("PersistentVolume", change), now);
    }

    pub(crate) fn class_changed(&mut self, change: &Change<StorageClass>, now: Duration) {
        match change {
            Change::Added(class) | Change::Updated { new: class, .. } => {
                self.cache.storage.set_class(class.clone())
            }
            Change::Deleted(class) => {
                self.cache.storage.remove_class(class.name());
            }
        }
        self.wake(&ClusterEvent::StorageChanged, trigger("storage.k8s.io/StorageClass", change), now);
    }

    pub(crate) fn device_claim_changed(&mut self, change: &Change<ResourceClaim>, now: Duration) {
        match change {
            Change::Added(claim) | Change::Updated { new: claim, .. } => {
                self.cache.devices.set_claim(claim.clone());
            }
            Change::Deleted(claim) => self.cache.devices.remove_claim(claim),
        }
        if !matches!(change, Change::Updated { old, new } if old.status() == new.status()) {
            self.wake(&ClusterEvent::StorageChanged, trigger("resource.k8s.io/ResourceClaim", change), now);
        }
    }

    pub(crate) fn device_class_changed(&mut self, change: &Change<DeviceClass>, now: Duration) {
        match change {
            Change::Added(class) | Change::Updated { new: class, .. } => {
                self.cache.set_device_class(class.clone());
            }
            Change::Deleted(class) => {
                self.cache.remove_device_class(class.name());
            }
        }
        self.wake(&ClusterEvent::ClassChanged, trigger("resource.k8s.io/DeviceClass", change), now);
    }

    pub(crate) fn slice_changed(&mut self, change: &Change<ResourceSlice>, now: Duration) {
        match change {
            Change::Added(slice) | Change::Updated { new: slice, .. } => {
                self.cache.devices.set_slice(slice.clone());
            }
            Change::Deleted(slice) => {
                self.cache.devices.remove_slice(slice.name());
            }
        }
        self.wake(&ClusterEvent::StorageChanged, trigger("resource.k8s.io/ResourceSlice", change), now);
    }

    pub(crate) fn namespace_changed(&mut self, change: &Change<Namespace>) {
        match change {
            Change::Added(namespace) | Change::Updated { new: namespace, .. } => {
                self.cache.set_namespace(namespace);
            }
            Change::Deleted(namespace) => {
                self.cache.remove_namespace(namespace.name());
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
        if let Change::Updated { old, new } = change
            && old.uid() != new.uid()
        {
            // The pod was replaced under its name while the watch was interrupted.
            self.pod_changed(&Change::Deleted(old.clone()), now);
            return self.pod_changed(&Change::Added(new.clone()), now);
        }
        let pod = change.object();
        let (uid, node) = (pod.uid(), pod.spec().node_name());
        let never_runs = node.is_empty() && pod.metadata().is_deleting();
        if matches!(change, Change::Deleted(_)) || is_terminal(pod) || never_runs {
            self.queue.remove(uid);
            self.assumed.remove(uid);
            self.cancel(uid, Cancelled::PodGone);
            let was_nominated = self.cache.nominated_node(uid).is_some();
            self.cache.nominations.remove(uid);
            self.left(pod);
            let nominee = || was_nominated.then(|| Arc::new(PodInfo::new(pod.clone())));
            if let Some(was) = self.cache.remove_pod(uid).or_else(nominee) {
                self.wake(&ClusterEvent::PodRemoved(&was), Trigger::ASSIGNED_POD_DELETE, now);
            }
        } else if !node.is_empty() {
            let was_assumed = self.assumed.remove(uid);
            if was_assumed && let Some(history) = self.queue.history(uid) {
                self.confirmed.insert(uid.to_owned(), history);
            }
            self.queue.remove(uid);
            self.cache.nominations.remove(uid);
            let info = Arc::new(PodInfo::new(pod.clone()));
            let was = self.cache.set_pod(node, info.clone()).filter(|_| !was_assumed);
            self.joined(&info);
            match was.map(|was| (pod_update(&was, &info), was)) {
                Some((Some(update), was)) => {
                    self.wake(&ClusterEvent::PodRemoved(&was), update, now);
                    self.wake(&ClusterEvent::PodAssigned(&info), update, now);
                }
                None => self.wake(&ClusterEvent::PodAssigned(&info), Trigger::ASSIGNED_POD_ADD, now),
                Some((None, _)) => {}
            }
            // Its requests and its anti-affinity have kept other pods off the node that it was nominated to.
            if let Change::Updated { old, .. } = change
                && old.spec().node_name().is_empty()
                && nominated(old).is_some_and(|left| left != node)
            {
                self.wake(&ClusterEvent::PodRemoved(&info), Trigger::ASSIGNED_POD_DELETE, now);
            }
        } else if !self.assumed.contains(uid) {
            self.waiting(change, uid, now);
        } else {
            let info = Arc::new(PodInfo::new(pod.clone()));
            // PreBind nominates the chosen node, so the binding will not show which node the pod has left.
            if let Change::Updated { old, .. } = change
                && nominated(old).is_some_and(|left| Some(left) != nominated(pod))
            {
                self.wake(&ClusterEvent::PodRemoved(&info), Trigger::ASSIGNED_POD_DELETE, now);
            }
            if self.queue.history(uid).is_some() {
                // If the binding fails, the next attempt must see this version.
                self.queue.set(info, false, now);
            }
        }
    }

    fn waiting(&mut self, change: &Change<Pod>, uid: &str, now: Duration) {
        let pod = change.object();
        let info = Arc::new(PodInfo::new(pod.clone()));
        if !self.profiles.iter().any(|p| p.scheduler_name == info.scheduler_name()) {
            return;
        }
        let meaningful = match change {
            Change::Updated { old, new } => spec_changed(old, new),
            _ => true,
        };
        // Set by this scheduler before a restart, or by another component that knows where the pod will fit.
        if let Some(node) = nominated(pod) {
            self.cache.nominations.set(node, info.clone());
        }
        if let Change::Updated { old, .. } = change
            && let Some(left) = nominated(old).filter(|node| Some(*node) != nominated(pod))
        {
            if self.cache.nominated_node(uid) == Some(left) {
                self.cache.nominations.remove(uid);
            }
            self.wake(&ClusterEvent::PodRemoved(&info), Trigger::ASSIGNED_POD_DELETE, now);
        }
        self.queue.set(info.clone(), meaningful, now);
        self.joined(&info);
    }
}
