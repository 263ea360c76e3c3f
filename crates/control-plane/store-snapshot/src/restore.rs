//! Restores a snapshot over the store of a stopped server.
//!
//! Each new directory is built next to the old one, synced, and swapped in atomically. The previous data is kept in
//! `before-restore-TIME`.

use crate::error::{self, Error, refused};
use crate::keys::{self, Keys, SnapshotNotes};
use crate::secret::Secret;
use isopod_client::{Clock, SystemClock};
use isopod_etcd::snapshot::{RestoreOptions, last_revision, notes, restore_above};
use isopod_pki::shared::Settings;
use jiff::Timestamp;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use std::fs::File;
use std::path::{Path, PathBuf};

/// The revision bump on restore. It exceeds what other servers can have written beyond the last known revision, so that
/// a client that has seen those revisions must relist instead of missing changes.
const BUMP: u64 = 1_000_000_000;
/// Marker file that exists while a restore is in progress.
const UNFINISHED: &str = "restore-unfinished";

/// The parameters of a restore.
pub struct Request<'a> {
    /// The server's data directory.
    pub data_dir: &'a Path,
    /// The snapshot to restore.
    pub snapshot: &'a SnapshotFile,
    /// The passphrase that decrypts the snapshot's keys.
    pub passphrase: Option<&'a Secret>,
    /// Do not restore keys; leave the PKI directory as it is.
    pub without_keys: bool,
    /// The file in the data directory that marks a server as a member of a multi-server cluster. It is written if the
    /// snapshot was taken from such a server.
    pub settings: &'a Path,
    /// This server's name, used if the snapshot does not record one.
    pub node: &'a str,
}

/// The result of a restore.
pub struct RestoreOutcome {
    /// Where the previous data was moved, if there was any.
    pub aside: Option<PathBuf>,
    /// Whether keys were restored.
    pub keys: bool,
    /// What is wrong with the snapshot's keys. The server keeps its own if they are intact, and of the same CAs.
    pub damaged_keys: Option<String>,
    /// Whether the server had other CAs.
    pub replaced_cas: bool,
    /// The path of the encryption configuration that the server was started with.
    pub encryption_provider_config: Option<PathBuf>,
    /// The server that took the snapshot; `None` for a snapshot of etcd's tools.
    pub origin: Option<Origin>,
    /// Whether the server is or was a member of a multi-server cluster.
    pub clustered: bool,
}

/// The server that took a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The name of its node.
    pub node: String,
    /// Its cluster's settings.
    pub settings: Settings,
    /// Its other flags, as `--name=value`.
    pub flags: Vec<String>,
}

/// Prevents a server from starting on partially restored data.
///
/// # Errors
/// A restore was interrupted.
pub fn refuse_unfinished(data_dir: &Path) -> Result<(), Error> {
    if data_dir.join(UNFINISHED).exists() {
        return refused(format!(
            "restoring a snapshot to {} was interrupted: run the restore again",
            data_dir.display()
        ));
    }
    Ok(())
}

/// A snapshot file whose metadata has been read.
pub struct SnapshotFile {
    path: PathBuf,
    /// `None` for a snapshot from upstream etcd or etcd's tools.
    notes: Option<SnapshotNotes>,
}

impl SnapshotFile {
    /// Reads a snapshot's metadata.
    ///
    /// # Errors
    /// The file is not a snapshot, is corrupt, or was written by a newer version.
    pub fn read(path: PathBuf) -> Result<Self, Error> {
        let notes = notes(&path).map_err(error::content(format!("read snapshot {}", path.display())))?;
        Ok(SnapshotFile { path, notes: SnapshotNotes::read(notes)? })
    }
}

/// Restores a snapshot. The caller must have exclusive access to the data directory.
///
/// # Errors
/// The keys are unavailable, the snapshot is corrupt, or the disk is full. The existing data is not touched until the
/// new data is complete.
pub fn restore(request: &Request<'_>) -> Result<RestoreOutcome, Error> {
    let (data_dir, snapshot) = (request.data_dir, request.snapshot.notes.as_ref());
    let pki = data_dir.join("pki");
    let mut keys = keys(request, &pki)?;
    let old_ca = keys::authority(&pki).unwrap_or_default();
    let replaced_cas = keys.is_some()
        && old_ca.as_ref().zip(snapshot).is_some_and(|(old, notes)| *old != notes.about.authority);
    let aside = StagingDirectory::new(data_dir)?;
    let mut damaged_keys = None;
    let outcome = make(request, keys.as_ref(), &aside).and_then(|()| {
        let staged = aside.path("pki");
        let name =
            |error: isopod_pki::Error| error.to_string().replace(&format!("{}/", staged.display()), "");
        damaged_keys = keys::check_keys(&staged).err().map(name);
        let has_own = old_ca.is_some() && !replaced_cas && isopod_pki::missing_keys(&pki).is_empty();
        if damaged_keys.is_some() && has_own && keys::check_keys(&pki).is_ok() {
            keys = None;
            std::fs::remove_dir_all(&staged).map_err(error::file("remove", &staged))?;
        }
        exchange(request, &aside, keys.is_some())
    });
    if outcome.is_err() {
        aside.remove_unless_swapped(data_dir);
    }
    outcome?;
    let encryption_provider_config = match &keys {
        Some(Keys { encryption_provider_config: Some(text), .. }) => {
            let path = pki.join("encryption-provider-config.restored.yaml");
            isopod_pki::write_private(&path, text.as_bytes())?;
            Some(path)
        }
        _ => None,
    };
    Ok(RestoreOutcome {
        aside: aside.finish()?,
        keys: keys.is_some(),
        damaged_keys,
        replaced_cas,
        encryption_provider_config,
        clustered: request.settings.exists(),
        origin: snapshot.map(|SnapshotNotes { about, .. }| Origin {
            node: about.node.clone(),
            settings: about.settings.clone(),
            flags: about.flags.clone(),
        }),
    })
}

/// The keys to install; `None` if the existing ones are kept.
fn keys(request: &Request<'_>, pki: &Path) -> Result<Option<Keys>, Error> {
    if request.without_keys {
        return Ok(None);
    }
    let here = keys::authority(pki)?;
    let Some(notes) = &request.snapshot.notes else {
        return match here {
            Some(_) => Ok(None),
            None => refused(format!(
                "the snapshot contains no cluster keys, and there are none in {}: restore that directory first, \
                 or pass --without-keys to generate new keys, which invalidates all existing tokens and certificates",
                pki.display()
            )),
        };
    };
    let same = here.as_ref() == Some(&notes.about.authority);
    match notes.keys(request.passphrase)? {
        // The same CAs may come with a different encryption key, and the snapshot's Secrets need the snapshot's key.
        Some(keys) if same && keys.bundle.is_in(pki)? => Ok(None),
        Some(keys) => Ok(Some(keys)),
        None if same => Ok(None),
        None if notes.are_sealed() => refused(format!(
            "the cluster's keys are encrypted in the snapshot and are not in {}: pass --passphrase-file to \
             decrypt them",
            pki.display()
        )),
        None => refused(format!(
            "the snapshot was taken without the cluster's keys, and they are not in {}: restore that directory \
             first, or pass --without-keys to continue with its current contents",
            pki.display()
        )),
    }
}

/// The directory in which the new data is built, and which holds the old data after the swap.
struct StagingDirectory(PathBuf);

impl StagingDirectory {
    fn new(data_dir: &Path) -> Result<Self, Error> {
        let time = SystemClock.now().strftime("%Y%m%dT%H%M%SZ").to_string();
        for number in 0.. {
            let name = match number {
                0 => format!("before-restore-{time}"),
                _ => format!("before-restore-{time}-{number}"),
            };
            let path = data_dir.join(name);
            if !path.exists() {
                isopod_pki::make_directory(&path)?;
                return Ok(StagingDirectory(path));
            }
        }
        unreachable!("there are names enough")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Cleans up after a failure, unless a swap has happened: then the directory may hold the old data.
    fn remove_unless_swapped(&self, data_dir: &Path) {
        if !data_dir.join(UNFINISHED).exists() {
            // Report the original error, not this one.
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    /// The path of the old data; `None` if there was none.
    fn finish(self) -> Result<Option<PathBuf>, Error> {
        match std::fs::remove_dir(&self.0) {
            Ok(()) => Ok(None),
            Err(error) if error.kind() == std::io::ErrorKind::DirectoryNotEmpty => Ok(Some(self.0)),
            Err(error) => Err(error::file("remove", &self.0)(error)),
        }
    }
}

/// A revision that no client of the cluster has passed, also if the same snapshot has been restored before.
///
/// The replaced store knows it, unless that is corrupt or on a lost machine. The time in microseconds covers those cases:
/// no cluster writes a million times a second, and the number stays exact in a JSON client's floating point.
fn served(store: &Path, now: Timestamp) -> i64 {
    let stored = store.is_dir().then(|| last_revision(store).ok()).flatten();
    stored.unwrap_or(0).max(now.as_microsecond())
}

/// Builds the new store and keys in the staging directory.
fn make(request: &Request<'_>, keys: Option<&Keys>, aside: &StagingDirectory) -> Result<(), Error> {
    let SnapshotFile { path, notes } = request.snapshot;
    let name = notes.as_ref().map_or(request.node, |notes| &notes.about.node).to_owned();
    let options = RestoreOptions {
        snapshot: path.clone(),
        skip_hash_check: false,
        bump_revision: BUMP,
        mark_compacted: true,
        // A new cluster ID, so that the old cluster's members reject this one.
        cluster_token: format!("isopod-{:032x}", rand::random::<u128>()),
        members: Vec::new(),
        config: isopod_etcd::Config { name, ..isopod_etcd::Config::new(aside.path("etcd")) },
    };
    restore_above(&options, served(&request.data_dir.join("etcd"), SystemClock.now()))
        .map_err(error::content("create a store from the snapshot"))?;
    if let Some(keys) = keys {
        keys.bundle.install(&aside.path("pki"))?;
    }
    Ok(())
}

fn exchange(request: &Request<'_>, aside: &StagingDirectory, keys: bool) -> Result<(), Error> {
    let data_dir = request.data_dir;
    let unfinished = data_dir.join(UNFINISHED);
    isopod_pki::write_private(&unfinished, b"")?;
    if keys {
        swap(&data_dir.join("pki"), &aside.path("pki"))?;
    }
    swap(&data_dir.join("etcd"), &aside.path("etcd"))?;
    let clustered = request.snapshot.notes.as_ref().filter(|notes| notes.about.clustered);
    if let Some(notes) = clustered.filter(|_| !request.settings.exists()) {
        notes.about.settings.write(request.settings)?;
    }
    sync(data_dir)?;
    sync(&aside.0)?;
    std::fs::remove_file(&unfinished).map_err(error::file("remove", &unfinished))?;
    sync(data_dir)
}

fn sync(directory: &Path) -> Result<(), Error> {
    let synced = File::open(directory).and_then(|directory| directory.sync_all());
    synced.map_err(error::file("sync", directory))
}

/// Atomically exchanges the new directory with the old one.
fn swap(old: &Path, new: &Path) -> Result<(), Error> {
    let failed = || error::file("replace", old);
    let both = renameat2(AT_FDCWD, new, AT_FDCWD, old, RenameFlags::RENAME_EXCHANGE);
    match both {
        Ok(()) => Ok(()),
        Err(Errno::ENOENT) => std::fs::rename(new, old).map_err(failed()),
        // The file system lacks RENAME_EXCHANGE; the marker file keeps servers from starting between the renames.
        Err(Errno::EINVAL | Errno::ENOSYS) => {
            let between = new.with_extension("old");
            std::fs::rename(old, &between).map_err(failed())?;
            std::fs::rename(new, old).map_err(failed())?;
            std::fs::rename(&between, new).map_err(failed())
        }
        Err(error) => Err(failed()(error.into())),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;

    #[test]
    fn swap_exchanges_two_directories() {
        let directory = tempfile::tempdir().unwrap();
        let (old, new) = (directory.path().join("old"), directory.path().join("new"));
        for (path, file) in [(&old, "a"), (&new, "b")] {
            std::fs::create_dir(path).unwrap();
            std::fs::write(path.join(file), "").unwrap();
        }
        swap(&old, &new).unwrap();
        assert!(old.join("b").exists() && new.join("a").exists());
        std::fs::remove_dir_all(&old).unwrap();
        swap(&old, &new).unwrap();
        assert!(old.join("a").exists() && !new.exists());
        assert!(swap(&old.join("none"), &new).is_err());
    }

    #[tokio::test]
    async fn the_replaced_stores_revision_is_used_when_the_clock_is_behind() {
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("etcd");
        assert_eq!(served(&store, Timestamp::from_second(2).unwrap()), 2_000_000);
        let engine = isopod_etcd::open(isopod_etcd::Config::new(&store)).unwrap();
        let put = isopod_kv::PutRequest { key: "key".to_owned().into(), ..Default::default() };
        engine.put(put).await.unwrap();
        // The open store is locked.
        let copy = directory.path().join("copy");
        std::fs::create_dir(&copy).unwrap();
        for file in std::fs::read_dir(&store).unwrap().flatten() {
            std::fs::copy(file.path(), copy.join(file.file_name())).unwrap();
        }
        assert_eq!(served(&copy, Timestamp::UNIX_EPOCH), 2);
    }

    #[test]
    fn a_server_refuses_an_unfinished_restore() {
        let directory = tempfile::tempdir().unwrap();
        refuse_unfinished(directory.path()).unwrap();
        std::fs::write(directory.path().join(UNFINISHED), "").unwrap();
        let error = refuse_unfinished(directory.path()).unwrap_err().to_string();
        assert!(error.contains("run the restore again"), "{error}");
    }
}
