//! A client for URLs, which dials and reuses its own connections.
//!
//! Its errors name a URL's origin and never its path or query, which may have a signature.

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::header::{AUTHORIZATION, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Body;
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{CaptureConnection, capture_connection};
use hyper_util::rt::TokioTimer;
use isopod_connections::liveness::dispatch::DispatchLock;
use percent_encoding::percent_decode_str;
use tower::BoxError;
use url::Url;

use super::connector::{Connector, Dialer, Writes, address, is_socks};
use super::{HEAD_BYTES_MAX, HEADERS_MAX, Proxies, REDIRECTS_MAX, declare_empty_body, decoded};

/// How a [`Client`] connects.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Without it, `https://` fails. It must not offer HTTP/2.
    pub tls: Option<Arc<rustls::ClientConfig>>,
    /// The name in the server's certificate, if that is not the URL's host.
    pub server_name: Option<String>,
    /// Whether `http://` is refused, also after a redirect.
    pub https_only: bool,
    /// None by default.
    pub proxies: Proxies,
    /// Connects to servers that have no proxy, in place of TCP.
    pub dialer: Option<Arc<dyn Dialer>>,
    /// Sent unless a request has its own.
    pub user_agent: &'static str,
    /// Limit on dialing, with the proxy's and the TLS handshake.
    pub connect_timeout: Duration,
    /// Limit on each pause in a request's body, on the time from then to the response's head, and on each pause in the
    /// response's body. Zero means none.
    pub read_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            tls: None,
            server_name: None,
            https_only: false,
            proxies: Proxies::default(),
            dialer: None,
            user_agent: concat!("isopod/", env!("CARGO_PKG_VERSION")),
            connect_timeout: Duration::from_secs(15),
            read_timeout: Duration::ZERO,
        }
    }
}

/// At which step a request failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// It cannot be sent as it is, or is redirected without end.
    #[error("invalid request to")]
    Invalid,
    /// Nothing was sent.
    #[error("failed to connect to")]
    Connect,
    /// The server was silent for too long.
    #[error("timed out waiting for")]
    Timeout,
    /// The connection was closed, or the response's head is malformed.
    #[error("no valid response from")]
    Exchange,
    /// The body is incomplete, too large, or cannot be decompressed.
    #[error("failed to read the response from")]
    Body,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
#[error("{kind} {origin}: {cause}")]
pub struct Error {
    /// The step.
    pub kind: ErrorKind,
    origin: String,
    /// The messages of the underlying errors.
    pub cause: String,
}

impl Error {
    fn new(kind: ErrorKind, url: &Url, cause: impl Display) -> Self {
        Self { kind, origin: url.origin().ascii_serialization(), cause: cause.to_string() }
    }

    fn caused(kind: ErrorKind, url: &Url, error: &(dyn std::error::Error + 'static)) -> Self {
        let chain = std::iter::successors(Some(error), |&error| error.source());
        Self::new(kind, url, chain.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

/// A request whose body is in memory, so that it can be sent again.
#[derive(Debug, Clone)]
pub struct Request {
    /// The method.
    pub method: Method,
    /// A user and password in it are sent by basic authentication.
    pub url: Url,
    /// `Host` and `Content-Length` are added.
    pub headers: HeaderMap,
    /// Empty if there is none.
    pub body: Bytes,
}

impl Request {
    /// A request without headers or body.
    pub fn new(method: Method, url: Url) -> Self {
        Self { method, url, headers: HeaderMap::new(), body: Bytes::new() }
    }

    /// Adds a header.
    ///
    /// # Errors
    /// The value has a control character. The error does not quote it.
    pub fn header(mut self, name: HeaderName, value: &str) -> Result<Self, Error> {
        let invalid =
            |_| Error::new(ErrorKind::Invalid, &self.url, format!("invalid value of header {name}"));
        let value = HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?;
        self.headers.append(name, value);
        Ok(self)
    }
}

/// A response whose body is not read yet.
pub struct Response {
    /// The status.
    pub status: StatusCode,
    /// The headers.
    pub headers: HeaderMap,
    /// The URL that was requested.
    pub url: Url,
    body: BoxBody<Bytes, BoxError>,
    read_timeout: Duration,
}

impl Response {
    /// A response that came from `url`.
    pub fn new<B>(url: Url, response: http::Response<B>) -> Self
    where
        B: Body<Data = Bytes> + Send + Sync + 'static,
        B::Error: Into<BoxError>,
    {
        let (head, body) = response.into_parts();
        let body = BoxBody::new(body.map_err(|error| -> BoxError { error.into() }));
        Self { status: head.status, headers: head.headers, url, body, read_timeout: Duration::ZERO }
    }

    /// The next piece of the body, as it was sent; `None` at its end.
    ///
    /// # Errors
    /// The connection fails or is silent.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        while let Some(frame) = within(self.read_timeout, &self.url, self.body.frame()).await? {
            let frame = frame.map_err(|error| Error::caused(ErrorKind::Body, &self.url, &*error))?;
            if let Ok(data) = frame.into_data() {
                return Ok(Some(data));
            }
        }
        Ok(None)
    }

    /// The rest of the body, [decompressed](decoded) if need be.
    ///
    /// # Errors
    /// The connection fails, or the body has more than `bytes_max`.
    pub async fn bytes(&mut self, bytes_max: usize) -> Result<Bytes, Error> {
        let mut body = Vec::new();
        while let Some(chunk) = self.chunk().await? {
            if body.len() + chunk.len() > bytes_max {
                let cause = format!("the response is larger than {bytes_max} bytes");
                return Err(Error::new(ErrorKind::Body, &self.url, cause));
            }
            body.extend_from_slice(&chunk);
        }
        decoded(&self.headers, body.into(), bytes_max).map_err(|e| Error::new(ErrorKind::Body, &self.url, e))
    }
}

/// Clones share their connections. It reads no environment variable.
#[derive(Clone)]
pub struct Client {
    pool: legacy::Client<Connector, Full<Bytes>>,
    lock: DispatchLock,
    settings: Arc<Settings>,
}

impl Client {
    /// A client without connections.
    pub fn new(settings: Settings) -> Self {
        let settings = Arc::new(settings);
        let lock = DispatchLock::default();
        let pool = legacy::Builder::new(lock.clone())
            .pool_timer(TokioTimer::new())
            .http1_title_case_headers(true)
            .http1_max_headers(HEADERS_MAX)
            .http1_max_buf_size(HEAD_BYTES_MAX)
            .build(Connector(Arc::clone(&settings)));
        Self { pool, lock, settings }
    }

    /// Sends a request. The response may be a redirect or have an error status.
    ///
    /// # Errors
    /// There is no response.
    pub async fn send(&self, request: Request) -> Result<Response, Error> {
        let (url, read_timeout) = (request.url.clone(), self.settings.read_timeout);
        let mut request = self.prepare(request)?;
        let upload = (!request.body().is_end_stream()).then(|| capture_connection(&mut request));
        let sent = self.lock.sending(self.pool.request(request));
        let response = within_upload(read_timeout, &url, upload, sent).await?.map_err(|error| {
            let kind = if error.is_connect() { ErrorKind::Connect } else { ErrorKind::Exchange };
            // The pool's own message only repeats the kind.
            let mut failure = Error::caused(kind, &url, std::error::Error::source(&error).unwrap_or(&error));
            if let Some(proxy) = self.settings.proxies.of(&url) {
                failure.cause = format!("through the proxy {}: {}", address(&proxy), failure.cause);
            }
            failure
        })?;
        Ok(Response { read_timeout, ..Response::new(url, response) })
    }

    /// Sends a request, and [those that it is redirected to](Request::redirected).
    ///
    /// # Errors
    /// One has no response, or there are too many.
    pub async fn follow(&self, mut request: Request) -> Result<Response, Error> {
        for _ in 0..=REDIRECTS_MAX {
            let response = self.send(request.clone()).await?;
            match request.redirected(response.status, &response.headers) {
                Some(next) => request = next,
                None => return Ok(response),
            }
        }
        Err(Error::new(ErrorKind::Invalid, &request.url, "too many redirects"))
    }

    fn prepare(&self, request: Request) -> Result<http::Request<Full<Bytes>>, Error> {
        let Request { method, url, mut headers, body } = request;
        let is_plain = url.scheme() == "http";
        if url.scheme() != "https" && (!is_plain || self.settings.https_only) {
            let cause = format!("the URL scheme {:?} is not allowed", url.scheme());
            return Err(Error::new(ErrorKind::Invalid, &url, cause));
        }
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(self.settings.user_agent));
        if let Some(value) = basic_authorization(&url) {
            headers.entry(AUTHORIZATION).or_insert(value);
        }
        let proxy = self.settings.proxies.of(&url).filter(|proxy| is_plain && !is_socks(proxy));
        if let Some(value) = proxy.as_ref().and_then(basic_authorization) {
            headers.entry(PROXY_AUTHORIZATION).or_insert(value);
        }
        let target = &url[url::Position::BeforeHost..url::Position::AfterQuery];
        let uri = format!("{}://{target}", url.scheme()).parse::<http::Uri>();
        let mut request = http::Request::new(Full::new(body));
        *request.uri_mut() = uri.map_err(|error| Error::new(ErrorKind::Invalid, &url, error))?;
        *request.method_mut() = method;
        *request.headers_mut() = headers;
        declare_empty_body(&mut request);
        Ok(request)
    }
}

/// As [`within`], but the limit begins again while the request's connection accepts data.
async fn within_upload<F: Future>(
    limit: Duration,
    url: &Url,
    connection: Option<CaptureConnection>,
    work: F,
) -> Result<F::Output, Error> {
    /// How often the progress is looked at within the limit.
    const LOOKS: u32 = 8;
    let Some(connection) = connection.filter(|_| !limit.is_zero()) else {
        return within(limit, url, work).await;
    };
    let writes = || {
        let mut extras = http::Extensions::new();
        connection.connection_metadata().as_ref()?.get_extras(&mut extras);
        Some(extras.get::<Writes>()?.0.load(Ordering::Relaxed))
    };
    let (mut work, mut seen, mut idle_looks) = (std::pin::pin!(work), None, 0);
    while idle_looks < LOOKS {
        if let Ok(done) = tokio::time::timeout(limit / LOOKS, &mut work).await {
            return Ok(done);
        }
        let now = writes();
        (seen, idle_looks) = (now, if now == seen { idle_looks + 1 } else { 0 });
    }
    Err(silence(limit, url))
}

fn silence(limit: Duration, url: &Url) -> Error {
    Error::new(ErrorKind::Timeout, url, format!("no data for {limit:?}"))
}

async fn within<F: Future>(limit: Duration, url: &Url, work: F) -> Result<F::Output, Error> {
    if limit.is_zero() {
        return Ok(work.await);
    }
    let done = tokio::time::timeout(limit, work).await;
    done.map_err(|_| silence(limit, url))
}

/// The header value for the user and password of a URL, if it has any.
pub(super) fn basic_authorization(url: &Url) -> Option<HeaderValue> {
    if url.username().is_empty() && url.password().is_none() {
        return None;
    }
    let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
    let pair: Vec<u8> = percent_decode_str(&pair).collect();
    let mut value = HeaderValue::from_str(&format!("Basic {}", STANDARD.encode(pair))).ok()?;
    value.set_sensitive(true);
    Some(value)
}
