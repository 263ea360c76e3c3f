//! The event queue, ordered by time and then by insertion.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use bytes::Bytes;

use super::member::{Output, PeerMessage};
use crate::history::{Delivery, Outcome};

/// An event in the simulation's queue.
pub(crate) enum ScheduledEvent {
    /// A member's clock ticks.
    Tick { member: u64, run: u64 },
    /// A member processes its inbox.
    Work { member: u64, run: u64 },
    /// A member's disk is done with a step, whose outputs may leave now.
    Finished { member: u64, run: u64, outputs: Vec<Output> },
    /// A message arrives.
    Message { to: u64, message: PeerMessage },
    /// A snapshot arrives.
    Snapshot { from: u64, to: u64, message: PeerMessage, chunks: Vec<Bytes> },
    /// A client begins its next request.
    Next { client: usize },
    /// A request arrives at a member.
    Request { client: usize, number: u64, member: u64 },
    /// An answer arrives at a client.
    Response { client: usize, number: u64, outcome: Outcome },
    /// A client stops waiting.
    Timeout { client: usize, number: u64 },
    /// A watcher connects.
    Attach { watcher: usize, generation: u64 },
    /// A response arrives at a watcher.
    Delivery { watcher: usize, generation: u64, delivery: Delivery },
    /// A machine is switched on.
    Start { member: u64, run: u64 },
    /// The next fault.
    Fault,
    /// All machines lose power.
    PowerCut,
    /// The next step of a change of membership.
    Change,
    /// A member learns that a peer's process has exited.
    Ended { member: u64, peer: u64 },
    /// A member that was removed is switched off, whether it knows or not.
    Retire { member: u64 },
}

impl ScheduledEvent {
    /// What goes into the trace.
    pub(crate) fn fingerprint(&self) -> [u64; 3] {
        match self {
            ScheduledEvent::Tick { member, run } => [1, *member, *run],
            ScheduledEvent::Work { member, run } => [2, *member, *run],
            ScheduledEvent::Finished { member, outputs, .. } => [3, *member, outputs.len() as u64],
            ScheduledEvent::Message { to, message } => [4, *to, message.from()],
            ScheduledEvent::Snapshot { from, to, chunks, .. } => {
                [5, from << 8 | to, chunks.iter().map(|chunk| chunk.len() as u64).sum()]
            }
            ScheduledEvent::Next { client } => [6, *client as u64, 0],
            ScheduledEvent::Request { client, number, member } => {
                [7, (*client as u64) << 32 | member, *number]
            }
            ScheduledEvent::Response { client, outcome, .. } => {
                let revision = match outcome {
                    Outcome::Answered(answer) => answer.revision().unwrap_or_default() as u64,
                    Outcome::Refused(_) => u64::MAX,
                    Outcome::Unknown => u64::MAX - 1,
                };
                [8, *client as u64, revision]
            }
            ScheduledEvent::Timeout { client, number } => [9, *client as u64, *number],
            ScheduledEvent::Attach { watcher, generation } => [10, *watcher as u64, *generation],
            ScheduledEvent::Delivery { watcher, delivery, .. } => {
                [11, *watcher as u64, delivery.revision as u64]
            }
            ScheduledEvent::Start { member, run } => [12, *member, *run],
            ScheduledEvent::Fault => [13, 0, 0],
            ScheduledEvent::Change => [14, 0, 0],
            ScheduledEvent::PowerCut => [15, 0, 0],
            ScheduledEvent::Retire { member } => [16, *member, 0],
            ScheduledEvent::Ended { member, peer } => [17, *member, *peer],
        }
    }
}

struct Entry {
    at: u64,
    sequence: u64,
    happening: ScheduledEvent,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Entry) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Entry) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Entry) -> Ordering {
        (self.at, self.sequence).cmp(&(other.at, other.sequence))
    }
}

/// The queue.
#[derive(Default)]
pub(crate) struct Queue {
    heap: BinaryHeap<Reverse<Entry>>,
    sequence: u64,
}

impl Queue {
    pub(crate) fn push(&mut self, at: u64, happening: ScheduledEvent) {
        self.sequence += 1;
        self.heap.push(Reverse(Entry { at, sequence: self.sequence, happening }));
    }

    /// Pops the next event unless it is after `end`. Simultaneous events keep their order.
    pub(crate) fn pop_until(&mut self, end: u64) -> Option<(u64, ScheduledEvent)> {
        self.heap.peek().filter(|Reverse(entry)| entry.at <= end)?;
        self.heap.pop().map(|Reverse(entry)| (entry.at, entry.happening))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simultaneous_events_stay_in_fifo_order_across_a_deadline() {
        let mut queue = Queue::default();
        for client in 0..3 {
            queue.push(10, ScheduledEvent::Next { client });
        }
        assert!(queue.pop_until(9).is_none());
        for client in 0..3 {
            let next = queue.pop_until(10);
            assert!(matches!(next, Some((10, ScheduledEvent::Next { client: next })) if next == client));
        }
        assert!(queue.pop_until(u64::MAX).is_none());
    }
}
