//! Decides when a connection lends its thread for a write: see `engine/lone.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use isopod_http_connection::PollHooks;

use crate::engine::lend_thread;

/// Counts the requests of all connections of a server: one that finds nobody else's since its last is alone.
#[derive(Clone, Default)]
pub(super) struct Arrivals(Arc<AtomicUsize>);

/// What one connection knows of that.
pub(super) struct ThreadLending {
    arrivals: Arrivals,
    /// How many there had been after this connection's last.
    seen: usize,
    /// Whether the last request came alone: no other connection has had one since the one before.
    alone: bool,
    /// Once a turn: the answer leaves at its end.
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
