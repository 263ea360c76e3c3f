//! Versions of one key.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use isopod_kv::{Error, KeyValue};

use crate::value::{Location, Value};

/// One version of a key, or a tombstone, which has only the key and `mod_revision`. Shared by the key's history, the
/// revision log and readers.
#[derive(Debug)]
pub struct Record {
    /// The key.
    pub key: Bytes,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision that made this version.
    pub mod_revision: i64,
    /// How often the key was written; 0 marks a tombstone.
    pub version: i64,
    /// The attached lease; 0 for none.
    pub lease: i64,
    /// Position within the transaction that made it.
    pub sub: u32,
    value_length: u32,
    /// The bytes never change, but they move while readers hold the record.
    value: Mutex<Value>,
}

// There is one for each version. With the counts of its `Arc` it fills the allocator's size class of 128 bytes.
const _: () = assert!(size_of::<Record>() <= 112);

/// The accounted size of a version without its key and value: the record, its pointers and allocations.
pub(crate) const RECORD_OVERHEAD_BYTES: usize = 192;

impl Record {
    /// A version whose value is `value` instead of `kv.value`, if that is given.
    pub(crate) fn new(kv: KeyValue, sub: u32, value: Option<Value>) -> Record {
        let value = value.unwrap_or(Value::Memory(kv.value));
        let KeyValue { key, create_revision, mod_revision, version, lease, .. } = kv;
        let (value_length, value) = (value.length(), Mutex::new(value));
        Record { key, create_revision, mod_revision, version, lease, sub, value_length, value }
    }

    /// Whether this is a deletion.
    pub fn is_tombstone(&self) -> bool {
        self.version == 0
    }

    /// Length of the value, in bytes.
    pub fn value_len(&self) -> usize {
        self.value_length as usize
    }

    /// The value, which may have to be read from disk.
    ///
    /// # Errors
    /// As [`Location::read`].
    pub fn value(&self) -> Result<Bytes, Error> {
        match self.slot() {
            Value::Memory(bytes) => Ok(bytes),
            Value::Disk(location) => location.read(),
        }
    }

    /// The version as clients see it.
    ///
    /// # Errors
    /// As [`Location::read`].
    pub fn key_value(&self) -> Result<KeyValue, Error> {
        Ok(KeyValue { value: self.value()?, ..self.without_value() })
    }

    /// The version with an empty value.
    pub fn without_value(&self) -> KeyValue {
        let Record { create_revision, mod_revision, version, lease, .. } = *self;
        KeyValue { key: self.key.clone(), create_revision, mod_revision, version, value: Bytes::new(), lease }
    }

    /// Drops the value from memory, or leaves its previous file. `location` must have the same bytes.
    pub fn relocate(&self, location: Location) {
        self.replace(Value::Disk(location));
    }

    pub(crate) fn replace(&self, value: Value) {
        assert_eq!(value.length(), self.value_length, "a value moves without changing");
        // Dropped without the lock, since closing a removed file can be slow.
        let previous = std::mem::replace(&mut *self.lock(), value);
        drop(previous);
    }

    pub(crate) fn is_evicted(&self) -> bool {
        matches!(*self.lock(), Value::Disk(_))
    }

    /// Where the value is at the moment.
    pub(crate) fn slot(&self) -> Value {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Value> {
        self.value.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Size for quota and statistics, in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.value_len() + RECORD_OVERHEAD_BYTES
    }

    /// Order of events.
    pub(crate) fn revision(&self) -> (i64, u32) {
        (self.mod_revision, self.sub)
    }
}

/// All versions of a key that are not compacted, oldest first; never empty.
///
/// Most keys of an idle cluster have one version, which then needs no allocation of its own.
#[derive(Debug)]
pub(crate) enum History {
    One(Arc<Record>),
    #[allow(clippy::box_collection, reason = "there is one for each key, and most need none")]
    Many(Box<Vec<Arc<Record>>>),
}

impl History {
    pub(crate) fn versions(&self) -> &[Arc<Record>] {
        match self {
            History::One(record) => std::slice::from_ref(record),
            History::Many(records) => records,
        }
    }

    pub(crate) fn latest(&self) -> &Arc<Record> {
        self.versions().last().expect("a history is never empty")
    }

    /// The newest version, if the key exists.
    pub(crate) fn live(&self) -> Option<&Arc<Record>> {
        Some(self.latest()).filter(|record| !record.is_tombstone())
    }

    /// The version visible at a main revision.
    pub(crate) fn at(&self, revision: i64) -> Option<&Arc<Record>> {
        let latest = self.latest();
        if latest.mod_revision <= revision {
            return Some(latest).filter(|record| !record.is_tombstone());
        }
        let versions = self.versions();
        let end = versions.partition_point(|record| record.mod_revision <= revision);
        versions[..end].last().filter(|record| !record.is_tombstone())
    }

    /// The version that `record` replaced.
    pub(crate) fn before(&self, record: &Record) -> Option<&Arc<Record>> {
        let versions = self.versions();
        let end = versions.partition_point(|other| other.revision() < record.revision());
        versions[..end].last().filter(|previous| !previous.is_tombstone())
    }

    pub(crate) fn push(&mut self, record: Arc<Record>) {
        match self {
            History::One(first) => *self = History::Many(Box::new(vec![first.clone(), record])),
            History::Many(records) => records.push(record),
        }
    }

    /// How many of the oldest versions nobody can see once history before `compacted` is gone.
    ///
    /// The version visible at `compacted` stays. A deletion stays only if it happened exactly then, because a
    /// watch may still start at that revision.
    pub(crate) fn dead(&self, compacted: i64) -> usize {
        let versions = self.versions();
        let end = versions.partition_point(|record| record.mod_revision <= compacted);
        match versions[..end].last() {
            Some(last) if last.is_tombstone() && last.mod_revision < compacted => end,
            Some(_) => end - 1,
            None => 0,
        }
    }

    /// Drops the `count` oldest versions, of more than `count`.
    pub(crate) fn drop_oldest(&mut self, count: usize) {
        let History::Many(records) = self else {
            debug_assert_eq!(count, 0, "a history keeps a version");
            return;
        };
        records.drain(..count);
        match &records[..] {
            [only] => *self = History::One(only.clone()),
            _ if records.capacity() > 4 * records.len() => records.shrink_to_fit(),
            _ => {}
        }
    }
}
