//! Stages mount sources by file descriptor, to prevent symlink races.
//!
//! The OCI runtime mounts by path, so anyone with write access could replace a `hostPath` with a symlink between the
//! kubelet's check and the mount. Here each source is opened once, compared with what the kubelet checked, cloned
//! through that descriptor, and attached out of reach: on a tmpfs in a mount namespace private to the creation of this
//! container. Clones remain peers of their source mounts, so propagation works in both directions as for a direct
//! mount.
//!
//! A bind mount made by the kubelet would give the same protection with every runtime. But for a pod that mounts `/` it
//! would duplicate all host mounts, and unmounting it would also unmount those below it wherever mounts propagate.
//! Runtimes that ignore the annotation mount by path, as with the upstream kubelet.

use std::fs::File;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::{Mode, fstat};

use super::error::{FailedTo, ShimError};
use crate::spec::StagedMount;
use crate::trees;

/// The file in a bundle that lists the mounts to stage.
pub(crate) const STAGED: &str = "staged.json";
/// The staging directory, in a shim's directory.
pub(crate) const STAGING: &str = "m";

/// Stages the mounts that the bundle lists. If there are any, the calling process gets a new mount namespace. It must
/// be single-threaded, and goes on to create the container.
pub(crate) fn stage(bundle: &Path, shim_dir: &Path) -> Result<(), ShimError> {
    let bytes = match std::fs::read(bundle.join(STAGED)) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return Err(e).failed_to(format_args!("read {STAGED}")),
    };
    let staged: Vec<StagedMount> = serde_json::from_slice(&bytes).failed_to(format_args!("read {STAGED}"))?;
    // Clone while still in the host's mount namespace: only such clones propagate to the host.
    let trees = staged.iter().map(|staged| Tree::open(staged, None)).collect::<Result<Vec<_>, _>>()?;
    let dir = shim_dir.join(STAGING);
    own_mounts(&dir, "mode=0700")?;
    for (staged, tree) in staged.iter().zip(trees) {
        tree.put(&staged.target)?;
    }
    Ok(())
}

/// Moves the calling process to a new mount namespace, with a private tmpfs at `dir`.
pub(super) fn own_mounts(dir: &Path, options: &str) -> Result<(), ShimError> {
    unshare(CloneFlags::CLONE_NEWNS).failed_to("create a mount namespace")?;
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none)
        .failed_to("stop mount propagation to the host")?;
    std::fs::create_dir_all(dir).failed_to(format_args!("create {}", dir.display()))?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("isopod"), dir, Some("tmpfs"), flags, Some(options))
        .failed_to(format_args!("mount {}", dir.display()))
}

/// A detached clone of the mounts at a source.
pub(super) struct Tree {
    mounts: OwnedFd,
    is_dir: bool,
    source: String,
}

impl Tree {
    /// Opens the source once, verifies its identity, and clones it. The clone is idmapped if `staged` requests that.
    pub(super) fn open(staged: &StagedMount, userns: Option<BorrowedFd<'_>>) -> Result<Self, ShimError> {
        let shown = staged.source.display();
        let found = open(&staged.source, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
            .failed_to(format_args!("open {shown}"))?;
        let stat = fstat(&found).failed_to(format_args!("stat {shown}"))?;
        if staged.identity.is_some_and(|wanted| wanted != (stat.st_dev, stat.st_ino)) {
            return Err(ShimError::SourceReplaced { path: staged.source.clone() });
        }
        let mounts = trees::clone_tree(&found).failed_to(format_args!("clone the mounts at {shown}"))?;
        if let Some(userns) = userns.filter(|_| staged.mapped) {
            trees::map_ids(&mounts, userns)
                .map_err(|source| ShimError::IdmapUnsupported { path: staged.source.clone(), source })?;
        }
        let is_dir = stat.st_mode & libc::S_IFMT == libc::S_IFDIR;
        Ok(Self { mounts, is_dir, source: shown.to_string() })
    }

    /// Creates a mount point at `target`, and attaches the clone there.
    pub(super) fn put(&self, target: &Path) -> Result<(), ShimError> {
        let create = || {
            std::fs::create_dir_all(target.parent().unwrap_or(target))?;
            if self.is_dir { std::fs::create_dir_all(target) } else { File::create(target).map(drop) }
        };
        create().failed_to(format_args!("create {}", target.display()))?;
        trees::attach(&self.mounts, target).failed_to(format_args!("mount {}", self.source))
    }
}
