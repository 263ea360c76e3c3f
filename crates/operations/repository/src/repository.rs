//! Opens, lists, checks and prunes a repository.

use std::collections::HashSet;
use std::sync::Arc;

use rustic_core::repofile::{Chunker, SnapshotFile, SnapshotId};
use rustic_core::{
    CheckOptions, ConfigOptions, Credentials, FileType, IndexedFullStatus, KeyOptions, LimitOption,
    OpenStatus, PruneOptions, ReadBackend, RepairIndexOptions, RepositoryBackends, RepositoryOptions,
};

use crate::backend::Backend;
use crate::catalog::{self, BACKUP_TAG, Backup, OWN_TAG};
use crate::error::Error;
use crate::keys::{self, Cipher};
use crate::lock::{Holder, Lock, Locks};
use crate::store::Store;

/// The size of the first packs. Several are in memory at once.
const PACK_BYTES: u64 = 4 << 20;
/// A pack is larger by this times the square root of the repository's size: 20 MiB in all at a terabyte.
const PACK_GROWTH: u32 = 16;
/// Volumes mostly have databases, logs and files that never change, whose blocks stay where they are. Boundaries that follow
/// the content would only help where bytes are inserted, and the library computes their tables again for each file.
const CHUNK_BYTES: u64 = 512 << 10;
/// The library makes a new zstd context for each chunk, and that of a higher level costs more than a small file does.
const COMPRESSION_LEVEL: i32 = 1;

/// What a repository is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Listing and restoring. It works without write access, and then takes no lock.
    Read,
    /// Adding a backup. A missing repository is created.
    Add,
    /// Checking and pruning, while nobody else uses it.
    Exclusive,
}

/// An open repository.
pub struct Repository {
    pub(crate) backend: Arc<Backend>,
    pub(crate) open: rustic_core::Repository<OpenStatus>,
    /// As of the last [load](Self::load).
    pub(crate) snapshots: Vec<SnapshotFile>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) lock: Option<Lock>,
    index: std::sync::OnceLock<rustic_core::Repository<IndexedFullStatus>>,
}

impl Repository {
    /// Opens and locks a repository.
    ///
    /// # Errors
    /// It is missing, locked or damaged, the passphrase is wrong, or the store fails.
    pub fn open(
        store: Arc<dyn Store>,
        passphrase: &str,
        access: Access,
        holder: Holder,
    ) -> Result<Self, Error> {
        let backend = Arc::new(Backend::new(store.clone()));
        let closed = closed(&backend)?;
        let open = match (backend.outcome(closed.config_id())?, access) {
            (Some(_), _) => match closed.open(&Credentials::password(passphrase)) {
                Err(error) if error.is_incorrect_password() && !backend.has_failed() => {
                    return Err(Error::WrongPassphrase(store.location()));
                }
                opened => backend.outcome(opened)?,
            },
            (None, Access::Add) => create(closed, &backend, passphrase)?,
            (None, _) => return Err(Error::Missing(store.location())),
        };
        let locks = Arc::new(Locks { store, cipher: Cipher::of(&open.key()), holder });
        if access == Access::Add && locks.has_stale()? {
            // A backup was killed. With its packs in the index, their data is not uploaded again.
            match locks.acquire(true) {
                Ok(_exclusive) => {
                    backend.outcome(open.repair_index(&RepairIndexOptions::default(), false))?
                }
                Err(Error::Locked { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let lock = match locks.acquire(access == Access::Exclusive) {
            Err(Error::Store { action: "write", .. }) if access == Access::Read => {
                locks.check(false, "")?;
                None
            }
            lock => Some(lock?),
        };
        let mut repository =
            Self { backend, open, snapshots: Vec::new(), locks, lock, index: Default::default() };
        repository.load()?;
        Ok(repository)
    }

    /// Makes what was saved since the repository was opened available as a baseline.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub fn load(&mut self) -> Result<(), Error> {
        // Snapshots are read before the index, which then has all their data.
        self.index.take();
        self.snapshots = self.backend.outcome(self.open.get_all_snapshots())?;
        self.snapshots.sort_by_key(|snapshot| snapshot.time.timestamp());
        Ok(())
    }

    /// The repository with its index, which is read on first use.
    pub(crate) fn indexed(&self) -> Result<&rustic_core::Repository<IndexedFullStatus>, Error> {
        if let Some(indexed) = self.index.get() {
            return Ok(indexed);
        }
        let reopened = closed(&self.backend)?.open(&Credentials::Masterkey(self.open.key()));
        let indexed = self.backend.outcome(reopened.and_then(rustic_core::Repository::to_indexed))?;
        Ok(self.index.get_or_init(|| indexed))
    }

    /// The backups, the oldest first.
    pub fn backups(&self) -> Vec<Backup> {
        catalog::backups(&self.snapshots)
    }

    pub(crate) fn confirm_lock(&self) -> Result<(), Error> {
        self.lock.as_ref().map_or(Err(Error::LockLost), Lock::confirm)
    }

    /// Checks that all data of all snapshots is there, and with `reads_data` that it is intact. Returns what is wrong.
    ///
    /// # Errors
    /// The store fails.
    pub fn check(&self, reads_data: bool) -> Result<Vec<String>, Error> {
        let found = self.backend.outcome(self.open.check(CheckOptions::default().read_data(reads_data)))?;
        // The library does not export the type of a finding's level. Its warnings are about leftovers that pruning removes.
        let errors = found.0.iter().filter(|(level, _)| format!("{level:?}") == "Error");
        Ok(errors.map(|(_, error)| error.to_string()).collect())
    }

    /// Removes backups, what interrupted ones have left, and the data that nothing else needs. Returns the bytes freed.
    ///
    /// # Errors
    /// The store fails, or a backup that stays is damaged; then nothing is removed.
    pub fn prune(&mut self, removed: &[&Backup]) -> Result<u64, Error> {
        let is_removed = |backup: &Backup| removed.iter().any(|other| other.name == backup.name);
        let kept: HashSet<String> = self
            .backups()
            .into_iter()
            .filter(|backup| !is_removed(backup))
            .map(|backup| backup.name)
            .collect();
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
        let plan = self.backend.outcome(self.open.prune_plan(&options))?;
        self.confirm_lock()?;
        // A backup ends with its first snapshot, and must not pass for a partial one meanwhile.
        let firsts: Vec<SnapshotId> = removed.iter().map(|backup| backup.cluster.snapshot.id).collect();
        self.backend.outcome(self.open.delete_snapshots(&firsts))?;
        self.backend.outcome(self.open.delete_snapshots(&unneeded))?;
        self.backend.store.remove_leftovers().map_err(Error::store("remove", "incomplete files"))?;
        self.backend.outcome(self.open.prune(&options, plan))?;
        self.load()?;
        Ok(before.saturating_sub(self.stored_bytes()?))
    }

    fn stored_bytes(&self) -> Result<u64, Error> {
        let packs = self.backend.outcome(self.backend.list_with_size(FileType::Pack))?;
        Ok(packs.iter().map(|(_, size)| u64::from(*size)).sum())
    }
}

fn closed(backend: &Arc<Backend>) -> Result<rustic_core::Repository<()>, Error> {
    let options = RepositoryOptions::default().no_cache(true);
    backend.outcome(rustic_core::Repository::new(&options, &RepositoryBackends::new(backend.clone(), None)))
}

fn create(
    closed: rustic_core::Repository<()>,
    backend: &Backend,
    passphrase: &str,
) -> Result<rustic_core::Repository<OpenStatus>, Error> {
    let store = &*backend.store;
    let list = |folder| store.list(folder).map_err(Error::store("list", folder));
    if !list("snapshots")?.is_empty() || !list("index")?.is_empty() {
        return Err(Error::Incomplete(store.location()));
    }
    // The key of an interrupted attempt would open with the same passphrase, and decrypt nothing.
    for (name, _) in list("keys")?.iter().filter(|(name, _)| name.parse::<rustic_core::Id>().is_ok()) {
        let path = format!("keys/{name}");
        store.remove(&path).map_err(Error::store("remove", &path))?;
    }
    let key = Credentials::Masterkey(keys::create(store, passphrase)?);
    let mut config = ConfigOptions::default();
    config.set_datapack_size = format!("{PACK_BYTES}").parse().ok();
    config.set_datapack_growfactor = Some(PACK_GROWTH);
    config.set_chunker = Some(Chunker::FixedSize);
    config.set_chunk_size = format!("{CHUNK_BYTES}").parse().ok();
    config.set_compression = Some(COMPRESSION_LEVEL);
    backend.outcome(closed.init(&key, &KeyOptions::default(), &config))
}
