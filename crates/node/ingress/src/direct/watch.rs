//! Interrupts a wait on an idle timeout or on shutdown.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// How often activity is checked. A timer per request would cost more than parsing the request.
const TICK: Duration = Duration::from_secs(15);
/// Ticks without activity that make an idle timeout: at least 60 s.
const TICKS_MAX: u32 = 5;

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

    /// Whether the connection has been idle for too long. Call before each wait: it makes the task wake at the next
    /// tick and at shutdown. All calls must come from one task, whose waker the timer and the token keep.
    pub(super) fn is_silent(&mut self, context: &mut Context<'_>) -> bool {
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
        self.silent >= TICKS_MAX
    }
}
