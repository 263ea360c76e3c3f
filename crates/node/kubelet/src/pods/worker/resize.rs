//! In-place resize: accepts a changed spec when the node has room, then applies it to the running containers.
//!
//! `Worker::pod` always has the allocated resources; only this module sees the desired ones. After a kubelet restart
//! the allocation is restored from the pod status.
//!
//! Unlike upstream, a resize of a terminating pod is ignored, without a `PodResizePending` condition: the pod keeps its
//! allocated resources until it ends.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::release::Gate;
use isopod_api::release::changes::kubelet::RESIZE_PROGRESS_EVENTS;
use isopod_api::view::core::{Container, ContainerStatus, Pod, PodStatus, ResourceRequirements};
use isopod_api::view::{QuantityString, StringMap, View};
use isopod_kubelet_core::resize::{self, Allocation, Verdict};
use isopod_kubelet_core::resize_queue::{self, Entry};
use isopod_kubelet_core::resources::inherited;
use isopod_kubelet_core::{Op, Plan, cgroup, conditions, spec};
use jiff::{SignedDuration, Timestamp};

use super::Worker;
use crate::container_config;
use crate::pods::{PodShared, steps};

/// The delay before a deferred or failed resize is retried.
const RETRY: SignedDuration = SignedDuration::from_secs(5);
const PENDING: &str = "PodResizePending";
const IN_PROGRESS: &str = "PodResizeInProgress";

/// The resize state of a pod.
#[derive(Debug, Default)]
pub(super) struct Resources {
    /// The allocated resources.
    allocated: Allocation,
    /// The actuated resources of each container instance, by ID.
    applied: BTreeMap<String, ResourceRequirements>,
    /// The pod-level resources that are applied to the pod's cgroup.
    applied_to_pod: Option<ResourceRequirements>,
    /// What the next instance of each container is started with, by name.
    launching: BTreeMap<String, ResourceRequirements>,
    /// The last requested resources that were not allocated, and why.
    judged: Option<(Allocation, Verdict)>,
    /// Why the last container resize failed.
    error: Option<String>,
    /// The pod's cgroup limits may exceed the allocation, because a container is being restarted with new limits.
    widened: bool,
    /// A resize was allocated, and its completion is not reported yet.
    under_way: bool,
    pub(super) retry_at: Option<Timestamp>,
}

impl Worker {
    /// Restores the resources of containers from the pod status after a kubelet restart.
    pub(super) fn take_resources_over(&mut self, before: &PodStatus) {
        self.resources.allocated = resize::wanted(&self.pod);
        self.resources.applied_to_pod.clone_from(&self.resources.allocated.pod);
        if self.shared.is_static {
            return;
        }
        let is_under_way =
            before.conditions().iter().any(|c| c.type_() == IN_PROGRESS && c.status() == "True");
        self.resources.under_way = is_under_way;
        if !self.observed.sandboxes.is_empty() {
            self.resources.allocated.pod = resize::recalled(&self.pod, before);
        }
        let level = self.resources.allocated.pod.clone();
        self.resources.applied_to_pod.clone_from(&level);
        for s in before.container_statuses().iter().chain(before.init_container_statuses()) {
            // A container without requests has none allocated, but may run with its pod's limits.
            let counts = s.allocated_resources().is_set() || level.is_some();
            let Some(has) = s.resources().if_set().filter(|_| counts) else { continue };
            let Some((_, id)) = s.container_id().split_once("://") else { continue };
            let allocated = has.clone().with(ResourceRequirements::REQUESTS, s.allocated_resources());
            self.resources.allocated.containers.insert(s.name().to_owned(), allocated);
            if self.observed.by_id(id).is_some_and(|o| o.running()) {
                self.resources
                    .applied
                    .insert(id.to_owned(), inherited(level.as_ref().unwrap_or_default(), has));
            }
        }
    }

    /// Decides whether the spec's resources are allocated, and sets the worker's pod to the allocated resources.
    pub(super) fn settle_resources(&mut self) {
        let wanted = resize::wanted(&self.pod);
        let over = self.memory.ending.is_some() || self.pod.metadata().is_deleting();
        let is_resized = resize::differs(&wanted, &self.resources.allocated);
        if !is_resized {
            // This includes other spellings of the same quantities, and resources that cannot be resized in place.
            self.resources.allocated = wanted;
            self.resources.judged = None;
        } else if over {
            // A pod that is ending keeps its allocation, and the resize gets no verdict.
            self.resources.retry_at = None;
        } else {
            self.evaluate_resize(wanted);
        }
        if self.resources.judged.is_some() || (over && is_resized) {
            self.pod = Arc::new(resize::with(&self.pod, &self.resources.allocated));
        }
        let deferred = !over && matches!(self.resources.judged, Some((_, Verdict::Deferred(_))));
        let mut view = self.shared.view.write();
        view.allocated = Some(self.pod.clone());
        view.deferred_since = deferred.then(|| view.deferred_since.unwrap_or_else(|| self.kubelet.now()));
    }

    /// Whether the resize fits beside the other pods, and after the deferred resizes that rank higher.
    fn find_room(&self, allocated: &Pod, now: Timestamp) -> Verdict {
        let since = |p: &PodShared| p.view.read().deferred_since;
        let holders = self.kubelet.pods.holders(&self.shared.uid);
        let others: Vec<_> = holders.iter().map(|p| (p.allocated(), p.pod(), since(p))).collect();
        let mut entries = Vec::new();
        for (allocated, desired, since) in &others {
            entries.push(Entry { allocated, pending: since.map(|since| (&**desired, since)) });
        }
        resize_queue::judge(
            allocated,
            &self.pod,
            since(&self.shared).unwrap_or(now),
            &self.kubelet.node(),
            &entries,
        )
    }

    fn evaluate_resize(&mut self, wanted: Allocation) {
        let now = self.kubelet.now();
        let due = self.resources.retry_at.is_none_or(|at| at <= now);
        match &self.resources.judged {
            Some((known, Verdict::Infeasible(_))) if *known == wanted => return,
            Some((known, _)) if *known == wanted && !due => return,
            _ => {}
        }
        let allocated = resize::with(&self.pod, &self.resources.allocated);
        let has_swap =
            |pod: &Pod, c: &Container| container_config::swap_bytes(&self.kubelet.containers, pod, c) > 0;
        let verdict = if self.shared.is_static {
            Verdict::Infeasible("In-place resize of static-pods is not supported".into())
        } else if let Some(why) = self.kubelet.placement.refuses_resize(&allocated, &self.pod) {
            Verdict::Infeasible(why)
        } else if resize::changes_swap(&allocated, &self.pod, has_swap) {
            Verdict::Infeasible("In-place resize of containers with swap is not supported.".into())
        } else {
            let _one_at_a_time = self.kubelet.pods.admission.lock();
            let verdict = self.find_room(&allocated, now);
            if verdict == Verdict::Fits {
                self.resources.allocated.clone_from(&wanted);
                // Before the next pod is admitted.
                self.shared.view.write().allocated = Some(self.pod.clone());
            }
            verdict
        };
        let news = !matches!(&self.resources.judged, Some((known, v)) if *known == wanted && *v == verdict);
        if let (Some((reason, message)), true) = (verdict.pending(), news) {
            self.report_progress(true, &format!("Resize{reason}"), reason, message);
        }
        self.resources.error = None;
        self.resources.retry_at = None;
        self.resources.judged = match verdict {
            Verdict::Fits => {
                self.resources.under_way = true;
                // Downward API volumes expose the allocated resources.
                self.refresh = true;
                self.kubelet.cgroups.weigh(&self.kubelet.pods.active(""));
                self.report_progress(false, "ResizeStarted", "started", "");
                None
            }
            verdict => {
                if matches!(verdict, Verdict::Deferred(_)) {
                    self.resources.retry_at = now.checked_add(RETRY).ok();
                }
                Some((wanted, verdict))
            }
        };
    }

    /// Records an event about a resize that has not completed.
    fn report_progress(&self, warning: bool, reason: &str, state: &str, error: &str) {
        if RESIZE_PROGRESS_EVENTS.is_on() {
            let text = format!("Pod resize {state}: {}", resize::summary(&self.pod, error));
            self.kubelet.event(&self.pod, None, warning, reason, text);
        }
    }

    /// Records the allocated resources with which a container is being started.
    pub(super) fn launching(&mut self, name: &str) {
        if let Some(allocation) = self.resources.allocated.of(name) {
            self.resources.launching.insert(name.to_owned(), allocation);
        }
    }

    /// Running containers whose actuated resources differ from the allocated ones, with the former.
    fn outdated(&self) -> Vec<(String, String, ResourceRequirements)> {
        let mut out = Vec::new();
        for name in self.resources.allocated.containers.keys() {
            let Some(o) = self.observed.latest(name).filter(|o| o.running()) else { continue };
            let allocation = self.resources.allocated.of(name).unwrap_or_default();
            match self.resources.applied.get(&o.id) {
                Some(has) if resize::differ(has, &allocation) => {
                    out.push((name.clone(), o.id.clone(), has.clone()))
                }
                _ => {}
            }
        }
        out
    }

    /// Whether the pod's cgroup differs from the allocated pod-level resources.
    fn pod_is_outdated(&self) -> bool {
        let of = |level: &Option<ResourceRequirements>| level.clone().unwrap_or_default();
        resize::differ(&of(&self.resources.applied_to_pod), &of(&self.resources.allocated.pod))
    }

    /// Applies the allocated resources to the running containers.
    pub(super) fn apply_resources(&mut self, plan: &Plan, now: Timestamp) {
        self.resources.applied.retain(|id, _| self.observed.by_id(id).is_some());
        self.memory.resize_restarts.retain(|id| self.observed.by_id(id).is_some_and(|o| o.running()));
        for name in self.resources.allocated.containers.keys() {
            let Some(o) = self.observed.latest(name).filter(|o| o.running()) else { continue };
            let r = &self.resources;
            if !r.applied.contains_key(&o.id) {
                let with =
                    r.launching.get(name).cloned().or_else(|| r.allocated.of(name)).unwrap_or_default();
                self.resources.applied.insert(o.id.clone(), with);
            }
        }
        let waits = self.resources.error.is_some() && self.resources.retry_at.is_some_and(|at| at > now);
        if plan.progress.is_over() || waits {
            return;
        }
        if self.resources.judged.is_none() {
            self.resources.retry_at = None;
        }
        self.narrow(now);
        for (name, id, from) in self.outdated() {
            let Some((_, container)) = spec::find(&self.pod, &name) else { continue };
            let to = self.resources.allocated.of(&name).unwrap_or_default();
            if resize::restarts(container, &from, &to) {
                if self.memory.resize_restarts.insert(id) {
                    self.widen();
                    self.shared.wake.notify_one();
                }
                continue;
            }
            let op = Op::Resize(id.clone());
            if self.aborts.contains_key(&op) {
                continue;
            }
            let pod_from = self.pod_limits_with([(name, from.clone())].into_iter());
            let change = steps::Resize { id, container: container.clone(), from, to, pod_from };
            self.spawn(op, steps::resize(self.kubelet.clone(), self.pod.clone(), change));
        }
    }

    /// The pod's cgroup limits, computed with the previous resources of the pod and of some containers.
    fn pod_limits_with(&self, had: impl Iterator<Item = (String, ResourceRequirements)>) -> cgroup::Limits {
        let mut before = self.resources.allocated.clone();
        before.pod.clone_from(&self.resources.applied_to_pod);
        before.containers.extend(had);
        cgroup::pod_limits(&resize::with(&self.pod, &before))
    }

    /// Raises the pod's cgroup limits to cover the containers both before and after their restart.
    fn widen(&mut self) {
        let before = self.pod_limits_with(self.outdated().into_iter().map(|(name, _, has)| (name, has)));
        let widest = before.widest(cgroup::pod_limits(&self.pod));
        if let Err(error) = self.kubelet.resize_cgroup(&self.pod, &widest) {
            tracing::warn!(pod = crate::pods::name_of(&self.pod), %error, "failed to update pod cgroup limits");
        }
        self.resources.widened = true;
    }

    /// Sets the pod's final cgroup limits once all containers have their allocated resources.
    fn narrow(&mut self, now: Timestamp) {
        let changed = self.pod_is_outdated();
        // A sandbox that is being created may still get the previous cgroup limits.
        let early = self.memory.busy(&Op::CreateSandbox) || !self.outdated().is_empty();
        if early || !(self.resources.widened || changed) {
            return;
        }
        match self.kubelet.resize_cgroup(&self.pod, &cgroup::pod_limits(&self.pod)) {
            Ok(()) => {
                self.resources.widened = false;
                if changed {
                    self.resources.applied_to_pod.clone_from(&self.resources.allocated.pod);
                    self.resources.error = None;
                    // Wake the worker to report it in the status.
                    self.shared.wake.notify_one();
                }
            }
            Err(error) if changed => self.failed(error.to_string(), now),
            // This fails while the kernel keeps an exited container's cgroup; the next event retries.
            Err(error) => {
                tracing::debug!(pod = crate::pods::name_of(&self.pod), %error, "failed to update pod cgroup limits")
            }
        }
    }

    fn failed(&mut self, error: String, now: Timestamp) {
        if self.resources.error.as_ref() != Some(&error) {
            self.report_progress(true, "ResizeError", "error", &error);
        }
        self.resources.error = Some(error);
        self.resources.retry_at = now.checked_add(RETRY).ok();
    }

    /// Records the result of a container resize.
    pub(super) fn resized(
        &mut self,
        id: String,
        resources: ResourceRequirements,
        result: Result<(), steps::ResizeError>,
        now: Timestamp,
    ) {
        match result {
            Ok(()) => {
                self.resources.applied.insert(id, resources);
                self.resources.error = None;
            }
            Err(error) => self.failed(error.to_string(), now),
        }
    }

    /// Adds the actuated resources and the resize conditions to the status.
    pub(super) fn show_resources(&mut self, status: &mut PodStatus, now: Timestamp) {
        let correct = |s: &mut ContainerStatus| {
            let id = s.container_id().split_once("://").map(|(_, id)| id);
            let Some(has) = id.and_then(|id| self.resources.applied.get(id)) else { return };
            let Some(shown) = s.field_mut(ContainerStatus::RESOURCES) else { return };
            // Limits inherited from the pod are shown at the pod level.
            let limits: StringMap<QuantityString> =
                has.limits().iter().filter(|(name, _)| shown.limits().contains_key(name)).collect();
            *shown = has.clone().with_or_omit(ResourceRequirements::LIMITS, limits);
        };
        status.container_statuses_mut().iter_mut().for_each(correct);
        status.init_container_statuses_mut().iter_mut().for_each(correct);
        if Gate::InPlacePodLevelResourcesVerticalScaling.is_on() {
            self.show_pod_resources(status);
        }
        let mut list = status.conditions().to_vec();
        match self.resources.judged.as_ref().and_then(|(_, verdict)| verdict.pending()) {
            Some((reason, message)) => conditions::set(&mut list, &self.pod, PENDING, reason, message, now),
            None => list.retain(|c| c.type_() != PENDING),
        }
        if self.outdated().is_empty() && !self.pod_is_outdated() {
            list.retain(|c| c.type_() != IN_PROGRESS);
            if std::mem::take(&mut self.resources.under_way) {
                let text = format!("Pod resize completed: {}", resize::summary(&self.pod, ""));
                self.kubelet.event(&self.pod, None, false, "ResizeCompleted", text);
                if let Some(sandbox) = self.observed.active_sandbox() {
                    isopod_files::blocking::spawn(steps::resize_sandbox(
                        self.kubelet.clone(),
                        self.pod.clone(),
                        sandbox.id.clone(),
                    ));
                }
            }
        } else {
            let (reason, message) = self.resources.error.as_deref().map_or(("", ""), |e| ("Error", e));
            conditions::set(&mut list, &self.pod, IN_PROGRESS, reason, message, now);
        }
        status.set(PodStatus::CONDITIONS, list);
    }

    fn show_pod_resources(&self, status: &mut PodStatus) {
        let allocated = resize::for_status(&self.pod);
        status.set(PodStatus::ALLOCATED_RESOURCES, allocated.requests());
        let mut has = self.resources.allocated.clone();
        has.pod.clone_from(&self.resources.applied_to_pod);
        has.containers.extend(self.outdated().into_iter().map(|(name, _, has)| (name, has)));
        // They differ only during a resize, and otherwise the pod need not be copied.
        let has = if has == resize::wanted(&self.pod) {
            allocated
        } else {
            resize::for_status(&resize::with(&self.pod, &has))
        };
        status.set_or_omit(PodStatus::RESOURCES, has);
    }
}
