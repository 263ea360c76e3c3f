//! Dials the server of a URL, directly or through an HTTP, HTTPS or SOCKS5 proxy, for the pool of a
//! [`Client`](super::Client).

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::SocksV5;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::rt::TokioIo;
use isopod_connections::dial;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tower::{BoxError, Service, ServiceExt};
use url::Url;

use super::head::{self, StatusLine};
use super::pooled::basic_authorization;
use super::{RepairedStream, Settings};

/// The idle time before the first TCP keepalive probe, and between probes. Three unanswered ones end the connection.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// How long sent data may stay unacknowledged.
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(30);
/// Limit on a proxy's response to CONNECT.
const TUNNEL_HEAD_BYTES_MAX: usize = 64 << 10;
const SOCKS_PORT: u16 = 1080;

/// A connection, encrypted or not.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A way to servers other than TCP and the usual proxies.
pub trait Dialer: std::fmt::Debug + Send + Sync {
    /// Connects to `host:port`.
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, Result<Box<dyn Stream>, BoxError>>;
}

#[derive(Clone)]
pub(super) struct Connector(pub(super) Arc<Settings>);

impl Service<Uri> for Connector {
    type Response = Dialed;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Dialed, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, origin: Uri) -> Self::Future {
        let settings = Arc::clone(&self.0);
        Box::pin(async move {
            let dialed = tokio::time::timeout(settings.connect_timeout, dial(&settings, origin)).await;
            dialed.map_err(|_| BoxError::from("connection timed out"))?
        })
    }
}

pub(super) fn is_socks(proxy: &Url) -> bool {
    matches!(proxy.scheme(), "socks5" | "socks5h")
}

async fn dial(settings: &Settings, origin: Uri) -> Result<Dialed, BoxError> {
    let url = Url::parse(&origin.to_string())?;
    let (target, mut is_proxy) = (address(&url), false);
    let stream: Box<dyn Stream> = match settings.proxies.of(&url) {
        None => match &settings.dialer {
            Some(dialer) => dialer.dial(&target).await?,
            None => Box::new(tcp().oneshot(uri(&target)?).await?.into_inner()),
        },
        Some(proxy) if is_socks(&proxy) => {
            let mut socks = SocksV5::new(uri(&address(&proxy))?, tcp());
            if !proxy.username().is_empty() {
                let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
                socks = socks.with_auth(decoded(proxy.username()), decoded(proxy.password().unwrap_or("")));
            }
            Box::new(socks.oneshot(uri(&target)?).await?.into_inner())
        }
        Some(proxy) if matches!(proxy.scheme(), "http" | "https") => {
            let plain = Box::new(tcp().oneshot(uri(&address(&proxy))?).await?.into_inner());
            let mut stream = secure(settings, plain, &proxy, None).await?;
            is_proxy = url.scheme() == "http";
            if !is_proxy {
                tunnel(&mut stream, &target, &proxy).await?;
            }
            stream
        }
        Some(proxy) => return Err(format!("unsupported proxy scheme {:?}", proxy.scheme()).into()),
    };
    let stream = secure(settings, stream, &url, settings.server_name.as_deref()).await?;
    Ok(Dialed {
        io: TokioIo::new(RepairedStream::for_whole_requests(stream)),
        is_proxy,
        writes: Writes::default(),
    })
}

/// `host:port`.
pub(super) fn address(url: &Url) -> String {
    format!("{}:{}", url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(SOCKS_PORT))
}

fn uri(address: &str) -> Result<Uri, http::uri::InvalidUri> {
    format!("http://{address}").parse()
}

fn tcp() -> HttpConnector {
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    tcp.set_keepalive_retries(Some(3));
    tcp.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX));
    tcp
}

/// Starts TLS if the URL asks for it. The certificate must be for `name`, or else for the URL's host.
async fn secure(
    settings: &Settings,
    stream: Box<dyn Stream>,
    url: &Url,
    name: Option<&str>,
) -> Result<Box<dyn Stream>, BoxError> {
    if url.scheme() != "https" {
        return Ok(stream);
    }
    let Some(tls) = &settings.tls else { return Err("this client does not use HTTPS".into()) };
    let name = name.or(url.host_str()).unwrap_or_default().trim_matches(['[', ']']);
    Ok(Box::new(dial::tls(tls, name.to_owned().try_into()?, stream).await?))
}

/// Asks a proxy for a tunnel. The response is read byte by byte, since what follows it is not the proxy's.
async fn tunnel(stream: &mut Box<dyn Stream>, target: &str, proxy: &Url) -> Result<(), BoxError> {
    let mut request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n");
    if let Some(value) = basic_authorization(proxy) {
        request.push_str(&format!("Proxy-Authorization: {}\r\n", value.to_str()?));
    }
    request.push_str("\r\n");
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut response = Vec::new();
    while head::length(&response, response.len().saturating_sub(1)).is_none() {
        if response.len() == TUNNEL_HEAD_BYTES_MAX {
            return Err("the proxy's response is too large".into());
        }
        response.push(stream.read_u8().await?);
    }
    match StatusLine::parse(&response).map(|status| status.code) {
        Some([b'2', ..]) => Ok(()),
        Some(code) => Err(format!("the proxy answered {}", String::from_utf8_lossy(code)).into()),
        None => Err("the proxy's response is not HTTP".into()),
    }
}

/// A connection as hyper's pool needs it.
pub(super) struct Dialed {
    io: TokioIo<RepairedStream<Box<dyn Stream>>>,
    /// Whether requests go to a proxy, which needs their whole URL.
    is_proxy: bool,
    writes: Writes,
}

/// Counts the writes that a connection has accepted, which shows the progress of an upload.
#[derive(Clone, Default)]
pub(super) struct Writes(pub(super) Arc<AtomicUsize>);

impl Writes {
    fn count(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        self.0.fetch_add(usize::from(written.is_ready()), Ordering::Relaxed);
        written
    }
}

impl Connection for Dialed {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxy).extra(self.writes.clone())
    }
}

impl Read for Dialed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Read::poll_read(Pin::new(&mut self.io), context, buffer)
    }
}

impl Write for Dialed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Write::poll_write(Pin::new(&mut self.io), context, data);
        self.writes.count(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Write::poll_write_vectored(Pin::new(&mut self.io), context, data);
        self.writes.count(written)
    }

    fn is_write_vectored(&self) -> bool {
        Write::is_write_vectored(&self.io)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Write::poll_flush(Pin::new(&mut self.io), context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Write::poll_shutdown(Pin::new(&mut self.io), context)
    }
}
