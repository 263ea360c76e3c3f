//! The UDP and TCP listeners.

use crate::clients::Clients;
use crate::config::Config;
use crate::datagrams::{Batch, Socket};
use crate::encode::encode;
use crate::error::Error;
use crate::metrics::{Exchange, TCP, UDP};
use crate::resolve::fast::FastPath;
use crate::resolve::{Resolver, Step};
use isopod_connections::handover::{InFlight, Owner, Registration, Stage};
use isopod_connections::limits::ConnectionLimit;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// TCP connections per listening address. A client with half of them loses its oldest for each new one.
const CONNECTIONS_MAX: usize = 1024;

/// How long a TCP client may be silent, or leave an answer unread.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Largest TCP response, limited by its length prefix.
const STREAM_BYTES_MAX: usize = u16::MAX as usize;

/// Pause after a socket error that may last, such as a lack of descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(50);

/// Attempts to bind an address that a newly created bridge does not have yet, and the pause between them.
const BIND_TRIES: u32 = 50;
const BIND_PAUSE: Duration = Duration::from_millis(100);

/// Bound sockets.
pub(crate) struct Sockets(Vec<Pair>);

/// The sockets of one address.
struct Pair {
    udp: Arc<Socket>,
    tcp: TcpListener,
    kept: [Registration; 2],
}

/// Binds UDP and TCP on every address, all on one port.
pub(crate) async fn bind(config: &Config) -> Result<Sockets, Error> {
    match bind_port(&config.listen, config.port).await {
        Err(Error::Listen(at, error)) if error.kind() == std::io::ErrorKind::AddrInUse => {
            let Some(port) = config.fallback_port else { return Err(Error::Listen(at, error)) };
            tracing::warn!(address = %at, port, "DNS port is already in use, using another port");
            bind_port(&config.listen, port).await
        }
        other => other,
    }
}

async fn bind_port(ips: &[IpAddr], port: u16) -> Result<Sockets, Error> {
    let mut sockets = Vec::new();
    for ip in ips {
        let mut tries = 0;
        let pair = loop {
            match bind_pair(SocketAddr::new(*ip, port)) {
                Err(e) if e.kind() == std::io::ErrorKind::AddrNotAvailable && tries < BIND_TRIES => {
                    tries += 1
                }
                // The kernel chose a port that is free for TCP, but not for UDP.
                Err(e) if e.kind() == std::io::ErrorKind::AddrInUse && port == 0 && tries < BIND_TRIES => {
                    tries += 1
                }
                other => break other.map_err(|error| Error::Listen(SocketAddr::new(*ip, port), error))?,
            }
            tokio::time::sleep(BIND_PAUSE).await;
        };
        sockets.push(pair);
    }
    Ok(Sockets(sockets))
}

fn bind_pair(at: SocketAddr) -> std::io::Result<Pair> {
    let (tcp, kept_tcp) = isopod_connections::handover::tcp(Owner::Dns, at)?;
    // With port 0 both get the same.
    let (udp, kept_udp) = isopod_connections::handover::udp(Owner::Dns, tcp.local_addr()?)?;
    Ok(Pair { udp: Arc::new(Socket::new(udp)?), tcp, kept: [kept_tcp, kept_udp] })
}

impl Sockets {
    /// The bound addresses.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().filter_map(|pair| pair.udp.address().ok()).collect()
    }

    /// Serves until `shutdown`.
    pub(crate) async fn serve(
        self,
        resolver: Arc<Resolver>,
        clients: Option<Arc<Clients>>,
        shutdown: CancellationToken,
    ) {
        let (mut tasks, mut registrations) = (JoinSet::new(), Vec::new());
        for Pair { udp, tcp, kept } in self.0 {
            registrations.push(kept);
            tasks.spawn(serve_udp(udp, resolver.clone(), clients.clone()));
            tasks.spawn(serve_tcp(tcp, resolver.clone(), clients.clone()));
        }
        shutdown.cancelled().await;
        tasks.shutdown().await;
    }
}

/// Disallowed clients get no response at all, since their source address may be spoofed.
fn is_client_allowed(clients: Option<&Clients>, client: SocketAddr) -> bool {
    clients.is_none_or(|clients| clients.allow(client.ip()))
}

async fn serve_udp(socket: Arc<Socket>, resolver: Arc<Resolver>, clients: Option<Arc<Clients>>) {
    let (mut batch, mut fast) = (Batch::new(), FastPath::new(resolver.clone()));
    loop {
        let (received, in_flight) = Stage::Dns.take(|context| batch.poll_receive(&socket, context)).await;
        let count = match received {
            Ok(count) => count,
            // An ICMP error for an earlier response is reported here, once.
            Err(error) => {
                tracing::debug!(error = %error, "failed to receive DNS query");
                tokio::time::sleep(ERROR_PAUSE).await;
                continue;
            }
        };
        for (client, request, response) in batch.requests() {
            if !is_client_allowed(clients.as_deref(), client) {
                continue;
            }
            let exchange = UDP.received(client, request.len());
            match fast.answer(request, response) {
                Some((kind, code)) => exchange.record(kind, code, Some(response)),
                None => response
                    .extend(resolve_udp(&socket, &resolver, client, request, exchange).unwrap_or_default()),
            }
        }
        batch.respond(&socket);
        drop(in_flight);
        // Each query counts, so that a flood keeps the worker from its other tasks no longer than without batches.
        for _ in 1..count {
            tokio::task::coop::consume_budget().await;
        }
    }
}

/// The general path. Returns the response, unless there is none or a task sends it later.
fn resolve_udp(
    socket: &Arc<Socket>,
    resolver: &Arc<Resolver>,
    client: SocketAddr,
    request: &[u8],
    exchange: Exchange,
) -> Option<Vec<u8>> {
    let (step, limit) = resolver.begin(request);
    let finish = move |answer| exchange.finish(answer, |answer| encode(&answer, limit));
    match step {
        Step::Ignore => None,
        Step::Done(answer) => finish(answer),
        // The number of tasks is bounded by the forwarder, which refuses past its limit without waiting.
        Step::Forward(pending) => {
            let (socket, resolver, in_flight) = (socket.clone(), resolver.clone(), Stage::Dns.begin());
            tokio::spawn(async move {
                if let Some(bytes) = finish(resolver.finish(pending, client.ip(), false).await) {
                    // After a lost response, the client asks again, and gets the answer from the cache.
                    let _ = socket.send_to(&bytes, client);
                }
                drop(in_flight);
            });
            None
        }
    }
}

async fn serve_tcp(listener: TcpListener, resolver: Arc<Resolver>, clients: Option<Arc<Clients>>) {
    let limit = ConnectionLimit::new("DNS", CONNECTIONS_MAX);
    loop {
        let (accepted, in_flight) = Stage::Dns.take(|context| listener.poll_accept(context)).await;
        match accepted {
            Ok((_, client)) if !is_client_allowed(clients.as_deref(), client) => {}
            Ok((stream, client)) => {
                let Some(permit) = limit.admit(client.ip()) else { continue };
                let resolver = resolver.clone();
                tokio::spawn(async move {
                    tokio::select! {
                        // On any error, the connection is simply closed.
                        _ = serve_connection(stream, client, &resolver, in_flight) => {}
                        () = permit.evicted() => {}
                    }
                });
            }
            Err(error) => {
                tracing::debug!(error = %error, "failed to accept DNS connection");
                tokio::time::sleep(ERROR_PAUSE).await;
            }
        }
    }
}

/// A restart waits for the first query and for those that have begun, but not for an idle connection.
pub(crate) async fn serve_connection(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    client: SocketAddr,
    resolver: &Resolver,
    first: InFlight,
) -> std::io::Result<()> {
    let mut first = Some(first);
    loop {
        let length = timeout(IDLE_TIMEOUT, stream.read_u16()).await??;
        let _in_flight = first.take().unwrap_or_else(|| Stage::Dns.begin());
        let mut request = vec![0; usize::from(length)];
        timeout(IDLE_TIMEOUT, stream.read_exact(&mut request)).await??;
        let exchange = TCP.received(client, request.len());
        let answer = match resolver.begin(&request).0 {
            Step::Ignore => return Ok(()),
            Step::Done(answer) => answer,
            Step::Forward(pending) => resolver.finish(pending, client.ip(), true).await,
        };
        let Some(bytes) = exchange.finish(answer, |answer| encode(&answer, STREAM_BYTES_MAX)) else {
            return Ok(());
        };
        let length = u16::try_from(bytes.len()).map_err(std::io::Error::other)?;
        let framed = [&length.to_be_bytes()[..], &bytes].concat();
        timeout(IDLE_TIMEOUT, stream.write_all(&framed)).await??;
    }
}
