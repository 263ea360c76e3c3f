//! TCP listeners: accepts connections and hands each to what its port serves.
//!
//! | the port has | a connection is |
//! |---|---|
//! | a TCPRoute | forwarded as it is |
//! | HTTP and TLS | told apart by its first byte |
//! | TLS | passed through, or terminated and forwarded, if a stream takes its server name; else served as HTTPS |

use crate::client_hello::{self, HANDSHAKE_RECORD};
use crate::concurrency_limits::ConnectionPermit;
use crate::http_server;
use crate::peek::peek;
use crate::proxy::{Proxy, Routing};
use crate::stream::{Socket, Stream};
use crate::tls_server::TlsServer;
use crate::trusted_proxies::{Origin, TrustedProxies};
use isopod_connections::handover::{Registration, Stage};
use isopod_ingress_core::forwarding::Client;
use isopod_ingress_core::{Owner, Port, Split, TlsMode, TlsStream, Transport, Verdict};
use isopod_pki::tls::HandshakeLog;
use nix::sys::socket::{setsockopt, sockopt};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// Port 80 is served at 20080 where that is free, so that a restart changes nothing for kube-proxy.
const PORTS_FROM: u16 = 20_000;
/// Below the NodePort range.
const PORTS_TO: u16 = 29_999;
/// Timeout for all that precedes the payload: the PROXY protocol header and the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// `TCP_USER_TIMEOUT`: how long a client may leave data unread or keepalive probes unanswered.
const UNREAD_MS_MAX: u32 = 60_000;
/// The same for byte streams, whose clients may pause reading, as those of databases do.
const STREAM_UNREAD_MS_MAX: u32 = 600_000;
/// Idle time before TCP keepalive probes start.
const ALIVE_S: u32 = 60;

/// The local addresses to try for a port, in order; port 0 is any.
pub(crate) fn local_addresses(port: Port, at: IpAddr) -> Vec<SocketAddr> {
    let usual = PORTS_FROM.checked_add(port.number);
    let usual = usual.filter(|usual| port.owner == Owner::Shared && *usual <= PORTS_TO);
    usual.into_iter().chain([0]).map(|port| SocketAddr::new(at, port)).collect()
}

/// The name under which a socket outlives a restart, whichever local port it got.
pub(crate) fn socket_name(port: Port, transport: Transport, at: IpAddr) -> String {
    match port.owner {
        Owner::Shared => format!("{transport} {} on {at}", port.number),
        Owner::Gateway(gateway) => format!("{transport} {} of {gateway:x} on {at}", port.number),
    }
}

/// A TCP port, on all its addresses.
pub(crate) struct Listener {
    proxy: Arc<Proxy>,
    port: Port,
    trusted_proxies: TrustedProxies,
    pub(crate) tls: TlsServer,
    stop: CancellationToken,
}

/// How a connection is served after its handshake.
enum Service {
    /// As HTTP, until the token is cancelled.
    Http(Client, CancellationToken),
    /// As a byte stream to one of these backends.
    Forward(Arc<Split>, Arc<Routing>),
}

impl Listener {
    /// Serves the routes of `port` until `stop`, once it is [opened](Self::open).
    pub(crate) fn new(
        proxy: &Arc<Proxy>,
        port: Port,
        tls_options: &isopod_pki::TlsOptions,
        trusted_proxies: TrustedProxies,
        stop: &CancellationToken,
    ) -> Arc<Self> {
        let tls = TlsServer::new(proxy.clone(), port, tls_options, stop.clone());
        Arc::new(Self { proxy: proxy.clone(), port, trusted_proxies, tls, stop: stop.clone() })
    }

    /// Listens on the first free one of `addresses`, which have the same IP.
    pub(crate) fn open(self: &Arc<Self>, addresses: &[SocketAddr]) -> io::Result<(SocketAddr, Registration)> {
        self.proxy.workers()?;
        let name = socket_name(self.port, Transport::Tcp, addresses[0].ip());
        let (listener, kept) = isopod_connections::handover::tcp_named(
            isopod_connections::handover::Owner::Ingress,
            &name,
            addresses,
        )?;
        let address = listener.local_addr()?;
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(self.clone().accept(listener)));
        Ok((address, kept))
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        let (proxy, port) = (&self.proxy, self.port.number);
        loop {
            let (accepted, in_flight) = Stage::Ingress.take(|context| listener.poll_accept(context)).await;
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    isopod_connections::limits::pause_after_failed_accept("ingress", &error).await;
                    continue;
                }
            };
            if proxy.neighbours.as_ref().is_some_and(|neighbours| !neighbours.admit(&stream, peer.ip())) {
                tracing::debug!(%peer, port, "rejected a connection that bypassed the ingress Service");
                continue;
            }
            // Close connections over the limit at once; the client can retry.
            let Some(permit) = proxy.places.enter(peer.ip()) else { continue };
            let (Ok(stream), Ok(workers)) = (stream.into_std(), proxy.workers()) else { continue };
            let ((worker, assigned), this) = (workers.assign(), self.clone());
            let served = async move {
                if let Err(error) = this.serve(stream, peer.ip(), permit).await {
                    tracing::debug!(%error, %peer, port, "ingress connection failed");
                }
                drop((assigned, in_flight));
            };
            proxy.tasks.spawn_on(served, worker);
        }
    }

    async fn serve(
        &self,
        stream: std::net::TcpStream,
        peer: IpAddr,
        mut permit: Arc<ConnectionPermit>,
    ) -> io::Result<()> {
        // Registers the socket with this worker's runtime.
        let mut stream = TcpStream::from_std(stream)?;
        // If the client has already disconnected, the next read notices.
        let _ = set_options(&stream);
        let handshake = async {
            let origin = self.trusted_proxies.origin(&mut stream, peer).await?;
            if origin.address != peer {
                // Each client of a load balancer has a share of its own.
                permit =
                    self.proxy.places.enter(origin.address).ok_or_else(|| refused("too many connections"))?;
            }
            self.handshake(stream, origin).await
        };
        // Boxed, so that an established connection does not keep the memory of a TLS handshake.
        let (stream, service) = timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake)).await??;
        match service {
            Service::Http(client, stop) => {
                http_server::serve(&self.proxy, stream, client, permit, &stop).await
            }
            Service::Forward(split, routing) => {
                let forward = Box::pin(forward(stream, split, routing, permit));
                self.stop.run_until_cancelled(forward).await.unwrap_or(Ok(()))
            }
        }
    }

    async fn handshake(&self, stream: TcpStream, origin: Origin) -> io::Result<(Stream, Service)> {
        let routing = self.proxy.routing();
        let table = &routing.table;
        let forward = |stream: &TcpStream, split: &Arc<Split>| {
            let _ = setsockopt(stream, sockopt::TcpUserTimeout, &STREAM_UNREAD_MS_MAX);
            Service::Forward(split.clone(), routing.clone())
        };
        if let Some(split) = table.tcp.get(&self.port) {
            let service = forward(&stream, split);
            return Ok((Stream::new(Socket::Plain(stream)), service));
        }
        let secure = match (table.plain.contains_key(&self.port), table.secure.get(&self.port)) {
            (false, None) => return Err(refused("the port is not served")),
            (true, Some(_)) if !starts_with_tls(&stream).await? => None,
            (_, secure) => secure,
        };
        let Some(secure) = secure else {
            let service = Service::Http(self.client(origin, None), self.stop.clone());
            return Ok((Stream::new(Socket::Plain(stream)), service));
        };
        let peer = origin.address;
        let log = move |error: &io::Error| HANDSHAKES.failed(peer, error);
        if secure.has_streams() {
            let name = peek(&stream, client_hello::BYTES_MAX, client_hello::server_name).await?;
            if let Some(TlsStream { mode, split, access }) = secure.stream(&name) {
                if access
                    .as_ref()
                    .is_some_and(|access| !matches!(access.check(origin.source()), Verdict::Allowed))
                {
                    return Err(refused("the client's address is not allowed"));
                }
                let service = forward(&stream, split);
                let socket = match mode {
                    TlsMode::Passthrough => Socket::Plain(stream),
                    TlsMode::Terminate => {
                        Socket::Secure(Box::new(self.tls.streams.accept(stream).await.inspect_err(log)?))
                    }
                };
                return Ok((Stream::new(socket), service));
            }
            if !secure.serves(&name) {
                return Err(refused("no route matches the server name"));
            }
        }
        let https = self.tls.https();
        let acceptor =
            https.acceptor.as_ref().ok_or_else(|| refused("the CA for client certificates is unusable"))?;
        let stream = Box::new(acceptor.accept(stream).await.inspect_err(log)?);
        let client = self.client(origin, Some(stream.get_ref().1.server_name().unwrap_or_default()));
        Ok((Stream::new(Socket::Secure(stream)), Service::Http(client, https.stop.clone())))
    }

    /// `server_name` is `None` without TLS.
    fn client(&self, origin: Origin, server_name: Option<&str>) -> Client {
        let mut client = Client::new(origin.address, self.port, server_name.is_some());
        client.source = origin.source();
        client.server_name = server_name.unwrap_or_default().to_ascii_lowercase();
        client.trust(&self.trusted_proxies.ranges);
        client
    }
}

static HANDSHAKES: HandshakeLog = HandshakeLog::new("ingress");

fn refused(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionRefused, reason)
}

fn set_options(stream: &TcpStream) -> nix::Result<()> {
    setsockopt(stream, sockopt::TcpNoDelay, &true)?;
    // Also closes connections whose client does not read the response.
    setsockopt(stream, sockopt::TcpUserTimeout, &UNREAD_MS_MAX)?;
    setsockopt(stream, sockopt::KeepAlive, &true)?;
    setsockopt(stream, sockopt::TcpKeepIdle, &ALIVE_S)
}

async fn starts_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    stream.peek(&mut first).await?;
    Ok(first == [HANDSHAKE_RECORD])
}

/// Copies bytes between a client and one of the backends of `split`, until both have finished.
async fn forward(
    mut client: Stream,
    split: Arc<Split>,
    routing: Arc<Routing>,
    permit: Arc<ConnectionPermit>,
) -> io::Result<()> {
    // The backend's connection counts as a request.
    let request = permit.begin_plain(0).ok_or_else(|| refused("too many connections"))?;
    let balancer =
        split.pick(rand::random).and_then(|target| routing.balancers.get(target.backend?)).cloned();
    // A connection may last for days, and must not keep an old table in memory.
    drop(routing);
    let balancer = balancer.ok_or_else(|| refused("the route has no valid backend"))?;
    if !request.charge(&balancer.share) {
        return Err(refused("too many connections to the backend's namespace"));
    }
    let _active = balancer.count_connection();
    let mut backend = balancer.connect().await.ok_or_else(|| refused("no endpoint can be reached"))?;
    tokio::io::copy_bidirectional(&mut client, &mut backend).await.map(drop)
}
