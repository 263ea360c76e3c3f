//! Rewrites proxied responses so that the client keeps using the proxy.
//!
//! As in upstream, redirects and the links of HTML pages, compressed or not, stay under the proxy path. The backend's
//! CORS headers are removed, since they would apply to the API server's origin.

mod html;
mod links;

use std::io::{self, Write as _};
use std::mem::take;
use std::pin::Pin;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::{DeflateDecoder, DeflateEncoder, GzEncoder, MultiGzDecoder, ZlibDecoder, ZlibEncoder};
use futures::{Stream, StreamExt as _, stream};
use http::{HeaderMap, Response, header};
use hyper::body::Incoming;

use self::html::Page;
use super::relay;
use crate::body::{Body, BoxError};

pub(super) use links::Links;

/// Compressed bytes to inflate at a time; they may expand a thousandfold.
const COMPRESSED_BYTES: usize = 1024;

/// The request path as it is forwarded to a backend.
pub(super) fn forwarded_uri(path: &str) -> String {
    links::escape(path, true)
}

/// Relays a response with its links rewritten.
pub(super) fn relay_with(answer: Response<Incoming>, links: Links) -> Response<Body> {
    let mut response = relay(answer);
    let headers = response.headers_mut();
    for name in [
        header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        header::ACCESS_CONTROL_ALLOW_METHODS,
        header::ACCESS_CONTROL_ALLOW_ORIGIN,
    ] {
        headers.remove(name);
    }
    if let Some(location) = headers.get(header::LOCATION) {
        let location = links.location(&String::from_utf8_lossy(location.as_bytes()));
        headers.insert(header::LOCATION, location.parse().expect("an escaped link is plain text"));
        return response;
    }
    let Some(coding) = page_coding(headers) else { return response };
    headers.remove(header::CONTENT_LENGTH);
    response.map(|body| match body {
        Body::Stream(source) => {
            let page = Page::new(links);
            Body::stream(
                PageStream { source, page, coding, waiting: Bytes::new(), place: BodyPosition::Begin }
                    .rewritten(),
            )
        }
        body => body,
    })
}

/// The content encoding of a page; `None` if the response is not HTML or its encoding is unsupported.
fn page_coding(headers: &HeaderMap) -> Option<Coding> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    if text(header::CONTENT_TYPE).split(';').next()?.trim() != "text/html" {
        return None;
    }
    match text(header::CONTENT_ENCODING) {
        "" => Some(Coding::Plain),
        "gzip" => {
            let encoder = GzEncoder::new(Vec::new(), Compression::fast());
            Some(Coding::of(MultiGzDecoder::new(Vec::new()), encoder))
        }
        "deflate" => Some(Coding::Deflate),
        _ => None,
    }
}

enum Coding {
    Plain,
    /// With or without the zlib wrapper, as detected from the first byte.
    Deflate,
    Compressed {
        decoder: Box<dyn Coder>,
        encoder: Box<dyn Coder>,
    },
}

impl Coding {
    fn of(decoder: impl Coder + 'static, encoder: impl Coder + 'static) -> Self {
        Self::Compressed { decoder: Box::new(decoder), encoder: Box::new(encoder) }
    }

    /// RFC 9110 requires the zlib wrapper for `deflate`; some servers omit it, and clients accept both.
    fn deflate(first: u8) -> Self {
        // Raw deflate never starts like this: it would be a stored block with non-zero padding.
        if first & 0x0f == 8 {
            let encoder = ZlibEncoder::new(Vec::new(), Compression::fast());
            Self::of(ZlibDecoder::new(Vec::new()), encoder)
        } else {
            let encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
            Self::of(DeflateDecoder::new(Vec::new()), encoder)
        }
    }
}

/// Compresses what is written to it, or the reverse, into memory.
trait Coder: io::Write + Send {
    fn result(&mut self) -> &mut Vec<u8>;
    fn end(&mut self) -> io::Result<()>;
}

macro_rules! coders {
    ($($coder:ident)*) => { $(
        impl Coder for $coder<Vec<u8>> {
            fn result(&mut self) -> &mut Vec<u8> {
                self.get_mut()
            }

            fn end(&mut self) -> io::Result<()> {
                self.try_finish()
            }
        }
    )* };
}
coders!(MultiGzDecoder GzEncoder ZlibDecoder ZlibEncoder DeflateDecoder DeflateEncoder);

#[derive(PartialEq, Eq)]
enum BodyPosition {
    Begin,
    Within,
    End,
}

/// A response body that is rewritten as it streams.
struct PageStream {
    source: Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send>>,
    page: Page,
    coding: Coding,
    /// Received bytes that have not been processed yet.
    waiting: Bytes,
    place: BodyPosition,
}

impl PageStream {
    fn rewritten(self) -> impl Stream<Item = Result<Bytes, BoxError>> + Send {
        stream::unfold(self, async |mut passing| {
            while passing.place != BodyPosition::End {
                let bytes = passing.next().await;
                if bytes.is_err() {
                    passing.place = BodyPosition::End;
                }
                if !matches!(&bytes, Ok(bytes) if bytes.is_empty()) {
                    return Some((bytes.map(Bytes::from), passing));
                }
            }
            None
        })
    }

    async fn next(&mut self) -> Result<Vec<u8>, BoxError> {
        if self.waiting.is_empty() {
            match self.source.next().await {
                Some(bytes) => self.waiting = bytes?,
                // A response to HEAD has no body, not even a compression header.
                None if self.place == BodyPosition::Begin => self.place = BodyPosition::End,
                None => {
                    self.place = BodyPosition::End;
                    return Ok(self.finish()?);
                }
            }
            return Ok(Vec::new());
        }
        self.place = BodyPosition::Within;
        Ok(self.step()?)
    }

    fn step(&mut self) -> io::Result<Vec<u8>> {
        if matches!(self.coding, Coding::Deflate) {
            self.coding = Coding::deflate(self.waiting[0]);
        }
        let Coding::Compressed { decoder, encoder } = &mut self.coding else {
            return Ok(self.page.push(&take(&mut self.waiting)));
        };
        let compressed = self.waiting.split_to(self.waiting.len().min(COMPRESSED_BYTES));
        decoder.write_all(&compressed)?;
        decoder.flush()?;
        encoder.write_all(&self.page.push(&take(decoder.result())))?;
        if self.waiting.is_empty() {
            // Flush, so that the client gets everything that the backend has sent so far.
            encoder.flush()?;
        }
        Ok(take(encoder.result()))
    }

    fn finish(&mut self) -> io::Result<Vec<u8>> {
        let Coding::Compressed { decoder, encoder } = &mut self.coding else { return Ok(self.page.finish()) };
        decoder.end()?;
        encoder.write_all(&self.page.push(&take(decoder.result())))?;
        encoder.write_all(&self.page.finish())?;
        encoder.end()?;
        Ok(take(encoder.result()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGINAL: &str = "<a href=/b>b</a>";
    const REWRITTEN: &str = "<a href=/P/b>b</a>";

    fn code(mut coder: Box<dyn Coder>, bytes: &[u8]) -> Vec<u8> {
        coder.write_all(bytes).unwrap();
        coder.end().unwrap();
        take(coder.result())
    }

    /// What the client gets of a page that comes in pieces.
    async fn pass(headers: &[(header::HeaderName, &'static str)], sent: &[u8]) -> Result<Vec<u8>, BoxError> {
        let headers = headers.iter().map(|(n, v)| (n.clone(), header::HeaderValue::from_static(v))).collect();
        let links = Links { prefix: "/P".into(), backend: vec![], host: String::new() };
        let pieces: Vec<_> = sent.chunks(5000).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        let Some(coding) = page_coding(&headers) else { return Ok(sent.to_vec()) };
        let source = Box::pin(stream::iter(pieces));
        let passing = PageStream {
            source,
            page: Page::new(links),
            coding,
            waiting: Bytes::new(),
            place: BodyPosition::Begin,
        };
        let mut out = Vec::new();
        let mut seen = std::pin::pin!(passing.rewritten());
        while let Some(piece) = seen.next().await {
            out.extend_from_slice(&piece?);
        }
        Ok(out)
    }

    #[tokio::test]
    async fn compressed_html_is_rewritten_and_recompressed() {
        let kind = (header::CONTENT_TYPE, "text/html; charset=utf-8");
        let coded = |coding| [kind.clone(), (header::CONTENT_ENCODING, coding)];
        // Noise between the links, such that it fills several pieces.
        let text =
            |link: &str| (0..5000u32).map(|i| format!("{link}{:x}", i.wrapping_mul(2_654_435_761))).collect();
        let (sent, expected): (String, String) = (text(ORIGINAL), text(REWRITTEN));
        assert_eq!(pass(std::slice::from_ref(&kind), sent.as_bytes()).await.unwrap(), expected.as_bytes());
        let (best, none) = (Compression::best(), Vec::new);
        for (coding, sent, decoder) in [
            (
                "gzip",
                code(Box::new(GzEncoder::new(none(), best)), sent.as_bytes()),
                Box::new(MultiGzDecoder::new(none())) as Box<dyn Coder>,
            ),
            (
                "deflate",
                code(Box::new(ZlibEncoder::new(none(), best)), sent.as_bytes()),
                Box::new(ZlibDecoder::new(none())),
            ),
            (
                "deflate",
                code(Box::new(DeflateEncoder::new(none(), best)), sent.as_bytes()),
                Box::new(DeflateDecoder::new(none())),
            ),
        ] {
            let seen = pass(&coded(coding), &sent).await.unwrap();
            assert!(code(decoder, &seen) == expected.as_bytes(), "{coding}");
            assert_eq!(pass(&coded(coding), b"").await.unwrap(), b"");
            assert!(pass(&coded(coding), &sent[..sent.len() / 2]).await.is_err(), "{coding}");
        }
        // What is not understood passes as it is.
        assert_eq!(pass(&coded("br"), ORIGINAL.as_bytes()).await.unwrap(), ORIGINAL.as_bytes());
        assert_eq!(
            pass(&[(header::CONTENT_TYPE, "text/plain")], ORIGINAL.as_bytes()).await.unwrap(),
            ORIGINAL.as_bytes()
        );
    }
}
