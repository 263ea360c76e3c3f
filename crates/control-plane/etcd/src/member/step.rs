//! Inputs and outputs of a member's step.

use isopod_etcd_core::{Command, Reply};
use isopod_kv::Error;

use super::membership::Change;
use super::snapshot::{OutgoingSnapshot, ReceivedSnapshot};
use super::wire::PeerMessage;

/// A member as listed.
pub type MemberInfo = isopod_kv::Member;

/// Correlates an input with the output that answers it. Chosen by the caller, unique per [`Member`].
pub type Ticket = u64;

/// An input to a step.
#[derive(Debug)]
pub enum Input {
    /// A heartbeat interval has elapsed.
    Tick,
    /// Proposes a command.
    Propose {
        /// Returned in [`Output::Done`].
        ticket: Ticket,
        /// The command.
        command: Command,
    },
    /// A linearizable read: done once the state contains every write acknowledged before it.
    Read {
        /// Returned in [`Output::Done`].
        ticket: Ticket,
    },
    /// Renews a lease.
    KeepAlive {
        /// Returned in [`Output::Done`].
        ticket: Ticket,
        /// The lease's ID.
        lease: i64,
    },
    /// Requests a lease's remaining TTL.
    TimeToLive {
        /// Returned in [`Output::Done`].
        ticket: Ticket,
        /// The lease's ID.
        lease: i64,
    },
    /// Changes the membership.
    Change {
        /// Returned in [`Output::Done`].
        ticket: Ticket,
        /// The change.
        change: Change,
    },
    /// Transfers leadership.
    MoveLeader {
        /// Returned in [`Output::Done`].
        ticket: Ticket,
        /// The new leader.
        target: u64,
    },
    /// Transfers leadership to any other voter before a shutdown.
    HandOver {
        /// Returned in [`Output::Done`].
        ticket: Ticket,
    },
    /// A message from a peer.
    Message(PeerMessage),
    /// A connection to a peer was established.
    Connected {
        /// The peer.
        peer: u64,
    },
    /// A message to a peer was probably lost, or the connection was.
    Unreachable {
        /// The peer.
        peer: u64,
    },
    /// A peer's process appears to have exited. This is a hint; safety does not depend on it.
    Ended {
        /// The peer.
        peer: u64,
    },
    /// A snapshot was received completely.
    Snapshot(Box<ReceivedSnapshot>),
    /// The result of sending an [`Output::Snapshot`].
    SnapshotSent {
        /// The receiver.
        to: u64,
        /// Whether the peer received all of it.
        delivered: bool,
    },
}

/// An action or notification produced by a step.
#[derive(Debug)]
pub enum Output {
    /// Send this to a peer; it may get lost.
    Send {
        /// The receiver.
        to: u64,
        /// What to send.
        message: PeerMessage,
    },
    /// Send this to a peer, and report the result with [`Input::SnapshotSent`].
    Snapshot(OutgoingSnapshot),
    /// A request has completed. After a timeout error it is unknown whether it took effect.
    Done {
        /// The request's ticket.
        ticket: Ticket,
        /// The outcome.
        result: Result<Outcome, Error>,
    },
    /// The leader or the term has changed.
    Leader {
        /// Its ID; 0 for none.
        leader: u64,
        /// The term.
        term: u64,
    },
    /// The membership has changed.
    Membership,
    /// This member has been removed from the cluster, and should shut down.
    Removed,
}

/// The result of a successful request.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// The response to a command.
    Applied(Reply),
    /// The state is current enough for the linearizable read.
    Read,
    /// The lease was renewed.
    KeptAlive {
        /// The granted TTL, in seconds.
        ttl_s: i64,
    },
    /// The TTL of a lease.
    Remaining {
        /// The granted TTL, in seconds.
        granted_s: i64,
        /// The remaining TTL, in seconds.
        remaining_s: i64,
    },
    /// The member list after a membership change.
    Members(Vec<MemberInfo>),
    /// Leadership was transferred.
    Moved,
}
