//! A Job counts each finished pod once, in the right counter (KEP-2307).
//!
//! A pod is first listed in `uncountedTerminatedPods`, then loses its finalizer, and then moves from the list into a
//! counter. A success of an Indexed Job is recorded in `completedIndexes` instead.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::kind::ApiObject;
use isopod_api::view::batch::Job;
use isopod_api::view::core::Pod;
use isopod_api::view::{List, Str, View};
use isopod_rules::pod::is_terminal;

use super::job_terms::{
    CONTROLLER, completed_indexes, end, failed_indexes, failure, failure_action, has_succeeded, index_of,
    is_indexed, is_tracked, lists, success,
};
use super::rules::Rules;
use super::sight::{Objection, Sight, count, demand, is_recently_restored};
use super::terms::{is_active, owns};
use crate::checks::Verdict;
use crate::script::Fault;
use crate::world::{World, Write};

/// By the UIDs of pods.
#[derive(Default)]
pub(super) struct Ledger {
    /// The pods that have moved into a counter.
    counted: BTreeSet<String>,
    /// The pods whose finalizer the controller has removed.
    released: BTreeSet<String>,
    /// The last state of the pods that are gone.
    removed: BTreeMap<String, Pod>,
}

impl Rules for Ledger {
    fn write(&mut self, write: &Write, world: &World) -> Verdict {
        if let Some((Some(old), Some(new))) = write.of::<Job>().filter(|_| write.is_by(CONTROLLER)) {
            let sight = Sight::new(write, world);
            return sight
                .verdict(self.counters(old, new, sight).and_then(|()| self.indexes(old, new, sight)));
        }
        let Some((Some(old), new)) = write.of::<Pod>() else { return Ok(()) };
        if new.is_some_and(|new| new.controller_uid() != old.controller_uid()) {
            // An adopted pod is new to its Job.
            if new.is_some_and(|new| new.controller_uid().is_some()) {
                self.counted.remove(old.uid());
                self.released.remove(old.uid());
            }
            return Ok(());
        }
        if new.is_none() && old.meta().controller().is_some_and(|owner| owner.kind() == "Job") {
            self.removed.insert(old.uid().to_owned(), old.clone());
        }
        // A deletion does not remove a pod that has a finalizer.
        if write.is_by(CONTROLLER) && is_tracked(old) && !new.is_some_and(is_tracked) {
            self.released.insert(old.uid().to_owned());
            let sight = Sight::new(write, world).forgetful();
            return sight.verdict(self.release(old, sight));
        }
        Ok(())
    }
}

/// The UIDs in one list and not in the other.
fn only_in<'l>(list: &'l List<Str>, other: &List<Str>) -> Vec<&'l str> {
    list.iter().filter(|uid| !other.contains(uid)).collect()
}

impl Ledger {
    fn counters(&mut self, old: &Job, new: &Job, sight: Sight<'_>) -> Result<(), Objection> {
        let (before, after) = (old.status(), new.status());
        let (was, is) = (before.uncounted_terminated_pods(), after.uncounted_terminated_pods());
        let failures = ("failed", was.failed(), is.failed(), after.failed() - before.failed());
        let successes =
            ("succeeded", was.succeeded(), is.succeeded(), after.succeeded() - before.succeeded());
        for (counter, was, is, increase) in
            [failures].into_iter().chain((!is_indexed(new)).then_some(successes))
        {
            for uid in only_in(is, was) {
                self.listing(new, uid, counter == "succeeded", sight)?;
            }
            let moved = only_in(was, is);
            demand(increase == count(&moved), "job-counter-is-wrong", || {
                format!("{counter} changes by {increase} for {} pods", moved.len())
            })?;
            self.counted.extend(moved.into_iter().map(str::to_owned));
        }
        let twice = is.succeeded().iter().find(|uid| is.failed().contains(uid));
        demand(twice.is_none(), "job-counts-pod-twice", || format!("{twice:?} has succeeded and failed"))
    }

    fn listing(&self, job: &Job, uid: &str, is_success: bool, sight: Sight<'_>) -> Result<(), Objection> {
        // A new leader with a stale cache sees the finalizer again, and nothing tells it that the pod was counted.
        let is_stale = sight.world.history.faults().any(|fault| matches!(fault, Fault::StaleCache { .. }));
        let is_new = !self.counted.contains(uid) || (is_stale && !sight.remembers);
        demand(is_new, "job-counts-pod-twice", || format!("the pod {uid} is already counted"))?;
        demand(!(sight.remembers && self.released.contains(uid)), "job-counts-removed-pod", || {
            format!("it has given up the pod {uid}")
        })?;
        let Some(pod) = sight.world.objects.by_uid(uid).map(Pod::of).or(self.removed.get(uid)) else {
            return Ok(());
        };
        let seen = sight.forgetful().named::<Pod>(pod.name());
        let is_right = if is_success {
            has_succeeded(pod) || seen.ever(has_succeeded)
        } else {
            // A pod that is deleted counts as failed, also if it then exits with 0.
            let is_exempt = |pod: &Pod| has_succeeded(pod) || failure_action(job, pod) == Some("Ignore");
            !seen.always(is_exempt) && (failure(job).is_some() || !seen.always(is_active))
        };
        demand(is_right, "job-wrong-counter", || {
            format!(
                "{} is {}, and counts as a success: {is_success}",
                pod.name(),
                pod.status().phase().text()
            )
        })
    }

    fn indexes(&self, old: &Job, new: &Job, sight: Sight<'_>) -> Result<(), Objection> {
        if !is_indexed(new) {
            return Ok(());
        }
        let (was, is) = (completed_indexes(old), completed_indexes(new));
        // An elastic Job forgets the indexes that it is scaled below.
        let completions = new.spec().completions().unwrap_or(0);
        let (had_failed, has_failed) = (failed_indexes(old), failed_indexes(new));
        let lost =
            was.difference(&is).chain(had_failed.difference(&has_failed)).find(|index| **index < completions);
        demand(lost.is_none(), "job-counter-is-wrong", || format!("it forgets the index {lost:?}"))?;
        demand(
            new.status().succeeded() == count(&is) && is.is_disjoint(&has_failed),
            "job-counter-is-wrong",
            || {
                format!(
                    "{} successes, with the indexes {is:?} completed and {has_failed:?} failed",
                    new.status().succeeded()
                )
            },
        )?;
        let pods = sight.forgetful().all::<Pod>();
        for index in is.difference(&was) {
            let has_pod =
                pods.most(|pod| owns(new, pod) && index_of(pod) == Some(*index) && has_succeeded(pod)) > 0;
            demand(has_pod, "job-wrong-counter", || format!("no pod of the index {index} has succeeded"))?;
        }
        Ok(())
    }

    /// A finished pod keeps its finalizer until the status has it.
    fn release(&self, pod: &Pod, sight: Sight<'_>) -> Result<(), Objection> {
        let Some(owner) = pod.meta().controller() else { return Ok(()) };
        let (jobs, seen) = (sight.named::<Job>(owner.name()), sight.subject::<Pod>());
        let must_count = |job: &Job| {
            // A pod that the controller stops while it is active is not counted, nor one that outlasts the Job's success.
            let has_finished = |pod: &Pod| is_terminal(pod) || (!is_active(pod) && success(job).is_none());
            let is_settled = index_of(pod).is_none_or(|index| {
                Some(index) >= job.spec().completions()
                    || (has_succeeded(pod)
                        && (completed_indexes(job).contains(&index) || failed_indexes(job).contains(&index)))
            });
            seen.always(|pod| {
                owns(job, pod) && has_finished(pod) && failure_action(job, pod) != Some("Ignore")
            }) && !(job.meta().is_deleting() || end(job).is_some() || lists(job, pod.uid()))
                && !(is_indexed(job) && is_settled)
        };
        let is_lost = jobs.always(must_count) && !self.counted.contains(pod.uid());
        demand(!is_lost || is_recently_restored(sight.world), "job-loses-pod", || {
            format!("{} has not counted it", owner.name())
        })
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::super::trial::{Trial, owned, pod, workload};
    use super::*;

    fn trial() -> (Trial, Value, Value) {
        let job = workload("Job", "a", json!({}));
        let patch = json!({"metadata": {"finalizers": ["batch.kubernetes.io/job-tracking"]}, "status": {"phase": "Succeeded"}});
        let done = owned(&job, pod("p", patch));
        let mut trial = Trial::of::<Ledger>(&[&job, &done]);
        trial.by(CONTROLLER);
        (trial, job, done)
    }

    fn status(counter: &str, number: i64, listed: &[&str]) -> Value {
        json!({"status": {counter: number, "uncountedTerminatedPods": {counter: listed}}})
    }

    #[test]
    fn pod_is_counted_once() {
        let (mut trial, job, done) = trial();
        assert_eq!(trial.patch(&job, status("succeeded", 0, &["p"])), "ok");
        assert_eq!(trial.patch(&done, json!({"metadata": {"finalizers": null}})), "ok");
        assert_eq!(trial.patch(&job, status("succeeded", 1, &[])), "ok");
        assert_eq!(trial.patch(&job, status("succeeded", 2, &[])), "job-counter-is-wrong");
        assert_eq!(trial.patch(&job, status("succeeded", 2, &["p"])), "job-counts-pod-twice");
    }

    #[test]
    fn success_is_no_failure() {
        let (mut trial, job, _) = trial();
        assert_eq!(trial.patch(&job, status("failed", 0, &["p"])), "job-wrong-counter");
    }

    #[test]
    fn finalizer_stays_until_the_pod_is_listed() {
        let (mut trial, _, done) = trial();
        assert_eq!(trial.patch(&done, json!({"metadata": {"finalizers": null}})), "job-loses-pod");
    }
}
