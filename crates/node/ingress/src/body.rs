//! Streams request bodies to backends and response bodies to clients.

use crate::connection::Connection;
use crate::places::RequestPermit;
use crate::upstream::Server;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use tokio::time::{Instant, Sleep};

pub(crate) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Tracks the progress of a request body, and which side is stalling it.
pub(crate) struct Progress {
    frames: AtomicU64,
    awaits_client: AtomicBool,
    is_broken: AtomicBool,
    /// Held because a backend may respond without reading the rest of the body.
    _place: Arc<RequestPermit>,
}

impl Progress {
    pub(crate) fn new(place: &Arc<RequestPermit>) -> Arc<Self> {
        let (frames, awaits_client, is_broken) = Default::default();
        Arc::new(Self { frames, awaits_client, is_broken, _place: place.clone() })
    }

    pub(crate) fn frames(&self) -> u64 {
        self.frames.load(Ordering::Relaxed)
    }

    pub(crate) fn awaits_client(&self) -> bool {
        self.awaits_client.load(Ordering::Relaxed)
    }

    /// Whether the client disconnected or sent a malformed body.
    pub(crate) fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }
}

/// The body of a request.
pub(crate) enum Upload {
    Empty,
    BackendBody(Incoming, Arc<Progress>),
}

impl Body for Upload {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Self::BackendBody(body, progress) = self.get_mut() else { return Poll::Ready(None) };
        let frame = Pin::new(body).poll_frame(context);
        progress.awaits_client.store(frame.is_pending(), Ordering::Relaxed);
        if let Poll::Ready(frame) = &frame {
            progress.frames.fetch_add(1, Ordering::Relaxed);
            progress.is_broken.store(matches!(frame, Some(Err(_))), Ordering::Relaxed);
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::BackendBody(body, _) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::BackendBody(body, _) => body.size_hint(),
        }
    }
}

/// A response body.
pub(crate) struct ResponseBody {
    source: Source,
    /// Deadline for the complete body.
    deadline: Option<Pin<Box<Sleep>>>,
    _place: Option<Arc<RequestPermit>>,
}

enum Source {
    Text(Option<&'static str>),
    Http1(BackendBody),
    Http2(Incoming),
}

/// A backend's response body and its connection, which returns to the pool as soon as the body is complete.
struct BackendBody {
    body: Incoming,
    connection: Option<Box<Connection>>,
    server: Arc<Server>,
}

impl BackendBody {
    fn give_back(&mut self, context: &mut Context<'_>) {
        if let Some(stream) = self.connection.take().and_then(|connection| connection.into_free(context)) {
            self.server.keep(stream);
        }
    }

    fn poll_frame(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let mut frame = Pin::new(&mut self.body).poll_frame(context);
        if frame.is_pending()
            && let Some(connection) = &mut self.connection
        {
            connection.drive(context);
            frame = Pin::new(&mut self.body).poll_frame(context);
        }
        match &frame {
            Poll::Pending => {}
            Poll::Ready(Some(Err(_))) => self.connection = None,
            Poll::Ready(Some(Ok(_))) if !self.body.is_end_stream() => {}
            Poll::Ready(_) => self.give_back(context),
        }
        frame
    }
}

impl ResponseBody {
    fn of(source: Source) -> Self {
        Self { source, deadline: None, _place: None }
    }

    pub(crate) fn text(text: &'static str) -> Self {
        Self::of(Source::Text(Some(text).filter(|text| !text.is_empty())))
    }

    /// A body that is read from `connection`.
    pub(crate) fn http1(body: Incoming, connection: Box<Connection>, server: Arc<Server>) -> Self {
        Self::of(Source::Http1(BackendBody { body, connection: Some(connection), server }))
    }

    pub(crate) fn http2(body: Incoming) -> Self {
        Self::of(Source::Http2(body))
    }

    /// Holds the request's permits until the whole body is sent.
    pub(crate) fn hold(&mut self, place: Arc<RequestPermit>) {
        self._place = Some(place);
    }

    pub(crate) fn end_at(&mut self, deadline: Instant) {
        self.deadline = Some(Box::pin(tokio::time::sleep_until(deadline)));
    }

    /// Returns the connection to the pool if no more body is expected.
    pub(crate) fn settle(&mut self, context: &mut Context<'_>) {
        if let Source::Http1(streamed) = &mut self.source
            && streamed.body.is_end_stream()
        {
            streamed.give_back(context);
        }
    }

    /// Takes the connection after a protocol upgrade.
    pub(crate) fn into_connection(self) -> Option<Box<Connection>> {
        match self.source {
            Source::Http1(streamed) => streamed.connection,
            _ => None,
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        let this = self.get_mut();
        if let Some(deadline) = &mut this.deadline
            && deadline.as_mut().poll(context).is_ready()
        {
            return Poll::Ready(Some(Err("timed out reading the backend's response".into())));
        }
        match &mut this.source {
            Source::Text(text) => {
                Poll::Ready(text.take().map(|text| Ok(Frame::data(Bytes::from_static(text.as_bytes())))))
            }
            Source::Http1(streamed) => streamed.poll_frame(context).map_err(Into::into),
            Source::Http2(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
        }
    }

    fn is_end_stream(&self) -> bool {
        match &self.source {
            Source::Text(text) => text.is_none(),
            Source::Http1(streamed) => streamed.body.is_end_stream(),
            Source::Http2(body) => body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.source {
            Source::Text(text) => SizeHint::with_exact(text.map_or(0, |text| text.len() as u64)),
            Source::Http1(streamed) => streamed.body.size_hint(),
            Source::Http2(body) => body.size_hint(),
        }
    }
}
