//! Request and response bodies.
//!
//! Responses are an enum and not a boxed trait object, so that the common case (bytes already in the
//! cache) allocates nothing.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::Stream;
use http_body::{Frame, SizeHint};

/// A type-erased error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A request body, from a socket or from a caller in this process.
pub type RequestBody = http_body_util::combinators::UnsyncBoxBody<Bytes, BoxError>;

/// A response body.
pub enum Body {
    /// A buffered body; `None` once it has been taken.
    Full(Option<Bytes>),
    /// Chunks made on demand without waiting (a streamed LIST).
    Chunks(Box<dyn Iterator<Item = Bytes> + Send>),
    /// Chunks that arrive asynchronously (watch, log, proxy).
    Stream(Pin<Box<dyn Stream<Item = Result<Bytes, BoxError>> + Send>>),
}

impl Body {
    /// An empty body.
    pub fn empty() -> Body {
        Body::Full(None)
    }

    /// A buffered body.
    pub fn full(bytes: impl Into<Bytes>) -> Body {
        let bytes = bytes.into();
        Body::Full((!bytes.is_empty()).then_some(bytes))
    }

    /// Chunks that are expensive to produce. Each is produced on demand in a separate task, because the sending task
    /// serves the whole connection.
    pub fn laborious(chunks: impl Iterator<Item = Bytes> + Send + 'static) -> Body {
        Body::stream(futures::stream::try_unfold(chunks, |mut chunks| async {
            Ok(tokio::spawn(async { chunks.next().map(|chunk| (chunk, chunks)) }).await?)
        }))
    }

    /// A stream of chunks.
    pub fn stream(stream: impl Stream<Item = Result<Bytes, BoxError>> + Send + 'static) -> Body {
        Body::Stream(Box::pin(stream))
    }
}

impl std::fmt::Debug for Body {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Body::Full(bytes) => write!(f, "Full({} bytes)", bytes.as_ref().map_or(0, Bytes::len)),
            Body::Chunks(_) => f.write_str("Chunks"),
            Body::Stream(_) => f.write_str("Stream"),
        }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        match self.get_mut() {
            Body::Full(bytes) => Poll::Ready(bytes.take().map(|b| Ok(Frame::data(b)))),
            Body::Chunks(chunks) => Poll::Ready(chunks.next().map(|b| Ok(Frame::data(b)))),
            Body::Stream(stream) => stream.as_mut().poll_next(context).map_ok(Frame::data),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Full(None))
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Full(bytes) => SizeHint::with_exact(bytes.as_ref().map_or(0, |b| b.len() as u64)),
            _ => SizeHint::default(),
        }
    }
}
