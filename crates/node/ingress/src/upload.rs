//! Streams request bodies to backends, within the rule's size limit, and copies them for mirrors and retries.
//! One of unknown length can be buffered, since many CGI and WSGI servers cannot read a chunked body.
//!
//! Trailers are dropped, as in nginx. A backend may merge them into the headers, after those were checked.

use crate::concurrency_limits::RequestPermit;
use crate::proxy::timeouts::SILENCE_MAX;
use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame, SizeHint};
use isopod_connections::limits::{NamespaceShare, Share};
use isopod_http_connection::DrainedBody;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;
/// A body as it comes from the client. What is left of it is discarded under the permits of its request.
pub(crate) type ClientBody = DrainedBody<Option<Arc<RequestPermit>>>;

/// Frames by which a mirror may lag behind the backend. One that lags more loses the request.
const COPIED_FRAMES_MAX: usize = 256;
/// The most of a body that is buffered. It is held in memory, so that clients cannot fill the node's disk.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
/// The buffered bytes that one request permit covers.
const PERMIT_BYTES: usize = 64 << 10;

/// How far a request body is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    AwaitsClient,
    AwaitsBackend,
    Sent,
    /// The client disconnected or sent a malformed body.
    Broken,
    TooLarge,
}

/// Tracks the progress of a request body, and which side is stalling it.
pub(crate) struct Progress {
    state: Mutex<(Stage, Instant)>,
    /// Held because a backend may respond without reading the rest of the body.
    place: Arc<RequestPermit>,
}

impl Progress {
    /// The stage, and when the body last moved.
    pub(crate) fn state(&self) -> (Stage, Instant) {
        *self.state.lock()
    }

    fn set(&self, stage: Stage) {
        let mut state = self.state.lock();
        if stage != Stage::AwaitsClient || state.0 != stage {
            *state = (stage, Instant::now());
        }
    }
}

/// A frame for a mirror, with its share of the memory budget; `None` is the end of the body.
type CopiedFrame = Option<(Frame<Bytes>, Share)>;

/// Feeds the body of a mirrored request.
struct BodyCopy {
    frames: mpsc::Sender<CopiedFrame>,
    /// One slot per byte.
    budget: NamespaceShare,
}

impl BodyCopy {
    /// `None` if the mirror cannot keep up, or is gone.
    fn push(&self, frame: &Frame<Bytes>) -> Option<()> {
        let data = frame.data_ref()?;
        let permit = self.budget.take(data.len())?;
        // A clone would keep the whole read buffer alive.
        let copy = Frame::data(Bytes::copy_from_slice(data));
        self.frames.try_send(Some((copy, permit))).ok()
    }
}

/// A body that is read from the client as the backend takes it.
pub(crate) struct Streamed {
    /// What was buffered, and is sent first.
    buffered: Bytes,
    body: ClientBody,
    progress: Arc<Progress>,
    /// The bytes that the size limit still allows.
    room: u64,
    copies: Vec<BodyCopy>,
}

impl Streamed {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Stage>>> {
        if !self.buffered.is_empty() {
            self.progress.set(Stage::AwaitsBackend);
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.buffered)))));
        }
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
            self.progress.set(Stage::AwaitsClient);
            return Poll::Pending;
        };
        let frame = frame.filter(|frame| !frame.as_ref().is_ok_and(Frame::is_trailers));
        let frame = frame.map(|frame| {
            let frame = frame.map_err(|_| Stage::Broken)?;
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            self.room = self.room.checked_sub(bytes as u64).ok_or(Stage::TooLarge)?;
            self.copies.retain(|copy| copy.push(&frame).is_some());
            Ok(frame)
        });
        let stage = match &frame {
            Some(Err(stage)) => *stage,
            Some(Ok(_)) if !self.body.is_end_stream() => Stage::AwaitsBackend,
            _ => Stage::Sent,
        };
        self.progress.set(stage);
        if stage == Stage::Sent {
            for copy in self.copies.drain(..) {
                let _ = copy.frames.try_send(None);
            }
        }
        Poll::Ready(frame)
    }
}

/// Buffered bytes, and the permits that pay for their memory.
#[derive(Default)]
struct BufferedBytes {
    bytes: Vec<u8>,
    permits: Vec<RequestPermit>,
}

impl BufferedBytes {
    /// Whether more may be read.
    fn make_room(&mut self, place: &RequestPermit) -> bool {
        let missing = (self.bytes.len() / PERMIT_BYTES).saturating_sub(self.permits.len());
        self.permits.extend(std::iter::from_fn(|| place.another()).take(missing));
        self.bytes.len() <= BUFFERED_BYTES_MAX && self.permits.len() >= self.bytes.len() / PERMIT_BYTES
    }
}

impl AsRef<[u8]> for BufferedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The body of a request.
pub(crate) enum Upload {
    /// A body that is in memory, or none.
    Whole(Bytes),
    Streamed(Box<Streamed>),
    Copied(mpsc::Receiver<CopiedFrame>),
}

impl Default for Upload {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl Upload {
    /// A client's body, which fails after `limit` bytes.
    pub(crate) fn new(body: ClientBody, limit: Option<u64>, place: &Arc<RequestPermit>) -> Self {
        if body.is_end_stream() {
            return Self::default();
        }
        let state = Mutex::new((Stage::AwaitsBackend, Instant::now()));
        let progress = Arc::new(Progress { state, place: place.clone() });
        Self::Streamed(Box::new(Streamed {
            buffered: Bytes::new(),
            body,
            progress,
            room: limit.unwrap_or(u64::MAX),
            copies: Vec::new(),
        }))
    }

    pub(crate) fn progress(&self) -> Option<Arc<Progress>> {
        if let Self::Streamed(streamed) = self { Some(streamed.progress.clone()) } else { None }
    }

    /// A second body with the same content, if this one is in memory.
    pub(crate) fn try_clone(&self) -> Option<Self> {
        if let Self::Whole(bytes) = self { Some(Self::Whole(bytes.clone())) } else { None }
    }

    /// A second body that gets what this one sends, and never slows it down.
    pub(crate) fn tee(&mut self, budget: NamespaceShare) -> Option<Self> {
        let Self::Streamed(streamed) = self else { return self.try_clone() };
        let (frames, receiver) = mpsc::channel(COPIED_FRAMES_MAX);
        streamed.copies.push(BodyCopy { frames, budget });
        Some(Self::Copied(receiver))
    }

    /// Reads the body into memory as far as the limits allow. The rest is streamed. Fails with the stage that it is in.
    pub(crate) async fn buffer(&mut self) -> Result<(), Stage> {
        let Self::Streamed(streamed) = self else { return Ok(()) };
        let mut buffered = BufferedBytes::default();
        while !streamed.body.is_end_stream() {
            if !buffered.make_room(&streamed.progress.place) {
                streamed.buffered = Bytes::from_owner(buffered);
                return Ok(());
            }
            let next = timeout(SILENCE_MAX, poll_fn(|context| streamed.poll_frame(context))).await;
            let Some(frame) = next.map_err(|_| Stage::AwaitsClient)? else { break };
            buffered.bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        *self = Self::Whole(Bytes::from_owner(buffered));
        Ok(())
    }

    /// Reads the body into memory.
    pub(crate) async fn load(&mut self) -> Result<(), Error> {
        let mut whole = BytesMut::new();
        while let Some(frame) = next_frame(self).await {
            whole.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        *self = Self::Whole(whole.freeze());
        Ok(())
    }
}

async fn next_frame<B: Body + Unpin>(body: &mut B) -> Option<Result<Frame<B::Data>, B::Error>> {
    poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
}

/// Reads a body to its end or its first error.
pub(crate) async fn drain(mut body: impl Body + Unpin) {
    while next_frame(&mut body).await.is_some_and(|frame| frame.is_ok()) {}
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        Poll::Ready(match this {
            Self::Whole(bytes) => (!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))),
            Self::Copied(frames) => match ready!(frames.poll_recv(context)) {
                Some(Some((frame, _permit))) => Some(Ok(frame)),
                Some(None) => {
                    *this = Self::default();
                    None
                }
                None => Some(Err("the copy of the request body is incomplete".into())),
            },
            Self::Streamed(streamed) => match ready!(streamed.poll_frame(context)) {
                Some(Err(Stage::TooLarge)) => {
                    // Starts to discard the rest.
                    *this = Self::default();
                    Some(Err("the request body is too large".into()))
                }
                frame => frame.map(|frame| frame.map_err(|_| "failed to read the request body".into())),
            },
        })
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Streamed(streamed) => streamed.body.is_end_stream(),
            Self::Copied(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streamed(streamed) => streamed.body.size_hint(),
            Self::Copied(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_connections::limits::Shares;

    #[test]
    fn a_lagging_mirror_leaves_buffer_space_for_other_namespaces() {
        let (budget, (frames, mut receiver)) = (Shares::new(16), mpsc::channel(COPIED_FRAMES_MAX));
        let push = |namespace: &str| {
            let copy = BodyCopy { frames: frames.clone(), budget: budget.of(namespace) };
            copy.push(&Frame::data(Bytes::from_static(b"data"))).is_some()
        };
        assert_eq!(["slow", "slow", "slow", "other"].map(push), [true, true, false, true]);
        while receiver.try_recv().is_ok() {}
        assert!(push("slow"));
    }
}
