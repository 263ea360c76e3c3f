//! Applies, releases and deletes objects of any kind through the API server.

use std::collections::HashMap;

use http::Method;
use isopod_api::keys::{ADDON, PRUNE};
use isopod_api::kind::ApiObject;
use isopod_api::names::{url_encode, url_segment};
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::meta::{APIGroup, APIResource, APIResourceList, ObjectMeta};
use isopod_api::{Value, json};

use crate::manifest::ObjectId;
use crate::merge::{Merged, merge};

/// The prefix of the field managers of all servers.
const MANAGER_PREFIX: &str = "isopod-addons/";
/// The API server's limit on the name of a field manager.
const MANAGER_BYTES_MAX: usize = 128;
/// How often an update is tried that conflicts with another write, such as that of the object's controller.
const ATTEMPTS_MAX: usize = 10;
/// The group, kind and immutable field of the objects that are deleted and created again when the field changes, as by
/// k3s. None of them holds data that the file lacks.
const REPLACED: [(&str, &str, &str); 4] = [
    ("", "Secret", "type"),
    ("apps", "DaemonSet", "spec.selector"),
    ("apps", "Deployment", "spec.selector"),
    ("batch", "Job", "spec.template"),
];
const JSON: &str = "application/json";

/// Why a request about an object failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("the cluster has no such kind in {0}: is its CRD installed?")]
    UnknownKind(String),
    #[error("{message}")]
    Refused { code: u16, message: String },
    /// The API server's message may quote the Secret's data, which must not reach events and logs.
    #[error("the API server refused it; `kubectl apply --server-side --dry-run=server` shows why")]
    InvalidSecret,
    #[error("{0}")]
    Request(String),
}

fn request_error(error: impl std::fmt::Display) -> Error {
    Error::Request(error.to_string())
}

/// Where the objects of a kind are served.
#[derive(Debug, Clone)]
pub(crate) struct Resource {
    /// The path of the group version.
    root: String,
    plural: String,
    pub(crate) is_namespaced: bool,
}

impl Resource {
    fn collection(&self, id: &ObjectId) -> String {
        let scope = if self.is_namespaced {
            format!("/namespaces/{}", url_segment(&id.namespace))
        } else {
            String::new()
        };
        format!("{}{scope}/{}", self.root, self.plural)
    }

    fn path(&self, id: &ObjectId) -> String {
        format!("{}/{}", self.collection(id), url_segment(&id.name))
    }
}

/// Repeats a write, which reads the object first, while it conflicts with others.
async fn retry_on_conflict<T, F>(mut write: impl FnMut() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    for _ in 1..ATTEMPTS_MAX {
        match write().await {
            Err(Error::Refused { code: 409, .. }) => {}
            other => return other,
        }
    }
    write().await
}

/// Whether the object was refused for the change of a field in [`REPLACED`].
fn needs_replacement(id: &ObjectId, error: &Error) -> bool {
    let Error::Refused { code: 422, message } = error else { return false };
    message.contains("field is immutable")
        && REPLACED.iter().any(|(group, kind, field)| {
            (id.group.as_str(), id.kind.as_str()) == (*group, *kind)
                && message.contains(&format!("{field}: Invalid value"))
        })
}

/// Who manages a live object.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Ownership {
    /// This server does not: someone has replaced the object.
    Foreign,
    /// Another server has it among its add-ons too.
    Shared,
    /// Only this server does.
    Sole,
}

/// Whether an annotation exempts the object from pruning.
pub(crate) fn is_protected(live: &AnyObject) -> bool {
    PRUNE.spellings().iter().any(|key| live.annotations().get(key) == Some("false"))
}

/// The spelling of the prune annotation whose value is mistyped, so that the object is not protected.
pub(crate) fn invalid_protection(object: &AnyObject) -> Option<&'static str> {
    let is_invalid =
        |key: &&str| object.annotations().get(key).is_some_and(|value| !["true", "false"].contains(&value));
    PRUNE.spellings().into_iter().find(is_invalid).filter(|_| !is_protected(object))
}

/// A client that caches discovery, and so lives for one pass over the files.
pub(crate) struct Cluster {
    client: isopod_client::Client,
    manager: String,
    /// Discovery documents by path; null if there is none.
    discovery: HashMap<String, Value>,
}

fn managers(live: &AnyObject) -> Vec<&str> {
    live.meta().managed_fields().iter().map(|entry| entry.manager()).collect()
}

impl Cluster {
    pub(crate) fn new(client: isopod_client::Client, server: &str) -> Self {
        let manager = MANAGER_PREFIX.chars().chain(server.chars()).take(MANAGER_BYTES_MAX).collect();
        Self { client, manager, discovery: HashMap::new() }
    }

    async fn send(&self, method: Method, path: &str, body: Option<(&str, &Value)>) -> Result<String, Error> {
        let request = http::Request::builder().method(method).uri(path);
        let request = match body {
            Some((type_, value)) => {
                request.header(http::header::CONTENT_TYPE, type_).body(value.to_string().into_bytes())
            }
            None => request.body(Vec::new()),
        };
        self.client.request_text(request.map_err(request_error)?).await.map_err(|error| match error {
            kube::Error::Api(status) => Error::Refused { code: status.code, message: status.message.clone() },
            other => request_error(other),
        })
    }

    /// Null if there is nothing at the path.
    async fn get(&self, path: &str) -> Result<Value, Error> {
        match self.send(Method::GET, path, None).await {
            Err(Error::Refused { code: 404, .. }) => Ok(Value::Null),
            other => serde_json::from_str(&other?).map_err(request_error),
        }
    }

    async fn discover(&mut self, path: &str) -> Result<&Value, Error> {
        if !self.discovery.contains_key(path) {
            let document = self.get(path).await?;
            self.discovery.insert(path.to_owned(), document);
        }
        Ok(&self.discovery[path])
    }

    async fn resource(&mut self, api_version: &str, kind: &str) -> Result<Option<Resource>, Error> {
        let root = format!("/{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" });
        let resources = APIResourceList::of(self.discover(&root).await?).resources();
        Ok(resources.iter().find_map(|resource| {
            let plural = resource
                .field(APIResource::NAME)
                .get()
                .filter(|name| !name.contains('/') && resource.kind() == kind)?;
            let is_namespaced = resource.field(APIResource::NAMESPACED).get()?;
            Some(Resource { root: root.clone(), plural: plural.to_owned(), is_namespaced })
        }))
    }

    /// Applies an object, taking over fields from other managers.
    pub(crate) async fn apply(&mut self, id: &ObjectId, object: &AnyObject) -> Result<(), Error> {
        let resource = self.resource(object.api_version(), &id.kind).await?;
        let resource = resource.ok_or_else(|| Error::UnknownKind(object.api_version().to_owned()))?;
        let mut object = object.clone();
        let metadata = object.meta_mut();
        // Labels of another type are for the API server to refuse.
        if matches!(metadata.labels().json(), Value::Null | Value::Object(_)) {
            // All servers own the label together, so each is listed as a manager even if it owns nothing else.
            for key in ADDON.spellings() {
                metadata.labels_mut().insert(key, "true");
            }
        }
        // They are in the output of `kubectl get`, and would be taken for preconditions.
        metadata.remove(ObjectMeta::MANAGED_FIELDS);
        metadata.remove(ObjectMeta::RESOURCE_VERSION);
        metadata.remove(ObjectMeta::UID);
        if !resource.is_namespaced {
            metadata.remove(ObjectMeta::NAMESPACE);
        }
        let mut written = self.write(&resource, id, &object).await;
        if written.as_ref().is_err_and(|error| needs_replacement(id, error))
            && self.delete_for_replacement(&resource, id, &object).await?
        {
            written = self.write(&resource, id, &object).await;
        }
        match written {
            Err(Error::Refused { code: 400 | 422 | 500, .. }) if id.kind == "Secret" => {
                Err(Error::InvalidSecret)
            }
            other => other,
        }
    }

    fn query(&self) -> String {
        format!("fieldManager={}&fieldValidation=Strict", url_encode(&self.manager))
    }

    /// Uses server-side apply or, if that refuses the object, an update.
    async fn write(&self, resource: &Resource, id: &ObjectId, object: &AnyObject) -> Result<(), Error> {
        let path = format!("{}?{}&force=true", resource.path(id), self.query());
        let refusal = match self
            .send(Method::PATCH, &path, Some(("application/apply-patch+yaml", object.json())))
            .await
        {
            Err(refusal @ Error::Refused { code: 422 | 500, .. }) => refusal,
            other => return other.map(drop),
        };
        let entry = retry_on_conflict(|| self.update(resource, id, object)).await?.ok_or(refusal)?;
        // With the entry of an applier, a later server-side apply removes the fields that have left the file.
        retry_on_conflict(|| self.record_fields(resource, id, &entry)).await
    }

    /// Creates or updates the object with the result of [`merge`], if there is one. Returns its entry.
    async fn update(
        &self,
        resource: &Resource,
        id: &ObjectId,
        file: &AnyObject,
    ) -> Result<Option<Value>, Error> {
        let live = AnyObject::from_json(self.get(&resource.path(id)).await?);
        let mut managers = managers(&live);
        managers.retain(|manager| manager.starts_with(MANAGER_PREFIX) && *manager != self.manager);
        managers.push(&self.manager);
        let Some(Merged { object, entry }) = merge(file, live.json(), &managers) else { return Ok(None) };
        let (method, path) = if live.json().is_null() {
            (Method::POST, resource.collection(id))
        } else {
            (Method::PUT, resource.path(id))
        };
        self.send(method, &format!("{path}?{}", self.query()), Some((JSON, object.json()))).await?;
        Ok(Some(entry))
    }

    async fn record_fields(&self, resource: &Resource, id: &ObjectId, entry: &Value) -> Result<(), Error> {
        let live = AnyObject::from_json(self.get(&resource.path(id)).await?);
        self.replace_entries(resource, id, &live, Some(entry)).await
    }

    /// Deletes an add-on's object if the file's could be created in its place. Returns whether it did.
    async fn delete_for_replacement(
        &self,
        resource: &Resource,
        id: &ObjectId,
        file: &AnyObject,
    ) -> Result<bool, Error> {
        let path = format!("{}?{}&dryRun=All", resource.collection(id), self.query());
        let created = self.send(Method::POST, &path, Some((JSON, file.json()))).await;
        let is_valid = matches!(created, Err(Error::Refused { code: 409, .. }));
        let live = AnyObject::from_json(self.get(&resource.path(id)).await?);
        if !is_valid || self.ownership(&live) == Ownership::Foreign || is_protected(&live) {
            return Ok(false);
        }
        self.delete(resource, id, &live).await?;
        tracing::info!("deleted {id} to create it again, since an immutable field has changed in its add-on");
        Ok(true)
    }

    /// The live object in any version that is served, if it exists.
    pub(crate) async fn find(&mut self, id: &ObjectId) -> Result<Option<(Resource, AnyObject)>, Error> {
        let mut versions = Vec::new();
        if id.group.is_empty() {
            versions.push("v1".to_owned());
        } else {
            let group = APIGroup::of(self.discover(&format!("/apis/{}", id.group)).await?);
            versions.extend(group.versions().iter().map(|version| version.group_version().to_owned()));
        }
        for version in versions {
            if let Some(resource) = self.resource(&version, &id.kind).await? {
                let live = self.get(&resource.path(id)).await?;
                return Ok((!live.is_null()).then_some((resource, AnyObject::from_json(live))));
            }
        }
        Ok(None)
    }

    pub(crate) fn ownership(&self, live: &AnyObject) -> Ownership {
        let managers = managers(live);
        if !managers.contains(&self.manager.as_str()) {
            Ownership::Foreign
        } else if managers.iter().any(|other| other.starts_with(MANAGER_PREFIX) && *other != self.manager) {
            Ownership::Shared
        } else {
            Ownership::Sole
        }
    }

    /// Removes this server from the managers of an object, unless the object has changed. Its fields stay.
    pub(crate) async fn release(
        &self,
        resource: &Resource,
        id: &ObjectId,
        live: &AnyObject,
    ) -> Result<(), Error> {
        self.replace_entries(resource, id, live, None).await
    }

    /// Replaces this server's entries of `managedFields`, unless the object has changed.
    async fn replace_entries(
        &self,
        resource: &Resource,
        id: &ObjectId,
        live: &AnyObject,
        own: Option<&Value>,
    ) -> Result<(), Error> {
        let entries: Vec<&Value> = live
            .meta()
            .managed_fields()
            .iter()
            .filter(|entry| entry.manager() != self.manager)
            .map(View::json)
            .chain(own)
            .collect();
        let patch =
            json!({"metadata": {"resourceVersion": live.resource_version(), "managedFields": entries}});
        self.send(Method::PATCH, &resource.path(id), Some(("application/merge-patch+json", &patch)))
            .await
            .map(drop)
    }

    /// Deletes an object and its dependents, unless the object has changed.
    pub(crate) async fn delete(
        &self,
        resource: &Resource,
        id: &ObjectId,
        live: &AnyObject,
    ) -> Result<(), Error> {
        let options = json!({
            "apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background",
            "preconditions": {"uid": live.uid(), "resourceVersion": live.resource_version()},
        });
        self.send(Method::DELETE, &resource.path(id), Some((JSON, &options))).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_spelling_of_the_prune_annotation_protects_an_object() {
        for (annotations, expected) in [
            (json!({"isopod.io/prune": "false"}), true),
            (json!({"isopod.dev/prune": "false"}), true),
            (json!({"isopod.io/prune": "false", "isopod.dev/prune": "true"}), true),
            (json!({"isopod.io/prune": "true"}), false),
            (json!({}), false),
        ] {
            let live = AnyObject::from_json(json!({"metadata": {"annotations": annotations}}));
            assert_eq!(is_protected(&live), expected, "{annotations}");
            assert_eq!(invalid_protection(&live), None, "{annotations}");
        }
        let mistyped =
            AnyObject::from_json(json!({"metadata": {"annotations": {"isopod.io/prune": "False"}}}));
        assert_eq!(invalid_protection(&mistyped), Some("isopod.io/prune"));
    }
}
