//! Where the files of local clusters are.
//!
//! ```text
//! images/                  the image store of all nodes
//! snapshots/NAME/
//! clusters/NAME/
//!   cluster.json           the spec; missing while the cluster is created or deleted
//!   kubeconfig
//!   log                    of the supervisor
//!   control.sock
//!   loopback-INDEX.sock    a node's way to registries on the host's loopback
//!   supervisor.lock        locked while the cluster has processes
//!   images/                the images of the snapshot that the cluster was copied from
//!   nodes/NODE/
//!     root/                the node's root filesystem
//! ```

use crate::error::Context;
use crate::{ClusterSpec, Error, Name, Result};
use std::fs::{DirBuilder, File, TryLockError};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

/// Where a node sees [`StateDir::images`].
pub const NODE_SHARED_IMAGES: &str = "/var/lib/isopod-images/shared";
/// Where a node sees [`ClusterDir::images`].
pub const NODE_SAVED_IMAGES: &str = "/var/lib/isopod-images/saved";
/// Where a node sees the binary that started the cluster.
pub const NODE_BINARY: &str = "/opt/isopod/isopod";
/// Where a node sees the socket that leads to the host's loopback.
pub const NODE_HOST_LOOPBACK: &str = "/run/isopod-host-loopback.sock";
/// The log in the default data directory, which a server or agent rotates.
pub(crate) const NODE_LOG: &str = "/var/lib/isopod/server.log";

/// The directory of all local clusters of a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateDir(PathBuf);

/// The directory of a cluster, which may not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterDir {
    state: StateDir,
    name: Name,
    path: PathBuf,
}

/// The directory of a node, which may not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeDir(PathBuf);

/// Keeps other commands from changing a cluster until it is dropped.
#[derive(Debug)]
pub struct ClusterLock {
    _directory: File,
}

impl StateDir {
    /// `path` must be absolute. Nothing is created.
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Creates the directory and its three subdirectories, for their owner only, if they are missing.
    pub fn create(&self) -> Result<()> {
        [self.images(), self.snapshots_dir(), self.clusters_dir()].iter().try_for_each(|path| {
            DirBuilder::new().recursive(true).mode(0o700).create(path).failed_on("create", path)
        })?;
        self.check()
    }

    /// Fails if another user controls the directory, and with it what the clusters run.
    pub fn check(&self) -> Result<()> {
        [self.images(), self.snapshots_dir(), self.clusters_dir()]
            .iter()
            .try_for_each(|path| isopod_files::trusted::check_entry(path).failed_on("use", path))
    }

    /// The shared image store.
    pub fn images(&self) -> PathBuf {
        self.0.join("images")
    }

    /// The parent of all snapshots.
    pub fn snapshots_dir(&self) -> PathBuf {
        self.0.join("snapshots")
    }

    /// The directory of a cluster.
    pub fn cluster(&self, name: &Name) -> ClusterDir {
        ClusterDir { state: self.clone(), name: name.clone(), path: self.clusters_dir().join(name.as_str()) }
    }

    /// All clusters, sorted by name.
    pub fn clusters(&self) -> Result<Vec<ClusterDir>> {
        Ok(names_in(&self.clusters_dir())?.iter().map(|name| self.cluster(name)).collect())
    }

    /// Creates and locks the empty directory of a new cluster. Fails with [`Error::Exists`] if the name is in use.
    pub fn create_cluster(&self, name: &Name) -> Result<(ClusterDir, ClusterLock)> {
        self.create()?;
        let cluster = self.cluster(name);
        match DirBuilder::new().mode(0o700).create(&cluster.path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                return Err(Error::Exists(name.clone()));
            }
            created => created.failed_on("create", &cluster.path)?,
        }
        let lock = cluster.lock()?;
        Ok((cluster, lock))
    }

    fn clusters_dir(&self) -> PathBuf {
        self.0.join("clusters")
    }
}

impl ClusterDir {
    /// The cluster's name.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The directory of all clusters.
    pub fn state(&self) -> &StateDir {
        &self.state
    }

    /// The file of the spec.
    pub fn spec_file(&self) -> PathBuf {
        self.path.join("cluster.json")
    }

    /// The admin kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.path.join("kubeconfig")
    }

    /// The supervisor's log.
    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The image store with the images of the snapshot that the cluster was copied from.
    pub fn images(&self) -> PathBuf {
        self.path.join("images")
    }

    /// The directory of a node.
    pub fn node(&self, name: &Name) -> NodeDir {
        NodeDir(self.path.join("nodes").join(name.as_str()))
    }

    /// Reads the spec. Fails with [`Error::NotFound`] if the cluster has no directory.
    pub fn read_spec(&self) -> Result<ClusterSpec> {
        self.open()?;
        ClusterSpec::read(&self.spec_file())
    }

    /// Replaces the spec.
    pub fn write_spec(&self, spec: &ClusterSpec) -> Result<()> {
        spec.write(&self.spec_file())
    }

    /// Takes the lock, or fails with [`Error::Busy`].
    pub fn try_lock(&self) -> Result<ClusterLock> {
        let directory = self.open()?;
        match directory.try_lock() {
            Ok(()) => self.confirm_lock(directory),
            Err(TryLockError::WouldBlock) => Err(Error::Busy(self.name.clone())),
            Err(TryLockError::Error(error)) => Err(error).failed_on("lock", &self.path),
        }
    }

    /// Waits for the lock.
    pub fn lock(&self) -> Result<ClusterLock> {
        self.lock_opened(self.open()?)
    }

    pub(crate) fn lock_opened(&self, directory: File) -> Result<ClusterLock> {
        directory.lock().failed_on("lock", &self.path)?;
        self.confirm_lock(directory)
    }

    /// The previous holder of the lock may have deleted the cluster.
    fn confirm_lock(&self, directory: File) -> Result<ClusterLock> {
        let inode = |file: &File| file.metadata().map(|found| found.ino()).failed_on("read", &self.path);
        if inode(&directory)? != inode(&self.open()?)? {
            return Err(Error::NotFound(self.name.clone()));
        }
        Ok(ClusterLock { _directory: directory })
    }

    pub(crate) fn open(&self) -> Result<File> {
        match File::open(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::NotFound(self.name.clone())),
            opened => isopod_files::trusted::check_below(self.state.path(), &self.path)
                .and(opened)
                .failed_on("open", &self.path),
        }
    }
}

impl NodeDir {
    /// A node's directory elsewhere, as in a snapshot.
    pub fn at(path: PathBuf) -> Self {
        Self(path)
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// The node's root filesystem. It need not exist before the node starts.
    pub fn root(&self) -> PathBuf {
        self.0.join("root")
    }

    /// The host's path for an absolute path in the node. Symlinks on it are the node's, and may point anywhere.
    pub fn host_path(&self, inside: impl AsRef<Path>) -> PathBuf {
        self.root().join(inside.as_ref().strip_prefix("/").unwrap_or(inside.as_ref()))
    }

    /// The output of the server or agent.
    pub fn log(&self) -> PathBuf {
        self.host_path(NODE_LOG)
    }
}

/// A short path for an open file.
pub(crate) fn fd_path(file: &impl AsRawFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Other entries, such as temporary ones that start with a dot, are left out.
fn names_in(directory: &Path) -> Result<Vec<Name>> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.failed_on("list", directory)?,
    };
    let mut names: Vec<Name> =
        entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()).collect();
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_names_are_unique_and_locks_are_exclusive() {
        let directory = tempfile::tempdir().unwrap();
        let (state, name) = (StateDir::new(directory.path().join("state")), "a".parse().unwrap());
        assert_eq!(state.clusters().unwrap(), []);
        assert!(matches!(state.cluster(&name).read_spec(), Err(Error::NotFound(_))));

        let (cluster, lock) = state.create_cluster(&name).unwrap();
        assert_eq!(state.path().metadata().unwrap().mode() & 0o777, 0o700);
        assert!(matches!(state.create_cluster(&name), Err(Error::Exists(_))));
        assert!(matches!(cluster.try_lock(), Err(Error::Busy(_))));
        drop(lock);
        cluster.lock().unwrap();
        assert_eq!(state.clusters().unwrap(), [cluster]);
    }

    #[test]
    fn the_lock_of_a_deleted_cluster_does_not_protect_its_successor() {
        let directory = tempfile::tempdir().unwrap();
        let (state, name) = (StateDir::new(directory.path().to_owned()), "a".parse().unwrap());
        let (cluster, _) = state.create_cluster(&name).unwrap();
        let old = cluster.open().unwrap();
        std::fs::remove_dir(cluster.path()).unwrap();
        state.create_cluster(&name).unwrap();
        assert!(matches!(cluster.confirm_lock(old), Err(Error::NotFound(_))));
    }

    #[test]
    fn a_state_directory_writable_by_others_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        let created = StateDir::new(directory.path().to_owned()).create_cluster(&"a".parse().unwrap());
        assert!(
            matches!(created, Err(Error::Io { source, .. }) if source.to_string().contains("chmod go-w"))
        );
    }
}
