//! File-descriptor-based mounts: cloned from an open descriptor, modified while detached, then attached.
//!
//! A source is never looked up again by a path that was checked earlier (compare CVE-2021-25741).
#![allow(unsafe_code, reason = "the calls of Linux's newer mount interface have no safe wrapper")]

use std::ffi::{CStr, CString};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::fcntl::AT_FDCWD;
use nix::libc;
use nix::mount::MsFlags;

/// As `linux/mount.h` has them.
const FSCONFIG_SET_FLAG: libc::c_uint = 0;
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;
const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;

/// Whether an operation concerns one mount, or also all mounts below it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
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

/// Takes ownership of the descriptor that a system call returned.
fn made(answer: libc::c_long) -> nix::Result<OwnedFd> {
    let number = nix::Error::result(answer)?;
    let number = i32::try_from(number).map_err(|_| nix::Error::EBADF)?;
    // SAFETY: the kernel has just made this descriptor for us; nobody else knows it.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

/// A detached recursive clone of the mount tree at an open file or directory.
pub(crate) fn clone_tree(opened: &impl AsFd) -> nix::Result<OwnedFd> {
    clone(opened, Depth::Recursive)
}

/// A detached clone of the mount that was opened. A clone of a shared mount is its peer.
pub(crate) fn clone(opened: &impl AsFd, depth: Depth) -> nix::Result<OwnedFd> {
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | depth.flags();
    let number = opened.as_fd().as_raw_fd();
    // SAFETY: the descriptor is open, and the path is an empty C string.
    made(unsafe { libc::syscall(libc::SYS_open_tree, number, c"".as_ptr(), flags) })
}

/// Idmaps a detached mount with a user namespace. Submounts are left alone, since their filesystems may not support it.
pub(crate) fn map_ids(tree: &impl AsFd, userns: BorrowedFd<'_>) -> nix::Result<()> {
    let userns = u64::try_from(userns.as_raw_fd()).map_err(|_| nix::Error::EBADF)?;
    change(
        tree,
        libc::mount_attr { attr_set: libc::MOUNT_ATTR_IDMAP, userns_fd: userns, ..UNCHANGED },
        Depth::Top,
    )
}

/// Adds `MOUNT_ATTR_*` flags to a mount.
pub(crate) fn set_attributes(tree: &impl AsFd, attributes: u64, depth: Depth) -> nix::Result<()> {
    // The atime flags are one value, which is replaced as a whole.
    let cleared = if attributes & libc::MOUNT_ATTR__ATIME == 0 { 0 } else { libc::MOUNT_ATTR__ATIME };
    change(tree, libc::mount_attr { attr_set: attributes, attr_clr: cleared, ..UNCHANGED }, depth)
}

/// Sets the propagation type of a mount, by the flags that `mount(2)` takes for that.
pub(crate) fn set_propagation(tree: &impl AsFd, flags: MsFlags) -> nix::Result<()> {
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
pub(crate) fn attach(tree: &impl AsFd, target: &Path) -> nix::Result<()> {
    move_mount(tree, AT_FDCWD, &c_string(target.as_os_str().as_bytes())?, 0)
}

/// Puts a detached mount on a file or directory that was opened.
pub(crate) fn attach_at(tree: &impl AsFd, target: &impl AsFd) -> nix::Result<()> {
    move_mount(tree, target.as_fd(), c"", libc::MOVE_MOUNT_T_EMPTY_PATH)
}

/// Gives a private mount the peer group and the master of another mount of the same filesystem. Fails with EINVAL if
/// that one is private too, and before Linux 5.15.
pub(crate) fn copy_propagation(from: &impl AsFd, to: &impl AsFd) -> nix::Result<()> {
    move_mount(from, to.as_fd(), c"", libc::MOVE_MOUNT_T_EMPTY_PATH | libc::MOVE_MOUNT_SET_GROUP)
}

fn move_mount(from: &impl AsFd, dir: BorrowedFd<'_>, path: &CStr, flags: libc::c_uint) -> nix::Result<()> {
    let (from, flags) = (from.as_fd().as_raw_fd(), flags | libc::MOVE_MOUNT_F_EMPTY_PATH);
    // SAFETY: both descriptors are valid, and both paths are C strings.
    let answer = unsafe {
        libc::syscall(libc::SYS_move_mount, from, c"".as_ptr(), dir.as_raw_fd(), path.as_ptr(), flags)
    };
    nix::Error::result(answer).map(drop)
}

/// Creates a detached filesystem. Options are `key` or `key=value`, attributes are `MOUNT_ATTR_*`.
pub(crate) fn new_filesystem(kind: &str, options: &[&str], attributes: u64) -> nix::Result<OwnedFd> {
    let kind = c_string(kind)?;
    // SAFETY: the name is a C string.
    let context = made(unsafe { libc::syscall(libc::SYS_fsopen, kind.as_ptr(), FSOPEN_CLOEXEC) })?;
    let number = context.as_raw_fd();
    let configure = |command: libc::c_uint, key: Option<&str>, value: Option<&str>| {
        let (key, value) = (key.map(c_string).transpose()?, value.map(c_string).transpose()?);
        let [key, value] = [&key, &value].map(|text| text.as_deref().map_or(std::ptr::null(), CStr::as_ptr));
        // SAFETY: the descriptor is open, and key and value are null or C strings that outlive the call.
        nix::Error::result(unsafe { libc::syscall(libc::SYS_fsconfig, number, command, key, value, 0) })
    };
    for option in options {
        match option.split_once('=') {
            Some((key, value)) => configure(FSCONFIG_SET_STRING, Some(key), Some(value))?,
            None => configure(FSCONFIG_SET_FLAG, Some(option), None)?,
        };
    }
    configure(FSCONFIG_CMD_CREATE, None, None)?;
    // SAFETY: a system call on numbers.
    made(unsafe { libc::syscall(libc::SYS_fsmount, number, FSMOUNT_CLOEXEC, attributes) })
}

fn c_string(text: impl Into<Vec<u8>>) -> nix::Result<CString> {
    CString::new(text).map_err(|_| nix::Error::EINVAL)
}
