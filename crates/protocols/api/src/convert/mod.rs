//! Conversion of objects between the versions in which a kind is served or stored.
//!
//! Most versions differ only in name. Those with different schemas have a submodule. The result is in the canonical
//! form of the target version.

mod apiextensions;
mod autoscaling;
mod events;
mod flowcontrol;
mod networking;
mod removed;
mod resource;

use crate::codec::{self, DecodeError, FieldValidation};
use crate::{Map, Value, facts, object};

/// Why an object cannot be converted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConvertError {
    /// The target version has no such kind.
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    UnknownKind {
        /// `apiVersion` asked for.
        api_version: String,
        /// Kind of the object.
        kind: String,
    },
    /// The object does not match the schema of its own or the target version.
    #[error(transparent)]
    Decode(#[from] DecodeError),
}

/// Converts an object to the version of its kind in `group` and `version`.
pub fn convert(value: Value, group: &str, version: &str) -> Result<Value, ConvertError> {
    convert_with(value, group, version, FieldValidation::Ignore)
}

/// Like [`convert`], but fails if the target version lacks a field that is set.
pub(crate) fn convert_lossless(value: Value, group: &str, version: &str) -> Result<Value, ConvertError> {
    convert_with(value, group, version, FieldValidation::Strict)
}

fn convert_with(
    mut value: Value,
    group: &str,
    version: &str,
    leftovers: FieldValidation,
) -> Result<Value, ConvertError> {
    let text = |key: &str| value.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (from, kind) = (text("apiVersion"), text("kind"));
    let api_version = object::api_version(group, version);
    if from == api_version {
        return Ok(value);
    }
    let target = facts::builtin().kind(group, version, &kind);
    let target = target
        .ok_or_else(|| ConvertError::UnknownKind { api_version: api_version.clone(), kind: kind.clone() })?;
    let (from_group, from_version) = object::split_api_version(&from);
    if let Some(map) = value.as_object_mut() {
        map.insert("apiVersion", api_version.into());
        reshape(map, &kind, (from_group, from_version), (group, version));
    }
    Ok(codec::normalize(value, &target.schema, leftovers)?.value)
}

fn reshape(map: &mut Map, kind: &str, from: (&str, &str), to: (&str, &str)) {
    match (kind, from, to) {
        ("HorizontalPodAutoscaler", (_, "v1"), (_, "v2")) => autoscaling::to_v2(map),
        ("HorizontalPodAutoscaler", (_, "v2"), (_, "v1")) => autoscaling::to_v1(map),
        ("CustomResourceDefinition", (_, "v1beta1"), (_, "v1")) => apiextensions::to_v1(map),
        ("CustomResourceDefinition", (_, "v1"), (_, "v1beta1")) => apiextensions::to_v1beta1(map),
        ("Ingress", (_, "v1beta1"), (_, "v1")) => networking::ingress_to_v1(map),
        ("Ingress", (_, "v1"), (_, "v1beta1")) => networking::ingress_to_v1beta1(map),
        ("EndpointSlice", (_, "v1beta1"), (_, "v1")) => networking::endpoint_slice_to_v1(map),
        ("PodDisruptionBudget", (_, "v1beta1"), (_, "v1")) => removed::disruption_budget_to_v1(map),
        ("Deployment", _, ("apps", "v1")) => removed::deployment_to_v1(map),
        ("DaemonSet", ("extensions", _), ("apps", "v1")) => removed::daemon_set_to_v1(map),
        ("RoleBinding" | "ClusterRoleBinding", (_, "v1alpha1"), (_, "v1")) => removed::binding_to_v1(map),
        ("RuntimeClass", (_, "v1alpha1"), (_, "v1")) => removed::runtime_class_to_v1(map),
        ("Event", ("", _), (_, _)) => events::rename(map, true),
        ("Event", (_, _), ("", _)) => events::rename(map, false),
        ("PriorityLevelConfiguration", (_, from), (_, to)) => flowcontrol::reshape(map, from, to),
        ("ResourceClaim" | "ResourceClaimTemplate" | "ResourceSlice", (_, from), (_, to)) => {
            resource::reshape(map, kind, from, to);
        }
        _ => {}
    }
}

/// Moves fields to other names.
fn rename_fields(map: &mut Map, names: &[(&str, &str)], forward: bool) {
    for (left, right) in names {
        let (from, to) = if forward { (left, right) } else { (right, left) };
        if let Some(value) = map.remove(from) {
            map.insert(*to, value);
        }
    }
}

/// The objects of a list, if there is one.
fn objects(list: Option<&mut Value>) -> impl Iterator<Item = &mut Map> {
    list.and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}

/// The object below a key, if there is one.
fn child<'m>(map: &'m mut Map, key: &str) -> Option<&'m mut Map> {
    map.get_mut(key).and_then(Value::as_object_mut)
}

#[cfg(test)]
mod tests;
