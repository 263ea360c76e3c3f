//! Conversion from versions that are no longer served but remain in etcd until the object is next written.

use super::{child, objects, rename_fields};
use crate::defaults::object_or_new;
use crate::{Map, Value, json};

/// The label that lets a selector in one version of `policy` express what the empty selector means in the other.
const EMPTY_SELECTOR_LABEL: &str = "pdb.kubernetes.io/deprecated-v1beta1-empty-selector-match";

/// An empty selector matches no pod in v1beta1, and every pod in v1.
pub(super) fn disruption_budget_to_v1(budget: &mut Map) {
    let Some(selector) = child(budget, "spec").and_then(|spec| child(spec, "selector")) else { return };
    if selector.is_empty() {
        selector.insert("matchExpressions", json!([{"key": EMPTY_SELECTOR_LABEL, "operator": "Exists"}]));
    } else if let Some(expressions) = selector.get_mut("matchExpressions").and_then(Value::as_array_mut) {
        expressions.retain(|expression| expression["key"] != EMPTY_SELECTOR_LABEL);
    }
}

pub(super) fn deployment_to_v1(deployment: &mut Map) {
    if let Some(rollback) = child(deployment, "spec").and_then(|spec| spec.remove("rollbackTo")) {
        annotate(deployment, "deprecated.deployment.rollback.to", &rollback["revision"]);
    }
}

pub(super) fn daemon_set_to_v1(set: &mut Map) {
    let generation = child(set, "spec").and_then(|spec| spec.remove("templateGeneration"));
    annotate(set, "deprecated.daemonset.template.generation", &generation.unwrap_or_default());
}

/// Keeps a number for which the target version has no field.
fn annotate(object: &mut Map, name: &str, number: &Value) {
    let annotations = object_or_new(object_or_new(object, "metadata"), "annotations");
    annotations.insert(name, number.as_i64().unwrap_or(0).to_string().into());
}

/// In v1alpha1 a subject has an `apiVersion`, and the user `*` is every authenticated user.
pub(super) fn binding_to_v1(binding: &mut Map) {
    for subject in objects(binding.get_mut("subjects")) {
        subject.remove("apiVersion");
        let has = |field: &str, text: &str| subject.get(field).is_some_and(|value| *value == text);
        if has("kind", "User") && has("name", "*") {
            subject.insert("kind", "Group".into());
            subject.insert("name", "system:authenticated".into());
        }
    }
}

pub(super) fn runtime_class_to_v1(class: &mut Map) {
    if let Some(Value::Object(mut spec)) = class.remove("spec") {
        rename_fields(&mut spec, &[("runtimeHandler", "handler")], true);
        class.extend(spec);
    }
}
