//! Deployment status and progress tracking.

use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::View;
use isopod_api::view::apps::{Deployment, DeploymentCondition, DeploymentStatus};

use super::conditions::{
    self, AVAILABLE, NEW_SET_AVAILABLE, PROGRESSING, REPLICA_FAILURE, TIMED_OUT, condition,
};
use super::{Pass, max_unavailable};
use crate::meta::{plus_seconds, until};

impl Pass {
    fn count(&self) -> DeploymentStatus {
        let old = self.deployment.status();
        let coming = self.creation.as_ref().and_then(|set| set.spec().replicas()).unwrap_or(0);
        let total = self.total_replicas() + coming;
        let sum = |of: fn(&super::Replica) -> i64| self.sets.iter().map(of).sum::<i64>();
        let available = sum(super::Replica::available);
        // A set that was never synced has no pods. If another set has no count, the sum is unknown.
        let statuses = self.sets.iter().map(|set| set.now.status());
        let terminating: Option<i64> = statuses
            .map(|status| status.terminating_replicas().or((status.observed_generation() == 0).then_some(0)))
            .sum();
        let updated = self.new.map_or(0, |new| self.sets[new].status_replicas());
        let mut status = DeploymentStatus::default()
            .with(DeploymentStatus::OBSERVED_GENERATION, self.deployment.generation())
            .with_or_omit(DeploymentStatus::REPLICAS, sum(super::Replica::status_replicas))
            .with_or_omit(DeploymentStatus::UPDATED_REPLICAS, updated)
            .with_or_omit(DeploymentStatus::READY_REPLICAS, sum(super::Replica::ready))
            .with_or_omit(DeploymentStatus::AVAILABLE_REPLICAS, available)
            .with_or_omit(DeploymentStatus::UNAVAILABLE_REPLICAS, (total - available).max(0))
            .with(
                DeploymentStatus::TERMINATING_REPLICAS,
                terminating.filter(|_| Gate::DeploymentReplicaSetTerminatingReplicas.is_on()),
            )
            .with(DeploymentStatus::COLLISION_COUNT, old.collision_count())
            .with(DeploymentStatus::CONDITIONS, old.conditions());
        let enough = available >= self.wanted() - max_unavailable(&self.deployment);
        let new = if enough {
            let text = "Deployment has minimum availability.";
            condition(AVAILABLE, "True", "MinimumReplicasAvailable", text.to_owned(), self.now)
        } else {
            let text = "Deployment does not have minimum availability.";
            condition(AVAILABLE, "False", "MinimumReplicasUnavailable", text.to_owned(), self.now)
        };
        conditions::set(&mut status, new);
        status
    }

    /// Updates only the counts, for paused, scaling and deleted Deployments.
    pub(super) fn sync_status(&mut self) {
        let status = self.count();
        self.store(status);
    }

    /// The Deployment if its new ReplicaSet is refused: current counts, and no record of a new revision.
    pub(super) fn without_creation(&mut self) -> Deployment {
        let planned = std::mem::replace(&mut self.deployment, self.original.as_ref().clone());
        let mut status = self.count();
        self.copy_failure(&mut status);
        self.store(status);
        std::mem::replace(&mut self.deployment, planned)
    }

    fn store(&mut self, status: DeploymentStatus) {
        // Absent and empty are the same on the wire; keep the original to avoid a no-op update.
        if !crate::template::semantically_equal(self.deployment.status(), &status) {
            self.deployment.set(Deployment::STATUS, status);
        }
    }

    /// Updates the counts and the `Progressing` condition during a rollout.
    pub(super) fn sync_rollout_status(&mut self) {
        let mut status = self.count();
        let Some(deadline) = self.progress_deadline() else {
            conditions::remove(&mut status, PROGRESSING);
            self.copy_failure(&mut status);
            self.store(status);
            return;
        };
        let current = conditions::get(&status, PROGRESSING).cloned();
        let done = status.replicas() == status.updated_replicas()
            && current.as_ref().is_some_and(|c| c.reason() == NEW_SET_AVAILABLE);
        if !done {
            self.update_progressing(&mut status, current, deadline);
        }
        self.copy_failure(&mut status);
        self.check_again(&status, deadline);
        self.store(status);
    }

    fn update_progressing(
        &self,
        status: &mut DeploymentStatus,
        current: Option<DeploymentCondition>,
        deadline: i64,
    ) {
        let subject = match (self.new, &self.creation) {
            (Some(new), _) => format!("ReplicaSet \"{}\"", self.sets[new].now.name()),
            (None, Some(set)) => format!("ReplicaSet \"{}\"", set.name()),
            (None, None) => format!("Deployment \"{}\"", self.deployment.name()),
        };
        let now = self.now;
        // Old pods have appeared beside a finished rollout's, and their replacement has a deadline too.
        let restarts =
            self.new.is_some() && current.as_ref().is_some_and(|c| c.reason() == NEW_SET_AVAILABLE);
        if self.complete(status) {
            let text = format!("{subject} has successfully progressed.");
            conditions::set(status, condition(PROGRESSING, "True", NEW_SET_AVAILABLE, text, now));
        } else if restarts || self.progressing(status) {
            let text = format!("{subject} is progressing.");
            let mut new = condition(PROGRESSING, "True", "ReplicaSetUpdated", text, now);
            if let Some(current) = current {
                if current.status() == "True" {
                    new.copy_from(DeploymentCondition::LAST_TRANSITION_TIME, &current);
                }
                conditions::remove(status, PROGRESSING);
            }
            conditions::set(status, new);
        } else if self.timed_out(current.as_ref(), deadline) {
            let text = format!("{subject} has timed out progressing.");
            conditions::set(status, condition(PROGRESSING, "False", TIMED_OUT, text, now));
        }
    }

    /// Whether the stored status says that the rollout is done.
    pub(super) fn is_complete(&self) -> bool {
        self.complete(self.deployment.status())
    }

    fn complete(&self, status: &DeploymentStatus) -> bool {
        let wanted = self.wanted();
        status.updated_replicas() == wanted
            && status.replicas() == wanted
            && status.available_replicas() == wanted
            && status.observed_generation() >= self.deployment.generation()
    }

    fn progressing(&self, new: &DeploymentStatus) -> bool {
        let old = self.original.status();
        let olds = |status: &DeploymentStatus| status.replicas() - status.updated_replicas();
        new.updated_replicas() > old.updated_replicas()
            || olds(new) < olds(old)
            || new.ready_replicas() > old.ready_replicas()
            || new.available_replicas() > old.available_replicas()
    }

    fn timed_out(&self, current: Option<&DeploymentCondition>, deadline: i64) -> bool {
        let Some(current) = current else { return false };
        match current.reason() {
            NEW_SET_AVAILABLE => false,
            TIMED_OUT => true,
            _ => current.last_update_time().get().is_some_and(|at| plus_seconds(at, deadline) < self.now),
        }
    }

    /// Requeues the Deployment for its progress deadline.
    fn check_again(&mut self, status: &DeploymentStatus, deadline: i64) {
        let Some(current) = conditions::get(status, PROGRESSING) else { return };
        // The deadline does not apply to a finished rollout.
        if self.complete(status) || matches!(current.reason(), TIMED_OUT | NEW_SET_AVAILABLE) {
            return;
        }
        let Some(at) = current.last_update_time().get() else { return };
        let after = until(plus_seconds(at, deadline), self.now);
        self.requeue = Some(after + Duration::from_secs(1));
    }

    fn copy_failure(&self, status: &mut DeploymentStatus) {
        let order = self.new.into_iter().chain(self.olds());
        let failure = order
            .flat_map(|index| self.sets[index].now.status().conditions())
            .find(|condition| condition.type_() == REPLICA_FAILURE);
        // Setting a condition keeps the old message if the reason is the same.
        let copied = conditions::get(status, REPLICA_FAILURE).map(DeploymentCondition::message);
        if failure.zip(copied).is_some_and(|(failure, copied)| failure.message() != copied) {
            conditions::remove(status, REPLICA_FAILURE);
        }
        match failure {
            Some(c) => conditions::set(
                status,
                DeploymentCondition::default()
                    .with(DeploymentCondition::TYPE, c.type_())
                    .with(DeploymentCondition::STATUS, c.status())
                    .with_or_omit(DeploymentCondition::REASON, c.reason())
                    .with_or_omit(DeploymentCondition::MESSAGE, c.message())
                    .with(DeploymentCondition::LAST_TRANSITION_TIME, c.last_transition_time())
                    .with(DeploymentCondition::LAST_UPDATE_TIME, c.last_transition_time()),
            ),
            None => conditions::remove(status, REPLICA_FAILURE),
        }
    }
}
