//! Directory size limits with project quotas, which ext4 and XFS support when mounted with `prjquota`.
//!
//! Everything created in the directory counts, and `df` there shows the limit as the disk size. The project ID is
//! derived from the directory's inode, so no IDs need to be tracked.
#![allow(unsafe_code, reason = "projects of files and quotas have no safe wrapper")]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};

use nix::libc::{self, c_uint, dqblk};
use rustix::fs::{Dir, Mode, fstat, openat};

use crate::{DIRECTORY, is_dots};

/// `struct fsxattr` of linux/fs.h.
#[repr(C)]
#[derive(Default)]
struct Attributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    copied_extent_size: u32,
    padding: [u8; 8],
}

nix::ioctl_read!(get_attributes, b'X', 31, Attributes);
nix::ioctl_write_ptr!(set_attributes, b'X', 32, Attributes);

/// `FS_XFLAG_PROJINHERIT`: new entries inherit the directory's project ID.
const INHERITED: u32 = 0x200;
/// `QCMD(Q_GETQUOTA, PRJQUOTA)` and `QCMD(Q_SETQUOTA, PRJQUOTA)` of linux/quota.h.
const GET_QUOTA: c_uint = 0x8000_0702;
const SET_QUOTA: c_uint = 0x8000_0802;
/// `QIF_BLIMITS`: the block limits of a quota are valid.
const BLOCK_LIMITS: u32 = 1;
/// Unit of those limits.
const BLOCK_BYTES: u64 = 1024;
/// How many IDs are tried for a new project. On most file systems the first is free.
const TRIES: u32 = 16;

/// Sets a quota on an empty directory, or changes a directory's own quota. Returns false, without a limit, if the
/// file system has no project quotas, the parent already belongs to a project, or the directory has contents that
/// would not count.
///
/// # Errors
/// The file system has quotas but does not let this process set them.
pub fn limit(directory: impl AsFd, bytes: u64) -> io::Result<bool> {
    let directory = directory.as_fd();
    let above = openat(directory, "..", DIRECTORY, Mode::empty())?;
    // Check for quota support first: other file systems may not support the attributes either.
    if quota(directory, 0)?.is_none() || attributes(above.as_fd())?.project != 0 {
        return Ok(false);
    }
    let mut own = attributes(directory)?;
    if own.project == 0 {
        if !is_empty(directory)? {
            return Ok(false);
        }
        let Some(free) = free_project(directory)? else { return Ok(false) };
        own.project = free;
        own.flags |= INHERITED;
        // SAFETY: the descriptor is open, and the kernel reads a whole structure.
        unsafe { set_attributes(directory.as_raw_fd(), &raw const own) }?;
    }
    // SAFETY: it consists of numbers.
    let mut limits: dqblk = unsafe { std::mem::zeroed() };
    limits.dqb_bhardlimit = bytes.div_ceil(BLOCK_BYTES);
    limits.dqb_valid = BLOCK_LIMITS;
    call(directory, SET_QUOTA, own.project, &mut limits)?;
    Ok(true)
}

fn attributes(directory: BorrowedFd<'_>) -> io::Result<Attributes> {
    let mut found = Attributes::default();
    // SAFETY: the descriptor is open, and the kernel writes a whole structure.
    unsafe { get_attributes(directory.as_raw_fd(), &raw mut found) }?;
    Ok(found)
}

fn is_empty(directory: BorrowedFd<'_>) -> io::Result<bool> {
    let mut list = Dir::read_from(directory)?;
    let first = list.find(|entry| entry.as_ref().map_or(true, |entry| !is_dots(entry.file_name())));
    Ok(first.transpose()?.is_none())
}

/// Finds an unused project ID.
fn free_project(directory: BorrowedFd<'_>) -> io::Result<Option<u32>> {
    let inode = fstat(directory)?.st_ino;
    // Inodes of ext4 have 32 bits; those of XFS may have more.
    let first = u32::try_from(inode & u64::from(u32::MAX)).unwrap_or_default();
    for project in (0..TRIES).map(|n| first.wrapping_add(n)).filter(|project| *project != 0) {
        if quota(directory, project)?.is_none_or(|quota| quota.dqb_curinodes == 0) {
            return Ok(Some(project));
        }
    }
    Ok(None)
}

/// A project's usage and limits on a directory's file system; `None` if that has no project quotas.
fn quota(directory: BorrowedFd<'_>, project: u32) -> io::Result<Option<dqblk>> {
    // SAFETY: it consists of numbers.
    let mut found: dqblk = unsafe { std::mem::zeroed() };
    match call(directory, GET_QUOTA, project, &mut found) {
        Ok(()) => Ok(Some(found)),
        Err(error) => match error.raw_os_error() {
            // XFS has no record for an unused project.
            Some(libc::ENOENT) => Ok(Some(found)),
            Some(libc::ESRCH | libc::ENOSYS | libc::EOPNOTSUPP | libc::ENOTBLK | libc::EINVAL) => Ok(None),
            _ => Err(error),
        },
    }
}

fn call(directory: BorrowedFd<'_>, command: c_uint, project: u32, quota: &mut dqblk) -> io::Result<()> {
    // SAFETY: the descriptor is open, and the structure is what both commands expect.
    let result = unsafe {
        libc::syscall(libc::SYS_quotactl_fd, directory.as_raw_fd(), command, project, &raw mut *quota)
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The VM test covers file systems with quotas.
    #[test]
    fn limit_is_not_applied_without_file_system_quotas() {
        let tmp = tempfile::tempdir_in("/dev/shm").unwrap();
        assert!(!limit(std::fs::File::open(tmp.path()).unwrap(), 1 << 20).unwrap());
    }
}
