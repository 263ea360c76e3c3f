//! Walks, measures, limits, [copies](copy), [transfers](transfer) and removes directory trees that containers wrote, and opens
//! the files in them.
//!
//! A container can nest directories beyond the limits on path length, open files and stack size. So traversal uses file
//! descriptors, keeps few open at once, and does not recurse. It follows no symlinks and crosses no mount points.
//!
//! [`Walk`] is that traversal, in the kernel's order. Three jobs need another: removal changes the tree that it walks, a copy
//! merges overlays in the order of names, and a transfer lists whole directories to compare them. The last two refuse a
//! tree beyond [`copy::DEPTH_MAX`]. [`for_each_file`] is for trees that can be trusted.

pub mod copy;
mod files;
mod held;
mod lookup;
mod quota;
mod regular;
mod remove;
pub mod transfer;
mod walk;

use std::ffi::CStr;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::{Errno, Result};

pub use files::for_each_file;
pub use held::{Usage, held, held_if, is_directory};
pub use lookup::open_confined;
pub use quota::limit;
pub use regular::{open_regular, reopen_regular};
pub use remove::{remove, remove_at};
pub use walk::Walk;

/// The most directories that are open at once. Deeper trees are rare, and cost a little more per level.
const LEVELS: usize = 32;

const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Opens a subdirectory. A mount point is reported as busy.
fn enter(above: BorrowedFd<'_>, name: &CStr) -> Result<OwnedFd> {
    let opened =
        openat2(above, name, DIRECTORY.union(OFlags::NOFOLLOW), Mode::empty(), ResolveFlags::NO_XDEV);
    opened.map_err(|error| if error == Errno::XDEV { Errno::BUSY } else { error })
}

/// Whether an entry is `.` or `..`.
fn is_dots(name: &CStr) -> bool {
    matches!(name.to_bytes(), b"." | b"..")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, mkdirat, openat};
    use std::path::Path;

    /// Creates nested directories with a file before and after each, and returns their count.
    pub(crate) fn nest(root: &Path, name: &str, levels: i64) -> i64 {
        let mut dir = openat(CWD, root, DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..levels {
            for file in ["a", "z"] {
                openat(&dir, file, OFlags::CREATE | OFlags::WRONLY, Mode::RWXU).unwrap();
            }
            mkdirat(&dir, name, Mode::RWXU).unwrap();
            dir = openat(&dir, name, DIRECTORY, Mode::empty()).unwrap();
        }
        levels * 3
    }
}
