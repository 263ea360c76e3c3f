//! A Deployment rolls out as far as its budgets allow, and reports how far that is.
//!
//! The truth here is the ReplicaSets' status, which their own rules compare with the pods.

use isopod_api::kind::ApiObject;
use isopod_api::view::apps::{Deployment, DeploymentCondition, ReplicaSet, ReplicaSetStatus};
use isopod_api::view::core::Pod;
use isopod_rules::labels;
use isopod_rules::pod::is_terminal;

use super::owner::{self, Round, count, scaled};
use super::report::{Report, after};
use super::{refusal, replicaset};
use crate::world::World;

const REVISION: &str = "deployment.kubernetes.io/revision";
const DESIRED: &str = "deployment.kubernetes.io/desired-replicas";

struct Rollout<'w> {
    deployment: &'w Deployment,
    sets: Vec<&'w ReplicaSet>,
    new: Option<&'w ReplicaSet>,
    old: Vec<&'w ReplicaSet>,
    wanted: i64,
    /// The sum of the ReplicaSets' sizes.
    total: i64,
    total_max: i64,
    available_min: i64,
}

pub(super) fn judge(deployment: &Deployment, world: &World, report: &mut Report<'_>) {
    let selector = deployment.spec().selector();
    owner::judge_claims(deployment, world, report, |set: &ReplicaSet| {
        labels::matches(selector, set.metadata().labels())
    });
    let rollout = Rollout::new(deployment, world);
    rollout.judge_counters(report);
    // A ReplicaSet that a finalizer keeps no longer follows its size.
    if rollout.sets.iter().any(|set| set.metadata().is_deleting()) {
        return;
    }
    rollout.judge_scaling(report);
    if deployment.spec().paused() {
        rollout.judge_paused(world, report);
    } else if rollout.new.is_some() || !refusal::is_limited(deployment.namespace(), "replicasets", world) {
        rollout.judge_sizes(world, report);
        rollout.judge_progress(report);
    }
    rollout.judge_revisions(world, report);
}

fn size(set: &ReplicaSet) -> i64 {
    set.spec().replicas().unwrap_or(1)
}

fn is_rolling(deployment: &Deployment) -> bool {
    deployment.spec().strategy().type_().text() != "Recreate"
}

impl<'w> Rollout<'w> {
    fn new(deployment: &'w Deployment, world: &'w World) -> Self {
        let spec = deployment.spec();
        let mut sets: Vec<&ReplicaSet> = owner::dependents(deployment, world);
        sets.sort_by_key(|set| set.metadata().creation_timestamp().get());
        let new =
            sets.iter().copied().find(|set| owner::same_template(set.spec().template(), spec.template()));
        let old = sets.iter().copied().filter(|set| new.is_none_or(|new| new.uid() != set.uid())).collect();
        let (wanted, budgets) = (spec.replicas().unwrap_or(1), spec.strategy().rolling_update());
        let surge = scaled(budgets.max_surge(), wanted, Round::Up).unwrap_or(0);
        let unavailable = scaled(budgets.max_unavailable(), wanted, Round::Down).unwrap_or(0);
        let unavailable = if is_rolling(deployment) { unavailable.max((surge == 0).into()) } else { 0 };
        let total = sets.iter().map(|set| size(set)).sum();
        Self {
            deployment,
            sets,
            new,
            old,
            wanted,
            total,
            total_max: wanted + surge,
            available_min: (wanted - unavailable).max(0),
        }
    }

    fn sum(&self, counter: fn(&ReplicaSetStatus) -> i64) -> i64 {
        self.sets.iter().map(|set| counter(set.status())).sum()
    }

    fn condition(&self, kind: &str) -> &'w DeploymentCondition {
        self.deployment
            .status()
            .conditions()
            .iter()
            .find(|condition| condition.type_() == kind)
            .unwrap_or_default()
    }

    fn is_complete(&self) -> bool {
        let status = self.deployment.status();
        [status.replicas(), status.updated_replicas(), status.available_replicas()] == [self.wanted; 3]
    }

    fn deadline(&self) -> Option<i64> {
        self.deployment.spec().progress_deadline_seconds().filter(|seconds| *seconds != i64::from(i32::MAX))
    }

    fn judge_counters(&self, report: &mut Report<'_>) {
        let (status, available) = (self.deployment.status(), self.sum(ReplicaSetStatus::available_replicas));
        report.status(
            "observedGeneration",
            status.observed_generation(),
            self.deployment.metadata().generation(),
        );
        report.status("replicas", status.replicas(), self.sum(ReplicaSetStatus::replicas));
        report.status(
            "updatedReplicas",
            status.updated_replicas(),
            self.new.map_or(0, |new| new.status().replicas()),
        );
        report.status("readyReplicas", status.ready_replicas(), self.sum(ReplicaSetStatus::ready_replicas));
        report.status("availableReplicas", status.available_replicas(), available);
        report.status("unavailableReplicas", status.unavailable_replicas(), (self.total - available).max(0));
        if let Some(reported) = status.terminating_replicas() {
            report.status(
                "terminatingReplicas",
                reported,
                self.sum(|status| status.terminating_replicas().unwrap_or(0)),
            );
        }
        let truth = if available >= self.available_min { "True" } else { "False" };
        report.status("Available", self.condition("Available").status(), truth);
    }

    /// Whether Recreate is waiting for pods to end.
    fn awaits_old_pods(&self, world: &World) -> bool {
        !is_rolling(self.deployment)
            && !self.old.iter().flat_map(|set| owner::dependents::<Pod>(*set, world)).all(is_terminal)
    }

    /// Scaling ends when the ReplicaSet notes the Deployment's size. Until then, no rollout starts.
    fn judge_scaling(&self, report: &mut Report<'_>) {
        let active: Vec<_> = self.sets.iter().filter(|set| size(set) > 0).collect();
        if let [only] = active[..]
            && let Some(noted) = only.metadata().annotations().get(DESIRED)
        {
            let problem = format!("wants {}, but {} is scaled for {noted}", self.wanted, only.name());
            report.require(noted == self.wanted.to_string(), "ends-scaling", problem);
        }
    }

    /// A paused Deployment still scales.
    fn judge_paused(&self, world: &World, report: &mut Report<'_>) {
        let Self { total, wanted, .. } = *self;
        let is_waiting = total == 0 && self.awaits_old_pods(world);
        if !self.sets.is_empty() && !is_waiting && count(&self.sets, |set| size(set) > 0) <= 1 {
            report.require(
                total == wanted,
                "scales-while-paused",
                format_args!("asks for {total} pods, not {wanted}"),
            );
        }
        let reason = self.condition("Progressing").reason();
        if self.deadline().is_some() && reason != "ProgressDeadlineExceeded" {
            report.status("Progressing", reason, "DeploymentPaused");
        }
    }

    fn judge_sizes(&self, world: &World, report: &mut Report<'_>) {
        let Self { total, wanted, .. } = *self;
        let new = self.new.map_or(0, size);
        let sizes = format!("asks for {new} new and {} old pods, and wants {wanted}", total - new);
        if is_rolling(self.deployment) {
            report.require(self.new.is_some(), "creates-replicaset", "has no ReplicaSet with its template");
            report.require(new == wanted || new < wanted && total >= self.total_max, "scales-new", &sizes);
            // Old pods may go while enough are left besides the new ones that are unavailable.
            let new_available = self.new.map_or(0, |new| new.status().available_replicas());
            report.require(
                total == new || total - new + new_available <= self.available_min,
                "scales-old",
                &sizes,
            );
            return;
        }
        report.require(total == new, "recreate-scales-old", &sizes);
        if !self.awaits_old_pods(world) {
            report.require(self.new.is_some() && new == wanted, "recreate-scales-new", &sizes);
        }
    }

    fn judge_progress(&self, report: &mut Report<'_>) {
        let failures: Vec<_> = self.sets.iter().copied().filter_map(replicaset::failure).collect();
        let reported = self.condition("ReplicaFailure");
        report.status("ReplicaFailure", reported.status() == "True", !failures.is_empty());
        report.require(
            reported.status() != "True" || failures.contains(&reported.message()),
            "status-stale-ReplicaFailure",
            "reports a failure that none of its ReplicaSets has",
        );
        let Some(deadline) = self.deadline() else { return };
        let (progress, status) = (self.condition("Progressing"), self.deployment.status());
        if self.is_complete() {
            return report.status(
                "Progressing",
                (progress.status(), progress.reason()),
                ("True", "NewReplicaSetAvailable"),
            );
        }
        match (progress.reason(), progress.last_update_time().get()) {
            ("ProgressDeadlineExceeded", _) => report.status("Progressing", progress.status(), "False"),
            // Scaling, or the loss of a pod, starts no rollout and so has no deadline.
            ("NewReplicaSetAvailable", _) => report.require(
                status.replicas() == status.updated_replicas()
                    && self.new.is_none_or(|new| progress.message().contains(new.name())),
                "rollout-reported-complete",
                "reports NewReplicaSetAvailable while it has old pods, or for another ReplicaSet",
            ),
            (_, Some(at)) => report.due_at(
                after(at, deadline + 2),
                "progress-deadline",
                "is stuck, and reports no timeout",
            ),
            // Recreate sets the condition with the new ReplicaSet.
            (_, None) => {
                report.require(self.new.is_none(), "status-Progressing", "has no Progressing condition")
            }
        }
    }

    fn judge_revisions(&self, world: &World, report: &mut Report<'_>) {
        let Some(new) = self.new else { return };
        let spec = self.deployment.spec();
        let revision = |set: &ReplicaSet| {
            set.metadata().annotations().get(REVISION).and_then(|text| text.parse::<i64>().ok())
        };
        let is_newest = self.old.iter().all(|old| revision(old) < revision(new));
        report.require(
            is_newest,
            "revision-order",
            format_args!("{} does not have the highest revision", new.name()),
        );
        report.status(
            "revision",
            self.deployment.metadata().annotations().get(REVISION),
            new.metadata().annotations().get(REVISION),
        );
        let is_passed_on = new.spec().min_ready_seconds() == spec.min_ready_seconds();
        report.require(
            is_passed_on,
            "min-ready-seconds",
            format_args!("{} has another minReadySeconds", new.name()),
        );
        if let Some(limit) = spec
            .revision_history_limit()
            .filter(|_| self.is_complete() && self.total == size(new) && !self.awaits_old_pods(world))
        {
            let old = count(&self.old, |_| true);
            report.require(
                old <= limit,
                "history-limit",
                format_args!("keeps {old} old ReplicaSets, not {limit}"),
            );
        }
    }
}
