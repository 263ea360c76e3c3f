//! Removes backups, and the data that nothing needs.
//!
//! Invariant: what is removed follows from one view of the repository, in which every listed snapshot and index file was
//! read. New packs and index files are read back before the files that they replace are removed.

use std::collections::{HashMap, HashSet};

use pariter::IteratorExt;
use rustic_core::repofile::BlobType;
use rustic_core::{FileType, Id};

use crate::catalog::{self, Backup};
use crate::damage::Share;
use crate::error::Error;
use crate::index::{INDEX_BLOBS, Key, PackState, key};
use crate::keys::hash;
use crate::pack::{BlobEntry, OpenPack, PACK_BLOBS_MAX, PackEntry, SealedBlob};
use crate::repository::Repository;

/// The share of the packs' bytes that may stay unused, as with restic.
const UNUSED_PERCENT_MAX: u64 = 5;
/// Packs below this share of the usual length are merged, once there are [`SMALL_PACKS_MIN`] of them.
const SMALL_PERCENT: u64 = 30;
const SMALL_PACKS_MIN: usize = 10;
/// An index file with fewer blobs is merged with others.
const SMALL_INDEX_BLOBS: usize = 10_000;

/// For each blob that a snapshot needs, the number of the one pack from which it is read.
pub(crate) type Used = HashMap<Key, u32>;

impl Repository {
    /// Removes backups. Their data stays until the repository is [pruned](Self::prune).
    ///
    /// # Errors
    /// The store fails, or a file cannot be read, which may belong to a backup that counts for the retention.
    pub fn forget(&mut self, removed: &[&Backup]) -> Result<(), Error> {
        self.require_removal()?;
        // A backup ends with its first snapshot, and must not pass for a partial one meanwhile.
        let firsts: Vec<Id> = removed.iter().map(|backup| *backup.cluster.snapshot.id).collect();
        let others: Vec<Id> =
            removed.iter().flat_map(|backup| &backup.volumes).map(|saved| *saved.snapshot.id).collect();
        self.remove_snapshots(&firsts)?;
        self.remove_snapshots(&others)
    }

    /// Removes what interrupted backups have left, and the data that no snapshot needs. Returns the bytes freed.
    ///
    /// # Errors
    /// The store fails, or a backup is damaged; then no data is removed.
    pub fn prune(&mut self) -> Result<u64, Error> {
        self.require_removal()?;
        let before = self.index.stored_bytes();
        let is_regular = !self.index.has_losses() && !self.backups()?.iter().any(Backup::is_damaged);
        let used = match is_regular.then(|| self.used_blobs()) {
            None | Some(Err(Error::Damaged(_))) => {
                self.verify(&Share::Trees)?;
                let damaged: Vec<String> =
                    self.damaged_backups()?.into_iter().map(|backup| backup.name).collect();
                if !damaged.is_empty() {
                    return Err(Error::DamagedBackups(damaged));
                }
                self.used_blobs()?
            }
            Some(used) => used?,
        };
        if !self.unreadable_snapshots.is_empty() {
            return Err(Error::Damaged("a snapshot cannot be read: run `isopod backup check`".to_owned()));
        }
        self.require_removal()?;
        self.remove_snapshots(&self.leftovers())?;
        self.files.store.remove_leftovers().map_err(Error::store("remove", "incomplete files"))?;
        let (packs, mut blobs) = (&self.index.packs, self.index.blobs_by_pack());
        let needed: HashSet<u32> = used.values().copied().collect();
        let mut obsolete = Vec::new();
        for (number, pack) in packs.iter().enumerate() {
            match (pack.state, needed.contains(&(number as u32))) {
                // At once, which makes room for the new packs.
                (PackState::Unindexed, false) => obsolete.push(pack.id),
                (PackState::Unindexed, true) => blobs[number] = self.header(pack)?,
                _ => {}
            }
        }
        self.remove_all(FileType::Pack, &obsolete)?;
        let repacked = self.worth_repacking(&blobs, &used);
        let added = self.repack(&repacked, &blobs, &used)?;
        let stays = |number: usize| needed.contains(&(number as u32)) && !repacked.contains(&number);
        let new_bytes: u64 = added.iter().map(|pack| u64::from(pack.bytes())).sum();
        let old_bytes: u64 =
            (0..packs.len()).filter(|at| stays(*at)).map(|at| u64::from(packs[at].bytes)).sum();
        let goes = |at: &usize| match packs[*at].state {
            PackState::Missing => false,
            PackState::Unindexed => repacked.contains(at),
            _ => !stays(*at),
        };
        let obsolete: Vec<Id> = (0..packs.len()).filter(goes).map(|at| packs[at].id).collect();
        self.rewrite_index(&stays, blobs, added)?;
        self.remove_all(FileType::Pack, &obsolete)?;
        self.load()?;
        Ok(before.saturating_sub(old_bytes + new_bytes))
    }

    /// Fails unless this view of the repository is complete, and nobody else uses it.
    pub(crate) fn require_removal(&self) -> Result<(), Error> {
        if self.open.config().append_only == Some(true) {
            return Err(Error::AppendOnly);
        }
        self.require_available()?;
        self.confirm_lock()
    }

    /// Drafts, and the volumes of backups whose creation or removal was interrupted.
    fn leftovers(&self) -> Vec<Id> {
        catalog::leftovers(&self.snapshots).map(|snapshot| *snapshot.id).collect()
    }

    pub(crate) fn remove_snapshots(&mut self, ids: &[Id]) -> Result<(), Error> {
        self.remove_all(FileType::Snapshot, ids)?;
        self.snapshots.retain(|snapshot| !ids.contains(&snapshot.id));
        Ok(())
    }

    fn remove_all(&self, kind: FileType, ids: &[Id]) -> Result<(), Error> {
        std::thread::scope(|scope| {
            let remove = |id| self.files.remove(kind, id);
            ids.iter()
                .parallel_map_scoped_custom(scope, |options| options.threads(self.threads()), remove)
                .collect()
        })
    }

    /// The blobs of all snapshots but the leftovers. Fails if one is lost.
    pub(crate) fn used_blobs(&self) -> Result<Used, Error> {
        let (mut used, leftovers) = (Used::new(), self.leftovers());
        // Returns whether the blob is new.
        let mut add = |kind, id: &Id| -> Result<bool, Error> {
            let lost = || Error::Damaged(format!("a snapshot needs blob {id}, which is lost"));
            Ok(used.insert(key(kind, id), self.locate(kind, id)?.ok_or_else(lost)?.pack).is_none())
        };
        let mut trees: Vec<Id> = self
            .snapshots
            .iter()
            .filter(|snapshot| !leftovers.contains(&snapshot.id))
            .map(|snapshot| *snapshot.tree)
            .collect();
        while !trees.is_empty() {
            let mut level = Vec::new();
            for tree in std::mem::take(&mut trees) {
                level.extend(add(BlobType::Tree, &tree)?.then_some(tree));
            }
            // In the order of the packs, of which a remote read fetches more than one tree.
            level.sort_by_cached_key(|id| self.index.find(BlobType::Tree, id).map(|at| (at.pack, at.offset)));
            std::thread::scope(|scope| {
                let threads = |options: pariter::ParallelMapBuilder<_>| options.threads(self.threads());
                for tree in level.iter().parallel_map_scoped_custom(scope, threads, |id| self.tree(id)) {
                    for node in tree?.nodes {
                        trees.extend(node.subtree.map(|subtree| *subtree));
                        for blob in node.content.iter().flatten() {
                            add(BlobType::Data, blob)?;
                        }
                    }
                }
                Ok::<_, Error>(())
            })?;
        }
        Ok(used)
    }

    /// The packs whose used blobs move to new packs: the emptiest ones, and small ones.
    fn worth_repacking(&self, blobs: &[Vec<BlobEntry>], used: &Used) -> HashSet<usize> {
        let bytes = |at: usize, wanted: bool| -> u64 {
            let chosen = blobs[at].iter().filter(|blob| is_used(used, at, blob) == wanted);
            chosen.map(|blob| u64::from(blob.length)).sum()
        };
        let mut packs: Vec<(usize, u64, u64)> = (0..blobs.len())
            .map(|at| (at, bytes(at, true), bytes(at, false)))
            .filter(|pack| pack.1 > 0)
            .collect();
        packs.sort_by_key(|(_, used, unused)| used * 1000 / (used + unused));
        let allowed =
            packs.iter().map(|pack| pack.1).sum::<u64>() * UNUSED_PERCENT_MAX / (100 - UNUSED_PERCENT_MAX);
        let (mut unused, mut chosen) = (packs.iter().map(|pack| pack.2).sum::<u64>(), HashSet::new());
        for (at, _, own) in &packs {
            if unused > allowed {
                unused -= own;
                chosen.insert(*at);
            }
        }
        for kind in [BlobType::Data, BlobType::Tree] {
            let limit = self.pack_bytes(kind) as u64 * SMALL_PERCENT / 100;
            let is_small = |(at, used, _): &&(usize, u64, u64)| {
                blobs[*at][0].kind == kind && *used < limit && blobs[*at].len() < PACK_BLOBS_MAX
            };
            if packs.iter().filter(is_small).count() >= SMALL_PACKS_MIN {
                chosen.extend(packs.iter().filter(is_small).map(|pack| pack.0));
            }
        }
        chosen
    }

    /// Copies the used blobs of these packs to new ones.
    fn repack(
        &self,
        packs: &HashSet<usize>,
        blobs: &[Vec<BlobEntry>],
        used: &Used,
    ) -> Result<Vec<PackEntry>, Error> {
        let (mut open, mut added) = ([OpenPack::default(), OpenPack::default()], Vec::new());
        let limits = [BlobType::Data, BlobType::Tree].map(|kind| self.pack_bytes(kind));
        let mut store = |pack: OpenPack| -> Result<(), Error> {
            let entry = pack.store(&self.locks)?;
            let is_stored = || Ok(self.files.has(FileType::Pack, &entry.id, entry.bytes())?.then_some(()));
            let unavailable = || Error::Unavailable(crate::files::path(FileType::Pack, &entry.id));
            self.files.settle(is_stored)?.ok_or_else(unavailable)?;
            added.push(entry);
            Ok(())
        };
        for at in packs {
            let id = &self.index.packs[*at].id;
            let damaged =
                || Error::Damaged(format!("pack {id} has changed: run `isopod backup check --read-data`"));
            let content = self.files.read(FileType::Pack, id)?.filter(|content| hash(content) == *id);
            let content = content.ok_or_else(damaged)?;
            for blob in blobs[*at].iter().filter(|blob| is_used(used, *at, blob)) {
                let (BlobEntry { id, kind, plain_length, .. }, sealed) = (*blob, blob.within(&content));
                let sealed = sealed.filter(|sealed| self.decode(sealed, plain_length, &id).is_some());
                let slot = usize::from(kind == BlobType::Tree);
                open[slot].add(&SealedBlob {
                    id,
                    kind,
                    bytes: sealed.ok_or_else(damaged)?.to_vec(),
                    plain_length,
                });
                if open[slot].bytes.len() >= limits[slot] || open[slot].blobs.len() >= PACK_BLOBS_MAX {
                    store(std::mem::take(&mut open[slot]))?;
                }
            }
        }
        open.into_iter().filter(|pack| !pack.blobs.is_empty()).try_for_each(store)?;
        Ok(added)
    }

    /// Makes the index files name the packs that stay, and the `added` ones.
    pub(crate) fn rewrite_index(
        &self,
        stays: &dyn Fn(usize) -> bool,
        blobs: Vec<Vec<BlobEntry>>,
        mut added: Vec<PackEntry>,
    ) -> Result<(), Error> {
        let (mut covered, mut obsolete) = (HashSet::new(), Vec::new());
        for (file, packs) in &self.index.files {
            let is_large = packs.iter().map(|at| blobs[*at].len()).sum::<usize>() >= SMALL_INDEX_BLOBS;
            if (is_large || self.index.files.len() == 1)
                && packs.iter().all(|at| stays(*at) && !covered.contains(at))
            {
                covered.extend(packs.iter().copied());
            } else {
                obsolete.push(*file);
            }
        }
        let others = blobs.into_iter().enumerate().filter(|(at, _)| stays(*at) && !covered.contains(at));
        added.extend(others.map(|(at, blobs)| PackEntry { id: self.index.packs[at].id, blobs }));
        while !added.is_empty() {
            let mut count = 0;
            let is_full = |pack: &PackEntry| {
                count += pack.blobs.len();
                count >= INDEX_BLOBS
            };
            let start = added.iter().rposition(is_full).unwrap_or(0);
            self.files.confirm(FileType::Index, &self.store_index(added.split_off(start))?.0)?;
        }
        self.confirm_lock()?;
        for file in &self.index.unreadable_files {
            self.set_aside(FileType::Index, file)?;
        }
        self.remove_all(FileType::Index, &obsolete)
    }
}

fn is_used(used: &Used, pack: usize, blob: &BlobEntry) -> bool {
    used.get(&key(blob.kind, &blob.id)) == Some(&(pack as u32))
}
