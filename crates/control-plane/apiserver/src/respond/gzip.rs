//! Gzip compression of large responses.

use std::io::Write as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::{Stream, TryStreamExt as _};
use http::{HeaderValue, Response, header};

use super::producer;
use crate::body::{Body, BoxError};
use crate::limits;

/// Sets the response body, compressed if it is large and the client accepts gzip.
pub(crate) fn compressed(mut response: Response<Body>, bytes: Bytes, gzip: bool) -> Response<Body> {
    if !gzip || bytes.len() < limits::GZIP_BYTES_MIN {
        *response.body_mut() = Body::full(bytes);
        return response;
    }
    let mut encoder = encoder();
    encoder.write_all(&bytes).expect("memory takes all");
    *response.body_mut() = Body::full(encoder.finish().expect("memory takes all"));
    marked(response)
}

/// Sets a streaming response body; each chunk is compressed when the client has read the previous ones.
pub(super) fn streamed(
    response: Response<Body>,
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
) -> Response<Body> {
    producer::streamed(marked(response), Gzipped { chunks, encoder: Some(encoder()) })
}

/// Sets the body of a watch. Each chunk is a gzip member of its own, so an idle watch holds no compressor.
pub(crate) fn compressed_events(
    response: Response<Body>,
    chunks: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static,
) -> Response<Body> {
    marked(response).map(|_| Body::stream(chunks.map_ok(|chunk| member(&chunk))))
}

fn member(chunk: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(chunk).expect("memory takes all");
    // Go's reader holds back the content of a member's last block until the next member begins.
    encoder.flush().expect("memory takes all");
    encoder.finish().expect("memory takes all").into()
}

fn encoder() -> GzEncoder<Vec<u8>> {
    // The lowest level, as upstream: lists are repetitive, and it finds most of that.
    GzEncoder::new(Vec::with_capacity(limits::RESPONSE_CHUNK_BYTES), Compression::fast())
}

fn marked(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    response
}

/// Compresses one chunk per step; the result is empty until there is enough to send.
struct Gzipped<C> {
    chunks: C,
    encoder: Option<GzEncoder<Vec<u8>>>,
}

impl<C: Iterator<Item = Bytes>> Iterator for Gzipped<C> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let encoder = self.encoder.as_mut()?;
        if let Some(chunk) = self.chunks.next() {
            encoder.write_all(&chunk).expect("memory takes all");
            let is_full = encoder.get_ref().len() >= limits::RESPONSE_CHUNK_BYTES;
            return Some(if is_full { std::mem::take(encoder.get_mut()).into() } else { Bytes::new() });
        }
        Some(self.encoder.take()?.finish().expect("memory takes all").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_content_of_a_member_precedes_its_last_block() {
        let member = member(b"event");
        let flushed = member.windows(4).position(|bytes| bytes == [0, 0, 0xff, 0xff]).expect("a flush") + 4;
        let mut decoder = flate2::write::GzDecoder::new(Vec::new());
        decoder.write_all(&member[..flushed]).unwrap();
        decoder.flush().unwrap();
        assert_eq!(decoder.get_ref().as_slice(), b"event");
    }
}
