//! Limits in bytes on the events that a cache keeps alive, for clients that resume and for watchers that lag.

use crate::limits;

/// Weight of the ring beyond which even its last [`limits::EVENT_RING_MIN`] events are dropped.
const RING_BYTES_HARD_MAX: usize = 4 * limits::EVENT_RING_BYTES_MAX;
/// Weight of a watcher's queue beyond which the watcher is dropped: dozens of the largest updates.
const QUEUE_BYTES_MAX: usize = 128 << 20;

/// Whether a ring of this size must drop its oldest event.
pub(super) fn ring_overflows(events: usize, bytes: usize) -> bool {
    events > limits::EVENT_RING_MAX
        || (events > limits::EVENT_RING_MIN && bytes > limits::EVENT_RING_BYTES_MAX)
        || (events > 1 && bytes > RING_BYTES_HARD_MAX)
}

/// An upper bound on the weight of a watcher's queue, kept by the sender, which only sees the queue's length.
#[derive(Debug, Default)]
pub(super) struct QueueWeight {
    bytes: usize,
    /// The heaviest event since the queue was last empty.
    heaviest: usize,
}

impl QueueWeight {
    /// Accounts for an event that follows `queued` others; false if the queue exceeds its weight limit.
    pub(super) fn add(&mut self, queued: usize, weight: usize) -> bool {
        self.bytes = self.bytes.min(queued * self.heaviest) + weight;
        self.heaviest = if queued == 0 { weight } else { self.heaviest.max(weight) };
        self.bytes <= QUEUE_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = 2 << 20;

    #[test]
    fn a_stalled_watcher_is_dropped_by_weight_and_one_that_reads_is_not() {
        let mut stalled = QueueWeight::default();
        assert_eq!((0..limits::WATCHER_QUEUE_MAX).position(|queued| !stalled.add(queued, LARGE)), Some(64));
        let mut reading = QueueWeight::default();
        assert!((0..10_000).all(|sent| reading.add(sent.min(10), LARGE)));
        let mut mixed = QueueWeight::default();
        assert!((0..1000).all(|queued| mixed.add(queued, if queued % 100 == 0 { LARGE } else { 1000 })));
    }
}
