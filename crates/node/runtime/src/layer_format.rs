//! How an unpacked layer marks deleted files (whiteouts), and directories that replace those below (opaque).
//!
//! | format | whiteout | opaque directory |
//! |---|---|---|
//! | `Overlay` | character device 0/0 | `trusted.overlay.opaque` |
//! | `UserOverlay` | character device 0/0 | `user.overlay.opaque` |
//! | `Portable` | symlink to `.isopod.whiteout` | has a whiteout named `.isopod.opaque` |
//!
//! Portable whiteouts are not the `.wh.` files of a layer archive: the data directory may itself be in a container's
//! root filesystem, where those names are reserved. An image that imitates them only hides its own files.
//!
//! An image store has one format, recorded in its index, which changes only while the store has no layers.

use std::ffi::OsStr;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use nix::fcntl::{AT_FDCWD, AtFlags, readlinkat};
use nix::libc;
use nix::sys::stat::{Mode, SFlag, fstatat, mknodat};
use nix::unistd::symlinkat;
use serde::{Deserialize, Serialize};

use crate::attributes;

const WHITEOUT_TARGET: &str = ".isopod.whiteout";
const OPAQUE_NAME: &str = ".isopod.opaque";
const USER_OPAQUE: &str = "user.overlay.opaque";

/// The format of all layers in an image store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LayerFormat {
    /// For overlayfs. A store that records no format has this one.
    #[default]
    Overlay,
    /// For overlayfs with `userxattr`, since trusted xattrs are inaccessible in a user namespace.
    UserOverlay,
    /// Needs neither devices nor xattrs. Only the native snapshotter reads it.
    Portable,
}

impl LayerFormat {
    /// The xattr that makes a directory opaque.
    pub(crate) fn opaque_attribute(self) -> Option<&'static str> {
        match self {
            Self::Overlay => Some("trusted.overlay.opaque"),
            Self::UserOverlay => Some(USER_OPAQUE),
            Self::Portable => None,
        }
    }

    /// What to append to the mount options of overlayfs.
    pub(crate) fn mount_option(self) -> &'static str {
        if self == Self::UserOverlay { ",userxattr" } else { "" }
    }

    /// Whether an image may set this xattr. Those that overlayfs interprets could redirect lookups.
    pub(crate) fn allows_attribute(self, name: &[u8]) -> bool {
        attributes::is_of_file(name) && !(self == Self::UserOverlay && name.starts_with(b"user.overlay."))
    }

    /// Hides a name of the lower layers.
    pub(crate) fn make_whiteout(self, dir: BorrowedFd<'_>, name: &OsStr) -> nix::Result<()> {
        match self {
            Self::Portable => symlinkat(WHITEOUT_TARGET, dir, name),
            _ => mknodat(dir, name, SFlag::S_IFCHR, Mode::empty(), 0),
        }
    }

    pub(crate) fn is_whiteout(self, dir: BorrowedFd<'_>, name: &OsStr) -> bool {
        match self {
            Self::Portable => readlinkat(dir, name).is_ok_and(|target| target == WHITEOUT_TARGET),
            _ => fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW)
                .is_ok_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFCHR && stat.st_rdev == 0),
        }
    }

    /// Hides the directories of the same name in lower layers.
    pub(crate) fn make_opaque(self, dir: BorrowedFd<'_>) -> io::Result<()> {
        let marker = OsStr::new(OPAQUE_NAME);
        match self.opaque_attribute() {
            Some(name) => attributes::set(&dir, name, b"y"),
            None if self.is_whiteout(dir, marker) => Ok(()),
            None => Ok(self.make_whiteout(dir, marker)?),
        }
    }

    pub(crate) fn is_opaque(self, dir: &Path) -> io::Result<bool> {
        match self.opaque_attribute() {
            Some(name) => Ok(attributes::get(dir, name)?.is_some()),
            None => Ok(self.is_whiteout(AT_FDCWD, dir.join(OPAQUE_NAME).as_os_str())),
        }
    }

    /// Removes the opaque mark that a directory got with a copy of another's user xattrs.
    pub(crate) fn remove_copied_mark(self, dir: BorrowedFd<'_>) -> io::Result<()> {
        if self != Self::UserOverlay {
            return Ok(());
        }
        match rustix::fs::fremovexattr(dir, USER_OPAQUE) {
            Ok(()) | Err(rustix::io::Errno::NODATA) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }
}

#[cfg(test)]
pub(crate) const FORMATS: [LayerFormat; 3] =
    [LayerFormat::Overlay, LayerFormat::UserOverlay, LayerFormat::Portable];
