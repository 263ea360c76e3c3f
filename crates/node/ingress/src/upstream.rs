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

/// Time to reach a server. On the pod network that takes a millisecond; who has not answered the second attempt of the
/// kernel is gone.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a server that could not be reached is passed over.
const SHUNNED_MS: u64 = 5_000;
/// Connections kept to one server: what a busy one has open at a time.
const KEPT_MAX: usize = 256;
/// How long one is kept.
pub(crate) const KEPT_TIME_MAX: Duration = Duration::from_secs(60);
/// How fresh one has to be for a request that cannot be sent twice: common servers close theirs after five seconds, and may
/// do so while the request is on its way.
const FRESH: Duration = Duration::from_secs(4);

static START: LazyLock<Instant> = LazyLock::new(Instant::now);

fn now_ms() -> u64 {
    // Never 0, which stands for "not at all".
    u64::try_from(START.elapsed().as_millis()).unwrap_or(u64::MAX).saturating_add(1)
}

/// A request that got no answer.
pub(crate) struct Failure {
    /// The request, if nothing of it was sent.
    pub(crate) request: Option<Request<Upload>>,
    /// Whether it was sent on a connection that was there already.
    pub(crate) is_kept: bool,
}

impl Failure {
    fn unsent(request: Request<Upload>) -> Self {
        Self { request: Some(request), is_kept: false }
    }
}

/// A connection that nobody uses.
struct IdleConnection {
    stream: TcpStream,
    /// The thread that it belongs to: its events come there.
    worker: usize,
    used: Instant,
}

impl IdleConnection {
    /// The connection, as one of this thread; none if the server has closed it, or said what nobody asked for.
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

/// A server.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    /// The one that was used last is the last.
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

    /// A connection that was used within that time. Those of this thread come first; to take one of another costs two
    /// calls of the kernel, which is less than a new one.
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

    /// Keeps a connection for the next request.
    pub(crate) fn keep(&self, stream: TcpStream) {
        let mut kept = self.kept.lock();
        if kept.len() == KEPT_MAX {
            // Else those of a thread with nothing to do would keep out those of a busy one.
            kept.remove(0);
        }
        kept.push(IdleConnection { stream, worker: workers::number(), used: Instant::now() });
    }

    /// Sends a request; `again` says whether it could be sent twice.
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
                // It was closed meanwhile.
                Err(Some(back)) if is_kept => request = back,
                Err(request) => return Err(Failure { request, is_kept }),
            }
        }
    }

    /// The one connection that all requests by HTTP/2 share.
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
        // It ends with the last sender.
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

/// The servers of one port of a Service.
#[derive(Default)]
pub(crate) struct Balancer {
    members: ArcSwap<Members>,
    turn: AtomicUsize,
}

impl Balancer {
    /// One with these servers.
    pub(crate) fn of(servers: &[SocketAddr], http2: bool) -> Arc<Self> {
        let balancer = Self::default();
        balancer.set(Endpoints { addresses: servers.to_vec(), http2 });
        Arc::new(balancer)
    }

    /// Other servers from now on. What was begun with one that is gone may go on.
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

    /// The next server that was not tried yet.
    pub(crate) fn next(&self, tried: &[SocketAddr]) -> Option<Arc<Server>> {
        let members = self.members.load();
        let servers = &members.servers;
        let first = self.turn.fetch_add(1, Ordering::Relaxed) % servers.len().max(1);
        let (before, after) = servers.split_at(first.min(servers.len()));
        let mut order = after.iter().chain(before).filter(|server| !tried.contains(&server.address));
        order.clone().find(|server| !server.is_shunned()).or_else(|| order.next()).cloned()
    }

    /// Closes connections that were of no use for long.
    fn tidy(&self) {
        for server in &self.members.load().servers {
            server.kept.lock().retain(|kept| kept.used.elapsed() < KEPT_TIME_MAX);
        }
    }
}

/// Sends a request to a server.
pub(crate) async fn send(
    server: &Arc<Server>,
    request: Request<Upload>,
    http2: bool,
    again: bool,
) -> Result<Response<ResponseBody>, Failure> {
    if http2 { server.http2(request).await } else { server.http1(request, again).await }
}

/// What is known of a Service: itself and its slices.
pub(crate) type ServiceEndpoints = (Option<Arc<Service>>, Vec<Arc<EndpointSlice>>);

/// The balancers of one Service, one a port.
type Ports = Vec<(Backend, Arc<Balancer>)>;

/// The balancers of all Services that rules name.
#[derive(Default)]
pub(crate) struct Upstreams(Mutex<HashMap<ObjectKey, Ports>>);

impl Upstreams {
    /// Balancers for these, and no others from now on. Known ones keep their connections.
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

    /// Balancers for more.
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

    /// Looks at a Service again; nothing happens if no rule names it. `read` is called under the lock, so that of two who
    /// look at the same time the later one knows more.
    pub(crate) fn refresh(&self, key: &ObjectKey, read: impl FnOnce(&ObjectKey) -> ServiceEndpoints) {
        if let Some(balancers) = self.0.lock().get(key) {
            refresh(balancers, &read(key));
        }
    }

    pub(crate) fn tidy(&self) {
        self.0.lock().values().flatten().for_each(|(_, balancer)| balancer.tidy());
    }
}

/// Adds a balancer, the one from before if there was one.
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
