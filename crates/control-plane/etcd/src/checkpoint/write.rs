//! Writes a checkpoint of the live state.
//!
//! Once the file is durable, the state reads its values from there, which closes the files that it replaces. A value
//! that cannot be read fails the checkpoint, and those files stay.

use std::io;
use std::sync::Arc;

use isopod_etcd_core::{Location, Record, SnapshotCursor, StoredRecord, ValueFile};
use prost::Message;

use super::{CHECKPOINT_VERSION, CheckpointInfo, FileEnd, FileHeader, MAGIC, file_name, parse_name};
use crate::member::{Shared, StoredMembership};
use crate::storage::{Storage, open_values};
use crate::wal::{self, RECORD_OVERHEAD_BYTES, append_prelude, append_record, kind};

const TEMPORARY: &str = "checkpoint.tmp";
/// Keys read per acquisition of the state lock, which bounds how long writers are blocked.
const KEYS_PER_STEP: usize = 256;
/// Size at which a block is closed, in bytes. One block is one write.
const BLOCK_BYTES: usize = 1 << 20;
/// How much goes to the disk at once, in bytes.
const PIECE_BYTES: u64 = 4 << 20;

/// Produces a checkpoint in chunks while the store keeps running.
pub(crate) struct Producer {
    shared: Arc<Shared>,
    membership: StoredMembership,
    /// Taken only when this value is dropped.
    cursor: Option<Box<SnapshotCursor>>,
    records: u64,
    offset: u64,
    stage: Stage,
    /// Set if the chunks go to a file of this member.
    moves: Option<Moves>,
}

/// The values that have been written to a file, which is not durable yet.
struct Moves {
    file: ValueFile,
    values: Vec<(Arc<Record>, Location)>,
}

enum Stage {
    Header,
    Records,
    Done,
}

impl Producer {
    pub(crate) fn new(shared: Arc<Shared>) -> Producer {
        let (cursor, membership) = {
            // The membership changes only under the state lock, so the two are consistent.
            let mut state = shared.state.write();
            (state.begin_snapshot(), shared.membership.read().store())
        };
        Producer {
            shared,
            membership,
            cursor: Some(Box::new(cursor)),
            records: 0,
            offset: 0,
            stage: Stage::Header,
            moves: None,
        }
    }

    pub(crate) fn index(&self) -> u64 {
        self.cursor().header().index
    }

    fn cursor(&self) -> &SnapshotCursor {
        self.cursor.as_ref().expect("there until dropped")
    }

    /// The next piece, appended to an empty buffer. False at the end.
    ///
    /// # Errors
    /// The state was replaced by a snapshot from another member, or a value cannot be read.
    pub(crate) fn next(&mut self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let batch = self.offset as u32;
        match self.stage {
            Stage::Header => {
                append_prelude(buffer, MAGIC, CHECKPOINT_VERSION);
                let header = FileHeader {
                    cluster_id: self.shared.cluster_id,
                    member_id: self.shared.member_id,
                    state: self.cursor().header().clone(),
                    membership: Some(self.membership.clone()),
                };
                append_record(buffer, kind::CHECKPOINT, batch, |payload| {
                    header.encode(payload).expect("a vector grows");
                });
                self.stage = Stage::Records;
            }
            Stage::Records => {
                let mut filled = Ok(());
                append_record(buffer, kind::RECORDS, batch, |payload| filled = self.fill(payload));
                filled?;
                if buffer.len() == RECORD_OVERHEAD_BYTES {
                    buffer.clear();
                    let end = FileEnd { records: self.records };
                    append_record(buffer, kind::END, batch, |payload| {
                        end.encode(payload).expect("a vector grows");
                    });
                    self.stage = Stage::Done;
                }
            }
            Stage::Done => return Ok(false),
        }
        self.offset += buffer.len() as u64;
        Ok(true)
    }

    /// Appends records to `payload`, which is the chunk from its first byte on.
    fn fill(&mut self, payload: &mut Vec<u8>) -> io::Result<()> {
        while payload.len() < BLOCK_BYTES {
            let cursor = self.cursor.as_mut().expect("there until dropped");
            let state = self.shared.state.read();
            if !cursor.is_valid(&state) {
                return Err(io::Error::other("the state was replaced by a snapshot"));
            }
            let room = BLOCK_BYTES - payload.len();
            let Some(records) = cursor.next(&state, KEYS_PER_STEP, room) else { break };
            drop(state);
            self.records += records.len() as u64;
            for record in records {
                let stored = StoredRecord::try_from(&*record).map_err(io::Error::other)?;
                let at = encode_record(&stored, payload);
                let is_large = stored.value.len() > self.shared.config.inline_value_bytes;
                if let Some(moves) = self.moves.as_mut().filter(|_| is_large) {
                    assert!(payload[at..].starts_with(&stored.value), "the value is where it is said to be");
                    moves.values.push((record, moves.file.locate(self.offset + at as u64, &stored.value)));
                }
            }
        }
        Ok(())
    }

    /// Makes the state read its values from the new file.
    fn move_values(&mut self) {
        // First, because the list of recent values has their locations in the WAL.
        let revision = self.cursor().header().revision;
        self.shared.state.write().evict_through(revision);
        for (record, location) in self.moves.take().map(|moves| moves.values).unwrap_or_default() {
            record.relocate(location);
        }
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        if let Some(cursor) = self.cursor.take() {
            self.shared.state.write().end_snapshot(*cursor);
        }
    }
}

/// Appends a record, and returns where its value begins if it has one: the value follows the key.
fn encode_record(record: &StoredRecord, payload: &mut Vec<u8>) -> usize {
    let before_data = |length| 1 + prost::length_delimiter_len(length);
    let key = if record.key.is_empty() { 0 } else { before_data(record.key.len()) + record.key.len() };
    let fields = payload.len() + prost::length_delimiter_len(record.encoded_len());
    record.encode_length_delimited(payload).expect("a vector grows");
    fields + key + before_data(record.value.len())
}

/// Writes a checkpoint of the current state, and removes the files that it replaces. Returns `None` if it was aborted.
pub(crate) fn write(
    storage: &Arc<dyn Storage>,
    shared: &Arc<Shared>,
    pace: &mut dyn Pace,
) -> io::Result<Option<CheckpointInfo>> {
    let _timer = crate::metrics::BACKEND_COMMIT.start_timer();
    let mut producer = Producer::new(shared.clone());
    let result = write_file(storage, &mut producer, pace);
    match result {
        Ok(Some(written)) => {
            producer.move_values();
            // Done on this thread, since removing a large file can be slow. Leftovers are removed after the next
            // checkpoint.
            if let Err(error) = remove_replaced(storage, written.index) {
                tracing::warn!(%error, "failed to remove files obsoleted by a checkpoint");
            }
        }
        // A partial file is useless, and the disk may be full.
        _ => drop(storage.remove(TEMPORARY)),
    }
    result
}

fn write_file(
    storage: &Arc<dyn Storage>,
    producer: &mut Producer,
    pace: &mut dyn Pace,
) -> io::Result<Option<CheckpointInfo>> {
    let mut file = storage.create(TEMPORARY)?;
    let values = open_values(&**storage, TEMPORARY, &file_name(producer.index()))?;
    producer.moves = Some(Moves { file: values, values: Vec::new() });
    let mut buffer = Vec::new();
    let (mut offset, mut synced) = (0, 0);
    while producer.next(&mut buffer)? {
        if pace.is_stopped() {
            return Ok(None);
        }
        file.write_at(offset, &buffer)?;
        offset += buffer.len() as u64;
        buffer.clear();
        if offset - synced >= PIECE_BYTES {
            file.sync()?;
            synced = offset;
            pace.rest();
        }
    }
    file.sync()?;
    storage.rename(TEMPORARY, &file_name(producer.index()))?;
    storage.sync_dir()?;
    Ok(Some(CheckpointInfo { index: producer.index(), bytes: offset }))
}

/// Removes the checkpoints and WAL segments that the checkpoint at `index` replaces.
fn remove_replaced(storage: &Arc<dyn Storage>, index: u64) -> io::Result<()> {
    remove_older(storage, index)?;
    wal::remove_up_to(storage, index)?;
    storage.sync_dir()
}

/// Throttles the writing of a checkpoint.
pub(crate) trait Pace {
    /// Whether to abort.
    fn is_stopped(&self) -> bool;

    /// Called after each chunk is written; may sleep.
    fn rest(&mut self);
}

/// Writes at full speed.
pub(crate) struct Unthrottled;

impl Pace for Unthrottled {
    fn is_stopped(&self) -> bool {
        false
    }

    fn rest(&mut self) {}
}

/// Removes checkpoints older than the one at `index`, and what crashes left behind.
pub(crate) fn remove_older(storage: &Arc<dyn Storage>, index: u64) -> io::Result<()> {
    for name in storage.list()? {
        if parse_name(&name).is_some_and(|other| other < index) {
            storage.remove(&name)?;
        }
    }
    Ok(())
}
