//! The directory of all snapshots.
//!
//! A snapshot is written under a hidden name and renamed when it is complete, and is hidden again before it is removed.
//! A command locks the directory that it uses, so a hidden one without a lock was left by a command that was killed. The
//! next one to save, import or delete removes it.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use isopod_files::atomic::Options;

use crate::saved::copy::{self, CopyPlan, Target};
use crate::saved::error::{Context, Error};
use crate::saved::layout::{CONTAINERS, IMAGES, MANIFEST, NODES, ROOT};
use crate::saved::manifest::Manifest;

/// The directory of all snapshots.
#[derive(Clone, Debug)]
pub struct Snapshots {
    dir: PathBuf,
}

/// A complete snapshot, which cannot be deleted while this value exists.
#[derive(Debug)]
pub struct Snapshot {
    pub(crate) dir: PathBuf,
    manifest: Manifest,
    _lock: File,
}

/// A snapshot that is being written. It is removed unless it is [committed](Self::commit).
#[derive(Debug)]
pub struct Draft {
    pub(crate) dir: PathBuf,
    snapshots: Snapshots,
    name: String,
    lock: File,
    is_committed: bool,
}

/// Whether a name is one path component, and not hidden.
pub(crate) fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('.') && !name.contains('/')
}

impl Snapshots {
    /// The directory is created with the first snapshot.
    #[must_use]
    pub fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// The names of all snapshots, damaged ones included.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn names(&self) -> Result<BTreeSet<String>, Error> {
        Ok(names_in(&self.dir)?.into_iter().filter(|name| is_valid_name(name)).collect())
    }

    /// Opens a snapshot for reading.
    ///
    /// # Errors
    /// It does not exist, or its manifest is damaged or newer.
    pub fn open(&self, name: &str) -> Result<Snapshot, Error> {
        let (dir, lock) = self.find(name)?;
        lock.lock_shared().context("lock", &dir)?;
        let file = dir.join(MANIFEST);
        match fs::read(&file) {
            Ok(json) => Ok(Snapshot { manifest: Manifest::decode(&json, &dir)?, dir, _lock: lock }),
            Err(_) if !dir.exists() => Err(Error::NotFound(name.to_owned())),
            Err(error) => Err(Error::damaged(&dir, format_args!("failed to read {MANIFEST}: {error}"))),
        }
    }

    /// Reserves a name for a new snapshot.
    ///
    /// # Errors
    /// The name is invalid or in use.
    pub fn begin(&self, name: &str) -> Result<Draft, Error> {
        let (complete, dir) = (self.path(name)?, self.dir.join(format!(".new-{name}")));
        let _all = self.lock_and_sweep()?;
        if complete.exists() || dir.exists() {
            return Err(Error::Exists(name.to_owned()));
        }
        fs::DirBuilder::new().mode(0o700).create(&dir).context("create", &dir)?;
        let lock = locked(&dir)?;
        Ok(Draft { dir, snapshots: self.clone(), name: name.to_owned(), lock, is_committed: false })
    }

    /// Deletes a snapshot. Clusters that were created from it are not affected.
    ///
    /// # Errors
    /// It does not exist or is in use.
    pub fn delete(&self, name: &str) -> Result<(), Error> {
        let (dir, lock) = self.find(name)?;
        let _all = self.lock_and_sweep()?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(Error::InUse(name.to_owned())),
            Err(TryLockError::Error(error)) => return Err(error).context("lock", &dir),
        }
        let hidden = self.dir.join(format!(".old-{name}"));
        fs::rename(&dir, &hidden).context("rename", &dir)?;
        isopod_dir_tree::remove(&hidden).context("remove", &hidden)
    }

    fn path(&self, name: &str) -> Result<PathBuf, Error> {
        if is_valid_name(name) { Ok(self.dir.join(name)) } else { Err(Error::InvalidName(name.to_owned())) }
    }

    fn find(&self, name: &str) -> Result<(PathBuf, File), Error> {
        let dir = self.path(name)?;
        match File::open(&dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::NotFound(name.to_owned())),
            opened => opened.context("open", &dir).map(|lock| (dir, lock)),
        }
    }

    /// Locks the set of names, and removes what killed commands have left.
    fn lock_and_sweep(&self) -> Result<File, Error> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.dir).context("create", &self.dir)?;
        let all = locked(&self.dir)?;
        for name in names_in(&self.dir)? {
            let dir = self.dir.join(&name);
            let is_hidden = name.starts_with(".new-") || name.starts_with(".old-");
            if is_hidden && File::open(&dir).is_ok_and(|lock| lock.try_lock().is_ok()) {
                isopod_dir_tree::remove(&dir).context("remove", &dir)?;
            }
        }
        Ok(all)
    }
}

impl Snapshot {
    /// Its description.
    #[must_use]
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Its image store.
    #[must_use]
    pub fn images(&self) -> PathBuf {
        self.dir.join(IMAGES)
    }

    /// The IDs of the containers that its nodes had.
    ///
    /// # Errors
    /// A node's directory cannot be read.
    pub fn containers(&self) -> Result<BTreeSet<String>, Error> {
        let mut ids = BTreeSet::new();
        for node in &self.manifest.nodes {
            ids.extend(names_in(&self.dir.join(NODES).join(node).join(ROOT).join(CONTAINERS))?);
        }
        Ok(ids)
    }

    /// Prepares to copy its nodes into the directory of a new cluster.
    ///
    /// # Errors
    /// Files are missing or have another size.
    pub fn plan_copy(&self, cluster: &Path) -> Result<CopyPlan, Error> {
        let plan = CopyPlan::new(&self.dir, cluster, &self.manifest.nodes, Target::Cluster)?;
        self.manifest.check(plan.totals, &self.dir)?;
        Ok(plan)
    }

    pub(crate) fn verify(&self) -> Result<(), Error> {
        self.manifest.check(copy::measure(&self.dir, &self.manifest.nodes)?, &self.dir)
    }
}

impl Draft {
    /// Where its image store belongs.
    #[must_use]
    pub fn images(&self) -> PathBuf {
        self.dir.join(IMAGES)
    }

    /// Prepares to copy these nodes from the directory of a cluster, which must stay frozen or stopped until they are
    /// copied.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn plan_copy(&self, cluster: &Path, nodes: &[String]) -> Result<CopyPlan, Error> {
        CopyPlan::new(cluster, &self.dir, nodes, Target::Snapshot)
    }

    /// Makes the snapshot durable, and gives it its name.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn commit(mut self, manifest: &Manifest) -> Result<(), Error> {
        let file = self.dir.join(MANIFEST);
        let write = || -> io::Result<()> {
            isopod_files::atomic::write(&file, manifest.encode()?, Options::VOLATILE)?;
            Ok(rustix::fs::syncfs(&self.lock)?)
        };
        write().context("write", &file)?;
        let all = locked(&self.snapshots.dir)?;
        fs::rename(&self.dir, self.snapshots.dir.join(&self.name)).context("rename", &self.dir)?;
        self.is_committed = true;
        all.sync_all().context("sync", &self.snapshots.dir)
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_committed {
            // If this fails, the next command tries again.
            let _ = isopod_dir_tree::remove(&self.dir);
        }
    }
}

fn locked(dir: &Path) -> Result<File, Error> {
    File::open(dir).and_then(|lock| lock.lock().map(|()| lock)).context("lock", dir)
}

/// The names in a directory, which need not exist.
fn names_in(dir: &Path) -> Result<Vec<String>, Error> {
    let list =
        || fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect();
    let names: io::Result<_> = list();
    match names {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.context("list", dir),
    }
}
