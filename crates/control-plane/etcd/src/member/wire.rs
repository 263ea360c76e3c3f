//! The peer wire format.
//!
//! It is specific to isopod: protobuf, one message per frame. Raft messages have their own encoding here, so that
//! message types that are local to a member cannot be decoded from the network. The protobuf library used by the `raft`
//! crate does not limit recursion, so it never decodes external input.

use bytes::Bytes;
use prost::Message;
use raft::eraftpb::{self, EntryType, MessageType};

/// A message from one member to another.
#[derive(Clone, PartialEq, ::prost::Message)]
pub struct PeerMessage {
    #[prost(uint64, tag = "1")]
    pub(crate) from: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) to: u64,
    #[prost(oneof = "Body", tags = "3, 4, 5, 6, 7, 8, 9, 10, 11")]
    pub(crate) body: Option<Body>,
    #[prost(message, optional, tag = "12")]
    pub(crate) shortage: Option<WireShortage>,
}

/// A member that is short of space, as far as the sender knows; see `shortage.rs`.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub(crate) struct WireShortage {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) cause: u32,
}

/// The content of a peer message.
#[derive(Clone, PartialEq, ::prost::Oneof)]
pub(crate) enum Body {
    /// A Raft message.
    #[prost(message, tag = "3")]
    Raft(Box<RaftMessage>),
    /// Proposals for the leader to put into the log.
    #[prost(message, tag = "4")]
    Propose(Propose),
    /// The receiver's proposals that were not appended, usually because the sender is not the leader.
    #[prost(message, tag = "5")]
    Rejected(RejectedProposals),
    /// Renew a lease: only the leader knows when it expires.
    #[prost(message, tag = "6")]
    KeepAlive(PeerLeaseRequest),
    #[prost(message, tag = "7")]
    KeptAlive(PeerLeaseResponse),
    /// Requests a lease's remaining TTL.
    #[prost(message, tag = "8")]
    TimeToLive(PeerLeaseRequest),
    #[prost(message, tag = "9")]
    Remaining(PeerLeaseResponse),
    /// Requests a checksum of the receiver's state.
    #[prost(message, tag = "10")]
    Checksum(ChecksumRequest),
    #[prost(message, tag = "11")]
    Checked(Box<ChecksumResponse>),
}

/// Requests a checksum of the state after an entry. Safe to retry.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub(crate) struct ChecksumRequest {
    /// The entry's index. A member that has applied it must have reached both revisions below.
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    /// The revision after it.
    #[prost(int64, tag = "2")]
    pub(crate) revision: i64,
    /// The compacted revision after it.
    #[prost(sint64, tag = "3")]
    pub(crate) compacted: i64,
    /// Set for an initial check, which delays a member's startup.
    #[prost(bool, tag = "4")]
    pub(crate) urgent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub(crate) struct ChecksumResponse {
    /// The request that this answers.
    #[prost(message, required, tag = "1")]
    pub(crate) question: ChecksumRequest,
    /// The checksum; `None` while it is being computed, or if the state lacks the revision.
    #[prost(uint32, optional, tag = "2")]
    pub(crate) checksum: Option<u32>,
    /// Whether it is being computed.
    #[prost(bool, tag = "3")]
    pub(crate) working: bool,
    /// The responder's applied index, revision and compact revision.
    #[prost(uint64, tag = "4")]
    pub(crate) index: u64,
    #[prost(int64, tag = "5")]
    pub(crate) revision: i64,
    #[prost(sint64, tag = "6")]
    pub(crate) compacted: i64,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct Propose {
    /// Encoded proposals, in order.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(crate) proposals: Vec<Bytes>,
    /// Identifies this message within the sender's session, and in a rejection.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    /// The term in which the receiver is expected to be the leader.
    #[prost(uint64, tag = "3")]
    pub(crate) term: u64,
    /// Identifies the sender's process run.
    #[prost(uint64, tag = "4")]
    pub(crate) session: u64,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct RejectedProposals {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) sequences: Vec<u64>,
    /// The error text of a permanent failure; empty if the proposals may be retried.
    #[prost(string, tag = "2")]
    pub(crate) error: String,
    /// The number of the rejected message.
    #[prost(uint64, tag = "3")]
    pub(crate) number: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub(crate) struct PeerLeaseRequest {
    #[prost(uint64, tag = "1")]
    pub(crate) sequence: u64,
    #[prost(int64, tag = "2")]
    pub(crate) lease: i64,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct PeerLeaseResponse {
    #[prost(uint64, tag = "1")]
    pub(crate) sequence: u64,
    /// An etcd error text; empty on success.
    #[prost(string, tag = "2")]
    pub(crate) error: String,
    /// The granted TTL, in seconds.
    #[prost(int64, tag = "3")]
    pub(crate) granted_s: i64,
    /// The remaining TTL, in seconds.
    #[prost(int64, tag = "4")]
    pub(crate) remaining_s: i64,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct RaftMessage {
    #[prost(uint32, tag = "1")]
    pub(crate) kind: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) log_term: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) index: u64,
    #[prost(message, repeated, tag = "5")]
    pub(crate) entries: Vec<WireEntry>,
    #[prost(uint64, tag = "6")]
    pub(crate) commit: u64,
    #[prost(uint64, tag = "7")]
    pub(crate) commit_term: u64,
    #[prost(message, optional, tag = "8")]
    pub(crate) snapshot: Option<WireSnapshot>,
    #[prost(uint64, tag = "9")]
    pub(crate) request_snapshot: u64,
    #[prost(bool, tag = "10")]
    pub(crate) reject: bool,
    #[prost(uint64, tag = "11")]
    pub(crate) reject_hint: u64,
    #[prost(bytes = "bytes", tag = "12")]
    pub(crate) context: Bytes,
}

#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct WireEntry {
    #[prost(bool, tag = "1")]
    pub(crate) reconfiguration: bool,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

/// A snapshot's metadata. Its content is sent separately.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct WireSnapshot {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub(crate) learners: Vec<u64>,
}

/// The Raft message types that are sent to peers, with wire numbers that must never change.
const KINDS: [(u32, MessageType); 12] = [
    (1, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgRequestVote),
    (4, MessageType::MsgRequestVoteResponse),
    (5, MessageType::MsgSnapshot),
    (6, MessageType::MsgHeartbeat),
    (7, MessageType::MsgHeartbeatResponse),
    (8, MessageType::MsgTimeoutNow),
    (9, MessageType::MsgReadIndex),
    (10, MessageType::MsgReadIndexResp),
    (11, MessageType::MsgRequestPreVote),
    (12, MessageType::MsgRequestPreVoteResponse),
];

/// A peer message that cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// It is not valid protobuf.
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    /// It has no body that this version knows.
    #[error("unknown message type")]
    UnknownType,
}

impl PeerMessage {
    pub(crate) fn new(from: u64, to: u64, body: Body) -> PeerMessage {
        PeerMessage { from, to, body: Some(body), shortage: None }
    }

    /// Wraps a Raft message; `None` if its type is local.
    pub(crate) fn raft(message: eraftpb::Message) -> Option<PeerMessage> {
        let (from, to) = (message.from, message.to);
        let message = RaftMessage::new(message)?;
        Some(PeerMessage::new(from, to, Body::Raft(Box::new(message))))
    }

    /// The sender.
    pub fn from(&self) -> u64 {
        self.from
    }

    /// The receiver.
    pub fn to(&self) -> u64 {
        self.to
    }

    /// Encodes the message for the wire.
    pub fn encode(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// Decodes the output of [`PeerMessage::encode`].
    ///
    /// # Errors
    /// The message is malformed.
    pub fn decode(bytes: Bytes) -> Result<PeerMessage, MessageError> {
        let message = <PeerMessage as Message>::decode(bytes)?;
        if message.body.is_none() {
            return Err(MessageError::UnknownType);
        }
        Ok(message)
    }

    /// The position of the snapshot that goes with this message.
    pub(crate) fn snapshot(&self) -> Option<&WireSnapshot> {
        match &self.body {
            Some(Body::Raft(raft)) => raft.snapshot.as_ref(),
            _ => None,
        }
    }
}

impl RaftMessage {
    fn new(mut message: eraftpb::Message) -> Option<RaftMessage> {
        let (kind, _) = KINDS.into_iter().find(|(_, kind)| *kind == message.get_msg_type())?;
        let entries = message.take_entries().into_iter().map(|mut entry| WireEntry {
            reconfiguration: entry.get_entry_type() != EntryType::EntryNormal,
            term: entry.term,
            index: entry.index,
            data: entry.take_data(),
        });
        let entries = entries.collect();
        let snapshot = message.has_snapshot().then(|| {
            let metadata = message.get_snapshot().get_metadata();
            WireSnapshot {
                index: metadata.index,
                term: metadata.term,
                voters: metadata.get_conf_state().voters.clone(),
                learners: metadata.get_conf_state().learners.clone(),
            }
        });
        Some(RaftMessage {
            kind,
            term: message.term,
            log_term: message.log_term,
            index: message.index,
            entries,
            commit: message.commit,
            commit_term: message.commit_term,
            snapshot,
            request_snapshot: message.request_snapshot,
            reject: message.reject,
            reject_hint: message.reject_hint,
            context: message.take_context(),
        })
    }

    /// Converts to a Raft message; `None` if the type is unknown or does not match the presence of a snapshot.
    pub(crate) fn into_raft(self, from: u64, to: u64) -> Option<eraftpb::Message> {
        let (_, kind) = KINDS.into_iter().find(|(number, _)| *number == self.kind)?;
        if self.snapshot.is_some() != (kind == MessageType::MsgSnapshot) {
            return None;
        }
        let mut message = eraftpb::Message {
            from,
            to,
            term: self.term,
            log_term: self.log_term,
            index: self.index,
            commit: self.commit,
            commit_term: self.commit_term,
            request_snapshot: self.request_snapshot,
            reject: self.reject,
            reject_hint: self.reject_hint,
            context: self.context,
            ..eraftpb::Message::default()
        };
        message.set_msg_type(kind);
        message.set_entries(self.entries.into_iter().map(WireEntry::into_raft).collect());
        if let Some(snapshot) = self.snapshot {
            let metadata = message.mut_snapshot().mut_metadata();
            metadata.index = snapshot.index;
            metadata.term = snapshot.term;
            metadata.mut_conf_state().voters = snapshot.voters;
            metadata.mut_conf_state().learners = snapshot.learners;
        }
        Some(message)
    }
}

impl WireEntry {
    fn into_raft(self) -> eraftpb::Entry {
        let mut entry = eraftpb::Entry {
            term: self.term,
            index: self.index,
            data: self.data,
            ..eraftpb::Entry::default()
        };
        if self.reconfiguration {
            entry.set_entry_type(EntryType::EntryConfChange);
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append() -> eraftpb::Message {
        let mut message =
            eraftpb::Message { from: 1, to: 2, term: 5, index: 9, commit: 8, ..Default::default() };
        message.set_msg_type(MessageType::MsgAppend);
        let mut entry = eraftpb::Entry { index: 10, term: 5, data: "abc".into(), ..Default::default() };
        entry.set_entry_type(EntryType::EntryConfChange);
        message.set_entries(vec![entry].into());
        message
    }

    #[test]
    fn raft_messages_round_trip() {
        let mut snapshot = eraftpb::Message { from: 1, to: 2, term: 5, ..Default::default() };
        snapshot.set_msg_type(MessageType::MsgSnapshot);
        let metadata = snapshot.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (7, 3);
        metadata.mut_conf_state().voters = vec![1, 2];
        for message in [append(), snapshot] {
            let sent = PeerMessage::raft(message.clone()).expect("it travels");
            let received = PeerMessage::decode(sent.encode()).expect("decodes");
            let Some(Body::Raft(raft)) = received.body else { panic!("another message") };
            assert_eq!(raft.into_raft(1, 2), Some(message));
        }
    }

    #[test]
    fn local_messages_are_not_sent_and_corrupt_bytes_do_not_panic() {
        let mut local = eraftpb::Message::default();
        local.set_msg_type(MessageType::MsgHup);
        assert_eq!(PeerMessage::raft(local), None);
        let bytes = PeerMessage::raft(append()).expect("it travels").encode();
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 0x55;
            if let Ok(PeerMessage { body: Some(Body::Raft(raft)), .. }) = PeerMessage::decode(damaged.into())
            {
                let _ = raft.into_raft(1, 2);
            }
            let _ = PeerMessage::decode(bytes.slice(..at));
        }
    }
}
