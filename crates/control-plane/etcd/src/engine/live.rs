//! The runtime environment of a member: its clock, peer transport, input queue and shutdown notifications.
//!
//! The state that the member itself publishes is in [`crate::member::Shared`], which does not depend on this module.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use isopod_kv::{Code, Error};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::disk_health::StepTimer;
use super::queue::Queue;
use super::transport::Transport;
use crate::member::Watcher;

/// The clock, queue and peer transport of an open member.
pub(crate) struct RuntimeState {
    started: Instant,
    /// The peer transport, once it is set.
    pub(crate) transport: OnceLock<Box<dyn Transport>>,
    /// The runtime whose threads may be lent for writes.
    pub(super) lender: OnceLock<tokio::runtime::Handle>,
    pub(crate) queue: Queue,
    /// Notified when compacted history has been freed.
    pub(super) scrubbed: Notify,
    pub(crate) stopped: CancellationToken,
    /// Cancelled when this member is removed from the cluster.
    pub(crate) removed: CancellationToken,
    /// Cancelled when a write to the WAL fails.
    pub(super) wal_failed: CancellationToken,
    pub(super) step_timer: StepTimer,
    /// Notified when a value could not be read from its file.
    pub(super) unreadable_value: Notify,
    /// Describes a file that is damaged, and could not be repaired.
    pub(super) damage: Mutex<Option<String>>,
}

impl RuntimeState {
    /// Starts the member's clock.
    pub(super) fn new() -> RuntimeState {
        RuntimeState {
            started: Instant::now(),
            transport: OnceLock::new(),
            lender: OnceLock::new(),
            queue: Queue::default(),
            scrubbed: Notify::new(),
            stopped: CancellationToken::new(),
            removed: CancellationToken::new(),
            wal_failed: CancellationToken::new(),
            step_timer: StepTimer::default(),
            unreadable_value: Notify::new(),
            damage: Mutex::default(),
        }
    }

    /// Starts a repair if the error is that of a damaged value.
    pub(super) fn note(&self, error: &Error) {
        if error.code() == Code::DataLoss {
            self.unreadable_value.notify_one();
        }
    }

    /// Time since the store was opened: the clock of leases and tokens.
    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Converts a time from [`RuntimeState::now`] to an instant.
    pub(super) fn instant(&self, time: Duration) -> Instant {
        self.started + time
    }

    /// Waits until a watcher may have new events, or the store stops.
    pub(crate) async fn wait_for_events(&self, watcher: &Watcher) {
        tokio::select! {
            () = watcher.wait() => {}
            () = self.stopped.cancelled() => {}
        }
    }
}
