//! The simulator's writes to the API server. Responses are not decoded: the informers deliver the results.

use http::Method;
use isopod_api::names::url_segment;
use isopod_api::view::View;
use isopod_api::view::coordination::Lease;
use isopod_api::view::core::Node;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::{Value, json};

const JSON: &str = "application/json";

/// A client that writes as the simulator.
pub(crate) struct Requests(pub(crate) isopod_client::Client);

impl Requests {
    pub(crate) async fn create_node(&self, node: &Node) -> kube::Result<()> {
        self.send(Method::POST, "/api/v1/nodes", JSON, node.json()).await
    }

    /// Writes the status of a Node or pod, unless the object has changed since it was read.
    pub(crate) async fn report(&self, object: &ObjectMeta, status: &Value) -> kube::Result<()> {
        let patch = json!({"metadata": {"resourceVersion": object.resource_version()}, "status": status.without_nulls()});
        self.send(Method::PATCH, &format!("{}/status", path(object)), "application/merge-patch+json", &patch)
            .await
    }

    /// Deletes a Node or pod at once, unless another has taken its name.
    pub(crate) async fn delete(&self, object: &ObjectMeta) -> kube::Result<()> {
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": object.uid()}});
        self.send(Method::DELETE, &path(object), JSON, &options).await
    }

    /// Creates or renews a node's Lease.
    pub(crate) async fn apply_lease(&self, node: &str, lease: &Lease) -> kube::Result<()> {
        let path = format!(
            "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{}?force=true",
            url_segment(node)
        );
        self.send(Method::PATCH, &path, "application/apply-patch+yaml", lease.json()).await
    }

    /// An object that has changed or is gone is not an error, since its informer reports that next.
    async fn send(&self, method: Method, path: &str, content_type: &str, body: &Value) -> kube::Result<()> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let request = http::Request::builder()
            .method(method)
            .uri(format!("{path}{separator}fieldManager=isopod-fake-nodes"))
            .header(http::header::CONTENT_TYPE, content_type)
            .body(body.to_json())
            .map_err(kube::Error::HttpError)?;
        match self.0.request_text(request).await {
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(()),
            result => result.map(drop),
        }
    }
}

/// The path of a pod, which has a namespace, or of a Node.
fn path(object: &ObjectMeta) -> String {
    let name = object.name();
    match object.namespace() {
        "" => format!("/api/v1/nodes/{}", url_segment(name)),
        namespace => format!("/api/v1/namespaces/{}/pods/{}", url_segment(namespace), url_segment(name)),
    }
}
