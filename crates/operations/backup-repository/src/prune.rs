//! Removes backups, and the data that nothing needs.

use std::collections::HashSet;

use rustic_core::repofile::SnapshotId;
use rustic_core::{FileType, LimitOption, PruneOptions};

use crate::catalog::{self, BACKUP_TAG, Backup, OWN_TAG};
use crate::damage::Share;
use crate::error::Error;
use crate::index::PackState;
use crate::repository::Repository;

impl Repository {
    /// Removes backups. Their data stays until the repository is [pruned](Self::prune).
    ///
    /// # Errors
    /// The store fails.
    pub fn forget(&mut self, removed: &[&Backup]) -> Result<(), Error> {
        self.confirm_lock()?;
        // A backup ends with its first snapshot, and must not pass for a partial one meanwhile.
        let firsts: Vec<SnapshotId> = removed.iter().map(|backup| backup.cluster.snapshot.id).collect();
        let others: Vec<SnapshotId> =
            removed.iter().flat_map(|backup| &backup.volumes).map(|saved| saved.snapshot.id).collect();
        self.backend.outcome(self.open.delete_snapshots(&firsts))?;
        self.backend.outcome(self.open.delete_snapshots(&others))?;
        self.load_snapshots()
    }

    /// Removes what interrupted backups have left, and the data that no snapshot needs. Returns the bytes freed.
    ///
    /// # Errors
    /// The store fails, or a backup is damaged; then no data is removed.
    pub fn prune(&mut self) -> Result<u64, Error> {
        if !self.unreadable_snapshots.is_empty() {
            return Err(Error::Damaged("a snapshot cannot be read: run `isopod backup check`".to_owned()));
        }
        let kept: HashSet<String> = self.listed_backups().into_iter().map(|backup| backup.name).collect();
        let is_kept = |snapshot| catalog::tag(snapshot, BACKUP_TAG).is_some_and(|name| kept.contains(name));
        let own = self.snapshots.iter().filter(|snapshot| snapshot.tags.contains(OWN_TAG));
        let unneeded: Vec<SnapshotId> =
            own.filter(|snapshot| !is_kept(snapshot)).map(|found| found.id).collect();
        // The lock makes the library's grace period needless, and restic does not know its marks.
        let options = PruneOptions::default()
            .instant_delete(true)
            .max_repack(LimitOption::Unlimited)
            .ignore_snaps(unneeded.clone());
        let before = self.stored_bytes()?;
        let is_regular = !self.index.has_losses()
            && self.index.count(PackState::Unindexed) == 0
            && !self.backups()?.iter().any(Backup::is_damaged);
        let plan = match is_regular.then(|| self.backend.outcome(self.open.prune_plan(&options))) {
            None | Some(Err(Error::Damaged(_))) => {
                self.verify(&Share::Trees)?;
                let damaged: Vec<String> =
                    self.repair_index()?.into_iter().map(|backup| backup.name).collect();
                if !damaged.is_empty() {
                    return Err(Error::DamagedBackups(damaged));
                }
                self.backend.outcome(self.open.prune_plan(&options))?
            }
            Some(plan) => plan?,
        };
        self.confirm_lock()?;
        self.backend.outcome(self.open.delete_snapshots(&unneeded))?;
        self.backend.store.remove_leftovers().map_err(Error::store("remove", "incomplete files"))?;
        self.backend.outcome(self.open.prune(&options, plan))?;
        self.load()?;
        Ok(before.saturating_sub(self.stored_bytes()?))
    }

    fn stored_bytes(&self) -> Result<u64, Error> {
        Ok(self.list(FileType::Pack)?.iter().map(|(_, size)| u64::from(*size)).sum())
    }
}
