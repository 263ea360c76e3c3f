//! The HTTP/1.1 client side for servers that are not isopod's: it reads what Go's `net/http` reads, and writes requests
//! as Go does, because that is what those servers are tested with. Header names are therefore in title case, and a
//! POST, PUT or PATCH without a body has `Content-Length: 0`. Unlike Go, it never asks for compression.
//!
//! A [`Client`] requests URLs, and [`handshake`] starts on a connection that the caller dialed. With both, the head of
//! a response is repaired before hyper parses it. A response may also precede its request, as with `nc -l`, or end its
//! TLS without `close_notify`. Requests to isopod's own servers, such as a join, accept only standard responses.

#[cfg(test)]
mod compat;
mod connector;
mod head;
mod pooled;
#[cfg(test)]
mod pooled_tests;
mod proxy;
mod redirect;
mod repaired;
#[cfg(test)]
mod samples;
mod target;

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderValue, Method};
use hyper::body::Body;
use hyper::client::conn::http1::{Builder, Connection, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

pub use connector::{Dialer, Stream};
pub use pooled::{Client, Error, ErrorKind, Request, Response, Settings};
pub use proxy::Proxies;
pub use redirect::REDIRECTS_MAX;
pub use repaired::RepairedStream;
pub use target::request_target;
pub use url::{ParseError as UrlError, Url};

/// Limit on the header lines of a response. Go has none; hyper reserves memory for all of them.
const HEADERS_MAX: usize = 4096;
/// Limit on the head of a response. Go allows 10 MiB; hyper lets the buffers for bodies grow to this size too.
const HEAD_BYTES_MAX: usize = 2 << 20;

/// Starts HTTP/1.1 on a stream. The caller must poll the connection.
///
/// # Errors
/// As hyper's handshake.
pub async fn handshake<S, B>(
    stream: S,
) -> hyper::Result<(SendRequest<B>, Connection<TokioIo<RepairedStream<S>>, B>)>
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: Body + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    builder().handshake(TokioIo::new(RepairedStream::new(stream))).await
}

/// As [`handshake`], but every response is repaired and not only the first. The connection must never be upgraded, and
/// each request's body must be one piece that is ready at once.
///
/// # Errors
/// As hyper's handshake.
pub async fn handshake_for_whole_requests<S, B>(
    stream: S,
) -> hyper::Result<(SendRequest<B>, Connection<TokioIo<RepairedStream<S>>, B>)>
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: Body + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    builder().handshake(TokioIo::new(RepairedStream::for_whole_requests(stream))).await
}

fn builder() -> Builder {
    let mut builder = Builder::new();
    // Some servers know header names only in Go's title case.
    builder.title_case_headers(true).max_headers(HEADERS_MAX).max_buf_size(HEAD_BYTES_MAX);
    builder
}

/// Whether a request without a body has `Content-Length: 0`. Some servers answer 411 otherwise, and hyper omits it.
pub fn needs_length(method: &Method) -> bool {
    matches!(*method, Method::POST | Method::PUT | Method::PATCH)
}

/// Adds `Content-Length: 0` where Go does.
pub fn declare_empty_body(request: &mut http::Request<impl Body>) {
    let is_empty = request.body().is_end_stream() && !request.headers().contains_key(TRANSFER_ENCODING);
    if is_empty && needs_length(request.method()) {
        request.headers_mut().entry(CONTENT_LENGTH).or_insert(HeaderValue::from_static("0"));
    }
}

/// The delay that the value of a `Retry-After` header asks for: seconds, or a date.
pub fn retry_after(text: &str, now: jiff::Timestamp) -> Option<Duration> {
    if let Ok(seconds) = text.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let until = jiff::fmt::rfc2822::parse(text.trim()).ok()?.timestamp();
    Some(Duration::try_from(until.duration_since(now)).unwrap_or_default())
}

/// Whether a response's body is compressed with gzip. Go always asks for that, so some servers do it unasked.
pub fn is_gzipped(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_ENCODING).is_some_and(|coding| coding.as_bytes().eq_ignore_ascii_case(b"gzip"))
}

/// A response's body without its gzip encoding, if it has one.
///
/// # Errors
/// The body is not valid gzip, or decompresses to more than `bytes_max`: [`io::ErrorKind::FileTooLarge`].
pub fn decoded(headers: &HeaderMap, body: Bytes, bytes_max: usize) -> io::Result<Bytes> {
    if !is_gzipped(headers) || !body.starts_with(&[0x1f, 0x8b]) {
        return Ok(body);
    }
    let mut plain = Vec::new();
    MultiGzDecoder::new(&body[..]).take((bytes_max as u64).saturating_add(1)).read_to_end(&mut plain)?;
    if plain.len() > bytes_max {
        let message = format!("the response is larger than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(plain.into())
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;

    use super::samples::{self, RESPONSES};
    use super::*;

    #[tokio::test]
    async fn sloppy_responses_are_read_and_malformed_ones_refused() {
        for (response, expected) in RESPONSES {
            let address = samples::serve(samples::expand(response));
            assert_eq!(samples::get(address).await, *expected, "{response:?}");
            let address = samples::serve(samples::expand(response));
            assert_eq!(samples::get_pooled(address).await, *expected, "pooled: {response:?}");
        }
    }

    #[tokio::test]
    async fn a_response_that_precedes_the_request_is_read() {
        use tokio::io::AsyncWriteExt;
        let (near, mut far) = tokio::io::duplex(1024);
        far.write_all(b"HTTP/1.1 204 No Content\n\n").await.unwrap();
        let (mut sender, connection) = handshake(near).await.unwrap();
        tokio::spawn(connection);
        tokio::task::yield_now().await;
        let response = sender.send_request(http::Request::new(Full::<Bytes>::default())).await.unwrap();
        assert_eq!(response.status(), 204);
    }

    #[tokio::test]
    async fn a_response_head_has_a_size_limit() {
        let response = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "a".repeat(2 * HEAD_BYTES_MAX));
        assert_eq!(samples::get(samples::serve(response.into_bytes())).await, "error");
    }

    #[test]
    fn an_empty_body_is_declared_for_methods_that_usually_have_one() {
        for (method, body, length) in
            [("POST", "", true), ("PUT", "", true), ("GET", "", false), ("POST", "a", false)]
        {
            let mut request =
                http::Request::builder().method(method).body(Full::new(Bytes::from(body))).unwrap();
            declare_empty_body(&mut request);
            assert_eq!(request.headers().contains_key(CONTENT_LENGTH), length, "{method} {body:?}");
        }
    }

    #[test]
    fn a_gzipped_body_is_decompressed_up_to_the_limit() {
        let headers = HeaderMap::from_iter([(CONTENT_ENCODING, HeaderValue::from_static("GZIP"))]);
        let body = Bytes::from(samples::gzip(b"12345"));
        assert_eq!(decoded(&headers, body.clone(), 5).unwrap(), "12345");
        assert_eq!(decoded(&headers, body.clone(), 4).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert_eq!(decoded(&HeaderMap::new(), body.clone(), 4).unwrap(), body);
    }
}
