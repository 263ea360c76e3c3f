//! Listeners: accepts connections and serves their requests.
//!
//! Each Service port maps to a port on the pod network's gateway, where it conflicts with no host process, or on the
//! node itself, where [`neighbours`](crate::neighbours) filters clients. A port that serves both HTTP and HTTPS detects
//! TLS from the first byte.

use crate::certificates;
use crate::direct;
use crate::places::ConnectionPermit;
use crate::proxy::Proxy;
use crate::stream::{Socket, Stream};
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use isopod_ingress_core::forwarding::Client;
use nix::sys::socket::{setsockopt, sockopt};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// Port 80 is served at 20080 where that is free, so that a restart changes nothing for kube-proxy.
const PORTS_FROM: u16 = 20_000;
/// Below the NodePort range.
const PORTS_TO: u16 = 29_999;
/// Pause after a failed accept, most likely for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// TLS handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a request head and between requests. A connection without a new request for that long is closed once its
/// in-flight requests finish.
const HEAD_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest request head. SSO cookies and tokens take up to 32 KiB.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum concurrent streams per HTTP/2 connection.
const STREAMS_MAX: u32 = 250;
/// `TCP_USER_TIMEOUT`: how long a client may leave data unread or keepalive probes unanswered.
const UNREAD_MS_MAX: u32 = 60_000;
/// Idle time before TCP keepalive probes start.
const ALIVE_S: u32 = 60;
/// First byte of a TLS handshake record. No HTTP method starts with it.
const TLS_HANDSHAKE: u8 = 0x16;

async fn bind(at: IpAddr, port: u16) -> io::Result<TcpListener> {
    let usual = PORTS_FROM.checked_add(port).filter(|port| *port <= PORTS_TO);
    if let Some(usual) = usual
        && let Ok(listener) = TcpListener::bind((at, usual)).await
    {
        return Ok(listener);
    }
    TcpListener::bind((at, 0)).await
}

/// Listens on the IP `at` and serves the routes of `port` until `stop`.
pub(crate) async fn open(
    proxy: &Arc<Proxy>,
    at: IpAddr,
    port: u16,
    stop: &CancellationToken,
) -> io::Result<SocketAddr> {
    proxy.workers()?;
    let listener = bind(at, port).await?;
    let address = listener.local_addr()?;
    let tls = TlsAcceptor::from(certificates::config(proxy.clone(), port));
    tokio::spawn(accept(proxy.clone(), listener, port, tls, stop.clone()));
    Ok(address)
}

async fn accept(
    proxy: Arc<Proxy>,
    listener: TcpListener,
    port: u16,
    tls: TlsAcceptor,
    stop: CancellationToken,
) {
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, peer)) => {
                if proxy.neighbours.as_ref().is_some_and(|neighbours| !neighbours.admit(&stream, peer.ip())) {
                    tracing::debug!(%peer, port, "rejected a connection that bypassed the ingress Service");
                    continue;
                }
                // Close connections over the limit at once; the client can retry.
                let Some(guest) = proxy.places.enter(peer.ip()) else { continue };
                let (Ok(stream), Ok(workers)) = (stream.into_std(), proxy.workers()) else { continue };
                let (worker, assigned) = workers.assign();
                let served = serve(proxy.clone(), stream, peer.ip(), port, tls.clone(), stop.clone(), guest);
                let served = async move {
                    served.await;
                    drop(assigned);
                };
                proxy.tasks.spawn_on(served, worker);
            }
            Err(error) => {
                tracing::warn!(%error, port, "failed to accept ingress connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

fn set_options(stream: &TcpStream) -> nix::Result<()> {
    setsockopt(stream, sockopt::TcpNoDelay, &true)?;
    // Also closes connections whose client does not read the response.
    setsockopt(stream, sockopt::TcpUserTimeout, &UNREAD_MS_MAX)?;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &ALIVE_S)
}

/// Whether the client uses TLS. `None` if the port is not served or the client sends nothing.
async fn speaks_tls(proxy: &Proxy, stream: &TcpStream, port: u16) -> Option<bool> {
    let table = &proxy.routing().table;
    match (table.plain.contains_key(&port.into()), table.secure.contains_key(&port.into())) {
        (true, false) => Some(false),
        (false, true) => Some(true),
        (false, false) => None,
        (true, true) => {
            let mut first = [0];
            let peeked = timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await;
            matches!(peeked, Ok(Ok(1))).then_some(first[0] == TLS_HANDSHAKE)
        }
    }
}

async fn serve(
    proxy: Arc<Proxy>,
    stream: std::net::TcpStream,
    peer: IpAddr,
    port: u16,
    tls: TlsAcceptor,
    stop: CancellationToken,
    guest: Arc<ConnectionPermit>,
) {
    // Registers the socket with this worker's runtime.
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    // If the client has already disconnected, the next read notices.
    let _ = set_options(&stream);
    // Only DNAT on this node keeps the client's address. A connection that another node or the userspace proxy passed on
    // has a node's address, which source ranges often include.
    let source = crate::neighbours::is_redirected(&stream).then(|| peer.to_canonical());
    let Some(secure) = speaks_tls(&proxy, &stream, port).await else { return };
    let stream = if secure {
        match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(stream)) => Stream::new(Socket::Secure(Box::new(stream))),
            Ok(Err(error)) => return tracing::debug!(%error, %peer, "TLS handshake failed"),
            Err(_) => return,
        }
    } else {
        Stream::new(Socket::Plain(stream))
    };
    let mut client = Client::new(peer, port, secure);
    client.source = source;
    let client = Arc::new(client);
    let stream = if stream.is_http2() || !proxy.fast_path {
        stream
    } else {
        match direct::serve(&proxy, stream, &client, &guest, &stop).await {
            Some(stream) => stream,
            None => return,
        }
    };
    let requests = Arc::new(AtomicU64::new(0));
    let counted = requests.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        counted.fetch_add(1, Ordering::Relaxed);
        let (proxy, client, guest) = (proxy.clone(), client.clone(), guest.clone());
        async move { Ok::<_, Infallible>(proxy.answer(request, &client, &guest).await) }
    });
    let builder = builder();
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        () = falls_silent(&requests) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(error, %peer, "ingress connection failed");
    }
}

/// Resolves when no request has arrived for a while. hyper enforces this only for HTTP/1, and only after it has
/// detected the protocol.
async fn falls_silent(requests: &AtomicU64) {
    let mut before = 0;
    loop {
        tokio::time::sleep(HEAD_TIMEOUT).await;
        let now = requests.load(Ordering::Relaxed);
        if now == before {
            return;
        }
        before = now;
    }
}

fn builder() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX as u32)
        .initial_stream_window_size(256 * 1024)
        .initial_connection_window_size(1024 * 1024)
        .keep_alive_interval(Duration::from_secs(30))
        .keep_alive_timeout(Duration::from_secs(15));
    builder
}
