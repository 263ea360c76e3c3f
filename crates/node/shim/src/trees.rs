//! File-descriptor-based mounts: cloned from an open descriptor, modified while detached, then attached.
//!
//! A source is never looked up again by a path that was checked earlier (compare CVE-2021-25741).
#![allow(unsafe_code, reason = "mount_setattr has no safe wrapper")]

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::Path;

use nix::libc;
use nix::mount::MsFlags;
use rustix::fs::CWD;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags};

/// Whether an operation concerns one mount, or also all mounts below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Top,
    Recursive,
}

impl Depth {
    /// Flags for a call that is given a descriptor and an empty path.
    fn flags(self) -> libc::c_uint {
        match self {
            Self::Top => libc::AT_EMPTY_PATH.unsigned_abs(),
            Self::Recursive => (libc::AT_EMPTY_PATH | libc::AT_RECURSIVE).unsigned_abs(),
        }
    }
}

/// The runtime's other system calls fail with nix's errors.
fn errno(error: rustix::io::Errno) -> nix::Error {
    nix::Error::from_raw(error.raw_os_error())
}

/// A detached recursive clone of the mount tree at an open file or directory.
pub fn clone_tree(opened: &impl AsFd) -> nix::Result<OwnedFd> {
    clone(opened, Depth::Recursive)
}

/// A detached clone of the mount that was opened. A clone of a shared mount is its peer.
pub fn clone(opened: &impl AsFd, depth: Depth) -> nix::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    mount::open_tree(opened, c"", flags | OpenTreeFlags::from_bits_retain(depth.flags())).map_err(errno)
}

/// Idmaps a detached mount with a user namespace. Submounts are left alone, since their filesystems may not support it.
pub fn map_ids(tree: &impl AsFd, userns: BorrowedFd<'_>) -> nix::Result<()> {
    let userns = u64::try_from(userns.as_raw_fd()).map_err(|_| nix::Error::EBADF)?;
    change(
        tree,
        libc::mount_attr { attr_set: libc::MOUNT_ATTR_IDMAP, userns_fd: userns, ..UNCHANGED },
        Depth::Top,
    )
}

/// Adds `MOUNT_ATTR_*` flags to a mount.
pub fn set_attributes(tree: &impl AsFd, attributes: u64, depth: Depth) -> nix::Result<()> {
    // The atime flags are one value, which is replaced as a whole.
    let cleared = if attributes & libc::MOUNT_ATTR__ATIME == 0 { 0 } else { libc::MOUNT_ATTR__ATIME };
    change(tree, libc::mount_attr { attr_set: attributes, attr_clr: cleared, ..UNCHANGED }, depth)
}

/// Sets the propagation type of a mount, by the flags that `mount(2)` takes for that.
pub fn set_propagation(tree: &impl AsFd, flags: MsFlags) -> nix::Result<()> {
    let depth = if flags.contains(MsFlags::MS_REC) { Depth::Recursive } else { Depth::Top };
    change(tree, libc::mount_attr { propagation: (flags - MsFlags::MS_REC).bits(), ..UNCHANGED }, depth)
}

const UNCHANGED: libc::mount_attr =
    libc::mount_attr { attr_set: 0, attr_clr: 0, propagation: 0, userns_fd: 0 };

fn change(tree: &impl AsFd, attributes: libc::mount_attr, depth: Depth) -> nix::Result<()> {
    // SAFETY: the descriptor is open, the path is an empty C string, and the kernel reads as many bytes as the
    // structure has.
    let answer = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_fd().as_raw_fd(),
            c"".as_ptr(),
            depth.flags(),
            &raw const attributes,
            size_of::<libc::mount_attr>(),
        )
    };
    nix::Error::result(answer).map(drop)
}

/// Puts a detached mount at `target`.
pub fn attach(tree: &impl AsFd, target: &Path) -> nix::Result<()> {
    move_mount(tree, CWD, target, MoveMountFlags::empty())
}

/// Puts a detached mount on a file or directory that was opened.
pub fn attach_at(tree: &impl AsFd, target: &impl AsFd) -> nix::Result<()> {
    move_mount(tree, target.as_fd(), Path::new(""), MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH)
}

/// Gives a private mount the peer group and the master of another mount of the same filesystem. Fails with EINVAL if
/// that one is private too, and before Linux 5.15.
pub fn copy_propagation(from: &impl AsFd, to: &impl AsFd) -> nix::Result<()> {
    move_mount(
        from,
        to.as_fd(),
        Path::new(""),
        MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_SET_GROUP,
    )
}

fn move_mount(from: &impl AsFd, dir: BorrowedFd<'_>, path: &Path, flags: MoveMountFlags) -> nix::Result<()> {
    mount::move_mount(from, c"", dir, path, flags | MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH).map_err(errno)
}

/// Creates a detached filesystem. Options are `key` or `key=value`, attributes are `MOUNT_ATTR_*`.
pub fn new_filesystem(kind: &str, options: &[&str], attributes: u64) -> nix::Result<OwnedFd> {
    let attributes = MountAttrFlags::from_bits_retain(attributes.try_into().map_err(|_| nix::Error::EINVAL)?);
    let create = || {
        let context = mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
        for option in options {
            match option.split_once('=') {
                Some((key, value)) => mount::fsconfig_set_string(&context, key, value)?,
                None => mount::fsconfig_set_flag(&context, *option)?,
            }
        }
        mount::fsconfig_create(&context)?;
        mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
    };
    create().map_err(errno)
}
