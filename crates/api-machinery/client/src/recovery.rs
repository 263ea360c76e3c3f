//! Asks all watches of this process to recover, when one part of it finds that they cannot be trusted.
//!
//! The watches of a node belong to half a dozen components, but share the network path and the store. Only the kubelet
//! writes and watches often enough to notice a fault of those, so the requests are process-wide.

use std::sync::LazyLock;

use tokio::sync::{Notify, watch};

/// What a watch is asked to do, mildest first. Each includes the milder ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remedy {
    /// Cut a back-off short, because the API server is reachable again.
    Retry,
    /// Resume on a new connection.
    Reconnect,
    /// List again, because the store has lost changes that the watch may have delivered.
    Relist,
}

const STRONGEST_FIRST: [Remedy; 3] = [Remedy::Relist, Remedy::Reconnect, Remedy::Retry];

/// How often each remedy was requested.
type Counts = [u64; STRONGEST_FIRST.len()];

static REQUESTS: LazyLock<watch::Sender<Counts>> = LazyLock::new(watch::Sender::default);
pub(crate) static FAIL_OVER: Notify = Notify::const_new();

/// Applies a remedy to all watches of this process.
pub fn request(remedy: Remedy) {
    Requests::of_process().send(remedy);
}

/// Makes [`crate::Servers`] leave its API server although that passes its health check, or else open new connections.
pub fn fail_over() {
    FAIL_OVER.notify_one();
}

/// The requests that one watch has yet to follow.
pub(crate) struct Requests {
    sender: watch::Sender<Counts>,
    receiver: watch::Receiver<Counts>,
    followed: Counts,
}

impl Requests {
    pub(crate) fn of_process() -> Self {
        Self::of(REQUESTS.clone())
    }

    pub(crate) fn of(sender: watch::Sender<Counts>) -> Self {
        let mut receiver = sender.subscribe();
        let followed = *receiver.borrow_and_update();
        Self { sender, receiver, followed }
    }

    /// Makes a request of all other watches.
    pub(crate) fn send(&mut self, remedy: Remedy) {
        self.sender.send_modify(|counts| counts[remedy as usize] += 1);
        self.followed[remedy as usize] += 1;
    }

    /// Waits for requests, and returns the strongest. Cancel safe.
    pub(crate) async fn next(&mut self) -> Remedy {
        loop {
            // The sender lives in `self`, so waiting cannot fail.
            let _ = self.receiver.changed().await;
            let counts = *self.receiver.borrow_and_update();
            let before = std::mem::replace(&mut self.followed, counts);
            let is_new = |remedy: &Remedy| counts[*remedy as usize] > before[*remedy as usize];
            if let Some(remedy) = STRONGEST_FIRST.into_iter().find(is_new) {
                return remedy;
            }
        }
    }
}
