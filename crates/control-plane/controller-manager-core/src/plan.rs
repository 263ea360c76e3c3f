//! The result of a reconciliation: writes, events and when to requeue.
//!
//! A [`Plan`] is a value. Its steps run in order. A failed action that is not tolerated aborts the plan, but a
//! [`Step::Regardless`], a [`Step::Status`] and the continuation (`then`) still run, so a failure never suppresses the
//! status update.

use isopod_api::status::Reason;
use std::time::Duration;

use isopod_api::Value;
use k8s_openapi::Metadata;
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;

/// Every typed object with ordinary metadata.
pub trait Object: Metadata<Ty = ObjectMeta> + Serialize {}
impl<T: Metadata<Ty = ObjectMeta> + Serialize> Object for T {}

/// A resource as the URL names it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Resource {
    /// API group, empty for the core group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Plural name in the URL.
    pub plural: String,
}

impl Resource {
    /// The resource of a typed kind.
    pub fn of<K: k8s_openapi::Resource>() -> Self {
        Self {
            group: K::GROUP.to_owned(),
            version: K::VERSION.to_owned(),
            plural: K::URL_PATH_SEGMENT.to_owned(),
        }
    }
}

/// The resource, namespace and name that identify an object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Target {
    /// The resource.
    pub resource: Resource,
    /// Namespace; `None` for a cluster-scoped object.
    pub namespace: Option<String>,
    /// Name; empty in a create with `generateName`.
    pub name: String,
}

impl Target {
    /// The target that identifies a typed object.
    pub fn of<K: Object>(object: &K) -> Self {
        let meta = object.metadata();
        Self {
            resource: Resource::of::<K>(),
            namespace: meta.namespace.clone().filter(|ns| !ns.is_empty()),
            name: meta.name.clone().unwrap_or_default(),
        }
    }
}

/// Patch formats that controllers send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchKind {
    /// RFC 7386.
    Merge,
    /// Kubernetes' strategic merge.
    Strategic,
    /// Forced server-side apply, as this field manager.
    Apply(&'static str),
}

/// What happens to the dependents of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// The garbage collector deletes dependents afterwards.
    Background,
    /// Dependents are deleted first.
    Foreground,
    /// Dependents stay and lose the reference.
    Orphan,
}

/// A request body, serialized to JSON once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body(String);

impl Body {
    /// The body of an object or a patch.
    fn of<T: Serialize>(object: &T) -> Self {
        Self(serde_json::to_string(object).expect("an object of the API is always JSON"))
    }
    /// The bytes to send.
    pub fn bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
    /// The body parsed as JSON, for inspection.
    pub fn value(&self) -> Value {
        serde_json::from_str(&self.0).expect("what was written can be read")
    }
}

impl std::fmt::Display for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// A write to one object.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// POST of a new object.
    Create {
        /// The target; its name may be empty.
        target: Target,
        /// The object.
        body: Body,
    },
    /// PUT of an object or one of its subresources; the body's resourceVersion is the precondition.
    Update {
        /// The target.
        target: Target,
        /// `status`, `finalize`, … or `None` for the object itself.
        subresource: Option<&'static str>,
        /// The object.
        body: Body,
    },
    /// PATCH of an object or one of its subresources.
    Patch {
        /// The target.
        target: Target,
        /// Subresource, if any.
        subresource: Option<&'static str>,
        /// Format of the body.
        kind: PatchKind,
        /// The patch.
        body: Body,
    },
    /// DELETE of an object.
    Delete {
        /// The target.
        target: Target,
        /// Only if the object still has this uid.
        uid: Option<String>,
        /// Only at this resourceVersion.
        resource_version: Option<String>,
        /// What happens to dependents; `None` leaves the choice to the API server.
        propagation: Option<Propagation>,
        /// Grace period in seconds; `None` keeps the object's own.
        grace_seconds: Option<i64>,
    },
    /// DELETE of all objects of a namespace's resource.
    DeleteCollection {
        /// The target; its name is empty.
        target: Target,
    },
}

impl Write {
    /// The object that is written.
    pub fn target(&self) -> &Target {
        match self {
            Self::Create { target, .. }
            | Self::Update { target, .. }
            | Self::Patch { target, .. }
            | Self::Delete { target, .. }
            | Self::DeleteCollection { target } => target,
        }
    }
}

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
    /// A precondition on the owner, checked with a live read.
    pub guard: Option<Guard>,
}

impl Action {
    fn new(write: Write) -> Self {
        Self { write, on_ok: Vec::new(), on_err: Vec::new(), tolerate: Tolerate::default(), guard: None }
    }
    /// The events for a failure. A conflict produces none: it means that the cache was stale, and the
    /// write is retried immediately.
    pub fn events_of(&self, error: &ApiError) -> &[Event] {
        if error.is_conflict() { &[] } else { &self.on_err }
    }
    /// Creates a typed object; the namespace comes from its metadata.
    pub fn create<K: Object>(object: &K) -> Self {
        Self::new(Write::Create { target: Target::of(object), body: Body::of(object) })
    }
    /// Replaces a typed object.
    pub fn update<K: Object>(object: &K) -> Self {
        Self::new(Write::Update { target: Target::of(object), subresource: None, body: Body::of(object) })
    }
    /// Replaces a typed object's status.
    pub fn update_status<K: Object>(object: &K) -> Self {
        Self::new(Write::Update {
            target: Target::of(object),
            subresource: Some("status"),
            body: Body::of(object),
        })
    }
    /// Sets the replica count through the `scale` subresource, regardless of concurrent changes to the object.
    pub fn rescale(target: Target, mut scale: Scale, replicas: i32) -> Self {
        scale.metadata.resource_version = None;
        scale.spec.get_or_insert_default().replicas = Some(replicas);
        Self::new(Write::Update { target, subresource: Some("scale"), body: Body::of(&scale) })
    }
    /// Replaces another subresource of a typed object.
    pub fn update_subresource<K: Object>(object: &K, subresource: &'static str) -> Self {
        Self::new(Write::Update {
            target: Target::of(object),
            subresource: Some(subresource),
            body: Body::of(object),
        })
    }
    /// Patches an object.
    pub fn patch(target: Target, kind: PatchKind, body: Value) -> Self {
        Self::new(Write::Patch { target, subresource: None, kind, body: Body::of(&body) })
    }
    /// Patches an object's status.
    pub fn patch_status(target: Target, kind: PatchKind, body: Value) -> Self {
        Self::new(Write::Patch { target, subresource: Some("status"), kind, body: Body::of(&body) })
    }
    /// Deletes a typed object, with its UID as a precondition.
    pub fn delete<K: Object>(object: &K) -> Self {
        Self::delete_at(Target::of(object), object.metadata().uid.clone())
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

/// One step of a plan.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// One action.
    One(Action),
    /// Concurrent actions; all are attempted.
    All(Vec<Action>),
    /// Batches of 1, 2, 4, … actions, stopping after the first batch with a failure, so that an exceeded quota or a
    /// broken admission webhook does not cause thousands of futile requests.
    SlowStart(Vec<Action>),
    /// Concurrent actions that depend on no earlier step, and so run even if one failed.
    Regardless(Vec<Action>),
    /// The status update of the object that is reconciled; it runs even if an earlier step failed. A status that
    /// depends on what the steps achieved belongs in the continuation.
    Status(Action),
    /// An event without a write.
    Note(Event),
}

/// The results of a plan's steps.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Failures that were not tolerated, in order.
    pub failures: Vec<ApiError>,
    /// For each action in plan order: the object the API server answered with, or its error (also a tolerated one).
    /// Actions that were not tried are missing.
    pub results: Vec<Result<Value, ApiError>>,
}

/// The continuation of a plan: pure, like the reconcile function that made it.
pub type Continuation = Box<dyn FnOnce(&Outcome) -> Plan + Send>;

/// What to do for one key.
#[derive(Default)]
pub struct Plan {
    /// Steps in order.
    pub steps: Vec<Step>,
    /// Requeue the key after this delay.
    pub requeue_after: Option<Duration>,
    /// Requeue the key with rate limiting, as after a failure.
    pub retry: bool,
    /// A continuation to run after the steps.
    pub then: Option<Continuation>,
}

impl std::fmt::Debug for Plan {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Plan")
            .field("steps", &self.steps)
            .field("requeue_after", &self.requeue_after)
            .field("retry", &self.retry)
            .field("then", &self.then.is_some())
            .finish()
    }
}

impl Plan {
    /// Nothing to do.
    pub fn nothing() -> Self {
        Self::default()
    }
    /// Appends an action.
    pub fn push(&mut self, action: Action) {
        self.steps.push(Step::One(action));
    }
    /// Appends an event.
    pub fn note(&mut self, event: Event) {
        self.steps.push(Step::Note(event));
    }
    /// Requeues the key after a delay. The shortest requested delay wins.
    pub fn requeue(&mut self, after: Duration) {
        self.requeue_after = Some(self.requeue_after.map_or(after, |old| old.min(after)));
    }
    /// Whether there is nothing to do now.
    pub fn is_idle(&self) -> bool {
        self.steps.is_empty() && self.then.is_none() && !self.retry
    }
    /// Every action of the steps, in order.
    pub fn actions(&self) -> impl Iterator<Item = &Action> {
        self.steps.iter().flat_map(|step| match step {
            Step::One(action) | Step::Status(action) => std::slice::from_ref(action),
            Step::All(actions) | Step::SlowStart(actions) | Step::Regardless(actions) => actions.as_slice(),
            Step::Note(_) => &[],
        })
    }
}

/// Formats a plan for tests, with one line per write or event.
pub fn describe(plan: &Plan) -> String {
    use std::fmt::Write as _;
    let mut out = String::new();
    for step in &plan.steps {
        let (label, actions) = match step {
            Step::One(action) | Step::Status(action) => ("", std::slice::from_ref(action)),
            Step::All(actions) => ("all: ", actions.as_slice()),
            Step::SlowStart(actions) => ("slow: ", actions.as_slice()),
            Step::Regardless(actions) => ("regardless: ", actions.as_slice()),
            Step::Note(event) => {
                let _ = writeln!(out, "event {} {}", event.reason, event.message);
                continue;
            }
        };
        for action in actions {
            let place = action.write.target();
            let at = format!("{}/{}", place.resource.plural, place.name);
            let _ = match &action.write {
                Write::Create { .. } => writeln!(out, "{label}create {at}"),
                Write::Update { subresource, .. } => {
                    writeln!(
                        out,
                        "{label}update {at}{}",
                        subresource.map(|s| format!("/{s}")).unwrap_or_default()
                    )
                }
                Write::Patch { subresource, body, .. } => writeln!(
                    out,
                    "{label}patch {at}{} {body}",
                    subresource.map(|s| format!("/{s}")).unwrap_or_default()
                ),
                Write::Delete { propagation, grace_seconds, .. } => writeln!(
                    out,
                    "{label}delete {at}{}{}",
                    propagation.map(|p| format!(" {p:?}")).unwrap_or_default(),
                    grace_seconds.map(|g| format!(" grace={g}")).unwrap_or_default()
                ),
                Write::DeleteCollection { .. } => writeln!(out, "{label}delete all {at}"),
            };
            for event in &action.on_ok {
                let _ = writeln!(out, "  ok: {} {}", event.reason, event.message);
            }
        }
    }
    if let Some(after) = plan.requeue_after {
        let _ = writeln!(out, "requeue {}s", after.as_secs_f64());
    }
    if plan.retry {
        out.push_str("retry\n");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicts_are_told_to_nobody() {
        let failure = |reason: &str| ApiError {
            code: 409,
            reason: reason.into(),
            message: "m".into(),
            namespace_terminating: false,
        };
        let about = ObjectReference::default();
        let action = Action::create(&k8s_openapi::api::core::v1::Pod::default()).err_event(Event::warning(
            about,
            "FailedCreate",
            "",
        ));
        assert_eq!(action.events_of(&failure("AlreadyExists")).len(), 1);
        assert!(action.events_of(&failure("Conflict")).is_empty());
    }
}
