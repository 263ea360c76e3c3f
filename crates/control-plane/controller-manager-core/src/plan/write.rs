//! A request that changes one object: its target, verb and body.

use isopod_api::Value;

use crate::meta::non_empty;
use isopod_api::kind::BuiltInKind;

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
    pub fn of<K: BuiltInKind>() -> Self {
        Self { group: K::GROUP.to_owned(), version: K::VERSION.to_owned(), plural: K::PLURAL.to_owned() }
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
    pub fn of<K: BuiltInKind>(object: &K) -> Self {
        Self {
            resource: Resource::of::<K>(),
            namespace: non_empty(object.namespace()),
            name: object.name().to_owned(),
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

/// A request body. It shares its parts with the objects that it was built from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body(Value);

impl Body {
    /// The body of a patch, or of a subresource that is not a kind of its own.
    pub(super) fn of_value(value: &Value) -> Self {
        Self(value.clone())
    }

    /// The body of an object, with its `apiVersion` and `kind`.
    pub(super) fn of<K: BuiltInKind>(object: &K) -> Self {
        let mut object = object.clone();
        object.complete_type();
        Self::of_value(object.json())
    }

    /// The body as a value.
    pub fn value(&self) -> Value {
        self.0.clone()
    }
}

impl std::fmt::Display for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.0)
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
