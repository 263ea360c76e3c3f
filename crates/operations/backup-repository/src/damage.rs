//! Finds what a repository has lost, and keeps new backups from relying on it.
//!
//! A damaged file is never deleted. It is moved to `damaged/`, which restic ignores, once its intact blobs are in a new
//! pack. The entry of a lost pack stays in the index while a backup needs it, and is the sign to look for such backups.

use std::collections::HashMap;

use isopod_dir_tree::copy::DEPTH_MAX;
use pariter::IteratorExt;
use rustic_core::repofile::{BlobType, SnapshotFile};
use rustic_core::{FileType, Id};

use crate::catalog::{self, Backup};
use crate::error::Error;
use crate::files::path;
use crate::index::{Pack, PackState};
use crate::keys::hash;
use crate::pack::{BlobEntry, IndexFile, OpenPack, SealedBlob};
use crate::repository::{Access, Repository};

pub(crate) const FOLDER: &str = "damaged";
/// The directories of a snapshot above its tree.
const ANCESTORS_MAX: usize = 8;
/// Packs that are read at once.
const READS_MAX: usize = 2;

/// The packs to read back, besides those that have the wrong length.
pub enum Share {
    /// Those that have directories.
    Trees,
    /// Those in which a read has met damage.
    Suspects,
    /// All of them.
    All,
    /// Those that follow a [cursor](Verification::cursor), in a circle.
    After {
        /// Empty at first.
        cursor: String,
        /// The share of the repository, in percent.
        percent: u8,
        /// What is read at least.
        bytes_min: u64,
    },
}

/// The result of reading packs back.
#[derive(Debug, Default)]
pub struct Verification {
    /// How much was read.
    pub bytes: u64,
    /// The name of the last pack.
    pub cursor: String,
    /// The paths of those that were damaged.
    pub damaged_packs: Vec<String>,
    /// The paths of those that have their hash, but other blobs than the index says. Only [`Share::All`] looks for them.
    misdescribed_packs: Vec<String>,
}

/// What the read-back of a pack has found.
enum Verdict {
    Intact,
    Suspect,
    Misdescribed,
    Unavailable,
}

/// The result of a check.
#[derive(Debug, Default)]
pub struct Findings {
    /// What was wrong, and is no longer.
    pub repairs: Vec<String>,
    /// The backups that cannot be restored.
    pub damaged_backups: Vec<Backup>,
    /// What else is wrong.
    pub faults: Vec<String>,
}

impl Repository {
    /// The number of packs and index files that are gone or unusable.
    pub fn losses(&self) -> usize {
        self.index.losses()
    }

    /// The backups, the oldest first. If the repository shows signs of a loss, their directories are read.
    ///
    /// # Errors
    /// The store fails.
    pub fn backups(&self) -> Result<Vec<Backup>, Error> {
        if self.shows_loss() || self.has_rewritten_snapshots() {
            self.inspected_backups()
        } else {
            Ok(self.listed_backups())
        }
    }

    /// `restic repair snapshots` cuts lost data out of files, and leaves no other sign. `restic copy` leaves the same.
    fn has_rewritten_snapshots(&self) -> bool {
        self.snapshots
            .iter()
            .any(|snapshot| snapshot.original.is_some() && snapshot.tags.contains(catalog::OWN_TAG))
    }

    fn shows_loss(&self) -> bool {
        let lacks_root = |snapshot: &SnapshotFile| self.index.find(BlobType::Tree, &snapshot.tree).is_none();
        self.index.has_losses() || self.snapshots.iter().any(lacks_root)
    }

    /// The backups, the oldest first, without a look at their data.
    pub fn listed_backups(&self) -> Vec<Backup> {
        catalog::backups(&self.snapshots)
    }

    pub(crate) fn damaged_backups(&self) -> Result<Vec<Backup>, Error> {
        Ok(self.inspected_backups()?.into_iter().filter(Backup::is_damaged).collect())
    }

    fn inspected_backups(&self) -> Result<Vec<Backup>, Error> {
        let (mut backups, mut known) = (self.listed_backups(), HashMap::new());
        for backup in &mut backups {
            for saved in backup.volumes.iter().chain([&backup.cluster]) {
                let is_shortened = |bytes| saved.snapshot.original.is_some() && bytes < saved.bytes();
                if self.complete_bytes(&saved.snapshot.tree, 0, &mut known)?.is_none_or(is_shortened) {
                    backup.damaged.push(saved.place.clone());
                }
            }
        }
        Ok(backups)
    }

    /// The length of a tree's files, if it can be read and packs have all their data.
    fn complete_bytes(
        &self,
        id: &Id,
        depth: usize,
        known: &mut HashMap<Id, Option<u64>>,
    ) -> Result<Option<u64>, Error> {
        if let Some(bytes) = known.get(id) {
            return Ok(*bytes);
        }
        let tree = match self.tree(id) {
            Err(Error::Damaged(_)) => return Ok(None),
            tree => tree?,
        };
        let mut total = (depth <= DEPTH_MAX + ANCESTORS_MAX).then_some(0_u64);
        for node in &tree.nodes {
            let Some(sum) = total else { break };
            let mut bytes = match node.subtree {
                Some(subtree) => self.complete_bytes(&subtree, depth + 1, known)?,
                None => Some(node.meta.size),
            };
            for blob in node.content.iter().flatten() {
                bytes = self.locate(BlobType::Data, blob)?.and(bytes);
            }
            total = bytes.map(|bytes| sum.saturating_add(bytes));
        }
        known.insert(*id, total);
        Ok(total)
    }

    /// Compares packs with their hashes, and sets those aside that differ.
    ///
    /// # Errors
    /// The store fails, or does not return a pack; a backup then no longer relies on that pack.
    pub fn verify(&mut self, share: &Share) -> Result<Verification, Error> {
        let (mut verification, suspects, mut unavailable) = self.read_back(share)?;
        let blobs = if suspects.is_empty() { Vec::new() } else { self.index.blobs_by_pack() };
        for suspect in &suspects {
            let id = self.index.packs[*suspect].id;
            match self.salvage(&id, &blobs[*suspect]) {
                Err(Error::Unavailable(_)) => unavailable.push(id),
                damaged => verification.damaged_packs.extend(damaged?),
            }
        }
        if !suspects.is_empty() {
            self.load()?;
        }
        for at in 0..self.index.packs.len() {
            if unavailable.contains(&self.index.packs[at].id) {
                self.index.distrust(at);
            }
        }
        unavailable.first().map_or(Ok(verification), |id| Err(Error::Unavailable(path(FileType::Pack, id))))
    }

    /// Also returns the numbers of the packs that may be damaged, and the packs that the store does not return.
    fn read_back(&self, share: &Share) -> Result<(Verification, Vec<usize>, Vec<Id>), Error> {
        let packs = &self.index.packs;
        let in_state = |state| (0..packs.len()).filter(move |at| packs[*at].state == state);
        let mut chosen: Vec<usize> = in_state(PackState::Present).collect();
        match share {
            Share::All => {}
            Share::Suspects => chosen.retain(|at| self.suspects.lock().contains(&packs[*at].id)),
            Share::Trees => chosen.retain(|at| packs[*at].has_trees),
            Share::After { cursor, percent, bytes_min } => {
                let cursor: Id = cursor.parse().unwrap_or_default();
                let all: u64 = chosen.iter().map(|at| u64::from(packs[*at].bytes)).sum();
                let mut left = (all / 100 * u64::from(*percent)).max(*bytes_min);
                chosen.sort_by_key(|at| (packs[*at].id <= cursor, packs[*at].id));
                chosen.retain(|at| {
                    let is_chosen = left > 0;
                    left = left.saturating_sub(packs[*at].bytes.into());
                    is_chosen
                });
            }
        }
        let mut verification = Verification {
            bytes: chosen.iter().map(|at| u64::from(packs[*at].bytes)).sum(),
            cursor: chosen.last().map(|at| packs[*at].id.to_hex().to_string()).unwrap_or_default(),
            ..Verification::default()
        };
        let (mut suspects, mut unavailable) = (Vec::from_iter(in_state(PackState::WrongLength)), Vec::new());
        let blobs = matches!(share, Share::All).then(|| self.index.blobs_by_pack());
        let compare = |at: usize| {
            let is_described = |content: &[u8]| {
                let has = |blob: &BlobEntry| self.decode(blob.within(content)?, blob.plain_length, &blob.id);
                blobs.as_ref().is_none_or(|blobs| blobs[at].iter().all(|blob| has(blob).is_some()))
            };
            let verdict = match self.files.read(FileType::Pack, &packs[at].id) {
                Err(Error::Unavailable(_)) => Verdict::Unavailable,
                read => match read?.filter(|content| hash(content) == packs[at].id) {
                    Some(content) if is_described(&content) => Verdict::Intact,
                    Some(_) => Verdict::Misdescribed,
                    None => Verdict::Suspect,
                },
            };
            Ok::<_, Error>((at, verdict))
        };
        std::thread::scope(|scope| {
            for read in chosen.into_iter().parallel_map_scoped_custom(
                scope,
                |options| options.threads(READS_MAX),
                compare,
            ) {
                match read? {
                    (_, Verdict::Intact) => {}
                    (at, Verdict::Suspect) => suspects.push(at),
                    (at, Verdict::Unavailable) => unavailable.push(packs[at].id),
                    (at, Verdict::Misdescribed) => {
                        verification.misdescribed_packs.push(path(FileType::Pack, &packs[at].id))
                    }
                }
            }
            Ok((verification, suspects, unavailable))
        })
    }

    /// Reads a pack a second time. Returns its path if it is damaged.
    fn salvage(&self, id: &Id, blobs: &[BlobEntry]) -> Result<Option<String>, Error> {
        let Some(content) = self.files.read(FileType::Pack, id)?.filter(|content| hash(content) != *id)
        else {
            return Ok(None);
        };
        let mut intact = OpenPack::default();
        for blob @ &BlobEntry { id, kind, plain_length, .. } in blobs {
            if let Some(sealed) =
                blob.within(&content).filter(|sealed| self.locks.cipher.open(sealed).is_some())
            {
                intact.add(&SealedBlob { id, kind, bytes: sealed.to_vec(), plain_length });
            }
        }
        if !intact.blobs.is_empty() {
            self.store_index(vec![intact.store(&self.locks)?])?;
        }
        self.set_aside(FileType::Pack, id)
    }

    fn is_damaged(&self, kind: FileType, id: &Id, content: &[u8]) -> bool {
        match kind {
            FileType::Snapshot => self.locks.cipher.open_file::<SnapshotFile>(content).is_none(),
            FileType::Index => self.locks.cipher.open_file::<IndexFile>(content).is_none(),
            _ => hash(content) != *id,
        }
    }

    /// Moves a file that is still damaged when it is read again, and returns the path that it had.
    pub(crate) fn set_aside(&self, kind: FileType, id: &Id) -> Result<Option<String>, Error> {
        let damaged = self.files.read(kind, id)?.filter(|content| self.is_damaged(kind, id, content));
        let Some(content) = damaged else { return Ok(None) };
        // What was read may have been damaged only on its way.
        let (from, to) = (path(kind, id), format!("{FOLDER}/{}", path(kind, id)));
        if !self.files.store.copy(&from, &to).map_err(Error::store("copy", &from))? {
            self.files.write(&to, content)?;
        }
        self.files.remove(kind, id)?;
        Ok(Some(path(kind, id)))
    }

    /// Moves the files back that were set aside after a faulty download, and returns their paths.
    fn put_back(&mut self) -> Result<Vec<String>, Error> {
        let mut returned = Vec::new();
        for kind in [FileType::Snapshot, FileType::Index, FileType::Pack] {
            for (name, _) in self.files.names(&format!("{FOLDER}/{}", kind.dirname()))? {
                let Ok(id) = name.parse::<Id>() else { continue };
                let is_missed = |pack: &Pack| pack.id == id && pack.state == PackState::Missing;
                if kind == FileType::Pack && !self.index.packs.iter().any(is_missed) {
                    continue;
                }
                let (aside, own) = (format!("{FOLDER}/{}", path(kind, &id)), path(kind, &id));
                // A snapshot or an index file may have its hash, and still be of no use.
                let is_intact =
                    |content: &bytes::Bytes| hash(content) == id && !self.is_damaged(kind, &id, content);
                if let Some(content) = self.files.probe(&aside, None)?.filter(is_intact) {
                    self.files.store(kind, content.into())?;
                    self.files.confirm(kind, &id)?;
                    self.files.remove_path(&aside)?;
                    returned.push(own);
                }
            }
        }
        if !returned.is_empty() {
            self.load()?;
        }
        Ok(returned)
    }

    /// Checks that all data of all snapshots is there, and with `reads_data` that it is intact. What no backup needs is
    /// repaired, unless the repository is open for reading.
    ///
    /// # Errors
    /// The store fails, or does not return a file.
    pub fn check(&mut self, reads_data: bool) -> Result<Findings, Error> {
        self.require_available()?;
        let (mut findings, repairs) = (Findings::default(), self.access != Access::Read);
        if repairs {
            let back = |path| format!("{path} is intact after all, and is back from {FOLDER}/");
            findings.repairs.extend(self.put_back()?.into_iter().map(back));
        }
        for file in self.unreadable_snapshots.iter().filter(|_| repairs) {
            let moved = |path| {
                format!("{path} was unreadable, and is now in {FOLDER}/: its backup is partial or gone")
            };
            findings.faults.extend(self.set_aside(FileType::Snapshot, file)?.map(moved));
        }
        if repairs && !self.unreadable_snapshots.is_empty() {
            self.load()?;
        }
        let used = |repository: &Self| match repository.used_blobs() {
            Err(Error::Damaged(fault)) => Ok(Err(fault)),
            used => used.map(Ok),
        };
        let mut found = used(self)?;
        let share = if reads_data { Share::All } else { Share::Trees };
        if reads_data || found.is_err() || self.index.has_losses() {
            let verified = match repairs {
                true => self.verify(&share)?,
                false => {
                    let (verified, suspects, unavailable) = self.read_back(&share)?;
                    if let Some(id) = unavailable.first() {
                        return Err(Error::Unavailable(path(FileType::Pack, id)));
                    }
                    let damaged =
                        |at: usize| format!("{} is damaged", path(FileType::Pack, &self.index.packs[at].id));
                    findings.faults.extend(suspects.into_iter().map(damaged));
                    verified
                }
            };
            let moved = |path| {
                format!("{path} was damaged, and is now in {FOLDER}/; its intact data is in a new pack")
            };
            findings.repairs.extend(verified.damaged_packs.iter().map(moved));
            let misdescribed = |path| format!("{path} has other data than the index says");
            findings.faults.extend(verified.misdescribed_packs.iter().map(misdescribed));
            // The index may have been loaded again.
            found = used(self)?;
        }
        findings.damaged_backups = match found {
            Ok(_) => self.backups()?.into_iter().filter(Backup::is_damaged).collect(),
            Err(_) => self.damaged_backups()?,
        };
        let is_unindexed = |pack: &u32| self.index.packs[*pack as usize].state == PackState::Unindexed;
        let is_outdated =
            self.index.has_losses() || found.as_ref().is_ok_and(|used| used.values().any(is_unindexed));
        if !repairs && (is_outdated || !self.unreadable_snapshots.is_empty()) {
            findings.faults.push("it has lost files".to_owned());
        }
        // The entries of lost packs stay while they show that backups are damaged.
        if findings.damaged_backups.is_empty() {
            findings.faults.extend(found.err());
            if repairs && is_outdated {
                self.rebuild_index()?;
                findings.repairs.push("the index was rebuilt, and no backup has lost data".to_owned());
            }
        }
        Ok(findings)
    }

    /// Makes the index files say what the packs have.
    fn rebuild_index(&mut self) -> Result<(), Error> {
        self.require_removal()?;
        let unindexed = self.unindexed()?;
        let is_present = |at: usize| self.index.packs[at].state == PackState::Present;
        self.rewrite_index(&is_present, self.index.blobs_by_pack(), unindexed)?;
        self.load()
    }
}
