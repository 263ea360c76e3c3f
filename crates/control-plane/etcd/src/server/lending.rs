//! Decides when a connection lends its thread for a write: see `engine/lone.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use isopod_http_connection::PollHooks;

use crate::engine::lend_thread;

/// Counts requests over all connections, to detect a connection that is the only active one.
#[derive(Clone, Default)]
pub(super) struct Arrivals(Arc<AtomicUsize>);

/// One connection's state for that decision.
pub(super) struct ThreadLending {
    arrivals: Arrivals,
    /// The count after this connection's last request.
    seen: usize,
    /// Whether no other connection had a request between this one's last two.
    alone: bool,
    /// At most once per poll, since the response is sent at its end.
    lent: bool,
}

impl ThreadLending {
    pub(super) fn new(arrivals: Arrivals) -> ThreadLending {
        ThreadLending { arrivals, seen: 0, alone: false, lent: false }
    }
}

impl PollHooks for ThreadLending {
    fn begin(&mut self) {
        self.lent = false;
    }

    fn arrived(&mut self, count: usize) {
        let before = self.arrivals.0.fetch_add(count, Ordering::Relaxed);
        self.alone = before == self.seen;
        self.seen = before.wrapping_add(count);
    }

    fn poll_requests(&mut self, running: usize, poll: impl FnOnce()) {
        self.lent |= lend_thread(self.alone && running == 1 && !self.lent, poll);
    }
}
