//! Deletes the objects of a terminating CRD: the `customresourcecleanup.apiextensions.k8s.io` finalizer.
//!
//! Matches upstream's `pkg/controller/finalizer`, which deletes through the API and waits for the objects' finalizers.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::Value;
use isopod_api::object::child_mut;
use isopod_api::status::Status;
use isopod_apiextensions::definition::{CLEANUP_FINALIZER, is_condition_true};
use isopod_apiextensions::names::set_condition;
use isopod_client::clock::Clock;

use super::DEFINITIONS;
use super::kind::overlaps_built_in;
use crate::context::timestamp;
use crate::layers::Objects as _;
use crate::registry::Registry;
use crate::registry::writer::Writer;

/// The delay before rechecking the remaining objects: without a change event, and after one.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
const LOOK_SOON: Duration = Duration::from_millis(50);

/// Whether the custom resources of a CRD must be deleted.
pub(super) fn is_due(definition: &Value) -> bool {
    let metadata = &definition["metadata"];
    let finalizers = metadata["finalizers"].as_array().into_iter().flatten();
    metadata["deletionTimestamp"].is_string() && finalizers.into_iter().any(|name| name == CLEANUP_FINALIZER)
}

/// Deletes the custom resources of a CRD, waits until they are gone, and removes the CRD's finalizer.
pub(super) async fn run(
    registry: Arc<Registry>,
    objects: Arc<Writer>,
    clock: Arc<dyn Clock>,
    definition: Value,
) {
    let part =
        |pointer: &str| definition.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (name, group, plural) = (part("/metadata/name"), part("/spec/group"), part("/spec/names/plural"));
    let (reason, message) = if overlaps_built_in(&registry, &definition) {
        ("OverlappingBuiltInResource", "instances overlap with built-in resources in storage")
    } else if is_condition_true(&definition, "Established") {
        while let Err(error) = empty(&registry, &objects, &group, &plural).await {
            tracing::warn!(%error, name, "failed to delete the custom resources of a deleted CRD");
            tokio::time::sleep(LOOK_AGAIN).await;
        }
        ("InstanceDeletionCompleted", "removed all instances")
    } else {
        ("NeverEstablished", "resource was never established")
    };
    let mut finish = |mut current: Value| {
        let condition = ("Terminating", "False", reason, message.to_owned());
        set_condition(&mut current, &condition, &timestamp(clock.now()));
        if let Some(finalizers) =
            child_mut(&mut current, "metadata").get_mut("finalizers").and_then(Value::as_array_mut)
        {
            finalizers.retain(|finalizer| finalizer != CLEANUP_FINALIZER);
        }
        Ok(Some(current))
    };
    while let Err(error) = objects.update(DEFINITIONS.0, DEFINITIONS.1, "", &name, &mut finish).await {
        if error.code == 404 {
            return;
        }
        tracing::warn!(%error, name, "failed to remove CustomResourceDefinition finalizer");
        tokio::time::sleep(LOOK_AGAIN).await;
    }
}

/// Deletes all objects of a resource and returns when there are none.
async fn empty(registry: &Registry, objects: &Writer, group: &str, plural: &str) -> Result<(), Status> {
    let mut progress = registry.feed.subscribe();
    loop {
        let left = objects.list_latest(group, plural).await?;
        if left.is_empty() {
            return Ok(());
        }
        for object in left {
            let metadata = &object["metadata"];
            if metadata["deletionTimestamp"].is_null() {
                let text = |key: &str| metadata[key].as_str().unwrap_or_default();
                objects.delete(group, plural, text("namespace"), text("name")).await?;
            }
        }
        // The next change may delete the last object.
        tokio::time::sleep(LOOK_SOON).await;
        let _ = tokio::time::timeout(LOOK_AGAIN, progress.changed()).await;
    }
}
