//! Opens a repository, and reads its snapshots and blobs.

use std::cell::RefCell;
use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use pariter::IteratorExt;
use rustic_core::repofile::{BlobType, Chunker, SnapshotFile, Tree};
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, KeyOptions, OpenStatus, ReadBackend, RepairIndexOptions,
    RepositoryBackends, RepositoryOptions,
};
use serde::de::DeserializeOwned;

use crate::backend::{self, Backend};
use crate::error::Error;
use crate::index::{Index, Location};
use crate::keys::{self, Cipher};
use crate::lock::{Holder, Lock, LockOwner, Locks};
use crate::store::Store;

/// How many files or blobs are fetched at once from a remote store.
const REMOTE_THREADS: usize = 8;
/// The size of the first packs. Several are in memory at once.
const PACK_BYTES: u64 = 4 << 20;
/// A pack is larger by this times the square root of the repository's size: 20 MiB in all at a terabyte.
const PACK_GROWTH: u32 = 16;
/// Volumes mostly have databases, logs and files that never change, whose blocks stay where they are. Boundaries that follow
/// the content would only help where bytes are inserted, and take longer to find than the blocks take to hash.
const CHUNK_BYTES: u64 = 512 << 10;
/// The fastest, since the servers that we aim at have few cores.
pub(crate) const COMPRESSION_LEVEL: i32 = 1;

/// What a repository is opened for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Listing and restoring. It works without write access, and despite an exclusive lock.
    Read,
    /// Adding a backup.
    Add,
    /// The same, but a missing repository is created.
    Create,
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
    pub(crate) index: Index,
    /// The files of snapshots that cannot be decoded.
    pub(crate) unreadable_snapshots: Vec<Id>,
    /// The packs in which a blob could not be decoded.
    pub(crate) suspects: parking_lot::Mutex<HashSet<Id>>,
    pub(crate) access: Access,
    /// Whether it was created just now.
    pub is_new: bool,
    /// The exclusive lock despite which it was opened for reading.
    pub ignored_lock: Option<LockOwner>,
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
        let mut repository = Self::unlocked(store, passphrase, access, holder)?;
        let locks = repository.locks.clone();
        if repository.is_adding() && locks.has_stale()? {
            repository.index_leftovers()?;
        }
        if access == Access::Read {
            repository.lock = locks.announce(false).ok();
            match locks.check(false, "") {
                Err(Error::Locked(owner)) => repository.ignored_lock = Some(owner),
                checked => drop(checked?),
            }
        } else {
            repository.lock = Some(locks.acquire(access == Access::Exclusive)?);
        }
        repository.load()?;
        Ok(repository)
    }

    /// Removes all locks but those of processes that run on this machine. Returns the owners of both.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn unlock(
        store: Arc<dyn Store>,
        passphrase: &str,
        holder: Holder,
    ) -> Result<(Vec<LockOwner>, Vec<LockOwner>), Error> {
        Self::unlocked(store, passphrase, Access::Read, holder)?.locks.remove_foreign()
    }

    fn unlocked(
        store: Arc<dyn Store>,
        passphrase: &str,
        access: Access,
        holder: Holder,
    ) -> Result<Self, Error> {
        let backend = Arc::new(Backend::new(store.clone()));
        let closed = closed(&backend)?;
        let is_new = backend.outcome(closed.config_id())?.is_none();
        let open = match (is_new, access) {
            (false, _) => match closed.open(&Credentials::password(passphrase)) {
                Err(error) if error.is_incorrect_password() && !backend.has_failed() => {
                    return Err(match backend.outcome(backend.list(FileType::Key))?.is_empty() {
                        true => Error::Damaged("it has no intact file in keys/".to_owned()),
                        false => Error::WrongPassphrase(store.location()),
                    });
                }
                opened => backend.outcome(opened)?,
            },
            (true, Access::Create) => create(closed, &backend, passphrase)?,
            (true, _) => return Err(Error::Missing(store.location())),
        };
        Ok(Self {
            locks: Arc::new(Locks { store, cipher: Cipher::of(&open.key()), holder }),
            backend,
            open,
            snapshots: Vec::new(),
            lock: None,
            index: Index::default(),
            unreadable_snapshots: Vec::new(),
            suspects: Default::default(),
            access,
            is_new,
            ignored_lock: None,
        })
    }

    /// A backup was killed. With its packs in the index, their data is not uploaded again.
    fn index_leftovers(&mut self) -> Result<(), Error> {
        let _exclusive = match self.locks.acquire(true) {
            Err(Error::Locked(_)) => return Ok(()),
            lock => lock?,
        };
        // The entries of lost packs stay, since they show that backups may be damaged.
        if !Index::read(self)?.has_losses() {
            self.backend.outcome(self.open.repair_index(&RepairIndexOptions::default(), false))?;
        }
        Ok(())
    }

    fn is_adding(&self) -> bool {
        matches!(self.access, Access::Add | Access::Create)
    }

    /// Reads the snapshots and the index again.
    ///
    /// # Errors
    /// The store fails.
    pub fn load(&mut self) -> Result<(), Error> {
        // Snapshots are read before the index, which then has all their data.
        self.load_snapshots()?;
        self.index = Index::default();
        self.index = Index::read(self)?;
        Ok(())
    }

    pub(crate) fn load_snapshots(&mut self) -> Result<(), Error> {
        let mut snapshots = Vec::new();
        self.unreadable_snapshots =
            self.read_files(FileType::Snapshot, &mut |id, mut snapshot: SnapshotFile| {
                snapshot.id = id.into();
                snapshots.push(snapshot);
            })?;
        snapshots.sort_by_key(|snapshot| snapshot.time.timestamp());
        self.snapshots = snapshots;
        Ok(())
    }

    pub(crate) fn list(&self, kind: FileType) -> Result<Vec<(Id, u32)>, Error> {
        self.backend.outcome(self.backend.list_with_size(kind))
    }

    /// A file, unless it is gone.
    pub(crate) fn read_file(&self, kind: FileType, id: &Id) -> Result<Option<bytes::Bytes>, Error> {
        let path = backend::path(kind, id);
        match self.backend.store.read(&path, None) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(Error::store("read", &path)),
        }
    }

    /// Passes each snapshot or index to `each`, and returns those that are damaged.
    pub(crate) fn read_files<T: DeserializeOwned + Send>(
        &self,
        kind: FileType,
        each: &mut dyn FnMut(Id, T),
    ) -> Result<Vec<Id>, Error> {
        let (files, mut damaged) = (self.list(kind)?, Vec::new());
        std::thread::scope(|scope| {
            let read = |(id, _): (Id, u32)| {
                let sealed = self.read_file(kind, &id)?;
                Ok::<_, Error>((id, sealed.map(|sealed| self.locks.cipher.open_file::<T>(&sealed))))
            };
            for file in files.into_iter().parallel_map_scoped_custom(
                scope,
                |options| options.threads(self.threads()),
                read,
            ) {
                match file? {
                    (id, Some(Some(content))) => each(id, content),
                    (id, Some(None)) => damaged.push(id),
                    (_, None) => {}
                }
            }
            Ok(damaged)
        })
    }

    /// How many reads are made at once.
    pub(crate) fn threads(&self) -> usize {
        match self.backend.store.is_remote() {
            true => REMOTE_THREADS,
            false => std::thread::available_parallelism().map_or(1, usize::from).min(REMOTE_THREADS),
        }
    }

    /// Where a blob is. A new backup relies only on what restic would find too.
    pub(crate) fn locate(&self, kind: BlobType, id: &Id) -> Result<Option<Location>, Error> {
        match self.index.find(kind, id) {
            None if !self.is_adding() => self.index.find_elsewhere(self, kind, id),
            found => Ok(found),
        }
    }

    /// The content of a blob, which has its hash.
    pub(crate) fn blob(&self, kind: BlobType, id: &Id) -> Result<Vec<u8>, Error> {
        thread_local!(static ZSTD: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default());
        let damaged =
            |what| Error::Damaged(format!("blob {id} {what}: run `isopod backup check --read-data`"));
        let Location { pack, offset, length, plain_length } =
            self.locate(kind, id)?.ok_or_else(|| damaged("is lost"))?;
        let pack = &self.index.packs[pack as usize].id;
        let sealed =
            self.backend.outcome(self.backend.read_partial(FileType::Pack, pack, false, offset, length))?;
        let content = self.locks.cipher.open(&sealed).and_then(|plain| match plain_length {
            Some(length) => ZSTD.with_borrow_mut(|zstd| zstd.decompress(&plain, length.get() as usize).ok()),
            None => Some(plain),
        });
        content.filter(|content| keys::hash(content) == *id).ok_or_else(|| {
            self.suspects.lock().insert(*pack);
            damaged("has the wrong content")
        })
    }

    pub(crate) fn tree(&self, id: &Id) -> Result<Tree, Error> {
        let parsed = serde_json::from_slice(&self.blob(BlobType::Tree, id)?);
        parsed.map_err(|error| Error::Damaged(format!("tree {id} is invalid: {error}")))
    }

    pub(crate) fn confirm_lock(&self) -> Result<(), Error> {
        self.lock.as_ref().map_or(Err(Error::LockLost), Lock::confirm)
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
