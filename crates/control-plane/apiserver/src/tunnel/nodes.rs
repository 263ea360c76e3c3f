//! Opens reverse tunnels to kubelets that the API server cannot dial.
//!
//! A node behind NAT or a firewall can reach the API server, but not the reverse. So every node sends a POST to
//! [`PATH`](super::reverse::PATH) with its own credentials. If its kubelet is unreachable, the connection is reversed:
//! the API server starts HTTP/2 on it, and each CONNECT stream is a connection to the kubelet's port. TLS to the
//! kubelet runs inside the tunnel, so the peer must still prove which node it is.

use std::sync::Arc;
use std::time::Duration;

use http::{Response, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use isopod_api::status::Status;

use crate::audit::PeerAddress;
use crate::body::Body;
use crate::context::Ctx;
use crate::egress::addresses::check_address;
use crate::respond::HandlerResult;
use crate::server::ApiServer;

/// The protocol that the connection is upgraded to.
const PROTOCOL: &str = "isopod-node-tunnel";
/// Reports the node's source address as the server sees it; behind NAT that is its router's.
const SEEN_FROM: &str = "isopod-seen-from";
/// The timeout for dialing a kubelet directly; a reachable one needs only a few round trips.
const REACH_TIMEOUT: Duration = Duration::from_secs(3);

/// Handles a node's tunnel request. No tunnel is opened if its kubelet is directly reachable.
pub(crate) async fn open(server: &Arc<ApiServer>, ctx: &Ctx) -> HandlerResult {
    // A user who impersonates a node must not receive the requests for its kubelet.
    let own = ctx.user.node_name().filter(|_| !ctx.parts.headers.contains_key("impersonate-user"));
    let refusal = || Status::forbidden("", "", "", "only a node itself opens the way to its kubelet");
    let node = own.ok_or_else(refusal)?.to_owned();
    let asked = ctx.parts.headers.get(header::UPGRADE).is_some_and(|protocol| protocol == PROTOCOL);
    let client = ctx.parts.extensions.get::<OnUpgrade>().filter(|_| asked).cloned();
    let client = client.ok_or_else(|| Status::bad_request("Upgrade request required"))?;
    let mut kubelet = server.kubelet(&node).await?;
    kubelet.tunnel = None;
    let mut response = Response::new(Body::empty());
    // The node reports this address itself, so the restrictions on proxy targets apply.
    if check_address(kubelet.address.ip()).is_ok()
        && matches!(tokio::time::timeout(REACH_TIMEOUT, kubelet.dial()).await, Ok(Ok(_)))
    {
        // An older tunnel may lead to a machine that previously had this name.
        server.tunnels.remove(&node);
        *response.status_mut() = StatusCode::NO_CONTENT;
        return Ok(response);
    }
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, header::HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, header::HeaderValue::from_static(PROTOCOL));
    let peer = ctx.parts.extensions.get::<PeerAddress>().map(|peer| peer.0.ip().to_canonical());
    if let Some(seen) = peer.and_then(|ip| header::HeaderValue::from_str(&ip.to_string()).ok()) {
        headers.insert(SEEN_FROM, seen);
    }
    let server = Arc::clone(server);
    tokio::spawn(async move {
        let Ok(connection) = client.await else { return };
        tracing::info!(node, address = %kubelet.address, "kubelet is not directly reachable, using reverse tunnel");
        let stopped = async {
            server.shutdown().cancelled().await;
            server.kubelet_streams.closed().await;
        };
        tokio::select! {
            ended = server.tunnels.keep(&node, connection) => {
                tracing::info!(node, ?ended, "reverse tunnel closed");
            }
            () = stopped => {}
        }
    });
    Ok(response)
}
