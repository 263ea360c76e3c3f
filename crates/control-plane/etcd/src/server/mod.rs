//! Serves etcd's gRPC API on top of an [`Engine`].
//!
//! One service handles both HTTP/2 (gRPC) and HTTP/1.1 (health, version and metrics, which etcd also serves on its
//! client port). Requests have a size limit, and handshakes and headers a timeout. Watches get backpressure from the
//! client's flow control. As in etcd, a gRPC client may stay idle for as long as it answers pings. A connection can be
//! evicted until its client has shown a certificate or sent a gRPC request.

mod auth;
mod cluster;
mod concurrency;
mod counted;
mod health;
mod http;
mod kv;
mod lease;
mod lending;
mod maintenance;
mod rpc;
mod unary;
mod watch;

use futures::future::{BoxFuture, FutureExt};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulShutdown;
use isopod_connections::limits::{ConnectionLimit, Permit};
use isopod_http_connection::{BufferedStream, Connection, Requests, Tolerant};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;

/// Exposes gRPC dispatch for fuzzing.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing {
    pub(crate) use super::auth::Credentials;
    pub(crate) use super::rpc::dispatch;
}

use self::counted::CountedStream;
use self::lending::{Arrivals, ThreadLending};
use crate::engine::Engine;
use crate::stream::{Stream, acceptor, handshake};

/// Limit on connections over all listeners. Clients multiplex over few, so more indicates a leak. One
/// address gets half.
const CONNECTIONS_MAX: usize = 20_000;
/// Limit on concurrent streams per connection. An API server keeps one for every watch.
const STREAMS_MAX: u32 = 10_000;
/// The HTTP/2 receive window per stream, in bytes.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The HTTP/2 receive window per connection, in bytes. The transport treats small frames beyond half of it as an
/// attack, and 1,000 concurrent small requests must not trigger that.
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// The timeout for reading HTTP/1.1 request headers.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of request headers, in bytes.
const HEADERS_MAX: u32 = 64 << 10;
/// Idle time after which a client is pinged, in case its process hangs. The stream detects a lost machine sooner.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a probe may stay unanswered.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long open requests may take during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a member listens.
#[derive(Debug, Default)]
pub struct Listeners {
    /// For clients: the gRPC API, with TLS if there is a TLS configuration.
    pub client: Vec<TcpListener>,
    /// For `/health`, `/livez`, `/readyz`, `/version` and `/metrics`, in plain HTTP: meant for loopback.
    pub metrics: Vec<TcpListener>,
}

/// Serves until `shutdown`, then gives open requests a few seconds to finish. The engine keeps running.
///
/// `tls` determines client certificate verification; its ALPN list is replaced.
///
/// # Errors
/// As [`Engine::compared`], which is awaited first. An error on a connection closes only that connection.
pub fn serve(
    engine: Arc<Engine>,
    listeners: Listeners,
    tls: Option<Arc<rustls::ServerConfig>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        tokio::select! {
            compared = engine.compared() => compared.map_err(io::Error::other)?,
            () = shutdown.cancelled() => return Ok(()),
        }
        crate::metrics::announce();
        let tls = tls.map(|config| acceptor(&config));
        let server = Server {
            engine,
            shutdown: shutdown.clone(),
            limit: ConnectionLimit::new("etcd client", CONNECTIONS_MAX),
            graceful: Arc::new(GracefulShutdown::new()),
            arrivals: Arrivals::default(),
        };
        let mut tasks = tokio::task::JoinSet::new();
        for listener in listeners.client {
            tasks.spawn(server.clone().accept(listener, tls.clone(), true));
        }
        for listener in listeners.metrics {
            tasks.spawn(server.clone().accept(listener, None, false));
        }
        while tasks.join_next().await.is_some() {}
        // The accept loops have ended, so this is the last reference.
        if let Some(graceful) = Arc::into_inner(server.graceful) {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, graceful.shutdown()).await;
        }
        Ok(())
    })
}

#[derive(Clone)]
struct Server {
    engine: Arc<Engine>,
    shutdown: CancellationToken,
    limit: ConnectionLimit,
    graceful: Arc<GracefulShutdown>,
    arrivals: Arrivals,
}

impl Server {
    async fn accept(self, listener: TcpListener, tls: Option<tokio_rustls::TlsAcceptor>, api: bool) {
        loop {
            let accepted = self.shutdown.run_until_cancelled(self.limit.accept(&listener)).await;
            let Some((stream, _, permit)) = accepted else { return };
            let watcher = self.graceful.watcher();
            let (engine, tls, shutdown) = (self.engine.clone(), tls.clone(), self.shutdown.clone());
            let arrivals = self.arrivals.clone();
            tokio::spawn(async move {
                let _ = stream.set_nodelay(true);
                let served = async {
                    let Some((stream, common_name)) = handshake(stream, tls).await else { return };
                    if common_name.is_some() {
                        permit.protect();
                    }
                    let context = Context { engine, api, shutdown, common_name, permit: permit.clone() };
                    connection(stream, context, watcher, arrivals).await;
                };
                tokio::select! {
                    biased;
                    () = permit.evicted() => {}
                    () = served => {}
                }
            });
        }
    }
}

/// What the requests of a connection share.
struct Context {
    engine: Arc<Engine>,
    /// Whether gRPC is served.
    api: bool,
    shutdown: CancellationToken,
    /// The common name of the client certificate.
    common_name: Option<String>,
    permit: Permit,
}

async fn connection(
    stream: Box<dyn Stream>,
    context: Context,
    watcher: hyper_util::server::graceful::Watcher,
    arrivals: Arrivals,
) {
    let (requests, stream) =
        (Requests::default(), BufferedStream::new(CountedStream(Tolerant::grpc_server(stream))));
    let service =
        hyper::service::service_fn(move |request| answer(&context, request).map(Ok::<_, Infallible>));
    let mut builder = auto::Builder::new(requests.clone());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder
        .http2()
        .auto_date_header(false)
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADERS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    let served = builder.serve_connection(TokioIo::new(stream.clone()), service);
    let connection = watcher.watch(served.into_owned());
    if let Err(error) = Connection::new(connection, requests, stream, ThreadLending::new(arrivals)).await {
        tracing::debug!(%error, "client connection closed with an error");
    }
}

/// The future is boxed, because hyper stores and moves it for each request.
fn answer(context: &Context, request: hyper::Request<Incoming>) -> rpc::ResponseFuture {
    let grpc = request
        .headers()
        .get(hyper::header::CONTENT_TYPE)
        .is_some_and(|content_type| content_type.as_bytes().starts_with(b"application/grpc"));
    if context.api && grpc {
        context.permit.protect();
        let credentials = auth::Credentials::new(request.headers(), context.common_name.clone());
        return rpc::dispatch(&context.engine, request.map(Body::new), credentials, context.shutdown.clone());
    }
    let (engine, method, uri) = (context.engine.clone(), request.method().clone(), request.uri().clone());
    Box::pin(async move { http::answer(&engine, method, uri).await })
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn connection_limit_evicts_silent_connections_but_not_idle_grpc_clients() {
        let dir = tempfile::tempdir().unwrap();
        let server = Server {
            engine: crate::open(crate::Config::new(dir.path().join("data"))).unwrap(),
            shutdown: CancellationToken::new(),
            limit: ConnectionLimit::new("test", 8),
            graceful: Arc::new(GracefulShutdown::new()),
            arrivals: Arrivals::default(),
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(server.clone().accept(listener, None, true));
        // The clock stands still while a blocking task runs, so no timeout closes a connection.
        tokio::time::pause();
        let clients = move || {
            let connect = || {
                let stream = TcpStream::connect(address).unwrap();
                stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                stream
            };
            let mut client = BufReader::new(connect());
            let mut is_answered = || {
                let request = b"POST /none HTTP/1.1\r\nhost: x\r\ncontent-type: application/grpc\r\n\r\n";
                client.get_mut().write_all(request).unwrap();
                (&mut client).lines().any(|line| line.unwrap().starts_with("HTTP/1.1 "))
            };
            assert!(is_answered());
            let mut silent: Vec<_> = (0..4).map(|_| connect()).collect();
            assert_eq!(silent[0].read(&mut [0]).unwrap(), 0);
            assert!(is_answered());
        };
        tokio::task::spawn_blocking(clients).await.unwrap();
        tokio::time::resume();
        server.engine.stop().await;
    }
}
