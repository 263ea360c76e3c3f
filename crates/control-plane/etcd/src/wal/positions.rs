//! Where the data of entries is in the WAL, from when they are written until they are applied.
//!
//! A position stays valid: written records are never modified, not even when a later entry replaces them, and a segment
//! is only ever truncated after its last complete batch.

use std::collections::BTreeMap;

use isopod_etcd_core::ValueFile;

/// Where an entry's data begins.
#[derive(Clone, Debug)]
pub(crate) struct Position {
    pub(crate) file: ValueFile,
    pub(crate) offset: u64,
}

/// Positions by index, with the entry's term. Raft bounds the entries that are not applied.
#[derive(Debug, Default)]
pub(crate) struct Positions(BTreeMap<u64, (u64, Position)>);

impl Positions {
    /// Records an entry, in place of an earlier one with its index.
    pub(crate) fn insert(&mut self, index: u64, term: u64, position: Position) {
        self.0.insert(index, (term, position));
    }

    /// Takes an entry's position. That of a replaced entry, which has another term, is dropped.
    pub(crate) fn take(&mut self, index: u64, term: u64) -> Option<Position> {
        self.0.remove(&index).filter(|(written, _)| *written == term).map(|(_, position)| position)
    }
}
