//! The queue of client requests and peer messages for the member's thread.

use std::collections::VecDeque;
use std::time::Instant;

use isopod_etcd_core::Command;
use isopod_kv::Error;
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use crate::member::{Change, Input, Outcome, Ticket};

/// Limit on queued commands. An fsync takes about a millisecond and covers everything queued, so a full queue means a
/// stalled disk, which a longer queue would only hide from clients.
const PENDING_MAX: usize = 8192;
/// Limit on the bytes of queued commands, which bounds memory use while the disk is stalled.
const PENDING_BYTES_MAX: usize = 64 << 20;
/// Limit on commands per batch, which bounds the time to sync and apply it.
const BATCH_MAX: usize = 1024;
/// Limit on bytes per batch.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// Limit on queued peer messages. More would not help a member that cannot keep up, and Raft retransmits.
const PEER_INPUTS_MAX: usize = 4096;
/// Limit on the bytes of queued peer messages.
const PEER_BYTES_MAX: usize = 64 << 20;

/// Delays a batch for writers that just got a response and are likely to write again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchWindow {
    /// The number of commands that ends the wait.
    pub(crate) enough: usize,
    /// When the wait ends at the latest.
    pub(crate) until: Instant,
}

/// A client request to the member.
#[derive(Debug)]
pub(crate) enum Request {
    Propose(Command),
    Read,
    KeepAlive(i64),
    TimeToLive(i64),
    Change(Change),
    MoveLeader(u64),
    HandOver,
}

impl Request {
    pub(crate) fn into_input(self, ticket: Ticket) -> Input {
        match self {
            Request::Propose(command) => Input::Propose { ticket, command },
            Request::Read => Input::Read { ticket },
            Request::KeepAlive(lease) => Input::KeepAlive { ticket, lease },
            Request::TimeToLive(lease) => Input::TimeToLive { ticket, lease },
            Request::Change(change) => Input::Change { ticket, change },
            Request::MoveLeader(target) => Input::MoveLeader { ticket, target },
            Request::HandOver => Input::HandOver { ticket },
        }
    }
}

/// The reply channel of a request.
pub(crate) type Waiter = oneshot::Sender<Result<Outcome, Error>>;

/// A request and its reply channel.
pub(crate) struct QueuedRequest {
    pub(crate) request: Request,
    pub(crate) bytes: usize,
    pub(crate) reply: Waiter,
}

/// The member's multi-producer, single-consumer queue.
#[derive(Default)]
pub(crate) struct Queue {
    inner: Mutex<Inner>,
    changed: Condvar,
}

#[derive(Default)]
struct Inner {
    pending: VecDeque<QueuedRequest>,
    bytes: usize,
    /// The number of queued commands that wakes the thread. Other requests wake it immediately.
    enough: usize,
    urgent: bool,
    /// From peers, with their size.
    inputs: VecDeque<(Input, usize)>,
    input_bytes: usize,
    stopping: bool,
    /// Set to make the thread re-evaluate its deadlines and other tasks.
    nudged: bool,
    checkpoints: Vec<oneshot::Sender<Result<(), Error>>>,
}

/// What the thread has to do.
#[derive(Default)]
pub(crate) struct Work {
    pub(crate) pending: Vec<QueuedRequest>,
    /// From peers.
    pub(crate) inputs: Vec<Input>,
    /// Requests for a checkpoint.
    pub(crate) checkpoints: Vec<oneshot::Sender<Result<(), Error>>>,
    /// Nothing more will come.
    pub(crate) stop: bool,
}

impl Queue {
    pub(crate) fn push(&self, pending: QueuedRequest) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        if inner.stopping {
            return Err(Error::Stopped);
        }
        if inner.pending.len() >= PENDING_MAX || inner.bytes + pending.bytes > PENDING_BYTES_MAX {
            return Err(Error::TooManyRequests);
        }
        inner.bytes += pending.bytes;
        inner.urgent |= !matches!(pending.request, Request::Propose(_));
        inner.pending.push_back(pending);
        let wake = inner.has_enough();
        drop(inner);
        if wake {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Queues an input from a peer. Returns false if it is dropped.
    pub(crate) fn push_input(&self, input: Input, bytes: usize) -> bool {
        let mut inner = self.inner.lock();
        let full = inner.inputs.len() >= PEER_INPUTS_MAX || inner.input_bytes + bytes > PEER_BYTES_MAX;
        // An empty queue accepts a message of any size.
        if inner.stopping || (full && !inner.inputs.is_empty()) {
            return false;
        }
        inner.input_bytes += bytes;
        inner.inputs.push_back((input, bytes));
        drop(inner);
        self.changed.notify_one();
        true
    }

    pub(crate) fn request_checkpoint(&self, reply: oneshot::Sender<Result<(), Error>>) {
        self.inner.lock().checkpoints.push(reply);
        self.nudge();
    }

    pub(crate) fn nudge(&self) {
        self.inner.lock().nudged = true;
        self.changed.notify_one();
    }

    /// Rejects new commands; queued ones are still processed.
    pub(crate) fn stop(&self) {
        self.inner.lock().stopping = true;
        self.changed.notify_one();
    }

    /// Rejects new and queued requests, because the member's thread has exited.
    pub(crate) fn close(&self) {
        let mut inner = self.inner.lock();
        inner.stopping = true;
        // Dropped after the lock is released, which notifies the requesters.
        let _refused = (std::mem::take(&mut inner.pending), std::mem::take(&mut inner.checkpoints));
        drop(inner);
    }

    /// Waits for work or until `deadline`. During a batch window, commands stay queued until there are enough.
    pub(crate) fn take(&self, deadline: Option<Instant>, gathering: Option<BatchWindow>) -> Work {
        let mut inner = self.inner.lock();
        inner.enough = gathering.map_or(1, |gathering| gathering.enough.min(BATCH_MAX));
        let mut gathering = gathering.map(|gathering| gathering.until);
        while !inner.has_enough() && inner.inputs.is_empty() && !inner.stopping && !inner.nudged {
            let Some(until) = gathering.into_iter().chain(deadline).min() else {
                self.changed.wait(&mut inner);
                continue;
            };
            if self.changed.wait_until(&mut inner, until).timed_out() {
                inner.enough = 1;
                if gathering.take().is_none() || deadline.is_some_and(|deadline| deadline <= until) {
                    break;
                }
            }
        }
        inner.nudged = false;
        let mut work = Work { checkpoints: std::mem::take(&mut inner.checkpoints), ..Work::default() };
        work.inputs = inner.inputs.drain(..).map(|(input, _)| input).collect();
        inner.input_bytes = 0;
        if inner.has_enough() || inner.stopping {
            inner.urgent = false;
            let mut bytes = 0;
            while work.pending.len() < BATCH_MAX && bytes < BATCH_BYTES_MAX {
                let Some(pending) = inner.pending.pop_front() else { break };
                bytes += pending.bytes;
                work.pending.push(pending);
            }
            inner.bytes -= bytes;
        }
        work.stop = inner.stopping && inner.pending.is_empty();
        work
    }

    pub(crate) fn len(&self) -> usize {
        self.inner.lock().pending.len()
    }
}

impl Inner {
    fn has_enough(&self) -> bool {
        !self.pending.is_empty() && (self.urgent || self.pending.len() >= self.enough)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const LONG: Duration = Duration::from_secs(60);

    fn push(queue: &Queue, request: Request) {
        let (reply, _) = oneshot::channel();
        queue.push(QueuedRequest { request, bytes: 1, reply }).expect("taken");
    }

    fn propose(queue: &Queue) {
        push(queue, Request::Propose(Command::default()));
    }

    fn gathering(enough: usize, time: Duration) -> Option<BatchWindow> {
        Some(BatchWindow { enough, until: Instant::now() + time })
    }

    #[test]
    fn proposals_are_held_until_the_batch_is_full_or_times_out() {
        let queue = Queue::default();
        propose(&queue);
        assert_eq!(queue.take(None, gathering(1, LONG)).pending.len(), 1, "one is enough for one");
        propose(&queue);
        propose(&queue);
        std::thread::scope(|scope| {
            let begun = Instant::now();
            let taken = scope.spawn(|| queue.take(None, gathering(3, LONG)));
            propose(&queue);
            assert_eq!(taken.join().expect("taken").pending.len(), 3);
            assert!(begun.elapsed() < LONG, "the third ends the wait");
        });
        propose(&queue);
        assert_eq!(
            queue.take(None, gathering(2, Duration::ZERO)).pending.len(),
            1,
            "no longer than was said"
        );
    }

    #[test]
    fn batching_does_not_delay_inputs_reads_deadlines_or_stop() {
        let queue = Queue::default();
        propose(&queue);
        assert!(queue.push_input(Input::Tick, 1));
        let work = queue.take(None, gathering(2, LONG));
        assert_eq!((work.inputs.len(), work.pending.len()), (1, 0), "a peer's message passes what is held");
        push(&queue, Request::Read);
        assert_eq!(queue.take(None, gathering(9, LONG)).pending.len(), 2, "a read takes along what is held");
        let begun = Instant::now();
        let work = queue.take(Some(begun), gathering(2, LONG));
        assert!(work.pending.is_empty() && begun.elapsed() < LONG, "a deadline passes a wait for writers");
        propose(&queue);
        queue.stop();
        let work = queue.take(None, gathering(2, LONG));
        assert!(work.stop && work.pending.len() == 1, "what waits is done before the end");
    }
}
