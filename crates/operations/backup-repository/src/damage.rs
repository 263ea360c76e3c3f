//! Finds what a repository has lost, and keeps new backups from relying on it.
//!
//! A damaged file is never deleted. It is moved to `damaged/`, which restic ignores, once its intact blobs are in a new
//! pack. The entry of a lost pack stays in the index while a backup needs it, and is the sign to look for such backups.

use std::collections::HashMap;

use isopod_dir_tree::copy::DEPTH_MAX;
use pariter::IteratorExt;
use rustic_core::repofile::{BlobType, SnapshotFile};
use rustic_core::{CheckOptions, FileType, Id, RepairIndexOptions};

use crate::backend;
use crate::catalog::{self, Backup};
use crate::error::Error;
use crate::index::PackState;
use crate::keys::hash;
use crate::pack::{OpenPack, SealedBlob};
use crate::repository::{Access, Repository};

const FOLDER: &str = "damaged";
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

    /// The number of snapshots that cannot be read, whose backups lack them or are not listed.
    pub fn unreadable_snapshots(&self) -> usize {
        self.unreadable_snapshots.len()
    }

    /// The backups, the oldest first, without a look at their data.
    pub fn listed_backups(&self) -> Vec<Backup> {
        catalog::backups(&self.snapshots)
    }

    pub(crate) fn inspected_backups(&self) -> Result<Vec<Backup>, Error> {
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
    /// The store fails.
    pub fn verify(&mut self, share: &Share) -> Result<Verification, Error> {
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
            damaged_packs: Vec::new(),
        };
        let mut suspects: Vec<usize> = in_state(PackState::WrongLength).collect();
        std::thread::scope(|scope| {
            let compare = |at: usize| {
                let content = self.read_file(FileType::Pack, &packs[at].id)?;
                Ok::<_, Error>(content.is_none_or(|content| hash(&content) != packs[at].id).then_some(at))
            };
            for suspect in chosen.into_iter().parallel_map_scoped_custom(
                scope,
                |options| options.threads(READS_MAX),
                compare,
            ) {
                suspects.extend(suspect?);
            }
            Ok::<_, Error>(())
        })?;
        for suspect in &suspects {
            verification.damaged_packs.extend(self.salvage(*suspect)?);
        }
        if !suspects.is_empty() {
            self.load()?;
        }
        Ok(verification)
    }

    /// Reads a pack a second time. Returns its path if it is damaged.
    fn salvage(&self, number: usize) -> Result<Option<String>, Error> {
        let id = &self.index.packs[number].id;
        let Some(content) = self.read_file(FileType::Pack, id)?.filter(|content| hash(content) != *id) else {
            return Ok(None);
        };
        let mut intact = OpenPack::default();
        for (kind, id, location) in self.index.blobs_in(number) {
            let sealed =
                content.get(location.offset as usize..).and_then(|rest| rest.get(..location.length as usize));
            if let Some(sealed) = sealed.filter(|sealed| self.locks.cipher.open(sealed).is_some()) {
                intact.add(&SealedBlob {
                    id,
                    kind,
                    bytes: sealed.to_vec(),
                    plain_length: location.plain_length,
                });
            }
        }
        if !intact.blobs.is_empty() {
            self.store_index(vec![intact.store(&self.locks)?])?;
        }
        self.set_aside(FileType::Pack, id).map(Some)
    }

    /// Returns the path that the file had.
    fn set_aside(&self, kind: FileType, id: &Id) -> Result<String, Error> {
        let (store, path) = (&self.backend.store, backend::path(kind, id));
        if let Some(content) = self.read_file(kind, id)? {
            let aside = format!("{FOLDER}/{path}");
            store.write(&aside, &[content]).map_err(Error::store("write", &aside))?;
            store.remove(&path).map_err(Error::store("remove", &path))?;
        }
        Ok(path)
    }

    /// Makes the index files say what the packs have, unless that would hide that backups are damaged. Returns those.
    pub(crate) fn repair_index(&mut self) -> Result<Vec<Backup>, Error> {
        let mut damaged = self.inspected_backups()?;
        damaged.retain(Backup::is_damaged);
        if damaged.is_empty() {
            self.confirm_lock()?;
            for file in &self.index.unreadable_files {
                self.set_aside(FileType::Index, file)?;
            }
            self.backend.outcome(self.open.repair_index(&RepairIndexOptions::default(), false))?;
            self.load()?;
        }
        Ok(damaged)
    }

    /// Checks that all data of all snapshots is there, and with `reads_data` that it is intact. What no backup needs is
    /// repaired, unless the repository is open for reading.
    ///
    /// # Errors
    /// The store fails.
    pub fn check(&mut self, reads_data: bool) -> Result<Findings, Error> {
        let mut findings = Findings::default();
        if self.access == Access::Read {
            findings.damaged_backups =
                self.inspected_backups()?.into_iter().filter(Backup::is_damaged).collect();
            findings.faults.extend(
                (self.unreadable_snapshots() + self.losses() > 0).then(|| "it has lost files".to_owned()),
            );
            if findings.faults.is_empty() && !self.shows_loss() {
                findings.faults = self.library_check(reads_data)?;
            }
            return Ok(findings);
        }
        for file in std::mem::take(&mut self.unreadable_snapshots) {
            let path = self.set_aside(FileType::Snapshot, &file)?;
            findings.faults.push(format!(
                "{path} was unreadable, and is now in {FOLDER}/: its backup is partial or gone"
            ));
        }
        if !self.shows_loss() && self.library_check(reads_data)?.is_empty() {
            findings.damaged_backups = self.backups()?.into_iter().filter(Backup::is_damaged).collect();
            return Ok(findings);
        }
        let damaged_packs = self.verify(if reads_data { &Share::All } else { &Share::Trees })?.damaged_packs;
        let moved =
            |path| format!("{path} was damaged, and is now in {FOLDER}/; its intact data is in a new pack");
        findings.repairs = damaged_packs.iter().map(moved).collect();
        findings.damaged_backups = self.repair_index()?;
        if findings.damaged_backups.is_empty() {
            findings.repairs.push("the index was rebuilt, and no backup has lost data".to_owned());
            findings.faults.extend(self.library_check(reads_data)?);
        }
        Ok(findings)
    }

    fn library_check(&self, reads_data: bool) -> Result<Vec<String>, Error> {
        let found = self.backend.outcome(self.open.check(CheckOptions::default().read_data(reads_data)))?;
        // The library does not export the type of a finding's level. Its warnings are about leftovers that pruning removes.
        let errors = found.0.iter().filter(|(level, _)| format!("{level:?}") == "Error");
        let line = |text: String| {
            text.split("Backtrace")
                .next()
                .unwrap_or_default()
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        };
        Ok(errors.map(|(_, error)| line(error.to_string())).collect())
    }
}
