//! A small plaintext HTTP server for local health and metrics endpoints, with one handler from path to response.

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::{Request, Response, Uri, body::Incoming, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use isopod_connections::limits::ConnectionLimit;
use isopod_http_connection::Tolerant;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

/// Maximum concurrent connections. Probes and scrapers need few.
const CONNECTIONS_MAX: usize = 256;

/// The timeout for a client's request headers, and the interval between bind attempts.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// An HTTP response.
pub type PlainResponse = Response<Full<Bytes>>;

/// Maps a request's path and query to a response.
pub type Handler = Arc<dyn Fn(&Uri) -> PlainResponse + Send + Sync>;

/// Called with the error when the address cannot be bound.
pub type OnBindError = Box<dyn FnOnce(io::Error) + Send>;

/// Serves until `shutdown`. If the address is in use, binding is retried so that the component keeps working, and
/// `taken` is called for the first failure.
pub fn serve(
    at: SocketAddr,
    handler: Handler,
    taken: OnBindError,
    shutdown: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(run(at, handler, taken, shutdown))
}

async fn run(at: SocketAddr, handler: Handler, taken: OnBindError, shutdown: CancellationToken) {
    let mut taken = Some(taken);
    let listener = loop {
        match TcpListener::bind(at).await {
            Ok(listener) => break listener,
            Err(error) => {
                if let Some(taken) = taken.take() {
                    tracing::warn!(address = %at, error = %error, "failed to listen, retrying");
                    taken(error);
                }
            }
        }
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = tokio::time::sleep(HEAD_TIMEOUT) => {}
        }
    };
    accept(listener, handler, shutdown).await;
}

async fn accept(listener: TcpListener, handler: Handler, shutdown: CancellationToken) {
    let limit = ConnectionLimit::new("health", CONNECTIONS_MAX);
    while let Some((stream, _, permit)) = shutdown.run_until_cancelled(limit.accept(&listener)).await {
        let (handler, shutdown) = (handler.clone(), shutdown.clone());
        tokio::spawn(async move {
            let service = service_fn(move |request: Request<Incoming>| {
                let answer = handler(request.uri());
                async move { Ok::<_, std::convert::Infallible>(answer) }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_TIMEOUT)
                .serve_connection(TokioIo::new(Tolerant::http1_server(stream)), service);
            tokio::select! {
                () = shutdown.cancelled() => {}
                () = permit.evicted() => {}
                // A client that disconnects is not an error.
                _ = connection => {}
            }
        });
    }
}

/// Builds a response from a status, content type and body.
pub fn answer(status: u16, content_type: &str, body: impl Into<Bytes>) -> PlainResponse {
    Response::builder()
        .status(status)
        .header("Content-Type", content_type)
        .header("X-Content-Type-Options", "nosniff")
        .body(Full::new(body.into()))
        .expect("a valid response")
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    /// Keeps one connection more than an address's share of `total` open, each after a request to `/healthz`.
    pub(crate) async fn assert_oldest_is_evicted(address: SocketAddr, total: usize) {
        // The clock stands still while a blocking task runs, so no timeout closes a connection.
        tokio::time::pause();
        let clients = move || {
            let probe = |_| {
                let mut stream = std::net::TcpStream::connect(address).unwrap();
                stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: x\r\n\r\n").unwrap();
                let mut status = [0; 12];
                stream.read_exact(&mut status).unwrap();
                assert_eq!(&status, b"HTTP/1.1 200");
                stream
            };
            let mut held: Vec<_> = (0..=total / 2).map(probe).collect();
            held[0].read_to_end(&mut Vec::new()).expect("the oldest connection is closed");
        };
        tokio::task::spawn_blocking(clients).await.unwrap();
    }

    #[tokio::test]
    async fn oldest_idle_connection_is_evicted_for_a_probe() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let handler: Handler = Arc::new(|_: &Uri| answer(200, "text/plain", "ok"));
        tokio::spawn(accept(listener, handler, CancellationToken::new()));
        assert_oldest_is_evicted(address, CONNECTIONS_MAX).await;
    }
}
