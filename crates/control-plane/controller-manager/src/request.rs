//! Turns a plan's write into an API request.

use http::{Method, Request};
use isopod_api::kind::BuiltInKind;
use isopod_api::names::{url_encode, url_segment};
use isopod_api::status::Reason;
use isopod_api::view::View;
use isopod_api::view::autoscaling::{Scale, ScaleSpec, ScaleStatus};
use isopod_api::view::meta::{DeleteOptions, ListMeta, ObjectMeta, Preconditions};
use isopod_api::{Value, json};
use isopod_client::write::Reply;
use isopod_controller_manager_core::plan::{ApiError, PatchKind, Propagation, Resource, Target, Write};

fn push_segment(path: &mut String, segment: &str) {
    path.push_str(&url_segment(segment));
}

/// Escapes each segment of a path, except the wildcard `*`.
pub(crate) fn escape_segments(path: &str) -> String {
    let escape = |segment: &str| match segment {
        "*" => segment.to_owned(),
        _ => url_segment(segment).into_owned(),
    };
    path.split('/').map(escape).collect::<Vec<_>>().join("/")
}

/// The URL path of an object or, without a name, of its collection.
pub(crate) fn path(target: &Target, subresource: Option<&str>) -> String {
    let resource = &target.resource;
    let mut path = if resource.group.is_empty() {
        format!("/api/{}", resource.version)
    } else {
        format!("/apis/{}/{}", resource.group, resource.version)
    };
    if let Some(namespace) = &target.namespace {
        path.push_str("/namespaces/");
        push_segment(&mut path, namespace);
    }
    path.push('/');
    path.push_str(&resource.plural);
    if !target.name.is_empty() {
        path.push('/');
        push_segment(&mut path, &target.name);
    }
    if let Some(subresource) = subresource {
        path.push('/');
        path.push_str(subresource);
    }
    path
}

fn request(method: Method, path: String, content_type: &str, body: &[u8]) -> Request<Vec<u8>> {
    Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::CONTENT_TYPE, content_type)
        .header(http::header::ACCEPT, "application/json")
        .body(body.to_vec())
        .expect("the path is escaped and the headers are constants")
}

/// The `Accept` header for an object's metadata only.
const PARTIAL: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json";
/// The `Accept` header for the metadata of a list.
const PARTIAL_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

#[derive(serde::Deserialize)]
struct WithMeta {
    #[serde(default)]
    metadata: ObjectMeta,
}

#[derive(serde::Deserialize)]
struct ListOf<K> {
    /// Extension API servers written in Go return `null` for an empty list.
    items: Option<Vec<K>>,
}

type ListOfMeta = ListOf<WithMeta>;

fn read(path: String, accept: &str) -> Request<Vec<u8>> {
    Request::builder()
        .method(Method::GET)
        .uri(path)
        .header(http::header::ACCEPT, accept)
        .body(Vec::new())
        .expect("the path is escaped and the headers are constants")
}

/// Reads an object's metadata from the API server.
pub(crate) async fn metadata(
    client: &isopod_client::Client,
    target: &Target,
) -> Result<ObjectMeta, ApiError> {
    let found: WithMeta = client.request(read(path(target, None), PARTIAL)).await.map_err(error)?;
    Ok(found.metadata)
}

/// Lists the metadata of a collection from the API server.
pub(crate) async fn metadata_list(
    client: &isopod_client::Client,
    target: &Target,
) -> Result<Vec<ObjectMeta>, ApiError> {
    let found: ListOfMeta = client.request(read(path(target, None), PARTIAL_LIST)).await.map_err(error)?;
    Ok(found.items.into_iter().flatten().map(|item| item.metadata).collect())
}

/// One page of the metadata of a collection.
#[derive(serde::Deserialize)]
pub(crate) struct MetadataPage {
    #[serde(default)]
    pub(crate) metadata: ListMeta,
    items: Option<Vec<WithMeta>>,
}

impl MetadataPage {
    pub(crate) fn objects(&self) -> impl Iterator<Item = &ObjectMeta> {
        self.items.iter().flatten().map(|item| &item.metadata)
    }
}

/// Lists up to `limit` objects of all namespaces, from the `continue` token of the page before.
///
/// If that token has expired, the page is empty and has a token that continues in the current state of the collection.
/// The pages therefore need not be one snapshot.
pub(crate) async fn metadata_page(
    client: &isopod_client::Client,
    resource: &Resource,
    limit: usize,
    token: Option<&str>,
) -> Result<MetadataPage, ApiError> {
    let all = Target { resource: resource.clone(), namespace: None, name: String::new() };
    metadata_page_of(client, &all, limit, token).await
}

/// Like [`metadata_page`], for a collection that may be that of one namespace.
pub(crate) async fn metadata_page_of(
    client: &isopod_client::Client,
    collection: &Target,
    limit: usize,
    token: Option<&str>,
) -> Result<MetadataPage, ApiError> {
    let mut path = format!("{}?limit={limit}", path(collection, None));
    if let Some(token) = token {
        path.push_str("&continue=");
        path.push_str(&url_encode(token));
    }
    match client.request::<MetadataPage>(read(path, PARTIAL_LIST)).await {
        Err(kube::Error::Api(status)) if status.code == 410 => {
            let next = status.metadata.as_ref().and_then(|metadata| metadata.continue_.as_deref());
            match next.filter(|token| !token.is_empty()) {
                Some(token) => Ok(MetadataPage {
                    metadata: ListMeta::default().with(ListMeta::CONTINUE, token),
                    items: None,
                }),
                None => Err(error(kube::Error::Api(status))),
            }
        }
        page => page.map_err(error),
    }
}

/// Sends GET to a path with a query.
pub(crate) async fn get<K: serde::de::DeserializeOwned>(
    client: &isopod_client::Client,
    mut path: String,
    query: &[(&str, String)],
) -> Result<K, ApiError> {
    for (index, (name, value)) in query.iter().enumerate() {
        path.push(if index == 0 { '?' } else { '&' });
        path.push_str(name);
        path.push('=');
        path.push_str(&url_encode(value));
    }
    client.request(read(path, "application/json")).await.map_err(error)
}

/// Reads an object from the API server.
pub(crate) async fn object<K: serde::de::DeserializeOwned>(
    client: &isopod_client::Client,
    target: &Target,
) -> Result<K, ApiError> {
    client.request(read(path(target, None), "application/json")).await.map_err(error)
}

/// Reads the `scale` subresource of an object.
///
/// An extension API server may send anything, and a view would read a malformed count as zero replicas.
pub(crate) async fn scale(client: &isopod_client::Client, target: &Target) -> Result<Scale, ApiError> {
    let scale: Scale = get(client, path(target, Some("scale")), &[]).await?;
    let Some(part) = malformed_part(&scale) else { return Ok(scale) };
    let cause = serde::de::Error::custom(format!("invalid {part}, expected an autoscaling/v1 Scale"));
    Err(error(kube::Error::SerdeError(cause)))
}

/// The first part of a response that is present and does not fit a Scale.
fn malformed_part(scale: &Scale) -> Option<&'static str> {
    if !scale.json().is_object() {
        return Some("response");
    }
    let is_count = |value: &Value| value.as_i64().is_some_and(|count| i32::try_from(count).is_ok());
    let misfit =
        |part, value: &Value, fits: fn(&Value) -> bool| (!value.is_null() && !fits(value)).then_some(part);
    let (spec, status) = (scale.spec(), scale.status());
    misfit("apiVersion", &scale.json()["apiVersion"], |value| value.as_str() == Some("autoscaling/v1"))
        .or(misfit("kind", &scale.json()["kind"], |value| value.as_str() == Some("Scale")))
        .or(misfit("metadata", scale.metadata().json(), Value::is_object))
        .or(misfit("spec", spec.json(), Value::is_object))
        .or(misfit("spec.replicas", spec.field(ScaleSpec::REPLICAS).json(), is_count))
        .or(misfit("status", status.json(), Value::is_object))
        .or(misfit("status.replicas", status.field(ScaleStatus::REPLICAS).json(), is_count))
        .or(misfit("status.selector", status.field(ScaleStatus::SELECTOR).json(), |value| {
            value.as_str().is_some()
        }))
}

/// Reads a namespaced object from the API server; `None` if it does not exist.
pub(crate) async fn find<K: BuiltInKind>(
    client: &isopod_client::Client,
    namespace: &str,
    name: &str,
) -> Result<Option<K>, ApiError> {
    let target = Target {
        resource: Resource::of::<K>(),
        namespace: Some(namespace.to_owned()),
        name: name.to_owned(),
    };
    match object(client, &target).await {
        Err(error) if error.is_not_found() => Ok(None),
        found => found.map(Some),
    }
}

/// Lists the objects of a namespace from the API server.
pub(crate) async fn list<K: BuiltInKind>(
    client: &isopod_client::Client,
    namespace: &str,
    query: &[(&str, String)],
) -> Result<Vec<K>, ApiError> {
    let target =
        Target { resource: Resource::of::<K>(), namespace: Some(namespace.to_owned()), name: String::new() };
    let found: ListOf<K> = get(client, path(&target, None), query).await?;
    let mut items = found.items.unwrap_or_default();
    items.iter_mut().for_each(K::complete_type);
    Ok(items)
}

/// Reads the OpenAPI document of a group version.
pub(crate) async fn described(
    client: &isopod_client::Client,
    group: &str,
    version: &str,
) -> Result<Value, ApiError> {
    let mut path = "/openapi/v3/apis/".to_owned();
    push_segment(&mut path, group);
    path.push('/');
    push_segment(&mut path, version);
    client.request(read(path, "application/json")).await.map_err(error)
}

fn policy(propagation: Propagation) -> &'static str {
    match propagation {
        Propagation::Background => "Background",
        Propagation::Foreground => "Foreground",
        Propagation::Orphan => "Orphan",
    }
}

/// Carries out a write.
pub(crate) async fn send(client: &isopod_client::Client, write: &Write) -> Result<Reply, ApiError> {
    let object = match write {
        Write::Create { body, .. } | Write::Update { body, .. } => Some(body.value()),
        Write::Patch { .. } | Write::Delete { .. } | Write::DeleteCollection { .. } => None,
    };
    isopod_client::write::send(client, of(write), object).await.map_err(error)
}

/// The request of a write, without the object of a create or update.
fn of(write: &Write) -> Request<Vec<u8>> {
    const JSON: &str = "application/json";
    match write {
        Write::Create { target, .. } => {
            let collection = Target { name: String::new(), ..target.clone() };
            request(Method::POST, path(&collection, None), JSON, &[])
        }
        Write::Update { target, subresource, .. } => {
            request(Method::PUT, path(target, *subresource), JSON, &[])
        }
        Write::Patch { target, subresource, kind, body } => {
            let mut path = path(target, *subresource);
            let content_type = match kind {
                PatchKind::Merge => "application/merge-patch+json",
                PatchKind::Strategic => "application/strategic-merge-patch+json",
                PatchKind::Apply(manager) => {
                    path.push_str("?force=true&fieldManager=");
                    path.push_str(&url_encode(manager));
                    "application/apply-patch+yaml"
                }
            };
            request(Method::PATCH, path, content_type, body.to_string().as_bytes())
        }
        Write::Delete { target, uid, resource_version, propagation, grace_seconds } => {
            let mut options =
                DeleteOptions::from_json(json!({ "apiVersion": "v1", "kind": "DeleteOptions" }))
                    .with(DeleteOptions::PROPAGATION_POLICY, propagation.map(policy))
                    .with(DeleteOptions::GRACE_PERIOD_SECONDS, *grace_seconds);
            if uid.is_some() || resource_version.is_some() {
                options
                    .preconditions_mut()
                    .set(Preconditions::UID, uid.as_ref())
                    .set(Preconditions::RESOURCE_VERSION, resource_version.as_ref());
            }
            request(Method::DELETE, path(target, None), JSON, options.json().to_string().as_bytes())
        }
        Write::DeleteCollection { target } => {
            let options = json!({
                "apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": "Background",
            });
            request(Method::DELETE, path(target, None), JSON, options.to_string().as_bytes())
        }
    }
}

/// Converts a client error to the form that controllers act on.
pub(crate) fn error(error: kube::Error) -> ApiError {
    match error {
        kube::Error::Api(status) => {
            let causes = status.details.as_ref().map(|details| details.causes.as_slice()).unwrap_or_default();
            ApiError {
                code: status.code,
                reason: status.reason.as_str().into(),
                message: status.message.clone(),
                namespace_terminating: causes.iter().any(|cause| cause.reason == "NamespaceTerminating"),
            }
        }
        other => ApiError {
            code: 0,
            reason: Reason::Unknown,
            message: other.to_string(),
            namespace_terminating: false,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_with_null_or_missing_items_parses_as_empty() {
        for text in [r#"{"items": null}"#, "{}", r#"{"items": []}"#] {
            let list: ListOfMeta = serde_json::from_str(text).expect("a list");
            assert!(list.items.is_none_or(|items| items.is_empty()), "{text}");
        }
    }

    #[tokio::test]
    async fn an_expired_continue_token_gives_an_empty_page_with_the_next_token() {
        let service = tower::service_fn(|request: Request<kube::client::Body>| async move {
            let token = if request.uri().query() == Some("limit=2&continue=old") { "new" } else { "" };
            let status = json!({"kind": "Status", "status": "Failure", "code": 410, "reason": "Expired",
                "message": "too old", "metadata": {"continue": token}});
            http::Response::builder().status(410).body(status.to_string())
        });
        let client = isopod_client::Client::new(service, "default");
        let secrets = Resource { group: String::new(), version: "v1".into(), plural: "secrets".into() };
        let page = metadata_page(&client, &secrets, 2, Some("old")).await.expect("a page");
        assert_eq!((page.objects().count(), page.metadata.continue_()), (0, "new"));
        assert!(metadata_page(&client, &secrets, 2, Some("other")).await.is_err());
    }

    #[test]
    fn a_malformed_scale_is_not_read_as_zero_replicas() {
        let cases = [
            (json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "spec": {}}), None),
            (json!({"spec": {"replicas": 3}, "status": {"replicas": 2, "selector": "a=b"}}), None),
            (json!([]), Some("response")),
            (json!({"apiVersion": "apps/v1beta2", "kind": "Scale"}), Some("apiVersion")),
            (json!({"kind": "Status"}), Some("kind")),
            (json!({"spec": 3}), Some("spec")),
            (json!({"spec": {"replicas": "3"}}), Some("spec.replicas")),
            (json!({"status": {"replicas": 2_147_483_648_i64}}), Some("status.replicas")),
            (json!({"status": {"selector": {"a": "b"}}}), Some("status.selector")),
        ];
        for (response, part) in cases {
            assert_eq!(malformed_part(Scale::of(&response)), part, "{response}");
        }
    }

    #[test]
    fn metric_names_are_escaped() {
        assert_eq!(escape_segments("namespaces/d/pods/*/a b<c>?#"), "namespaces/d/pods/*/a%20b%3Cc%3E%3F%23");
    }

    #[test]
    fn request_paths_are_built_with_escaped_names() {
        let target = |group: &str, plural: &str, namespace: Option<&str>, name: &str| Target {
            resource: Resource { group: group.into(), version: "v1".into(), plural: plural.into() },
            namespace: namespace.map(str::to_owned),
            name: name.into(),
        };
        assert_eq!(
            path(&target("", "pods", Some("d"), "a"), Some("status")),
            "/api/v1/namespaces/d/pods/a/status"
        );
        assert_eq!(
            path(&target("rbac.authorization.k8s.io", "clusterroles", None, "system:a/b"), None),
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:a%252Fb"
        );
        assert_eq!(path(&target("", "pods", Some("d"), ""), None), "/api/v1/namespaces/d/pods");
    }
}
