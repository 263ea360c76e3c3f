//! File metadata of a tar entry: owner, mode, timestamp and extended attributes.

use std::ffi::OsStr;
use std::os::fd::{BorrowedFd, OwnedFd};

use nix::fcntl::AtFlags;
use nix::libc;
use nix::sys::stat::{Mode, UtimensatFlags, fchmod, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchownat};

use super::header::Header;
use crate::attributes;
use crate::error::{Context, Error};

/// Owner, mode and time of an entry, checked.
pub(super) struct Meta {
    uid: Uid,
    gid: Gid,
    pub(super) mode: Mode,
    pub(super) mtime: TimeSpec,
}

impl Meta {
    pub(super) fn of(entry: &Header) -> Result<Self, Error> {
        let id = |value: i64, what: &str| -> Result<u32, Error> {
            match u32::try_from(value) {
                Ok(id) if id != u32::MAX => Ok(id),
                _ => Err(Error::Invalid(format!("{what} {value} is not between 0 and 4294967294"))),
            }
        };
        Ok(Self {
            uid: Uid::from_raw(id(entry.uid, "uid")?),
            gid: Gid::from_raw(id(entry.gid, "gid")?),
            mode: Mode::from_bits_truncate(u32::try_from(entry.mode & 0o7777).unwrap_or(0)),
            // As containerd does with times before 1970.
            mtime: entry.mtime.max(TimeSpec::new(0, 0)),
        })
    }
}

/// Owner first, since a change of owner clears the set-id bits.
pub(super) fn own(fd: &OwnedFd, meta: &Meta) -> Result<(), Error> {
    nix::unistd::fchown(fd, Some(meta.uid), Some(meta.gid)).what(|| "set owner".to_owned())?;
    fchmod(fd, meta.mode).what(|| "set mode".to_owned())
}

pub(super) fn set_owner_and_time(dir: BorrowedFd<'_>, name: &OsStr, meta: &Meta) -> Result<(), Error> {
    fchownat(dir, name, Some(meta.uid), Some(meta.gid), AtFlags::AT_SYMLINK_NOFOLLOW)
        .what(|| "set owner".to_owned())?;
    utimensat(dir, name, &meta.mtime, &meta.mtime, UtimensatFlags::NoFollowSymlink)
        .what(|| "set times".to_owned())
}

/// Sets the xattrs that a layer may carry: user attributes and file capabilities.
pub(super) fn set_attributes(fd: &OwnedFd, entry: &Header) -> Result<(), Error> {
    for (key, value) in &entry.pax {
        let Some(name) = key.strip_prefix(b"SCHILY.xattr.") else { continue };
        if !attributes::is_of_file(name) {
            continue;
        }
        match attributes::set(fd, name, value) {
            // The store's filesystem lacks user xattrs (tmpfs on old kernels); the files still work.
            Err(e) if e.raw_os_error() == Some(libc::ENOTSUP) && name.starts_with(b"user.") => {}
            other => other.what(|| format!("set attribute {}", String::from_utf8_lossy(name)))?,
        }
    }
    Ok(())
}
