//! Connection handling: accept, TLS, HTTP/1.1 and HTTP/2, graceful shutdown.
//!
//! One task runs a connection and sends its responses, so everything that is ready, such as the events of a hundred
//! watches, goes out in one write. Requests that do more than copy bytes from the cache get their own task.
//!
//! Unlike upstream, a URL is limited to 64 KiB and not 1 MiB, because the HTTP library refuses a longer one before a
//! handler sees it. An HTTP/1 header that is folded over several lines gets 400, since proxies disagree on such
//! headers, which allows request smuggling. Too many headers get 431, since each takes memory before the client is
//! authenticated.
#![allow(clippy::disallowed_types, reason = "only its tests connect")]

use futures::future::BoxFuture;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;

use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use isopod_connections::handover::{InFlight, Stage};
use isopod_connections::limits::{Activity, ConnectionLimit, GuardedBody, Permit, pause_after_failed_accept};
use isopod_http_connection::{
    BufferedStream, Connection, Dialect, DrainedBody, Requests, Tolerant, restore_target,
};
use isopod_pki::tls::{HandshakeLog, with_sni};
use nix::sys::socket::{Backlog, listen};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::audit::PeerAddress;
use crate::body::{Body, BoxError};
use crate::layers::PeerCertificates;
use crate::limits;
use crate::server::ApiServer;

/// Data of one HTTP/2 stream that may wait for the socket before its body is asked for more. It also bounds what a
/// stream produces in one poll.
const STREAM_BUFFER_BYTES: usize = 32 << 10;
/// The time after which a busy connection lets the runtime serve the others.
const TURN_MAX: std::time::Duration = std::time::Duration::from_millis(1);

/// How long a restart leaves a connection open for one more request, whose response then announces the end. Closing it
/// at once would fail the request that a busy HTTP/1 client has just sent.
const LAST_REQUEST_WAIT: std::time::Duration = std::time::Duration::from_millis(250);
/// How long a new connection counts as a request in flight. Connection pools leave spare ones unused.
const FIRST_REQUEST_WAIT: std::time::Duration = std::time::Duration::from_secs(2);
/// How long a restart waits for response bodies. New clients wait meanwhile, and a followed log never ends.
const RESTART_GRACE: std::time::Duration = std::time::Duration::from_secs(2);

static HANDSHAKES: HandshakeLog = HandshakeLog::new("API server");

impl ApiServer {
    /// Serves connections until `shutdown`, then lets open requests finish for a while. `tls` should offer
    /// `h2` and `http/1.1` by ALPN and ask for (not require) client certificates.
    pub fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Arc<rustls::ServerConfig>,
        shutdown: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // The kernel's maximum, as in Go. All nodes connect at once, and a dropped SYN is repeated ever later.
            if let Err(error) = listen(&listener, Backlog::MAXALLOWABLE) {
                tracing::warn!(%error, "failed to enlarge the listen backlog");
            }
            let connections = TaskTracker::new();
            let limit = ConnectionLimit::new("API server", self.config.connections_max);
            loop {
                let (accepted, in_flight) = tokio::select! {
                    () = shutdown.cancelled() => break,
                    () = self.termination.close_listener.cancelled() => break,
                    accepted = Stage::Api.take(|context| listener.poll_accept(context)) => accepted,
                };
                let (stream, from) = match accepted {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        pause_after_failed_accept("API server", &error).await;
                        continue;
                    }
                };
                let Some(permit) = limit.admit(from.ip()) else { continue };
                let _ = stream.set_nodelay(true);
                let Ok(local) = stream.local_addr() else { continue };
                let acceptor = TlsAcceptor::from(with_sni(&tls, &self.config.named_certificates, local.ip()));
                let stream = isopod_connections::liveness::MonitoredStream::new(stream);
                let (server, shutdown) = (Arc::clone(&self), shutdown.clone());
                let new = || shutdown.child_token();
                let closer = self.closers.lock().entry(local.ip().to_canonical()).or_insert_with(new).clone();
                connections.spawn(async move {
                    let mut in_flight = Some(in_flight);
                    let opened = tokio::select! {
                        // Boxed, or the task would keep the memory of the handshake.
                        opened = Box::pin(open(&acceptor, stream, from, &mut in_flight)) => opened,
                        () = permit.evicted() => return,
                        () = shutdown.cancelled() => return,
                    };
                    let Some(stream) = opened else { return };
                    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
                    let peer = PeerCertificates(chain.iter().map(|c| c.clone().into_owned()).collect());
                    let open = Stage::Api.begin_until_paused();
                    drop(in_flight);
                    server.connection_from(Box::new(stream), peer, Some((from, permit)), open, closer).await;
                });
            }
            drop(listener);
            shutdown.cancelled().await;
            // Otherwise watches would keep their connections open until they time out.
            self.stop();
            connections.close();
            let grace = if isopod_connections::handover::is_restarting() {
                RESTART_GRACE
            } else {
                limits::SHUTDOWN_GRACE
            };
            let requests = tokio::time::timeout(grace, connections.wait());
            if tokio::join!(requests, self.kubelet_streams.closed()).0.is_err() {
                tracing::warn!("graceful shutdown timed out with requests still in flight");
            }
        })
    }

    /// Closes the present connections to one of this machine's addresses, once their requests have finished.
    pub fn close_connections_to(&self, address: IpAddr) {
        if let Some(closer) = self.closers.lock().remove(&address) {
            closer.cancel();
        }
    }

    /// Ends the watches of other processes, and closes their connections, so that they may reach another server.
    pub fn send_clients_away(&self) {
        std::mem::take(&mut *self.closers.lock()).into_values().for_each(|closer| closer.cancel());
        self.termination.end_watches();
    }

    /// Serves one connection from an unknown address.
    pub async fn connection<S>(
        self: Arc<Self>,
        stream: S,
        peer: PeerCertificates,
        shutdown: CancellationToken,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        self.connection_from(stream, peer, None, Stage::Api.begin_until_paused(), shutdown).await;
    }

    /// Serves one connection.
    async fn connection_from<S>(
        self: Arc<Self>,
        stream: S,
        peer: PeerCertificates,
        from: Option<(SocketAddr, Permit)>,
        open: InFlight,
        shutdown: CancellationToken,
    ) where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let stream = BufferedStream::new(Tolerant::server(stream, Dialect::Go, limits::HEADER_BYTES_MAX));
        let closing = shutdown.child_token();
        let close = closing.clone();
        let (from, permit) = from.unzip();
        let activity = Activity::new(permit, closing.clone());
        let supervised = activity.clone();
        let account = self.flow.unsent.open();
        let unsent = Arc::clone(&account);
        let service = service_fn(move |mut request: http::Request<Incoming>| {
            restore_target(&mut request);
            let is_http2 = request.version() == http::Version::HTTP_2;
            let is_head = request.method() == http::Method::HEAD;
            // The client reconnects after a GOAWAY, which lets a load balancer choose another server.
            if is_http2
                && self.config.goaway_chance > 0.0
                && rand::random::<f64>() < self.config.goaway_chance
            {
                close.cancel();
            }
            let in_flight = Stage::Api.begin();
            if Stage::Api.is_paused() || self.termination.is_refusing() {
                close.cancel();
            }
            let (server, unsent) = (Arc::clone(&self), Arc::clone(&unsent));
            let active = activity.begin(request.version());
            request.extensions_mut().insert(activity.clone());
            request.extensions_mut().insert(peer.clone());
            if let Some(from) = from {
                request.extensions_mut().insert(PeerAddress(from));
            }
            // Boxed, or a watch would keep the memory of this future.
            Box::pin(async move {
                // Over HTTP/1 the connection ends instead, as in Go, and the stream lingers.
                let request = if is_http2 {
                    DrainedBody::wrap(request, ()).map(|body| body.map_err(BoxError::from).boxed_unsync())
                } else {
                    request.map(|body| body.map_err(BoxError::from).boxed_unsync())
                };
                let hsts = server.config.strict_transport_security.clone();
                let mut response = server.handle_on_shared_task(request).await;
                drop(in_flight);
                if let Some(directives) = hsts {
                    response
                        .headers_mut()
                        .entry(http::header::STRICT_TRANSPORT_SECURITY)
                        .or_insert(directives);
                }
                let response = if is_http2 && is_head { without_body(response) } else { response };
                Ok::<_, std::convert::Infallible>(
                    response.map(|body| GuardedBody::new(unsent.meter(body), active)),
                )
            })
        });
        let requests = Requests::default();
        let (builder, io) = (builder(requests.clone()), TokioIo::new(stream.clone()));
        let served = async {
            let mut connection = pin!(builder.serve_connection_with_upgrades(io, service));
            tokio::select! {
                biased;
                result = connection.as_mut() => result,
                () = closing.cancelled() => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
                () = close_for_restart(open) => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            }
        };
        tokio::select! {
            biased;
            () = account.evicted() => {}
            () = supervised.supervise() => {}
            result = Connection::new(served, requests, stream, ()).yield_after(TURN_MAX) => {
                if let Err(error) = result {
                    tracing::debug!(%error, "client connection failed");
                }
            }
        }
    }
}

/// Waits until a restart closes an idle connection.
async fn close_for_restart(_open: InFlight) {
    Stage::Api.paused().await;
    // Boxed, or every connection would keep the memory of the timer.
    Box::pin(tokio::time::sleep(LAST_REQUEST_WAIT)).await;
}

/// The response to a HEAD request. hyper omits the body only in HTTP/1, and in HTTP/2 a body is a protocol error.
fn without_body(mut response: http::Response<Body>) -> http::Response<Body> {
    if let Some(length) = response.body().size_hint().exact() {
        response.headers_mut().entry(http::header::CONTENT_LENGTH).or_insert(length.into());
    }
    response.map(|_| Body::empty())
}

/// Waits for the TLS handshake and the first byte, since hyper's header timeout only starts with that byte.
async fn open<S>(
    acceptor: &TlsAcceptor,
    stream: S,
    peer: std::net::SocketAddr,
    in_flight: &mut Option<InFlight>,
) -> Option<TlsStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut stream = match tokio::time::timeout(limits::TLS_HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await
    {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => {
            HANDSHAKES.failed(peer, &error);
            return None;
        }
        Err(_) => return None,
    };
    if tokio::time::timeout(FIRST_REQUEST_WAIT, stream.fill_buf()).await.is_err() {
        *in_flight = None;
    }
    let first =
        tokio::time::timeout(limits::HEADER_READ_TIMEOUT - FIRST_REQUEST_WAIT, stream.fill_buf()).await;
    matches!(first, Ok(Ok([_, ..]))).then_some(stream)
}

fn builder(requests: Requests) -> auto::Builder<Requests> {
    let mut builder = auto::Builder::new(requests);
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(limits::HTTP1_IDLE_TIMEOUT)
        .max_buf_size(limits::HEADER_BYTES_MAX)
        .max_headers(limits::HEADER_FIELDS_MAX)
        .keep_alive(true);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits::HTTP2_STREAMS_MAX)
        .max_header_list_size(u32::try_from(limits::HEADER_BYTES_MAX).unwrap_or(u32::MAX))
        .max_send_buf_size(STREAM_BUFFER_BYTES)
        .initial_stream_window_size(256 * 1024)
        .initial_connection_window_size(1024 * 1024)
        // For a client process that hangs. It may only be suspended, and the stream detects a lost machine sooner.
        .keep_alive_interval(std::time::Duration::from_secs(30))
        .keep_alive_timeout(std::time::Duration::from_secs(15));
    builder
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::pki_types::{PrivateKeyDer, ServerName};
    use tokio::io::AsyncWriteExt as _;

    /// The result of `open` for a client that completes the handshake and then runs `then`.
    async fn opened<F: Future<Output = ()>>(
        then: impl FnOnce(tokio_rustls::client::TlsStream<tokio::io::DuplexStream>) -> F,
    ) -> bool {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let key = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let private = PrivateKeyDer::try_from(key.signing_key.serialize_der()).unwrap();
        let server = rustls::ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![key.cert.der().clone()], private)
            .unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(key.cert.der().clone()).unwrap();
        let client = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (near, far) = tokio::io::duplex(1 << 16);
        let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
        let speak = async {
            let name = ServerName::try_from("localhost").unwrap();
            then(connector.connect(name, near).await.unwrap()).await;
        };
        let acceptor = TlsAcceptor::from(Arc::new(server));
        let mut in_flight = Some(Stage::Api.begin());
        let is_open = tokio::select! {
            opened = open(&acceptor, far, ([127, 0, 0, 1], 1).into(), &mut in_flight) => opened.is_some(),
            () = speak => unreachable!("the client stays"),
        };
        assert_eq!(in_flight.is_some(), is_open, "a restart waits only for a client that speaks");
        is_open
    }

    #[tokio::test(start_paused = true)]
    async fn silent_client_loses_its_connection_slot() {
        let silent = opened(|stream| async move {
            let _open = stream;
            std::future::pending::<()>().await;
        });
        assert!(!silent.await);
        let speaks = opened(|mut stream| async move {
            stream.write_all(b"G").await.unwrap();
            stream.flush().await.unwrap();
            std::future::pending::<()>().await;
        });
        assert!(speaks.await);
    }
}
