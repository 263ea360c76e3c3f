//! Creates the built-in FlowSchemas and PriorityLevelConfigurations at startup, and applies later changes.

use std::collections::HashMap;
use std::sync::Arc;

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::flowcontrol::{self, FlowSchemaCondition, FlowSchemaStatus};
use isopod_api::view::meta::PartialObjectMetadata;
use isopod_api::{Value, json};
use isopod_apiserver_core::flowcontrol::bootstrap::{flow_schemas, priority_levels, reconciled};
use isopod_apiserver_core::flowcontrol::level::PriorityLevel;
use isopod_apiserver_core::flowcontrol::schema::FlowSchema;
use isopod_client::clock::Clock;
use tokio_util::sync::CancellationToken;

use super::Flow;
use crate::context::timestamp;
use crate::objects::Objects;
use crate::pace::Pace;

const GROUP: &str = "flowcontrol.apiserver.k8s.io";
const LEVELS: &str = "prioritylevelconfigurations";
const SCHEMAS: &str = "flowschemas";
/// Concurrent writes, which lets them share the store's fsyncs.
const CONCURRENT_MAX: usize = 32;

fn name(object: &Value) -> &str {
    object.metadata().name()
}

/// Creates or reconciles the built-in objects, then loads the whole configuration.
pub(crate) async fn ensure(flow: &Flow, objects: &dyn Objects) -> Result<(), Status> {
    for (resource, expected) in [(LEVELS, priority_levels()), (SCHEMAS, flow_schemas())] {
        let existing = objects.list(GROUP, resource, "").await?;
        let existing: HashMap<&str, &Value> = existing.iter().map(|object| (name(object), object)).collect();
        let work = expected.into_iter().map(|expected| {
            let current = existing.get(name(&expected)).copied().cloned();
            ensure_one(objects, resource, current, expected)
        });
        stream::iter(work).buffer_unordered(CONCURRENT_MAX).try_collect::<()>().await?;
    }
    load(flow, objects).await
}

async fn ensure_one(
    objects: &dyn Objects,
    resource: &'static str,
    current: Option<Value>,
    expected: Value,
) -> Result<(), Status> {
    let Some(current) = current else {
        return objects.ensure(GROUP, resource, "", expected).await;
    };
    // Defaults are part of what is stored.
    let mut expected = expected;
    let header = PartialObjectMetadata::of(&current);
    PartialObjectMetadata::of_mut(&mut expected).copy_from(PartialObjectMetadata::API_VERSION, header);
    let version = header.api_version().rsplit('/').next().unwrap_or_default();
    isopod_api::defaults::apply(GROUP, version, header.kind(), &mut expected);
    if reconciled(&current, &expected).is_none() {
        return Ok(());
    }
    let mut change = |current: Value| Ok(reconciled(&current, &expected));
    objects.update(GROUP, resource, "", name(&expected), &mut change).await.map(|_| ())
}

/// Loads the current FlowSchemas and priority levels.
async fn load(flow: &Flow, objects: &dyn Objects) -> Result<(), Status> {
    // They may be too new to be in the cache.
    let levels = objects.list_latest(GROUP, LEVELS).await?;
    let schemas = objects.list_latest(GROUP, SCHEMAS).await?;
    flow.configure(
        levels.iter().map(Value::view).map(PriorityLevel::of).collect(),
        schemas.iter().map(Value::view).map(FlowSchema::of).collect(),
    );
    Ok(())
}

/// Reloads the configuration on changes, until shutdown.
pub(crate) async fn keep(
    flow: Arc<Flow>,
    objects: Arc<dyn Objects>,
    clock: Arc<dyn Clock>,
    shutdown: CancellationToken,
) {
    let (mut done, mut pace) = ((-1, -1), Pace::new(&*objects, GROUP, &[LEVELS, SCHEMAS]));
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = pace.next() => {}
        }
        let revisions = (objects.revision(GROUP, LEVELS).await, objects.revision(GROUP, SCHEMAS).await);
        let (Ok(levels), Ok(schemas)) = revisions else { continue };
        if (levels, schemas) == done {
            pace.settle();
            continue;
        }
        let followed = async {
            ensure(&flow, &*objects).await?;
            update_dangling_conditions(&*objects, &*clock).await
        };
        match followed.await {
            Ok(()) => done = (levels, schemas),
            Err(status) => tracing::debug!(
                error = status.message,
                "failed to sync FlowSchemas and PriorityLevelConfigurations"
            ),
        }
    }
}

/// Sets the Dangling condition of each FlowSchema.
async fn update_dangling_conditions(objects: &dyn Objects, clock: &dyn Clock) -> Result<(), Status> {
    let levels = objects.list(GROUP, LEVELS, "").await?;
    let schemas = objects.list(GROUP, SCHEMAS, "").await?;
    for schema in &schemas {
        let level = flowcontrol::FlowSchema::of(schema).spec().priority_level_configuration().name();
        let exists = levels.iter().any(|l| name(l) == level);
        let now = timestamp(clock.now());
        let mut change = |current: Value| Ok(dangling(current, level, exists, &now));
        if dangling(schema.clone(), level, exists, &now).is_some() {
            objects.update(GROUP, SCHEMAS, "", name(schema), &mut change).await?;
        }
    }
    Ok(())
}

/// The schema with an updated Dangling condition; `None` if it is unchanged.
fn dangling(mut schema: Value, level: &str, exists: bool, now: &Value) -> Option<Value> {
    let (status, reason, existence) = if exists {
        ("False", "Found", "and it exists")
    } else {
        ("True", "NotFound", "but there is no such object")
    };
    let message = format!(
        "This FlowSchema references the PriorityLevelConfiguration object named {level:?} {existence}"
    );
    let condition = json!({"type": "Dangling", "status": status, "reason": reason, "lastTransitionTime": now,
        "message": message});
    let condition = FlowSchemaCondition::from_json(condition);
    let schema_status = flowcontrol::FlowSchema::of_mut(&mut schema).status_mut();
    match schema_status.conditions_mut().iter_mut().find(|old| old.type_() == "Dangling") {
        Some(old) if old.status() == status && old.message() == condition.message() => return None,
        Some(old) => *old = condition,
        None => {
            schema_status.push(FlowSchemaStatus::CONDITIONS, condition);
        }
    }
    Some(schema)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dangling_condition_is_written_only_when_it_changes() {
        let now = json!("2026-01-01T00:00:00Z");
        let schema = dangling(json!({"status": {}}), "l", true, &now).unwrap();
        assert_eq!(schema["status"]["conditions"][0]["status"], "False");
        assert_eq!(dangling(schema.clone(), "l", true, &json!("later")), None);
        let gone = dangling(schema, "l", false, &now).unwrap();
        assert_eq!(gone["status"]["conditions"].as_array().unwrap().len(), 1);
        assert_eq!(gone["status"]["conditions"][0]["reason"], "NotFound");
    }
}
