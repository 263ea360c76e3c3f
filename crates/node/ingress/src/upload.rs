//! Streams request bodies to backends, within the rule's size limit, and copies them for mirrors and retries.
//!
//! Trailers are dropped, as in nginx. A backend may merge them into the headers, after those were checked.

use crate::places::RequestPermit;
use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use parking_lot::Mutex;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Frames by which a mirror may lag behind the backend. One that lags more loses the request.
const COPIED_FRAMES_MAX: usize = 256;
/// How long a rejected body is read.
const LINGER: Duration = Duration::from_secs(5);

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
type CopiedFrame = Option<(Frame<Bytes>, OwnedSemaphorePermit)>;

/// Feeds the body of a mirrored request.
struct BodyCopy {
    frames: mpsc::Sender<CopiedFrame>,
    /// One permit per byte.
    budget: Arc<Semaphore>,
}

impl BodyCopy {
    /// `None` if the mirror cannot keep up, or is gone.
    fn push(&self, frame: &Frame<Bytes>) -> Option<()> {
        let data = frame.data_ref()?;
        let permit = self.budget.clone().try_acquire_many_owned(u32::try_from(data.len()).ok()?).ok()?;
        // A clone would keep the whole read buffer alive.
        let copy = Frame::data(Bytes::copy_from_slice(data));
        self.frames.try_send(Some((copy, permit))).ok()
    }
}

/// A body that is read from the client as the backend takes it.
pub(crate) struct Streamed {
    body: Incoming,
    progress: Arc<Progress>,
    /// The bytes that the size limit still allows.
    room: u64,
    copies: Vec<BodyCopy>,
}

impl Streamed {
    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Stage>>> {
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
    pub(crate) fn new(body: Incoming, limit: Option<u64>, place: &Arc<RequestPermit>) -> Self {
        if body.is_end_stream() {
            return Self::default();
        }
        let state = Mutex::new((Stage::AwaitsBackend, Instant::now()));
        let progress = Arc::new(Progress { state, place: place.clone() });
        Self::Streamed(Box::new(Streamed {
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
    pub(crate) fn tee(&mut self, budget: &Arc<Semaphore>) -> Option<Self> {
        let Self::Streamed(streamed) = self else { return self.try_clone() };
        let (frames, receiver) = mpsc::channel(COPIED_FRAMES_MAX);
        streamed.copies.push(BodyCopy { frames, budget: budget.clone() });
        Some(Self::Copied(receiver))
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

/// Goes on reading a rejected body for a while. Closing the connection under a client that is still sending would reset
/// it, and the client would not see the response.
pub(crate) fn linger(body: Incoming, place: Arc<RequestPermit>) {
    tokio::spawn(async move {
        let _ = timeout(LINGER, drain(body)).await;
        drop(place);
    });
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
                    if let Self::Streamed(rest) = std::mem::take(this) {
                        linger(rest.body, rest.progress.place.clone());
                    }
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
