//! Backend load balancing and connection pooling.
//!
//! Requests are distributed round-robin. An unreachable backend is skipped for a while, unless there is no other.

use crate::body::{ResponseBody, Upload};
use crate::connection::Connection;
use crate::workers;
use arc_swap::ArcSwap;
use hyper::client::conn::http2;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use isopod_client::ObjectKey;
use isopod_ingress_core::endpoints::{Endpoints, endpoints};
use isopod_ingress_core::{Backend, Pages};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::Poll;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// Connect timeout. Connecting takes a millisecond on the pod network; a backend that ignores the second SYN is down.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long an unreachable backend is skipped.
const SHUNNED_MS: u64 = 5_000;
/// Maximum idle connections per backend: about as many as a busy one has open.
const KEPT_MAX: usize = 256;
/// How long an idle connection stays in the pool.
pub(crate) const KEPT_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum idle time of a connection for a request that cannot be retried. Common servers close idle connections after
/// 5 s, possibly while the request is in flight.
const FRESH: Duration = Duration::from_secs(4);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn now_ms() -> u64 {
    // Never 0, which means unset.
    u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

/// A request that got no response.
pub(crate) struct Failure {
    /// The request, if nothing of it was sent.
    pub(crate) request: Option<Request<Upload>>,
    /// Whether it was sent on a reused connection.
    pub(crate) is_kept: bool,
}

impl Failure {
    fn unsent(request: Request<Upload>) -> Self {
        Self { request: Some(request), is_kept: false }
    }
}

/// A pooled connection.
struct IdleConnection {
    stream: TcpStream,
    /// The worker whose runtime the socket is registered with.
    worker: usize,
    used: Instant,
}

impl IdleConnection {
    /// Moves the connection to this thread's runtime. `None` if the backend has closed it or sent unexpected data.
    fn into_stream(self) -> Option<TcpStream> {
        let is_open =
            matches!(self.stream.try_read(&mut [0]), Err(error) if error.kind() == ErrorKind::WouldBlock);
        if !is_open {
            return None;
        }
        if self.worker == workers::number() {
            return Some(self.stream);
        }
        TcpStream::from_std(self.stream.into_std().ok()?).ok()
    }
}

/// A backend endpoint and its connection pool.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    /// Most recently used last.
    kept: Mutex<Vec<IdleConnection>>,
    http2: tokio::sync::Mutex<Option<http2::SendRequest<Upload>>>,
    shunned_until_ms: AtomicU64,
}

impl Server {
    fn new(address: SocketAddr) -> Arc<Self> {
        let (kept, http2) = (Mutex::default(), tokio::sync::Mutex::default());
        Arc::new(Self { address, kept, http2, shunned_until_ms: AtomicU64::new(0) })
    }

    fn is_shunned(&self) -> bool {
        match self.shunned_until_ms.load(Ordering::Relaxed) {
            0 => false,
            until => now_ms() < until,
        }
    }

    pub(crate) async fn connect(&self) -> Option<TcpStream> {
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(self.address)).await;
        match connected {
            Ok(Ok(stream)) => {
                let _ = stream.set_nodelay(true);
                Some(stream)
            }
            failed => {
                tracing::debug!(server = %self.address, ?failed, "failed to connect to backend");
                self.shunned_until_ms.store(now_ms() + SHUNNED_MS, Ordering::Relaxed);
                None
            }
        }
    }

    /// Takes a connection that was used within `fresh`, preferring this thread's. Taking another thread's costs two
    /// system calls, which is less than connecting.
    pub(crate) fn take(&self, fresh: Duration) -> Option<TcpStream> {
        loop {
            let kept = {
                let mut all = self.kept.lock();
                let (own, now) = (workers::number(), Instant::now());
                let is_fresh = |kept: &IdleConnection| now.duration_since(kept.used) < fresh;
                let own = all.iter().rposition(|kept| kept.worker == own).filter(|at| is_fresh(&all[*at]));
                let at = own.or_else(|| all.len().checked_sub(1)).filter(|at| is_fresh(&all[*at]))?;
                all.remove(at)
            };
            if let Some(stream) = kept.into_stream() {
                return Some(stream);
            }
        }
    }

    /// Returns a connection to the pool.
    pub(crate) fn keep(&self, stream: TcpStream) {
        let mut kept = self.kept.lock();
        if kept.len() == KEPT_MAX {
            // Evict the oldest, or an idle thread's connections would crowd out those of a busy one.
            kept.remove(0);
        }
        kept.push(IdleConnection { stream, worker: workers::number(), used: Instant::now() });
    }

    /// Sends a request; `again` says whether it may be retried.
    async fn http1(
        self: &Arc<Self>,
        mut request: Request<Upload>,
        again: bool,
    ) -> Result<Response<ResponseBody>, Failure> {
        let fresh = if again { KEPT_TIME_MAX } else { FRESH };
        loop {
            let (stream, is_kept) = match self.take(fresh) {
                Some(stream) => (stream, true),
                None => match self.connect().await {
                    Some(stream) => (stream, false),
                    None => return Err(Failure::unsent(request)),
                },
            };
            let Ok(mut connection) = Connection::open(stream).await else {
                return Err(Failure::unsent(request));
            };
            match connection.send(request).await {
                Ok(response) => {
                    let mut response =
                        response.map(|body| ResponseBody::http1(body, connection, self.clone()));
                    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                        poll_fn(|context| {
                            response.body_mut().settle(context);
                            Poll::Ready(())
                        })
                        .await;
                    }
                    return Ok(response);
                }
                // The backend closed the pooled connection.
                Err(Some(back)) if is_kept => request = back,
                Err(request) => return Err(Failure { request, is_kept }),
            }
        }
    }

    /// The connection that all HTTP/2 requests share.
    async fn shared(&self) -> Option<http2::SendRequest<Upload>> {
        let mut known = self.http2.lock().await;
        if let Some(sender) = known.as_ref().filter(|sender| !sender.is_closed()) {
            return Some(sender.clone());
        }
        let stream = self.connect().await?;
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(4 << 20)
            .keep_alive_interval(Duration::from_secs(30));
        let (sender, driver) = builder.handshake(TokioIo::new(stream)).await.ok()?;
        // The task ends when the last sender is dropped.
        tokio::spawn(driver);
        *known = Some(sender.clone());
        Some(sender)
    }

    async fn http2(&self, request: Request<Upload>) -> Result<Response<ResponseBody>, Failure> {
        let Some(mut sender) = self.shared().await else { return Err(Failure::unsent(request)) };
        if sender.ready().await.is_err() {
            return Err(Failure::unsent(request));
        }
        let answer = sender.try_send_request(request).await;
        answer
            .map(|response| response.map(ResponseBody::http2))
            .map_err(|mut error| Failure { request: error.take_message(), is_kept: false })
    }
}

#[derive(Default)]
struct Members {
    http2: bool,
    servers: Vec<Arc<Server>>,
}

/// The backends of one Service port.
#[derive(Default)]
pub(crate) struct Balancer {
    members: ArcSwap<Members>,
    turn: AtomicUsize,
}

impl Balancer {
    /// A balancer over these backends.
    pub(crate) fn of(servers: &[SocketAddr], http2: bool) -> Arc<Self> {
        let balancer = Self::default();
        balancer.set(Endpoints { addresses: servers.to_vec(), http2 });
        Arc::new(balancer)
    }

    /// Replaces the backends. In-flight requests to removed ones continue.
    fn set(&self, endpoints: Endpoints) {
        let old = self.members.load();
        let known = |address: &SocketAddr| {
            let at = old.servers.binary_search_by(|server| server.address.cmp(address)).ok()?;
            Some(old.servers[at].clone())
        };
        let mut servers: Vec<_> =
            endpoints.addresses.iter().map(|at| known(at).unwrap_or_else(|| Server::new(*at))).collect();
        servers.sort_by_key(|server| server.address);
        self.members.store(Arc::new(Members { http2: endpoints.http2, servers }));
    }

    pub(crate) fn is_http2(&self) -> bool {
        self.members.load().http2
    }

    /// The next backend that has not been tried.
    pub(crate) fn next(&self, tried: &[SocketAddr]) -> Option<Arc<Server>> {
        let members = self.members.load();
        let servers = &members.servers;
        let first = self.turn.fetch_add(1, Ordering::Relaxed) % servers.len().max(1);
        let (before, after) = servers.split_at(first.min(servers.len()));
        let mut order = after.iter().chain(before).filter(|server| !tried.contains(&server.address));
        order.clone().find(|server| !server.is_shunned()).or_else(|| order.next()).cloned()
    }

    /// Closes connections that have been idle for too long.
    fn tidy(&self) {
        for server in &self.members.load().servers {
            server.kept.lock().retain(|kept| kept.used.elapsed() < KEPT_TIME_MAX);
        }
    }
}

/// Sends a request to a backend.
pub(crate) async fn send(
    server: &Arc<Server>,
    request: Request<Upload>,
    http2: bool,
    again: bool,
) -> Result<Response<ResponseBody>, Failure> {
    if http2 { server.http2(request).await } else { server.http1(request, again).await }
}

/// A Service and its EndpointSlices.
pub(crate) type ServiceEndpoints = (Option<Arc<Service>>, Vec<Arc<EndpointSlice>>);

/// The balancers of one Service, one per port.
type Ports = Vec<(Backend, Arc<Balancer>)>;

/// The balancers of all Services that rules name.
#[derive(Default)]
pub(crate) struct Upstreams(Mutex<HashMap<ObjectKey, Ports>>);

impl Upstreams {
    /// Replaces the set of balancers. Existing ones keep their connections.
    pub(crate) fn set<'b>(
        &self,
        backends: impl Iterator<Item = &'b Backend>,
        read: impl Fn(&ObjectKey) -> ServiceEndpoints,
    ) -> Pages<Arc<Balancer>> {
        let mut known = self.0.lock();
        let before = std::mem::take(&mut *known);
        let balancers = backends.map(|backend| add(&mut known, Some(&before), backend)).collect();
        known.iter().for_each(|(key, balancers)| refresh(balancers, &read(key)));
        balancers
    }

    /// Adds balancers.
    pub(crate) fn extend<'b>(
        &self,
        backends: impl Iterator<Item = &'b Backend>,
        read: impl Fn(&ObjectKey) -> ServiceEndpoints,
    ) -> Vec<Arc<Balancer>> {
        let mut known = self.0.lock();
        let mut added = |backend: &Backend| {
            let balancer = add(&mut known, None, backend);
            let service = read(&ObjectKey::new(&backend.namespace, &backend.service));
            refresh(&[(backend.clone(), balancer.clone())], &service);
            balancer
        };
        backends.map(&mut added).collect()
    }

    /// Reloads the endpoints of a Service, if a rule references it. `read` is called under the lock, so that the last
    /// of two concurrent callers has the newest data.
    pub(crate) fn refresh(&self, key: &ObjectKey, read: impl FnOnce(&ObjectKey) -> ServiceEndpoints) {
        if let Some(balancers) = self.0.lock().get(key) {
            refresh(balancers, &read(key));
        }
    }

    pub(crate) fn tidy(&self) {
        self.0.lock().values().flatten().for_each(|(_, balancer)| balancer.tidy());
    }
}

/// Adds a balancer, reusing the existing one if there is one.
fn add(
    all: &mut HashMap<ObjectKey, Ports>,
    before: Option<&HashMap<ObjectKey, Ports>>,
    backend: &Backend,
) -> Arc<Balancer> {
    let key = ObjectKey::new(&backend.namespace, &backend.service);
    let same = before.and_then(|before| before.get(&key)?.iter().find(|(known, _)| known == backend));
    let balancer = same.map_or_else(Arc::default, |(_, balancer)| balancer.clone());
    all.entry(key).or_default().push((backend.clone(), balancer.clone()));
    balancer
}

fn refresh(balancers: &[(Backend, Arc<Balancer>)], (service, slices): &ServiceEndpoints) {
    for (backend, balancer) in balancers {
        let mut found =
            service.as_ref().map(|service| endpoints(service, slices, &backend.port)).unwrap_or_default();
        found.http2 |= backend.http2;
        balancer.set(found);
    }
}
