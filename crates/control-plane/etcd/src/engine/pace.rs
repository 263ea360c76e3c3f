//! Throttles checkpoint I/O while clients are writing.
//!
//! The checkpoint uses the disk only half of the time, because flushing hundreds of megabytes at once would stall every
//! writer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::checkpoint;
use crate::member::Shared;

/// The longest pause after a block.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// Throttles a checkpoint to half of the time while clients are writing.
pub(super) struct Pace {
    shared: Arc<Shared>,
    stop: Arc<AtomicBool>,
    /// When the current stretch of work began, and the commit index at that time.
    since: Instant,
    index: u64,
}

impl Pace {
    /// Creates the throttle for a new checkpoint, which is aborted once `stop` is set.
    pub(super) fn new(shared: Arc<Shared>, stop: Arc<AtomicBool>) -> Pace {
        let index = shared.raft_index();
        Pace { shared, stop, since: Instant::now(), index }
    }
}

impl checkpoint::Pace for Pace {
    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    #[allow(clippy::disallowed_methods, reason = "the thread is the checkpoint's own")]
    fn rest(&mut self) {
        let index = self.shared.raft_index();
        if index != self.index {
            std::thread::sleep(self.since.elapsed().min(PAUSE_MAX));
        }
        (self.since, self.index) = (Instant::now(), index);
    }
}
