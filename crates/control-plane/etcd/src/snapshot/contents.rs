//! The current keys and values of a store, without history, users or members: what moves between Kubernetes
//! distributions.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use isopod_etcd_core::{Header, Restore, State, StoredLease, StoredRecord};
use isopod_kv::{AlarmType, RangeRequest};

use super::import::{FIRST_INDEX, FIRST_TERM, Import};
use super::{SnapshotError, damaged, etcd_wal, read, restore};
use crate::bbolt::Database;
use crate::config::Config;

/// The current keys of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The revision of the store.
    pub revision: i64,
    /// One for each key, in any order.
    pub entries: Vec<Entry>,
}

/// The current version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that created the key.
    pub create_revision: i64,
    /// The revision of the last write.
    pub mod_revision: i64,
    /// How often the key was written: at least 1, and at most `mod_revision`.
    pub version: i64,
    /// The TTL of its lease in seconds; 0 if it has none.
    pub ttl_s: i64,
}

impl Contents {
    /// Reads a file of `etcdctl snapshot save`.
    ///
    /// # Errors
    /// The file cannot be read, has no checksum or is damaged.
    pub fn from_snapshot(path: &Path) -> Result<Self, SnapshotError> {
        let bytes = read(path, true)?;
        Self::of(Import::new(&Database::open(&bytes)?)?.into_state()?)
    }

    /// Reads the data directory of an upstream etcd, and changes nothing in it. Writes that are only in its WAL, as after
    /// a crash, are included.
    ///
    /// # Errors
    /// A file cannot be read or is damaged.
    pub fn from_data_dir(dir: &Path) -> Result<Self, SnapshotError> {
        let bytes = read(&dir.join("member/snap/db"), false)?;
        let database = Database::open(&bytes)?;
        let applied = super::import::consistent_index(&database)?;
        let mut state = Import::new(&database)?.into_state()?;
        drop(bytes);
        for command in etcd_wal::commands_after(&dir.join("member/wal"), applied)? {
            // A command that fails here has failed in etcd too.
            state.apply(state.applied_index() + 1, state.applied_term(), command);
        }
        Self::of(state)
    }

    fn of(mut state: State) -> Result<Self, SnapshotError> {
        if state.has_alarm(AlarmType::Corrupt) {
            return Err(damaged("etcd has raised the CORRUPT alarm"));
        }
        let leases = state.begin_snapshot().header().leases.clone();
        let ttls: BTreeMap<i64, i64> = leases.iter().map(|lease| (lease.id, lease.ttl_s)).collect();
        let zero = || Bytes::from_static(&[0]);
        let all = RangeRequest { range_end: zero(), ..RangeRequest::key(zero()) };
        let kvs = state.range(&all).map_err(SnapshotError::Revision)?.kvs;
        let entries = kvs.into_iter().map(|kv| Entry {
            ttl_s: ttls.get(&kv.lease).copied().unwrap_or(0),
            key: kv.key,
            value: kv.value,
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
        });
        Ok(Self { revision: state.revision(), entries: entries.collect() })
    }

    /// Creates the data directory of a new single-member cluster with these keys and their revisions. The store begins
    /// `bump` revisions later with all history compacted, so that clients of the old one list again. Leases begin again.
    ///
    /// # Errors
    /// The revisions contradict each other, or the directory cannot be written.
    pub fn write(mut self, bump: u32, config: &Config) -> Result<(), SnapshotError> {
        let revision =
            self.revision.checked_add(bump.into()).ok_or_else(|| damaged("revision out of range"))?;
        // Keys with the same TTL share a lease, whose ID is that TTL.
        let ttls: BTreeSet<i64> =
            self.entries.iter().map(|entry| entry.ttl_s).filter(|ttl| *ttl > 0).collect();
        let leases = ttls.into_iter().map(|ttl_s| StoredLease { id: ttl_s, ttl_s, remaining_s: 0 }).collect();
        let (index, term) = (FIRST_INDEX, FIRST_TERM);
        let header = Header { index, term, revision, compacted: revision, leases, ..Header::default() };
        let (mut state, mut writes) = (Restore::new(header), BTreeMap::<i64, u32>::new());
        self.entries.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        for Entry { key, value, create_revision, mod_revision, version, ttl_s } in self.entries {
            // A snapshot identifies a version by its revision and its position in it.
            let sub = *writes.entry(mod_revision).and_modify(|count| *count += 1).or_default();
            let (name, lease) = (key.clone(), ttl_s.max(0));
            let is_valid = version > 0 && (1..=mod_revision).contains(&create_revision);
            let record = StoredRecord { key, value, mod_revision, create_revision, version, lease, sub };
            if !is_valid || !state.push(record) {
                return Err(damaged(format!("invalid revisions of the key {name:?}")));
            }
        }
        restore::write_alone(state.finish(), config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_new_store_keeps_revisions_and_ttls() {
        let entry = |key: &'static str, ttl_s| Entry {
            key: key.into(),
            value: "value".into(),
            create_revision: 3,
            mod_revision: 7,
            version: 2,
            ttl_s,
        };
        let directory = tempfile::tempdir().unwrap();
        let config = Config::new(directory.path().join("etcd"));
        let early = Contents { revision: 2, entries: vec![entry("a", 0)] };
        assert!(matches!(early.write(1, &config), Err(SnapshotError::Damaged(_))));
        Contents { revision: 9, entries: vec![entry("b", 600), entry("a", 0)] }.write(100, &config).unwrap();
        let engine = crate::open(config).unwrap();
        let all = RangeRequest { range_end: "c".into(), ..RangeRequest::key("a") };
        let found = engine.range(&all).await.unwrap();
        let kvs: Vec<_> =
            found.kvs.iter().map(|kv| (kv.create_revision, kv.mod_revision, kv.lease)).collect();
        assert_eq!((kvs, found.header.unwrap().revision), (vec![(3, 7, 0), (3, 7, 600)], 109));
        let past = engine.range(&RangeRequest { revision: 9, ..all }).await;
        assert_eq!(past.unwrap_err(), isopod_kv::Error::Compacted);
    }
}
