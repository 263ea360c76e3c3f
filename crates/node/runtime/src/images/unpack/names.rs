//! Operations on the entries of a layer directory, including whiteouts, which mark a file as deleted.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use nix::fcntl::{AtFlags, OFlag, openat};
use nix::libc;
use nix::sys::stat::Mode;
use nix::unistd::{UnlinkatFlags, unlinkat};

use crate::layer_format::LayerFormat;
use isopod_shim::error::{Context, Error};

/// What follows `.wh.` in the mark of an opaque directory.
pub(super) const OPAQUE_MARK: &[u8] = b".wh..opq";

/// `.wh.NAME` hides NAME in the lower layers, and `.wh..wh..opq` the directory's whole content in them.
pub(super) fn whiteout(dir: BorrowedFd<'_>, hidden: &[u8], format: LayerFormat) -> Result<(), Error> {
    if hidden == OPAQUE_MARK {
        return format.make_opaque(dir).what(|| "mark directory as opaque".to_owned());
    }
    if hidden.starts_with(b".wh.") || hidden.is_empty() || hidden == b"." || hidden == b".." {
        // Bookkeeping of aufs.
        return Ok(());
    }
    match format.make_whiteout(dir, OsStr::from_bytes(hidden)) {
        Ok(()) => Ok(()),
        // The layer has the directory itself, which replaces the lower ones.
        Err(nix::Error::EEXIST) if is_dir(dir, OsStr::from_bytes(hidden)) => {
            make_opaque(dir, OsStr::from_bytes(hidden), format)
        }
        Err(nix::Error::EEXIST) => Ok(()),
        Err(e) => Err(e).what(|| "create whiteout".to_owned()),
    }
}

/// Makes a directory opaque, hiding those of the same name in lower layers.
pub(super) fn make_opaque(dir: BorrowedFd<'_>, name: &OsStr, format: LayerFormat) -> Result<(), Error> {
    let what = || "mark directory as opaque".to_owned();
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let fd = openat(dir, name, flags, Mode::empty()).what(what)?;
    format.make_opaque(fd.as_fd()).what(what)
}

pub(super) fn is_dir(dir: BorrowedFd<'_>, name: &OsStr) -> bool {
    nix::sys::stat::fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW)
        .is_ok_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFDIR)
}

/// Removes an entry. Returns whether it existed.
pub(super) fn clear(dir: BorrowedFd<'_>, name: &OsStr) -> Result<bool, Error> {
    match unlinkat(dir, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) => Ok(true),
        Err(nix::Error::ENOENT) => Ok(false),
        Err(nix::Error::EISDIR) => {
            isopod_dir_tree::remove_at(dir, Path::new(name)).what(|| "remove directory".to_owned())?;
            Ok(true)
        }
        Err(e) => Err(e).what(|| "remove".to_owned()),
    }
}
