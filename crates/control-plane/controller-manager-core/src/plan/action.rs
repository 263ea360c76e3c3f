//! A write with what surrounds it: its precondition, the errors that it tolerates and the events that report it.

use isopod_api::Value;
use isopod_api::status::Reason;
use isopod_api::view::View;
use isopod_api::view::autoscaling::{Scale, ScaleSpec};
use isopod_api::view::core::ObjectReference;
use isopod_api::view::meta::ObjectMeta;

use super::write::{Body, PatchKind, Propagation, Target, Write};
use crate::meta::non_empty;
use isopod_api::kind::BuiltInKind;

/// The suffix of an event message, which is known only after the action has run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Tail {
    /// Nothing.
    #[default]
    None,
    /// The name of the object that was written.
    Name,
    /// The API server's error message.
    Error,
}

/// An event to record.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// The object that the event is about.
    pub regarding: ObjectReference,
    /// `Warning` rather than `Normal`.
    pub warning: bool,
    /// Reason in CamelCase.
    pub reason: &'static str,
    /// Text, or the start of it.
    pub message: String,
    /// What the executor appends.
    pub tail: Tail,
}

impl Event {
    /// A Normal event.
    pub fn normal(regarding: ObjectReference, reason: &'static str, message: impl Into<String>) -> Self {
        Self { regarding, warning: false, reason, message: message.into(), tail: Tail::None }
    }
    /// A Warning event.
    pub fn warning(regarding: ObjectReference, reason: &'static str, message: impl Into<String>) -> Self {
        Self { regarding, warning: true, reason, message: message.into(), tail: Tail::None }
    }
    /// The same event with a tail.
    #[must_use]
    pub fn tail(mut self, tail: Tail) -> Self {
        self.tail = tail;
        self
    }
}

/// The API server's error for one action.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The HTTP status; 0 if there was no response.
    pub code: u16,
    /// `Status.reason`.
    pub reason: Reason,
    /// `Status.message`.
    pub message: String,
    /// A cause says that the namespace is being terminated.
    pub namespace_terminating: bool,
}

impl ApiError {
    /// The object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code == 404
    }
    /// The written object does not exist, or another one has its name.
    pub fn is_gone(&self) -> bool {
        self.is_not_found() || (self.is_conflict() && self.message.contains("UID in precondition"))
    }
    /// The name is taken.
    pub fn is_already_exists(&self) -> bool {
        self.code == 409 && self.reason == Reason::AlreadyExists
    }
    /// The write conflicted with another, or a precondition failed.
    pub fn is_conflict(&self) -> bool {
        self.code == 409 && self.reason != Reason::AlreadyExists
    }
    /// The object is invalid, so retrying will not help.
    pub fn is_invalid(&self) -> bool {
        self.code == 422
    }
}

/// Errors that an action treats as success.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Tolerate {
    /// The object is gone.
    pub not_found: bool,
    /// The object already exists.
    pub already_exists: bool,
    /// Another writer changed the object first.
    pub conflict: bool,
    /// The object was refused as invalid.
    pub invalid: bool,
    /// The namespace is being deleted.
    pub terminating: bool,
}

impl Tolerate {
    /// Whether the failure counts as success.
    pub fn accepts(&self, error: &ApiError) -> bool {
        (self.not_found && error.is_not_found())
            || (self.already_exists && error.is_already_exists())
            || (self.conflict && error.is_conflict())
            || (self.invalid && error.is_invalid())
            || (self.terminating && error.namespace_terminating)
    }
}

/// A precondition that is checked with a live read before an action runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Guard {
    /// The object to read.
    pub target: Target,
    /// Its uid.
    pub uid: String,
    /// Inverts the guard: the object must no longer exist.
    pub gone: bool,
}

/// A write with its events, tolerated errors and guard.
#[derive(Clone, Debug, PartialEq)]
pub struct Action {
    /// The write.
    pub write: Write,
    /// Events to record when it succeeds.
    pub on_ok: Vec<Event>,
    /// Events to record when it fails for a reason that is not tolerated.
    pub on_err: Vec<Event>,
    /// Failures that count as success.
    pub tolerate: Tolerate,
    /// Failures that abort the plan but record no event.
    pub unreported: Tolerate,
    /// A precondition on the owner, checked with a live read.
    pub guard: Option<Guard>,
}

impl Action {
    fn new(write: Write) -> Self {
        let none = Tolerate::default();
        Self { write, on_ok: Vec::new(), on_err: Vec::new(), tolerate: none, unreported: none, guard: None }
    }
    /// The events for a failure. A conflict produces none: it means that the cache was stale, and the
    /// write is retried immediately.
    pub fn events_of(&self, error: &ApiError) -> &[Event] {
        if error.is_conflict() || self.unreported.accepts(error) { &[] } else { &self.on_err }
    }
    /// Creates a typed object; the namespace comes from its metadata.
    pub fn create<K: BuiltInKind>(object: &K) -> Self {
        Self::new(Write::Create { target: Target::of(object), body: Body::of(object) })
    }
    /// Replaces a typed object.
    pub fn update<K: BuiltInKind>(object: &K) -> Self {
        Self::new(Write::Update { target: Target::of(object), subresource: None, body: Body::of(object) })
    }
    /// Replaces a typed object's status.
    pub fn update_status<K: BuiltInKind>(object: &K) -> Self {
        Self::new(Write::Update {
            target: Target::of(object),
            subresource: Some("status"),
            body: Body::of(object),
        })
    }
    /// Sets the replica count through the `scale` subresource, regardless of concurrent changes to the object.
    pub fn rescale(target: Target, mut scale: Scale, replicas: i32) -> Self {
        scale.metadata_mut().remove(ObjectMeta::RESOURCE_VERSION);
        scale.json_mut()["apiVersion"] = "autoscaling/v1".into();
        scale.json_mut()["kind"] = "Scale".into();
        scale.spec_mut().set(ScaleSpec::REPLICAS, replicas);
        let body = Body::of_value(scale.json());
        Self::new(Write::Update { target, subresource: Some("scale"), body })
    }
    /// Replaces another subresource of a typed object.
    pub fn update_subresource<K: BuiltInKind>(object: &K, subresource: &'static str) -> Self {
        Self::new(Write::Update {
            target: Target::of(object),
            subresource: Some(subresource),
            body: Body::of(object),
        })
    }
    /// Patches an object.
    pub fn patch(target: Target, kind: PatchKind, body: Value) -> Self {
        Self::new(Write::Patch { target, subresource: None, kind, body: Body::of_value(&body) })
    }
    /// Patches an object's status.
    pub fn patch_status(target: Target, kind: PatchKind, body: Value) -> Self {
        Self::new(Write::Patch { target, subresource: Some("status"), kind, body: Body::of_value(&body) })
    }
    /// Deletes a typed object, with its UID as a precondition.
    pub fn delete<K: BuiltInKind>(object: &K) -> Self {
        Self::delete_at(Target::of(object), non_empty(object.uid()))
    }
    /// Deletes the target, with `uid` as a precondition if given.
    pub fn delete_at(target: Target, uid: Option<String>) -> Self {
        let write =
            Write::Delete { target, uid, resource_version: None, propagation: None, grace_seconds: None };
        Self::new(write).tolerating(Tolerate { not_found: true, ..Tolerate::default() })
    }
    /// Deletes all objects of a resource in a namespace.
    pub fn delete_collection(target: Target) -> Self {
        Self::new(Write::DeleteCollection { target })
    }
    /// Sets the propagation policy of a delete.
    #[must_use]
    pub fn propagation(mut self, policy: Propagation) -> Self {
        if let Write::Delete { propagation, .. } = &mut self.write {
            *propagation = Some(policy);
        }
        self
    }
    /// Sets the grace period of a delete.
    #[must_use]
    pub fn grace(mut self, seconds: i64) -> Self {
        if let Write::Delete { grace_seconds, .. } = &mut self.write {
            *grace_seconds = Some(seconds);
        }
        self
    }
    /// Sets the resourceVersion precondition of a delete.
    #[must_use]
    pub fn at_version(mut self, version: Option<String>) -> Self {
        if let Write::Delete { resource_version, .. } = &mut self.write {
            *resource_version = version;
        }
        self
    }
    /// Adds an event for success.
    #[must_use]
    pub fn ok_event(mut self, event: Event) -> Self {
        self.on_ok.push(event);
        self
    }
    /// Adds an event for failure.
    #[must_use]
    pub fn err_event(mut self, event: Event) -> Self {
        self.on_err.push(event);
        self
    }
    /// Sets the failures that count as success.
    #[must_use]
    pub fn tolerating(mut self, tolerate: Tolerate) -> Self {
        self.tolerate = tolerate;
        self
    }
    /// Sets the guard.
    #[must_use]
    pub fn guarded(mut self, guard: Guard) -> Self {
        self.guard = Some(guard);
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::core::Pod;

    #[test]
    fn a_conflict_records_no_event() {
        let failure = |reason: &str| ApiError {
            code: 409,
            reason: reason.into(),
            message: "m".into(),
            namespace_terminating: false,
        };
        let about = ObjectReference::default();
        let action = Action::create(&Pod::default()).err_event(Event::warning(about, "FailedCreate", ""));
        assert_eq!(action.events_of(&failure("AlreadyExists")).len(), 1);
        assert!(action.events_of(&failure("Conflict")).is_empty());
    }
}
