//! Forwards requests to backends: kubelets (log, exec, attach, port-forward) and proxy targets.
//!
//! A backend connection serves one request, except for the server's own requests ([`scrape`]). A connection is piped
//! only after the backend responds with 101; any other response is relayed normally, so a failed upgrade never leaves a
//! raw connection open (CVE-2018-1002105). Redirects are returned to the client, never followed.

mod connect;
mod error;
mod in_process;
pub(crate) mod kubelet;
pub(crate) mod nodes;
pub(crate) mod proxy;
mod proxy_tls;
pub(crate) mod reverse;
mod rewrite;
pub(crate) mod scrape;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::client::conn::http1::SendRequest;
use hyper::upgrade::OnUpgrade;
use isopod_api::status::Reason;
use isopod_api::status::Status;
use isopod_connections::dial;
use isopod_connections::liveness::dispatch::{self, GuardedSender};
use isopod_http_connection::client::{declare_empty_body, handshake};
use isopod_streaming::PendingUpgrade;
use rustls::pki_types::ServerName;
use tokio_util::sync::CancellationToken;

use crate::authn::IdentityHeaders;
use crate::body::{Body, BoxError, RequestBody};
use crate::egress::{Egress, Stream};
pub(crate) use error::BackendError;

/// The timeout for connecting, including the TLS handshake.
const DIAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest text of a backend's error that is shown to the client.
const ERROR_BYTES_MAX: usize = 64 * 1024;

/// Headers that concern one connection and are not passed on.
const HOP_BY_HOP: &[&str] = &[
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

/// The body of a backend's response, from a connection or from this process.
pub(crate) trait BackendBody:
    http_body::Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + Unpin + 'static
{
}
impl<B: http_body::Body<Data = Bytes, Error: Into<BoxError> + Send> + Send + Unpin + 'static> BackendBody
    for B
{
}

/// A proxy target and how to reach it.
pub(crate) struct Backend {
    /// Address dialed.
    pub address: SocketAddr,
    /// TLS, and the name the certificate must carry.
    pub tls: Option<(Arc<rustls::ClientConfig>, ServerName<'static>)>,
    /// The reverse tunnel, if the address is not directly reachable.
    pub tunnel: Option<reverse::Tunnel>,
    /// The dialer to use without a tunnel.
    pub egress: Egress,
}

impl Backend {
    async fn dial(&self) -> Result<Box<dyn Stream>, BackendError> {
        let connect = async {
            let stream: Box<dyn Stream> = match &self.tunnel {
                Some(tunnel) => Box::new(tunnel.clone().connect().await?),
                None => self.egress.connect(self.address).await?,
            };
            let Some((config, name)) = &self.tls else { return Ok(stream) };
            let stream = dial::tls(config, name.clone(), stream).await.map_err(BackendError::Tls)?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        };
        match tokio::time::timeout(DIAL_TIMEOUT, connect).await {
            Ok(result) => result,
            Err(_) => Err(BackendError::DialTimeout(self.address)),
        }
    }

    /// Opens a connection, which closes when the sender is dropped.
    async fn open(&self) -> Result<GuardedSender<SendRequest<RequestBody>>, BackendError> {
        let stream = self.dial().await?;
        let (sender, connection) = handshake(stream).await?;
        let (sender, connection) = dispatch::guard(sender, connection.with_upgrades());
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "backend connection failed");
            }
        });
        Ok(sender)
    }

    /// Sends one request on a new connection, which ends with the response body or becomes the upgraded stream.
    async fn send(&self, mut request: Request<RequestBody>) -> Result<Response<Incoming>, BackendError> {
        declare_empty_body(&mut request);
        let mut sender = self.open().await?;
        Ok(sender.send_request(request).await?)
    }
}

/// Sends a GET over TLS without verifying the server's certificate, and without credentials.
pub(crate) async fn get_unverified(
    address: SocketAddr,
    path: &str,
) -> Result<Response<Incoming>, BackendError> {
    let tls = Some((proxy_tls::config(), ServerName::from(address.ip())));
    let request = Request::get(path).header(header::HOST, address.to_string()).body(RequestBody::default());
    Backend { address, tls, tunnel: None, egress: Egress::default() }.send(request?).await
}

/// Whether the client requests a protocol upgrade.
pub(crate) fn wants_upgrade(headers: &HeaderMap) -> bool {
    headers.contains_key(header::UPGRADE)
        && headers
            .get_all(header::CONNECTION)
            .iter()
            .filter_map(|v| v.to_str().ok())
            .any(|v| v.split(',').any(|token| token.trim().eq_ignore_ascii_case("upgrade")))
}

/// Copies request headers for the backend, without hop-by-hop and identity headers. `identity` adds the configured
/// front-proxy header names to the default ones.
pub(crate) fn forwarded_headers(headers: &HeaderMap, identity: &IdentityHeaders, upgrade: bool) -> HeaderMap {
    let mut out = HeaderMap::with_capacity(headers.len());
    for (name, value) in headers {
        if HOP_BY_HOP.contains(&name.as_str()) || is_identity(name) || identity.includes(name) {
            continue;
        }
        if *name == header::SEC_WEBSOCKET_PROTOCOL {
            if let Some(value) = without_token(value) {
                out.append(name.clone(), value);
            }
            continue;
        }
        out.append(name.clone(), value.clone());
    }
    if upgrade && let Some(protocol) = headers.get(header::UPGRADE) {
        out.insert(header::UPGRADE, protocol.clone());
        out.insert(header::CONNECTION, header::HeaderValue::from_static("Upgrade"));
    }
    out
}

/// The WebSocket subprotocols without the one that carries the bearer token (browsers cannot set headers), which the
/// backend must not see.
fn without_token(value: &header::HeaderValue) -> Option<header::HeaderValue> {
    let text = value.to_str().ok()?;
    let kept: Vec<&str> =
        text.split(',').map(str::trim).filter(|p| !p.starts_with(crate::websocket::TOKEN_PROTOCOL)).collect();
    (!kept.is_empty()).then(|| header::HeaderValue::from_str(&kept.join(", ")).ok())?
}

fn is_identity(name: &HeaderName) -> bool {
    let name = name.as_str();
    name == "authorization" || name.starts_with("impersonate-") || name.starts_with("x-remote-")
}

/// Sends an upgrade request on and, once the backend has switched protocols, pipes bytes both ways. `guard` is
/// dropped when the stream ends.
pub(crate) async fn upgrade(
    backend: &Backend,
    request: Request<RequestBody>,
    client: OnUpgrade,
    shutdown: CancellationToken,
    guard: impl Send + 'static,
) -> Result<Response<Body>, Status> {
    let mut answer = backend.send(request).await.map_err(dial_error)?;
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Ok(relay(answer));
    }
    PendingUpgrade::new(client).holding(guard).until(shutdown).pipe_to(&mut answer);
    Ok(switched(answer.headers()))
}

/// The 101 response with a backend's headers.
fn switched(headers: &HeaderMap) -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = headers.clone();
    response
}

/// The failure to reach a backend, as upstream words it.
pub(crate) fn dial_error(error: impl std::fmt::Display) -> Status {
    Status::failure(500, Reason::Unknown, format!("error dialing backend: {error}"))
}

/// Relays a response unchanged.
pub(crate) fn relay(answer: Response<impl BackendBody>) -> Response<Body> {
    let (parts, body) = answer.into_parts();
    let mut response = Response::new(stream_body(body));
    *response.status_mut() = parts.status;
    *response.headers_mut() = returned_headers(&parts.headers);
    response
}

/// Headers by which a backend's page could reach the console, which has the same origin: the first lets its script
/// intercept other pages, and the second lets it keep a reference to the console's window.
const ORIGIN_WIDE: [&str; 2] = ["service-worker-allowed", "cross-origin-opener-policy"];

/// Copies response headers for the client, without hop-by-hop headers and [`ORIGIN_WIDE`].
fn returned_headers(headers: &HeaderMap) -> HeaderMap {
    let mut out = HeaderMap::with_capacity(headers.len());
    for (name, value) in headers {
        if !HOP_BY_HOP.contains(&name.as_str()) && !ORIGIN_WIDE.contains(&name.as_str()) {
            out.append(name.clone(), value.clone());
        }
    }
    out
}

fn stream_body(body: impl BackendBody) -> Body {
    Body::stream(pieces(body))
}

/// The bytes of a body as they come.
fn pieces(body: impl BackendBody) -> impl futures::Stream<Item = Result<Bytes, BoxError>> {
    futures::stream::unfold(body, |mut body| async move {
        loop {
            match body.frame().await? {
                Ok(frame) => {
                    if let Ok(data) = frame.into_data() {
                        return Some((Ok(data), body));
                    }
                }
                Err(error) => return Some((Err(error.into()), body)),
            }
        }
    })
}

/// The start of a backend's error text.
async fn error_text(body: impl BackendBody) -> String {
    let limited = http_body_util::Limited::new(body, ERROR_BYTES_MAX);
    match limited.collect().await {
        Ok(collected) => String::from_utf8_lossy(&collected.to_bytes()).trim().to_owned(),
        Err(_) => "the backend's error could not be read".to_owned(),
    }
}

/// A body without bytes.
pub(crate) fn no_body() -> RequestBody {
    http_body_util::Empty::new().map_err(|never| match never {}).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credential_and_identity_headers_are_not_forwarded() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("authorization", "Bearer x"),
            ("impersonate-user", "a"),
            ("x-remote-user", "a"),
            ("x-who", "a"),
            ("x-who-else-b", "a"),
            ("connection", "keep-alive, Upgrade"),
            ("upgrade", "SPDY/3.1"),
            ("x-stream-protocol-version", "v4.channel.k8s.io"),
        ] {
            headers.insert(HeaderName::from_static(name), value.parse().unwrap());
        }
        assert!(wants_upgrade(&headers));
        let named = IdentityHeaders {
            group: vec!["X-Who".to_owned()],
            extra_prefix: vec![String::new(), "X-Who-Else-".to_owned()],
            ..IdentityHeaders::default()
        };
        let mut names: Vec<_> =
            forwarded_headers(&headers, &named, true).keys().map(ToString::to_string).collect();
        names.sort();
        assert_eq!(names, ["connection", "upgrade", "x-stream-protocol-version"]);
        assert_eq!(forwarded_headers(&headers, &named, false).len(), 1);
    }

    #[test]
    fn hop_by_hop_and_service_worker_response_headers_are_dropped() {
        let mut headers = HeaderMap::new();
        for name in ["service-worker-allowed", "connection", "etag"] {
            headers.insert(HeaderName::from_static(name), header::HeaderValue::from_static("/"));
        }
        let back = returned_headers(&headers);
        assert_eq!(back.keys().map(HeaderName::as_str).collect::<Vec<_>>(), ["etag"]);
    }

    #[test]
    fn bearer_token_in_websocket_protocols_is_not_forwarded() {
        let mut headers = http::HeaderMap::new();
        let offered = "base64url.bearer.authorization.k8s.io.c2VjcmV0, v5.channel.k8s.io";
        headers.insert(http::header::SEC_WEBSOCKET_PROTOCOL, http::HeaderValue::from_static(offered));
        let sent = super::forwarded_headers(&headers, &IdentityHeaders::default(), false);
        let kept = sent.get(http::header::SEC_WEBSOCKET_PROTOCOL).and_then(|v| v.to_str().ok());
        assert_eq!(kept, Some("v5.channel.k8s.io"));
    }
}
