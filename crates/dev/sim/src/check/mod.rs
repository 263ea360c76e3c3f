//! History checkers.
//!
//! Each is a pure function from the recorded history to the violations found. They trust nothing that a member reports
//! about itself: the final event history is checked for consistency, every response is compared with the model, and
//! every ordering with the recorder's clock.

pub mod agreement;
mod lease;
mod order;
pub mod search;
mod watch;

use crate::history::History;
use crate::model::{BadEvents, Versions};

/// A guarantee that was broken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The final history is inconsistent.
    #[error("the final history is inconsistent: {0}")]
    Events(#[from] BadEvents),
    /// Durability: what was acknowledged is not in the final history at its revision.
    #[error("lost: {operation}; the final history does not contain it (it ends at revision {last})")]
    Lost {
        /// The operation.
        operation: String,
        /// The last revision of the final history.
        last: i64,
    },
    /// Two writes claim the same revision.
    #[error("revision {revision} was assigned twice: {first}; {second}")]
    DuplicateRevision {
        /// The revision.
        revision: i64,
        /// The first that claims it.
        first: String,
        /// The second.
        second: String,
    },
    /// A change that no operation explains.
    #[error("the changes at revision {revision} match no operation: {events}")]
    Invented {
        /// The revision.
        revision: i64,
        /// The changes.
        events: String,
    },
    /// A rejected operation took effect.
    #[error("rejected, but applied at revision {revision}: {operation}")]
    Resurrected {
        /// The operation.
        operation: String,
        /// Where its changes are.
        revision: i64,
    },
    /// A response that does not match the model at its revision.
    #[error("wrong response: {operation}: expected {expected}, got {got}")]
    WrongResponse {
        /// The operation.
        operation: String,
        /// What the model says.
        expected: String,
        /// The actual response.
        got: String,
    },
    /// Linearizability: a later state was observed before the operation began.
    #[error("{operation} is stale: revision {seen} was observed before it began, by {witness}")]
    Stale {
        /// The operation.
        operation: String,
        /// The revision known by then.
        seen: i64,
        /// The observer.
        witness: String,
    },
    /// A client saw the revision decrease on a member that did not restart.
    #[error("{operation} is not monotonic: the same client and member had already reached revision {seen}")]
    Backwards {
        /// The operation.
        operation: String,
        /// The revision reported earlier.
        seen: i64,
    },
    /// No order of the operations on a key explains their answers.
    #[error("the operations on {key} are not linearizable ({operations} operations)")]
    Unordered {
        /// The key.
        key: String,
        /// How many operations there are.
        operations: usize,
    },
    /// A watcher's events differ from the history of its range.
    #[error("watch of {key} by client {client} from revision {start}: {problem}")]
    Watch {
        /// The watcher.
        client: u32,
        /// Its key.
        key: String,
        /// Where it began.
        start: i64,
        /// What is wrong.
        problem: watch::WatchViolation,
    },
    /// A lease ended although it had been renewed.
    #[error(
        "lease {lease:x} expired by {known_us} us (revision {revision}), but was renewed until {until_us} us"
    )]
    Expired {
        /// The lease.
        lease: i64,
        /// The revision at which its keys vanished.
        revision: i64,
        /// When that was known, in microseconds.
        known_us: u64,
        /// Until when the lease was to live, in microseconds.
        until_us: u64,
    },
    /// A member fails to start on an undamaged disk.
    #[error("member {member:x} does not start: {error}")]
    Start {
        /// The member.
        member: u64,
        /// The error.
        error: String,
    },
    /// The corruption check reported a difference where there is none.
    #[error("member {member:x} (0: the cluster) was falsely reported as corrupt")]
    FalseAlarm {
        /// The member.
        member: u64,
    },
    /// Liveness: the cluster does not converge after all faults are healed.
    #[error("the cluster does not recover: {0}")]
    Stuck(String),
    /// Members disagree.
    #[error("{0}")]
    Disagreement(#[from] agreement::Disagreement),
}

pub use watch::WatchViolation as WatchProblem;

/// Checks a history, and returns all violations.
pub fn check(history: &History) -> Vec<Violation> {
    let versions = match Versions::new(&history.events) {
        Ok(versions) => versions,
        Err(error) => return vec![error.into()],
    };
    let mut violations = Vec::new();
    let expiries = order::check(history, &versions, &mut violations);
    watch::check(history, &versions, &mut violations);
    lease::check(history, &expiries, &mut violations);
    search::check(history, &mut violations);
    violations
}
