//! The definition of an admission plugin without IO, and the stored objects that it reads.

use std::sync::Arc;

use isopod_api::Value;
use isopod_api::status::Status;

use super::{Operation, Request, Settings};

/// How the API server looks for one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lookup {
    /// In the watch cache, and then in the store, since it may be new.
    Latest,
    /// The same, and then it waits briefly, since a controller is about to create it.
    Expected,
    /// Only in the watch cache, and only `metadata.labels`, which avoids decoding a large object.
    Labels,
}

/// Stored objects a plugin needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Query {
    /// One object.
    Get {
        /// API group.
        group: &'static str,
        /// Plural resource.
        resource: &'static str,
        /// Namespace or empty.
        namespace: String,
        /// Name.
        name: String,
        /// How to look for it.
        lookup: Lookup,
    },
    /// All objects of a namespace, or of the cluster when that is empty.
    List {
        /// API group.
        group: &'static str,
        /// Plural resource.
        resource: &'static str,
        /// Namespace or empty.
        namespace: String,
    },
}

impl Query {
    pub(super) fn get(group: &'static str, resource: &'static str, namespace: &str, name: &str) -> Self {
        Self::one(Lookup::Latest, group, resource, namespace, name)
    }

    pub(super) fn one(
        lookup: Lookup,
        group: &'static str,
        resource: &'static str,
        namespace: &str,
        name: &str,
    ) -> Self {
        Self::Get { group, resource, namespace: namespace.to_owned(), name: name.to_owned(), lookup }
    }

    pub(super) fn list(group: &'static str, resource: &'static str, namespace: &str) -> Self {
        Self::List { group, resource, namespace: namespace.to_owned() }
    }
}

/// The settings, and the objects that a plugin queried. A plugin queries either one object of a resource or all.
#[derive(Debug, Clone)]
pub struct View {
    settings: Arc<Settings>,
    objects: Vec<(&'static str, Vec<Arc<Value>>)>,
}

impl View {
    /// Builds a view from a plugin's queries and their results.
    pub fn new(settings: Arc<Settings>, answers: impl IntoIterator<Item = (Query, Vec<Arc<Value>>)>) -> Self {
        let resource = |query: &Query| match query {
            Query::Get { resource, .. } | Query::List { resource, .. } => *resource,
        };
        Self {
            settings,
            objects: answers.into_iter().map(|(query, objects)| (resource(&query), objects)).collect(),
        }
    }

    pub(super) fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The namespace that [`needs_namespace`] queried.
    pub(super) fn namespace(&self, request: &Request<'_>) -> Result<&Value, Status> {
        self.one("namespaces").ok_or_else(|| Status::not_found("", "namespaces", request.namespace))
    }

    /// All objects of a resource.
    pub fn list(&self, resource: &str) -> impl Iterator<Item = &Value> {
        let found = self.objects.iter().find(|(of, _)| *of == resource);
        found.into_iter().flat_map(|(_, objects)| objects.iter().map(AsRef::as_ref))
    }

    /// The one object of a resource, if it exists.
    pub fn one(&self, resource: &str) -> Option<&Value> {
        self.list(resource).next()
    }
}

/// One phase of a plugin.
pub type Handler = fn(&mut Request<'_>, &View) -> Result<(), Status>;

/// An admission plugin.
#[derive(Debug, Clone, Copy)]
pub struct Plugin {
    /// The name in upstream's `--enable-admission-plugins`.
    pub name: &'static str,
    /// Whether the plugin handles a request, given its operation, group, resource and subresource.
    pub handles: fn(Operation, &str, &str, &str) -> bool,
    /// The stored objects that the plugin needs.
    pub needs: fn(&Request<'_>) -> Vec<Query>,
    /// The mutating phase.
    pub admit: Option<Handler>,
    /// The validating phase.
    pub validate: Option<Handler>,
}

impl Plugin {
    pub(super) const NONE: Plugin =
        Plugin { name: "", handles: |_, _, _, _| false, needs: |_| Vec::new(), admit: None, validate: None };
}

/// [`Plugin::handles`] for the creation of a pod.
pub(super) fn creates_pod(operation: Operation, group: &str, resource: &str, subresource: &str) -> bool {
    operation == Operation::Create && writes_pod(operation, group, resource, subresource)
}

/// [`Plugin::handles`] for the creation or update of a pod, but not of a subresource.
pub(super) fn writes_pod(operation: Operation, group: &str, resource: &str, subresource: &str) -> bool {
    matches!(
        (operation, group, resource, subresource),
        (Operation::Create | Operation::Update, "", "pods", "")
    )
}

/// [`Plugin::needs`] for the request's namespace.
pub(super) fn needs_namespace(request: &Request<'_>) -> Vec<Query> {
    vec![Query::get("", "namespaces", "", request.namespace)]
}
