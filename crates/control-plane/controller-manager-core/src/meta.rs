//! Keys, references, dependents and timestamps of objects.

use std::time::Duration;

use isopod_api::view::core::ObjectReference;
use isopod_api::view::meta::{ObjectMeta, OwnerReference};
use isopod_api::view::{Assign, Str, Time, View};
use jiff::Timestamp;

use crate::plan::{Guard, Target};
use isopod_api::kind::BuiltInKind;

/// A copy of a string field, unless it is absent or empty.
pub(crate) fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// `namespace/name`, or the name alone for cluster-scoped objects.
pub fn key<K: BuiltInKind>(object: &K) -> String {
    if object.namespace().is_empty() {
        object.name().to_owned()
    } else {
        format!("{}/{}", object.namespace(), object.name())
    }
}

/// A reference for events.
pub fn reference<K: BuiltInKind>(object: &K) -> ObjectReference {
    reference_to::<K>(object.namespace(), object.name(), object.uid())
        .with_or_omit(ObjectReference::RESOURCE_VERSION, object.resource_version())
}

/// A reference for events about an object that is not at hand.
pub(crate) fn reference_to<K: BuiltInKind>(namespace: &str, name: &str, uid: &str) -> ObjectReference {
    ObjectReference::default()
        .with(ObjectReference::API_VERSION, K::GROUP_VERSION)
        .with(ObjectReference::KIND, K::KIND_NAME)
        .with_or_omit(ObjectReference::NAMESPACE, namespace)
        .with_or_omit(ObjectReference::NAME, name)
        .with_or_omit(ObjectReference::UID, uid)
}

/// The owner reference by which `owner` controls a dependent.
pub fn controller_ref<K: BuiltInKind>(owner: &K) -> OwnerReference {
    OwnerReference::default()
        .with(OwnerReference::API_VERSION, K::GROUP_VERSION)
        .with(OwnerReference::KIND, K::KIND_NAME)
        .with(OwnerReference::NAME, owner.name())
        .with(OwnerReference::UID, owner.uid())
        .with(OwnerReference::CONTROLLER, true)
        .with(OwnerReference::BLOCK_OWNER_DELETION, true)
}

/// A new object that `owner` controls, in its namespace, with the labels and annotations of `template`.
pub(crate) fn dependent<K: BuiltInKind>(owner: &impl BuiltInKind, name: &str, template: &ObjectMeta) -> K {
    let mut object = K::named(owner.namespace(), name);
    object
        .meta_mut()
        .set(ObjectMeta::LABELS, template.labels())
        .set(ObjectMeta::ANNOTATIONS, template.annotations())
        .set(ObjectMeta::OWNER_REFERENCES, [controller_ref(owner)]);
    object
}

/// A guard that the object exists and is not being deleted.
pub fn alive<K: BuiltInKind>(object: &K) -> Guard {
    Guard { target: Target::of(object), uid: object.uid().to_owned(), gone: false }
}

/// A timestamp as the API stores it: whole seconds.
pub fn time(now: Timestamp) -> Time {
    Time::from_json(Assign::<Time>::into_value(now))
}

/// Time from `earlier` until `later`, zero when it has passed.
pub fn until(later: Timestamp, earlier: Timestamp) -> Duration {
    Duration::try_from(later.duration_since(earlier)).unwrap_or(Duration::ZERO)
}

/// `at` plus seconds, saturating.
pub fn plus_seconds(at: Timestamp, seconds: i64) -> Timestamp {
    at.saturating_add(jiff::SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

/// Adds one annotation.
pub fn set_annotation(meta: &mut ObjectMeta, name: &str, value: impl Assign<Str>) {
    meta.annotations_mut().insert(name, value);
}

/// Adds one label.
pub fn set_label(meta: &mut ObjectMeta, name: &str, value: impl Assign<Str>) {
    meta.labels_mut().insert(name, value);
}
