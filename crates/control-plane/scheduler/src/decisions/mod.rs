//! The scheduling cycle: takes the next pod, decides, and keeps track of it until the decision has been carried out.
//!
//! Unlike upstream, a missing or terminating ResourceClaim causes a `FailedScheduling` event, which says why the pod
//! waits, and the message of a PreFilter rejection ends with the usual text about preemption.
//!
//! Pods are also retried sooner than upstream. One whose preemption fails at an extender is retried after its back-off,
//! since no cluster event would wake it. So is one whose `PodScheduled` condition cannot be written, which upstream can
//! leave missing for five minutes. When a pod is bound to another node than its nominated one, the pods that it was
//! blocking are retried at once, since they may now fit.

use crate::binding_conditions::has_failed;
use crate::state::{Cancelled, Decision, State};
use crate::{metrics, plugin_metrics};
use isopod_api::release::changes;
use isopod_scheduler_core::arrivals::Trigger;
use isopod_scheduler_core::framework::{ClusterEvent, Profile, Rejection};
use isopod_scheduler_core::preemption::{Preemption, PreemptionFailure, preempt, preemptions};
use isopod_scheduler_core::schedule::{FitError, offers_preferring, unfit_with};
use isopod_scheduler_core::{Outcome, PodInfo, schedule};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The plugins whose queueing hints wake the pod. In a cluster without nodes no plugin rejects it, so every plugin that
/// waits for nodes is listed. None is listed if the pod is simply retried after its backoff.
fn rejecting_plugins(unfit: &FitError) -> Vec<&'static str> {
    if unfit.transient {
        return Vec::new();
    }
    if unfit.plugins.is_empty() { vec!["NodeName", "NodeUnschedulable"] } else { unfit.plugins.clone() }
}

impl State {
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

    /// The profile of a pod that was popped from the queue.
    pub(crate) fn profile_of(&self, pod: &PodInfo) -> &Profile {
        &self.profiles[self.profile(pod).expect("a pod of ours")]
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
        cache.devices.find_failed(pod, |claim| has_failed(claim, profiles[profile].device_timeout));
        match schedule(&profiles[profile], cache, pod, next_start, random) {
            Outcome::Bind { node } => self.settle(pod, node),
            Outcome::Unschedulable(unfit) if unfit.aborted => self.failed(pod, unfit.message, now),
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

    /// The feasible nodes and their scores, for extenders. Only the `preferred` node, if the pod fits there.
    pub(crate) fn offers(
        &mut self,
        pod: &PodInfo,
        preferred: Option<&str>,
    ) -> Result<Vec<(String, i64)>, FitError> {
        let profile = self.profile(pod).expect("a pod of ours");
        let State { cache, profiles, next_start, .. } = self;
        cache.devices.find_failed(pod, |claim| has_failed(claim, profiles[profile].device_timeout));
        let preferred = preferred.and_then(|name| cache.place(name));
        let offers = offers_preferring(&profiles[profile], cache, pod, next_start, preferred)?;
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
        cache.storage.promise(pod, &node, &volumes);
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
        if self.profile_of(pod).preemption.is_some() {
            metrics::PREEMPTIONS.inc();
        }
        let is_held = found.is_ok();
        if is_held {
            // Another attempt before the evictions are done could choose a second set of victims.
            self.preempting.insert(pod.uid.clone(), rejecting_plugins(&unfit));
        } else {
            self.queue.refused(&pod.uid, rejecting_plugins(&unfit), now);
        }
        let deallocation = self.deallocation(pod);
        let cache = &mut self.cache;
        let (mut victims, mut outranked) = (Vec::new(), Vec::new());
        let nominated = match found {
            Ok(preemption) => {
                let lower = |other: &&Arc<PodInfo>| other.priority < pod.priority;
                outranked = cache.nominated(&preemption.node).filter(lower).cloned().collect();
                outranked.iter().for_each(|other| cache.nominations.remove(&other.uid));
                cache.nominations.set(&preemption.node, pod.clone());
                victims = preemption.victims;
                if changes::scheduler::REPORTS_PREEMPTION.is_on() {
                    unfit.message = format!(
                        "{} preemption: found a potential placement for pod on node {}, preempting {} victims",
                        unfit.message,
                        preemption.node,
                        victims.len()
                    );
                }
                Some(preemption.node)
            }
            Err(no_room) => {
                let texts: Vec<&str> = [deallocation, no_room.text.as_str()]
                    .into_iter()
                    .filter(|text| !text.is_empty())
                    .collect();
                if !texts.is_empty() && cache.known() > 0 {
                    unfit.message = format!("{} {}", unfit.message, texts.join(", "));
                }
                let reserved = !no_room.keeps_nomination && cache.nominated_node(&pod.uid).is_some();
                if reserved {
                    cache.nominations.remove(&pod.uid);
                }
                reserved.then(String::new)
            }
        };
        Decision::Wait { message: unfit.message, nominated, victims, outranked, is_held }
    }

    /// What the PostFilter step of DynamicResources reports for an unschedulable pod.
    fn deallocation(&self, pod: &PodInfo) -> &'static str {
        let devices = &self.cache.devices;
        let no_effect = |text: &'static str| {
            if changes::scheduler::REPORTS_ONLY_ACTUAL_DEALLOCATION.is_on() { "" } else { text }
        };
        if !self.profile_of(pod).deallocates {
            ""
        } else if !devices.concerns(pod) {
            no_effect("no new claims to deallocate")
        } else if devices.special(&pod.uid).is_some() {
            "deletion of ResourceClaim completed"
        } else if devices.idle(pod, self.cache.nodes()).is_some() {
            "deallocation of ResourceClaim completed"
        } else {
            no_effect("still not schedulable")
        }
    }

    /// Requeues a pod whose evictions have returned, if it had any. After a failure no event would wake it.
    pub(crate) fn evicted_for(&mut self, uid: &str, succeeded: bool, now: Duration) {
        if let Some(plugins) = self.preempting.remove(uid) {
            self.queue.preempted(uid, if succeeded { plugins } else { Vec::new() }, now);
        }
    }

    /// Requeues a pod whose condition could not be written, so that its next attempt writes it.
    pub(crate) fn unreported(&mut self, uid: &str, now: Duration) {
        self.queue.unreported(uid, now);
    }

    /// Starts a pod's PreBind step, during which it can be [cancelled](State::cancel).
    pub(crate) fn begin_pre_bind(&mut self, uid: &str) {
        let cancelled = (!self.assumed.contains(uid)).then_some(Cancelled::PodGone);
        self.pre_binding.insert(uid.to_owned(), cancelled);
    }

    /// Fails if the pod's PreBind step was cancelled.
    pub(crate) fn check_pre_bind(&self, uid: &str) -> Result<(), Cancelled> {
        self.pre_binding.get(uid).copied().flatten().map_or(Ok(()), Err)
    }

    /// Requeues a pod after an error, which also ends its nomination.
    pub(crate) fn failed(&mut self, pod: &PodInfo, message: String, now: Duration) -> Decision {
        self.cache.nominations.remove(&pod.uid);
        self.queue.refused(&pod.uid, Vec::new(), now);
        Decision::Failed { message }
    }

    pub(crate) fn assume(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.assumed.insert(pod.uid.clone());
        self.cache.nominations.remove(&pod.uid);
        self.cache.set_pod(node, pod);
    }

    /// Records a successful binding. Returns the pod's attempts and enqueue time, unless it was deleted.
    pub(crate) fn bound(&mut self, uid: &str) -> Option<(u32, Duration)> {
        let history = self.confirmed.remove(uid).or_else(|| self.queue.history(uid));
        self.queue.remove(uid);
        history
    }

    /// The number of assumed pods.
    pub(crate) fn assumed(&self) -> usize {
        self.assumed.len()
    }

    /// The binding failed: the pod is taken off the node and tried again later, if it still exists.
    pub(crate) fn unassume(&mut self, uid: &str, now: Duration) {
        if let Some(pod) = self.forget_assumed(uid) {
            self.queue.refused(uid, Vec::new(), now);
            self.wake(&ClusterEvent::PodRemoved(&pod), Trigger::ASSIGNED_POD_DELETE, now);
        }
        // The volumes and devices that were reserved for it are free, although no object has changed.
        self.wake(&ClusterEvent::StorageChanged, Trigger::ASSIGNED_POD_DELETE, now);
    }

    /// Removes an assumed pod from its node, and releases its volumes and devices.
    pub(crate) fn forget_assumed(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        // Also for a pod that was deleted meanwhile, which is no longer assumed.
        self.cache.storage.break_promises(uid);
        self.cache.devices.break_promises(uid);
        self.confirmed.remove(uid);
        if !self.assumed.remove(uid) {
            return None;
        }
        self.cache.remove_pod(uid)
    }
}

#[cfg(test)]
mod tests;
