//! Deployment revisions: the current ReplicaSet, numbering, creation, hash collisions and the history limit.

use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::apps::{Deployment, DeploymentCondition, DeploymentStatus, ReplicaSet, ReplicaSetSpec};
use isopod_api::view::meta::ObjectMeta;
use jiff::Timestamp;

use super::scaling::{DESIRED, MAX};
use super::{Pass, conditions, max_surge};
use crate::meta::{dependent, reference, set_annotation, set_label};
use crate::plan::{Action, ApiError, Event, Outcome, Plan, Tail, Tolerate};
use crate::template::{POD_TEMPLATE_HASH, equal_ignoring_hash, hash};

/// Annotation with the revision of a Deployment and of each of its ReplicaSets.
pub const REVISION: &str = "deployment.kubernetes.io/revision";
/// Annotation with the revisions that a ReplicaSet had before a rollback reused it.
pub const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";
/// Characters of history kept.
const HISTORY_CHARS_MAX: usize = 2000;
/// Annotations of a Deployment that its ReplicaSets do not inherit.
pub(super) const NOT_INHERITED: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    REVISION_HISTORY,
    DESIRED,
    MAX,
    ROLLBACK_TO,
];
/// Annotation that asks for a rollback to a revision; 0 is the previous one.
pub(super) const ROLLBACK_TO: &str = "deprecated.deployment.rollback.to";
/// The longest name of a ReplicaSet.
const NAME_MAX: usize = 253;

fn template_hash(deployment: &Deployment) -> String {
    let collisions = deployment.status().collision_count();
    hash(deployment.spec().template(), collisions)
}

/// The name that a new ReplicaSet of the Deployment would get.
pub fn replica_set_name(deployment: &Deployment) -> String {
    let suffix = format!("-{}", template_hash(deployment));
    deployment.name().chars().take(NAME_MAX - suffix.len()).chain(suffix.chars()).collect()
}

pub(super) fn revision(set: &ReplicaSet) -> i64 {
    set.annotations().get(REVISION).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Copies annotations and numbers the set; true if something changed.
fn annotate(deployment: &Deployment, set: &mut ReplicaSet, new_revision: i64) -> bool {
    let before = set.annotations().clone();
    for (name, value) in deployment.annotations().iter() {
        if !NOT_INHERITED.contains(&name) {
            set_annotation(set.metadata_mut(), name, value);
        }
    }
    let old = set.annotations().get(REVISION).map(str::to_owned);
    let old_number = match &old {
        None => 0,
        Some(text) if text.is_empty() => 0,
        Some(text) => match text.parse::<i64>() {
            Ok(number) => number,
            // The annotation is not a number: leave it alone.
            Err(_) => return before != *set.annotations(),
        },
    };
    if old_number < new_revision {
        set_annotation(set.metadata_mut(), REVISION, new_revision.to_string());
        if let Some(old) = old {
            let history = set.annotations().get(REVISION_HISTORY).unwrap_or_default();
            if let Some(history) = extend_history(history, &old) {
                set_annotation(set.metadata_mut(), REVISION_HISTORY, history);
            }
        }
    }
    before != *set.annotations()
}

fn extend_history(history: &str, revision: &str) -> Option<String> {
    let mut parts: Vec<&str> = history.split(',').filter(|part| !part.is_empty()).collect();
    parts.push(revision);
    while parts.len() > 1 && parts.iter().map(|part| part.len() + 1).sum::<usize>() - 1 > HISTORY_CHARS_MAX {
        parts.remove(0);
    }
    let text = parts.join(",");
    (text.len() <= HISTORY_CHARS_MAX).then_some(text)
}

impl Pass {
    /// The oldest ReplicaSet with the Deployment's template.
    pub(super) fn find_new(&self) -> Option<usize> {
        let template = self.spec().template();
        self.sets.iter().position(|set| {
            let theirs = set.now.spec().template().if_set();
            theirs.is_some_and(|theirs| equal_ignoring_hash(template, theirs))
        })
    }

    fn next_revision(&self) -> i64 {
        self.olds().into_iter().map(|index| revision(&self.sets[index].now)).max().unwrap_or(0) + 1
    }

    /// Brings annotations and revision of the current set up to date, or plans its creation.
    pub(super) fn sync_revision(&mut self, create: bool) {
        let next = self.next_revision();
        if let Some(new) = self.new {
            let min_ready = self.spec().min_ready_seconds();
            let deployment = self.deployment.clone();
            let set = &mut self.sets[new];
            annotate(&deployment, &mut set.now, next);
            if set.now.spec().min_ready_seconds() != min_ready {
                set.now.spec_mut().set(ReplicaSetSpec::MIN_READY_SECONDS, min_ready);
            }
            let (name, number) =
                (set.now.name().to_owned(), set.now.annotations().get(REVISION).map(str::to_owned));
            // A rollback creates no set, and the status update that follows a creation may have failed. Upstream then
            // keeps the last rollout's condition: its timeout, or its success, to which no deadline applies.
            let progress = conditions::get(deployment.status(), conditions::PROGRESSING);
            let is_unrecorded = !deployment.spec().paused()
                && progress
                    .and_then(|c| c.field(DeploymentCondition::MESSAGE).get())
                    .is_some_and(|text| !text.contains(&name))
                && (deployment.annotations().get(REVISION) != number.as_deref()
                    || progress.is_some_and(|c| c.reason() == conditions::NEW_SET_AVAILABLE));
            let is_reused = set.now.annotations().contains_key(REVISION_HISTORY);
            let has_pods = set.status_replicas() > 0;
            self.set_revision(number);
            let (reason, text) = match (is_unrecorded && !is_reused, has_pods) {
                (true, true) => ("ReplicaSetUpdated", format!("ReplicaSet \"{name}\" is progressing.")),
                (true, false) => ("NewReplicaSetCreated", format!("Created new replica set \"{name}\"")),
                (false, _) => ("FoundNewReplicaSet", format!("Found new replica set \"{name}\"")),
            };
            self.note_progress(reason, text, !is_unrecorded);
        } else if create && self.creation.is_none() {
            let set = self.make_set(next);
            self.set_revision(Some(next.to_string()));
            let text = format!("Created new replica set \"{}\"", set.name());
            self.note_progress("NewReplicaSetCreated", text, false);
            self.creation = Some(set);
        }
    }

    fn set_revision(&mut self, number: Option<String>) {
        if let Some(number) = number
            && self.deployment.annotations().get(REVISION) != Some(&number)
        {
            set_annotation(self.deployment.metadata_mut(), REVISION, number);
        }
    }

    fn note_progress(&mut self, reason: &'static str, message: String, only_if_absent: bool) {
        if self.progress_deadline().is_none() {
            return;
        }
        let now = self.now;
        let status = self.status();
        if only_if_absent && conditions::get(status, conditions::PROGRESSING).is_some() {
            return;
        }
        conditions::set(status, conditions::condition(conditions::PROGRESSING, "True", reason, message, now));
    }

    fn make_set(&self, number: i64) -> ReplicaSet {
        let spec = self.spec();
        let hash = template_hash(&self.deployment);
        let mut template = spec.template().clone();
        set_label(template.metadata_mut(), POD_TEMPLATE_HASH, &hash);
        let mut selector = spec.selector().clone();
        selector.match_labels_mut().insert(POD_TEMPLATE_HASH, &hash);
        let replicas = self.new_set_size(0);
        let metadata = ObjectMeta::default().with(ObjectMeta::LABELS, template.metadata().labels());
        let set_spec = ReplicaSetSpec::default()
            .with(ReplicaSetSpec::REPLICAS, replicas)
            .with(ReplicaSetSpec::SELECTOR, selector)
            .with(ReplicaSetSpec::TEMPLATE, template)
            .with_or_omit(ReplicaSetSpec::MIN_READY_SECONDS, spec.min_ready_seconds());
        let name = replica_set_name(&self.deployment);
        let mut set =
            dependent::<ReplicaSet>(&self.deployment, &name, &metadata).with(ReplicaSet::SPEC, set_spec);
        annotate(&self.deployment, &mut set, number);
        let wanted = self.wanted();
        set_annotation(set.metadata_mut(), DESIRED, wanted.to_string());
        set_annotation(set.metadata_mut(), MAX, (wanted + max_surge(&self.deployment)).to_string());
        set
    }

    /// Deletes old, empty ReplicaSets beyond the history limit, lowest revision first.
    pub(super) fn clean_up(&mut self) {
        let Some(limit) = self.spec().revision_history_limit().filter(|limit| *limit != i64::from(i32::MAX))
        else {
            return;
        };
        let mut old: Vec<usize> =
            self.olds().into_iter().filter(|index| !self.sets[*index].now.deleting()).collect();
        let surplus = old.len().saturating_sub(usize::try_from(limit).unwrap_or(0));
        old.sort_by_key(|index| revision(&self.sets[*index].now));
        for index in old.into_iter().take(surplus) {
            let set = &self.sets[index];
            // Recreate finds the pods that it must wait for through their ReplicaSet.
            if self.has_running_pods(index) {
                continue;
            }
            let observed = set.now.status().observed_generation();
            if set.status_replicas() == 0 && set.replicas() == 0 && set.now.generation() <= observed {
                self.deletions.push(Action::delete(&set.now));
            }
        }
    }
}

/// Plans the creation of the new ReplicaSet, and the status update that depends on the response.
pub(super) fn create(
    plan: &mut Plan,
    original: &Arc<Deployment>,
    deployment: Deployment,
    refused: Deployment,
    set: ReplicaSet,
    name_taken: bool,
    now: Timestamp,
) {
    let replicas = set.spec().replicas().unwrap_or(0);
    let about = reference(original.as_ref());
    let mut action = Action::create(&set)
        .tolerating(Tolerate { already_exists: true, terminating: true, ..Tolerate::default() })
        .err_event(
            Event::warning(
                about.clone(),
                "ReplicaSetCreateError",
                format!("Failed to create new replica set \"{}\": ", set.name()),
            )
            .tail(Tail::Error),
        );
    if replicas > 0 {
        let text = format!("Scaled up replica set {} from 0 to {replicas}", set.name());
        action = action.ok_event(Event::normal(about, "ScalingReplicaSet", text));
    }
    let position = plan.actions().count();
    plan.push(action);
    let original = original.clone();
    plan.then = Some(Box::new(move |outcome: &Outcome| {
        let mut next = Plan::nothing();
        match outcome.results.get(position) {
            Some(Ok(_)) if deployment != *original => next.push(Action::update_status(&deployment)),
            // It may be ours, from a request whose response was lost; the cache will tell.
            Some(Err(error)) if error.is_already_exists() && !name_taken => next.retry = true,
            Some(Err(error)) if error.is_already_exists() => {
                // The set is foreign or has another template: a hash collision, which the next hash avoids.
                let mut copy = original.as_ref().clone();
                let status = copy.status_mut();
                status.set(DeploymentStatus::COLLISION_COUNT, status.collision_count().unwrap_or(0) + 1);
                next.push(Action::update_status(&copy));
                next.retry = true;
            }
            Some(Err(error)) if !error.namespace_terminating && !error.is_conflict() => {
                next.steps
                    .extend(report_failure(&original, refused, &set, error, now).map(crate::plan::Step::One));
            }
            _ => {}
        }
        next
    }));
}

fn report_failure(
    original: &Arc<Deployment>,
    mut copy: Deployment,
    set: &ReplicaSet,
    error: &ApiError,
    now: Timestamp,
) -> Option<Action> {
    if original.spec().progress_deadline_seconds().is_some_and(|seconds| seconds != i64::from(i32::MAX)) {
        let message = format!("Failed to create new replica set \"{}\": {error}", set.name());
        let status = copy.status_mut();
        conditions::set(
            status,
            conditions::condition(conditions::PROGRESSING, "False", "ReplicaSetCreateError", message, now),
        );
    }
    (copy != **original).then(|| Action::update_status(&copy))
}
