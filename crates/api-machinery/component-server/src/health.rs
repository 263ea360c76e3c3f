//! Health and metrics endpoints of a component.
//!
//! Health endpoints are unauthenticated, as upstream. All others require a client certificate or token that the API
//! server authenticates and authorizes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use isopod_client::Clock;
use isopod_connections::limits::{ConnectionLimit, Permit};
use isopod_http_connection::Tolerant;
use isopod_metrics::Target;
use isopod_pki::tls::HandshakeLog;
use rustls::ServerConfig;
use rustls_pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use crate::delegated::{Action, Delegated};
use crate::introspection::introspect;

/// Paths that need no credentials, including their subpaths.
const OPEN: [&str; 3] = ["/healthz", "/livez", "/readyz"];
/// Maximum concurrent connections. Each scraper or prober needs one.
const CONNECTIONS_MAX: usize = 256;
/// A client must finish its handshake, and its headers, within this time.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Renders a page for a query string; `None` while it is unavailable.
pub type PageRenderer = Arc<dyn Fn(&str) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// A page that only one component has, such as the scheduler's `/metrics/resources`.
pub struct ExtraPage {
    /// Its path.
    pub path: &'static str,
    /// Its media type.
    pub content_type: &'static str,
    /// Its content.
    pub render: PageRenderer,
}

/// What a component serves, and to whom.
pub struct Endpoint {
    /// The component.
    pub target: Target,
    /// For HTTP/1.1; it may request client certificates without verifying them. `None` serves plain HTTP.
    pub tls: Option<Arc<ServerConfig>>,
    /// Authenticates and authorizes requests.
    pub delegated: Delegated,
    /// Expires cached decisions.
    pub clock: Arc<dyn Clock>,
    /// The component's own page.
    pub page: Option<ExtraPage>,
}

/// Serves the component's health and metrics until `shutdown`.
pub fn serve(
    listener: TcpListener,
    endpoint: Arc<Endpoint>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(accept(listener, endpoint, shutdown))
}

async fn accept(listener: TcpListener, server: Arc<Endpoint>, shutdown: CancellationToken) {
    let limit = ConnectionLimit::new("health and metrics", CONNECTIONS_MAX);
    while let Some((stream, peer, permit)) = shutdown.run_until_cancelled(limit.accept(&listener)).await {
        let (server, shutdown) = (Arc::clone(&server), shutdown.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = permit.evicted() => {}
                () = server.connection(stream, peer, permit.clone()) => {}
            }
        });
    }
}

fn text(code: StatusCode, text: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = code;
    let kind = http::HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(http::header::CONTENT_TYPE, kind);
    response.headers_mut().insert("x-content-type-options", http::HeaderValue::from_static("nosniff"));
    response
}

static HANDSHAKES: HandshakeLog = HandshakeLog::new("health and metrics");

/// A connection with or without TLS.
trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

impl Endpoint {
    async fn connection(self: Arc<Self>, stream: TcpStream, peer: std::net::SocketAddr, permit: Permit) {
        let stream = isopod_connections::liveness::MonitoredStream::new(stream);
        let (stream, chain): (Box<dyn Transport>, Arc<[CertificateDer<'static>]>) = match &self.tls {
            Some(tls) => {
                let handshake = TlsAcceptor::from(tls.clone()).accept(stream);
                let Ok(accepted) = tokio::time::timeout(CLIENT_TIMEOUT, handshake).await else { return };
                let Ok(stream) = accepted.inspect_err(|error| HANDSHAKES.failed(peer, error)) else { return };
                let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                let chain = chain.iter().map(|c| c.clone().into_owned()).collect();
                (Box::new(stream), chain)
            }
            None => (Box::new(stream), Arc::default()),
        };
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(permit.clone());
            let (server, chain) = (Arc::clone(&self), Arc::clone(&chain));
            async move { Ok::<_, Infallible>(server.answer(&request, &chain).await) }
        });
        let served = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(CLIENT_TIMEOUT)
            .serve_connection(TokioIo::new(Tolerant::http1_server(stream)), service)
            .await;
        if let Err(error) = served {
            debug!(%error, "connection closed with an error");
        }
    }

    async fn answer<B>(
        &self,
        request: &Request<B>,
        chain: &[CertificateDer<'static>],
    ) -> Response<Full<Bytes>> {
        let (method, path) = (request.method(), request.uri().path());
        let permit = request.extensions().get::<Permit>();
        let is_below =
            |open: &&str| path.strip_prefix(*open).is_some_and(|r| r.is_empty() || r.starts_with('/'));
        if !OPEN.iter().any(is_below)
            && let Some(refusal) = self.refusal(method, path, request.headers(), chain, permit).await
        {
            return refusal;
        }
        if !matches!(*method, Method::GET | Method::HEAD) {
            return text(StatusCode::METHOD_NOT_ALLOWED, "method not allowed\n");
        }
        if let Some(page) = self.page.as_ref().filter(|page| page.path == path) {
            let Some(body) = (page.render)(request.uri().query().unwrap_or_default()).await else {
                return text(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "the component has no data for this page yet\n",
                );
            };
            let (mut response, kind) = (text(StatusCode::OK, body), page.content_type);
            response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(kind));
            return response;
        }
        let not_found = || text(StatusCode::NOT_FOUND, "404 page not found\n");
        match path {
            _ if OPEN.iter().any(is_below) => {
                let (status, body) = crate::checks::respond(self.target, request.uri(), &[("ping", true)]);
                text(status, body)
            }
            "/metrics" => text(StatusCode::OK, self.target.render()),
            _ => {
                let accept =
                    request.headers().get(http::header::ACCEPT).and_then(|accept| accept.to_str().ok());
                introspect(self.target, path, accept.unwrap_or_default(), self.clock.now())
                    .unwrap_or_else(not_found)
            }
        }
    }

    /// The response to a request that fails authentication or authorization.
    async fn refusal(
        &self,
        method: &Method,
        path: &str,
        headers: &http::HeaderMap,
        chain: &[CertificateDer<'static>],
        permit: Option<&Permit>,
    ) -> Option<Response<Full<Bytes>>> {
        let now = self.clock.now();
        let user = match self.delegated.authenticate(chain, headers, now).await {
            Ok(user) => user,
            Err(why) => {
                debug!(why = why.to_string(), "authentication failed");
                return Some(text(StatusCode::UNAUTHORIZED, "Unauthorized\n"));
            }
        };
        if let Some(permit) = permit {
            permit.protect();
        }
        let verb = method.as_str().to_ascii_lowercase();
        let action = Action::Path { verb: verb.clone(), path: path.to_owned() };
        let allowed = self.delegated.allows(&user, action, now).await.unwrap_or_else(|error| {
            warn!(%error, "failed to authorize request with the API server");
            false
        });
        let why = || format!("Forbidden: User {:?} cannot {verb} path {path:?}\n", user.name);
        (!allowed).then(|| text(StatusCode::FORBIDDEN, why()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use http_body_util::BodyExt;
    use isopod_api::{Value, json};
    use isopod_client::ManualClock;
    use jiff::Timestamp;
    use kube::client::Body;

    use super::*;
    use crate::CacheDurations;

    /// An API server that authenticates every token but `bad` as the user of that name, and lets `reader` get metrics.
    fn api_server(request_count: Arc<AtomicUsize>) -> isopod_client::Client {
        let service = tower::service_fn(move |request: Request<Body>| {
            request_count.fetch_add(1, Ordering::SeqCst);
            async move {
                let is_token = request.uri().path().ends_with("/tokenreviews");
                let body = request.into_body().collect().await.expect("a body").to_bytes();
                let mut review: Value = serde_json::from_slice(&body).expect("a review");
                let spec = &review["spec"];
                let action = json!({"verb": "get", "path": "/metrics"});
                review["status"] = match is_token {
                    true => {
                        json!({"authenticated": spec["token"] != "bad", "user": {"username": spec["token"]}})
                    }
                    false => {
                        json!({"allowed": spec["user"] == "reader" && spec["nonResourceAttributes"] == action})
                    }
                };
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(review.to_string()))))
            }
        });
        isopod_client::Client::new(service, "default")
    }

    #[tokio::test]
    async fn oldest_idle_connection_is_evicted_for_a_probe() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let endpoint = Endpoint {
            target: Target::Scheduler,
            tls: None,
            page: None,
            delegated: Delegated::new(api_server(Arc::default()), None, CacheDurations::default()),
            clock: Arc::new(ManualClock::new(Timestamp::UNIX_EPOCH)),
        };
        tokio::spawn(serve(listener, Arc::new(endpoint), CancellationToken::new()));
        crate::plain::tests::assert_oldest_is_evicted(address, CONNECTIONS_MAX).await;
    }

    #[tokio::test]
    async fn health_is_anonymous_and_other_paths_need_delegated_authorization() {
        let now = Timestamp::UNIX_EPOCH;
        let (request_count, clock) = (Arc::new(AtomicUsize::new(0)), Arc::new(ManualClock::new(now)));
        let server = Endpoint {
            target: Target::Scheduler,
            tls: None,
            page: None,
            delegated: Delegated::new(api_server(request_count.clone()), None, CacheDurations::default()),
            clock: clock.clone(),
        };
        let ask = async |method: Method, path: &str, token: &str| {
            let request = Request::builder().method(method).uri(path);
            let request =
                request.header("authorization", format!("Bearer {token}")).body(()).expect("a request");
            let answer = server.answer(&request, &[]).await;
            let code = answer.status().as_u16();
            let body = answer.into_body().collect().await.expect("a body").to_bytes();
            (code, String::from_utf8_lossy(&body).into_owned())
        };
        for (method, path, token, code, body) in [
            (Method::GET, "/livez", "", 200, "ok"),
            (Method::GET, "/readyz/ping", "", 200, "ok"),
            (Method::POST, "/healthz", "", 405, "method not allowed\n"),
            (Method::GET, "/healthz/none", "", 404, "404 page not found\n"),
            (Method::GET, "/metrics", "", 401, "Unauthorized\n"),
            (Method::GET, "/metrics/slis", "", 401, "Unauthorized\n"),
            (Method::GET, "/flagz", "reader", 403, "Forbidden: User \"reader\" cannot get path \"/flagz\"\n"),
            (Method::GET, "/healthzz", "", 401, "Unauthorized\n"),
            (Method::GET, "/metrics", "bad", 401, "Unauthorized\n"),
            (Method::GET, "/metrics", "jane", 403, "Forbidden: User \"jane\" cannot get path \"/metrics\"\n"),
            (
                Method::POST,
                "/metrics",
                "reader",
                403,
                "Forbidden: User \"reader\" cannot post path \"/metrics\"\n",
            ),
        ] {
            assert_eq!(ask(method, path, token).await, (code, body.to_owned()), "{path} {token}");
        }
        assert_eq!(ask(Method::GET, "/metrics", "reader").await.0, 200);
        // Authentication and authorization results are cached for a while.
        let before = request_count.load(Ordering::SeqCst);
        assert_eq!(ask(Method::GET, "/metrics", "reader").await.0, 200);
        assert_eq!(ask(Method::GET, "/metrics", "bad").await.0, 401);
        assert_eq!(request_count.load(Ordering::SeqCst), before);
        clock.advance(CacheDurations::default().allowed);
        assert_eq!(ask(Method::GET, "/metrics", "reader").await.0, 200);
        assert_eq!(request_count.load(Ordering::SeqCst), before + 2);
    }
}
