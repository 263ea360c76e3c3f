//! Serializes the state as a sequence of records, for checkpoints and for members that have fallen behind.
//!
//! A snapshot is read incrementally while commands are applied: versions up to its revision do not change, and nothing
//! is freed while it is being read.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use isopod_kv::{AlarmMember, Error, KeyValue};

use crate::auth::{Auth, StoredAuth};
use crate::history::{History, Record};
use crate::lease::{Lease, MAX_TTL_S};
use crate::state::State;
use crate::usage::{Usage, obsoleted_bytes};
use crate::value::{Location, Value};

/// All of the state but its records.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct Header {
    /// Index of the last entry that the snapshot contains.
    #[prost(uint64, tag = "1")]
    pub index: u64,
    /// Term of that entry.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The current revision.
    #[prost(int64, tag = "3")]
    pub revision: i64,
    /// The compacted revision.
    #[prost(sint64, tag = "4")]
    pub compacted: i64,
    /// Leases without their keys, which the records know.
    #[prost(message, repeated, tag = "5")]
    pub leases: Vec<StoredLease>,
    /// Active alarms.
    #[prost(message, repeated, tag = "6")]
    pub alarms: Vec<AlarmMember>,
    /// Users and roles; none in snapshots made before there were any.
    #[prost(message, optional, tag = "10")]
    pub auth: Option<StoredAuth>,
}

/// A lease in a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, ::prost::Message)]
pub struct StoredLease {
    /// The ID.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// Time to live as granted, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl_s: i64,
    /// The remaining TTL at the last checkpoint, in seconds; 0 if it was renewed since.
    #[prost(int64, tag = "3")]
    pub remaining_s: i64,
}

/// A record in a snapshot. A version of 0 marks a deletion.
#[derive(Clone, PartialEq, Eq, ::prost::Message)]
pub struct StoredRecord {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The revision that made it.
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// The revision that created the key.
    #[prost(int64, tag = "4")]
    pub create_revision: i64,
    /// How often the key was written.
    #[prost(int64, tag = "5")]
    pub version: i64,
    /// The attached lease.
    #[prost(int64, tag = "6")]
    pub lease: i64,
    /// Position within the transaction.
    #[prost(uint32, tag = "7")]
    pub sub: u32,
}

impl TryFrom<&Record> for StoredRecord {
    type Error = Error;

    /// Fails if the value cannot be read.
    fn try_from(record: &Record) -> Result<StoredRecord, Error> {
        let KeyValue { key, create_revision, mod_revision, version, value, lease } = record.key_value()?;
        Ok(StoredRecord { key, value, mod_revision, create_revision, version, lease, sub: record.sub })
    }
}

/// A snapshot being read. Return it with [`State::end_snapshot`], or compacted memory is never freed.
#[derive(Debug)]
pub struct SnapshotCursor {
    header: Header,
    after: Option<KeyPosition>,
    epoch: u64,
}

impl SnapshotCursor {
    /// The header, fixed when the snapshot began.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// False once the state has been replaced, after which the rest cannot be read.
    pub fn is_valid(&self, state: &State) -> bool {
        self.epoch == state.epoch
    }

    /// Returns the next records, ordered by key and revision; empty at the end. A batch ends after `keys` keys or
    /// `bytes` of keys and values, so that large values and long histories are split too.
    pub fn next(&mut self, state: &State, keys: usize, bytes: usize) -> Option<Vec<Arc<Record>>> {
        let (start, mut done) = match &self.after {
            None => (Bound::Unbounded, None),
            Some(KeyPosition { key, within: None }) => (Bound::Excluded(&key[..]), None),
            Some(KeyPosition { key, within }) => (Bound::Included(&key[..]), *within),
        };
        let (mut records, mut size, mut after) = (Vec::new(), 0, None);
        for (key, history) in state.keys.range::<[u8], _>((start, Bound::Unbounded)).take(keys) {
            let versions = history.versions();
            let end = versions.partition_point(|record| record.mod_revision <= self.header.revision);
            let mut begin = history.dead(self.header.compacted).min(end);
            if let Some(done) = done.take() {
                begin = begin.max(versions[..end].partition_point(|record| record.revision() <= done));
            }
            let left = &versions[begin..end];
            let taken = left.iter().position(|record| {
                size += record.key.len() + record.value_len();
                size >= bytes
            });
            let taken = taken.map_or(left.len(), |last| last + 1);
            records.extend_from_slice(&left[..taken]);
            let within = left[..taken].last().filter(|_| taken < left.len()).map(|record| record.revision());
            after = Some(KeyPosition { key: key.clone(), within });
            if size >= bytes {
                break;
            }
        }
        self.after = Some(after?);
        Some(records)
    }
}

impl State {
    /// Begins to read a snapshot of the state as it is now.
    pub fn begin_snapshot(&mut self) -> SnapshotCursor {
        self.scrub_holds += 1;
        let lease = |(id, lease): (&i64, &Lease)| StoredLease {
            id: *id,
            ttl_s: lease.ttl_s,
            remaining_s: lease.remaining_s,
        };
        let header = Header {
            index: self.index,
            term: self.term,
            revision: self.revision,
            compacted: self.compacted,
            leases: self.leases.by_id.iter().map(lease).collect(),
            alarms: self.alarms(),
            auth: Some(self.auth.to_stored()),
        };
        SnapshotCursor { header, after: None, epoch: self.epoch }
    }

    /// Ends the reading of a snapshot, complete or not.
    pub fn end_snapshot(&mut self, cursor: SnapshotCursor) {
        if cursor.epoch == self.epoch {
            self.scrub_holds -= 1;
        }
    }
}

/// The position of a snapshot cursor.
#[derive(Debug)]
struct KeyPosition {
    key: Bytes,
    /// The last version read, if the key has more.
    within: Option<(i64, u32)>,
}

/// A state being built from a snapshot.
#[derive(Debug)]
pub struct Restore {
    header: Header,
    keys: Vec<(Bytes, History)>,
    log: Vec<Arc<Record>>,
    size: usize,
    /// Revision and obsoleted bytes of each uncompacted change.
    obsoleted: Vec<(i64, usize)>,
}

impl Restore {
    /// Begins with a header.
    pub fn new(header: Header) -> Restore {
        Restore { header, keys: Vec::new(), log: Vec::new(), size: 0, obsoleted: Vec::new() }
    }

    /// Adds the next record. Returns false if it cannot follow the previous one, which means that the snapshot is
    /// corrupt.
    #[must_use]
    pub fn push(&mut self, stored: StoredRecord) -> bool {
        self.push_located(stored, None)
    }

    /// Like [`Restore::push`]. If there is a `location`, the value is there, and `stored.value` is ignored.
    #[must_use]
    pub fn push_located(&mut self, stored: StoredRecord, location: Option<Location>) -> bool {
        let StoredRecord { key, value, mod_revision, create_revision, version, lease, sub } = stored;
        let mut kv = KeyValue { key, create_revision, mod_revision, version, value, lease };
        let on_disk = location.map(Value::Disk);
        // A version counts the revisions that have written the key.
        if mod_revision > self.header.revision || !(0..=mod_revision).contains(&version) {
            return false;
        }
        match self.keys.last_mut() {
            Some((key, history)) if *key == kv.key => {
                if history.latest().revision() >= (mod_revision, sub) {
                    return false;
                }
                kv.key = key.clone();
                let record = self.count(Record::new(kv, sub, on_disk));
                let (_, history) = self.keys.last_mut().expect("matched above");
                history.push(record);
            }
            Some((key, _)) if *key > kv.key => return false,
            _ => {
                let record = self.count(Record::new(kv, sub, on_disk));
                self.keys.push((record.key.clone(), History::One(record)));
            }
        }
        true
    }

    fn count(&mut self, record: Record) -> Arc<Record> {
        self.size += record.size();
        if record.mod_revision > self.header.compacted {
            let same_key = self.keys.last().filter(|(key, _)| *key == record.key);
            let bytes = obsoleted_bytes(same_key.map(|(_, history)| &**history.latest()), &record);
            self.obsoleted.extend((bytes > 0).then_some((record.mod_revision, bytes)));
        }
        let record = Arc::new(record);
        if record.mod_revision >= self.header.compacted {
            self.log.push(record.clone());
        }
        record
    }

    /// The state.
    pub fn finish(mut self) -> State {
        self.log.sort_unstable_by_key(|record| record.revision());
        let header = self.header;
        let mut state = State {
            // The keys are sorted: this builds the tree without a search.
            keys: self.keys.into_iter().collect(),
            log: VecDeque::from(self.log),
            revision: header.revision,
            compacted: header.compacted,
            size: self.size,
            index: header.index,
            term: header.term,
            auth: header.auth.map(Auth::from_stored).unwrap_or_default(),
            alarms: header.alarms.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect(),
            ..State::default()
        };
        for lease in header.leases {
            // Clamped to the maximum TTL, because a deadline is computed from it.
            let bounded = |seconds: i64| seconds.clamp(0, MAX_TTL_S);
            let (ttl_s, remaining_s) = (bounded(lease.ttl_s), bounded(lease.remaining_s));
            let value = Lease { ttl_s, remaining_s, ..Lease::default() };
            state.leases.by_id.insert(lease.id, value);
        }
        let mut live_bytes = 0;
        for record in state.keys.values().filter_map(History::live) {
            live_bytes += record.size();
            state.live_keys += 1;
            state.leases.attach(record.lease, &record.key);
        }
        state.usage = Usage::restored(live_bytes, self.obsoleted);
        state
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_refuses_a_negative_version_or_one_above_mod_revision() {
        let push = |version| {
            let mut restore = Restore::new(Header { revision: 5, ..Header::default() });
            restore.push(StoredRecord { mod_revision: 4, version, ..StoredRecord::default() })
        };
        assert!(push(0) && push(3) && push(4));
        assert!(!push(-1) && !push(5) && !push(i64::MAX));
    }
}
