//! Serves the HTTP requests of one connection: on the [fast path](crate::direct) as long as possible, then with hyper.

use crate::concurrency_limits::ConnectionPermit;
use crate::direct;
use crate::proxy::Proxy;
use crate::stream::Stream;
use http::header::CONNECTION;
use http::{HeaderValue, StatusCode, Version};
use hyper::Request;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use isopod_http_connection::{Dialect, Tolerant, restore_target};
use isopod_ingress_core::forwarding::Client;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Timeout for a request head and between requests. A connection without a new request for that long is closed once its
/// in-flight requests finish. It is ingress-nginx's, and outlasts the minute for which load balancers keep a connection.
pub(crate) const HEAD_TIMEOUT: Duration = Duration::from_secs(75);
/// Largest request head. SSO cookies and tokens take up to 32 KiB.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of header fields in an HTTP/1 request.
const FIELDS_MAX: usize = 1000;
/// Maximum concurrent streams per HTTP/2 connection.
const STREAMS_MAX: u32 = 250;

/// How long a restart leaves a connection open for one more request, whose response then announces the end. Closing it
/// at once would fail the request that a busy client has just sent.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(2);

/// Serves a connection until it ends. After `stop`, only the requests in flight are finished.
pub(crate) async fn serve(
    proxy: &Arc<Proxy>,
    stream: Stream,
    client: Client,
    guest: Arc<ConnectionPermit>,
    stop: &CancellationToken,
) -> io::Result<()> {
    let stop = stop.child_token();
    let close_for_restart = async {
        isopod_connections::handover::draining().await;
        // Boxed, or every connection would keep the memory of the timer.
        Box::pin(tokio::time::sleep(LAST_REQUEST_WAIT)).await;
        stop.cancel();
        std::future::pending().await
    };
    tokio::select! {
        biased;
        ended = serve_requests(proxy, stream, client, guest, &stop) => ended,
        never = close_for_restart => never,
    }
}

/// `stop` is this connection's own.
async fn serve_requests(
    proxy: &Arc<Proxy>,
    stream: Stream,
    client: Client,
    guest: Arc<ConnectionPermit>,
    stop: &CancellationToken,
) -> io::Result<()> {
    let client = Arc::new(client);
    let stream = if stream.is_http2() || !proxy.fast_path {
        stream
    } else {
        match direct::serve(proxy, stream, &client, &guest, stop).await {
            Some(stream) => stream,
            None => return Ok(()),
        }
    };
    let requests = Arc::new(AtomicU64::new(0));
    let (counted, proxy, close) = (requests.clone(), proxy.clone(), stop.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        restore_target(&mut request);
        counted.fetch_add(1, Ordering::Relaxed);
        let (proxy, client, guest, close) = (proxy.clone(), client.clone(), guest.clone(), close.clone());
        async move {
            let version = request.version();
            let mut response = proxy.answer(request, &client, &guest).await;
            if isopod_connections::handover::is_draining()
                && response.status() != StatusCode::SWITCHING_PROTOCOLS
            {
                // hyper writes the head before it learns of the shutdown.
                if version < Version::HTTP_2 {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                close.cancel();
            }
            Ok::<_, Infallible>(response)
        }
    });
    let (builder, stream) = (builder(), Tolerant::server(stream, Dialect::Nginx, HEAD_BYTES_MAX));
    let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        () = wait_until_idle(&requests) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    ended.map_err(io::Error::other)
}

/// Resolves when no request has arrived for a while. hyper enforces this only for HTTP/1, and only after it has
/// detected the protocol.
async fn wait_until_idle(requests: &AtomicU64) {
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
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(FIELDS_MAX)
        .preserve_header_case(true)
        .title_case_headers(true);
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
