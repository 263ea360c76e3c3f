//! File metadata of a tar entry: owner, mode, timestamp and extended attributes.

use std::ffi::OsStr;
use std::os::fd::{BorrowedFd, OwnedFd};

use nix::fcntl::AtFlags;
use nix::sys::stat::{Mode, UtimensatFlags, fchmod, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchownat};

use super::header::Header;
use crate::attributes;
use crate::error::{Context, Error};
use crate::layer_format::LayerFormat;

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

    /// Explains the result of `chown`, which fails with EINVAL for an ID that the user namespace does not map.
    fn check_owner(&self, outcome: nix::Result<()>) -> Result<(), Error> {
        match outcome {
            Err(nix::Error::EINVAL) => Err(Error::Invalid(format!(
                "owner {}:{} is outside the ID mapping of the node's user namespace; add subordinate IDs in \
                 /etc/subuid and /etc/subgid on the host",
                self.uid, self.gid
            ))),
            other => other.what(|| "set owner".to_owned()),
        }
    }
}

/// Owner first, since a change of owner clears the set-id bits.
pub(super) fn own(fd: &OwnedFd, meta: &Meta) -> Result<(), Error> {
    meta.check_owner(nix::unistd::fchown(fd, Some(meta.uid), Some(meta.gid)))?;
    fchmod(fd, meta.mode).what(|| "set mode".to_owned())
}

pub(super) fn set_owner_and_time(dir: BorrowedFd<'_>, name: &OsStr, meta: &Meta) -> Result<(), Error> {
    meta.check_owner(fchownat(dir, name, Some(meta.uid), Some(meta.gid), AtFlags::AT_SYMLINK_NOFOLLOW))?;
    utimensat(dir, name, &meta.mtime, &meta.mtime, UtimensatFlags::NoFollowSymlink)
        .what(|| "set times".to_owned())
}

/// Sets the xattrs that a layer may carry: user attributes and file capabilities.
pub(super) fn set_attributes(fd: &OwnedFd, entry: &Header, format: LayerFormat) -> Result<(), Error> {
    for (key, value) in &entry.pax {
        let Some(name) = key.strip_prefix(b"SCHILY.xattr.") else { continue };
        if format.allows_attribute(name) {
            attributes::set_if_supported(fd, name, value)
                .what(|| format!("set attribute {}", String::from_utf8_lossy(name)))?;
        }
    }
    Ok(())
}
