//! Converts between a scalable object and its `autoscaling/v1` Scale.

use isopod_api::field::{Error, Path};
use isopod_api::object::child_mut;
use isopod_api::selector::LabelSelector;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiextensions::at;

use super::Resource;

/// Upstream's replica count in the Scale of a custom resource that has none.
const UNSET: i64 = i32::MIN as i64;

/// The Scale of an object.
pub(crate) fn scale_of(resource: &Resource, object: &Value) -> Result<Value, Status> {
    match missing_replicas(resource, object) {
        Some(path) => Err(Status::internal(format!("the spec replicas field {path:?} does not exist"))),
        None => Ok(scale_to_patch(resource, object)),
    }
}

/// The path of a custom resource's replica count, if the object has none.
fn missing_replicas(resource: &Resource, object: &Value) -> Option<String> {
    let path = &resource.form.definition()?.scale.as_ref()?.spec_replicas;
    at(object, path).and_then(Value::as_i64).is_none().then(|| format!(".{}", path.join(".")))
}

/// Refuses a write to `scale` that leaves the object without a replica count.
fn require_replicas(resource: &Resource, object: &Value) -> Result<(), Status> {
    match missing_replicas(resource, object) {
        Some(path) => Err(Status::bad_request(format!("the spec replicas field {path:?} cannot be empty"))),
        None => Ok(()),
    }
}

/// The Scale of an object that may have no replica count yet.
pub(crate) fn scale_to_patch(resource: &Resource, object: &Value) -> Value {
    let Some(scale) = resource.form.definition().and_then(|version| version.scale.as_ref()) else {
        return workload(object);
    };
    let number = |path: &[String]| at(object, path).and_then(Value::as_i64);
    let wanted = number(&scale.spec_replicas).unwrap_or(UNSET);
    let mut status = json!({"replicas": number(&scale.status_replicas).unwrap_or(0)});
    let selector = scale.selector.as_ref().and_then(|path| at(object, path)?.as_str());
    if let Some(selector) = selector.filter(|selector| !selector.is_empty()) {
        status["selector"] = selector.into();
    }
    let spec = if wanted == 0 { json!({}) } else { json!({"replicas": wanted}) };
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata(object), "spec": spec,
        "status": status})
}

/// Puts a Scale's replicas into its object.
pub(crate) fn rescaled(
    resource: &Resource,
    current: &Value,
    scale: &Value,
    name: &str,
) -> Result<Value, Status> {
    let replicas = scale["spec"]["replicas"].as_i64().unwrap_or(0);
    if replicas == UNSET {
        require_replicas(resource, current)?;
    }
    if replicas < 0 {
        let at = Path::new("spec").child("replicas");
        let error = Error::invalid(&at, replicas, "must be greater than or equal to 0");
        return Err(Status::invalid("autoscaling", "Scale", name, &[error]));
    }
    let mut new = current.clone();
    let own = resource.form.definition().and_then(|version| version.scale.as_ref());
    let path = own.map_or_else(|| vec!["spec", "replicas"], |scale| names(&scale.spec_replicas));
    let mut place = &mut new;
    for name in &path[..path.len() - 1] {
        child_mut(place, name);
        place = &mut place[*name];
    }
    place[path[path.len() - 1]] = replicas.into();
    let meta = child_mut(&mut new, "metadata");
    for key in ["resourceVersion", "uid", "name", "namespace"] {
        // Without a resourceVersion the update is unconditional, also of a custom resource.
        if let Some(value) = scale["metadata"].get(key).filter(|v| v.as_str().is_some_and(|t| !t.is_empty()))
        {
            meta.insert(key, value.clone());
        }
    }
    Ok(new)
}

/// Takes the replica count and the managers from the result of an apply to `scale`. A count that the apply removed is 0,
/// as in a Scale, and not the kind's default.
pub(crate) fn rescaled_by_apply(
    resource: &Resource,
    current: &Value,
    applied: &Value,
    name: &str,
) -> Result<Value, Status> {
    let mut scale = scale_to_patch(resource, applied);
    if missing_replicas(resource, applied).is_some() && missing_replicas(resource, current).is_none() {
        scale["spec"] = json!({});
    }
    let mut new = rescaled(resource, current, &scale, name)?;
    let metadata = child_mut(&mut new, "metadata");
    match applied["metadata"].get("managedFields") {
        Some(managers) => metadata.insert("managedFields", managers.clone()),
        None => metadata.remove("managedFields"),
    };
    Ok(new)
}

/// What a Scale keeps of an object's metadata.
fn metadata(object: &Value) -> Value {
    let mut metadata = json!({});
    for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(key) {
            metadata[key] = value.clone();
        }
    }
    metadata
}

/// The Scale of a workload.
fn workload(object: &Value) -> Value {
    let metadata = metadata(object);
    let selector = &object["spec"]["selector"];
    let selector = match object["kind"].as_str() {
        Some("ReplicationController") => {
            let pairs = selector.as_object().into_iter().flatten();
            pairs
                .map(|(k, v)| format!("{k}={}", v.as_str().unwrap_or_default()))
                .collect::<Vec<_>>()
                .join(",")
        }
        _ => LabelSelector::from_value(selector).map(|s| s.to_string()).unwrap_or_default(),
    };
    let mut spec = json!({});
    if let Some(replicas) = object["spec"]["replicas"].as_i64().filter(|r| *r != 0) {
        spec["replicas"] = replicas.into();
    }
    let mut status = json!({"replicas": object["status"]["replicas"].as_i64().unwrap_or(0)});
    if !selector.is_empty() {
        status["selector"] = selector.into();
    }
    json!({"kind": "Scale", "apiVersion": "autoscaling/v1", "metadata": metadata, "spec": spec, "status": status})
}

fn names(path: &[String]) -> Vec<&str> {
    path.iter().map(String::as_str).collect()
}
