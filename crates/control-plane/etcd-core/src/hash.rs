//! A checksum of the state at a revision, used to compare members.
//!
//! It covers what a reader can see, not the representation, so members agree however much compacted memory they have
//! freed. The value differs from upstream etcd's: only isopod members are compared with each other.

use std::ops::Bound;

use bytes::Bytes;
use isopod_kv::{Error, KeyValue};

use crate::state::State;

/// An incremental checksum; see [`crate::RangeCursor`] for why.
#[derive(Debug)]
pub struct HashCursor {
    revision: i64,
    compacted: i64,
    after: Option<Bytes>,
    epoch: u64,
    crc: u32,
}

impl HashCursor {
    /// Begins a checksum of the versions from the last compaction to `revision` (0 for the current one).
    ///
    /// # Errors
    /// A revision that is compacted or not reached.
    pub fn new(state: &State, revision: i64) -> Result<HashCursor, Error> {
        let revision = state.check_revision(revision)?;
        Ok(HashCursor { revision, compacted: state.compacted, after: None, epoch: state.epoch, crc: 0 })
    }

    /// Hashes at most `budget` keys. Returns true when done.
    ///
    /// # Errors
    /// [`Error::Compacted`] if a compaction intervened or a snapshot replaced the state; `DataLoss` if a value cannot
    /// be read.
    pub fn advance(&mut self, state: &State, budget: usize) -> Result<bool, Error> {
        self.advance_by(state, budget, usize::MAX)
    }

    /// Hashes about `bytes` of versions, as [`State::size_bytes`] counts them. Returns true when done.
    ///
    /// # Errors
    /// As [`HashCursor::advance`].
    pub fn advance_bytes(&mut self, state: &State, bytes: usize) -> Result<bool, Error> {
        self.advance_by(state, usize::MAX, bytes)
    }

    fn advance_by(&mut self, state: &State, keys: usize, bytes: usize) -> Result<bool, Error> {
        if (state.compacted, state.epoch) != (self.compacted, self.epoch) {
            return Err(Error::Compacted);
        }
        let start = match &self.after {
            Some(after) => Bound::Excluded(&after[..]),
            None => Bound::Unbounded,
        };
        let mut last = None;
        let (mut crc, mut taken) = (self.crc, 0);
        for (key, history) in state.keys.range::<[u8], _>((start, Bound::Unbounded)).take(keys) {
            let dead = history.dead(self.compacted);
            for record in &history.versions()[dead..] {
                if record.mod_revision <= self.revision {
                    crc = append(crc, &record.key_value()?, record.sub);
                }
                taken += record.size();
            }
            last = Some(key.clone());
            if taken >= bytes {
                break;
            }
        }
        self.crc = crc;
        let done = last.is_none();
        self.after = last.or(self.after.take());
        Ok(done)
    }

    /// The revision and the compacted revision that the checksum covers, and the checksum.
    pub fn finish(&self) -> (i64, i64, u32) {
        (self.revision, self.compacted, self.crc)
    }
}

impl State {
    /// The checksum in one step.
    ///
    /// # Errors
    /// A revision that is compacted or not reached.
    pub fn hash(&self, revision: i64) -> Result<u32, Error> {
        let mut cursor = HashCursor::new(self, revision)?;
        while !cursor.advance(self, usize::MAX)? {}
        Ok(cursor.crc)
    }
}

fn append(crc: u32, kv: &KeyValue, sub: u32) -> u32 {
    let mut fixed = [0u8; 6 * 8];
    let numbers = [
        kv.mod_revision,
        i64::from(sub),
        kv.create_revision,
        kv.version,
        kv.lease,
        // The lengths keep "ab" + "c" apart from "a" + "bc".
        ((kv.key.len() as i64) << 32) | kv.value.len() as i64,
    ];
    for (slot, number) in fixed.chunks_exact_mut(8).zip(numbers) {
        slot.copy_from_slice(&number.to_le_bytes());
    }
    let crc = crc32c::crc32c_append(crc, &fixed);
    crc32c::crc32c_append(crc32c::crc32c_append(crc, &kv.key), &kv.value)
}

#[cfg(test)]
mod tests {
    use isopod_kv::{CompactionRequest, PutRequest};

    use super::*;
    use crate::command::Op;

    fn state(puts: u64) -> State {
        let mut state = State::default();
        for n in 0..puts {
            let put = PutRequest::new(format!("k{}", n % 7), format!("v{n}"));
            state.apply(n + 1, 1, Op::Put(put).into());
        }
        state
    }

    #[test]
    fn incremental_hash_ignores_step_size_and_concurrent_writes() {
        let mut state = state(20);
        let revision = state.revision();
        let whole = state.hash(0).expect("the current revision");
        for bytes in [1, 300, 5000] {
            let mut cursor = HashCursor::new(&state, revision).expect("a revision that is there");
            let mut steps = 0;
            while !cursor.advance_bytes(&state, bytes).expect("nothing was compacted") {
                let put = PutRequest::new("k3", "later");
                state.apply(state.applied_index() + 1, 1, Op::Put(put).into());
                steps += 1;
            }
            assert_eq!(cursor.finish(), (revision, -1, whole));
            assert!(steps > 0 && (bytes > 1 || steps == 7), "{steps} steps of {bytes} bytes");
        }
    }

    #[test]
    fn compaction_aborts_an_incremental_hash() {
        let mut state = state(20);
        let mut cursor = HashCursor::new(&state, 0).expect("the current revision");
        assert_eq!(cursor.advance_bytes(&state, 1), Ok(false));
        let compaction = CompactionRequest { revision: 9, physical: false };
        state.apply(21, 1, Op::Compact(compaction).into());
        assert_eq!(cursor.advance_bytes(&state, 1), Err(Error::Compacted));
    }
}
