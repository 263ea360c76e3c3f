//! Reads the write-ahead log (WAL) of an upstream etcd.
//!
//! etcd acknowledges a write once it is in the WAL, and commits its bbolt file up to 100 ms later. The file of a member
//! that was killed therefore lacks the last writes.
//!
//! A segment is named `SEQUENCE-FIRST_INDEX.wal`. It holds length-prefixed records, each with the running CRC-32C of all
//! data so far, followed by preallocated zeros. Entries count whether or not a commit index covers them: that index is
//! not synced, and a single member commits its whole log when it starts.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use isopod_etcd_core::{Command, Op};
use isopod_kv::{
    AlarmRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use prost::Message;

use super::{SECTOR_BYTES, SnapshotError, damaged};

/// Record types.
const ENTRY: i64 = 2;
const CRC: i64 = 4;
/// The type of an entry that is no membership change.
const ENTRY_NORMAL: i32 = 0;
const FRAME_HEADER_BYTES: usize = 8;

/// `walpb.Record`.
#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// `raftpb.Entry`.
#[derive(Message)]
struct RaftEntry {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// The fields of `etcdserverpb.InternalRaftRequest` that affect current keys.
#[derive(Message)]
struct RaftRequest {
    /// A request to the v2 store, or the method of one that is not wrapped.
    #[prost(bytes = "bytes", tag = "2")]
    v2: Bytes,
    #[prost(message, optional, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<TxnRequest>,
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmRequest>,
}

impl RaftEntry {
    fn command(self) -> Option<Command> {
        let request =
            RaftRequest::decode(self.data).ok().filter(|r| self.kind == ENTRY_NORMAL && r.v2.is_empty())?;
        let ops = [
            request.put.map(Op::Put),
            request.delete_range.map(Op::DeleteRange),
            request.txn.map(Op::Txn),
            request.lease_grant.map(Op::LeaseGrant),
            request.lease_revoke.map(Op::LeaseRevoke),
            request.alarm.map(Op::Alarm),
        ];
        Some(Command { op: Some(ops.into_iter().flatten().next()?), caller: None })
    }
}

/// The commands of the entries after the index `applied`, in order.
pub(super) fn commands_after(dir: &Path, applied: u64) -> Result<Vec<Command>, SnapshotError> {
    let failed = |file: &Path, source| SnapshotError::Read { file: file.to_owned(), source };
    let mut segments = BTreeMap::new();
    for file in std::fs::read_dir(dir).map_err(|error| failed(dir, error))? {
        let name = file.map_err(|error| failed(dir, error))?.file_name().to_string_lossy().into_owned();
        let first_index = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
        if let Some(index) = first_index.and_then(|(_, index)| u64::from_str_radix(index, 16).ok()) {
            segments.insert(name, index);
        }
    }
    let start = segments.values().rposition(|first_index| *first_index <= applied.saturating_add(1));
    let start = start.ok_or_else(|| damaged(format!("the WAL has no segment with the index {applied}")))?;
    let mut log = Log { applied, entries: Vec::new() };
    for (position, name) in segments.keys().enumerate().skip(start) {
        let path = dir.join(name);
        let bytes = std::fs::read(&path).map_err(|error| failed(&path, error))?;
        let is_last = position + 1 == segments.len();
        log.read(&bytes, is_last).map_err(|reason| damaged(format!("WAL segment {name}: {reason}")))?;
    }
    Ok(log.entries.into_iter().filter_map(RaftEntry::command).collect())
}

struct Log {
    applied: u64,
    /// The entries from `applied + 1` on.
    entries: Vec<RaftEntry>,
}

impl Log {
    fn read(&mut self, segment: &[u8], is_last: bool) -> Result<(), String> {
        let (mut offset, mut crc) = (0, 0);
        while let Some(header) = segment.get(offset..).and_then(<[u8]>::first_chunk::<FRAME_HEADER_BYTES>) {
            // The top byte has a flag and the number of padding bytes.
            let frame = u64::from_le_bytes(*header);
            let length = usize::try_from(frame & (u64::MAX >> 8)).unwrap_or(usize::MAX);
            let padding = if frame >> 63 == 1 { usize::from(header[7] & 7) } else { 0 };
            if frame == 0 {
                break;
            }
            offset += FRAME_HEADER_BYTES;
            let bytes = segment[offset..].get(..length).ok_or(format!("truncated record at {offset}"))?;
            let is_intact = |r: &Record| r.kind == CRC || crc32c::crc32c_append(crc, &r.data) == r.crc;
            match Record::decode(bytes).ok().filter(is_intact) {
                Some(record) => {
                    crc = record.crc;
                    if record.kind == ENTRY {
                        self.append(RaftEntry::decode(record.data).map_err(|error| error.to_string())?)?;
                    }
                }
                None if is_last && is_torn(bytes, offset) => break,
                None => return Err(format!("invalid record at {offset}")),
            }
            offset += length + padding;
        }
        if offset == 0 { Err("it is empty".into()) } else { Ok(()) }
    }

    /// An entry replaces those with the same or a later index, which an earlier leader wrote.
    fn append(&mut self, entry: RaftEntry) -> Result<(), String> {
        let position = usize::try_from(entry.index.saturating_sub(self.applied)).unwrap_or(usize::MAX);
        if position > self.entries.len() + 1 {
            return Err(format!("the entries before {} are missing", entry.index));
        }
        self.entries.truncate(position.saturating_sub(1));
        self.entries.extend((position > 0).then_some(entry));
        Ok(())
    }
}

/// Whether a sector of the record at `offset` was never written, so that its entry was never acknowledged.
fn is_torn(record: &[u8], offset: usize) -> bool {
    let (first, rest) = record.split_at((SECTOR_BYTES - offset % SECTOR_BYTES).min(record.len()));
    std::iter::once(first).chain(rest.chunks(SECTOR_BYTES)).any(|sector| sector.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment with a put of 2,000 bytes for each index and key.
    fn segment(puts: &[(u64, &'static str)]) -> Vec<u8> {
        let (mut bytes, mut crc) = (Vec::new(), 0);
        for (index, key) in puts {
            let put =
                RaftRequest { put: Some(PutRequest::new(*key, vec![7; 2000])), ..RaftRequest::default() };
            let entry = RaftEntry { kind: ENTRY_NORMAL, index: *index, data: put.encode_to_vec().into() };
            let data = entry.encode_to_vec();
            crc = crc32c::crc32c_append(crc, &data);
            let record = Record { kind: ENTRY, crc, data: data.into() }.encode_to_vec();
            let padding = record.len().next_multiple_of(8) - record.len();
            bytes.extend((record.len() as u64 | ((0x80 | padding as u64) << 56)).to_le_bytes());
            bytes.extend(record);
            bytes.extend(vec![0; padding]);
        }
        bytes.extend([0; 64]);
        bytes
    }

    fn keys(segment: &[u8], applied: u64) -> Result<String, String> {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("0000000000000000-0000000000000000.wal"), segment).unwrap();
        let key = |command: Command| match command.op {
            Some(Op::Put(put)) => String::from_utf8_lossy(&put.key).into_owned(),
            other => panic!("{other:?}"),
        };
        let commands = commands_after(directory.path(), applied).map_err(|error| error.to_string())?;
        Ok(commands.into_iter().map(key).collect())
    }

    #[test]
    fn only_entries_after_the_applied_index_are_read() {
        let log = segment(&[(1, "a"), (2, "b"), (3, "x"), (4, "y"), (3, "c")]);
        assert_eq!([0, 1, 3].map(|applied| keys(&log, applied).unwrap()), ["abc", "bc", ""]);
        assert!(keys(&segment(&[(3, "c")]), 1).unwrap_err().contains("before 3 are missing"));
    }

    #[test]
    fn a_torn_write_ends_the_log_and_other_damage_is_an_error() {
        let log = segment(&[(1, "a"), (2, "b")]);
        let (mut torn, mut flipped) = (log.clone(), log.clone());
        torn[3072..].fill(0);
        flipped[3072] ^= 1;
        assert_eq!(keys(&torn, 0).unwrap(), "a");
        assert!(keys(&flipped, 0).unwrap_err().contains("invalid record"));
        assert!(keys(&log[..3000], 0).unwrap_err().contains("truncated record"));
        assert!(keys(&[], 0).unwrap_err().contains("it is empty"));
    }
}
