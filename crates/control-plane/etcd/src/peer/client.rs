//! Connecting to another member.

use futures::future::BoxFuture;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use hyper::body::Frame;
use hyper::client::conn::http1;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::{CONNECTION, HOST, UPGRADE};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use isopod_connections::dial;
use isopod_connections::liveness::dispatch::{self, GuardedSender};
use isopod_connections::liveness::{MonitoredStream, PING_INTERVAL, PING_TIMEOUT};
use isopod_etcd_core::WantedValue;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    ANNOUNCED_URL, Address, CLUSTER, FROM, GroupInfo, MEMBERS_PATH, MESSAGES_PATH, PROTOCOL,
    PROTOCOL_VERSION, TO, URLS, VALUE_PATH, VERSION,
};
use crate::config::MAX_RECORD_BYTES;
use crate::stream::Stream;

/// How long connecting and the handshake may take.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for fetching the member list.
const DISCOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The HTTP/2 receive window. Responses are small.
const WINDOW_BYTES: u32 = 1 << 20;
/// Largest list of members, in bytes.
const MEMBERS_MAX_BYTES: usize = 1 << 20;

/// A streaming body. An error aborts the request.
pub(super) type Body = BoxBody<Bytes, io::Error>;

/// Creates a body that is fed through a channel.
pub(super) fn channel_body(capacity: usize) -> (mpsc::Sender<io::Result<Bytes>>, Body) {
    let (sender, receiver) = mpsc::channel(capacity);
    let frames = tokio_stream::StreamExt::map(ReceiverStream::new(receiver), |piece: io::Result<Bytes>| {
        piece.map(Frame::data)
    });
    (sender, BodyExt::boxed(StreamBody::new(frames)))
}

fn empty() -> Body {
    Empty::new().map_err(|never: Infallible| match never {}).boxed()
}

/// The client TLS configuration for `https` peer URLs.
pub(super) type Tls = Option<Arc<rustls::ClientConfig>>;

/// Connects, with TLS if the URL requires it. `http` is the ALPN protocol.
async fn dial(
    url: &str,
    tls: Option<&Arc<rustls::ClientConfig>>,
    http: &[u8],
) -> io::Result<Box<dyn Stream>> {
    let address =
        Address::parse(url).ok_or_else(|| io::Error::other(format!("{url:?} is not a peer URL")))?;
    let stream = MonitoredStream::new(dial::tcp((address.host.as_str(), address.port)).await?);
    match (address.tls, tls) {
        (false, _) => Ok(Box::new(stream)),
        (true, None) => Err(io::Error::other(format!("{url} needs TLS, which is not configured"))),
        (true, Some(tls)) => {
            let name = dial::server_name(&address.host)?;
            Ok(Box::new(dial::tls(&dial::with_alpn(tls, Some(http)), name, stream).await?))
        }
    }
}

/// Opens an HTTP/2 connection.
pub(super) async fn connect(
    url: &str,
    tls: Option<&Arc<rustls::ClientConfig>>,
) -> io::Result<GuardedSender<SendRequest<Body>>> {
    let connect = async {
        let stream = dial(url, tls, b"h2").await?;
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        let (sender, connection) = dispatch::guard(sender, connection);
        tokio::spawn(connection);
        Ok(sender)
    };
    tokio::time::timeout(CONNECT_TIMEOUT, connect).await.map_err(|_| io::ErrorKind::TimedOut)?
}

/// Why a message stream could not be opened.
pub(super) enum Failure {
    Unreachable(io::Error),
    /// The peer rejected this member.
    Refused(StatusCode),
}

impl Failure {
    /// Whether the peer's host reports that nothing listens at the address.
    pub(super) fn is_connection_refused(&self) -> bool {
        matches!(self, Failure::Unreachable(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }
}

/// Opens a message stream: an HTTP request that identifies this member and its peer URLs, followed by an upgrade.
pub(super) async fn open(
    url: &str,
    tls: Option<&Arc<rustls::ClientConfig>>,
    cluster: u64,
    (from, own_urls, announced): (u64, &[String], Option<&String>),
    to: u64,
) -> Result<Box<dyn Stream>, Failure> {
    let open = async {
        let stream = dial(url, tls, b"http/1.1").await?;
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        let (mut sender, connection) = dispatch::guard(sender, connection.with_upgrades());
        tokio::spawn(connection);
        let mut request = request(MESSAGES_PATH, cluster, from, to, empty());
        for (name, value) in [(HOST, "peer"), (CONNECTION, "upgrade"), (UPGRADE, PROTOCOL)] {
            request.headers_mut().insert(name, hyper::header::HeaderValue::from_static(value));
        }
        if let Ok(urls) = hyper::header::HeaderValue::try_from(own_urls.join(",")) {
            request.headers_mut().insert(URLS, urls);
        }
        if let Some(Ok(url)) = announced.map(hyper::header::HeaderValue::try_from) {
            request.headers_mut().insert(ANNOUNCED_URL, url);
        }
        let response = sender.send_request(request).await.map_err(io::Error::other)?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Ok(Err(response.status()));
        }
        let stream = hyper::upgrade::on(response).await.map_err(io::Error::other)?;
        Ok(Ok(Box::new(TokioIo::new(stream)) as Box<dyn Stream>))
    };
    match tokio::time::timeout(CONNECT_TIMEOUT, open).await {
        Ok(Ok(opened)) => opened.map_err(Failure::Refused),
        Ok(Err(error)) => Err(Failure::Unreachable(error)),
        Err(_) => Err(Failure::Unreachable(io::ErrorKind::TimedOut.into())),
    }
}

/// Builds a request to a peer.
pub(super) fn request(path: &str, cluster: u64, from: u64, to: u64, body: Body) -> Request<Body> {
    Request::builder()
        .method(Method::POST)
        .uri(format!("http://peer{path}"))
        .header(VERSION, PROTOCOL_VERSION)
        .header(CLUSTER, format!("{cluster:x}"))
        .header(FROM, format!("{from:x}"))
        .header(TO, format!("{to:x}"))
        .body(body)
        .expect("fixed names and hexadecimal values are valid")
}

/// Queries `urls` in turn for the cluster's member list.
///
/// # Errors
/// The last error, if no peer responds.
pub fn discover(
    urls: &[String],
    tls: Option<Arc<rustls::ClientConfig>>,
) -> BoxFuture<'_, io::Result<GroupInfo>> {
    Box::pin(async move {
        let mut last = io::Error::other("no peer URLs to query");
        for url in urls {
            let response = tokio::time::timeout(DISCOVER_TIMEOUT, fetch_group_info(url, tls.as_ref())).await;
            match response.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                Ok(info) => return Ok(info),
                Err(error) => last = io::Error::new(error.kind(), format!("{url}: {error}")),
            }
        }
        Err(last)
    })
}

async fn fetch_group_info(url: &str, tls: Option<&Arc<rustls::ClientConfig>>) -> io::Result<GroupInfo> {
    let request = Request::builder()
        .uri(format!("http://peer{MEMBERS_PATH}"))
        .header(VERSION, PROTOCOL_VERSION)
        .body(empty())
        .expect("a constant");
    GroupInfo::decode(fetch(url, tls, request, MEMBERS_MAX_BYTES).await?).map_err(io::Error::other)
}

/// Asks for a value. The IDs are those of the cluster, this member and the peer.
pub(super) async fn fetch_value(
    url: &str,
    tls: Option<&Arc<rustls::ClientConfig>>,
    (cluster, from, to): (u64, u64, u64),
    wanted: &WantedValue,
) -> io::Result<Bytes> {
    let body = Full::new(wanted.encode_to_vec().into()).map_err(|never: Infallible| match never {}).boxed();
    fetch(url, tls, request(VALUE_PATH, cluster, from, to, body), MAX_RECORD_BYTES).await
}

async fn fetch(
    url: &str,
    tls: Option<&Arc<rustls::ClientConfig>>,
    request: Request<Body>,
    bytes_max: usize,
) -> io::Result<Bytes> {
    let mut sender = connect(url, tls).await?;
    let response = sender.send_request(request).await.map_err(io::Error::other)?;
    if response.status() != StatusCode::OK {
        return Err(io::Error::other(format!("unexpected status {}", response.status())));
    }
    let body = http_body_util::Limited::new(response.into_body(), bytes_max);
    Ok(body.collect().await.map_err(io::Error::other)?.to_bytes())
}
