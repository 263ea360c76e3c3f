//! The Deployment controller: rolling update, recreate, proportional scaling, revisions, rollback and progress.
//!
//! A pass works on copies of the Deployment and its ReplicaSets. Each object that changed gets one write at the end, so
//! a pass never conflicts with itself. Pods are left to their ReplicaSets.
//! Matches upstream's pkg/controller/deployment; a hash collision is detected when the create request fails.
//!
//! Unlike upstream, the replica counts and `observedGeneration` are updated even if the new ReplicaSet cannot be
//! created, so that an exceeded quota cannot hide an outage. A rollout counts at most `spec.replicas` available pods
//! for each ReplicaSet, so that it does not exceed `maxUnavailable`. Proportional scaling removes the whole excess over
//! `replicas` plus `maxSurge` and enlarges no ReplicaSet meanwhile, where upstream can further enlarge an old one that
//! was scaled up by hand.

mod conditions;
mod revisions;
mod rollback;
mod rollout;
mod scaling;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View as _;
use isopod_api::view::apps::{Deployment, DeploymentSpec, DeploymentStatus, ReplicaSet};
use isopod_api::view::core::Pod;
use jiff::Timestamp;

use crate::claim::claim;
use crate::labels;
use crate::meta::reference;
use crate::plan::{Action, Event, Plan};

pub use revisions::{REVISION, REVISION_HISTORY, replica_set_name};
pub use scaling::{max_surge, max_unavailable};

/// The cluster state that one Deployment is reconciled against.
#[derive(Debug, Default)]
pub struct View {
    /// ReplicaSets that the Deployment controls, and the orphans that it may adopt.
    pub replica_sets: Vec<Arc<ReplicaSet>>,
    /// Pods by the uid of the ReplicaSet that controls them; asked for only by the Recreate strategy.
    pub pods: BTreeMap<String, Vec<Arc<Pod>>>,
    /// The cache has a ReplicaSet called [`replica_set_name`], whoever controls it.
    pub name_taken: bool,
}

/// A ReplicaSet during a pass.
struct Replica {
    original: Arc<ReplicaSet>,
    now: ReplicaSet,
    events: Vec<Event>,
}

impl Replica {
    fn replicas(&self) -> i64 {
        self.now.spec().replicas().unwrap_or(1)
    }
    fn status_replicas(&self) -> i64 {
        self.now.status().replicas()
    }
    fn available(&self) -> i64 {
        self.now.status().available_replicas()
    }
    fn ready(&self) -> i64 {
        self.now.status().ready_replicas()
    }
}

/// One pass over one Deployment.
struct Pass {
    original: Arc<Deployment>,
    deployment: Deployment,
    /// ReplicaSets, oldest first.
    sets: Vec<Replica>,
    /// Index of the ReplicaSet with the current template.
    new: Option<usize>,
    /// A ReplicaSet to create, with its wanted revision.
    creation: Option<ReplicaSet>,
    deletions: Vec<Action>,
    /// The update of the Deployment that ends a rollback.
    rollback: Option<Action>,
    pods: BTreeMap<String, Vec<Arc<Pod>>>,
    now: Timestamp,
    requeue: Option<std::time::Duration>,
}

/// Reconciles one Deployment.
pub fn reconcile(deployment: &Arc<Deployment>, view: View, now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let spec = deployment.spec();
    if labels::is_empty(spec.selector()) {
        return selecting_all(deployment);
    }
    let mut claimed = claim(
        deployment.as_ref(),
        &view.replica_sets,
        |set| labels::matches(spec.selector(), set.labels()),
        None,
    );
    if let Some(step) = claimed.step() {
        // Continue when the informer reports the adopted sets with their new owner.
        plan.steps.push(step);
        return plan;
    }
    let mut sets = claimed.owned;
    sets.sort_by(|a, b| a.created().cmp(&b.created()).then_with(|| a.name().cmp(b.name())));
    let sets: Vec<Replica> = sets
        .into_iter()
        .map(|original| Replica { now: original.as_ref().clone(), original, events: Vec::new() })
        .collect();
    let mut pass = Pass {
        original: deployment.clone(),
        deployment: deployment.as_ref().clone(),
        new: None,
        sets,
        creation: None,
        deletions: Vec::new(),
        rollback: None,
        pods: view.pods,
        now,
        requeue: None,
    };
    pass.new = pass.find_new();
    pass.decide();
    pass.finish(view.name_taken)
}

fn selecting_all(deployment: &Arc<Deployment>) -> Plan {
    let mut plan = Plan::nothing();
    plan.note(Event::warning(
        reference(deployment.as_ref()),
        "SelectingAll",
        "This deployment is selecting all pods. A non-empty selector is required.",
    ));
    let observed = deployment.status().observed_generation();
    if observed < deployment.generation() {
        let mut copy = deployment.as_ref().clone();
        copy.status_mut().set(DeploymentStatus::OBSERVED_GENERATION, deployment.generation());
        plan.push(Action::update_status(&copy));
    }
    plan
}

impl Pass {
    fn spec(&self) -> &DeploymentSpec {
        self.deployment.spec()
    }
    fn status(&mut self) -> &mut DeploymentStatus {
        self.deployment.status_mut()
    }
    fn wanted(&self) -> i64 {
        self.spec().replicas().unwrap_or(1)
    }
    fn olds(&self) -> Vec<usize> {
        (0..self.sets.len()).filter(|index| Some(*index) != self.new).collect()
    }
    fn active_olds(&self) -> Vec<usize> {
        self.olds().into_iter().filter(|index| self.sets[*index].replicas() > 0).collect()
    }

    fn decide(&mut self) {
        if self.deployment.deleting() {
            self.sync_revision(false);
            self.sync_status();
            return;
        }
        self.check_paused();
        if self.spec().paused() {
            self.sync_revision(false);
            self.scale();
            if self.rollback_to().is_none() {
                self.clean_up();
            }
            self.sync_status();
            return;
        }
        if let Some(revision) = self.rollback_to() {
            self.roll_back(revision);
            return;
        }
        self.sync_revision(false);
        if self.is_scaling() {
            self.scale();
            self.sync_status();
            return;
        }
        if self.is_rolling() { self.roll() } else { self.recreate() }
    }

    /// Turns what changed into writes.
    fn finish(mut self, name_taken: bool) -> Plan {
        let mut plan = Plan::nothing();
        plan.requeue_after = self.requeue;
        let creation = self.creation.take().map(|set| (set, self.without_creation()));
        for set in self.sets {
            if set.now != *set.original {
                let mut action = Action::update(&set.now);
                action.on_ok = set.events;
                plan.push(action);
            }
        }
        for deletion in self.deletions {
            plan.push(deletion);
        }
        if let Some(rollback) = self.rollback {
            plan.push(rollback);
            return plan;
        }
        let changed = self.deployment != *self.original;
        match creation {
            Some((set, refused)) => revisions::create(
                &mut plan,
                &self.original,
                self.deployment,
                refused,
                set,
                name_taken,
                self.now,
            ),
            // Not after a failed write: `observedGeneration` says that the ReplicaSets follow the spec.
            None if changed => plan.push(Action::update_status(&self.deployment)),
            None => {}
        }
        plan
    }
}

#[cfg(test)]
mod tests;
