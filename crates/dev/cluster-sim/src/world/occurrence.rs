//! What the edges of the simulation report.

use std::sync::Arc;

use isopod_api::Value;
use isopod_api::kind::BuiltInKind;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::Sender;
use crate::script::Fault;

/// One step of a run.
#[derive(Clone, Debug)]
pub enum Occurrence {
    /// The store has changed an object.
    Write(Write),
    /// An API server has answered a request that is not a watch, whether or not the response arrives.
    Response {
        /// The request.
        request: Arc<Request>,
        /// The HTTP status.
        status: u16,
    },
    /// A container has started or exited.
    Container(ContainerChange),
    /// A fault has taken effect. Its components' numbers are those of existing processes.
    FaultBegan(Fault),
    /// A fault is over. Every fault that began ends, possibly at once.
    FaultEnded(Fault),
    /// The store has been replaced by a snapshot of these objects, without writes. What a check remembers is void.
    Restored(Vec<Value>),
}

/// A request to an API server.
#[derive(Clone, Debug, PartialEq)]
pub struct Request {
    /// Who sent it.
    pub sender: Sender,
    /// When it left the sender.
    pub sent: Timestamp,
    /// What it does.
    pub verb: Verb,
    /// The resource, such as `pods`. Empty for discovery.
    pub resource: String,
    /// The subresource, such as `status` or `eviction`, or empty.
    pub subresource: String,
    /// The namespace in its path, or empty.
    pub namespace: String,
    /// The name in its path, or empty.
    pub name: String,
}

/// The verb of a request, as in RBAC. Unlike the API server's, it is a closed set, so a script cannot misspell one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(missing_docs, reason = "the verbs of Kubernetes")]
pub enum Verb {
    Get,
    List,
    Watch,
    Create,
    Update,
    Patch,
    Delete,
    DeleteCollection,
}

impl Verb {
    /// Whether the request may change an object.
    pub fn is_write(self) -> bool {
        !matches!(self, Self::Get | Self::List | Self::Watch)
    }
}

/// A change of one object in the store. Objects have their `apiVersion`, `kind` and `resourceVersion`, and no
/// `managedFields`.
#[derive(Clone, Debug)]
pub struct Write {
    /// The store's revision.
    pub revision: i64,
    /// The request that caused it, perhaps on another object, as an eviction changes a PodDisruptionBudget. The API
    /// server's own loops have none.
    pub request: Option<Arc<Request>>,
    /// The object's kind.
    pub kind: &'static str,
    /// The object's resource.
    pub resource: &'static str,
    /// The object before the write, unless that created it.
    pub old: Option<Value>,
    /// The object after the write, unless that removed it.
    pub new: Option<Value>,
}

impl Write {
    /// The last state of the object.
    pub fn object(&self) -> &Value {
        self.new.as_ref().or(self.old.as_ref()).expect("a write has an object")
    }

    /// The states before and after the write, if the object is a `K`.
    pub fn of<K: BuiltInKind>(&self) -> Option<(Option<&K>, Option<&K>)> {
        (self.kind == K::KIND_NAME).then(|| (self.old.as_ref().map(K::of), self.new.as_ref().map(K::of)))
    }

    /// Who sent the request.
    pub fn sender(&self) -> Option<&Sender> {
        self.request.as_ref().map(|request| &request.sender)
    }

    /// Whether the controller with that service account sent the request.
    pub fn is_by(&self, controller: &str) -> bool {
        self.sender().is_some_and(|sender| sender.is(controller))
    }

    /// Whether this write is the first of the object's deletion: it sets `deletionTimestamp`, or removes an object without one.
    pub fn starts_deletion(&self) -> bool {
        self.old.as_ref().is_some_and(|old| !old.metadata().is_deleting())
            && self.new.as_ref().is_none_or(|new| new.metadata().is_deleting())
    }

    /// Whether the object is an Event or a Lease, which a healthy cluster writes for ever.
    pub fn is_routine(&self) -> bool {
        matches!(self.kind, "Event" | "Lease")
    }
}

/// A container in a node's runtime.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunningContainer {
    /// The node's number.
    pub node: u8,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub pod: String,
    /// The pod's UID.
    pub pod_uid: String,
    /// The container's name.
    pub name: String,
    /// The ID in the runtime.
    pub id: String,
}

/// A container's start or end.
#[derive(Clone, Debug)]
pub struct ContainerChange {
    /// The container.
    pub container: RunningContainer,
    /// The exit code, if it has ended.
    pub exit_code: Option<i32>,
}
