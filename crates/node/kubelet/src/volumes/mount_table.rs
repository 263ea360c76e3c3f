//! Looks up the kubelet's paths in the mount table.
//!
//! The kernel lists mount points with all symlinks resolved, so a path must be resolved before it is compared with
//! them. The root directory keeps its configured spelling everywhere else: PersistentVolumes and CSI drivers have
//! recorded it.

use std::path::{Path, PathBuf};
use std::{fs, io};

pub(super) use isopod_host::mounts::{containing, references};

use crate::config::Machine;

/// All mounts, in the kernel's order. A described machine has none.
pub(super) fn read() -> Vec<isopod_host::mounts::Mount> {
    if Machine::has_this_thread() { Vec::new() } else { isopod_host::mounts::read().unwrap_or_default() }
}

/// The mount points at or below a resolved path, in the kernel's order.
pub(super) fn points_below(root: &Path) -> io::Result<Vec<PathBuf>> {
    if Machine::has_this_thread() { Ok(Vec::new()) } else { isopod_host::mounts::points_below(root) }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_thread_of_a_described_machine_sees_no_mounts() {
        let has_mounts = || [!read().is_empty(), !points_below(Path::new("/")).unwrap().is_empty()];
        let described = std::thread::spawn(move || {
            Machine::take_this_thread();
            has_mounts()
        });
        assert_eq!((described.join().unwrap(), has_mounts()), ([false; 2], [true; 2]));
    }
}
