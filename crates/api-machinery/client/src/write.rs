//! Sends a write. Its object and its result are [shared](isopod_api::shared) with an API server in this process, and
//! are JSON text with any other transport.

use isopod_api::Value;
use isopod_api::shared::{RequestObject, ResponseSlot};

/// The body of a successful response.
#[derive(Debug)]
pub enum Reply {
    /// The API server's own object.
    Shared(Value),
    /// JSON.
    Text(String),
}

/// Sends a request. `object`, if there is one, is its JSON body.
///
/// # Errors
/// If the transport fails, or the API server refuses the request.
pub async fn send(
    client: &crate::Client,
    mut request: http::Request<Vec<u8>>,
    object: Option<Value>,
) -> kube::Result<Reply> {
    if !client.is_sharing {
        if let Some(object) = object {
            *request.body_mut() = object.to_json();
        }
        return client.request_text(request).await.map(Reply::Text);
    }
    if let Some(object) = object {
        request.extensions_mut().insert(RequestObject(object));
    }
    let slot = ResponseSlot::default();
    request.extensions_mut().insert(slot.clone());
    let text = client.request_text(request).await?;
    Ok(slot.take().map_or(Reply::Text(text), Reply::Shared))
}
