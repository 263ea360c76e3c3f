//! Where a version's value is kept: in memory, or in a file that already contains it.
//!
//! The state never writes a value. Its owner reports where the log or a checkpoint has the same bytes, and the state
//! drops its copy once the value is not among the most recent ones, which watchers are about to read. A location keeps
//! its file open, so it stays valid when the file is renamed or removed. Every read is verified against a checksum.
//!
//! Where a value is kept differs between members, and no command's outcome depends on it.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use isopod_kv::{Code, Error};

use crate::history::Record;
use crate::state::State;

/// Reads from an open file. The parts that locations refer to must never change.
pub trait ReadAt: Send + Sync {
    /// Fills `buffer` with the bytes at `offset`.
    ///
    /// # Errors
    /// The reason, for the operator.
    fn read_exact_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), String>;
}

/// A file that contains values. Clones share it, and it is closed with the last one.
#[derive(Clone)]
pub struct ValueFile(Arc<NamedReader>);

/// Behind one thin pointer, which keeps a [`Location`] smaller than the `Bytes` that it replaces.
struct NamedReader {
    name: String,
    reader: Box<dyn ReadAt>,
}

impl ValueFile {
    /// Wraps a reader; `name` appears in errors.
    pub fn new(name: String, reader: impl ReadAt + 'static) -> ValueFile {
        ValueFile(Arc::new(NamedReader { name, reader: Box::new(reader) }))
    }

    /// The location of `value`, which the file contains at `offset`.
    ///
    /// # Panics
    /// When the value has 4 GiB or more.
    pub fn locate(&self, offset: u64, value: &[u8]) -> Location {
        Location { file: self.clone(), offset, length: length_of(value), crc: crc32c::crc32c(value) }
    }
}

impl fmt::Debug for ValueFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.name)
    }
}

/// Bytes in a file.
#[derive(Clone, Debug)]
pub struct Location {
    file: ValueFile,
    offset: u64,
    length: u32,
    crc: u32,
}

impl Location {
    /// The file.
    pub fn file(&self) -> &ValueFile {
        &self.file
    }

    /// Where in the file the bytes begin.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Reads and verifies the bytes.
    ///
    /// # Errors
    /// `DataLoss` if they cannot be read or have changed.
    pub fn read(&self) -> Result<Bytes, Error> {
        let NamedReader { name, reader } = &*self.file.0;
        let mut buffer = vec![0; self.length as usize];
        let reason = match reader.read_exact_at(self.offset, &mut buffer) {
            Ok(()) if crc32c::crc32c(&buffer) == self.crc => return Ok(buffer.into()),
            Ok(()) => "checksum mismatch".to_owned(),
            Err(reason) => reason,
        };
        let offset = self.offset;
        let message = format!("etcdserver: failed to read a value from {name} at offset {offset}: {reason}");
        Err(Error::other(Code::DataLoss, message))
    }
}

fn length_of(value: &[u8]) -> u32 {
    u32::try_from(value.len()).expect("requests and files limit a value to far less than 4 GiB")
}

/// Asks another member for a value. Only who has had the value knows its checksum.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct WantedValue {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(int64, tag = "2")]
    mod_revision: i64,
    #[prost(uint32, tag = "3")]
    length: u32,
    #[prost(fixed32, tag = "4")]
    crc: u32,
}

impl WantedValue {
    /// Whether these are its bytes.
    pub fn is(&self, value: &[u8]) -> bool {
        value.len() == self.length as usize && crc32c::crc32c(value) == self.crc
    }
}

impl Record {
    /// Describes the value, unless it is in memory.
    pub fn wanted(&self) -> Option<WantedValue> {
        let Value::Disk(Location { length, crc, .. }) = self.slot() else { return None };
        Some(WantedValue { key: self.key.clone(), mod_revision: self.mod_revision, length, crc })
    }

    /// Keeps a copy of the value in memory, in place of the one in a damaged file. Returns false if it is another value.
    pub fn recover(&self, value: Bytes) -> bool {
        let is_own = self.wanted().is_some_and(|wanted| wanted.is(&value));
        if is_own {
            self.replace(Value::Memory(value));
        }
        is_own
    }
}

/// A value, wherever it is.
#[derive(Clone, Debug)]
pub(crate) enum Value {
    Memory(Bytes),
    Disk(Location),
}

impl Value {
    pub(crate) fn length(&self) -> u32 {
        match self {
            Value::Memory(bytes) => length_of(bytes),
            Value::Disk(location) => location.length,
        }
    }
}

/// The versions whose values are in a file and still in memory too, oldest first. [`State::evict`] bounds it.
#[derive(Debug, Default)]
pub(crate) struct RecentValues {
    queue: VecDeque<(Arc<Record>, Location)>,
    bytes: usize,
}

impl RecentValues {
    fn evict_while(&mut self, evicts: impl Fn(&Record, usize) -> bool) {
        while self.queue.front().is_some_and(|(record, _)| evicts(record, self.bytes)) {
            let (record, location) = self.queue.pop_front().expect("there is a first one");
            self.bytes -= record.value_len();
            record.relocate(location);
        }
    }
}

impl State {
    /// Calls `find` with each value in memory that the current revision wrote, in order, and remembers the locations
    /// that it returns. Call it at most once per revision.
    pub fn locate_values(&mut self, mut find: impl FnMut(&[u8]) -> Option<Location>) {
        let count = self.log.iter().rev().take_while(|record| record.mod_revision == self.revision).count();
        for record in self.log.range(self.log.len() - count..) {
            if let Value::Memory(bytes) = record.slot()
                && !bytes.is_empty()
                && let Some(location) = find(&bytes)
            {
                self.recent.bytes += bytes.len();
                self.recent.queue.push_back((record.clone(), location));
            }
        }
    }

    /// Drops the oldest located values from memory until at most `bytes` of them remain.
    pub fn evict(&mut self, bytes: usize) {
        self.recent.evict_while(|_, resident| resident > bytes);
    }

    /// Drops the located values up to a revision from memory.
    pub fn evict_through(&mut self, revision: i64) {
        self.recent.evict_while(|record, _| record.mod_revision <= revision);
    }

    /// The version whose value another member wants.
    pub fn version(&self, wanted: &WantedValue) -> Option<Arc<Record>> {
        let versions = self.keys.get(&wanted.key[..])?.versions();
        versions.iter().rfind(|record| record.mod_revision == wanted.mod_revision).cloned()
    }

    /// Bytes of values that are only on disk. It visits every version.
    pub fn evicted_bytes(&self) -> usize {
        let versions = self.keys.values().flat_map(|history| history.versions());
        versions.filter(|record| record.is_evicted()).map(|record| record.value_len()).sum()
    }
}
