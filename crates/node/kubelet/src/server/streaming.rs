//! `exec`, `attach`, `portForward` and `run`.
//!
//! The kubelet does not implement the streaming protocols. It gets a URL from the runtime and forwards the client's
//! upgrade request. After a 101, the built-in runtime takes over the client's connection, and for another one bytes are
//! copied in both directions. Any other response is relayed unchanged, and the connection to the runtime is not reused.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use isopod_connections::limits::{Activity, KeyedPermit};
use isopod_cri::v1;
use isopod_kubelet_core::observed::ContainerState;
use isopod_streaming::PendingUpgrade;
use tokio::net::TcpStream;

use super::Context;
use super::query::Query;
use super::response::{Body, RequestBody, answer, plain};

/// Why the `port` parameters of a port-forward request are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PortError {
    #[error("query parameter \"port\" is required")]
    Missing,
    #[error("port {0:?} must be > 0")]
    Zero(String),
    #[error("unable to parse {port:?} as a port: {source}")]
    Invalid { port: String, source: std::num::ParseIntError },
}

/// Why a stream could not be proxied to the runtime. The message is the body of the 502 response.
#[derive(Debug, thiserror::Error)]
enum ProxyError {
    #[error("streaming URL: {0}")]
    InvalidUrl(#[from] http::uri::InvalidUri),
    #[error("runtime: {0}")]
    Request(#[from] hyper::Error),
    #[error("streaming URL: only http with a host is supported")]
    UnsupportedUrl,
    #[error("connect to {authority}: {source}")]
    Dial { authority: http::uri::Authority, source: std::io::Error },
    #[error(transparent)]
    BuildMessage(http::Error),
    #[error(transparent)]
    ReadResponse(Box<dyn std::error::Error + Send + Sync>),
}

/// The size limit of a runtime response that is not an upgrade.
const ANSWER_MAX: usize = 1 << 20;

/// A request extension that an upgraded connection holds, so that it counts against the limits until it closes.
#[derive(Clone)]
pub(super) struct StreamGuard {
    pub(super) _connection: Activity,
    pub(super) _stream: Option<Arc<KeyedPermit<String>>>,
}

/// Namespace, name, and uid where the path has one.
pub(super) type PodPath<'a> = (&'a str, &'a str, Option<&'a str>);

fn runtime_error_response(error: &isopod_cri::Error) -> Response<Body> {
    let status = if error.is_not_found() { StatusCode::NOT_FOUND } else { StatusCode::INTERNAL_SERVER_ERROR };
    plain(status, &error.message)
}

/// Id of the running container.
fn find(cx: &Context, path: PodPath<'_>, container: &str) -> Result<String, Box<Response<Body>>> {
    let missing = |text: String| Box::new(plain(StatusCode::NOT_FOUND, &text));
    let Some(pod) = cx.pods.find(path.0, path.1, path.2) else {
        return Err(missing("pod does not exist".into()));
    };
    let view = pod.view();
    match view.observed.latest(container) {
        Some(c) if c.state == ContainerState::Running => Ok(c.id.clone()),
        _ => Err(missing(format!("container not found ({container:?})"))),
    }
}

/// `exec` and `attach`.
pub(super) async fn container(
    cx: &Arc<Context>,
    what: &str,
    path: PodPath<'_>,
    container: &str,
    request: Request<RequestBody>,
) -> Response<Body> {
    let container_id = match find(cx, path, container) {
        Ok(id) => id,
        Err(answer) => return *answer,
    };
    let q = Query::of(&request);
    let (stdin, stdout) = (q.flag(&["input", "stdin"]), q.flag(&["output", "stdout"]));
    let (stderr, tty) = (q.flag(&["error", "stderr"]), q.flag(&["tty"]));
    if !(stdin || stdout || stderr) {
        return plain(StatusCode::BAD_REQUEST, "you must specify at least 1 of stdin, stdout, stderr");
    }
    let stderr = stderr && !tty;
    let url = if what == "exec" {
        let cmd = q.all("command");
        let request = v1::ExecRequest { container_id, cmd, tty, stdin, stdout, stderr };
        cx.runtime.exec(request).await.map(|a| a.url)
    } else {
        let request = v1::AttachRequest { container_id, stdin, tty, stdout, stderr };
        cx.runtime.attach(request).await.map(|a| a.url)
    };
    match url {
        Ok(url) => tunnel(cx, &url, request).await,
        Err(error) => runtime_error_response(&error),
    }
}

/// `portForward`.
pub(super) async fn port_forward(
    cx: &Arc<Context>,
    path: PodPath<'_>,
    request: Request<RequestBody>,
) -> Response<Body> {
    let Some(pod) = cx.pods.find(path.0, path.1, path.2) else {
        return plain(StatusCode::NOT_FOUND, "pod does not exist");
    };
    let view = pod.view();
    let Some(sandbox) = view.observed.active_sandbox() else {
        return plain(StatusCode::NOT_FOUND, "pod does not run");
    };
    let port = match ports(&Query::of(&request), request.headers()) {
        Ok(port) => port,
        Err(error) => return plain(StatusCode::BAD_REQUEST, &error.to_string()),
    };
    let ask = v1::PortForwardRequest { pod_sandbox_id: sandbox.id.clone(), port };
    match cx.runtime.port_forward(ask).await {
        Ok(answer) => tunnel(cx, &answer.url, request).await,
        Err(error) => runtime_error_response(&error),
    }
}

/// The ports of a WebSocket channel client. Other clients name a port per stream.
fn ports(query: &Query, headers: &HeaderMap) -> Result<Vec<i32>, PortError> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let has_streams = text(header::SEC_WEBSOCKET_PROTOCOL).contains("SPDY/3.1+portforward.k8s.io");
    if !text(header::UPGRADE).eq_ignore_ascii_case("websocket") || has_streams {
        return Ok(Vec::new());
    }
    let values = query.all("port");
    if values.is_empty() {
        return Err(PortError::Missing);
    }
    let ports = values.iter().flat_map(|value| value.split(','));
    ports
        .map(|port| match port.parse::<u16>() {
            Ok(0) => Err(PortError::Zero(port.to_owned())),
            Ok(number) => Ok(i32::from(number)),
            Err(source) => Err(PortError::Invalid { port: port.to_owned(), source }),
        })
        .collect()
}

/// `run`: executes a command and returns its output, without streaming.
pub(super) async fn run(
    cx: &Arc<Context>,
    path: PodPath<'_>,
    container: &str,
    query: &Query,
) -> Response<Body> {
    let container_id = match find(cx, path, container) {
        Ok(id) => id,
        Err(answer) => return *answer,
    };
    let cmd: Vec<String> =
        query.get("cmd").unwrap_or_default().split_whitespace().map(str::to_owned).collect();
    match cx.runtime.exec_sync(v1::ExecSyncRequest { container_id, cmd, timeout: 0 }).await {
        Ok(a) if a.exit_code == 0 => {
            let mut out = a.stdout;
            out.extend_from_slice(&a.stderr);
            answer(StatusCode::OK, "text/plain; charset=utf-8", out.into())
        }
        Ok(a) => {
            let text = format!("command exited with {}: {}", a.exit_code, crate::hooks::output(&a));
            plain(StatusCode::INTERNAL_SERVER_ERROR, &text)
        }
        Err(error) => runtime_error_response(&error),
    }
}

/// The headers that an upgrade needs. No others are forwarded to the runtime, above all not credentials.
fn upgrade_headers(headers: &HeaderMap) -> impl Iterator<Item = (&HeaderName, &http::HeaderValue)> {
    headers.iter().filter(|(name, _)| {
        let n = name.as_str();
        matches!(n, "connection" | "upgrade" | "origin" | "content-type" | "x-stream-protocol-version")
            || n.starts_with("sec-websocket-")
    })
}

async fn tunnel(cx: &Arc<Context>, url: &str, mut request: Request<RequestBody>) -> Response<Body> {
    match try_tunnel(cx, url, &mut request).await {
        Ok(answer) => answer,
        Err(error) => {
            tracing::debug!(%error, "failed to proxy stream to the container runtime");
            plain(StatusCode::BAD_GATEWAY, &error.to_string())
        }
    }
}

async fn try_tunnel(
    cx: &Arc<Context>,
    url: &str,
    request: &mut Request<RequestBody>,
) -> Result<Response<Body>, ProxyError> {
    let uri: Uri = url.parse()?;
    let mut onward = Request::builder()
        .method(request.method().clone())
        .uri(uri.path_and_query().map_or("/", |p| p.as_str()))
        .header(header::HOST, uri.authority().map_or("runtime", |a| a.as_str()));
    for (name, value) in upgrade_headers(request.headers()) {
        onward = onward.header(name, value);
    }
    let onward = onward.body(()).map_err(ProxyError::BuildMessage)?;
    let guard = request.extensions_mut().remove::<StreamGuard>();
    let client =
        PendingUpgrade::take(request).holding((guard, cx.open_streams.guard())).until(cx.shutdown.clone());
    if let Some(server) = &cx.streaming {
        let (head, body) = server.respond(&onward, client).into_parts();
        return match head.status {
            StatusCode::SWITCHING_PROTOCOLS => switched(&head.headers),
            status => Ok(answer(status, "text/plain", body)),
        };
    }
    let (sender, connection) = http1::handshake(TokioIo::new(dial(&uri).await?)).await?;
    let (mut sender, connection) =
        isopod_connections::liveness::dispatch::guard(sender, connection.with_upgrades());
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "streaming connection to the container runtime failed");
        }
    });
    let mut response = sender.send_request(onward.map(|()| Empty::<Bytes>::new())).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return short_answer(response).await;
    }
    client.pipe_to(&mut response);
    switched(response.headers())
}

/// Connects to the streaming server of a runtime in another process.
async fn dial(uri: &Uri) -> Result<TcpStream, ProxyError> {
    let authority =
        uri.authority().filter(|_| uri.scheme_str() == Some("http")).ok_or(ProxyError::UnsupportedUrl)?;
    let host = authority.host().trim_start_matches('[').trim_end_matches(']');
    let dialed = isopod_connections::dial::tcp((host, authority.port_u16().unwrap_or(80))).await;
    dialed.map_err(|source| ProxyError::Dial { authority: authority.clone(), source })
}

/// The 101 response with the runtime's choice of protocol.
fn switched(headers: &HeaderMap) -> Result<Response<Body>, ProxyError> {
    let mut response = Response::builder().status(StatusCode::SWITCHING_PROTOCOLS);
    for (name, value) in upgrade_headers(headers) {
        response = response.header(name, value);
    }
    response.body(Body::default()).map_err(ProxyError::BuildMessage)
}

async fn short_answer(response: Response<Incoming>) -> Result<Response<Body>, ProxyError> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, ANSWER_MAX).collect().await.map_err(ProxyError::ReadResponse)?.to_bytes();
    let kind = head.headers.get(header::CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or("text/plain");
    Ok(answer(head.status, kind, body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn websocket_port_forward_requires_valid_port_parameters() {
        let ask = |query: &str, protocol: &'static str| {
            let request =
                Request::get(format!("/portForward/ns/pod?{query}")).header(header::UPGRADE, "websocket");
            let request = request.header(header::SEC_WEBSOCKET_PROTOCOL, protocol).body(()).unwrap();
            ports(&Query::of(&request), request.headers())
        };
        let channels = "v4.channel.k8s.io";
        assert_eq!(ask("port=80&port=81,82", channels), Ok(vec![80, 81, 82]));
        assert_eq!(ask("", channels).unwrap_err().to_string(), "query parameter \"port\" is required");
        assert_eq!(ask("port=0", channels).unwrap_err().to_string(), "port \"0\" must be > 0");
        assert!(ask("port=65536", channels).is_err() && ask("port=", channels).is_err());
        assert_eq!(ask("", "SPDY/3.1+portforward.k8s.io"), Ok(vec![]));
    }
}
