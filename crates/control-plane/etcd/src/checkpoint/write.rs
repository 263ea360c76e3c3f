//! Writes a checkpoint of the live state.

use std::io;
use std::sync::Arc;

use isopod_etcd_core::{Record, SnapshotCursor, StoredRecord};
use prost::Message;

use super::{CHECKPOINT_VERSION, CheckpointInfo, FileEnd, FileHeader, MAGIC, file_name, parse_name};
use crate::member::{Shared, StoredMembership};
use crate::storage::Storage;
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
    /// The state was replaced by a snapshot from another member.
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
                let mut valid = true;
                append_record(buffer, kind::RECORDS, batch, |payload| valid = self.fill(payload));
                if !valid {
                    return Err(io::Error::other("the state was replaced by a snapshot"));
                }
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

    /// Returns false if the state was replaced by a snapshot.
    fn fill(&mut self, payload: &mut Vec<u8>) -> bool {
        while payload.len() < BLOCK_BYTES {
            let cursor = self.cursor.as_mut().expect("there until dropped");
            let state = self.shared.state.read();
            if !cursor.is_valid(&state) {
                return false;
            }
            let room = BLOCK_BYTES - payload.len();
            let Some(records) = cursor.next(&state, KEYS_PER_STEP, room) else { break };
            drop(state);
            for record in &records {
                encode_record(record, payload);
            }
            self.records += records.len() as u64;
        }
        true
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        if let Some(cursor) = self.cursor.take() {
            self.shared.state.write().end_snapshot(*cursor);
        }
    }
}

fn encode_record(record: &Arc<Record>, payload: &mut Vec<u8>) {
    StoredRecord::from(&**record).encode_length_delimited(payload).expect("a vector grows");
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
