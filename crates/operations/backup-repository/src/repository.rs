//! Opens a repository, and reads its snapshots and blobs.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashSet};
use std::num::NonZeroU32;
use std::sync::Arc;

use pariter::IteratorExt;
use rustic_core::repofile::{BlobType, Chunker, SnapshotFile, Tree};
use rustic_core::{
    ConfigOptions, Credentials, FileType, Id, KeyOptions, OpenStatus, RepositoryBackends, RepositoryOptions,
};
use serde::de::DeserializeOwned;

use crate::backend::Backend;
use crate::catalog;
use crate::damage;
use crate::error::Error;
use crate::files::{self, Files};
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
    pub(crate) files: Arc<Files>,
    pub(crate) open: rustic_core::Repository<OpenStatus>,
    /// As of the last [load](Self::load).
    pub(crate) snapshots: Vec<SnapshotFile>,
    pub(crate) locks: Arc<Locks>,
    pub(crate) lock: Option<Lock>,
    pub(crate) index: Index,
    /// The files of snapshots that cannot be decoded.
    pub(crate) unreadable_snapshots: Vec<Id>,
    /// The path of a snapshot that the store does not return.
    unavailable_snapshot: Option<String>,
    /// The packs in which a blob could not be decoded.
    pub(crate) suspects: parking_lot::Mutex<HashSet<Id>>,
    pub(crate) access: Access,
    /// Whether it was created just now.
    pub is_new: bool,
    /// The exclusive lock despite which it was opened for reading.
    pub ignored_lock: Option<LockOwner>,
}

/// The files that [`Repository::read_files`] could not pass on.
#[derive(Default)]
pub(crate) struct Unread {
    pub(crate) damaged: Vec<Id>,
    /// The path of one that the store does not return.
    pub(crate) unavailable: Option<String>,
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
            // No failure of a lock blocks a restore, or delays it for long.
            let store =
                repository.files.store.without_waiting().unwrap_or_else(|| repository.files.store.clone());
            let (cipher, holder) = (Cipher::of(&repository.open.key()), locks.holder.clone());
            let locks = Arc::new(Locks { files: Arc::new(Files::new(store)), cipher, holder });
            repository.lock = locks.announce(false).ok();
            if let Err(Error::Locked(owner)) = locks.check(false, "") {
                repository.ignored_lock = Some(owner);
            }
        } else {
            repository.lock = Some(locks.acquire(access == Access::Exclusive)?);
        }
        if access == Access::Exclusive && repository.files.store.is_remote() {
            repository.files.await_marker(repository.files.mark(FileType::Snapshot)?, true)?;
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
        let files = Arc::new(Files::new(store.clone()));
        let backend = Arc::new(Backend::read(files.clone())?);
        let (closed, is_new) = (closed(&backend)?, backend.is_new());
        let open = match (is_new, access) {
            (false, _) => match closed.open(&Credentials::password(passphrase)) {
                Err(error) if error.is_incorrect_password() => {
                    return Err(match (backend.key_failure.lock().take(), backend.keys.is_empty()) {
                        (Some(failure), _) => failure,
                        (None, true) => Error::Damaged("it has no intact file in keys/".to_owned()),
                        (None, false) => Error::WrongPassphrase(store.location()),
                    });
                }
                opened => backend.outcome(opened)?,
            },
            (true, _) if has_backups(&files)? => return Err(Error::Incomplete(store.location())),
            (true, Access::Create) => create(closed, &backend, &files, passphrase)?,
            (true, _) => return Err(Error::Missing(store.location())),
        };
        Ok(Self {
            locks: Arc::new(Locks { files: files.clone(), cipher: Cipher::of(&open.key()), holder }),
            files,
            open,
            snapshots: Vec::new(),
            lock: None,
            index: Index::default(),
            unreadable_snapshots: Vec::new(),
            unavailable_snapshot: None,
            suspects: Default::default(),
            access,
            is_new,
            ignored_lock: None,
        })
    }

    /// A backup was killed. With its packs in the index, their data is not uploaded again.
    fn index_leftovers(&mut self) -> Result<(), Error> {
        let _exclusive = match self.locks.acquire(true) {
            Err(Error::Locked(_) | Error::UnreadableLock(_) | Error::StaleListing(_)) => return Ok(()),
            lock => lock?,
        };
        self.index = Index::read(self)?;
        let packs = self.unindexed()?;
        if !packs.is_empty() {
            self.store_index(packs)?;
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

    fn load_snapshots(&mut self) -> Result<(), Error> {
        let mut wanted: BTreeSet<Id> = self.files.list(FileType::Snapshot)?.into_keys().collect();
        // One stale listing must not hide a backup.
        if self.files.store.is_remote() {
            wanted.extend(self.files.list(FileType::Snapshot)?.into_keys());
        }
        let (mut snapshots, mut asked, mut all_unread) = (Vec::new(), BTreeSet::new(), Unread::default());
        while !wanted.is_empty() {
            asked.extend(wanted.iter().copied());
            let unread =
                self.read_files(FileType::Snapshot, wanted, &mut |id, mut snapshot: SnapshotFile| {
                    snapshot.id = id.into();
                    snapshots.push(snapshot);
                })?;
            all_unread.damaged.extend(unread.damaged);
            all_unread.unavailable = all_unread.unavailable.or(unread.unavailable);
            wanted = catalog::named(&snapshots).filter(|id| !asked.contains(id)).collect();
        }
        snapshots.sort_by_key(|snapshot| snapshot.time.timestamp());
        (self.snapshots, self.unreadable_snapshots, self.unavailable_snapshot) =
            (snapshots, all_unread.damaged, all_unread.unavailable);
        Ok(())
    }

    /// Fails if there may be a newer backup than the last of the [backups](Self::backups).
    ///
    /// # Errors
    /// A snapshot cannot be read, or the listing is not current.
    pub fn require_newest(&mut self) -> Result<(), Error> {
        let store = self.files.store.without_waiting().unwrap_or_else(|| self.files.store.clone());
        // A restore needs no write access.
        if let Some(Ok(marker)) = store.is_remote().then(|| Files::new(store).mark(FileType::Snapshot)) {
            let is_new = |id: &Id| self.snapshots.iter().all(|known| *known.id != *id);
            if self.files.await_marker(marker, false)?.iter().any(is_new) {
                self.load()?;
            }
        }
        self.require_all_snapshots()
    }

    /// Fails if a snapshot could not be read, since the [backups](Self::backups) may then lack one.
    ///
    /// # Errors
    /// The store does not return a snapshot, or one is damaged.
    pub fn require_all_snapshots(&self) -> Result<(), Error> {
        match (&self.unavailable_snapshot, self.unreadable_snapshots.first()) {
            (Some(path), _) => Err(Error::Unavailable(path.clone())),
            (None, Some(id)) => {
                Err(Error::Damaged(format!("{} cannot be decoded", files::path(FileType::Snapshot, id))))
            }
            (None, None) => Ok(()),
        }
    }

    /// Fails unless the store has returned each snapshot and index file that it lists.
    pub(crate) fn require_available(&self) -> Result<(), Error> {
        let path = self.unavailable_snapshot.as_ref().or(self.index.unavailable.as_ref());
        path.map_or(Ok(()), |path| Err(Error::Unavailable(path.clone())))
    }

    /// Passes each of these snapshots or index files to `each`, unless it is gone.
    pub(crate) fn read_files<T: DeserializeOwned + Send>(
        &self,
        kind: FileType,
        ids: BTreeSet<Id>,
        each: &mut dyn FnMut(Id, T),
    ) -> Result<Unread, Error> {
        let mut unread = Unread::default();
        std::thread::scope(|scope| {
            let open = |sealed: bytes::Bytes| self.locks.cipher.open_file::<T>(&sealed);
            let read = move |id: Id| (id, self.files.read(kind, &id).map(|sealed| sealed.map(open)));
            for file in ids.into_iter().parallel_map_scoped_custom(
                scope,
                |options| options.threads(self.threads()),
                read,
            ) {
                match file {
                    (id, Ok(Some(Some(content)))) => each(id, content),
                    (id, Ok(Some(None))) => unread.damaged.push(id),
                    (_, Ok(None)) => {}
                    (_, Err(Error::Unavailable(path))) => unread.unavailable = Some(path),
                    (_, Err(error)) => return Err(error),
                }
            }
            Ok(unread)
        })
    }

    /// How many reads are made at once.
    pub(crate) fn threads(&self) -> usize {
        match self.files.store.is_remote() {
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
        let damaged =
            |what| Error::Damaged(format!("blob {id} {what}: run `isopod backup check --read-data`"));
        let Location { pack, offset, length, plain_length } =
            self.locate(kind, id)?.ok_or_else(|| damaged("is lost"))?;
        let pack = &self.index.packs[pack as usize].id;
        let read = || Ok::<_, Error>(self.decode(&self.files.part(pack, offset, length)?, plain_length, id));
        let content = match read()? {
            None if self.files.store.is_remote() => {
                self.files.forget_windows();
                read()?
            }
            content => content,
        };
        content.ok_or_else(|| {
            self.suspects.lock().insert(*pack);
            damaged("has the wrong content")
        })
    }

    /// The content of a sealed blob, if it has this hash.
    pub(crate) fn decode(&self, sealed: &[u8], plain_length: Option<NonZeroU32>, id: &Id) -> Option<Vec<u8>> {
        thread_local!(static ZSTD: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default());
        let content = self.locks.cipher.open(sealed).and_then(|plain| match plain_length {
            Some(length) => ZSTD.with_borrow_mut(|zstd| zstd.decompress(&plain, length.get() as usize).ok()),
            None => Some(plain),
        });
        content.filter(|content| keys::hash(content) == *id)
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

fn has_backups(files: &Files) -> Result<bool, Error> {
    Ok(!files.list(FileType::Snapshot)?.is_empty() || !files.list(FileType::Index)?.is_empty())
}

fn create(
    closed: rustic_core::Repository<()>,
    backend: &Backend,
    files: &Files,
    passphrase: &str,
) -> Result<rustic_core::Repository<OpenStatus>, Error> {
    // The key of an interrupted attempt would open with the same passphrase, and decrypt nothing. It is kept, in case the
    // store has hidden the rest of its repository.
    for (id, content) in &backend.keys {
        files.write(&format!("{}/{}", damage::FOLDER, files::path(FileType::Key, id)), content.clone())?;
        files.remove(FileType::Key, id)?;
    }
    if let Some(failure) = backend.key_failure.lock().take() {
        return Err(failure);
    }
    let key = Credentials::Masterkey(keys::create(files, passphrase)?);
    let mut config = ConfigOptions::default();
    config.set_datapack_size = format!("{PACK_BYTES}").parse().ok();
    config.set_datapack_growfactor = Some(PACK_GROWTH);
    config.set_chunker = Some(Chunker::FixedSize);
    config.set_chunk_size = format!("{CHUNK_BYTES}").parse().ok();
    config.set_compression = Some(COMPRESSION_LEVEL);
    backend.outcome(closed.init(&key, &KeyOptions::default(), &config))
}
