//! ControllerRevisions: the template history of a DaemonSet or StatefulSet.

use std::sync::Arc;

use isopod_api::view::View;
use isopod_api::view::apps::{ControllerRevision, StatefulSet};
use isopod_api::view::core::PodTemplateSpec;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};

use crate::meta::dependent;
use crate::plan::{Action, Plan, Step, Tolerate};
use crate::template::{canonical, equal, hash_json};
use isopod_api::kind::{ApiObject, BuiltInKind};

/// Label of pods with the hash or name of their revision.
pub const REVISION_HASH: &str = "controller-revision-hash";
/// The longest owner name that leaves room for the hash suffix.
const PREFIX_MAX: usize = 223;

/// A template as a revision stores it: a patch that replaces the template.
pub fn data(template: &PodTemplateSpec) -> Value {
    let mut template = canonical(template);
    template["$patch"] = json!("replace");
    json!({ "spec": { "template": template } })
}

/// Hash of a revision's data.
pub fn hash(data: &Value, collisions: Option<i64>) -> String {
    hash_json(data.to_json(), collisions)
}

/// The template in a revision's data, which has the same place for DaemonSets.
fn template_in(data: &Value) -> Value {
    StatefulSet::of(data).spec().template().json().clone()
}

/// The template that a revision stores.
pub fn template(revision: &ControllerRevision) -> Option<PodTemplateSpec> {
    let mut value = template_in(revision.data());
    value.as_object_mut()?.remove("$patch");
    Some(PodTemplateSpec::from_json(value))
}

/// Whether a revision stores these data.
pub fn holds(revision: &ControllerRevision, data: &Value) -> bool {
    let stored = revision.data();
    !stored.is_null() && (stored == data || equal(template_in(stored), template_in(data)))
}

/// Whether a StatefulSet's revision stores this template, apart from defaults that a later version has added.
pub fn holds_after_defaulting(revision: &ControllerRevision, wanted: &PodTemplateSpec) -> bool {
    template(revision).is_some_and(|stored| {
        let mut set = json!({ "spec": { "template": canonical(&stored) } });
        isopod_api::defaults::apply("apps", "v1", "StatefulSet", &mut set);
        equal(template_in(&set), canonical(wanted))
    })
}

/// The next revision number.
pub fn next_number(revisions: &[Arc<ControllerRevision>]) -> i64 {
    revisions.iter().map(|revision| revision.revision()).max().unwrap_or(0) + 1
}

/// A new ControllerRevision for an owner, labelled with its hash.
pub fn make<O: BuiltInKind>(
    owner: &O,
    template: &PodTemplateSpec,
    number: i64,
    collisions: Option<i64>,
    hash_label: &str,
) -> ControllerRevision {
    let data = data(template);
    let hash = hash(&data, collisions);
    let prefix: String = owner.name().chars().take(PREFIX_MAX).collect();
    let mut revision: ControllerRevision = dependent(owner, &format!("{prefix}-{hash}"), template.metadata());
    revision
        .metadata_mut()
        .set(ObjectMeta::ANNOTATIONS, owner.annotations())
        .labels_mut()
        .insert(hash_label, hash);
    revision.with(ControllerRevision::DATA, data).with(ControllerRevision::REVISION, number)
}

/// Plans the creation of a revision. A name that is taken is a hash collision: `collided` then raises the owner's
/// collision count, and the next hash avoids it.
pub fn create(plan: &mut Plan, revision: &ControllerRevision, collided: Action) {
    let tolerate = Tolerate { terminating: true, already_exists: true, ..Tolerate::default() };
    plan.push(Action::create(revision).tolerating(tolerate));
    plan.then = Some(Box::new(move |outcome| match outcome.results.last() {
        Some(Err(error)) if error.is_already_exists() => {
            Plan { steps: vec![Step::One(collided)], retry: true, ..Plan::nothing() }
        }
        _ => Plan::nothing(),
    }));
}

/// Deletions of revisions that no pod uses, oldest first, beyond the limit; a negative one keeps all.
pub fn truncate(
    revisions: &[Arc<ControllerRevision>],
    is_live: impl Fn(&ControllerRevision) -> bool,
    limit: i64,
) -> Vec<Action> {
    let mut idle: Vec<_> = revisions.iter().filter(|revision| !is_live(revision)).collect();
    idle.sort_by_key(|revision| revision.revision());
    let surplus = idle.len().saturating_sub(usize::try_from(limit).unwrap_or(usize::MAX));
    // Deleting an object again yields no event, so the owner would wait for one in vain.
    let surplus = idle.into_iter().take(surplus).filter(|revision| !revision.deleting());
    surplus.map(|revision| Action::delete(revision.as_ref())).collect()
}
