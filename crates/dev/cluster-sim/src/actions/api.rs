//! A user's requests to the API server.

use std::time::Duration;

use http::Method;
use isopod_api::facts::{self, ResourceFacts};
use serde_json::{Value, json};

use crate::world::{Objects, kind_of};

/// How long a user waits for a response, so that an outage does not hold up the script.
const TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const JSON_PATCH: &str = "application/json-patch+json";
pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";
pub(super) const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
const JSON: &str = "application/json";

/// A write.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Call {
    pub method: Method,
    pub path: String,
    pub media_type: &'static str,
    pub body: Value,
}

impl Call {
    pub(super) fn create(manifest: &Value, objects: &Objects) -> Result<Self, String> {
        let mut body = manifest.clone();
        let resource = resource(manifest["kind"].as_str().unwrap_or_default())?;
        let namespace = manifest["metadata"]["namespace"].as_str().unwrap_or("default");
        complete_owners(&mut body, namespace, objects);
        if body["apiVersion"].is_null() {
            body["apiVersion"] = api_version(resource).into();
        }
        Ok(Self { method: Method::POST, path: collection_path(resource, namespace), media_type: JSON, body })
    }

    pub(super) fn patch(
        object: &isopod_api::Value,
        media_type: &'static str,
        body: Value,
    ) -> Result<Self, String> {
        Ok(Self { method: Method::PATCH, path: path(object)?, media_type, body })
    }

    pub(super) fn delete(object: &isopod_api::Value, options: Value) -> Result<Self, String> {
        Ok(Self { method: Method::DELETE, path: path(object)?, media_type: JSON, body: options })
    }

    /// The precondition keeps a retry from evicting a later pod of the same name.
    pub(super) fn evict(pod: &isopod_api::Value) -> Result<Self, String> {
        let meta = pod.metadata();
        let body = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"namespace": meta.namespace(), "name": meta.name()},
            "deleteOptions": {"preconditions": {"uid": meta.uid()}},
        });
        Ok(Self { method: Method::POST, path: format!("{}/eviction", path(pod)?), media_type: JSON, body })
    }

    pub(super) async fn send(&self, client: &isopod_client::Client) -> kube::Result<()> {
        // As with kubectl, a misspelt field is an error.
        let query = if self.method == Method::DELETE { "" } else { "?fieldValidation=Strict" };
        let request = http::Request::builder()
            .method(self.method.clone())
            .uri(format!("{}{query}", self.path))
            .header(http::header::CONTENT_TYPE, self.media_type)
            .body(self.body.to_string().into_bytes())
            .map_err(kube::Error::HttpError)?;
        let response = tokio::time::timeout(TIMEOUT, client.request_text(request)).await;
        response.map_err(|elapsed| kube::Error::Service(elapsed.into()))?.map(drop)
    }
}

/// Adds the `uid` and `apiVersion` that owner references leave out.
pub(super) fn complete_owners(body: &mut Value, namespace: &str, objects: &Objects) {
    let references = body.pointer_mut("/metadata/ownerReferences").and_then(Value::as_array_mut);
    for reference in references.into_iter().flatten().filter_map(Value::as_object_mut) {
        let [kind, name] =
            ["kind", "name"].map(|field| reference.get(field).and_then(Value::as_str).unwrap_or_default());
        let Ok(resource) = resource(kind) else { continue };
        let owner = objects.find(kind, if resource.namespaced { namespace } else { "" }, name);
        let elsewhere =
            || objects.iter().find(|other| kind_of(other) == kind && other.metadata().name() == name);
        let owner = owner.or_else(elsewhere);
        let uid = owner.map_or(format!("missing-{kind}-{name}"), |owner| owner.metadata().uid().to_owned());
        reference.entry("uid").or_insert(uid.into());
        reference.entry("apiVersion").or_insert(api_version(resource).into());
    }
}

/// The resource of a kind, in its stable version if it has one.
fn resource(kind: &str) -> Result<&'static ResourceFacts, String> {
    let served =
        facts::builtin().resources().iter().filter(|resource| resource.served && resource.kind == kind);
    served.min_by_key(|resource| resource.version != "v1").ok_or(format!("unknown kind {kind:?}"))
}

fn api_version(resource: &ResourceFacts) -> String {
    format!("{}/{}", resource.group, resource.version).trim_start_matches('/').to_owned()
}

fn collection_path(resource: &ResourceFacts, namespace: &str) -> String {
    let root = if resource.group.is_empty() { "api" } else { "apis" };
    let scope = if resource.namespaced { format!("namespaces/{namespace}/") } else { String::new() };
    format!("/{root}/{}/{scope}{}", api_version(resource), resource.plural)
}

fn path(object: &isopod_api::Value) -> Result<String, String> {
    let meta = object.metadata();
    Ok(format!("{}/{}", collection_path(resource(kind_of(object))?, meta.namespace()), meta.name()))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use isopod_api::codec::{self, FieldValidation};
    use isopod_api::release::{Release, Selection};

    use super::*;
    use crate::actions::Action;
    use crate::generate;
    use crate::script::Step;
    use crate::script::flow::to_value;

    /// A seed ignores refusals, so a misspelt field would silently cost it the whole action.
    #[test]
    fn seeds_send_only_fields_of_their_release() {
        let (mut releases, mut errors) = (BTreeMap::new(), BTreeSet::new());
        for script in (0..1000).map(generate::script) {
            let minor = script.setup.minor;
            let load = || facts::Facts::load(&Selection::of(Release::from_minor(minor)));
            let release = releases.entry(minor).or_insert_with(load);
            for step in &script.steps {
                let Step::Do(action @ (Action::Create(body) | Action::Patch { with: body, .. })) = step
                else {
                    continue;
                };
                let kind = resource(action.kind().unwrap()).unwrap();
                let schema = &release.kind(&kind.group, &kind.version, &kind.kind).unwrap().schema;
                let found = match codec::normalize(to_value(body), schema, FieldValidation::Warn) {
                    Ok(decoded) => decoded.warnings,
                    Err(error) => vec![error.to_string()],
                };
                // The directives of a strategic patch start with `$`.
                let found = found.iter().filter(|error| !error.contains('$'));
                errors.extend(found.map(|error| format!("1.{minor} {}: {error}", kind.kind)));
            }
        }
        assert!(errors.is_empty(), "{errors:#?}");
    }

    #[test]
    fn manifests_go_to_the_collection_of_their_kind() {
        let path = |manifest| Call::create(&manifest, &Objects::default()).map(|call| call.path);
        assert_eq!(path(json!({"kind": "Job"})).unwrap(), "/apis/batch/v1/namespaces/default/jobs");
        assert_eq!(path(json!({"kind": "PersistentVolume"})).unwrap(), "/api/v1/persistentvolumes");
        assert_eq!(path(json!(7)).unwrap_err(), r#"unknown kind """#);
    }

    #[test]
    fn owners_get_their_uids() {
        let mut objects = Objects::default();
        objects.insert(isopod_api::json!({"kind": "Node", "metadata": {"name": "n0", "uid": "u0"}}));
        let owners = json!([{"kind": "Node", "name": "n0"}, {"kind": "Job", "name": "gone"}]);
        let mut body = json!({"metadata": {"ownerReferences": owners}});
        complete_owners(&mut body, "default", &objects);
        let completed = json!([
            {"apiVersion": "v1", "kind": "Node", "name": "n0", "uid": "u0"},
            {"apiVersion": "batch/v1", "kind": "Job", "name": "gone", "uid": "missing-Job-gone"},
        ]);
        assert_eq!(body["metadata"]["ownerReferences"], completed);
    }
}
