//! The write-ahead log (WAL): Raft entries in append-only segment files.
//!
//! - A segment holds a prelude (magic number, format version), a header that identifies the store, and entries.
//! - The records written between two fsyncs form a batch. Every record stores the offset of its batch, so a reader can
//!   distinguish a torn batch, which was never acknowledged, from corruption of a synced one: a record of a later batch
//!   proves that everything before it was synced.
//! - An entry with an existing index replaces that entry and all later ones: the uncommitted tail of a deposed leader.
//! - The hard state (term, vote, commit index) is stored between the entries, in the same batch as those it belongs to,
//!   and in every segment header, so that deleting old segments never loses a vote.
//!
//! Format version 2 supports replication. A version 1 segment is read, and closed before anything is written.
//!
//! The last valid record is followed by nothing, by a torn batch, which is truncated, or by corruption, which prevents
//! the member from starting; `record.rs` distinguishes them. Segments are never recycled, because a stale record would
//! be mistaken for proof of a sync, and because the state reads values from them.

mod blocks;
#[cfg(test)]
mod pause_test;
mod positions;
mod read;
mod record;
mod reserve;
mod seal;
mod verify;
mod write;

pub(crate) use positions::{Position, Positions};
pub(crate) use read::{Item, Scan, read_all};
pub(crate) use record::{PRELUDE_BYTES, RECORD_OVERHEAD_BYTES};
pub(crate) use record::{append_prelude, append_record, check_prelude, kind, parse_record};
pub(crate) use seal::check as check_seal;
pub(crate) use verify::{Damage, End, NeededFile, Verifier};
pub(crate) use write::{AppendError, Wal, WalOptions, remove_up_to};

/// Newest version of the log format that this program writes and reads.
pub(crate) const WAL_VERSION: u32 = 2;
/// First bytes of a log file.
pub(crate) const WAL_MAGIC: &[u8; 8] = b"isopwal\n";

/// The header record of every segment.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct Meta {
    #[prost(uint64, tag = "1")]
    pub(crate) cluster_id: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) member_id: u64,
    /// Index that the first entry of the file will have.
    #[prost(uint64, tag = "3")]
    pub(crate) first_index: u64,
    /// Term when the file was begun.
    #[prost(uint64, tag = "4")]
    pub(crate) term: u64,
    /// The vote in that term; 0 for none. This and the following fields exist since version 2.
    #[prost(uint64, tag = "5")]
    pub(crate) vote: u64,
    /// Commit index when the file was begun.
    #[prost(uint64, tag = "6")]
    pub(crate) commit: u64,
    /// The cluster's origin, which is needed until there is a checkpoint.
    #[prost(message, optional, tag = "7")]
    pub(crate) origin: Option<Origin>,
}

/// How a member was bootstrapped.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub(crate) struct Origin {
    /// The initial members, or the peers to contact when joining.
    #[prost(message, repeated, tag = "1")]
    pub(crate) members: Vec<isopod_kv::Member>,
    /// Whether the member joins an existing cluster, so that its log starts with a snapshot.
    #[prost(bool, tag = "2")]
    pub(crate) joins: bool,
}

/// Raft's persistent state besides the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HardState {
    pub(crate) term: u64,
    pub(crate) vote: u64,
    pub(crate) commit: u64,
}

impl Meta {
    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.commit }
    }

    fn with_hard_state(self, hard: HardState) -> Meta {
        Meta { term: hard.term, vote: hard.vote, commit: hard.commit, ..self }
    }
}

/// The name of a log file. Names sort in the order of the files.
pub(crate) fn segment_name(sequence: u64, first_index: u64) -> String {
    format!("wal-{sequence:016x}-{first_index:016x}.log")
}

/// Sequence and first index from a name.
pub(crate) fn parse_segment_name(name: &str) -> Option<(u64, u64)> {
    let (sequence, index) = name.strip_prefix("wal-")?.strip_suffix(".log")?.split_once('-')?;
    let hex = |text: &str| u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
    Some((hex(sequence)?, hex(index)?))
}
