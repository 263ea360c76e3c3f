//! Discards the rest of a request body that was answered early, as nginx does.
//!
//! hyper would close the connection or reset the stream under a client that is still sending, and many clients then
//! report that instead of the response.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::Request;
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::EXPECT;
use tokio::time::{Instant, Sleep, sleep};

/// nginx's `lingering_time` and `lingering_timeout`: how long input is discarded, and how long it may pause.
const TIME_MAX: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Limits how long input is discarded.
pub(crate) struct LingerTimer {
    end: Instant,
    timer: Pin<Box<Sleep>>,
}

impl LingerTimer {
    pub(crate) fn start() -> Self {
        Self { end: Instant::now() + TIME_MAX, timer: Box::pin(sleep(PAUSE_MAX)) }
    }

    pub(crate) fn moved(&mut self) {
        self.timer.as_mut().reset(self.end.min(Instant::now() + PAUSE_MAX));
    }

    pub(crate) fn is_over(&mut self, cx: &mut Context<'_>) -> bool {
        Instant::now() >= self.end || self.timer.as_mut().poll(cx).is_ready()
    }
}

/// A request body that is read to its end in the background if it is dropped before. `G` is held until then.
pub struct DrainedBody<G: Send + Unpin + 'static = ()> {
    /// `None` after the end.
    rest: Option<(Incoming, G)>,
    /// Whether the client sends nothing until the body is read.
    awaits_continue: bool,
}

impl<G: Send + Unpin + 'static> DrainedBody<G> {
    /// Wraps the body of a request.
    pub fn wrap(request: Request<Incoming>, guard: G) -> Request<Self> {
        let has_body = !request.body().is_end_stream();
        let awaits_continue =
            has_body && request.version() < hyper::Version::HTTP_2 && request.headers().contains_key(EXPECT);
        request.map(|body| Self { rest: has_body.then_some((body, guard)), awaits_continue })
    }
}

impl<G: Send + Unpin + 'static> Body for DrainedBody<G> {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let this = self.get_mut();
        let Some((body, _)) = &mut this.rest else { return Poll::Ready(None) };
        this.awaits_continue = false;
        let frame = ready!(Pin::new(body).poll_frame(cx));
        if !matches!(frame, Some(Ok(_))) {
            this.rest = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.rest.as_ref().map_or_else(|| SizeHint::with_exact(0), |(body, _)| body.size_hint())
    }
}

impl<G: Send + Unpin + 'static> Drop for DrainedBody<G> {
    fn drop(&mut self) {
        if !self.awaits_continue
            && !self.is_end_stream()
            && let Some((body, guard)) = self.rest.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                drain(body).await;
                drop(guard);
            });
        }
    }
}

async fn drain(mut body: Incoming) {
    let mut timer = LingerTimer::start();
    poll_fn(|cx| {
        while !timer.is_over(cx) && matches!(ready!(Pin::new(&mut body).poll_frame(cx)), Some(Ok(_))) {
            timer.moved();
        }
        Poll::Ready(())
    })
    .await;
}
