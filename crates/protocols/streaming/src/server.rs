//! The HTTP server: takes a token, negotiates the protocol, upgrades the connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioIo, TokioTimer};
use isopod_connections::limits::{ConnectionLimit, Permit};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::OwnedMutexGuard;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_util::sync::CancellationToken;

use crate::backend::{Backend, Session};
use crate::command::Kind;
use crate::handover::PendingUpgrade;
use crate::idle::Watched;
use crate::pipe::linger;
use crate::stopping::STREAM_PROTOCOL;
use crate::tokens::Tokens;
use crate::{Error, command, portforward, spdy, websocket};

const SPDY: &str = "SPDY/3.1";
/// Maximum concurrent sessions, each of which holds buffers and tasks. One user cannot take all of them, even through
/// three API servers.
const SESSIONS_MAX: usize = 4000;
/// Connections to the port. They all come from one address, which gets half.
const CONNECTIONS_MAX: usize = 10_000;
/// The timeout for the headers of a request, and of its response.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes in flight on an in-memory connection.
const DUPLEX_BYTES: usize = 64 * 1024;

/// A client's connection while a session uses it.
type Lent = Pin<OwnedMutexGuard<TokioIo<Upgraded>>>;

/// The streaming server. Clones share everything.
#[derive(Clone)]
pub struct StreamingServer {
    inner: Arc<Inner>,
}

struct Inner {
    backend: Arc<dyn Backend>,
    base_url: String,
    tokens: Mutex<Tokens>,
    sessions: Arc<tokio::sync::Semaphore>,
}

impl std::fmt::Debug for StreamingServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamingServer").field("base_url", &self.inner.base_url).finish_non_exhaustive()
    }
}

impl StreamingServer {
    /// A server whose URLs begin with `base_url`, such as `http://127.0.0.1:10010`.
    pub fn new(backend: Arc<dyn Backend>, base_url: &str) -> Self {
        Self {
            inner: Arc::new(Inner {
                backend,
                base_url: base_url.trim_end_matches('/').to_owned(),
                tokens: Mutex::default(),
                sessions: Arc::new(tokio::sync::Semaphore::new(SESSIONS_MAX)),
            }),
        }
    }

    /// A single-use URL for the session, or `None` if too many are pending.
    pub fn url(&self, session: Session) -> Option<String> {
        let kind = match &session {
            Session::Exec(_) => "exec",
            Session::Attach(_) => "attach",
            Session::PortForward { .. } => "portforward",
        };
        let token = self.inner.tokens.lock().insert(session, Instant::now())?;
        Some(format!("{}/{kind}/{token}", self.inner.base_url))
    }

    /// A connection in memory.
    pub fn dial(&self) -> DuplexStream {
        let (ours, theirs) = tokio::io::duplex(DUPLEX_BYTES);
        let server = self.clone();
        tokio::spawn(async move { server.serve_connection(ours, None).await });
        theirs
    }

    /// Serves connections of a listener, which must be on loopback, until `shutdown` completes.
    pub async fn serve(&self, listener: tokio::net::TcpListener, shutdown: impl Future<Output = ()>) {
        tokio::pin!(shutdown);
        let limit = ConnectionLimit::new("streaming", CONNECTIONS_MAX);
        loop {
            let (socket, _, permit) = tokio::select! {
                () = &mut shutdown => return,
                accepted = limit.accept(&listener) => accepted,
            };
            let _ = socket.set_nodelay(true);
            let server = self.clone();
            tokio::spawn(async move {
                tokio::select! {
                    () = server.serve_connection(socket, Some(permit.clone())) => {}
                    () = permit.evicted() => {}
                }
            });
        }
    }

    async fn serve_connection(
        &self,
        io: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        permit: Option<Permit>,
    ) {
        let service = hyper::service::service_fn(|mut request: Request<Incoming>| {
            let client = PendingUpgrade::take(&mut request).holding(permit.clone());
            let response = self.respond(&request.map(drop), client).map(Full::new);
            // Only a valid token leads to an upgrade.
            if response.status() == StatusCode::SWITCHING_PROTOCOLS
                && let Some(permit) = &permit
            {
                permit.protect();
            }
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        let connection = hyper::server::conn::http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .serve_connection(TokioIo::new(io), service)
            .with_upgrades();
        if let Err(e) = connection.await {
            tracing::debug!("streaming connection failed: {e}");
        }
    }

    /// Responds to the request for a session's URL. If that is with 101, the session runs on `client`.
    pub fn respond(&self, request: &Request<()>, client: PendingUpgrade) -> Response<Bytes> {
        let mut path = request.uri().path().trim_start_matches('/').split('/');
        let (kind, token) = (path.next().unwrap_or_default(), path.next().unwrap_or_default());
        let Some(upgrade) = Upgrade::of(request.headers()) else {
            return text(StatusCode::BAD_REQUEST, "unable to upgrade: missing upgrade headers in request");
        };
        let session = match self.inner.tokens.lock().take(token, Instant::now()) {
            Some(session) if session.path() == kind && path.next().is_none() => session,
            _ => return text(StatusCode::NOT_FOUND, "no such session"),
        };
        let Ok(permit) = self.inner.sessions.clone().try_acquire_owned() else {
            return text(StatusCode::TOO_MANY_REQUESTS, "too many streaming sessions");
        };
        let negotiated = match upgrade.negotiate(&session, request.headers()) {
            Ok(negotiated) => negotiated,
            Err(error) => return text(StatusCode::FORBIDDEN, &error.to_string()),
        };
        let mut response = Response::new(Bytes::new());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        negotiated.fill(response.headers_mut());
        let backend = self.inner.backend.clone();
        client.spawn(response.headers(), |connection, guards, stopping| async move {
            // The session's tasks hold the lock, and the last of them gives the connection back.
            let connection = Arc::new(tokio::sync::Mutex::new(connection));
            let lent = Pin::new(connection.clone().lock_owned().await);
            let served = async move {
                if let Err(e) = negotiated.run(lent, backend, session, &stopping).await {
                    tracing::debug!("streaming session failed: {e}");
                }
                drop(permit);
            };
            // A command may outlive its client, whose request is audited and counted only until it leaves.
            let closed = async move {
                let _guards = guards;
                linger(&mut *connection.lock().await).await;
            };
            tokio::join!(served, closed);
        });
        response
    }
}

impl Session {
    fn path(&self) -> &'static str {
        match self {
            Self::Exec(_) => "exec",
            Self::Attach(_) => "attach",
            Self::PortForward { .. } => "portforward",
        }
    }
}

fn text(status: StatusCode, message: &str) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(format!("{message}\n")));
    *response.status_mut() = status;
    response
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Upgrade {
    WebSocket,
    Spdy,
}

/// Why an upgrade request is rejected. The text is the body of the 403 response.
#[derive(Debug, thiserror::Error)]
enum NegotiationError {
    #[error(
        "unable to upgrade: unable to negotiate protocol: client supports {offered:?}, server accepts {known:?}"
    )]
    NoCommonProtocol { offered: Vec<String>, known: &'static [&'static str] },
    #[error("missing Sec-WebSocket-Key")]
    MissingKey,
}

/// The result of protocol negotiation.
struct NegotiatedUpgrade {
    upgrade: Upgrade,
    protocol: String,
    /// Whether the client offered the protocol. A WebSocket client must reject any other (RFC 6455, section 4.1).
    offered: bool,
    /// The value of `Sec-WebSocket-Accept`.
    accept: Option<String>,
}

/// The items of a header that may be given as a list, several times, or both.
fn items<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Vec<&'a str> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|item| !item.is_empty()).collect()
}

impl Upgrade {
    fn of(headers: &HeaderMap) -> Option<Self> {
        if !items(headers, &header::CONNECTION).iter().any(|item| item.eq_ignore_ascii_case("upgrade")) {
            return None;
        }
        let wanted = items(headers, &header::UPGRADE);
        if wanted.iter().any(|item| item.eq_ignore_ascii_case("websocket")) {
            Some(Self::WebSocket)
        } else if wanted.iter().any(|item| item.eq_ignore_ascii_case(SPDY)) {
            Some(Self::Spdy)
        } else {
            None
        }
    }

    fn negotiate(
        self,
        session: &Session,
        headers: &HeaderMap,
    ) -> Result<NegotiatedUpgrade, NegotiationError> {
        let ports = matches!(session, Session::PortForward { .. });
        let (offered, known) = match (self, ports) {
            (Self::WebSocket, false) => {
                (items(headers, &header::SEC_WEBSOCKET_PROTOCOL), websocket::PROTOCOLS)
            }
            (Self::WebSocket, true) => {
                (items(headers, &header::SEC_WEBSOCKET_PROTOCOL), websocket::PORT_PROTOCOLS)
            }
            (Self::Spdy, false) => (items(headers, &STREAM_PROTOCOL), command::PROTOCOLS),
            (Self::Spdy, true) => (items(headers, &STREAM_PROTOCOL), &[portforward::PROTOCOL][..]),
        };
        let any_offered = !offered.is_empty();
        let chosen = match offered.iter().find(|offer| known.contains(offer)) {
            Some(offer) => (*offer).to_owned(),
            // Clients that predate protocol versions offer none.
            None if offered.is_empty() && self == Self::WebSocket && ports => "v4.channel.k8s.io".to_owned(),
            None if offered.is_empty() && !ports => "channel.k8s.io".to_owned(),
            None => {
                let offered = offered.into_iter().map(str::to_owned).collect();
                return Err(NegotiationError::NoCommonProtocol { offered, known });
            }
        };
        let accept = match self {
            Self::WebSocket => {
                let key = headers.get(header::SEC_WEBSOCKET_KEY).ok_or(NegotiationError::MissingKey)?;
                Some(derive_accept_key(key.as_bytes()))
            }
            Self::Spdy => None,
        };
        Ok(NegotiatedUpgrade { upgrade: self, protocol: chosen, offered: any_offered, accept })
    }
}

impl NegotiatedUpgrade {
    fn fill(&self, headers: &mut HeaderMap) {
        let value = |text: &str| HeaderValue::from_str(text).expect("names of protocols are plain text");
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        match &self.accept {
            Some(accept) => {
                headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
                headers.insert(header::SEC_WEBSOCKET_ACCEPT, value(accept));
                if self.offered {
                    headers.insert(header::SEC_WEBSOCKET_PROTOCOL, value(&self.protocol));
                }
            }
            None => {
                headers.insert(header::UPGRADE, HeaderValue::from_static(SPDY));
                headers.insert(STREAM_PROTOCOL, value(&self.protocol));
            }
        }
    }

    async fn run(
        self,
        mut io: Lent,
        backend: Arc<dyn Backend>,
        session: Session,
        stopping: &CancellationToken,
    ) -> Result<(), Error> {
        // The 101 response may still be buffered. Once reads and writes are in two tasks, either could flush it.
        let flushed = tokio::time::timeout(HEAD_TIMEOUT, io.flush()).await;
        flushed.map_err(|_| Error::Timeout("the client did not read the response"))??;
        let (io, idle) = Watched::new(io);
        tokio::select! {
            outcome = self.serve(io, backend, session, stopping) => outcome,
            () = idle => Err(Error::Timeout("the stream is idle")),
        }
    }

    async fn serve(
        self,
        io: Watched<Lent>,
        backend: Arc<dyn Backend>,
        session: Session,
        stopping: &CancellationToken,
    ) -> Result<(), Error> {
        let protocol = self.protocol.as_str();
        match (self.upgrade, session) {
            (Upgrade::WebSocket, Session::Exec(command)) => {
                websocket::serve(io, backend, Kind::Exec, command, protocol).await
            }
            (Upgrade::WebSocket, Session::Attach(command)) => {
                websocket::serve(io, backend, Kind::Attach, command, protocol).await
            }
            (Upgrade::WebSocket, Session::PortForward { sandbox, ports }) => {
                if protocol == websocket::TUNNEL {
                    portforward::serve(websocket::tunnel(io).await, backend, sandbox).await;
                    return Ok(());
                }
                portforward::serve_channels(io, backend, sandbox, ports, protocol).await
            }
            (Upgrade::Spdy, Session::Exec(command)) => {
                let connection = spdy::Connection::serve(io);
                command::serve(connection, backend, Kind::Exec, command, protocol, stopping).await
            }
            (Upgrade::Spdy, Session::Attach(command)) => {
                let connection = spdy::Connection::serve(io);
                command::serve(connection, backend, Kind::Attach, command, protocol, stopping).await
            }
            (Upgrade::Spdy, Session::PortForward { sandbox, .. }) => {
                portforward::serve(spdy::Connection::serve(io), backend, sandbox).await;
                Ok(())
            }
        }
    }
}
