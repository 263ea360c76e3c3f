//! The Job controller: runs pods to completion and counts each exactly once.
//!
//! A pod keeps a finalizer until it is counted: its UID is added to `status.uncountedTerminatedPods`, the finalizer is
//! removed, and then the UID is replaced by a counter increment. A crash between these steps neither loses a pod nor
//! counts it twice. A pod that the controller deletes because the Job is suspended, scaled down or has succeeded loses
//! its finalizer first and is not counted. Matches upstream's pkg/controller/job.
//!
//! Unlike upstream, `status.active` counts the running pods during a back-off instead of being 0. The failure policy
//! ignores pods that the controller removed, so that suspending a Job cannot fail it. `FailureTarget` is recorded even
//! if a pod cannot be deleted, so that the failure stays recorded if the pod that caused it disappears.

mod backoff;
mod indexes;
mod manage;
mod policy;
mod track;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::View as _;
use isopod_api::view::batch::{CompletionMode, Job, JobCondition, JobSpec, JobStatus, PodReplacementPolicy};
use isopod_api::view::core::{Pod, PodPhase, RestartPolicy};
use jiff::Timestamp;

pub use backoff::Backoff;
pub use indexes::Indexes;

use crate::claim::claim;
use crate::labels;
use crate::meta::{plus_seconds, reference, until};
use crate::plan::{Event, Guard, JobAction, Observation, Plan, Resource, Target};
use crate::pods;
use policy::Verdict;

/// Finalizer of a Job's pods.
pub const TRACKING: &str = "batch.kubernetes.io/job-tracking";
/// Label and annotation with a pod's completion index.
pub const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
const FAILURE_COUNT: &str = "batch.kubernetes.io/job-index-failure-count";
const IGNORED_COUNT: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The cluster state that one Job is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// Pods that the Job controls, and the orphans that it may adopt.
    pub pods: Vec<Arc<Pod>>,
    /// Uids of pods whose finalizer was removed, which the cache may not show yet.
    pub released: HashSet<String>,
    /// The cache has caught up with this Job's earlier creations, deletions and status updates.
    pub settled: bool,
}

/// The condition of this type, if it is true.
pub fn condition<'a>(job: &'a Job, kind: &str) -> Option<&'a JobCondition> {
    let list = job.status().conditions().if_set()?;
    list.iter().find(|condition| condition.type_() == kind && condition.status() == "True")
}

/// The Job's terminal condition, if it has finished.
pub fn finished(job: &Job) -> Option<&JobCondition> {
    condition(job, "Complete").or_else(|| condition(job, "Failed"))
}

/// Whether another controller manages the Job.
pub fn is_managed_elsewhere(job: &Job) -> bool {
    let by = job.spec().managed_by();
    by.is_some_and(|by| by != "kubernetes.io/job-controller")
}

/// Whether a pod still carries the finalizer.
pub fn is_tracked(pod: &Pod) -> bool {
    pod.finalizers().contains(TRACKING)
}

/// A pod's completion index.
pub fn completion_index(pod: &Pod) -> Option<i64> {
    pod.annotations().get(COMPLETION_INDEX)?.parse().ok().filter(|index| *index >= 0)
}

fn new_condition(kind: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> JobCondition {
    JobCondition::default()
        .with(JobCondition::TYPE, kind)
        .with(JobCondition::STATUS, status)
        .with(JobCondition::REASON, reason)
        .with(JobCondition::MESSAGE, message)
        .with(JobCondition::LAST_PROBE_TIME, now)
        .with(JobCondition::LAST_TRANSITION_TIME, now)
}

/// One pass over one Job.
struct Pass {
    original: Arc<Job>,
    job: Job,
    now: Timestamp,
    /// All pods of the Job.
    pods: Vec<Arc<Pod>>,
    active: Vec<Arc<Pod>>,
    released: HashSet<String>,
    uncounted_succeeded: BTreeSet<String>,
    uncounted_failed: BTreeSet<String>,
    terminating: i64,
    ready: i64,
    succeeded: i64,
    failed: i64,
    /// The succeeded indexes in the status, and those including this pass.
    previous_indexes: Indexes,
    succeeded_indexes: Indexes,
    failed_indexes: Option<Indexes>,
    /// The last failed pod of each index, kept until its replacement is created, since it holds the failure count.
    delayed: BTreeMap<i64, Arc<Pod>>,
    /// FailureTarget or SuccessCriteriaMet.
    verdict: Option<JobCondition>,
    /// See [`View::settled`].
    settled: bool,
    events: Vec<Event>,
    requeue: Option<std::time::Duration>,
}

impl Pass {
    fn spec(&self) -> &JobSpec {
        self.job.spec()
    }
    fn completions(&self) -> i64 {
        self.spec().completions().unwrap_or(0)
    }
    fn is_indexed(&self) -> bool {
        self.spec().completion_mode() == CompletionMode::Indexed
    }
    fn is_suspended(&self) -> bool {
        self.spec().suspend() == Some(true)
    }
    fn replaces_failed_only(&self) -> bool {
        self.spec().pod_replacement_policy() == PodReplacementPolicy::Failed
            || self.spec().pod_failure_policy().is_set()
    }
    fn limit_per_index(&self) -> Option<i64> {
        self.spec().backoff_limit_per_index()
    }
    fn valid_index(&self, pod: &Pod) -> Option<i64> {
        completion_index(pod).filter(|index| *index < self.completions())
    }
    /// Whether a pod has failed, or is terminating where that counts as failed.
    fn is_failed(&self, pod: &Pod) -> bool {
        let phase = pods::phase(pod);
        phase == PodPhase::Failed
            || (!self.replaces_failed_only() && phase != PodPhase::Succeeded && pod.deleting())
    }
    fn is_failing(&self) -> bool {
        self.verdict.as_ref().is_some_and(|verdict| verdict.type_() == "FailureTarget")
    }
    fn requeue(&mut self, after: std::time::Duration) {
        self.requeue = Some(self.requeue.map_or(after, |old| old.min(after)));
    }
}

/// Reconciles one Job; `backoff` holds the failures recorded by earlier passes.
pub fn reconcile(job: &Arc<Job>, view: View, backoff: &mut Backoff, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let spec = job.spec();
    if finished(job).is_some() || is_managed_elsewhere(job) {
        return plan;
    }
    let selector = spec.selector();
    let mut claimed = claim(
        job.as_ref(),
        &view.pods,
        |pod| !labels::is_empty(selector) && labels::matches(selector, pod.labels()),
        Some(TRACKING),
    );
    if let Some(step) = claimed.step() {
        // Adopted pods are counted when the informer reports them with their finalizer.
        plan.steps.extend(view.settled.then_some(step));
        return plan;
    }
    let mut pass = Pass::new(job, claimed.owned, view.released, view.settled, now);
    pass.evaluate_outcome();
    pass.observe(backoff);
    let (action, change) = if pass.is_failing() {
        (JobAction::Reconciling, manage::PodChange::Fail(pass.active.clone()))
    } else if pass.verdict.is_some() {
        (JobAction::Reconciling, manage::PodChange::Remove(pass.active.clone()))
    } else if view.settled && !job.deleting() {
        pass.manage(backoff)
    } else {
        (JobAction::Reconciling, manage::PodChange::wait())
    };
    let sync = Observation::JobSync { indexed: pass.is_indexed(), action };
    Plan { observations: vec![sync], ..change.plan(pass) }
}

impl Pass {
    fn new(
        job: &Arc<Job>,
        owned: Vec<Arc<Pod>>,
        released: HashSet<String>,
        settled: bool,
        now: Timestamp,
    ) -> Self {
        let status = job.status();
        let uncounted = status.uncounted_terminated_pods();
        let active: Vec<_> = owned.iter().filter(|pod| pods::is_active(pod)).cloned().collect();
        let count = |test: &dyn Fn(&Arc<Pod>) -> bool| {
            i64::try_from(owned.iter().filter(|pod| test(pod)).count()).unwrap_or(i64::MAX)
        };
        let mut pass = Self {
            original: job.clone(),
            job: job.as_ref().clone(),
            now,
            terminating: count(&|pod| pods::is_terminating(pod)),
            ready: count(&|pod| pods::is_active(pod) && pods::is_ready(pod)),
            pods: owned,
            active,
            released,
            uncounted_succeeded: uncounted.succeeded().iter().map(str::to_owned).collect(),
            uncounted_failed: uncounted.failed().iter().map(str::to_owned).collect(),
            succeeded: 0,
            failed: 0,
            previous_indexes: Indexes::default(),
            succeeded_indexes: Indexes::default(),
            failed_indexes: None,
            delayed: BTreeMap::new(),
            verdict: None,
            settled,
            events: Vec::new(),
            requeue: None,
        };
        pass.count();
        pass
    }

    /// Whether a finished pod is in neither the counters nor the uncounted lists yet.
    fn is_new_end(&self, pod: &Pod, known: &BTreeSet<String>) -> bool {
        self.counts(pod)
            && is_tracked(pod)
            && !known.contains(pod.uid())
            && !self.released.contains(pod.uid())
    }

    /// Whether the end of a pod matters. In an Indexed Job, that of a pod without a valid index does not.
    fn counts(&self, pod: &Pod) -> bool {
        !self.is_indexed() || self.valid_index(pod).is_some()
    }

    fn count(&mut self) {
        let status = self.job.status();
        let size = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
        let new_succeeded = self
            .pods
            .iter()
            // A pod that was listed as failed while it terminated stays a failure, whatever its exit code.
            .filter(|pod| !self.uncounted_failed.contains(pod.uid()))
            .filter(|pod| {
                pods::phase(pod) == PodPhase::Succeeded && self.is_new_end(pod, &self.uncounted_succeeded)
            })
            .count();
        let new_failed = self
            .pods
            .iter()
            .filter(|pod| self.is_failed(pod) && self.is_new_end(pod, &self.uncounted_failed))
            .filter(|pod| policy::failure(&self.job, pod) != Verdict::Ignore)
            .count();
        self.succeeded = status.succeeded() + size(new_succeeded) + size(self.uncounted_succeeded.len());
        self.failed = status.failed() + size(new_failed) + size(self.uncounted_failed.len());
        if !self.is_indexed() {
            return;
        }
        self.previous_indexes = Indexes::parse(status.completed_indexes(), self.completions());
        let old = Indexes::parse(status.failed_indexes().unwrap_or_default(), self.completions());
        let fresh: Vec<i64> = self
            .pods
            .iter()
            .filter(|pod| pods::phase(pod) == PodPhase::Succeeded && is_tracked(pod))
            .filter(|pod| !self.uncounted_failed.contains(pod.uid()))
            .filter_map(|pod| self.valid_index(pod))
            // The API server refuses a status in which an index has both failed and completed.
            .filter(|index| !old.has(*index))
            .collect();
        self.succeeded_indexes = self.previous_indexes.with(fresh);
        self.succeeded = self.succeeded_indexes.total();
        if let Some(limit) = self.limit_per_index() {
            let fresh: Vec<i64> = self
                .pods
                .iter()
                .filter(|pod| is_tracked(pod) && self.is_failed(pod))
                .filter(|pod| self.ends_its_index(pod, limit))
                .filter_map(|pod| self.valid_index(pod))
                .filter(|index| !self.succeeded_indexes.has(*index))
                .collect();
            let failed = old.with(fresh);
            self.delayed = self.last_failures(&failed);
            self.failed_indexes = Some(failed);
        }
    }

    fn ends_its_index(&self, pod: &Pod, limit: i64) -> bool {
        match policy::failure(&self.job, pod) {
            Verdict::FailIndex => true,
            Verdict::Ignore => false,
            _ => manage::failure_count(pod) >= limit,
        }
    }

    fn last_failures(&self, failed: &Indexes) -> BTreeMap<i64, Arc<Pod>> {
        let mut last: BTreeMap<i64, Arc<Pod>> = BTreeMap::new();
        let attempt =
            |pod: &Pod| (manage::failure_count(pod) + manage::ignored_count(pod), backoff::ended_at(pod));
        let running: BTreeSet<i64> = self.active.iter().filter_map(|pod| self.valid_index(pod)).collect();
        let held = |pod: &Pod| self.is_failed(pod) && is_tracked(pod) && !self.released.contains(pod.uid());
        for pod in self.pods.iter().filter(|pod| held(pod)) {
            let Some(index) = self.valid_index(pod) else { continue };
            if last.get(&index).is_none_or(|other| attempt(other) <= attempt(pod)) {
                last.insert(index, pod.clone());
            }
        }
        last.retain(|index, _| {
            !failed.has(*index) && !self.succeeded_indexes.has(*index) && !running.contains(index)
        });
        last
    }

    /// Whether the Job has failed or succeeded as a whole.
    fn evaluate_outcome(&mut self) {
        if !self.job.status().start_time().is_set() && !self.is_suspended() {
            self.job.status_mut().set(JobStatus::START_TIME, self.now);
        }
        self.verdict = self.find_verdict();
        if self.verdict.is_none() && !self.is_suspended() {
            let start = self.job.status().start_time().get();
            if let (Some(deadline), Some(start)) = (self.spec().active_deadline_seconds(), start) {
                let end = plus_seconds(start, deadline);
                self.requeue(until(end, self.now));
            }
        }
    }

    fn find_verdict(&self) -> Option<JobCondition> {
        for kind in ["FailureTarget", "SuccessCriteriaMet"] {
            if let Some(condition) = condition(&self.job, kind) {
                return Some(condition.clone());
            }
        }
        let now = self.now;
        let failure =
            |reason, message: &str| Some(new_condition("FailureTarget", "True", reason, message, now));
        let fatal = self.pods.iter().filter(|pod| is_tracked(pod) && self.is_failed(pod)).find_map(|pod| {
            match policy::failure(&self.job, pod) {
                Verdict::FailJob(message) => Some(message),
                _ => None,
            }
        });
        if let Some(message) = fatal {
            return failure("PodFailurePolicy", &message);
        }
        if self.failed > self.spec().backoff_limit().unwrap_or(6) || self.restarted_too_often() {
            return failure("BackoffLimitExceeded", "Job has reached the specified backoff limit");
        }
        if self.past_deadline() {
            return failure("DeadlineExceeded", "Job was active longer than specified deadline");
        }
        if let Some(indexes) = &self.failed_indexes {
            let failed = indexes.total();
            if self.spec().max_failed_indexes().is_some_and(|max| failed > max) {
                let text = "Job has exceeded the specified maximal number of failed indexes";
                return failure("MaxFailedIndexesExceeded", text);
            }
            if failed > 0 && failed + self.succeeded >= self.completions() {
                return failure("FailedIndexes", "Job has failed indexes");
            }
        }
        if self.is_indexed()
            && let Some(rule) = policy::success(&self.job, self.completions(), &self.succeeded_indexes)
        {
            let text = format!("Matched rules at index {rule}");
            return Some(new_condition("SuccessCriteriaMet", "True", "SuccessPolicy", &text, now));
        }
        None
    }

    fn past_deadline(&self) -> bool {
        let start = self.job.status().start_time().get();
        let (Some(deadline), Some(start)) = (self.spec().active_deadline_seconds(), start) else {
            return false;
        };
        !self.is_suspended() && plus_seconds(start, deadline) <= self.now
    }

    /// With restartPolicy OnFailure the kubelet restarts containers in place; those count against the limit.
    fn restarted_too_often(&self) -> bool {
        if self.spec().template().spec().restart_policy() != RestartPolicy::OnFailure {
            return false;
        }
        let restarts: i64 = self
            .pods
            .iter()
            .filter(|pod| matches!(pods::phase(pod).get(), Some(PodPhase::Running | PodPhase::Pending)))
            .map(|pod| pod.status())
            .flat_map(|status| {
                let init = status.init_container_statuses().iter();
                init.chain(status.container_statuses().iter())
            })
            .map(|container| container.restart_count())
            .sum();
        match self.spec().backoff_limit().unwrap_or(6) {
            0 => restarts > 0,
            limit => restarts >= limit,
        }
    }

    /// After pods were created or deleted, checks for completion, suspension and resumption, and updates the status.
    fn conclude(mut self, created: i64, removed: i64) -> Plan {
        let size = i64::try_from(self.active.len()).unwrap_or(i64::MAX);
        let active = size + created - removed;
        if self.settled && self.verdict.is_none() {
            let complete = match self.spec().completions() {
                None => self.succeeded > 0 && active == 0,
                Some(completions) => self.succeeded >= completions && active == 0,
            };
            if complete {
                let text = "Reached expected number of succeeded pods";
                let met = new_condition("SuccessCriteriaMet", "True", "CompletionsReached", text, self.now);
                self.verdict = Some(met);
            } else if !self.original.deleting() {
                self.suspend_or_resume();
            }
        }
        self.track(active, removed)
    }

    fn suspend_or_resume(&mut self) {
        let about = reference(self.original.as_ref());
        let now = self.now;
        let suspended = self.is_suspended();
        let job_status = self.job.status_mut();
        let old = job_status.conditions_mut().iter_mut().find(|condition| condition.type_() == "Suspended");
        let (status, reason, message) = if suspended {
            ("True", "JobSuspended", "Job suspended")
        } else {
            ("False", "JobResumed", "Job resumed")
        };
        match old {
            Some(old) if old.status() == status => return,
            Some(old) => *old = new_condition("Suspended", status, reason, message, now),
            None if !suspended => return,
            None => {
                job_status
                    .push(JobStatus::CONDITIONS, new_condition("Suspended", status, reason, message, now));
            }
        }
        let event = if suspended { "Suspended" } else { "Resumed" };
        self.events.push(Event::normal(about, event, message));
        if !suspended || Gate::MutableSchedulingDirectivesForSuspendedJobs.is_on() {
            self.job.status_mut().set(JobStatus::START_TIME, (!suspended).then_some(now));
        }
        if let Some(deadline) = self.spec().active_deadline_seconds().filter(|_| !suspended) {
            self.requeue(until(plus_seconds(now, deadline), now));
        }
    }
}

/// Removes the finalizer of a pod that no Job will count: its Job is gone or has finished, or another built-in
/// workload has adopted it. `job` is what the cache has under the name of the pod's controller.
pub fn release_orphan(pod: &Pod, job: Option<&Job>) -> Plan {
    let mut plan = Plan::nothing();
    if !is_tracked(pod) {
        return plan;
    }
    let release = || track::remove_finalizer_if_unchanged(pod);
    match (pod.controller(), job.filter(|job| pod.controlled_by(job.uid()))) {
        (None, _) => plan.push(release()),
        (Some(_), Some(job)) if finished(job).is_some() && !is_managed_elsewhere(job) => plan.push(release()),
        (Some(owner), None) if owner.kind() == "Job" && owner.api_version() == "batch/v1" => {
            // The cache may have a pod before its Job.
            let target =
                Target { resource: Resource::of::<Job>(), name: owner.name().to_owned(), ..Target::of(pod) };
            plan.push(release().guarded(Guard { target, uid: owner.uid().to_owned(), gone: true }));
        }
        // Any other controller may be a fork of this one that uses the same finalizer.
        (Some(owner), None) if matches!(owner.api_version(), "v1" | "apps/v1") => plan.push(release()),
        _ => {}
    }
    plan
}

#[cfg(test)]
mod tests;
