//! The StorageVersionMigration controller: writes all objects of a resource again, so that they are stored in the
//! current version and under the current encryption key.
//!
//! The migrations of a resource run one after another, and each goes through the [`Stage`]s. Conditions match upstream's
//! pkg/controller/storageversionmigrator, which takes the objects from the garbage collector's cache. Here they are
//! listed in pages, so the number of those that remain after an error includes all that were not listed yet.

mod definition;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::meta::{Condition, ObjectMeta};
use isopod_api::{Value, json};
use jiff::Timestamp;

use crate::meta::{non_empty, plus_seconds};
use crate::plan::{Action, ApiError, PatchKind, Plan, Resource, Target};
use isopod_api::view::storagemigration::{StorageVersionMigration, StorageVersionMigrationStatus};

pub use definition::definition_target;

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// The verbs that a resource needs to be migrated.
pub const VERBS: [&str; 3] = ["update", "patch", "list"];
/// How long after the creation of a migration its resource may still be missing from discovery.
const DISCOVERY_SECONDS: i64 = 60;
/// How often discovery is repeated in that time.
const DISCOVERY_PERIOD: Duration = Duration::from_secs(5);

/// What a migration needs next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// It has succeeded or failed, and is still marked as running: [`finish`].
    Finish,
    /// It has the resource version up to which objects are written again: [`Progress`].
    Rewrite,
    /// It is running, and lacks that version: [`checkpoint`].
    Checkpoint,
    /// It waits for its turn: [`start`].
    Start,
}

fn is(migration: &StorageVersionMigration, kind: &str) -> bool {
    let mut conditions = migration.status().conditions().iter();
    conditions.any(|condition| condition.type_() == kind && condition.status() == "True")
}

fn stage(migration: &StorageVersionMigration) -> Option<Stage> {
    let has_checkpoint = !migration.status().resource_version().is_empty();
    match (is(migration, RUNNING), is(migration, SUCCEEDED) || is(migration, FAILED)) {
        (true, true) => Some(Stage::Finish),
        (true, false) if has_checkpoint => Some(Stage::Rewrite),
        (true, false) => Some(Stage::Checkpoint),
        (false, false) => Some(Stage::Start),
        (false, true) => None,
    }
}

/// The migration to work on among those of one resource: the one that is furthest along, and then the oldest.
pub fn next(migrations: &[Arc<StorageVersionMigration>]) -> Option<(Stage, Arc<StorageVersionMigration>)> {
    let open = migrations.iter().filter_map(|migration| Some((stage(migration)?, migration.clone())));
    open.min_by_key(|(stage, migration)| (*stage, migration.created(), migration.name().to_owned()))
}

/// Changes the status of a migration.
struct Update<'a> {
    old: &'a StorageVersionMigration,
    new: StorageVersionMigration,
    now: Timestamp,
}

impl<'a> Update<'a> {
    fn of(old: &'a StorageVersionMigration, now: Timestamp) -> Self {
        Self { old, new: old.clone(), now }
    }

    fn set(&mut self, kind: &str, is_true: bool, reason: &str, message: String) {
        let mut new = Condition::default()
            .with(Condition::TYPE, kind)
            .with(Condition::STATUS, if is_true { "True" } else { "False" })
            .with(Condition::REASON, reason)
            .with(Condition::MESSAGE, message)
            .with(
                Condition::OBSERVED_GENERATION,
                self.old.metadata().field(ObjectMeta::GENERATION).get().filter(|_| !is_true),
            )
            .with(Condition::LAST_TRANSITION_TIME, self.now);
        let mut conditions = self.new.status().conditions().to_vec();
        match conditions.iter_mut().find(|old| old.type_() == kind) {
            Some(old) => {
                if old.status() == new.status() {
                    new.copy_from(Condition::LAST_TRANSITION_TIME, old);
                }
                *old = new;
            }
            None => conditions.push(new),
        }
        self.new.status_mut().set(StorageVersionMigrationStatus::CONDITIONS, conditions);
    }

    fn running(&mut self, details: &str) {
        self.set(RUNNING, true, "MigrationRunning", format!("The migration is running{details}"));
    }

    fn fail(mut self, message: String) -> Plan {
        self.set(FAILED, true, "StorageVersionMigrationFailed", message);
        self.after(None)
    }

    /// The plan that writes the status, if it changed, once another write has succeeded.
    fn after(self, first: Option<Action>) -> Plan {
        let mut plan = Plan::nothing();
        let update = (self.new.status() != self.old.status()).then(|| Action::update_status(&self.new));
        first.into_iter().chain(update).for_each(|action| plan.push(action));
        plan
    }
}

/// Marks a migration as running, after its CRD if the resource has one.
pub fn start(migration: &StorageVersionMigration, crd: Option<&Value>, now: Timestamp) -> Plan {
    let mut update = Update::of(migration, now);
    update.running("");
    update.after(crd.map(|crd| definition::start(crd.view(), migration.name(), now)))
}

/// Marks a migration that has ended as no longer running, after its CRD if the resource has one.
pub fn finish(migration: &StorageVersionMigration, crd: Option<&Value>, now: Timestamp) -> Plan {
    let mut update = Update::of(migration, now);
    update.set(RUNNING, false, "MigrationCompleted", "Migration completed".to_owned());
    update.after(crd.and_then(|crd| definition::finish(crd.view(), is(migration, SUCCEEDED), now)))
}

/// Waits for a resource that discovery lacks, since its CRD may be new, and then fails the migration.
pub fn without_resource(migration: &StorageVersionMigration, now: Timestamp) -> Plan {
    if migration.created().is_some_and(|created| plus_seconds(created, DISCOVERY_SECONDS) > now) {
        return Plan { requeue_after: Some(DISCOVERY_PERIOD), ..Plan::nothing() };
    }
    let message = match stage(migration) {
        Some(Stage::Rewrite) => "migration encountered unhandled error: unable to obtain GVR from discovery",
        _ => "resource does not exist in discovery",
    };
    Update::of(migration, now).fail(message.to_owned())
}

/// A resource as upstream's messages name it.
fn described(resource: &Resource) -> String {
    format!("{}/{}, Resource={}", resource.group, resource.version, resource.plural)
}

/// Fails the migration of a resource that lacks one of the [`VERBS`].
pub fn without_verbs(migration: &StorageVersionMigration, resource: &Resource, now: Timestamp) -> Plan {
    let (resource, verbs) = (described(resource), VERBS.join(" "));
    let message = format!("resource {resource:?} does not support discovery operations: [{verbs}]");
    Update::of(migration, now).fail(message)
}

/// A resource version that can be compared with others: a positive number without leading zeros.
fn comparable(version: &str) -> Option<u128> {
    version.parse().ok().filter(|_| !version.starts_with(['0', '+']))
}

/// Records the resource version of a list of the resource. Objects with a later one were stored after the start.
pub fn checkpoint(
    migration: &StorageVersionMigration,
    resource: &Resource,
    version: &str,
    now: Timestamp,
) -> Plan {
    let mut update = Update::of(migration, now);
    if comparable(version).is_none() {
        let resource = described(resource);
        return update.fail(format!(
            "latest resourceVersion for {resource} is not valid: resource version is not well formed: {version}"
        ));
    }
    update.new.status_mut().set(StorageVersionMigrationStatus::RESOURCE_VERSION, version);
    update.after(None)
}

/// One pass over the objects of a migration's resource.
#[derive(Debug)]
pub struct Progress {
    resource: Resource,
    kind: String,
    checkpoint: Option<u128>,
    /// Objects that were listed.
    listed: usize,
    /// Those of them that are yet to be written.
    pending: usize,
    /// Objects on later pages, as far as the API server tells.
    unlisted: usize,
    error: Option<ApiError>,
}

impl Progress {
    /// A pass that has listed nothing yet. `kind` is that of the resource's objects.
    pub fn new(migration: &StorageVersionMigration, resource: Resource, kind: String) -> Self {
        let checkpoint = comparable(migration.status().resource_version());
        Self { resource, kind, checkpoint, listed: 0, pending: 0, unlisted: 0, error: None }
    }

    /// The writes for a page of the list, after which `remaining` objects follow.
    pub fn page<'a>(
        &mut self,
        objects: impl Iterator<Item = &'a ObjectMeta>,
        remaining: usize,
    ) -> Vec<Action> {
        let mut writes = Vec::new();
        for object in objects {
            self.listed += 1;
            let version = comparable(object.resource_version());
            if version.zip(self.checkpoint).is_none_or(|(version, checkpoint)| version <= checkpoint) {
                writes.push(self.rewrite(object));
            }
        }
        self.pending += writes.len();
        self.unlisted = remaining;
        writes
    }

    /// A patch that changes nothing, and fails if the object has been written since it was listed.
    fn rewrite(&self, object: &ObjectMeta) -> Action {
        let Resource { group, version, .. } = &self.resource;
        let api_version = if group.is_empty() { version.clone() } else { format!("{group}/{version}") };
        let target = Target {
            resource: self.resource.clone(),
            namespace: non_empty(object.namespace()),
            name: object.name().to_owned(),
        };
        let patch = json!({"apiVersion": api_version, "kind": self.kind,
            "metadata": {"resourceVersion": object.resource_version()}});
        Action::patch(target, PatchKind::Merge, patch)
    }

    /// Counts a write, with its error if it failed. An object that has changed or is gone needs no migration.
    pub fn record(&mut self, error: Option<ApiError>) {
        match error.filter(|error| !error.is_conflict() && !error.is_not_found()) {
            None => self.pending = self.pending.saturating_sub(1),
            Some(error) => self.error = self.error.take().or(Some(error)),
        }
    }

    /// Whether a write failed, which ends the pass.
    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Reports the pass once it has failed or has written the last page. A transient error starts another pass.
    pub fn conclude(self, migration: &StorageVersionMigration, now: Timestamp) -> Plan {
        let mut update = Update::of(migration, now);
        let (pending, total) = (self.pending + self.unlisted, self.listed + self.unlisted);
        let Some(error) = self.error else {
            let verified = format!(", {total} objects verified migrated");
            update.running(if total == 0 { "" } else { verified.as_str() });
            update.set(SUCCEEDED, true, "StorageVersionMigrationSucceeded", "Migration completed".to_owned());
            return update.after(None);
        };
        let counts = format!(", {pending}/{total} objects not yet migrated");
        // No response, a token that is about to be replaced, or a server that cannot answer for now.
        if matches!(error.code, 0 | 401 | 429 | 500 | 503 | 504) {
            update.running(&format!("{counts}; transient error: {error}"));
            return Plan { retry: true, ..update.after(None) };
        }
        update.running(&counts);
        update.fail(format!(
            "{pending}/{total} not yet migrated. migration encountered unhandled error: {error}"
        ))
    }
}
