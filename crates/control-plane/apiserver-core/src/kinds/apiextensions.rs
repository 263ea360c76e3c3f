//! CustomResourceDefinitions.

use isopod_api::field::ErrorList;
use isopod_api::object::child_mut;
use isopod_api::{Value, json};
use isopod_apiextensions::{definition, formats, names};

use super::columns::{CREATED_AT, NAME, created_at_row};
use super::{Context, Strategy, meta};

pub(super) const STRATEGIES: &[&Strategy] = &[&Strategy {
    group: "apiextensions.k8s.io",
    kind: "CustomResourceDefinition",
    generation: true,
    unconditional_update: false,
    prepare_for_create: |definition, _| note_storage_version(definition),
    prepare_for_update: |new, _, _| note_storage_version(new),
    prepare_for_delete: mark,
    validate: |new, _| definition::validate(new, None, embedded_metadata),
    validate_update: |new, old, _| definition::validate(new, Some(old), embedded_metadata),
    warnings,
    columns: &[NAME, CREATED_AT],
    row: created_at_row,
    name_and_age: false,
    ..Strategy::DEFAULT
}];

/// Validates the metadata of an embedded resource, which needs no name.
pub fn embedded_metadata(object: &Value) -> ErrorList {
    let mut named = object.clone();
    let metadata = child_mut(&mut named, "metadata");
    let namespaced = metadata.get("namespace").is_some();
    metadata.get_or_insert_with("name", || "fakename".into());
    meta::validate(&named, namespaced, meta::path_segment)
}

fn versions(definition: &Value) -> impl Iterator<Item = &Value> {
    definition["spec"]["versions"].as_array().into_iter().flatten()
}

/// Adds the current storage version to `status.storedVersions`.
fn note_storage_version(definition: &mut Value) {
    let storage = versions(definition).find(|version| version["storage"] == true);
    let Some(name) = storage.map(|version| version["name"].clone()) else { return };
    let status = child_mut(definition, "status");
    if !status.get("storedVersions").is_some_and(Value::is_array) {
        status.insert("storedVersions", json!([]));
    }
    let stored = status.get_mut("storedVersions").and_then(Value::as_array_mut);
    if let Some(stored) = stored.filter(|stored| !stored.contains(&name)) {
        stored.push(name);
    }
}

/// Makes a CRD wait for the deletion of its custom resources.
fn mark(definition: &mut Value, context: &Context<'_>) {
    let finalizers = child_mut(definition, "metadata").get_or_insert_with("finalizers", || json!([]));
    if let Some(finalizers) = finalizers.as_array_mut()
        && !finalizers.iter().any(|finalizer| finalizer == definition::CLEANUP_FINALIZER)
    {
        finalizers.push(definition::CLEANUP_FINALIZER.into());
    }
    let now = context.now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string().into();
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    names::set_condition(
        definition,
        &("Terminating", "True", "InstanceDeletionPending", message.to_owned()),
        &now,
    );
}

/// Warnings about schema contents that are not enforced.
fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    if old.is_some_and(|old| old["spec"] == new["spec"]) {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for version in versions(new) {
        definition::each_schema(&version["schema"]["openAPIV3Schema"], &mut |schema| {
            let text = |key: &str| schema.get(key).and_then(Value::as_str).unwrap_or_default();
            let format = text("format");
            if !format.is_empty() && !formats::applies(text("type"), format) {
                warnings.push(format!("unrecognized format {format:?}"));
            }
        });
    }
    warnings
}
