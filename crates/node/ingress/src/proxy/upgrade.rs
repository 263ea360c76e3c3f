//! Protocol upgrades, such as WebSocket. An upgraded connection has no timeout, and serves nothing else afterwards.

use super::errors::{BAD_RESPONSE, ErrorResponse};
use crate::body::ResponseBody;
use crate::concurrency_limits::RequestPermit;
use crate::connection::Connection;
use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, Version};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use isopod_ingress_core::forwarding;
use std::sync::Arc;
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// An upgrade that a client asks for.
pub(super) struct Upgrade {
    protocol: HeaderValue,
    client: OnUpgrade,
}

fn set_headers(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

impl Upgrade {
    pub(super) fn of(request: &mut Parts) -> Option<Self> {
        let protocol =
            forwarding::upgrade(&request.headers).filter(|_| request.version == Version::HTTP_11)?;
        Some(Self { protocol, client: request.extensions.remove()? })
    }

    /// Asks the backend for it.
    pub(super) fn ask(&self, headers: &mut HeaderMap) {
        set_headers(headers, self.protocol.clone());
    }
}

/// Connects client and backend after a 101 response, until `stop`.
pub(super) fn switch(
    client_upgrade: Option<Upgrade>,
    response: Response<ResponseBody>,
    place: &Arc<RequestPermit>,
    tasks: &TaskTracker,
    stop: &CancellationToken,
) -> Result<Response<ResponseBody>, ErrorResponse> {
    let protocol = forwarding::upgrade(response.headers());
    let (mut head, body) = response.into_parts();
    // Reject a backend that switches protocols without being asked to.
    let (Some(client_upgrade), Some(protocol), Some(server)) =
        (client_upgrade, protocol, body.into_connection())
    else {
        return Err(BAD_RESPONSE);
    };
    forwarding::end_hop(&mut head.headers);
    set_headers(&mut head.headers, protocol);
    let (stop, place) = (stop.clone(), place.clone());
    tasks.spawn(async move {
        let _place = place;
        tokio::select! {
            () = stop.cancelled() => {}
            ended = join(client_upgrade.client, server) => {
                tracing::debug!(?ended, "upgraded connection closed");
            }
        }
    });
    Ok(Response::from_parts(head, ResponseBody::text("")))
}

async fn join(client: OnUpgrade, server: Box<Connection>) -> std::io::Result<(u64, u64)> {
    let mut client = TokioIo::new(client.await.map_err(std::io::Error::other)?);
    let (mut server, early) = server.into_stream().await;
    client.write_all(&early).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await
}
