//! The server for incoming peer connections.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue, UPGRADE};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use isopod_connections::limits::{Activity, ConnectionLimit, GuardedBody};
use isopod_connections::liveness::{PING_INTERVAL, PING_TIMEOUT};
use isopod_etcd_core::WantedValue;
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::client::Body;
use super::frame::{FrameError, Frames, PROBE};
use super::{
    ANNOUNCED_URL, Address, CLUSTER, FROM, GroupInfo, MEMBERS_PATH, MESSAGES_PATH, PROTOCOL,
    PROTOCOL_VERSION, SNAPSHOT_PATH, TO, URLS, VALUE_PATH, VERSION,
};
use crate::engine::Engine;
use crate::error::OpenError;
use crate::member::{Input, PeerMessage, SnapshotReceiver};
use crate::metrics;
use crate::stream::{acceptor, handshake};

/// Limit on peer connections: a few for each member of a large cluster, even if all share one address.
const CONNECTIONS_MAX: usize = 256;
/// The HTTP/2 receive window, in bytes.
const WINDOW_BYTES: u32 = 4 << 20;
/// The idle timeout of a message stream. A live peer sends a probe every few seconds.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The timeout for reading request headers.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Snapshot chunks buffered for the disk; each is one HTTP/2 frame.
const SNAPSHOT_QUEUE: usize = 16;
/// Limit on concurrent incoming snapshots: one from an old leader and one from a new one.
const SNAPSHOTS_MAX: usize = 2;
/// The maximum size of request headers, in bytes.
const HEADERS_MAX: u32 = 16 << 10;

/// Why a peer's message stream or snapshot is rejected.
#[derive(Debug, thiserror::Error)]
enum ReceiveError {
    #[error("the peer has been removed from the cluster")]
    Removed,
    #[error("sender or recipient ID mismatch")]
    IdMismatch,
    #[error("truncated snapshot")]
    TruncatedSnapshot,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Write(#[from] std::io::Error),
    #[error(transparent)]
    InvalidSnapshot(#[from] OpenError),
}

/// Serves incoming peer connections.
#[derive(Clone)]
pub(super) struct Server {
    engine: Arc<Engine>,
    tls: Option<tokio_rustls::TlsAcceptor>,
    shutdown: CancellationToken,
    limit: ConnectionLimit,
    snapshots: Arc<Semaphore>,
}

impl Server {
    pub(super) fn new(
        engine: Arc<Engine>,
        tls: Option<Arc<rustls::ServerConfig>>,
        shutdown: CancellationToken,
    ) -> Server {
        let tls = tls.map(|config| acceptor(&config));
        Server {
            engine,
            tls,
            shutdown,
            limit: ConnectionLimit::new("etcd peer", CONNECTIONS_MAX),
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
        }
    }

    pub(super) async fn accept(self, listener: TcpListener) {
        loop {
            let accepted = self.shutdown.run_until_cancelled(self.limit.accept(&listener)).await;
            let Some((stream, _, permit)) = accepted else { return };
            let server = self.clone();
            tokio::spawn(async move {
                let (shutdown, closing) = (server.shutdown.clone(), CancellationToken::new());
                let activity = Activity::new(Some(permit), closing.clone());
                tokio::select! {
                    () = server.connection(stream, activity.clone(), closing) => {}
                    () = activity.supervise() => {}
                    () = shutdown.cancelled() => {}
                }
            });
        }
    }

    async fn connection(self, stream: TcpStream, activity: Activity, closing: CancellationToken) {
        let _ = stream.set_nodelay(true);
        let Some((stream, common_name)) = handshake(stream, self.tls.clone()).await else { return };
        if common_name.is_some() {
            activity.authenticated();
        }
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let (server, active, activity) =
                (self.clone(), activity.begin(request.version()), activity.clone());
            async move {
                let response = server.answer(request, activity).await;
                Ok::<_, Infallible>(response.map(|body| GuardedBody::new(body, active)))
            }
        });
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(8)
            .max_header_list_size(HEADERS_MAX)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT);
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            () = closing.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "peer connection closed with an error");
        }
    }

    /// Handles a request. `activity` holds the connection's permit, which an upgraded stream keeps.
    async fn answer(self, request: Request<Incoming>, activity: Activity) -> Response<Body> {
        if header(&request, VERSION) != Some(PROTOCOL_VERSION) {
            return respond(StatusCode::BAD_REQUEST, "peer protocol version mismatch");
        }
        if request.uri().path() == MEMBERS_PATH {
            let info = GroupInfo { cluster_id: self.engine.cluster_id(), members: self.engine.members() };
            return respond(StatusCode::OK, info.encode_to_vec());
        }
        let from = match self.check(&request) {
            Ok(from) => from,
            Err((status, reason)) => {
                tracing::warn!(reason, path = request.uri().path(), "rejected peer request");
                return respond(status, reason);
            }
        };
        // Without client certificates, the IDs are all that tells a peer from a stranger.
        activity.authenticated();
        match request.uri().path() {
            MESSAGES_PATH => self.messages(from, request, activity),
            SNAPSHOT_PATH => self.snapshot(from, request.into_body()).await,
            VALUE_PATH => match self.value(request.into_body()).await {
                Some(value) => respond(StatusCode::OK, value),
                None => respond(StatusCode::NOT_FOUND, "no such value"),
            },
            _ => respond(StatusCode::NOT_FOUND, "not found"),
        }
    }

    async fn value(&self, body: Incoming) -> Option<Bytes> {
        let body = Limited::new(body, self.engine.config().max_request_bytes).collect();
        let wanted =
            WantedValue::decode(tokio::time::timeout(HEAD_TIMEOUT, body).await.ok()?.ok()?.to_bytes())
                .ok()?;
        let record = self.engine.shared().state.read().version(&wanted)?;
        record.value().ok().filter(|value| wanted.is(value))
    }

    /// Checks the cluster and recipient IDs, and returns the sender's ID.
    fn check(&self, request: &Request<Incoming>) -> Result<u64, (StatusCode, &'static str)> {
        let number = |name| header(request, name).and_then(|text| u64::from_str_radix(text, 16).ok());
        if number(CLUSTER) != Some(self.engine.cluster_id()) {
            return Err((StatusCode::PRECONDITION_FAILED, "cluster ID mismatch"));
        }
        if number(TO) != Some(self.engine.member_id()) {
            return Err((StatusCode::PRECONDITION_FAILED, "member ID mismatch"));
        }
        let from = number(FROM).filter(|id| *id != 0 && *id != self.engine.member_id());
        let from = from.ok_or((StatusCode::BAD_REQUEST, "missing sender ID"))?;
        if self.engine.shared().membership.read().is_removed(from) {
            return Err((StatusCode::GONE, "the sender has been removed from the cluster"));
        }
        Ok(from)
    }

    /// A peer's metrics. Non-members share one label, so that callers cannot create arbitrary series.
    fn metrics(&self, from: u64) -> metrics::Peer {
        let known = self.engine.shared().membership.read().get(from).is_some();
        metrics::Peer::new(self.engine.member_id(), if known { from } else { 0 })
    }

    /// Upgrades the connection, and then receives messages on it.
    fn messages(self, from: u64, request: Request<Incoming>, activity: Activity) -> Response<Body> {
        if request.headers().get(UPGRADE).is_none_or(|protocol| protocol != PROTOCOL) {
            return respond(StatusCode::UPGRADE_REQUIRED, "Raft messages require a connection upgrade");
        }
        let unheard_of = self.engine.shared().membership.read().get(from).is_none();
        if unheard_of
            && let (Some(urls), Some(transport)) =
                (header(&request, URLS), self.engine.live().transport.get())
        {
            transport.meet(from, urls.split(',').map(str::to_owned).collect());
        }
        if self.engine.config().announce_peer_url
            && let Some(url) = header(&request, ANNOUNCED_URL).filter(|url| Address::parse(url).is_some())
            && let Some(transport) = self.engine.live().transport.get()
        {
            transport.set_announced_url(from, url);
        }
        tokio::spawn(async move {
            let _activity = activity;
            let shutdown = self.shutdown.clone();
            let listen = async {
                match hyper::upgrade::on(request).await {
                    Ok(stream) => self.listen(from, TokioIo::new(stream)).await,
                    Err(error) => tracing::debug!(%error, "peer connection closed with an error"),
                }
            };
            tokio::select! {
                () = listen => {}
                () = shutdown.cancelled() => {}
            }
        });
        let mut response = respond(StatusCode::SWITCHING_PROTOCOLS, "");
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("upgrade"));
        response.headers_mut().insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
        response
    }

    async fn listen(&self, from: u64, mut stream: TokioIo<hyper::upgrade::Upgraded>) {
        let metrics = self.metrics(from);
        let mut frames = Frames::default();
        loop {
            match tokio::time::timeout(SILENCE_MAX, stream.read_buf(frames.room())).await {
                Ok(Ok(bytes)) if bytes > 0 => metrics.received(bytes),
                _ => return,
            }
            if let Err(reason) = self.take(from, &mut frames) {
                metrics.not_received();
                tracing::warn!(peer = format!("{from:x}"), %reason, "closing peer stream");
                return;
            }
            for _ in 0..frames.take_probes() {
                if stream.write_all(&PROBE).await.is_err() {
                    return;
                }
            }
        }
    }

    fn take(&self, from: u64, frames: &mut Frames) -> Result<(), ReceiveError> {
        // The peer may not know, since nothing is sent to it once its removal commits. It finds out on reconnecting.
        if self.engine.shared().membership.read().is_removed(from) {
            return Err(ReceiveError::Removed);
        }
        while let Some((message, bytes)) = frames.next()? {
            if message.from() != from || message.to() != self.engine.member_id() {
                return Err(ReceiveError::IdMismatch);
            }
            // The message is dropped if the queue is full, which Raft tolerates.
            self.engine.live().queue.push_input(Input::Message(message), bytes);
        }
        Ok(())
    }

    async fn snapshot(self, from: u64, mut body: Incoming) -> Response<Body> {
        let Ok(_slot) = self.snapshots.clone().try_acquire_owned() else {
            return respond(StatusCode::SERVICE_UNAVAILABLE, "too many snapshots in flight");
        };
        let (message, rest) = match announcement(&mut body).await {
            Ok((message, rest)) if message.from() == from && message.to() == self.engine.member_id() => {
                (message, rest)
            }
            Ok(_) => return respond(StatusCode::BAD_REQUEST, "sender ID mismatch"),
            Err(reason) => return respond(StatusCode::BAD_REQUEST, reason.to_string()),
        };
        let metrics = self.metrics(from);
        let (pieces, receiver) = mpsc::channel(SNAPSHOT_QUEUE);
        let writer = tokio::task::spawn_blocking({
            let sink = self.engine.snapshot_receiver();
            move || receive(sink, receiver, message)
        });
        let mut next = Some(rest);
        let mut whole = true;
        while let Some(piece) = next {
            metrics.received(piece.len());
            if pieces.send(piece).await.is_err() {
                break;
            }
            next = match body.frame().await {
                None => None,
                Some(Ok(frame)) => Some(frame.into_data().unwrap_or_default()),
                Some(Err(_)) => {
                    whole = false;
                    None
                }
            };
        }
        drop(pieces);
        let written = writer.await;
        let well = whole && matches!(written, Ok(Ok(_)));
        metrics.snapshot_received(well);
        if !well {
            metrics.not_received();
        }
        match written {
            Ok(Ok(input)) if whole => {
                self.engine.live().queue.push_input(input, 0);
                respond(StatusCode::OK, "")
            }
            Ok(Err(reason)) => {
                tracing::warn!(peer = format!("{from:x}"), %reason, "rejected snapshot from peer");
                respond(StatusCode::BAD_REQUEST, reason.to_string())
            }
            _ => respond(StatusCode::BAD_REQUEST, "truncated snapshot"),
        }
    }
}

/// Reads the message that precedes a snapshot. Also returns the content that was read with it.
async fn announcement(body: &mut Incoming) -> Result<(PeerMessage, Bytes), ReceiveError> {
    let mut frames = Frames::default();
    loop {
        if let Some((message, _)) = frames.next()? {
            return Ok((message, frames.rest()));
        }
        match body.frame().await {
            Some(Ok(frame)) => frames.push(&frame.into_data().unwrap_or_default()),
            _ => return Err(ReceiveError::TruncatedSnapshot),
        }
    }
}

/// Writes a snapshot to disk. Runs on a blocking thread.
fn receive(
    mut sink: SnapshotReceiver,
    mut pieces: mpsc::Receiver<Bytes>,
    message: PeerMessage,
) -> Result<Input, ReceiveError> {
    while let Some(piece) = pieces.blocking_recv() {
        sink.push(&piece)?;
    }
    let snapshot = sink.finish(message)?;
    Ok(Input::Snapshot(Box::new(snapshot)))
}

fn header<'a>(request: &'a Request<Incoming>, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

fn respond(status: StatusCode, body: impl Into<Bytes>) -> Response<Body> {
    let body = Full::new(body.into()).map_err(|never: Infallible| match never {}).boxed();
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[tokio::test]
    async fn oldest_silent_connection_is_closed_at_the_peer_connection_limit() {
        let dir = tempfile::tempdir().unwrap();
        let engine = crate::open(crate::Config::new(dir.path().join("data"))).unwrap();
        let mut server = Server::new(engine.clone(), None, CancellationToken::new());
        server.limit = ConnectionLimit::new("test", 8);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(server.accept(listener));
        // The clock stands still while a blocking task runs, so no timeout closes a connection.
        tokio::time::pause();
        let clients = move || {
            let mut silent: Vec<_> = (0..5).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
            silent[0].set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            assert_eq!(silent[0].read(&mut [0]).unwrap(), 0);
        };
        tokio::task::spawn_blocking(clients).await.unwrap();
        tokio::time::resume();
        engine.stop().await;
    }
}
