//! A small plaintext HTTP server for local health and metrics endpoints, with one handler from path to response.

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::{Request, Response, body::Incoming, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// Maximum concurrent connections. Probes and scrapers need few; further clients wait.
const CONNECTIONS_MAX: usize = 64;

/// The timeout for a client's request headers, and the interval between bind attempts.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// An HTTP response.
pub type PlainResponse = Response<Full<Bytes>>;

/// Maps a request path to a response.
pub type Handler = Arc<dyn Fn(&str) -> PlainResponse + Send + Sync>;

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
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => return,
            accepted = async {
                let slot = slots.clone().acquire_owned().await;
                (listener.accept().await, slot)
            } => accepted,
        };
        let (Ok((stream, _)), Ok(slot)) = accepted else {
            // Most likely out of file descriptors: wait for some to be closed.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (handler, shutdown) = (handler.clone(), shutdown.clone());
        tokio::spawn(async move {
            let service = service_fn(move |request: Request<Incoming>| {
                let answer = handler(request.uri().path());
                async move { Ok::<_, std::convert::Infallible>(answer) }
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_TIMEOUT)
                .serve_connection(TokioIo::new(stream), service);
            tokio::select! {
                () = shutdown.cancelled() => {}
                // A client that disconnects is not an error.
                _ = connection => {}
            }
            drop(slot);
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
