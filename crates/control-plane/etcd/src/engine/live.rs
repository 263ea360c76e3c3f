//! The runtime environment of a member: its clock, peer transport, input queue and shutdown notifications.
//!
//! The state that the member itself publishes is in [`crate::member::Shared`], which does not depend on this module.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::queue::Queue;
use super::transport::Transport;
use crate::member::Watcher;

/// The live surroundings of an open member.
pub(crate) struct RuntimeState {
    started: Instant,
    /// The way to other members, once there is one.
    pub(crate) transport: OnceLock<Box<dyn Transport>>,
    /// The runtime whose threads may be lent for writes.
    pub(super) lender: OnceLock<tokio::runtime::Handle>,
    pub(crate) queue: Queue,
    /// Tells those who wait for it that compacted history has been freed.
    pub(super) scrubbed: Notify,
    pub(crate) stopped: CancellationToken,
    /// Set when this member has been removed from the group.
    pub(crate) removed: CancellationToken,
}

impl RuntimeState {
    /// Begins the member's time.
    pub(super) fn new() -> RuntimeState {
        RuntimeState {
            started: Instant::now(),
            transport: OnceLock::new(),
            lender: OnceLock::new(),
            queue: Queue::default(),
            scrubbed: Notify::new(),
            stopped: CancellationToken::new(),
            removed: CancellationToken::new(),
        }
    }

    /// Time since the store was opened: the clock of leases and tokens.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// The moment that a time of [`RuntimeState::now`] stands for.
    pub(super) fn instant(&self, time: Duration) -> Instant {
        self.started + time
    }

    /// Waits until a watcher's next step is worth a try, or the store stops.
    pub(crate) async fn news(&self, watcher: &Watcher) {
        tokio::select! {
            () = watcher.wait() => {}
            () = self.stopped.cancelled() => {}
        }
    }
}
