//! Decides which pods of a Job to create and delete.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod, PodPhase, PodSpec};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{List, View};

use super::backoff::{self, Backoff};
use super::policy::{self, Verdict};
use super::track::remove_finalizer;
use super::{COMPLETION_INDEX, FAILURE_COUNT, IGNORED_COUNT, Pass, TRACKING, is_tracked};
use crate::meta::{set_annotation, set_label};
use crate::plan::{JobAction, Outcome, Plan, Step};
use crate::pods;

/// The most pods created or deleted in one pass.
const BURST: usize = 500;
/// The API server cuts a longer `generateName`.
const GENERATE_NAME_MAX: usize = 58;

fn count_of(pod: &Pod, annotation: &str) -> i64 {
    pod.annotations().get(annotation).and_then(|text| text.parse::<i32>().ok()).unwrap_or(0).max(0).into()
}

/// The number of earlier failures of the pod's index.
pub(super) fn failure_count(pod: &Pod) -> i64 {
    count_of(pod, FAILURE_COUNT)
}

/// The number of earlier ignored failures of the pod's index.
pub(super) fn ignored_count(pod: &Pod) -> i64 {
    count_of(pod, IGNORED_COUNT)
}

/// Pods to create or to delete.
pub(super) enum PodChange {
    Create(Vec<Pod>),
    /// The pods keep their finalizer, and count as failed.
    Fail(Vec<Arc<Pod>>),
    /// The pods lose their finalizer before they are deleted, so that they are never counted.
    Remove(Vec<Arc<Pod>>),
}

impl PodChange {
    pub(super) fn wait() -> Self {
        Self::Create(Vec::new())
    }

    /// The plan that applies the change and then concludes the pass.
    pub(super) fn plan(self, pass: Pass) -> Plan {
        let mut plan = Plan::nothing();
        match self {
            Self::Create(list) => {
                if !list.is_empty() {
                    let owner = pass.original.as_ref();
                    plan.steps
                        .push(Step::SlowStart(list.iter().map(|pod| pods::create(owner, pod)).collect()));
                }
                plan.then = Some(Box::new(move |outcome| pass.conclude(succeeded(outcome), 0)));
            }
            Self::Fail(list) => return delete(&list, pass),
            Self::Remove(list) if list.is_empty() => return delete(&list, pass),
            Self::Remove(list) => {
                plan.steps.push(Step::All(list.iter().map(|pod| remove_finalizer(pod)).collect()));
                plan.then = Some(Box::new(move |outcome| {
                    let mut pass = pass;
                    let wanted = list.len();
                    let results = list.into_iter().zip(&outcome.results);
                    let list: Vec<_> =
                        results.filter(|(_, result)| result.is_ok()).map(|(pod, _)| pod).collect();
                    pass.released.extend(list.iter().map(|pod| pod.uid().to_owned()));
                    Plan { retry: list.len() < wanted, ..delete(&list, pass) }
                }));
            }
        }
        plan
    }
}

fn delete(list: &[Arc<Pod>], pass: Pass) -> Plan {
    let mut plan = Plan::nothing();
    if !list.is_empty() {
        let owner = pass.original.as_ref();
        plan.steps.push(Step::All(list.iter().map(|pod| pods::delete(owner, pod.as_ref())).collect()));
    }
    let ready: Vec<bool> = list.iter().map(|pod| pods::is_ready(pod)).collect();
    plan.then = Some(Box::new(move |outcome| {
        let mut pass = pass;
        for (ready, result) in ready.into_iter().zip(&outcome.results) {
            pass.ready -= i64::from(ready && result.is_ok());
        }
        pass.conclude(0, succeeded(outcome))
    }));
    plan
}

fn succeeded(outcome: &Outcome) -> i64 {
    i64::try_from(outcome.results.iter().filter(|result| result.is_ok()).count()).unwrap_or(i64::MAX)
}

impl Pass {
    /// The pods to create or delete to reach the desired number of active pods.
    pub(super) fn manage(&mut self, backoff: &Backoff) -> (JobAction, PodChange) {
        let active = self.active.len();
        if self.is_suspended() {
            return (JobAction::PodsDeleted, PodChange::Remove(self.to_remove(active)));
        }
        let wanted = self.wanted_active();
        let mut surplus = self.to_remove(active.saturating_sub(wanted));
        surplus.truncate(BURST);
        if !surplus.is_empty() {
            // A pass either deletes or creates: duplicate indexes are removed before new pods are created.
            return (JobAction::PodsDeleted, PodChange::Remove(surplus));
        }
        let terminating =
            if self.replaces_failed_only() { usize::try_from(self.terminating).unwrap_or(0) } else { 0 };
        let missing = wanted.saturating_sub(terminating).saturating_sub(active).min(BURST);
        if missing == 0 {
            return (JobAction::Tracking, PodChange::wait());
        }
        (JobAction::PodsCreated, self.add(missing, backoff))
    }

    /// Those of the missing pods whose backoff has ended.
    fn add(&mut self, missing: usize, backoff: &Backoff) -> PodChange {
        if self.limit_per_index().is_none() {
            let pause = backoff.remaining(self.now);
            if !pause.is_zero() {
                self.requeue(pause);
                return PodChange::wait();
            }
        }
        if !self.is_indexed() {
            return PodChange::Create(vec![self.pod(None); missing]);
        }
        let (indexes, pause) = self.indexes_to_add(missing);
        if indexes.is_empty()
            && let Some(pause) = pause
        {
            self.requeue(pause);
        }
        PodChange::Create(indexes.into_iter().map(|index| self.pod(Some(index))).collect())
    }

    fn wanted_active(&self) -> usize {
        let parallelism = self.spec().parallelism().unwrap_or(1);
        let wanted = match self.spec().completions() {
            None if self.succeeded > 0 => return self.active.len(),
            None => parallelism,
            Some(completions) => {
                let failed = self.failed_indexes.as_ref().map_or(0, super::Indexes::total);
                (completions - self.succeeded - failed).min(parallelism)
            }
        };
        usize::try_from(wanted).unwrap_or(0)
    }

    /// Active pods to delete: those with an invalid or duplicate index, then more up to `at_least`.
    fn to_remove(&self, at_least: usize) -> Vec<Arc<Pod>> {
        let mut left = self.active.clone();
        let mut out = Vec::new();
        if self.is_indexed() {
            pods::sort_by_least_work(&mut left);
            // Of several pods with one index, keep the one that would be deleted last.
            let mut kept = BTreeSet::new();
            let mut stay = Vec::new();
            for pod in left.into_iter().rev() {
                let index = self.valid_index(&pod);
                let failed = |index| self.failed_indexes.as_ref().is_some_and(|failed| failed.has(index));
                match index {
                    Some(index) if !failed(index) && kept.insert(index) => stay.push(pod),
                    _ => out.push(pod),
                }
            }
            stay.reverse();
            left = stay;
        }
        if out.len() < at_least {
            pods::sort_by_least_work(&mut left);
            out.extend(left.into_iter().take(at_least - out.len()));
        }
        out
    }

    /// Records the finished pods. Failures that the policy ignores delay their replacement too.
    pub(super) fn observe(&self, backoff: &mut Backoff) {
        for pod in self.pods.iter().filter(|pod| self.counts(pod)) {
            if pods::phase(pod) == PodPhase::Succeeded {
                backoff.succeeded(pod);
            } else if self.is_failed(pod) {
                // A deleted pod without the finalizer was either removed on purpose or already recorded.
                let tracked = is_tracked(pod) && !self.released.contains(pod.uid());
                if tracked || !pod.deleting() {
                    backoff.failed(pod);
                }
            }
        }
    }

    /// Of the `count` lowest indexes that neither run nor are done, those that may start, and how long the next one must
    /// still wait. A waiting index keeps its place, so that later ones do not overtake it.
    fn indexes_to_add(&self, count: usize) -> (Vec<i64>, Option<Duration>) {
        let mut taken: BTreeSet<i64> = self.active.iter().filter_map(|pod| self.valid_index(pod)).collect();
        if self.replaces_failed_only() {
            let leaving = self.pods.iter().filter(|pod| pods::is_terminating(pod));
            taken.extend(leaving.filter_map(|pod| self.valid_index(pod)));
        }
        let (mut out, mut pause): (Vec<i64>, Option<Duration>) = (Vec::new(), None);
        let is_pending = |index: &i64| {
            let failed = self.failed_indexes.as_ref().is_some_and(|failed| failed.has(*index));
            !failed && !taken.contains(index) && !self.succeeded_indexes.has(*index)
        };
        for index in (0..self.completions()).filter(is_pending).take(count) {
            let wait = self.delayed.get(&index).map_or(Duration::ZERO, |last| self.index_pause(last));
            if wait.is_zero() {
                out.push(index);
            } else {
                pause = Some(pause.map_or(wait, |old| old.min(wait)));
            }
        }
        (out, pause)
    }

    fn index_pause(&self, last: &Pod) -> Duration {
        let earlier = u32::try_from(failure_count(last).saturating_add(ignored_count(last))).unwrap_or(0);
        backoff::ended_at(last).map_or(Duration::ZERO, |at| backoff::remaining(at, earlier, self.now))
    }

    fn pod(&self, index: Option<i64>) -> Pod {
        let mut pod = pods::from_template(self.spec().template(), self.original.as_ref());
        if !is_tracked(&pod) {
            pod.metadata_mut().push(ObjectMeta::FINALIZERS, TRACKING);
        }
        let Some(index) = index else { return pod };
        let name = format!("{}-{index}", self.job.name());
        pod.metadata_mut().set(ObjectMeta::GENERATE_NAME, generate_name(self.job.name(), index));
        set_annotation(pod.metadata_mut(), COMPLETION_INDEX, index.to_string());
        set_label(pod.metadata_mut(), COMPLETION_INDEX, index.to_string());
        if self.limit_per_index().is_some() {
            let (mut failures, mut ignored) = (0, 0);
            if let Some(last) = self.delayed.get(&index) {
                (failures, ignored) = (failure_count(last), ignored_count(last));
                match policy::failure(&self.job, last) {
                    Verdict::Ignore => ignored += 1,
                    _ => failures += 1,
                }
            }
            set_annotation(pod.metadata_mut(), FAILURE_COUNT, failures.to_string());
            if ignored > 0 {
                set_annotation(pod.metadata_mut(), IGNORED_COUNT, ignored.to_string());
            }
        }
        let spec = pod.spec_mut().set(PodSpec::HOSTNAME, name);
        for list in [PodSpec::INIT_CONTAINERS, PodSpec::CONTAINERS] {
            for container in spec.field_mut(list).into_iter().flat_map(List::as_mut_slice) {
                if !container.env().iter().any(|variable| variable.name() == "JOB_COMPLETION_INDEX") {
                    container.push(Container::ENV, index_variable());
                }
            }
        }
        pod
    }
}

/// `NAME-INDEX-`, with the Job's name shortened so that the index survives.
fn generate_name(job: &str, index: i64) -> String {
    let suffix = format!("-{index}-");
    job.chars().take(GENERATE_NAME_MAX - suffix.len()).chain(suffix.chars()).collect()
}

fn index_variable() -> EnvVar {
    let label = ObjectFieldSelector::default()
        .with(ObjectFieldSelector::FIELD_PATH, format!("metadata.labels['{COMPLETION_INDEX}']"));
    let source = EnvVarSource::default().with(EnvVarSource::FIELD_REF, label);
    EnvVar::default().with(EnvVar::NAME, "JOB_COMPLETION_INDEX").with(EnvVar::VALUE_FROM, source)
}
