//! Watches: reading events from history, and the index of watched key ranges.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use isopod_kv::event::EventType;
use isopod_kv::watch_create_request::FilterType;
use isopod_kv::{Error, Event, keys};

use crate::history::Record;
use crate::state::State;

/// Bytes to be read from disk at which a batch ends. They are a copy for one watcher, unlike values in memory.
const EVICTED_BYTES_PER_BATCH: usize = 1 << 20;

/// A range of keys, as on the wire.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeyRange {
    /// The key, or the first key.
    pub key: Bytes,
    /// Empty for one key, a zero byte for no end.
    pub range_end: Bytes,
}

impl KeyRange {
    /// Whether the range contains a key.
    pub fn contains(&self, key: &[u8]) -> bool {
        keys::contains(&self.key, &self.range_end, key)
    }
}

/// Events that a watcher does not want, and whether it wants previous values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filters {
    /// Leave out writes.
    pub no_put: bool,
    /// Leave out deletions.
    pub no_delete: bool,
    /// Include the previous version of the key.
    pub prev_kv: bool,
}

impl Filters {
    /// From the wire's list; unknown filters are ignored.
    pub fn new(filters: &[i32], prev_kv: bool) -> Filters {
        let has = |filter: FilterType| filters.contains(&(filter as i32));
        Filters { no_put: has(FilterType::NoPut), no_delete: has(FilterType::NoDelete), prev_kv }
    }

    fn wants(self, record: &Record) -> bool {
        if record.is_tombstone() { !self.no_delete } else { !self.no_put }
    }
}

/// A step of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventBatch {
    /// Events in order; all of a revision or none.
    pub events: Vec<Event>,
    /// Where to resume: every event before this revision has been delivered.
    pub next_revision: i64,
}

/// A step of a watch before its values are read. Reading does not need the state, so the disk keeps no writer waiting.
#[derive(Debug)]
pub struct UnreadEvents {
    /// Each change, with the version that it replaced if that is wanted.
    changes: Vec<(Arc<Record>, Option<Arc<Record>>)>,
    next_revision: i64,
}

impl UnreadEvents {
    /// Reads the values.
    ///
    /// # Errors
    /// A value that cannot be read.
    pub fn read(self) -> Result<EventBatch, Error> {
        let mut events = Vec::with_capacity(self.changes.len());
        for (record, previous) in self.changes {
            let kind = if record.is_tombstone() { EventType::Delete } else { EventType::Put };
            let prev_kv = previous.map(|previous| previous.key_value()).transpose()?;
            events.push(Event { r#type: kind as i32, kv: Some(record.key_value()?), prev_kv });
        }
        Ok(EventBatch { events, next_revision: self.next_revision })
    }
}

impl State {
    /// Returns the events in a range from a revision on, stopping after about `max_events` events or `max_scanned`
    /// scanned changes. An empty batch whose `next_revision` is beyond the current revision means that the watcher has
    /// caught up.
    ///
    /// # Errors
    /// The compact revision, if `from` is older.
    pub fn events(
        &self,
        range: &KeyRange,
        filters: Filters,
        from: i64,
        max_events: usize,
        max_scanned: usize,
    ) -> Result<UnreadEvents, i64> {
        if from < self.compacted {
            return Err(self.compacted);
        }
        let mut batch = UnreadEvents { changes: Vec::new(), next_revision: from.max(self.revision + 1) };
        if from > self.revision {
            return Ok(batch);
        }
        let start = self.log.partition_point(|record| record.mod_revision < from);
        let (mut last, mut evicted) = (from, 0);
        for (scanned, record) in self.log.range(start..).enumerate() {
            let revision = record.mod_revision;
            // A batch ends only between revisions.
            let full = batch.changes.len() >= max_events || evicted >= EVICTED_BYTES_PER_BATCH;
            if revision != last && (full || scanned >= max_scanned) {
                batch.next_revision = revision;
                return Ok(batch);
            }
            last = revision;
            if range.contains(&record.key) && filters.wants(record) {
                let history = filters.prev_kv.then(|| self.keys.get(&record.key)).flatten();
                let previous = history.and_then(|history| history.before(record));
                let on_disk = previous.into_iter().chain([record]).filter(|record| record.is_evicted());
                evicted += on_disk.map(|record| record.value_len()).sum::<usize>();
                batch.changes.push((record.clone(), previous.cloned()));
            }
        }
        Ok(batch)
    }

    /// The key of every change from a revision on, for waking watchers.
    pub fn changed_keys(&self, from: i64) -> impl Iterator<Item = (&Bytes, i64)> {
        let start = self.log.partition_point(|record| record.mod_revision < from);
        self.log.range(start..).map(|record| (&record.key, record.mod_revision))
    }
}

/// An index of watchers by key range. A lookup costs one probe per distinct watched prefix length, not one per watcher,
/// because API servers watch prefixes.
#[derive(Debug)]
pub struct WatchIndex<W> {
    keys: HashMap<Bytes, HashSet<W>>,
    prefixes: HashMap<Bytes, HashSet<W>>,
    /// Lengths of the prefixes, with how many distinct prefixes have each.
    prefix_lengths: BTreeMap<usize, usize>,
    /// Ranges that are not prefixes; rare.
    ranges: HashMap<KeyRange, HashSet<W>>,
}

impl<W> Default for WatchIndex<W> {
    fn default() -> Self {
        WatchIndex {
            keys: HashMap::new(),
            prefixes: HashMap::new(),
            prefix_lengths: BTreeMap::new(),
            ranges: HashMap::new(),
        }
    }
}

impl<W: Clone + Eq + Hash> WatchIndex<W> {
    /// Adds a watcher.
    pub fn insert(&mut self, range: &KeyRange, watcher: W) {
        if range.range_end.is_empty() {
            self.keys.entry(range.key.clone()).or_default().insert(watcher);
        } else if is_prefix(range) {
            let watchers = self.prefixes.entry(range.key.clone()).or_default();
            if watchers.is_empty() {
                *self.prefix_lengths.entry(range.key.len()).or_default() += 1;
            }
            watchers.insert(watcher);
        } else {
            self.ranges.entry(range.clone()).or_default().insert(watcher);
        }
    }

    /// Removes a watcher that was added with the same range.
    pub fn remove(&mut self, range: &KeyRange, watcher: &W) {
        if range.range_end.is_empty() {
            remove_from(&mut self.keys, &range.key, watcher);
        } else if is_prefix(range) {
            if remove_from(&mut self.prefixes, &range.key, watcher) {
                let length = range.key.len();
                let count = self.prefix_lengths.get_mut(&length).expect("every watched prefix is counted");
                *count -= 1;
                if *count == 0 {
                    self.prefix_lengths.remove(&length);
                }
            }
        } else {
            remove_from(&mut self.ranges, range, watcher);
        }
    }

    /// Whether there are no watchers.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty() && self.ranges.is_empty()
    }

    /// Calls `visit` for every watcher.
    pub fn all(&self, mut visit: impl FnMut(&W)) {
        let keys = self.keys.values().chain(self.prefixes.values()).chain(self.ranges.values());
        keys.flatten().for_each(&mut visit);
    }

    /// Calls `visit` for every watcher of a key.
    pub fn watchers(&self, key: &[u8], mut visit: impl FnMut(&W)) {
        if let Some(watchers) = self.keys.get(key) {
            watchers.iter().for_each(&mut visit);
        }
        for length in self.prefix_lengths.range(..=key.len()).map(|(length, _)| *length) {
            if let Some(watchers) = self.prefixes.get(&key[..length]) {
                watchers.iter().for_each(&mut visit);
            }
        }
        for (range, watchers) in &self.ranges {
            if range.contains(key) {
                watchers.iter().for_each(&mut visit);
            }
        }
    }
}

/// Whether the range covers exactly the keys with the prefix `key`. A range without an end is not one.
fn is_prefix(range: &KeyRange) -> bool {
    range.range_end[..] != *keys::FROM_KEY && keys::prefix_end(&range.key) == range.range_end
}

/// Returns true if no watcher is left under this name.
fn remove_from<N: Eq + Hash, W: Eq + Hash>(map: &mut HashMap<N, HashSet<W>>, name: &N, watcher: &W) -> bool {
    let Some(watchers) = map.get_mut(name) else { return false };
    watchers.remove(watcher);
    let empty = watchers.is_empty();
    if empty {
        map.remove(name);
    }
    empty
}
