//! The ControllerRevisions of a StatefulSet: the one that its pods have, and the one that they are updated to.

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{ControllerRevision, StatefulSet, StatefulSetSpec, StatefulSetStatus};
use isopod_api::view::core::{Pod, PodTemplateSpec};
use isopod_api::view::meta::ObjectMeta;

use super::pod::revision_of;
use crate::history;
use crate::meta::set_label;
use crate::plan::{Action, Plan};

/// Label of revisions with their hash.
const HASH_LABEL: &str = "controller.kubernetes.io/hash";

pub(super) struct Revision {
    pub(super) name: String,
    pub(super) template: PodTemplateSpec,
}

/// The name of the deleted revision from which pods of this very spec were made. Hashing the template again may give
/// another name, and so restart them: the revision may come from another release, or precede a collision.
fn deleted_name<'a>(
    set: &'a StatefulSet,
    all: &[Arc<ControllerRevision>],
    pods: &[Arc<Pod>],
) -> Option<&'a str> {
    let name = set.status().update_revision();
    let is_reusable = set.status().observed_generation() == set.generation()
        && !name.is_empty()
        && all.iter().all(|revision| revision.name() != name)
        && pods.iter().any(|pod| revision_of(pod) == name);
    is_reusable.then_some(name)
}

/// The current and the update revision; `None` while the update revision has yet to be created.
pub(super) fn find(
    set: &Arc<StatefulSet>,
    spec: &StatefulSetSpec,
    all: &[Arc<ControllerRevision>],
    pods: &[Arc<Pod>],
    plan: &mut Plan,
) -> Option<(Revision, Revision)> {
    let data = history::data(spec.template());
    let highest = history::next_number(all) - 1;
    // An adopted revision can have the same template as one in use; switching between them would restart every pod.
    let reported = set.status().update_revision();
    let equal = all.iter().filter(|revision| history::holds(revision, &data)).max_by_key(|revision| {
        let in_use = pods.iter().any(|pod| revision_of(pod) == revision.name());
        (reported == revision.name(), in_use, revision.revision())
    });
    let equal = equal.or_else(|| {
        let latest = all.iter().max_by_key(|revision| revision.revision());
        latest.filter(|latest| history::holds_after_defaulting(latest, spec.template()))
    });
    // Another revision of the same template is no substitute for a deleted one, since the pods have its name.
    let deleted = deleted_name(set, all, pods);
    let Some(update) = equal.filter(|_| deleted.is_none()) else {
        if set.deleting() {
            // Its revisions are being orphaned or deleted; a new one would be left behind.
            return None;
        }
        // The first status turns no count into 0. If that changed the hash, a revision that is deleted would return
        // under another name, and restart every pod.
        let collisions = set.status().collision_count().filter(|count| *count != 0);
        let mut new = history::make(set.as_ref(), spec.template(), highest + 1, collisions, HASH_LABEL);
        let mut collided = set.as_ref().clone();
        collided.status_mut().set(StatefulSetStatus::COLLISION_COUNT, collisions.unwrap_or(0) + 1);
        if let Some(name) = deleted.filter(|name| *name != new.name()) {
            new.metadata_mut().set(ObjectMeta::NAME, name);
            set_label(new.metadata_mut(), HASH_LABEL, name.rsplit('-').next().unwrap_or(name));
            // If the name is taken, the next pass must not try it again.
            collided.status_mut().remove(StatefulSetStatus::UPDATE_REVISION);
        }
        history::create(plan, &new, Action::update_status(&collided));
        return None;
    };
    if update.revision() < highest {
        // A rollback to an old template makes its revision the newest.
        let mut copy = update.as_ref().clone();
        copy.set(ControllerRevision::REVISION, highest + 1);
        plan.push(Action::update(&copy));
    }
    let update = Revision { name: update.name().to_owned(), template: spec.template().clone() };
    let named = set.status().current_revision().to_owned();
    let current = all
        .iter()
        .find(|revision| revision.name() == named)
        .and_then(|revision| Some(Revision { name: named.clone(), template: history::template(revision)? }))
        .unwrap_or_else(|| Revision { name: update.name.clone(), template: update.template.clone() });
    Some((current, update))
}
