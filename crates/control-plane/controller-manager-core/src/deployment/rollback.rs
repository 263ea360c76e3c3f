//! Rollback through the annotation `deprecated.deployment.rollback.to`.
//!
//! The Deployment gets the template and the annotations of that revision's ReplicaSet; the next pass rolls them out.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{Deployment, DeploymentSpec, ReplicaSet, ReplicaSetSpec};

use super::Pass;
use super::revisions::{NOT_INHERITED, ROLLBACK_TO, revision};
use crate::meta::reference;
use crate::plan::{Action, Event};
use crate::template::{POD_TEMPLATE_HASH, equal_ignoring_hash};

impl Pass {
    /// The revision that the annotation asks for, if it is a number.
    pub(super) fn rollback_to(&self) -> Option<i64> {
        self.deployment.annotations().get(ROLLBACK_TO)?.parse().ok()
    }

    /// Plans the update that restores a revision and removes the annotation.
    pub(super) fn roll_back(&mut self, wanted: i64) {
        // The current template gets its revision first, so that the previous one is defined.
        self.sync_revision(true);
        let is_rolling = self.is_rolling();
        if let Some(set) = &mut self.creation {
            if !is_rolling {
                // Recreate starts a revision only after the pods of all others have ended.
                set.spec_mut().set(ReplicaSetSpec::REPLICAS, 0);
            }
            return;
        }
        let mut numbers: Vec<i64> = self.sets.iter().map(|set| revision(&set.now)).collect();
        numbers.sort_unstable();
        let number = if wanted == 0 { numbers.iter().rev().nth(1).copied().unwrap_or(0) } else { wanted };
        let mut copy = self.deployment.clone();
        copy.metadata_mut().annotations_mut().remove_key(ROLLBACK_TO);
        let (about, name) = (reference(&copy), self.deployment.name());
        let not_found = |text| Event::warning(about.clone(), "DeploymentRollbackRevisionNotFound", text);
        let event = match self.sets.iter().find(|set| revision(&set.now) == number) {
            _ if number == 0 => not_found("Unable to find last revision."),
            None => not_found("Unable to find the revision to rollback to."),
            Some(set) => {
                if restore(&mut copy, &set.now) {
                    let text = format!("Rolled back deployment {name:?} to revision {number}");
                    Event::normal(about, "DeploymentRollback", text)
                } else {
                    let text = format!(
                        "The rollback revision contains the same template as current deployment {name:?}"
                    );
                    Event::warning(about, "DeploymentRollbackTemplateUnchanged", text)
                }
            }
        };
        self.rollback = Some(Action::update(&copy).ok_event(event));
    }
}

/// Copies the set's template and annotations; false if the Deployment already has that template.
fn restore(deployment: &mut Deployment, set: &ReplicaSet) -> bool {
    let mut template = set.spec().template().clone();
    if !template.is_set() || equal_ignoring_hash(deployment.spec().template(), &template) {
        return false;
    }
    template.metadata_mut().labels_mut().remove_key(POD_TEMPLATE_HASH);
    deployment.spec_mut().set(DeploymentSpec::TEMPLATE, template);
    let annotations = deployment.metadata_mut().annotations_mut();
    annotations.retain(|name, _| NOT_INHERITED.contains(&name));
    let inherited = set.annotations().iter().filter(|(name, _)| !NOT_INHERITED.contains(name));
    inherited.for_each(|(name, value)| annotations.insert(name, value));
    true
}
