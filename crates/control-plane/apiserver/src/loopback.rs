//! Requests that the API server sends to itself, like upstream's loopback client.
//!
//! Unlike direct access to [objects](crate::objects), they are audited, pass admission, and reach extension API servers.

use std::sync::Arc;

use crate::type_meta;
use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use isopod_api::Value;
use isopod_api::identity::{GROUP_MASTERS, UserInfo};
use isopod_api::status::Status;

/// The maximum size of a response, which may come from an extension API server.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// The user of the server's own requests and writes.
pub(crate) fn system_user() -> UserInfo {
    UserInfo::authenticated("system:apiserver", &[GROUP_MASTERS])
}

/// The whole server, as its own layers see it.
#[async_trait]
pub trait Loopback: Send + Sync {
    /// Sends a request as `system:apiserver`, with a JSON body unless that is null, and returns the response's body.
    async fn request(
        self: Arc<Self>,
        method: http::Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, Status>;

    /// The plural of a kind that an extension API server serves, and whether it is namespaced.
    fn aggregated_resource(&self, group: &str, version: &str, kind: &str) -> Option<(String, bool)>;

    /// A generation that advances whenever the kinds of extension API servers change.
    fn aggregated_edition(&self) -> u64;
}

/// Implements [`Loopback::request`] over an in-process client.
pub(crate) async fn send(
    client: isopod_client::Client,
    method: http::Method,
    path: &str,
    body: &Value,
) -> Result<Value, Status> {
    let body = if body.is_null() { Vec::new() } else { body.to_json() };
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header(http::header::ACCEPT, "application/json")
        .header(http::header::CONTENT_TYPE, "application/json")
        .header(http::header::USER_AGENT, "kube-apiserver")
        .body(kube::client::Body::from(body));
    let response = client.send(request.map_err(Status::internal)?).await.map_err(Status::internal)?;
    let code = response.status();
    let body =
        Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await.map_err(Status::internal)?;
    match Value::from_json(&body.to_bytes()) {
        Ok(object) if code.is_success() => Ok(object),
        Ok(status) if type_meta::kind(&status) == "Status" => Err(Status::from_value(&status)),
        _ => Err(Status::service_unavailable(format!("unusable response with status {code} from {path}"))),
    }
}
