//! The payload of a log entry: the proposing member, a sequence number, and the command or membership change.
//!
//! The member that received a request responds when it applies the entry, whichever member was the leader. It finds the
//! request by origin and sequence number. Sequence numbers are unique across restarts, since an entry may outlive the
//! process that proposed it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use isopod_etcd_core::Command;
use prost::Message;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType};

use super::membership::{Change, StoredChange};

/// One entry's content. Encoded: kind u8, origin u64, sequence u64, payload.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Proposal {
    /// The member that proposed it.
    pub(crate) origin: u64,
    pub(crate) sequence: u64,
    pub(crate) payload: Payload,
}

/// What is proposed.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Payload {
    Command(Command),
    Change(StoredChange),
}

/// A log entry that cannot be decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("the proposal is too short")]
    TooShort,
    #[error("unknown proposal kind {0}")]
    UnknownKind(u8),
    #[error("failed to decode command: {0}")]
    Command(prost::DecodeError),
    #[error("the command is unknown to this version")]
    UnknownCommand,
    #[error("failed to decode membership change: {0}")]
    Change(prost::DecodeError),
    #[error("the membership change is unknown to this version")]
    UnknownChange,
}

const HEAD_BYTES: usize = 17;
/// Kinds of payloads. A kind is never given a new meaning; an unknown one stops a member, like an unknown command.
const COMMAND: u8 = 1;
const CHANGE: u8 = 2;

impl Proposal {
    pub(crate) fn encode(&self) -> Bytes {
        let (kind, length) = match &self.payload {
            Payload::Command(command) => (COMMAND, command.encoded_len()),
            Payload::Change(change) => (CHANGE, change.encoded_len()),
        };
        let mut bytes = BytesMut::with_capacity(HEAD_BYTES + length);
        bytes.put_u8(kind);
        bytes.put_u64_le(self.origin);
        bytes.put_u64_le(self.sequence);
        match &self.payload {
            Payload::Command(command) => command.encode(&mut bytes),
            Payload::Change(change) => change.encode(&mut bytes),
        }
        .expect("a buffer of the right size");
        bytes.freeze()
    }

    /// Reads the origin and sequence number without decoding the payload.
    pub(crate) fn head(data: &[u8]) -> Option<(u64, u64)> {
        let mut head = data.get(1..HEAD_BYTES)?;
        Some((head.get_u64_le(), head.get_u64_le()))
    }

    pub(crate) fn decode(data: &[u8]) -> Result<Proposal, EntryError> {
        let (origin, sequence) = Proposal::head(data).ok_or(EntryError::TooShort)?;
        // Decoding from a slice copies keys and values, so they do not keep the entry alive.
        let payload = &data[HEAD_BYTES..];
        let payload = match data[0] {
            COMMAND => Payload::Command(command(payload)?),
            CHANGE => Payload::Change(change(payload)?),
            kind => return Err(EntryError::UnknownKind(kind)),
        };
        Ok(Proposal { origin, sequence, payload })
    }

    /// Decodes a command whose keys and values are slices of `data`.
    pub(super) fn borrowed_command(data: &Bytes) -> Option<Command> {
        let is_command = data.len() >= HEAD_BYTES && data[0] == COMMAND;
        is_command.then(|| Command::decode(data.slice(HEAD_BYTES..)).ok()).flatten()
    }

    /// Converts an entry of a version 1 WAL, which was a bare command.
    pub(crate) fn of_version_1(command: &[u8]) -> Vec<u8> {
        let mut data = vec![0; HEAD_BYTES];
        data[0] = COMMAND;
        data.extend_from_slice(command);
        data
    }
}

/// Raft's `ConfChange` with the same tags, and the proposal as its context. It is decoded here because Raft's decoder
/// is not safe for untrusted input.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
struct Reconfiguration {
    #[prost(int32, tag = "2")]
    change_type: i32,
    #[prost(uint64, tag = "3")]
    node_id: u64,
    #[prost(bytes = "bytes", tag = "4")]
    proposal: bytes::Bytes,
}

/// Decodes an entry; `None` for the empty entry that starts a leader's term.
pub(super) fn content(entry: &Entry) -> Result<Option<Proposal>, EntryError> {
    if entry.get_entry_type() != EntryType::EntryNormal {
        let change = Reconfiguration::decode(&entry.data[..]).map_err(EntryError::Change)?;
        return Proposal::decode(&change.proposal).map(Some);
    }
    if entry.data.is_empty() { Ok(None) } else { Proposal::decode(&entry.data).map(Some) }
}

/// The `ConfChange` for a membership change, if Raft needs one.
pub(super) fn reconfiguration(change: &Change, proposal: bytes::Bytes) -> Option<ConfChange> {
    let kind = match change {
        Change::Add(member) if member.is_learner => ConfChangeType::AddLearnerNode,
        Change::Add(_) | Change::Promote(_) => ConfChangeType::AddNode,
        Change::Remove(_) => ConfChangeType::RemoveNode,
        Change::Update(_) | Change::Publish(_) => return None,
    };
    let mut raft = ConfChange { node_id: change.member_id(), context: proposal, ..ConfChange::default() };
    raft.set_change_type(kind);
    Some(raft)
}

fn command(payload: &[u8]) -> Result<Command, EntryError> {
    let command = Command::decode(payload).map_err(EntryError::Command)?;
    // An unknown operation decodes to none. A member that skipped it would differ from the others from here on.
    if command.op.is_none() && !payload.is_empty() {
        return Err(EntryError::UnknownCommand);
    }
    Ok(command)
}

fn change(payload: &[u8]) -> Result<StoredChange, EntryError> {
    let change = StoredChange::decode(payload).map_err(EntryError::Change)?;
    if change.change.is_none() {
        return Err(EntryError::UnknownChange);
    }
    Ok(change)
}

#[cfg(test)]
mod tests {
    use isopod_etcd_core::Op;
    use isopod_kv::PutRequest;

    use super::*;

    #[test]
    fn proposals_round_trip_and_rubbish_is_refused() {
        let put = Payload::Command(Op::Put(PutRequest::new("a", "1")).into());
        let remove = Payload::Change(StoredChange { change: Some(Change::Remove(7)) });
        for payload in [put, remove] {
            let proposal = Proposal { origin: 3, sequence: 1 << 40, payload };
            let data = proposal.encode();
            assert_eq!(Proposal::head(&data), Some((3, 1 << 40)));
            assert_eq!(Proposal::decode(&data), Ok(proposal));
            for length in 0..data.len() {
                let _ = Proposal::decode(&data[..length]);
            }
        }
        assert!(Proposal::decode(&[9; 30]).is_err());
        let unknown = [&[COMMAND][..], &[0; 16], &[0xfa, 0x7f, 0]].concat();
        assert_eq!(Proposal::decode(&unknown), Err(EntryError::UnknownCommand));
    }
}
