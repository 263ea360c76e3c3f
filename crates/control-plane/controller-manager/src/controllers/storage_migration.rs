//! Runs the StorageVersionMigration controller. A key is a group and a resource, and a pass takes one of its migrations
//! one stage further.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::Value;
use isopod_api::kind::ApiObject;
use isopod_api::release::Gate;
use isopod_api::view::storagemigration::StorageVersionMigration;
use isopod_client::{Client, ObjectKey, Store};
use isopod_controller_manager_core::plan::{ApiError, Plan, Write};
use isopod_controller_manager_core::storage_migration::{self as logic, Progress, Stage};

use super::has_feature;
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::discovery::{ServedResource, discover};
use crate::request;

/// Index of migrations by their key.
const BY_RESOURCE: &str = "resource";
/// The most objects whose metadata is in memory for one migration.
const PAGE_SIZE: usize = 500;
/// Concurrent writes of one migration: enough for the store to batch them, and few enough to leave it to others.
const WRITES_IN_FLIGHT: usize = 8;
/// The least time between passes after a transient error, since reporting the error queues the key at once.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

fn key_of(migration: &StorageVersionMigration) -> ObjectKey {
    ObjectKey::new(migration.spec().resource().group(), migration.spec().resource().resource())
}

pub(crate) fn register(context: &Context) -> Option<Running> {
    if !has_feature::<StorageVersionMigration>(Gate::StorageVersionMigrator) {
        return None;
    }
    let migrations = context.informers.get::<StorageVersionMigration>();
    migrations.add_index(BY_RESOURCE, |migration| vec![key_of(migration).to_string()]);
    let name = "storage-version-migrator-controller";
    let mut control = ControlLoop::new(context, name, name);
    control.on(&migrations, |queue, change| queue.add(key_of(change.object())));
    control.remembers(&migrations);
    let migrator = Arc::new(Migrator { context: context.clone(), migrations: migrations.store() });
    let queue = control.queue();
    Some(control.run_with_reads(move |key, is_settled, client| {
        let (migrator, queue) = (migrator.clone(), queue.clone());
        async move {
            let plan = if is_settled { migrator.pass(&key, &client).await? } else { Plan::nothing() };
            if plan.retry {
                queue.pause(&key, RETRY_PAUSE);
            }
            Ok(plan)
        }
    }))
}

struct Migrator {
    context: Context,
    migrations: Store<StorageVersionMigration>,
}

impl Migrator {
    async fn pass(&self, key: &ObjectKey, client: &Client) -> Result<Plan, ApiError> {
        let all = self.migrations.by_index(BY_RESOURCE, key.as_str());
        let Some((stage, migration)) = logic::next(&all) else { return Ok(Plan::nothing()) };
        let (group, plural) = (key.namespace(), key.name());
        if matches!(stage, Stage::Start | Stage::Finish) {
            let crd = definition(client, group, plural).await?;
            let mark = if stage == Stage::Start { logic::start } else { logic::finish };
            return Ok(mark(&migration, crd.as_ref(), self.context.now()));
        }
        let resources = discover(client).await.map_err(request::error)?.resources;
        let found =
            resources.into_iter().find(|one| one.resource.group == group && one.resource.plural == plural);
        let Some(served) = found else { return Ok(logic::without_resource(&migration, self.context.now())) };
        if !logic::VERBS.iter().all(|verb| served.can(verb)) {
            return Ok(logic::without_verbs(&migration, &served.resource, self.context.now()));
        }
        if stage == Stage::Rewrite {
            return self.rewrite(&migration, &served, client).await;
        }
        let first = request::metadata_page(client, &served.resource, 1, None).await?;
        let version = first.metadata.resource_version();
        Ok(logic::checkpoint(&migration, &served.resource, version, self.context.now()))
    }

    /// Writes the objects of a resource again, until one fails or the migration is deleted.
    async fn rewrite(
        &self,
        migration: &StorageVersionMigration,
        served: &ServedResource,
        client: &Client,
    ) -> Result<Plan, ApiError> {
        let mut progress = Progress::new(migration, served.resource.clone(), served.kind.clone());
        let mut token: Option<String> = None;
        loop {
            let page = request::metadata_page(client, &served.resource, PAGE_SIZE, token.as_deref()).await?;
            let remaining = usize::try_from(page.metadata.remaining_item_count().unwrap_or(0)).unwrap_or(0);
            let writes = progress.page(page.objects(), remaining);
            for batch in writes.chunks(WRITES_IN_FLIGHT) {
                let mut requests = Vec::new();
                for action in batch {
                    requests.push(send(client, &action.write));
                }
                for error in futures::future::join_all(requests).await {
                    progress.record(error);
                }
                if progress.has_failed() {
                    break;
                }
            }
            // A pass can be long, and the status of a migration that was edited meanwhile could not be written.
            let current =
                self.migrations.find("", migration.name()).filter(|now| now.uid() == migration.uid());
            let Some(current) = current else { return Ok(Plan::nothing()) };
            token = Some(page.metadata.continue_().to_owned()).filter(|token| !token.is_empty());
            if token.is_none() || progress.has_failed() {
                return Ok(progress.conclude(&current, self.context.now()));
            }
        }
    }
}

/// Sends a write, and returns its error.
async fn send(client: &Client, write: &Write) -> Option<ApiError> {
    request::send(client, write).await.err()
}

/// The CRD of a resource, if it has one.
async fn definition(client: &Client, group: &str, plural: &str) -> Result<Option<Value>, ApiError> {
    if group.is_empty() {
        return Ok(None);
    }
    let target = logic::definition_target(format!("{plural}.{group}"));
    match request::object::<Value>(client, &target).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}
