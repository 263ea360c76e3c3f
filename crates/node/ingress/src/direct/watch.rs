//! Interrupts a wait on an idle timeout or on shutdown.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// How often activity is checked. A timer per request would cost more than parsing the request.
const TICK: Duration = Duration::from_secs(15);

pub(super) struct Watch {
    stop: CancellationToken,
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    tick: Pin<Box<Sleep>>,
    has_begun: bool,
    silent: u32,
}

impl Watch {
    pub(super) fn new(stop: &CancellationToken) -> Self {
        Self {
            stop: stop.clone(),
            stopped: Box::pin(stop.clone().cancelled_owned()),
            tick: Box::pin(sleep(TICK)),
            has_begun: false,
            silent: 0,
        }
    }

    /// Records activity.
    pub(super) fn moved(&mut self) {
        self.silent = 0;
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    /// Whether the response that is about to be written is the last, as every one is during a restart.
    pub(super) fn ends_with_response(&self) -> bool {
        if isopod_connections::handover::is_draining() {
            self.stop.cancel();
        }
        self.is_stopped()
    }

    /// Whether the connection has been idle for `limit`, noticed up to one tick late. Call before each wait: it makes the
    /// task wake at the next tick and at shutdown. All calls must come from one task, whose waker the timer and the token
    /// keep.
    pub(super) fn is_silent(&mut self, limit: Duration, context: &mut Context<'_>) -> bool {
        if !self.has_begun {
            self.has_begun = true;
            let _ = self.stopped.as_mut().poll(context);
            let _ = self.tick.as_mut().poll(context);
        }
        while self.tick.is_elapsed() {
            self.silent += 1;
            self.tick.as_mut().reset(Instant::now() + TICK);
            let _ = self.tick.as_mut().poll(context);
        }
        // The first tick may come right after the last activity.
        TICK * self.silent.saturating_sub(1) >= limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Poll;

    #[tokio::test(start_paused = true)]
    async fn idle_timeout_fires_never_early_and_at_most_a_tick_late() {
        for limit in [60, 100, 3600].map(Duration::from_secs) {
            let mut watch = Watch::new(&CancellationToken::new());
            sleep(TICK - Duration::from_secs(1)).await;
            watch.moved();
            let moved = Instant::now();
            poll_fn(|context| if watch.is_silent(limit, context) { Poll::Ready(()) } else { Poll::Pending })
                .await;
            assert!((limit..=limit + TICK).contains(&moved.elapsed()), "{limit:?}: {:?}", moved.elapsed());
        }
    }
}
