//! Loads the state from a checkpoint file. Every block is verified, and large values are then left in the file.

use std::sync::{Arc, mpsc};

use bytes::{Buf, Bytes};
use isopod_etcd_core::{Location, Restore, State, StoredRecord, ValueFile};
use prost::Message;
use prost::encoding::decode_varint;

use super::{CHECKPOINT_VERSION, FileEnd, FileHeader, MAGIC, parse_name};
use crate::config::{MAX_RECORD_BYTES, POSITION_MAX};
use crate::error::OpenError;
use crate::member::Membership;
use crate::storage::{File, Storage, offset_in, open_values};
use crate::wal::{PRELUDE_BYTES, RECORD_OVERHEAD_BYTES, check_prelude, kind, parse_record};

/// How much is read at a time at start, in bytes.
const READ_BYTES: usize = 4 << 20;
/// The file size from which a read-ahead thread is used, in bytes.
pub(super) const READ_AHEAD_BYTES: u64 = 16 << 20;
/// The largest valid revision.
const REVISION_MAX: i64 = i64::MAX / 2;
/// The number of blocks that the read-ahead thread may buffer.
const PIECES_AHEAD: usize = 4;

/// A state read from the newest checkpoint.
pub(crate) struct LoadedCheckpoint {
    pub(crate) state: State,
    pub(crate) cluster_id: u64,
    pub(crate) membership: Option<Membership>,
    pub(crate) bytes: u64,
}

/// Reads the newest checkpoint; none if there is none. Changes nothing.
pub(crate) fn load(
    storage: &Arc<dyn Storage>,
    inline_bytes: usize,
) -> Result<Option<LoadedCheckpoint>, OpenError> {
    let names = storage.list().map_err(OpenError::io("list", storage.path("")))?;
    let Some((name, index)) = names.iter().rev().find_map(|name| Some((name, parse_name(name)?))) else {
        return Ok(None);
    };
    let loaded = load_file(storage, name, inline_bytes)?;
    if loaded.state.applied_index() != index {
        let reason = "the file's name and its header disagree";
        return Err(OpenError::corrupt(storage.path(name), 0, reason));
    }
    Ok(Some(loaded))
}

/// Reads a checkpoint, whatever its name, with the values up to `inline_bytes`. Changes nothing.
pub(crate) fn load_file(
    storage: &Arc<dyn Storage>,
    name: &str,
    inline_bytes: usize,
) -> Result<LoadedCheckpoint, OpenError> {
    let path = storage.path(name);
    let file = storage.open(name).map_err(OpenError::io("open", &path))?;
    let size = file.size().map_err(OpenError::io("read", &path))?;
    let values = open_values(&**storage, name, name).map_err(OpenError::io("open", &path))?;
    let mut reader =
        Reader { file, values, inline_bytes, path: path.clone(), bytes: Vec::new(), start: 0, offset: 0 };
    if size < READ_AHEAD_BYTES {
        return load_from(&path, &mut || reader.next_piece());
    }
    // Read, verify and decode on another thread while this one builds the state, since startup waits for both.
    let (pieces, ahead) = mpsc::sync_channel(PIECES_AHEAD);
    std::thread::scope(|scope| {
        scope.spawn(move || {
            loop {
                let piece = reader.next_piece();
                let last =
                    !matches!(piece, Ok((_, CheckpointRecord::Header(_) | CheckpointRecord::Records(_))));
                // The receiver hangs up when it finds an error.
                if pieces.send(piece).is_err() || last {
                    return;
                }
            }
        });
        let loaded = load_from(&path, &mut || ahead.recv().expect("the last piece ends the loading"));
        drop(ahead);
        loaded
    })
}

/// What a record of the file holds.
enum CheckpointRecord {
    Header(Box<FileHeader>),
    Records(Vec<(StoredRecord, Option<Location>)>),
    End(FileEnd),
}

/// Builds the state from records and their offsets.
fn load_from(
    path: &str,
    next: &mut dyn FnMut() -> Result<(u64, CheckpointRecord), OpenError>,
) -> Result<LoadedCheckpoint, OpenError> {
    let corrupt = |offset, reason: &str| OpenError::corrupt(path, offset, reason);
    let (_, CheckpointRecord::Header(header)) = next()? else {
        return Err(corrupt(PRELUDE_BYTES as u64, "missing header"));
    };
    let FileHeader { cluster_id, state, membership, .. } = *header;
    let revisions = 0..=REVISION_MAX;
    let positions = 1..=POSITION_MAX;
    if !positions.contains(&state.index) || state.term > POSITION_MAX || !revisions.contains(&state.revision)
    {
        return Err(corrupt(PRELUDE_BYTES as u64, "invalid log position"));
    }
    if state.compacted > state.revision {
        return Err(corrupt(PRELUDE_BYTES as u64, "compacted beyond its revision"));
    }
    let mut restore = Restore::new(state);
    let mut records = 0;
    loop {
        match next()? {
            (offset, CheckpointRecord::Records(block)) => {
                records += block.len() as u64;
                if !block.into_iter().all(|(record, location)| restore.push_located(record, location)) {
                    return Err(corrupt(offset, "the records are out of order"));
                }
            }
            (bytes, CheckpointRecord::End(end)) if end.records == records => {
                let membership = membership.map(Membership::load);
                return Ok(LoadedCheckpoint { state: restore.finish(), cluster_id, membership, bytes });
            }
            (offset, CheckpointRecord::End(end)) => {
                return Err(corrupt(offset, &format!("{records} records instead of {}", end.records)));
            }
            (offset, CheckpointRecord::Header(_)) => return Err(corrupt(offset, "unexpected header record")),
        }
    }
}

/// Reads a checkpoint front to back with bounded memory.
struct Reader {
    file: Box<dyn File>,
    values: ValueFile,
    inline_bytes: usize,
    path: String,
    /// Bytes read and not yet consumed, from `start` on.
    bytes: Vec<u8>,
    start: usize,
    /// Offset in the file of `bytes[start]`.
    offset: u64,
}

impl Reader {
    /// Returns the next record with its start offset, or with its end offset if it is the last.
    fn next_piece(&mut self) -> Result<(u64, CheckpointRecord), OpenError> {
        if self.offset == 0 {
            self.prelude()?;
        }
        let (kind, end) = self.next_record()?;
        let payload = &self.bytes[self.start + RECORD_OVERHEAD_BYTES - 1..end - 1];
        let piece = match kind {
            kind::CHECKPOINT => FileHeader::decode(payload)
                .map(|header| CheckpointRecord::Header(Box::new(header)))
                .map_err(PayloadError::Decode),
            kind::RECORDS => self.decode_block(payload).map(CheckpointRecord::Records),
            kind::END => FileEnd::decode(payload).map(CheckpointRecord::End).map_err(PayloadError::Decode),
            kind => Err(PayloadError::UnexpectedKind(kind)),
        };
        let piece = piece.map_err(|reason| OpenError::corrupt(&self.path, self.offset, reason))?;
        let begin = self.offset;
        self.consume(end - self.start);
        Ok((if matches!(piece, CheckpointRecord::End(_)) { self.offset } else { begin }, piece))
    }

    /// Decodes the payload of the record at `offset`. A record whose value is left in the file has its location.
    fn decode_block(&self, payload: &[u8]) -> Result<Vec<(StoredRecord, Option<Location>)>, PayloadError> {
        let block = Bytes::copy_from_slice(payload);
        let block_offset = self.offset + RECORD_OVERHEAD_BYTES as u64 - 1;
        let (mut rest, mut records) = (block.clone(), Vec::new());
        while rest.has_remaining() {
            let length = usize::try_from(decode_varint(&mut rest)?).unwrap_or(usize::MAX);
            if length > rest.len() {
                return Err(PayloadError::Truncated);
            }
            // Key and value are slices of the block. What is kept is copied, or it would keep the block alive.
            let mut record = StoredRecord::decode(rest.split_to(length))?;
            let value = std::mem::take(&mut record.value);
            let offset = offset_in(&block, &value).filter(|_| value.len() > self.inline_bytes);
            let location = offset.map(|offset| self.values.locate(block_offset + offset, &value));
            record.key = Bytes::copy_from_slice(&record.key);
            if location.is_none() {
                record.value = Bytes::copy_from_slice(&value);
            }
            records.push((record, location));
        }
        Ok(records)
    }

    fn prelude(&mut self) -> Result<(), OpenError> {
        self.want(PRELUDE_BYTES)?;
        let version = check_prelude(&self.bytes[self.start..], MAGIC)
            .map_err(|reason| OpenError::corrupt(&self.path, 0, reason))?;
        if version > CHECKPOINT_VERSION {
            let (file, supported) = (self.path.clone(), CHECKPOINT_VERSION);
            return Err(OpenError::Newer { file, found: version, supported });
        }
        self.consume(PRELUDE_BYTES);
        Ok(())
    }

    /// Buffers the next record. Returns its kind and its end in the buffer.
    fn next_record(&mut self) -> Result<(u8, usize), OpenError> {
        self.want(RECORD_OVERHEAD_BYTES)?;
        let length = self.bytes.get(self.start + 4..self.start + 8);
        let length =
            length.map_or(0, |bytes| u32::from_le_bytes(bytes.try_into().expect("four bytes")) as usize);
        self.want(RECORD_OVERHEAD_BYTES + length.min(MAX_RECORD_BYTES))?;
        match parse_record(&self.bytes, self.start) {
            Ok(record) => Ok((record.kind, record.end)),
            Err(error) => Err(OpenError::corrupt(&self.path, self.offset, error)),
        }
    }

    /// Reads on until `count` bytes are there, or the file ends.
    fn want(&mut self, count: usize) -> Result<(), OpenError> {
        if self.bytes.len() - self.start >= count {
            return Ok(());
        }
        self.bytes.drain(..self.start);
        self.start = 0;
        let have = self.bytes.len();
        let size = self.file.size().map_err(OpenError::io("read", &self.path))?;
        let left = usize::try_from(size.saturating_sub(self.offset + have as u64)).unwrap_or(usize::MAX);
        self.bytes.resize(have + READ_BYTES.max(count).min(left), 0);
        let read = self
            .file
            .read_at(self.offset + have as u64, &mut self.bytes[have..])
            .map_err(OpenError::io("read", &self.path))?;
        self.bytes.truncate(have + read);
        Ok(())
    }

    fn consume(&mut self, count: usize) {
        self.start += count;
        self.offset += count as u64;
    }
}

/// A checkpoint record with a valid checksum but invalid content.
#[derive(Debug, thiserror::Error)]
enum PayloadError {
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),
    #[error("unexpected record of kind {0}")]
    UnexpectedKind(u8),
    #[error("truncated record at the end of a block")]
    Truncated,
}
