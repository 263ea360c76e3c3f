//! Looks up the kubelet's paths in the mount table.
//!
//! The kernel lists mount points with all symlinks resolved, so a path must be resolved before it is compared with
//! them. The root directory keeps its configured spelling everywhere else: PersistentVolumes and CSI drivers have
//! recorded it.

use std::fs;
use std::path::{Path, PathBuf};

pub(super) use isopod_host::mounts::{containing, references};

/// All mounts, in the kernel's order.
pub(super) fn read() -> Vec<isopod_host::mounts::Mount> {
    isopod_host::mounts::read().unwrap_or_default()
}

/// Resolves a host directory, which may itself be a symlink, to its path in the mount table.
pub(super) fn resolve(directory: &Path) -> PathBuf {
    // Nothing is mounted at a path that does not exist.
    fs::canonicalize(directory).unwrap_or_else(|_| directory.to_owned())
}

/// Resolves a possible mount point to its path in the mount table. The last component is not accessed: it may be an NFS
/// mount that hangs, or a symlink to mounts that are not the kubelet's.
pub(super) fn resolve_parent(path: &Path) -> PathBuf {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) => resolve(parent).join(name),
        _ => resolve(path),
    }
}
