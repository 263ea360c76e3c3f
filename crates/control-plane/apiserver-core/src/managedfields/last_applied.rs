//! Migration from client-side to server-side apply, using kubectl's `last-applied-configuration` annotation.

use std::collections::BTreeSet;

use isopod_api::Value;
use isopod_api::schema::Schema;

use super::walk::{compare, fields_of};

/// kubectl's default field manager. Using another name opts out of this handling.
pub(super) const KUBECTL: &str = "kubectl";
const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Maximum total size of an object's annotations, including keys, in bytes.
const ANNOTATIONS_BYTES_MAX: usize = 256 << 10;

fn annotation(object: &Value) -> Option<&str> {
    object["metadata"]["annotations"][ANNOTATION].as_str().filter(|text| !text.is_empty())
}

/// The human-readable paths of the fields that still have their values from the annotation.
pub(super) fn unchanged(live: &Value, schema: &Schema, api_version: &str) -> BTreeSet<String> {
    let last: Option<Value> = annotation(live).and_then(|text| serde_json::from_str(text).ok());
    let Some(last) = last.filter(|last| last["apiVersion"] == api_version) else { return BTreeSet::new() };
    let compared = compare(&last, live, schema.root());
    let changed = compared.modified.union(&compared.added).union(&compared.removed);
    fields_of(&last, schema.root()).difference(&changed).paths().into_iter().collect()
}

/// Updates an existing last-applied annotation, so that client-side apply keeps working.
pub(super) fn renew(object: &mut Value, config: &Value) {
    if annotation(object).is_none() {
        return;
    }
    let mut config = config.clone();
    let own = config.get_mut("metadata").and_then(|metadata| metadata.get_mut("annotations"));
    if let Some(own) = own.and_then(Value::as_object_mut) {
        own.remove(ANNOTATION);
    }
    let Some(annotations) = object["metadata"]["annotations"].as_object_mut() else { return };
    annotations.insert(ANNOTATION, format!("{config}\n").into());
    let bytes = annotations.iter().map(|(key, value)| key.len() + value.as_str().map_or(0, str::len));
    if bytes.sum::<usize>() > ANNOTATIONS_BYTES_MAX {
        annotations.remove(ANNOTATION);
    }
}
