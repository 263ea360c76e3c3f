//! Converts between a scalable object and its `autoscaling/v1` Scale.
//!
//! Unlike upstream, a Scale may omit its name, which the URL has. Its labels and annotations are ignored, since only
//! the replica count is stored.

use isopod_api::Value;
use isopod_api::field::{Error, Path};
use isopod_api::object::child_mut;
use isopod_api::selector::LabelSelector;
use isopod_api::status::Status;
use isopod_api::view::View;
use isopod_api::view::apps::{ReplicaSet, ReplicaSetSpec};
use isopod_api::view::autoscaling::{Scale, ScaleSpec, ScaleStatus};
use isopod_api::view::core::ReplicationController;
use isopod_api::view::meta::ObjectMeta;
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
    let selector = scale.selector.as_ref().and_then(|path| at(object, path)?.as_str());
    new_scale(
        object.metadata(),
        wanted,
        number(&scale.status_replicas).unwrap_or(0),
        selector.unwrap_or_default(),
    )
}

/// Puts a Scale's replicas into its object.
pub(crate) fn rescaled(
    resource: &Resource,
    current: &Value,
    scale: &Value,
    name: &str,
) -> Result<Value, Status> {
    let replicas = Scale::of(scale).spec().replicas();
    if replicas == UNSET {
        require_replicas(resource, current)?;
    }
    if replicas < 0 {
        let at = Path::new("spec").child("replicas");
        let error = Error::invalid(&at, replicas, "must be greater than or equal to 0");
        return Err(Status::invalid("autoscaling", "Scale", name, &[error]));
    }
    let mut new = current.clone();
    match resource.form.definition().and_then(|version| version.scale.as_ref()?.spec_replicas.split_last()) {
        Some((last, parents)) => {
            let mut place = &mut new;
            for name in parents {
                child_mut(place, name);
                place = &mut place[name.as_str()];
            }
            place[last.as_str()] = replicas.into();
        }
        None => _ = ReplicaSet::of_mut(&mut new).spec_mut().set(ReplicaSetSpec::REPLICAS, replicas),
    }
    let meta = new.metadata_mut();
    for field in [ObjectMeta::RESOURCE_VERSION, ObjectMeta::UID, ObjectMeta::NAME, ObjectMeta::NAMESPACE] {
        // Without a resourceVersion the update is unconditional, also of a custom resource.
        if !scale.metadata().field(field).text().is_empty() {
            meta.copy_from(field, scale.metadata());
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
        Scale::of_mut(&mut scale).set(Scale::SPEC, ScaleSpec::default());
    }
    let mut new = rescaled(resource, current, &scale, name)?;
    new.metadata_mut().copy_from(ObjectMeta::MANAGED_FIELDS, applied.metadata());
    Ok(new)
}

/// The Scale of the object with this metadata.
fn new_scale(parent: &ObjectMeta, wanted: i64, observed: i64, selector: &str) -> Value {
    let mut scale = Scale::default().with(Scale::KIND, "Scale").with(Scale::API_VERSION, "autoscaling/v1");
    let metadata = scale.metadata_mut().copy_from(ObjectMeta::CREATION_TIMESTAMP, parent);
    for field in [ObjectMeta::NAME, ObjectMeta::NAMESPACE, ObjectMeta::UID, ObjectMeta::RESOURCE_VERSION] {
        metadata.copy_from(field, parent);
    }
    scale.spec_mut().set(ScaleSpec::REPLICAS, (wanted != 0).then_some(wanted));
    scale
        .status_mut()
        .set(ScaleStatus::REPLICAS, observed)
        .set(ScaleStatus::SELECTOR, (!selector.is_empty()).then_some(selector));
    scale.into()
}

/// The Scale of a workload.
fn workload(object: &Value) -> Value {
    // All scalable kinds have these fields of a ReplicaSet, but a ReplicationController's selector is a map.
    let workload = ReplicaSet::of(object);
    let selector = if workload.kind() == "ReplicationController" {
        let pairs = ReplicationController::of(object).spec().selector().iter();
        pairs.map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
    } else {
        LabelSelector::from_value(workload.spec().selector().json())
            .map(|s| s.to_string())
            .unwrap_or_default()
    };
    let wanted = workload.spec().replicas().unwrap_or(0);
    new_scale(workload.metadata(), wanted, workload.status().replicas(), &selector)
}
