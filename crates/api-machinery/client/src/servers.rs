//! A client that fails over between several API servers.
//!
//! Each process picks a server at random, which spreads nodes over all servers, and sticks to it: one set of
//! connections, and responses in that server's order. The server is health-checked periodically and immediately after a
//! failed request, and left at once if its node goes [`silent`]. On failover, all streams from it are ended, so that no watch waits on a dead machine.
//!
//! Credentials, trusted CAs and the server list can be replaced while requests are in flight.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{Request, Response, Uri};
use http_body::Frame;
use isopod_connections::silent;
use isopod_metrics::Target;
use kube::client::Body;
use parking_lot::RwLock;
use rand::seq::SliceRandom;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::connect::{ConnectError, unmeasured};
use crate::kubeconfig_tls::KubeconfigTls;
use crate::request_metrics::{Measurement, host};
use crate::{recovery, user_agent};

/// The interval between health checks of the current server.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout of a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Consecutive failed health checks that trigger a failover. One failure may be a load spike.
const FAILURES_MAX: u32 = 2;
/// The interval between health checks after a failure.
const HEALTH_RETRY: Duration = Duration::from_millis(500);
/// Needs no credentials, and returns `ok` only if the server is serving requests.
const HEALTH: &str = "/readyz";

struct Server {
    url: Uri,
    client: crate::Client,
    lost: CancellationToken,
}

struct State {
    config: kube::Config,
    urls: Vec<Uri>,
    current: Arc<Server>,
}

struct Inner {
    state: RwLock<State>,
    doubt: Notify,
    kubeconfig: OnceLock<KubeconfigTls>,
}

/// API servers of one cluster, and the credentials for them.
#[derive(Clone)]
pub struct Servers(Arc<Inner>);

/// `lost` belongs to the server, and outlives a change of credentials.
fn connect(config: &kube::Config, url: &Uri, lost: CancellationToken) -> Result<Arc<Server>, ConnectError> {
    let mut config = config.clone();
    config.cluster_url = url.clone();
    let client =
        unmeasured(&config).map_err(|source| ConnectError::Client { url: url.to_string(), source })?;
    Ok(Arc::new(Server { url: url.clone(), client, lost }))
}

impl Servers {
    /// Begins with the server that `config` names. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// When the credentials or CA certificates are invalid.
    pub fn new(mut config: kube::Config) -> Result<Self, ConnectError> {
        // Connect to the API server directly, ignoring proxy environment variables.
        config.proxy_url = None;
        let url = config.cluster_url.clone();
        let current = connect(&config, &url, CancellationToken::new())?;
        let state = State { config, urls: vec![url], current };
        Ok(Self(Arc::new(Inner {
            state: RwLock::new(state),
            doubt: Notify::new(),
            kubeconfig: OnceLock::new(),
        })))
    }

    /// Applies changes of a kubeconfig's CA and client certificate before each request. Only the first call counts.
    #[must_use]
    pub fn following(self, kubeconfig: Option<KubeconfigTls>) -> Self {
        if let Some(kubeconfig) = kubeconfig {
            self.0.kubeconfig.get_or_init(|| kubeconfig);
        }
        self
    }

    /// A client that sends each request to the server in use at that time.
    pub fn client(&self) -> crate::Client {
        let target = user_agent::target(&self.0.state.read().config);
        self.measured_client(target)
    }

    /// As [`Self::client`], for another component that shares the credentials and has metrics of its own.
    pub fn client_of(&self, target: Target) -> crate::Client {
        self.measured_client(Some(target))
    }

    fn measured_client(&self, target: Option<Target>) -> crate::Client {
        let servers = self.clone();
        let namespace = self.0.state.read().config.default_namespace.clone();
        let service = tower::service_fn(move |request| servers.clone().send(request, target));
        crate::Client::new(service, namespace)
    }

    pub(crate) async fn send(
        self,
        request: Request<Body>,
        target: Option<Target>,
    ) -> Result<Response<AbortableBody<Body>>, tower::BoxError> {
        if let Some(kubeconfig) = self.0.kubeconfig.get() {
            kubeconfig.apply(&self);
        }
        let server = self.0.state.read().current.clone();
        let measurement = Measurement::start(&request);
        let answer = tokio::select! {
            answer = server.client.send(request) => answer.map_err(tower::BoxError::from),
            () = server.lost.cancelled() => Err(ServerLost.into()),
        };
        if let Some(target) = target {
            measurement.finish(target, host(&server.url), answer.as_ref().ok().map(Response::status));
        }
        match answer {
            Ok(response) => Ok(response.map(|body| AbortableBody::new(body, server.lost.clone()))),
            Err(error) => {
                self.0.doubt.notify_one();
                Err(error)
            }
        }
    }

    fn change(&self, change: impl FnOnce(&mut kube::Config)) -> Result<(), ConnectError> {
        let mut state = self.0.state.write();
        let mut config = state.config.clone();
        change(&mut config);
        // Requests in flight finish with the old credentials, which are still valid.
        state.current = connect(&config, &state.current.url, state.current.lost.clone())?;
        state.config = config;
        Ok(())
    }

    /// Presents this client certificate from the next request on.
    ///
    /// # Errors
    /// When it is invalid; the old one then stays in use.
    pub fn set_certificate(&self, certificate_pem: &str, key_pem: &str) -> Result<(), ConnectError> {
        self.change(|config| {
            let auth = &mut config.auth_info;
            (auth.client_certificate, auth.client_key) = (None, None);
            auth.client_certificate_data = Some(STANDARD.encode(certificate_pem));
            auth.client_key_data = Some(STANDARD.encode(key_pem).into());
        })
    }

    /// Uses this CA bundle from the next request on.
    ///
    /// # Errors
    /// When it holds no readable certificate; the old ones then stay.
    pub fn set_authorities(&self, ca_pem: &str) -> Result<(), ConnectError> {
        let roots = crate::connect::ca_certificates(ca_pem)?;
        self.change(|config| config.root_cert = Some(roots))
    }

    /// Replaces the server list. An empty list is ignored, since it would leave no server to get a new list from.
    pub fn set_urls(&self, urls: Vec<Uri>) {
        if !urls.is_empty() {
            self.0.state.write().urls = urls;
        }
    }

    /// The known server URLs.
    pub fn urls(&self) -> Vec<Uri> {
        self.0.state.read().urls.clone()
    }

    /// The URL of the server in use.
    pub fn current_url(&self) -> Uri {
        self.0.state.read().current.url.clone()
    }

    /// Whether a server at one of these URLs passes a health check.
    pub async fn reaches_any(&self, urls: &[Uri]) -> bool {
        let config = self.0.state.read().config.clone();
        let servers = urls.iter().filter_map(|url| connect(&config, url, CancellationToken::new()).ok());
        let checks: FuturesUnordered<_> =
            servers.map(|server| async move { is_healthy(&server.client).await }).collect();
        checks.any(std::future::ready).await
    }

    /// Health-checks the current server and fails over as needed, until `shutdown`.
    pub async fn watch(&self, shutdown: CancellationToken) {
        let fail_over_from_silence = async {
            let mut silent = silent::changes();
            while silent.changed().await.is_ok() {
                if is_silent(&self.current_url()) {
                    self.fail_over().await;
                }
            }
        };
        shutdown
            .run_until_cancelled(async { tokio::join!(self.check_health(), fail_over_from_silence) })
            .await;
    }

    async fn check_health(&self) {
        let mut failures = 0;
        loop {
            let pause = if failures == 0 { HEALTH_INTERVAL } else { HEALTH_RETRY };
            tokio::select! {
                () = self.0.doubt.notified(), if failures == 0 => {}
                () = recovery::FAIL_OVER.notified() => {
                    if !self.fail_over().await {
                        // A new pool of connections. The configuration was valid before.
                        let _ = self.change(|_| {});
                    }
                }
                () = tokio::time::sleep(pause) => {}
            }
            let server = self.0.state.read().current.clone();
            if server.lost.run_until_cancelled(is_healthy(&server.client)).await != Some(false) {
                failures = 0;
                continue;
            }
            failures += 1;
            if failures >= FAILURES_MAX && self.fail_over().await {
                failures = 0;
            }
        }
    }

    /// Fails over to another healthy server, if there is one.
    pub async fn fail_over(&self) -> bool {
        let (config, mut urls, old) = {
            let state = self.0.state.read();
            (state.config.clone(), state.urls.clone(), state.current.clone())
        };
        urls.retain(|url| *url != old.url);
        urls.shuffle(&mut rand::rng());
        urls.sort_by_key(is_silent);
        for url in urls {
            let lost = CancellationToken::new();
            let Ok(server) = connect(&config, &url, lost.clone()) else { continue };
            if !is_healthy(&server.client).await {
                continue;
            }
            let mut state = self.0.state.write();
            if state.current.url != old.url {
                return true;
            }
            // Connect again, since the credentials may have been replaced meanwhile.
            let Ok(server) = connect(&state.config, &url, lost) else { continue };
            state.current = server;
            drop(state);
            tracing::warn!(from = %old.url, to = %url, "API server is not responding, failing over to another");
            old.lost.cancel();
            return true;
        }
        false
    }
}

fn is_silent(url: &Uri) -> bool {
    let ip = url.host().and_then(|host| host.trim_matches(['[', ']']).parse().ok());
    ip.is_some_and(|ip| silent::current().contains(ip))
}

async fn is_healthy(client: &crate::Client) -> bool {
    let Ok(request) = Request::get(HEALTH).body(Body::empty()) else { return false };
    let answer = tokio::time::timeout(HEALTH_TIMEOUT, client.send(request)).await;
    matches!(answer, Ok(Ok(response)) if response.status().is_success())
}

/// The client failed over while a response was pending.
#[derive(Debug, thiserror::Error)]
#[error("lost the connection to the API server")]
pub(crate) struct ServerLost;

/// A body that fails when its server is lost.
pub(crate) struct AbortableBody<B> {
    body: B,
    lost: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<B> AbortableBody<B> {
    pub(crate) fn new(body: B, lost: CancellationToken) -> Self {
        Self { body, lost: Box::pin(lost.cancelled_owned()) }
    }
}

impl<B> http_body::Body for AbortableBody<B>
where
    B: http_body::Body<Data = Bytes, Error: Into<tower::BoxError>> + Unpin,
{
    type Data = Bytes;
    type Error = tower::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, tower::BoxError>>> {
        if self.lost.as_mut().poll(context).is_ready() {
            return Poll::Ready(Some(Err(ServerLost.into())));
        }
        Pin::new(&mut self.body).poll_frame(context).map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Serves `/readyz` as configured, an endless body at `/watch`, and its own name at other paths.
    async fn serve(mut stream: TcpStream, name: &'static str, well: Arc<AtomicBool>) -> std::io::Result<()> {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await?);
        }
        let text = |status: &str, body: &str| {
            format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        };
        let well = well.load(Ordering::SeqCst);
        if head.starts_with(b"GET /watch") {
            stream.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nx\r\n").await?;
            std::future::pending::<()>().await;
        } else if !well {
            stream.write_all(text("500 Internal Server Error", "").as_bytes()).await?;
        } else {
            stream.write_all(text("200 OK", name).as_bytes()).await?;
        }
        stream.shutdown().await
    }

    async fn server(name: &'static str) -> (Uri, Arc<AtomicBool>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let well = Arc::new(AtomicBool::new(true));
        let health = well.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, name, health.clone()));
            }
        });
        (url.parse().expect("a URL"), well)
    }

    async fn send_get(client: &crate::Client, path: &str) -> Response<Body> {
        let request = Request::get(path).body(Body::empty()).expect("a request");
        client.send(request).await.expect("an answer")
    }

    #[tokio::test]
    async fn client_fails_over_from_a_lost_server_and_ends_its_streams() {
        let ((first, well), (second, _)) = (server("first").await, server("second").await);
        let mut config = kube::Config::new(first.clone());
        config.default_retry = false;
        let servers = Servers::new(config).expect("servers");
        servers.set_urls(vec![first, second]);
        let client = servers.client();
        let name = async || send_get(&client, "/").await.into_body().collect_bytes().await.expect("a name");
        assert_eq!(name().await, "first");
        let mut watch = send_get(&client, "/watch").await.into_body();
        assert!(watch.frame().await.expect("a frame").is_ok());
        let shutdown = CancellationToken::new();
        let watching = tokio::spawn({
            let (servers, shutdown) = (servers.clone(), shutdown.clone());
            async move { servers.watch(shutdown).await }
        });
        well.store(false, Ordering::SeqCst);
        // Simulate a failed request.
        servers.0.doubt.notify_one();
        assert!(watch.frame().await.expect("an end").is_err(), "the stream of the lost server fails");
        assert_eq!(name().await, "second");
        shutdown.cancel();
        watching.await.expect("the watch ends");
    }
}
