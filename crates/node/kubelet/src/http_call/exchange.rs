//! One HTTP request and its response.

use bytes::Bytes;
use http::header::{ACCEPT, CONNECTION, HOST, HeaderName, LOCATION, REFERER, USER_AGENT};
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_api::view::core::HTTPHeader;
use isopod_http_connection::client::Stream;
use tokio::time::{Instant, timeout_at};
use url::Url;

use super::{Failure, HttpResponse, connect, tls};

/// How much of a body is read; upstream reads 10 KiB of a probe's.
const BODY_MAX: usize = 10 << 10;
/// Headers that the client sets itself, as Go's does.
const CLIENT_SET_HEADERS: [&str; 5] =
    ["connection", "content-length", "host", "trailer", "transfer-encoding"];

/// One HTTP request of a probe or hook.
pub(super) struct HttpRequest<'a> {
    pub(super) url: Url,
    /// The path and query to send. The URL has them normalized.
    pub(super) target: String,
    /// Value of the `Host` header.
    pub(super) host: String,
    pub(super) headers: &'a [HTTPHeader],
    pub(super) agent: &'a str,
    /// The URL that redirected here.
    pub(super) referer: Option<Url>,
}

/// A response whose body is unread.
pub(super) struct Head {
    response: Response<Incoming>,
    _connection: AbortOnDrop,
}

impl Head {
    /// Where it redirects to.
    pub(super) fn location(&self) -> Option<String> {
        let is_redirect = matches!(self.response.status().as_u16(), 301 | 302 | 303 | 307 | 308);
        let to = self.response.headers().get(LOCATION).filter(|to| is_redirect && !to.is_empty())?;
        Some(String::from_utf8_lossy(to.as_bytes()).into_owned())
    }

    pub(super) async fn read(self, until: Instant) -> Result<HttpResponse, Failure> {
        let status = self.response.status().as_u16();
        let body = timeout_at(until, read(self.response.into_body())).await;
        let body = body.map_err(|_| Failure::Body("the body took too long".to_owned()))?;
        Ok(HttpResponse { status, body: body.map_err(|e| Failure::Body(e.to_string()))? })
    }
}

impl HttpRequest<'_> {
    fn request(&self) -> Result<Request<Empty<Bytes>>, http::Error> {
        let mut request = Request::get(&self.target).body(Empty::new())?;
        let headers = request.headers_mut();
        for h in self.headers {
            let name: HeaderName = h.name().parse()?;
            if !CLIENT_SET_HEADERS.contains(&name.as_str()) {
                headers.append(name, HeaderValue::from_str(h.value())?);
            }
        }
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_str(self.agent)?);
        headers.entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        for name in [USER_AGENT, ACCEPT] {
            // Headers with an empty value are omitted.
            if headers.get(&name).is_some_and(HeaderValue::is_empty) {
                headers.remove(name);
            }
        }
        if let Some(from) =
            self.referer.as_ref().filter(|f| f.scheme() == "http" || self.url.scheme() == "https")
        {
            headers.entry(REFERER).or_insert(HeaderValue::from_str(from.as_str())?);
        }
        headers.insert(HOST, HeaderValue::from_str(&self.host)?);
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        Ok(request)
    }

    /// Sends the request.
    pub(super) async fn send(&self, until: Instant) -> Result<Head, Failure> {
        let request = self.request().map_err(|e| Failure::Unclear(e.to_string()))?;
        let (response, stop) = timeout_at(until, self.exchange(request)).await.map_err(|_| {
            let text = "context deadline exceeded (Client.Timeout exceeded while awaiting headers)";
            Failure::Unanswered(text.to_owned())
        })??;
        Ok(Head { response, _connection: stop })
    }

    async fn exchange(
        &self,
        request: Request<Empty<Bytes>>,
    ) -> Result<(Response<Incoming>, AbortOnDrop), Failure> {
        let host = self.url.host_str().unwrap_or_default();
        let port = self.url.port_or_known_default().unwrap_or(80);
        let stream = connect(host, port).await.map_err(|error| match error.is_local() {
            true => Failure::Unclear(error.to_string()),
            false => Failure::Unanswered(error.to_string()),
        })?;
        if self.url.scheme() != "https" {
            return over(Box::new(stream), request).await;
        }
        match tls::connect(host.trim_matches(['[', ']']), stream).await {
            Ok(stream) if stream.get_ref().1.alpn_protocol() == Some(&b"h2"[..]) => {
                over_http2(Box::new(stream), request, &self.host).await
            }
            Ok(stream) => over(Box::new(stream), request).await,
            Err(e) if tls::is_plain(&e) => {
                Err(Failure::Plain("http: server gave HTTP response to HTTPS client".to_owned()))
            }
            Err(e) => Err(Failure::Unanswered(e.to_string())),
        }
    }
}

async fn over(
    stream: Box<dyn Stream>,
    request: Request<Empty<Bytes>>,
) -> Result<(Response<Incoming>, AbortOnDrop), Failure> {
    let failed = |e: hyper::Error| Failure::Unanswered(e.to_string());
    let (sender, connection) = isopod_http_connection::client::handshake(stream).await.map_err(failed)?;
    let (mut sender, connection) = isopod_connections::liveness::dispatch::guard(sender, connection);
    let stop = AbortOnDrop(tokio::spawn(connection).abort_handle());
    Ok((sender.send_request(request).await.map_err(failed)?, stop))
}

async fn over_http2(
    stream: Box<dyn Stream>,
    mut request: Request<Empty<Bytes>>,
    host: &str,
) -> Result<(Response<Incoming>, AbortOnDrop), Failure> {
    // HTTP/2 has the host in the URI, and no headers about the connection.
    let uri = format!("https://{host}{}", request.uri()).parse::<http::Uri>();
    *request.uri_mut() = uri.map_err(|e| Failure::Unclear(e.to_string()))?;
    request.headers_mut().remove(HOST);
    request.headers_mut().remove(CONNECTION);
    let failed = |e: hyper::Error| Failure::Unanswered(e.to_string());
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (sender, connection) = handshake.await.map_err(failed)?;
    let (mut sender, connection) = isopod_connections::liveness::dispatch::guard(sender, connection);
    let stop = AbortOnDrop(tokio::spawn(connection).abort_handle());
    Ok((sender.send_request(request).await.map_err(failed)?, stop))
}

/// Reads the beginning of a body, without waiting for the rest.
async fn read(mut body: Incoming) -> Result<String, hyper::Error> {
    let mut out = Vec::new();
    while out.len() < BODY_MAX
        && let Some(frame) = body.frame().await
    {
        if let Ok(data) = frame?.into_data() {
            out.extend_from_slice(&data);
        }
    }
    out.truncate(BODY_MAX);
    Ok(String::from_utf8_lossy(&out).into_owned())
}

struct AbortOnDrop(tokio::task::AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
