//! Appends to the WAL.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use isopod_etcd_core::ValueFile;
use prost::Message;
use raft::eraftpb::{Entry, EntryType};

use super::blocks::{Blocks, Extent};
use super::record::{ENTRY_DATA_OFFSET, ENTRY_NUMBERS_BYTES};
use super::reserve::Reserve;
use super::seal::Seal;
use super::{
    End, HardState, Meta, NeededFile, Position, Positions, RECORD_OVERHEAD_BYTES, Scan, WAL_MAGIC,
    WAL_VERSION, append_prelude, append_record, kind, parse_segment_name, segment_name,
};
use crate::storage::{File, Storage, is_full, open_values};

/// The name of a segment while it is being created.
const TEMPORARY: &str = "wal.tmp";
/// The preallocation step, in bytes.
const ALLOCATION_BYTES: u64 = 4 << 20;
/// The next step is preallocated when one over this of the current step is left. If that fails, the rest has room for
/// the NOSPACE alarm.
const ALLOCATION_PART_LEFT: u64 = 4;
/// After this long without a write, the next is optimized for size instead of latency.
const PAUSE_MIN: Duration = Duration::from_secs(3);

/// Why a batch was not appended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendError {
    /// No space. The log is as before; the same batch may succeed later.
    #[error("no space left for the WAL")]
    Full,
    /// The state of the file is unknown, since after a failed sync the kernel may have dropped what was to be written:
    /// nothing may be appended until a restart has read the file again.
    #[error("failed to write the WAL: {0}")]
    Failed(Arc<io::Error>),
}

/// Settings of the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WalOptions {
    pub(crate) segment_bytes: u64,
    pub(crate) fsync: bool,
    /// Disk space to hold beyond the preallocated end; 0 for none.
    pub(crate) reserve_bytes: u64,
}

impl WalOptions {
    fn allocation_bytes(self) -> u64 {
        ALLOCATION_BYTES.min(self.segment_bytes)
    }
}

/// The log, open for appending.
pub(crate) struct Wal {
    storage: Arc<dyn Storage>,
    options: WalOptions,
    meta: Meta,
    /// Files, oldest first: name, sequence, first index. The last one is written.
    segments: VecDeque<(String, u64, u64)>,
    file: Box<dyn File>,
    /// The same file, for the values in it.
    values: ValueFile,
    /// The entries that are not applied yet.
    pub(crate) positions: Positions,
    /// Where the next record goes, and how far space is reserved.
    offset: u64,
    allocated: u64,
    /// Counts how often space was reserved.
    allocations: u64,
    reserve: Reserve,
    /// Bytes of records written since the log was opened.
    written: u64,
    blocks: Blocks,
    /// When the last write began, on the storage's clock.
    written_at: Duration,
    last_index: u64,
    /// As last written.
    hard: HardState,
    /// Whether the segment has an older format, so that the next record needs a new segment.
    outdated: bool,
    /// Set when the file's state is unknown.
    failed: Option<Arc<io::Error>>,
    /// Bytes of records ever written to the files that exist, by file.
    closed_bytes: VecDeque<u64>,
}

impl Wal {
    /// Begins a log whose first entry will have the index `meta.first_index`.
    pub(crate) fn create(storage: Arc<dyn Storage>, options: WalOptions, meta: Meta) -> io::Result<Wal> {
        let NewSegment { name, file, values, content } = new_segment(&storage, 1, &meta)?;
        let offset = content.len() as u64;
        let last_index = meta.first_index - 1;
        Ok(Wal {
            storage,
            options,
            segments: [(name, 1, meta.first_index)].into(),
            hard: meta.hard_state(),
            outdated: false,
            meta,
            file,
            values,
            positions: Positions::default(),
            offset,
            allocated: offset,
            allocations: 0,
            reserve: Reserve::none(options.allocation_bytes()),
            written: 0,
            blocks: Blocks::behind(&content, options.fsync),
            written_at: Duration::ZERO,
            last_index,
            failed: None,
            closed_bytes: VecDeque::new(),
        })
    }

    /// Reopens a WAL that was read, truncating a torn tail.
    pub(crate) fn resume(storage: Arc<dyn Storage>, options: WalOptions, scan: Scan) -> io::Result<Wal> {
        let (name, _, _) = scan.segments.last().expect("a log has a file");
        let mut file = storage.open(name)?;
        let values = open_values(&*storage, name, name)?;
        let mut allocated = scan.length;
        if scan.torn {
            file.truncate(scan.end)?;
            allocated = scan.end;
        }
        // The last entries may have reached the kernel but not the disk before the process ended. They are about to
        // be served.
        file.sync()?;
        let begins = Blocks::last_begins_at(scan.end);
        let mut last = vec![0; (scan.end - begins) as usize];
        file.read_at(begins, &mut last)?;
        // The size of each segment no longer matters: all of them are replayed at startup.
        let mut closed_bytes = VecDeque::from(vec![0; scan.segments.len() - 1]);
        if let Some(newest) = closed_bytes.back_mut() {
            *newest = scan.bytes - scan.end;
        }
        Ok(Wal {
            storage,
            options,
            meta: scan.meta,
            segments: scan.segments.into(),
            file,
            values,
            positions: Positions::default(),
            offset: scan.end,
            allocated,
            allocations: 0,
            reserve: Reserve::none(options.allocation_bytes()),
            written: 0,
            blocks: Blocks::behind(&last, options.fsync),
            written_at: Duration::ZERO,
            last_index: scan.last_index,
            hard: scan.hard,
            outdated: scan.version < WAL_VERSION,
            failed: None,
            closed_bytes,
        })
    }

    /// Appends entries, the first of which may replace an earlier one, and the hard state if it is given, and syncs:
    /// when this returns, they are durable.
    ///
    /// # Errors
    /// Nothing of it is in the log then, or (after [`AppendError::Failed`]) it is unknown what is.
    pub(crate) fn append(&mut self, entries: &[Entry], hard: Option<HardState>) -> Result<(), AppendError> {
        let mut record = self.write(|buffer, batch| {
            for entry in entries {
                append_entry(buffer, batch, entry);
            }
            if let Some(HardState { term, vote, commit }) = hard {
                append_numbers(buffer, kind::HARD_STATE, batch, &[term, vote, commit]);
            }
        })?;
        for entry in entries {
            let position = Position { file: self.values.clone(), offset: record + ENTRY_DATA_OFFSET as u64 };
            self.positions.insert(entry.index, entry.term, position);
            record += (RECORD_OVERHEAD_BYTES + ENTRY_NUMBERS_BYTES + entry.data.len()) as u64;
        }
        if let Some(last) = entries.last() {
            self.last_index = last.index;
        }
        self.hard = hard.unwrap_or(self.hard);
        Ok(())
    }

    /// Durably records that a received snapshot at this position is about to be renamed into place.
    ///
    /// # Errors
    /// As [`Wal::append`].
    pub(crate) fn announce_install(&mut self, index: u64, term: u64) -> Result<(), AppendError> {
        self.write(|buffer, batch| append_numbers(buffer, kind::INSTALL, batch, &[index, term])).map(drop)
    }

    /// Starts a new log after a received checkpoint, which covers the entries before `first_index`.
    ///
    /// # Errors
    /// On failure the old segments are kept.
    pub(crate) fn begin_at(&mut self, first_index: u64) -> Result<(), AppendError> {
        self.last_index = first_index - 1;
        self.meta.origin = None;
        self.positions = Positions::default();
        let old: Vec<_> = self.segments.iter().map(|(name, ..)| name.clone()).collect();
        self.begin_segment()?;
        self.segments.drain(..old.len());
        self.closed_bytes.clear();
        let removed = old.iter().try_for_each(|name| self.storage.remove(name));
        if let Err(error) = removed.and_then(|()| self.storage.sync_dir()) {
            // They are removed at the next start.
            tracing::warn!(%error, "failed to remove obsolete WAL segment");
        }
        Ok(())
    }

    /// Returns the offset of the batch in the active segment.
    fn write(&mut self, encode: impl Fn(&mut Vec<u8>, u32)) -> Result<u64, AppendError> {
        if let Some(error) = &self.failed {
            return Err(AppendError::Failed(error.clone()));
        }
        self.encode(&encode);
        let empty = self.segments.back().is_some_and(|(_, _, first)| *first == self.last_index + 1);
        let full = self.end() > self.options.segment_bytes;
        if (full && !empty && !self.would_lose_reserve()) || self.outdated {
            match self.begin_segment() {
                // Records identify their batch by its offset, which has changed.
                Ok(()) => self.encode(&encode),
                // There is no space for a new segment, but some is left in this one.
                Err(AppendError::Full) if !self.outdated && self.end() <= self.allocated => {}
                Err(error) => return Err(error),
            }
        }
        self.allocate()?;
        let length = self.blocks.len() as u64;
        let extent = self.next_extent();
        let write = self.blocks.prepare(self.offset, self.allocated, extent);
        match self.file.write_at(write.at, write.bytes()) {
            Ok(()) => write.done(),
            Err(error) if is_full(&error) => return Err(self.undo()),
            Err(error) => return Err(self.fail(error)),
        }
        if self.options.fsync {
            let started = std::time::Instant::now();
            self.file.sync().map_err(|error| self.fail(error))?;
            crate::metrics::WAL_FSYNC.observe(started.elapsed().as_secs_f64());
        }
        self.offset += length;
        self.written += length;
        Ok(self.offset - length)
    }

    fn next_extent(&mut self) -> Extent {
        let now = self.storage.clock();
        let pause = now.saturating_sub(std::mem::replace(&mut self.written_at, now));
        if pause >= PAUSE_MIN && self.file.writes_sectors() { Extent::Sectors } else { Extent::Blocks }
    }

    /// Whether the disk lacks the space to give a new segment what is left of this one's reserve.
    fn would_lose_reserve(&self) -> bool {
        let left = self.reserve.beyond(self.end());
        left > 0 && matches!(self.storage.space(), Ok(Some(free)) if free < left)
    }

    /// Tops up the reserve. A segment that has outgrown its size on a full disk gets it once more, but not again, so that
    /// it is closed eventually.
    pub(crate) fn replenish(&mut self) {
        let WalOptions { segment_bytes, reserve_bytes, .. } = self.options;
        if reserve_bytes > 0 && self.failed.is_none() {
            let end = self.allocated.min(segment_bytes + reserve_bytes) + reserve_bytes;
            self.reserve.extend(&mut *self.file, end);
        }
    }

    fn encode(&mut self, encode: impl Fn(&mut Vec<u8>, u32)) {
        let batch = u32::try_from(self.offset).expect("a file is closed long before 4 GiB");
        encode(self.blocks.begin(), batch);
    }

    /// Closes the file and begins the next one.
    fn begin_segment(&mut self) -> Result<(), AppendError> {
        let (_, sequence, _) = self.segments.back().expect("a log has a file");
        let sequence = sequence + 1;
        let meta = Meta { first_index: self.last_index + 1, ..self.meta.clone() }.with_hard_state(self.hard);
        let NewSegment { name, file, values, content } = match new_segment(&self.storage, sequence, &meta) {
            Ok(segment) => segment,
            // The old segment is untouched, and the new one is ignored until it is renamed.
            Err(error) if is_full(&error) => return Err(AppendError::Full),
            Err(error) => return Err(self.fail(error)),
        };
        let (mut closed, length) = (std::mem::replace(&mut self.file, file), self.offset);
        self.closed_bytes.push_back(self.offset);
        self.segments.push_back((name, sequence, meta.first_index));
        self.blocks = Blocks::behind(&content, self.options.fsync);
        (self.offset, self.allocated) = (content.len() as u64, content.len() as u64);
        (self.meta, self.values) = (meta, values);
        self.outdated = false;
        // First, because another process may take what the closed segment releases.
        self.reserve = Reserve::none(self.allocation_bytes());
        self.replenish();
        // Release the preallocated space. It reads as zeros, so the truncation need not be durable.
        if let Err(error) = closed.truncate(length) {
            tracing::warn!(%error, "failed to truncate closed WAL segment");
        }
        Ok(())
    }

    /// Where the records end once the batch is written.
    fn end(&self) -> u64 {
        self.offset + self.blocks.len() as u64
    }

    /// Preallocates space for the batch plus a margin. The batch is written even if the margin does not fit, so that
    /// callers who track [`Wal::allocations`] notice a full disk while there is still room for the alarm.
    fn allocate(&mut self) -> Result<(), AppendError> {
        let piece = self.allocation_bytes();
        let end = self.end();
        if end + piece / ALLOCATION_PART_LEFT <= self.allocated {
            return Ok(());
        }
        // The zeros beyond the last record also tell a reader that nothing is missing at the end.
        let wanted = (end + piece / ALLOCATION_PART_LEFT + 1).next_multiple_of(piece);
        self.allocations += 1;
        // On a full disk, XFS refuses to allocate even what the file has.
        let grown =
            if self.reserve.covers(wanted) { self.file.truncate(wanted) } else { self.file.allocate(wanted) };
        match grown {
            Ok(()) => self.allocated = wanted,
            Err(error) if is_full(&error) && end <= self.allocated => {}
            Err(error) if is_full(&error) => return Err(AppendError::Full),
            Err(error) => return Err(self.fail(error)),
        }
        Ok(())
    }

    /// Durably rolls back a partial write to a full disk, so that an entry that was reported as failed cannot reappear
    /// after a crash.
    fn undo(&mut self) -> AppendError {
        let undone = self.file.truncate(self.offset).and_then(|()| self.file.sync());
        self.allocated = self.offset;
        self.reserve = Reserve::none(self.allocation_bytes());
        match undone {
            Ok(()) => AppendError::Full,
            Err(error) => self.fail(error),
        }
    }

    fn fail(&mut self, error: io::Error) -> AppendError {
        let error = Arc::new(error);
        self.failed = Some(error.clone());
        AppendError::Failed(error)
    }

    /// Records where the log ends, if all of it is known to be on the disk.
    pub(crate) fn seal(&self) -> io::Result<()> {
        if self.failed.is_some() || !self.options.fsync {
            return Ok(());
        }
        let ((cluster_id, member_id), (name, sequence, _)) =
            (self.identity(), self.segments.back().expect("a log has a file"));
        // `kubeadm reset` empties the directory of a running member, and `kubeadm init` then expects it to be empty.
        if !self.storage.list()?.contains(name) {
            return Ok(());
        }
        Seal { cluster_id, member_id, sequence: *sequence, end: self.offset }.write(&*self.storage)
    }

    /// Forgets the segments with only entries up to `index`, which [`remove_up_to`] has removed.
    pub(crate) fn forget_up_to(&mut self, index: u64) {
        while self.segments.len() > 1 && self.segments[1].2 <= index + 1 {
            self.segments.pop_front();
            self.closed_bytes.pop_front();
        }
    }

    /// The segments, and how far each is durable.
    pub(crate) fn needed_files(&self) -> impl Iterator<Item = NeededFile> {
        self.segments.iter().enumerate().map(|(at, (name, _, first))| {
            let closed = |(_, _, next): &(String, u64, u64)| End::Entries { first: *first, next: *next };
            let end = self.segments.get(at + 1).map_or(End::Offset(self.offset), closed);
            NeededFile { name: name.clone(), magic: WAL_MAGIC, end }
        })
    }

    /// Closes the segment of this name if it is being written, so that a checkpoint can remove it.
    pub(crate) fn abandon(&mut self, name: &str) -> Result<(), AppendError> {
        match (&self.failed, self.segments.back()) {
            (Some(error), _) => Err(AppendError::Failed(error.clone())),
            (None, Some((active, ..))) if active == name => self.begin_segment(),
            _ => Ok(()),
        }
    }

    /// The cluster and the member whose log this is.
    pub(crate) fn identity(&self) -> (u64, u64) {
        (self.meta.cluster_id, self.meta.member_id)
    }

    /// Sets the hard state for the next segment's header.
    pub(crate) fn set_hard_state(&mut self, hard: HardState) {
        self.hard = hard;
    }

    /// As last written.
    pub(crate) fn hard_state(&self) -> HardState {
        self.hard
    }

    /// The preallocation step, in bytes.
    pub(crate) fn allocation_bytes(&self) -> u64 {
        self.options.allocation_bytes()
    }

    /// What is left of the reserve, in bytes.
    pub(crate) fn reserve_bytes(&self) -> u64 {
        self.reserve.beyond(self.allocated)
    }

    /// Bytes of records written since the log was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written
    }

    /// The number of preallocations so far. A change means that the WAL took more disk space.
    pub(crate) fn allocations(&self) -> u64 {
        self.allocations
    }

    /// Bytes in closed segments, which the next checkpoint frees.
    pub(crate) fn closed_bytes(&self) -> u64 {
        self.closed_bytes.iter().sum()
    }

    /// Bytes of records in all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.closed_bytes() + self.offset
    }

    /// The error that has made the WAL unwritable, if any.
    pub(crate) fn failure(&self) -> Option<&Arc<io::Error>> {
        self.failed.as_ref()
    }
}

/// Removes the segments with only entries up to `index`, oldest first. The active segment is never among them, so
/// appends may continue.
pub(crate) fn remove_up_to(storage: &Arc<dyn Storage>, index: u64) -> io::Result<()> {
    let names = storage.list()?;
    let files: Vec<_> = names.iter().filter_map(|name| Some((name, parse_segment_name(name)?.1))).collect();
    for file in files.windows(2).take_while(|file| file[1].1 <= index + 1) {
        match storage.remove(file[0].0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn append_entry(buffer: &mut Vec<u8>, batch: u32, entry: &Entry) {
    let kind = match entry.get_entry_type() {
        EntryType::EntryNormal if entry.data.is_empty() => kind::ENTRY,
        EntryType::EntryNormal => kind::PROPOSAL,
        _ => kind::CONFIG,
    };
    append_record(buffer, kind, batch, |payload| {
        payload.extend_from_slice(&entry.index.to_le_bytes());
        payload.extend_from_slice(&entry.term.to_le_bytes());
        payload.extend_from_slice(&entry.data);
    });
}

fn append_numbers(buffer: &mut Vec<u8>, kind: u8, batch: u32, numbers: &[u64]) {
    append_record(buffer, kind, batch, |payload| {
        numbers.iter().for_each(|number| payload.extend_from_slice(&number.to_le_bytes()));
    });
}

/// A segment that has only its header, which is `content`.
struct NewSegment {
    name: String,
    file: Box<dyn File>,
    values: ValueFile,
    content: Vec<u8>,
}

/// Creates a segment. It is renamed only once it is durable, so that every segment has a header.
fn new_segment(storage: &Arc<dyn Storage>, sequence: u64, meta: &Meta) -> io::Result<NewSegment> {
    let mut bytes = Vec::new();
    append_prelude(&mut bytes, WAL_MAGIC, WAL_VERSION);
    let batch = bytes.len() as u32;
    append_record(&mut bytes, kind::META, batch, |payload| {
        meta.encode(payload).expect("a vector grows");
    });
    let name = segment_name(sequence, meta.first_index);
    let mut file = storage.create(TEMPORARY)?;
    file.write_at(0, &bytes)?;
    file.sync()?;
    let values = open_values(&**storage, TEMPORARY, &name)?;
    storage.rename(TEMPORARY, &name)?;
    storage.sync_dir()?;
    Ok(NewSegment { name, file, values, content: bytes })
}
