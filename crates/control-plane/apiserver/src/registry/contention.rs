//! Retries of a write that lost its compare-and-swap to another write of the same object.
//!
//! As upstream's `GuaranteedUpdate`, a write is retried until its request's deadline; only a client's own precondition
//! ends in 409 Conflict. Retrying alone takes work quadratic in the number of writers, admission webhooks included, and
//! may starve one of them. So writers that keep losing queue up per object. The queue is an optimisation: the store's
//! compare-and-swap still decides, also between API servers.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use isopod_api::status::Status;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

use super::storage::CurrentObject;
use super::write::Write;

/// Conflicts after which a write queues. One with a precondition fails after its first, and so never waits.
const CONFLICTS_BEFORE_QUEUEING: u32 = 2;
/// Longest time that a queue may stand still before its writers try anyway: the head may be waiting for a slow
/// webhook, or for one that writes the same object.
const STALL_MAX: Duration = Duration::from_secs(2);

/// The writers of one object, first come first served.
#[derive(Default)]
struct Queue {
    head: Arc<tokio::sync::Mutex<()>>,
    /// How many writers have reached the head.
    served: AtomicU64,
}

/// The head of a queue, until it is dropped.
struct Head {
    _guard: OwnedMutexGuard<()>,
    _queue: Arc<Queue>,
}

impl Queue {
    /// Waits for the head of the queue; `None` if the queue stalls.
    async fn reach_head(self: Arc<Self>) -> Option<Head> {
        let mut waiting = std::pin::pin!(Arc::clone(&self.head).lock_owned());
        loop {
            let served = self.served.load(Ordering::Relaxed);
            if let Ok(guard) = tokio::time::timeout(STALL_MAX, &mut waiting).await {
                self.served.fetch_add(1, Ordering::Relaxed);
                return Some(Head { _guard: guard, _queue: self });
            }
            if self.served.load(Ordering::Relaxed) == served {
                return None;
            }
        }
    }
}

/// The queues of contended objects by store key. There are no more of them than writes in flight.
#[derive(Default)]
pub(super) struct Queues(Mutex<HashMap<String, Weak<Queue>>>);

impl Queues {
    fn of(&self, key: String) -> Arc<Queue> {
        let mut queues = self.0.lock();
        queues.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            queues.retain(|_, queue| queue.strong_count() > 0);
            let queue = Arc::default();
            queues.insert(key, Arc::downgrade(&queue));
            queue
        })
    }
}

/// The retry state of one write. Dropping it lets the next writer in the queue go.
#[derive(Default)]
pub(super) struct Retries {
    conflicts: u32,
    head: Option<Head>,
}

impl Retries {
    /// Waits until `write` may try again, and returns the object to start from. `found` is what the conflict showed.
    ///
    /// # Errors
    /// 504 once the request's deadline has passed.
    pub(super) async fn after_conflict(
        &mut self,
        write: &Write<'_>,
        found: Option<CurrentObject>,
    ) -> Result<Option<CurrentObject>, Status> {
        let left = time_left(write.ctx.deadline)?;
        self.conflicts += 1;
        if self.conflicts < CONFLICTS_BEFORE_QUEUEING || self.head.is_some() {
            return Ok(found);
        }
        let stored = &write.resource.stored;
        let queue = write.writer.queues.of(stored.store_key(write.namespace, write.name));
        self.head = tokio::time::timeout(left, queue.reach_head()).await.map_err(|_| timed_out())?;
        stored.current(write.namespace, write.name).await
    }
}

/// The time until a request's deadline.
///
/// # Errors
/// 504 if there is none left.
pub(crate) fn time_left(deadline: Instant) -> Result<Duration, Status> {
    deadline.checked_duration_since(Instant::now()).ok_or_else(timed_out)
}

fn timed_out() -> Status {
    Status::timeout("request did not complete within requested timeout")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writers_wait_as_long_as_the_queue_moves() {
        let queues = Queues::default();
        let write = async |takes: Duration| {
            let head = queues.of("a".into()).reach_head().await;
            tokio::time::sleep(takes).await;
            head.is_some()
        };
        assert_eq!(futures::future::join_all([STALL_MAX / 2; 10].map(write)).await, [true; 10]);
        assert_eq!(futures::future::join_all([STALL_MAX * 2; 2].map(write)).await, [true, false]);
    }

    #[test]
    fn write_queue_is_removed_once_it_has_no_writers() {
        let queues = Queues::default();
        let held = queues.of("a".into());
        assert!(Arc::ptr_eq(&held, &queues.of("a".into())));
        for key in ["b", "c", "d"] {
            assert!(!Arc::ptr_eq(&held, &queues.of(key.into())));
        }
        assert_eq!(queues.0.lock().len(), 2);
    }
}
