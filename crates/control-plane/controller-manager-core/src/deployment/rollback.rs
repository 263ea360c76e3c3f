//! Rollback through the annotation `deprecated.deployment.rollback.to`.
//!
//! The Deployment gets the template and the annotations of that revision's ReplicaSet; the next pass rolls them out.

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};

use super::Pass;
use super::revisions::{NOT_INHERITED, ROLLBACK_TO, revision};
use crate::meta::{Meta, reference};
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
        if self.creation.is_some() {
            return;
        }
        let mut numbers: Vec<i64> = self.sets.iter().map(|set| revision(&set.now)).collect();
        numbers.sort_unstable();
        let number = if wanted == 0 { numbers.iter().rev().nth(1).copied().unwrap_or(0) } else { wanted };
        let mut copy = self.deployment.clone();
        copy.metadata.annotations.get_or_insert_default().remove(ROLLBACK_TO);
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
    let template = set.spec.as_ref().and_then(|spec| spec.template.as_ref());
    let (Some(spec), Some(template)) = (&mut deployment.spec, template) else { return false };
    if equal_ignoring_hash(&spec.template, template) {
        return false;
    }
    spec.template = template.clone();
    if let Some(labels) = spec.template.metadata.as_mut().and_then(|meta| meta.labels.as_mut()) {
        labels.remove(POD_TEMPLATE_HASH);
    }
    let annotations = deployment.metadata.annotations.get_or_insert_default();
    annotations.retain(|name, _| NOT_INHERITED.contains(&name.as_str()));
    let inherited = set.annotations().iter().filter(|(name, _)| !NOT_INHERITED.contains(&name.as_str()));
    annotations.extend(inherited.map(|(name, value)| (name.clone(), value.clone())));
    true
}
