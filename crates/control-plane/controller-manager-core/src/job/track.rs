//! Counts terminated pods: update the status, remove finalizers, update the status again.

use std::collections::BTreeSet;
use std::sync::Arc;

use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::batch::{Job, JobCondition, JobStatus, UncountedTerminatedPods};
use isopod_api::view::core::{Pod, PodPhase};
use isopod_api::view::meta::ObjectMeta;

use super::policy::{self, Verdict};
use super::{Pass, TRACKING, is_tracked, new_condition};
use crate::meta::reference;
use crate::plan::{Action, Event, Observation, Outcome, PatchKind, Plan, Step, Target, Tolerate};
use crate::pods;

/// The most finished pods added to the status in one pass, so that it stays small.
const UNCOUNTED_MAX: usize = 500;

/// The patch that removes the tracking finalizer.
pub(super) fn remove_finalizer(pod: &Pod) -> Action {
    finalizer_patch(pod, None)
}

/// The same for a pod that a Job may have adopted since, and would then never count. A conflict needs no retry, since
/// the change that caused it queues the pod again.
pub(super) fn remove_finalizer_if_unchanged(pod: &Pod) -> Action {
    finalizer_patch(pod, Some(pod.metadata().resource_version()))
}

fn finalizer_patch(pod: &Pod, version: Option<&str>) -> Action {
    let mut body = json!({
        "metadata": { "uid": pod.uid(), "$deleteFromPrimitiveList/finalizers": [TRACKING] },
    });
    ObjectMeta::of_mut(&mut body["metadata"]).set(ObjectMeta::RESOURCE_VERSION, version);
    Action::patch(Target::of(pod), PatchKind::Strategic, body).tolerating(Tolerate {
        not_found: true,
        invalid: true,
        conflict: version.is_some(),
        ..Tolerate::default()
    })
}

/// Moves the UIDs of pods without the finalizer from the uncounted lists into the counters.
fn settle(status: &mut JobStatus, remembered: &BTreeSet<String>) {
    let counters = [
        (UncountedTerminatedPods::SUCCEEDED, JobStatus::SUCCEEDED),
        (UncountedTerminatedPods::FAILED, JobStatus::FAILED),
    ];
    for (list, counter) in counters {
        let lists = status.uncounted_terminated_pods_mut();
        let (kept, moved): (Vec<_>, Vec<_>) =
            lists.field(list).to_strings().into_iter().partition(|uid| remembered.contains(uid));
        lists.set_or_omit(list, kept);
        if !moved.is_empty() {
            let count = status.field(counter).get().unwrap_or(0) + i64::try_from(moved.len()).unwrap_or(0);
            status.set(counter, count);
        }
    }
}

/// How the counters increased from one status to the next, if they did.
fn pods_finished(indexed: bool, before: &Job, after: &Job) -> Option<Observation> {
    let increase = |counter: fn(&JobStatus) -> i64| {
        let count = |job: &Job| counter(job.status());
        // Scaling an Indexed Job down can lower its counter.
        u32::try_from(count(after).saturating_sub(count(before))).unwrap_or(0)
    };
    let (succeeded, failed) = (increase(JobStatus::succeeded), increase(JobStatus::failed));
    (succeeded > 0 || failed > 0).then_some(Observation::JobPodsFinished { indexed, succeeded, failed })
}

impl Pass {
    /// Records finished pods in the status, and then removes their finalizers.
    pub(super) fn track(mut self, active: i64, removed: i64) -> Plan {
        let mut plan = Plan::nothing();
        plan.requeue_after = self.requeue;
        let pods = std::mem::take(&mut self.pods);
        let with_finalizer: BTreeSet<String> = pods
            .iter()
            .filter(|pod| is_tracked(pod) && !self.released.contains(pod.uid()))
            .map(|pod| pod.uid().to_owned())
            .collect();
        let mut status = self.job.status().clone();
        status.set_or_omit(JobStatus::ACTIVE, active);
        status.set(JobStatus::READY, self.ready);
        status.set(JobStatus::TERMINATING, self.terminating + removed);
        settle(&mut status, &with_finalizer);

        let (release, complete) = self.collect(&pods, active, &mut status);
        // Pods that the cache does not show yet would outlive a finished Job.
        let complete = complete && self.settled;
        self.write_indexes(&mut status);
        let finish = self.write_verdict(&mut status);
        self.job.set(Job::STATUS, status);

        let changed = self.job != *self.original;
        if changed {
            plan.push(Action::update_status(&self.job));
        }
        for event in std::mem::take(&mut self.events) {
            plan.note(event);
        }
        let released: Vec<String> = release.iter().map(|pod| pod.uid().to_owned()).collect();
        if !release.is_empty() {
            plan.steps.push(Step::All(release.iter().map(|pod| remove_finalizer(pod)).collect()));
        }
        let indexed = self.is_indexed();
        let mut observations = self.handled_failures(&release);
        observations.extend(pods_finished(indexed, &self.original, &self.job));
        let (job, now) = (self.job, self.now);
        plan.then = Some(Box::new(move |outcome: &Outcome| {
            let mut results = outcome.results.iter();
            let mut latest = job;
            if changed {
                match results.next() {
                    Some(Ok(value)) => {
                        // The next write builds on what was stored.
                        latest.metadata_mut().copy_from(ObjectMeta::RESOURCE_VERSION, value.metadata());
                    }
                    _ => return Plan::nothing(),
                }
            }
            let gone: BTreeSet<&String> = released
                .iter()
                .zip(results)
                .filter(|(_, result)| result.as_ref().done_or_gone())
                .map(|(uid, _)| uid)
                .collect();
            let left = with_finalizer.iter().filter(|uid| !gone.contains(uid)).cloned().collect();
            Plan {
                observations,
                ..last_write(latest, indexed, &left, finish.filter(|_| complete), active, now)
            }
        }));
        plan
    }

    /// The pod failure policy's actions for the pods that are released, unless an earlier pass recorded them.
    fn handled_failures(&self, release: &[Arc<Pod>]) -> Vec<Observation> {
        let new = release.iter().filter(|pod| self.is_new_end(pod, &self.uncounted_failed));
        new.filter_map(|pod| policy::action(&self.job, pod)).map(Observation::PodFailureHandled).collect()
    }

    /// Adds finished pods to the status. Returns the pods to release, and whether all were added.
    fn collect(&self, pods: &[Arc<Pod>], active: i64, status: &mut JobStatus) -> (Vec<Arc<Pod>>, bool) {
        let failing = self.is_failing();
        let over = self.verdict.is_some();
        let mut release = Vec::new();
        let mut fresh = 0;
        for pod in pods.iter().filter(|pod| is_tracked(pod) && !self.released.contains(pod.uid())) {
            let index = self.valid_index(pod);
            let lists = status.uncounted_terminated_pods_mut();
            let (in_succeeded, in_failed) =
                (lists.succeeded().contains(pod.uid()), lists.failed().contains(pod.uid()));
            // With no active pod left, those that look active were deleted in this pass.
            let stopped = !pods::is_active(pod) || active == 0;
            if pods::phase(pod) == PodPhase::Succeeded && !in_failed {
                if !self.is_indexed() && !in_succeeded {
                    lists.push(UncountedTerminatedPods::SUCCEEDED, pod.uid().to_owned());
                    fresh += 1;
                }
                release.push(pod.clone());
            } else if self.is_failed(pod) || (failing && stopped) || in_failed {
                let counts = !self.is_indexed() || index.is_some();
                let ignored = policy::failure(&self.job, pod) == Verdict::Ignore;
                if !in_failed && counts && !ignored {
                    lists.push(UncountedTerminatedPods::FAILED, pod.uid().to_owned());
                    fresh += 1;
                }
                let held = !over
                    && !self.original.deleting()
                    && index.and_then(|index| self.delayed.get(&index)).is_some_and(|d| d.uid() == pod.uid());
                if !held {
                    release.push(pod.clone());
                } else if !in_failed && counts && !ignored {
                    // A delayed pod is counted only when it is released, or every pass would count it.
                    let mut others = lists.failed().to_strings();
                    others.retain(|uid| uid != pod.uid());
                    lists.set_or_omit(UncountedTerminatedPods::FAILED, others);
                    fresh -= 1;
                }
            } else if (over && stopped) || self.original.deleting() {
                release.push(pod.clone());
            }
            if fresh >= UNCOUNTED_MAX {
                return (release, false);
            }
        }
        (release, true)
    }

    fn write_indexes(&self, status: &mut JobStatus) {
        if !self.is_indexed() {
            return;
        }
        let total = self.succeeded_indexes.total();
        status.set_or_omit(JobStatus::SUCCEEDED, total);
        let text = self.succeeded_indexes.to_string();
        status.set_or_omit(JobStatus::COMPLETED_INDEXES, text);
        if let Some(failed) = &self.failed_indexes {
            status.set(JobStatus::FAILED_INDEXES, failed.to_string());
        }
    }

    /// Records the interim condition in the status; returns the terminal condition that follows it.
    fn write_verdict(&self, status: &mut JobStatus) -> Option<JobCondition> {
        let verdict = self.verdict.clone()?;
        let mut list = status.conditions().to_vec();
        if !list.iter().any(|c| c.type_() == verdict.type_() && c.status() == "True") {
            list.retain(|condition| condition.type_() != verdict.type_());
            list.push(verdict.clone());
            status.set(JobStatus::CONDITIONS, list);
        }
        let kind = if verdict.type_() == "FailureTarget" { "Failed" } else { "Complete" };
        Some(new_condition(kind, "True", verdict.reason(), verdict.message(), self.now))
    }
}

trait OkOrGone {
    fn done_or_gone(self) -> bool;
}
impl<T> OkOrGone for Result<&T, &crate::plan::ApiError> {
    fn done_or_gone(self) -> bool {
        self.map_or_else(|error| error.is_not_found() || error.is_invalid(), |_| true)
    }
}

/// The final status update: counters replace the UIDs of released pods, and the Job finishes once no pod is left to
/// count or wait for.
fn last_write(
    mut job: Job,
    indexed: bool,
    left: &BTreeSet<String>,
    finish: Option<JobCondition>,
    active: i64,
    now: jiff::Timestamp,
) -> Plan {
    let before = job.clone();
    let about = reference(&job);
    let has_work = job.spec().completions() != Some(0);
    let completions = job.spec().completions();
    let status = job.status_mut();
    settle(status, left);
    let lists = status.uncounted_terminated_pods_mut();
    let counted = !lists.succeeded().is_set() && !lists.failed().is_set();
    let quiet = status.terminating().unwrap_or(0) == 0 && active == 0;
    let (mut events, mut observations) = (Vec::new(), Vec::new());
    if let Some(finish) = finish.filter(|_| counted && quiet) {
        if has_work {
            // Suspension clears the start time, and a finished Job without one is invalid.
            status.set_default(JobStatus::START_TIME, now);
        }
        if finish.type_() == "Complete" {
            status.set(JobStatus::COMPLETION_TIME, now);
            if completions.is_some_and(|wanted| status.succeeded() > wanted) {
                let text = "Too many succeeded pods running after completion count reached";
                events.push(Event::warning(about.clone(), "TooManySucceededPods", text));
            }
            events.push(Event::normal(about, "Completed", "Job completed"));
            let by_policy = finish.reason() == "SuccessPolicy";
            let reason = if by_policy { "SuccessPolicy" } else { "CompletionsReached" };
            observations.push(Observation::JobFinished { indexed, succeeded: true, reason });
        } else {
            let message = finish.message().to_owned();
            let reason = fixed_reason(finish.reason());
            events.push(Event::warning(about, reason, message));
            observations.push(Observation::JobFinished { indexed, succeeded: false, reason });
        }
        status.push(JobStatus::CONDITIONS, finish);
    }
    if job == before {
        return Plan::nothing();
    }
    let mut action = Action::update_status(&job);
    action.on_ok = events;
    observations.extend(pods_finished(indexed, &before, &job));
    Plan::observing(action, observations)
}

/// Maps a failure reason to one of the few known constants.
fn fixed_reason(reason: &str) -> &'static str {
    const ALL: [&str; 5] = [
        "PodFailurePolicy",
        "BackoffLimitExceeded",
        "DeadlineExceeded",
        "MaxFailedIndexesExceeded",
        "FailedIndexes",
    ];
    ALL.into_iter().find(|known| *known == reason).unwrap_or("BackoffLimitExceeded")
}
