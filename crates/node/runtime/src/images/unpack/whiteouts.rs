//! Removes the whiteouts of directories that overlayfs does not merge with a lower one.
//!
//! They hide nothing, and overlayfs lists such a directory as it is: a whiteout would be a name that cannot be opened.
//! The finished layer is walked, since later entries can replace a directory or make it opaque.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use isopod_dir_tree::Walk;
use nix::sys::stat::{fstat, futimens};
use nix::sys::time::TimeSpec;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::names::is_dir;
use crate::images::lower::LowerLayers;

/// `root` is the directory of a layer, in a format for overlayfs.
pub(super) fn remove_unmerged(root: OwnedFd, lower: &LowerLayers) -> io::Result<()> {
    let format = lower.format;
    let is_opaque = |dir: BorrowedFd<'_>, name: &OsStr| {
        format.is_opaque(&Path::new("/proc/self/fd").join(dir.as_raw_fd().to_string()).join(name))
    };
    // Whether each directory from the root to `path` is merged. The lower layers are read only for a whiteout.
    let mut merged = vec![Some(!lower.is_empty() && !is_opaque(root.as_fd(), OsStr::new("."))?)];
    let (mut walk, mut path) = (Walk::new(root)?, PathBuf::new());
    while let Some(entry) = walk.next() {
        let (entry, depth) = (entry?, walk.depth());
        while merged.len() > depth + 1 {
            merged.pop();
            path.pop();
        }
        let (dir, name) = (walk.directory()?, OsStr::from_bytes(entry.to_bytes()));
        if is_dir(dir, name) {
            let is_alone = merged[depth] == Some(false) || is_opaque(dir, name)?;
            merged.push(is_alone.then_some(false));
            path.push(name);
            walk.enter(&entry)?;
        } else if merged[depth] != Some(true) && format.is_whiteout(dir, name) {
            if merged[depth].is_none() {
                merged[depth] = Some(lower.find(&path)?.is_some_and(|(_, found)| found.is_dir()));
            }
            if merged[depth] == Some(false) {
                remove_keeping_time(dir, name)?;
            }
        }
    }
    Ok(())
}

fn remove_keeping_time(dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
    let stat = fstat(dir)?;
    let time = TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec);
    unlinkat(dir, name, UnlinkatFlags::NoRemoveDir)?;
    futimens(dir, &time, &time)
}
