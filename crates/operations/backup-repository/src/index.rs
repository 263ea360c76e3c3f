//! Where the blobs of a repository are.
//!
//! Invariant: [`Index::find`] names only packs that the store has listed with the right length. So a backup uploads again
//! what was lost, whatever the index files say.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;

use parking_lot::Mutex;
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id, ReadBackend};

use crate::error::Error;
use crate::pack::{BlobEntry, IndexFile, PackEntry, parse_header};
use crate::repository::Repository;

#[derive(Clone, Copy)]
pub(crate) struct Location {
    /// In [`Index::packs`].
    pub(crate) pack: u32,
    pub(crate) offset: u32,
    pub(crate) length: u32,
    pub(crate) plain_length: Option<NonZeroU32>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum PackState {
    Present,
    WrongLength,
    Missing,
    /// No index file names it: it is being written, was left by an interrupted backup, or has lost its index file.
    Unindexed,
}

pub(crate) struct Pack {
    pub(crate) id: Id,
    pub(crate) bytes: u32,
    pub(crate) state: PackState,
    pub(crate) has_trees: bool,
}

/// Data and trees have separate names.
type Key = (bool, Id);

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) packs: Vec<Pack>,
    /// The index files, and those of them that cannot be decoded.
    files: Vec<Id>,
    pub(crate) unreadable_files: Vec<Id>,
    /// Sorted, which takes half the memory of a map.
    blobs: Vec<(Key, Location)>,
    /// What this process has added.
    added: HashMap<Key, Location>,
    /// The blobs of packs that have the wrong length.
    doubtful: Vec<(Key, Location)>,
    /// Those, and the blobs of the unindexed packs, once one was needed.
    elsewhere: Mutex<Option<HashMap<Key, Location>>>,
}

fn key(kind: BlobType, id: &Id) -> Key {
    (kind == BlobType::Tree, *id)
}

fn entries(pack: usize, blobs: &[BlobEntry]) -> impl Iterator<Item = (Key, Location)> {
    blobs.iter().map(move |&BlobEntry { id, kind, offset, length, plain_length }| {
        (key(kind, &id), Location { pack: pack as u32, offset, length, plain_length })
    })
}

impl Index {
    pub(crate) fn read(repository: &Repository) -> Result<Self, Error> {
        let (mut index, mut indexed) = (Self::default(), HashSet::new());
        let unreadable = repository.read_files(FileType::Index, &mut |id, file: IndexFile| {
            index.files.push(id);
            for pack in file.packs.iter().flatten().filter(|pack| indexed.insert(pack.id)) {
                index.blobs.extend(entries(index.packs.len(), &pack.blobs));
                index.push(pack);
            }
        })?;
        // After the index files, each of which is written after its packs.
        let mut stored: HashMap<Id, u32> = repository.list(FileType::Pack)?.into_iter().collect();
        for pack in &mut index.packs {
            match stored.remove(&pack.id) {
                None => pack.state = PackState::Missing,
                Some(bytes) if bytes != pack.bytes => {
                    (pack.state, pack.bytes) = (PackState::WrongLength, bytes)
                }
                Some(_) => {}
            }
        }
        let unindexed = |(id, bytes)| Pack { id, bytes, state: PackState::Unindexed, has_trees: false };
        index.packs.extend(stored.into_iter().map(unindexed));
        index.blobs.retain(|(key, location)| {
            let pack = &index.packs[location.pack as usize];
            if pack.state == PackState::WrongLength
                && location.offset.saturating_add(location.length) <= pack.bytes
            {
                index.doubtful.push((*key, *location));
            }
            pack.state == PackState::Present
        });
        index.blobs.sort_unstable_by_key(|(key, _)| *key);
        Ok(Self { unreadable_files: unreadable, ..index })
    }

    fn push(&mut self, pack: &PackEntry) {
        let has_trees = pack.blobs.iter().any(|blob| blob.kind == BlobType::Tree);
        self.packs.push(Pack { id: pack.id, bytes: pack.bytes(), state: PackState::Present, has_trees });
    }

    /// Adds an index file that was just written.
    pub(crate) fn add(&mut self, file: Id, packs: &[PackEntry]) {
        self.files.push(file);
        for pack in packs {
            self.added.extend(entries(self.packs.len(), &pack.blobs));
            self.push(pack);
        }
    }

    pub(crate) fn find(&self, kind: BlobType, id: &Id) -> Option<Location> {
        let key = key(kind, id);
        let loaded = self.blobs.binary_search_by_key(&key, |(key, _)| *key).ok();
        loaded.map(|at| self.blobs[at].1).or_else(|| self.added.get(&key).copied())
    }

    /// Looks in the packs that have the wrong length or no index file.
    pub(crate) fn find_elsewhere(
        &self,
        repository: &Repository,
        kind: BlobType,
        id: &Id,
    ) -> Result<Option<Location>, Error> {
        let mut elsewhere = self.elsewhere.lock();
        if elsewhere.is_none() {
            let mut found: HashMap<_, _> = self.doubtful.iter().copied().collect();
            for (number, pack) in
                self.packs.iter().enumerate().filter(|(_, pack)| pack.state == PackState::Unindexed)
            {
                match header(repository, pack) {
                    Err(Error::Damaged(_)) => {}
                    blobs => found.extend(entries(number, &blobs?)),
                }
            }
            *elsewhere = Some(found);
        }
        Ok(elsewhere.as_ref().and_then(|found| found.get(&key(kind, id)).copied()))
    }

    /// The blobs that the index files have for a pack.
    pub(crate) fn blobs_in(&self, pack: usize) -> Vec<(BlobType, Id, Location)> {
        let all =
            self.blobs.iter().chain(&self.doubtful).map(|(key, location)| (key, location)).chain(&self.added);
        let kind = |is_tree| if is_tree { BlobType::Tree } else { BlobType::Data };
        all.filter(|(_, location)| location.pack as usize == pack)
            .map(|(key, location)| (kind(key.0), key.1, *location))
            .collect()
    }

    pub(crate) fn count(&self, state: PackState) -> usize {
        self.packs.iter().filter(|pack| pack.state == state).count()
    }

    /// The number of packs and index files that are gone or unusable.
    pub(crate) fn losses(&self) -> usize {
        self.count(PackState::Missing) + self.count(PackState::WrongLength) + self.unreadable_files.len()
    }

    pub(crate) fn has_losses(&self) -> bool {
        self.losses() > 0
    }

    /// The length of the packs of one type.
    pub(crate) fn bytes(&self, kind: BlobType) -> u64 {
        let own = self
            .packs
            .iter()
            .filter(|pack| pack.state == PackState::Present && pack.has_trees == (kind == BlobType::Tree));
        own.map(|pack| u64::from(pack.bytes)).sum()
    }

    /// Fails unless the store still has all files that this index relies on.
    pub(crate) fn confirm(&self, repository: &Repository) -> Result<(), Error> {
        let packs: HashMap<Id, u32> = repository.list(FileType::Pack)?.into_iter().collect();
        let files: HashMap<Id, u32> = repository.list(FileType::Index)?.into_iter().collect();
        let is_gone =
            |pack: &Pack| pack.state == PackState::Present && packs.get(&pack.id) != Some(&pack.bytes);
        if self.packs.iter().any(is_gone) || self.files.iter().any(|file| !files.contains_key(file)) {
            return Err(Error::Damaged(
                "it has lost files during the backup, which the next backup uploads again".to_owned(),
            ));
        }
        Ok(())
    }
}

/// The blobs that the header of a pack lists.
fn header(repository: &Repository, pack: &Pack) -> Result<Vec<BlobEntry>, Error> {
    let invalid = || Error::Damaged(format!("pack {} has no header", pack.id));
    let backend = &repository.backend;
    let last = |skipped: u32, length: u32| {
        let offset = pack.bytes.checked_sub(skipped.saturating_add(length)).ok_or_else(invalid)?;
        backend.outcome(backend.read_partial(FileType::Pack, &pack.id, false, offset, length))
    };
    let length = u32::from_le_bytes(*last(0, 4)?.first_chunk().ok_or_else(invalid)?);
    repository
        .locks
        .cipher
        .open(&last(4, length)?)
        .and_then(|header| parse_header(&header))
        .ok_or_else(invalid)
}
