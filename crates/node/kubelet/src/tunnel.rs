//! A reverse tunnel for an API server that cannot connect to this kubelet.
//!
//! The node opens the connection, and the API server says whether it needs the tunnel. If so, the roles reverse: the
//! API server becomes the HTTP/2 client, and its CONNECT streams reach only the kubelet's port on this machine.

use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use isopod_backoff::Exponential;
use isopod_connections::liveness::{PING_INTERVAL, PING_TIMEOUT};
use kube::client::Body;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

const PATH: &str = "/node-tunnel";
const PROTOCOL: &str = "isopod-node-tunnel";
/// The header in which the API server reports the address that it sees for this node.
const SEEN_FROM: &str = "isopod-seen-from";
/// How often to check again whether a tunnel is needed, because networks change.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Concurrent connections through a tunnel. hyper's default of 200 is less than the streams that one user may hold.
const STREAMS_MAX: u32 = 4096;
/// Initial and maximum retry delay.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// How an API server reaches this kubelet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reached {
    /// At its address.
    Directly,
    /// Only through a tunnel.
    ByTunnel {
        /// This node's address as the API server sees it.
        seen_from: Option<IpAddr>,
    },
}

/// Why there is no tunnel.
#[derive(Debug, thiserror::Error)]
enum Error {
    /// The request to the API server failed.
    #[error("failed to request a tunnel from the API server")]
    Request(#[source] kube::Error),
    /// The API server does not accept tunnels, or not yet.
    #[error("the API server refused the tunnel with status {0}")]
    Refused(StatusCode),
    /// The connection ended.
    #[error("the tunnel connection failed")]
    Ended(#[source] hyper::Error),
}

/// Maintains a tunnel to one API server while that server needs one, until `stop`. `client` builds a client for the
/// server with the current credentials, or returns `None` while there are none. `kubelet` is the local address of
/// the kubelet. `tell` receives the API server's decision.
pub fn keep(
    client: impl Fn() -> Option<isopod_client::Client> + Send + Sync + 'static,
    kubelet: SocketAddr,
    tell: impl Fn(Reached) + Send + Sync + 'static,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let report = |reached: Reached| {
            if !stop.is_cancelled() {
                tell(reached);
            }
        };
        let mut failures = 0_u32;
        loop {
            let tried = async {
                // If the kubelet is not listening yet, the API server would consider it unreachable.
                let listens = TcpStream::connect(kubelet).await.is_ok();
                match client().filter(|_| listens) {
                    Some(client) => open(&client, kubelet, &report).await,
                    None => Ok(RETRY_MIN),
                }
            };
            // Execs send their last status through the tunnel.
            let stopped = async {
                stop.cancelled().await;
                tokio::time::sleep(isopod_streaming::STOP_GRACE).await;
            };
            let tried = tokio::select! {
                () = stopped => return,
                tried = tried => tried,
            };
            let pause = match tried {
                Ok(pause) => {
                    failures = 0;
                    pause
                }
                Err(error) => {
                    tracing::debug!(
                        error = &error as &dyn std::error::Error,
                        "failed to open tunnel to API server"
                    );
                    failures = failures.saturating_add(1);
                    Exponential::new(RETRY_MIN, RETRY_MAX).delay(failures)
                }
            };
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(pause) => {}
            }
        }
    })
}

/// Serves one tunnel until it ends, if the API server needs one. Returns the delay before the next request.
async fn open(
    client: &isopod_client::Client,
    kubelet: SocketAddr,
    tell: &(impl Fn(Reached) + Sync),
) -> Result<Duration, Error> {
    let request = Request::post(PATH).header(header::CONNECTION, "Upgrade").header(header::UPGRADE, PROTOCOL);
    let request = request.body(Body::empty()).expect("literal headers");
    let answer = client.send(request).await.map_err(Error::Request)?;
    match answer.status() {
        StatusCode::SWITCHING_PROTOCOLS => {
            let seen = answer.headers().get(SEEN_FROM).and_then(|value| value.to_str().ok());
            tell(Reached::ByTunnel { seen_from: seen.and_then(|ip| ip.parse().ok()) });
        }
        StatusCode::NO_CONTENT => {
            tell(Reached::Directly);
            return Ok(RECHECK_INTERVAL);
        }
        other => return Err(Error::Refused(other)),
    }
    let connection = hyper::upgrade::on(answer).await.map_err(Error::Ended)?;
    tracing::info!("API server cannot reach this kubelet directly, using a tunnel");
    let dial_kubelet = move || async move { isopod_connections::dial::tcp(kubelet).await.ok() };
    serve(connection, dial_kubelet).await.map_err(Error::Ended)?;
    Ok(RETRY_MIN)
}

/// Serves the API server's streams on a tunnel. `dial` returns a future that connects to the kubelet.
pub(crate) async fn serve<S, F>(
    connection: impl hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
    dial: impl Fn() -> F + Send + 'static,
) -> hyper::Result<()>
where
    S: AsyncRead + AsyncWrite + Send + 'static,
    F: Future<Output = Option<S>> + Send + 'static,
{
    let mut builder = http2::Builder::new(TokioExecutor::new());
    builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_TIMEOUT);
    builder.max_concurrent_streams(STREAMS_MAX);
    let service = service_fn(move |request: Request<Incoming>| {
        let kubelet = dial();
        async move { Ok::<_, Infallible>(connect(request, kubelet).await) }
    });
    builder.serve_connection(connection, service).await
}

async fn connect<S: AsyncRead + AsyncWrite + Send + 'static>(
    request: Request<Incoming>,
    kubelet: impl Future<Output = Option<S>>,
) -> Response<Empty<Bytes>> {
    let answer = |status| {
        let mut answer = Response::new(Empty::new());
        *answer.status_mut() = status;
        answer
    };
    if request.method() != Method::CONNECT {
        return answer(StatusCode::METHOD_NOT_ALLOWED);
    }
    let Some(stream) = kubelet.await else { return answer(StatusCode::BAD_GATEWAY) };
    tokio::spawn(async move {
        if let Ok(asker) = hyper::upgrade::on(request).await {
            isopod_streaming::pipe(TokioIo::new(asker), stream).await;
        }
    });
    answer(StatusCode::OK)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// The test is the API server.
    #[tokio::test]
    async fn tunnel_connects_only_to_the_kubelet() {
        let kubelet = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let kubelet_at = kubelet.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = kubelet.accept().await {
                let _ = stream.write_all(b"kubelet").await;
            }
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let client = kube::Client::try_from(kube::Config::new(url)).unwrap();
        let stop = CancellationToken::new();
        let (sender, mut reports) = tokio::sync::mpsc::channel(1);
        let tell = move |reached| sender.try_send(reached).unwrap();
        let kept = tokio::spawn(keep(move || Some(client.clone().into()), kubelet_at, tell, stop.clone()));

        let (mut node, _) = listener.accept().await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(node.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"POST /node-tunnel HTTP/1.1\r\n"));
        let answer = "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: isopod-node-tunnel\r\n\
             isopod-seen-from: 203.0.113.7\r\n\r\n";
        node.write_all(answer.as_bytes()).await.unwrap();
        let seen_from = "203.0.113.7".parse().ok();
        assert_eq!(reports.recv().await, Some(Reached::ByTunnel { seen_from }));
        let builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
        let (mut asker, driver) = builder.handshake(TokioIo::new(node)).await.unwrap();
        tokio::spawn(driver);

        let get = Request::get("http://elsewhere/healthz").body(Empty::<Bytes>::new()).unwrap();
        assert_eq!(asker.send_request(get).await.unwrap().status(), StatusCode::METHOD_NOT_ALLOWED);
        let other = Request::connect("elsewhere:22").body(Empty::new()).unwrap();
        let answer = asker.send_request(other).await.unwrap();
        let mut stream = TokioIo::new(hyper::upgrade::on(answer).await.unwrap());
        let mut greeting = [0; 7];
        stream.read_exact(&mut greeting).await.unwrap();
        assert_eq!(&greeting, b"kubelet");

        stop.cancel();
        kept.await.unwrap();
    }
}
