//! Size accounting: how much of the state is live data, and how much a compaction would free.
//!
//! Everything here is derived from the records. It is not stored, and no command's outcome depends on it.

use std::collections::VecDeque;

use isopod_kv::PutRequest;

use crate::history::{RECORD_OVERHEAD_BYTES, Record};
use crate::state::State;

/// Running totals of live data and history.
#[derive(Debug, Default)]
pub(crate) struct Usage {
    live_bytes: usize,
    /// For each uncompacted change that made something obsolete: its revision, and `obsolete_bytes` after it.
    changes: VecDeque<(i64, u64)>,
    /// Bytes of all versions that were overwritten or deleted, and of tombstones. Only grows.
    obsolete_bytes: u64,
    /// The part of `obsolete_bytes` that has been compacted.
    compacted_bytes: u64,
}

/// Bytes that `record` turns into history when it follows `previous`.
pub(crate) fn obsoleted_bytes(previous: Option<&Record>, record: &Record) -> usize {
    previous.map_or(0, live_size) + if record.is_tombstone() { record.size() } else { 0 }
}

fn live_size(record: &Record) -> usize {
    if record.is_tombstone() { 0 } else { record.size() }
}

impl Usage {
    /// The totals of a restored state, from the [`obsoleted_bytes`] of its uncompacted changes by revision.
    pub(crate) fn restored(live_bytes: usize, mut changes: Vec<(i64, usize)>) -> Usage {
        changes.sort_unstable();
        let mut usage = Usage { live_bytes, ..Usage::default() };
        changes.into_iter().for_each(|(revision, bytes)| usage.add_history(revision, bytes));
        usage
    }

    /// Counts a new version of a key whose latest record was `previous`.
    pub(crate) fn append(&mut self, previous: Option<&Record>, record: &Record) {
        self.live_bytes = self.live_bytes + live_size(record) - previous.map_or(0, live_size);
        self.add_history(record.mod_revision, obsoleted_bytes(previous, record));
    }

    fn add_history(&mut self, revision: i64, bytes: usize) {
        if bytes > 0 {
            self.obsolete_bytes += bytes as u64;
            self.changes.push_back((revision, self.obsolete_bytes));
        }
    }

    /// Counts a compaction.
    pub(crate) fn compact(&mut self, revision: i64) {
        let end = self.changes.partition_point(|(changed, _)| *changed <= revision);
        if let Some((_, total)) = self.changes.drain(..end).next_back() {
            self.compacted_bytes = total;
        }
        self.changes.shrink_to(2 * self.changes.len());
    }
}

/// What a put would do to the live data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Growth {
    /// Bytes that it adds; 0 if it replaces a value that is at least as large.
    pub bytes: usize,
    /// Whether the key does not exist.
    pub creates: bool,
}

impl State {
    /// The part of [`State::size_bytes`] that the current versions of existing keys take.
    pub fn live_bytes(&self) -> usize {
        self.usage.live_bytes
    }

    /// Bytes of overwritten and deleted versions, and of tombstones, that are not compacted.
    pub fn history_bytes(&self) -> u64 {
        self.usage.obsolete_bytes - self.usage.compacted_bytes
    }

    /// The oldest revision to compact to so that at most `bytes` of history remain; `None` if no more than that exists.
    pub fn revision_keeping(&self, bytes: u64) -> Option<i64> {
        if self.history_bytes() <= bytes {
            return None;
        }
        let Usage { changes, obsolete_bytes, .. } = &self.usage;
        let first = changes.partition_point(|(_, total)| obsolete_bytes - total > bytes);
        changes.get(first).map(|(revision, _)| *revision)
    }

    /// What `put` would add to [`State::live_bytes`].
    pub fn growth(&self, put: &PutRequest) -> Growth {
        match self.live(&put.key) {
            Some(old) => Growth { bytes: put.value.len().saturating_sub(old.value_len()), creates: false },
            None => Growth { bytes: put.key.len() + put.value.len() + RECORD_OVERHEAD_BYTES, creates: true },
        }
    }
}

#[cfg(test)]
mod tests {
    use isopod_kv::{CompactionRequest, DeleteRangeRequest};

    use super::*;
    use crate::{Op, Restore, StoredRecord};

    /// Size of a record with a one-byte key, without its value.
    const EMPTY: usize = 1 + RECORD_OVERHEAD_BYTES;

    fn apply(state: &mut State, op: Op) {
        state.apply(state.applied_index() + 1, 1, op.into()).reply.unwrap();
    }

    fn put(key: &'static str, bytes: usize) -> PutRequest {
        PutRequest::new(key, vec![0; bytes])
    }

    fn restored(state: &mut State) -> State {
        let mut cursor = state.begin_snapshot();
        let mut restore = Restore::new(cursor.header().clone());
        while let Some(records) = cursor.next(state, 2, usize::MAX) {
            assert!(records.iter().all(|record| restore.push(StoredRecord::try_from(&**record).unwrap())));
        }
        state.end_snapshot(cursor);
        restore.finish()
    }

    /// Revisions 2 to 7.
    fn state() -> State {
        let mut state = State::default();
        for request in [put("a", 1000), put("b", 2000), put("a", 10), put("a", 20)] {
            apply(&mut state, Op::Put(request));
        }
        apply(&mut state, Op::DeleteRange(DeleteRangeRequest::key("b")));
        apply(&mut state, Op::Put(put("b", 5)));
        state
    }

    #[test]
    fn live_data_and_history_add_up_across_compactions_and_restores() {
        let mut state = state();
        let history = [3010 + 4 * EMPTY, 2010 + 3 * EMPTY, 2000 + 2 * EMPTY, 0, 0];
        for (revision, history) in (3..).zip(history) {
            apply(&mut state, Op::Compact(CompactionRequest { revision, physical: false }));
            for state in [&restored(&mut state), &state] {
                assert_eq!((state.live_bytes(), state.history_bytes()), (25 + 2 * EMPTY, history as u64));
            }
            while state.scrub(1) {}
            // A tombstone at the compacted revision stays until the next compaction.
            let boundary = if revision == 6 { EMPTY } else { 0 };
            assert_eq!(state.size_bytes(), state.live_bytes() + history + boundary, "at {revision}");
        }
    }

    #[test]
    fn a_compaction_target_keeps_as_much_history_as_fits() {
        let mut state = state();
        let (all, deletion) = (state.history_bytes(), (2000 + 2 * EMPTY) as u64);
        for state in [&restored(&mut state), &state] {
            let targets = [all, all - 1, deletion, deletion - 1, 0].map(|keep| state.revision_keeping(keep));
            assert_eq!(targets, [None, Some(4), Some(5), Some(6), Some(6)]);
        }
    }

    #[test]
    fn growth_is_measured_against_the_current_value() {
        let state = state();
        assert_eq!(state.growth(&put("a", 23)), Growth { bytes: 3, creates: false });
        assert_eq!(state.growth(&put("a", 1)), Growth { bytes: 0, creates: false });
        assert_eq!(state.growth(&put("c", 1)), Growth { bytes: 1 + EMPTY, creates: true });
    }
}
