//! File metadata of a tar entry: owner, mode, timestamp and extended attributes.

use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd};

use nix::fcntl::AtFlags;
use nix::sys::stat::{Mode, UtimensatFlags, fchmod, fstat, futimens, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchownat};

use super::header::Header;
use crate::attributes;
use crate::layer_format::LayerFormat;
use isopod_shim::error::{Context, Error};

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

/// Sets the owner and the mode, unless they were created so: a change costs a journal entry, and a look does not.
pub(super) fn own(fd: &impl AsFd, meta: &Meta) -> Result<(), Error> {
    let stat = fstat(fd).what(|| "read owner and mode".to_owned())?;
    // Owner first, since a change of owner clears the set-id bits. Only a directory has them already, and keeps them.
    if (stat.st_uid, stat.st_gid) != (meta.uid.as_raw(), meta.gid.as_raw()) {
        meta.check_owner(nix::unistd::fchown(fd, Some(meta.uid), Some(meta.gid)))?;
    }
    if Mode::from_bits_truncate(stat.st_mode & 0o7777) != meta.mode {
        fchmod(fd, meta.mode).what(|| "set mode".to_owned())?;
    }
    Ok(())
}

pub(super) fn set_times(fd: &impl AsFd, meta: &Meta) -> Result<(), Error> {
    futimens(fd, &meta.mtime, &meta.mtime).what(|| "set times".to_owned())
}

pub(super) fn set_owner_and_time(dir: BorrowedFd<'_>, name: &OsStr, meta: &Meta) -> Result<(), Error> {
    meta.check_owner(fchownat(dir, name, Some(meta.uid), Some(meta.gid), AtFlags::AT_SYMLINK_NOFOLLOW))?;
    utimensat(dir, name, &meta.mtime, &meta.mtime, UtimensatFlags::NoFollowSymlink)
        .what(|| "set times".to_owned())
}

/// The xattrs that a layer may carry: user attributes and file capabilities.
pub(super) fn allowed_attributes(
    entry: &Header,
    format: LayerFormat,
) -> impl Iterator<Item = (&[u8], &[u8])> {
    let all = entry
        .pax
        .iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(b"SCHILY.xattr.")?, value.as_slice())));
    all.filter(move |(name, _)| format.allows_attribute(name))
}

pub(super) fn set_attributes(fd: &impl AsFd, entry: &Header, format: LayerFormat) -> Result<(), Error> {
    allowed_attributes(entry, format).try_for_each(|(name, value)| {
        attributes::set_if_supported(&fd.as_fd(), name, value)
            .what(|| format!("set attribute {}", String::from_utf8_lossy(name)))
    })
}
