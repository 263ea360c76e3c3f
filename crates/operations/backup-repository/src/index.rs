//! Where the blobs of a repository are.
//!
//! Invariant: [`Index::find`] names only packs that the store has listed with the right length. So a backup uploads again
//! what was lost, whatever the index files say.

use std::collections::HashMap;
use std::num::NonZeroU32;

use parking_lot::Mutex;
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id};

use crate::error::Error;
use crate::files::path;
use crate::pack::{BlobEntry, IndexFile, PackEntry, parse_header};
use crate::repository::Repository;

/// The blobs of one index file. restic writes about as many.
pub(crate) const INDEX_BLOBS: usize = 50_000;
/// Packs that a listing lacks are asked for by name, until so many in a row were missing.
const MISSES_MAX: usize = 8;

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
    /// It is listed, but the store does not return it.
    Unavailable,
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
pub(crate) type Key = (bool, Id);

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) packs: Vec<Pack>,
    /// The index files, with the numbers of their packs.
    pub(crate) files: Vec<(Id, Vec<usize>)>,
    /// Those that cannot be decoded.
    pub(crate) unreadable_files: Vec<Id>,
    /// The path of one that the store does not return.
    pub(crate) unavailable: Option<String>,
    /// Sorted, which takes half the memory of a map.
    blobs: Vec<(Key, Location)>,
    /// What this process has added.
    added: HashMap<Key, Location>,
    /// The blobs of packs that have the wrong length or are unavailable.
    doubtful: Vec<(Key, Location)>,
    /// Those, and the blobs of the unindexed packs, once one was needed.
    elsewhere: Mutex<Option<Elsewhere>>,
}

struct Elsewhere {
    blobs: HashMap<Key, Location>,
    /// The path of a pack that may have more.
    unavailable: Option<String>,
}

pub(crate) fn key(kind: BlobType, id: &Id) -> Key {
    (kind == BlobType::Tree, *id)
}

fn entries(pack: usize, blobs: &[BlobEntry]) -> impl Iterator<Item = (Key, Location)> {
    blobs.iter().map(move |&BlobEntry { id, kind, offset, length, plain_length }| {
        (key(kind, &id), Location { pack: pack as u32, offset, length, plain_length })
    })
}

impl Index {
    pub(crate) fn read(repository: &Repository) -> Result<Self, Error> {
        let (mut index, mut numbers) = (Self::default(), HashMap::new());
        let listed = repository.files.list(FileType::Index)?.into_keys().collect();
        let unread = repository.read_files(FileType::Index, listed, &mut |id, file: IndexFile| {
            let mut number = |pack: &PackEntry| {
                *numbers.entry(pack.id).or_insert_with(|| {
                    index.blobs.extend(entries(index.packs.len(), &pack.blobs));
                    index.push(pack)
                })
            };
            let packs = file.packs.iter().flatten().map(&mut number).collect();
            index.files.push((id, packs));
        })?;
        // After the index files, each of which is written after its packs.
        let (mut stored, mut misses) = (repository.files.list(FileType::Pack)?, 0);
        for pack in &mut index.packs {
            match stored.remove(&pack.id) {
                None if misses < MISSES_MAX
                    && repository.files.has(FileType::Pack, &pack.id, pack.bytes)? =>
                {
                    misses = 0
                }
                None => (pack.state, misses) = (PackState::Missing, misses + 1),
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
        Ok(Self { unreadable_files: unread.damaged, unavailable: unread.unavailable, ..index })
    }

    /// Returns the pack's number.
    fn push(&mut self, pack: &PackEntry) -> usize {
        let has_trees = pack.blobs.iter().any(|blob| blob.kind == BlobType::Tree);
        self.packs.push(Pack { id: pack.id, bytes: pack.bytes(), state: PackState::Present, has_trees });
        self.packs.len() - 1
    }

    /// Adds an index file that was just written.
    pub(crate) fn add(&mut self, file: Id, packs: &[PackEntry]) {
        self.files.push((file, (self.packs.len()..).take(packs.len()).collect()));
        for pack in packs {
            self.added.extend(entries(self.packs.len(), &pack.blobs));
            self.push(pack);
        }
    }

    /// Keeps new backups from relying on a pack that the store does not return.
    pub(crate) fn distrust(&mut self, pack: usize) {
        self.packs[pack].state = PackState::Unavailable;
        self.doubtful.extend(self.blobs.extract_if(.., |(_, location)| location.pack as usize == pack));
        self.added.retain(|_, location| location.pack as usize != pack);
        *self.elsewhere.get_mut() = None;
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
        let found = match &mut *elsewhere {
            Some(found) => found,
            none => {
                let mut found =
                    Elsewhere { blobs: self.doubtful.iter().copied().collect(), unavailable: None };
                for (number, pack) in
                    self.packs.iter().enumerate().filter(|(_, pack)| pack.state == PackState::Unindexed)
                {
                    match repository.header(pack) {
                        Err(Error::Damaged(_)) => {}
                        Err(Error::Unavailable(path)) => found.unavailable = Some(path),
                        blobs => found.blobs.extend(entries(number, &blobs?)),
                    }
                }
                none.insert(found)
            }
        };
        match (found.blobs.get(&key(kind, id)), &found.unavailable) {
            (None, Some(path)) => Err(Error::Unavailable(path.clone())),
            (location, _) => Ok(location.copied()),
        }
    }

    /// The blobs that the index files have for each pack, in their order there.
    pub(crate) fn blobs_by_pack(&self) -> Vec<Vec<BlobEntry>> {
        let mut packs = vec![Vec::new(); self.packs.len()];
        let all = self.blobs.iter().chain(&self.doubtful).map(|(key, location)| (key, location));
        for (&(is_tree, id), &Location { pack, offset, length, plain_length }) in all.chain(&self.added) {
            let kind = if is_tree { BlobType::Tree } else { BlobType::Data };
            packs[pack as usize].push(BlobEntry { id, kind, offset, length, plain_length });
        }
        packs.iter_mut().for_each(|blobs| blobs.sort_unstable_by_key(|blob| blob.offset));
        packs
    }

    /// The length of all packs that are there.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.packs
            .iter()
            .filter(|pack| pack.state != PackState::Missing)
            .map(|pack| u64::from(pack.bytes))
            .sum()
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
        let files = &repository.files;
        let (packs, indexes) = (files.list(FileType::Pack)?, files.list(FileType::Index)?);
        let lost = |kind, id| {
            let path = path(kind, id);
            Error::Damaged(format!(
                "it has lost {path} during the backup; the next backup uploads its data again"
            ))
        };
        for pack in self.packs.iter().filter(|pack| pack.state == PackState::Present) {
            if packs.get(&pack.id) != Some(&pack.bytes) {
                let is_stored = || Ok(files.has(FileType::Pack, &pack.id, pack.bytes)?.then_some(()));
                files.settle(is_stored)?.ok_or_else(|| lost(FileType::Pack, &pack.id))?;
            }
        }
        for (id, _) in self.files.iter().filter(|(id, _)| !indexes.contains_key(id)) {
            let path = path(FileType::Index, id);
            files.settle(|| files.probe(&path, Some(0..1)))?.ok_or_else(|| lost(FileType::Index, id))?;
        }
        Ok(())
    }
}

impl Repository {
    /// The blobs that the header of a pack lists.
    pub(crate) fn header(&self, pack: &Pack) -> Result<Vec<BlobEntry>, Error> {
        let invalid = || Error::Damaged(format!("pack {} has no header", pack.id));
        let last = |skipped: u32, length: u32| {
            let offset = pack.bytes.checked_sub(skipped.saturating_add(length)).ok_or_else(invalid)?;
            self.files.part(&pack.id, offset, length)
        };
        let length = u32::from_le_bytes(*last(0, 4)?.first_chunk().ok_or_else(invalid)?);
        self.locks.cipher.open(&last(4, length)?).and_then(|header| parse_header(&header)).ok_or_else(invalid)
    }

    /// The entries of the packs that no index file names, without those that cannot be read.
    pub(crate) fn unindexed(&self) -> Result<Vec<PackEntry>, Error> {
        let mut found = Vec::new();
        for pack in self.index.packs.iter().filter(|pack| pack.state == PackState::Unindexed) {
            match self.header(pack) {
                Err(Error::Damaged(_) | Error::Unavailable(_)) => {}
                blobs => found.push(PackEntry { id: pack.id, blobs: blobs? }),
            }
        }
        Ok(found)
    }
}
