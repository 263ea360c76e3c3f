//! The ControllerRevision for a DaemonSet's current template.

use std::collections::BTreeSet;
use std::sync::Arc;

use isopod_api::json;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{ControllerRevision, DaemonSet, DaemonSetSpec, DaemonSetStatus};
use isopod_api::view::core::Pod;

use crate::claim::Claim;
use crate::history::{self, REVISION_HASH};
use crate::labels;
use crate::meta::set_label;
use crate::plan::{Action, PatchKind, Plan, Target, Tolerate};

/// The current revision's hash, and its renumbering after a rollback.
pub(super) struct CurrentRevision {
    pub(super) hash: String,
    pub(super) update: Option<Action>,
    /// Hashes of other revisions with the same template.
    pub(super) twins: BTreeSet<String>,
}

/// Adopts and releases revisions by the selector. The one with the current template is never released: its name would
/// count as a hash collision, and the new hash would restart every pod.
pub(super) fn claim(
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    candidates: &[Arc<ControllerRevision>],
) -> Claim<ControllerRevision> {
    let is_own = |revision: &ControllerRevision| {
        labels::matches(spec.selector(), revision.labels())
            || (revision.controlled_by(set.uid())
                && history::holds(revision, &history::data(spec.template())))
    };
    crate::claim::claim(set, candidates, is_own, None)
}

/// The revision with the current template, if there is one.
pub(super) fn current(
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    revisions: &[Arc<ControllerRevision>],
) -> Option<CurrentRevision> {
    let data = history::data(spec.template());
    let matching: Vec<_> = revisions.iter().filter(|revision| history::holds(revision, &data)).collect();
    let highest = history::next_number(revisions) - 1;
    let found = matching.iter().max_by_key(|revision| revision.revision())?;
    let label = found.labels().get(REVISION_HASH).map(str::to_owned);
    let hash = label.clone().unwrap_or_else(|| history::hash(&data, set.status().collision_count()));
    let stale = found.revision() < highest || label.is_none();
    let update = stale.then(|| {
        let mut copy = found.as_ref().clone();
        copy.set(
            ControllerRevision::REVISION,
            if found.revision() < highest { highest + 1 } else { found.revision() },
        );
        set_label(copy.metadata_mut(), REVISION_HASH, hash.clone());
        Action::update(&copy)
    });
    let twins = matching.iter().filter_map(|revision| revision.labels().get(REVISION_HASH));
    let twins = twins.filter(|other| *other != hash).map(str::to_owned).collect();
    Some(CurrentRevision { hash, update, twins })
}

/// Moves a pod from a duplicate revision, which has the same template, to the current one, so that the duplicate can be
/// deleted.
///
/// Unlike upstream, duplicates stay until the history limit is reached, since their creator may still be using them.
pub(super) fn relabel(pod: &Pod, hash: &str) -> Action {
    let body = json!({ "metadata": { "uid": pod.uid(), "labels": { REVISION_HASH: hash } } });
    let tolerate = Tolerate { not_found: true, conflict: true, ..Tolerate::default() };
    Action::patch(Target::of(pod), PatchKind::Merge, body).tolerating(tolerate)
}

/// Deletions of old revisions beyond the limit. One that a pod uses stays, but counts towards the limit.
pub(super) fn truncate(
    spec: &DaemonSetSpec,
    revisions: &[Arc<ControllerRevision>],
    current: &str,
    pods: &[Arc<Pod>],
) -> Vec<Action> {
    let used: BTreeSet<&str> = pods.iter().filter_map(|pod| pod.labels().get(REVISION_HASH)).collect();
    let is_current = |revision: &ControllerRevision| {
        revision.labels().get(REVISION_HASH).is_some_and(|hash| hash == current)
    };
    let is_used = |revision: &ControllerRevision| {
        revision.labels().get(REVISION_HASH).is_some_and(|hash| used.contains(hash))
    };
    let kept = revisions.iter().filter(|revision| is_used(revision) && !is_current(revision)).count();
    let limit =
        spec.revision_history_limit().unwrap_or(10).saturating_sub(i64::try_from(kept).unwrap_or(i64::MAX));
    history::truncate(revisions, |revision| is_current(revision) || is_used(revision), limit.max(0))
}

/// Plans the creation of the revision with the current template.
pub(super) fn create(
    plan: &mut Plan,
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    revisions: &[Arc<ControllerRevision>],
) {
    let collisions = set.status().collision_count();
    let new = history::make(set, spec.template(), history::next_number(revisions), collisions, REVISION_HASH);
    let mut collided = set.clone();
    collided.status_mut().set(DaemonSetStatus::COLLISION_COUNT, collisions.unwrap_or(0) + 1);
    history::create(plan, &new, Action::update_status(&collided));
}
