//! Streams response bodies to clients.

use crate::concurrency_limits::RequestPermit;
use crate::connection::Connection;
use crate::upload::Error;
use crate::upstream::server::Server;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// A response body.
pub(crate) struct ResponseBody {
    source: Source,
    /// Deadline for the complete body.
    deadline: Option<Pin<Box<Sleep>>>,
    silence: Option<Silence>,
    on_cut: Option<Box<dyn FnOnce() + Send + Sync>>,
    _place: Option<Arc<RequestPermit>>,
}

/// The timeout between two parts of a body. It runs only while the next is awaited, so a slow client does not count.
struct Silence {
    limit: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Silence {
    fn is_over(&mut self, is_waiting: bool, context: &mut Context<'_>) -> bool {
        if !is_waiting {
            self.timer = None;
            return false;
        }
        self.timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep(self.limit)))
            .as_mut()
            .poll(context)
            .is_ready()
    }
}

fn timed_out() -> Poll<Option<Result<Frame<Bytes>, Error>>> {
    Poll::Ready(Some(Err("timed out reading the backend's response".into())))
}

enum Source {
    Text(Option<Bytes>),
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
    fn return_to_pool(&mut self, context: &mut Context<'_>) {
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
            Poll::Ready(_) => self.return_to_pool(context),
        }
        frame
    }
}

impl ResponseBody {
    fn of(source: Source) -> Self {
        Self { source, deadline: None, silence: None, on_cut: None, _place: None }
    }

    pub(crate) fn text(text: impl Into<Bytes>) -> Self {
        Self::of(Source::Text(Some(text.into()).filter(|text| !text.is_empty())))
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

    /// Calls `record` if the backend does not finish the body.
    pub(crate) fn on_cut(&mut self, record: impl FnOnce() + Send + Sync + 'static) {
        self.on_cut = Some(Box::new(record));
    }

    pub(crate) fn end_at(&mut self, deadline: Instant) {
        self.deadline = Some(Box::pin(tokio::time::sleep_until(deadline)));
    }

    pub(crate) fn end_after_silence(&mut self, limit: Duration) {
        self.silence = Some(Silence { limit, timer: None });
    }

    /// Returns the connection to the pool if no more body is expected.
    pub(crate) fn settle(&mut self, context: &mut Context<'_>) {
        if let Source::Http1(streamed) = &mut self.source
            && streamed.body.is_end_stream()
        {
            streamed.return_to_pool(context);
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
            return timed_out();
        }
        let frame = match &mut this.source {
            Source::Text(text) => Poll::Ready(text.take().map(|text| Ok(Frame::data(text)))),
            Source::Http1(streamed) => streamed.poll_frame(context).map_err(Into::into),
            Source::Http2(body) => Pin::new(body).poll_frame(context).map_err(Into::into),
        };
        if let Poll::Ready(Some(Err(_))) = frame
            && let Some(record) = this.on_cut.take()
        {
            record();
        }
        let is_late =
            this.silence.as_mut().is_some_and(|silence| silence.is_over(frame.is_pending(), context));
        if is_late { timed_out() } else { frame }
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
            Source::Text(text) => SizeHint::with_exact(text.as_ref().map_or(0, |text| text.len() as u64)),
            Source::Http1(streamed) => streamed.body.size_hint(),
            Source::Http2(body) => body.size_hint(),
        }
    }
}
