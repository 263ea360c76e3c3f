//! Resolves a path as the kernel does, and checks each component. A component is examined only after its directory has
//! passed, so no untrusted user can change it in between.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::geteuid;
use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};

use crate::trusted::{Untrusted, accounts};

/// The kernel's limit on the symbolic links in a path.
const LINKS_MAX: u32 = 40;
const STICKY: u32 = 0o1000;

/// Who chose a component.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The administrator.
    Named,
    /// Whoever could write its directory, now or earlier.
    Found,
}

/// The state after some components.
pub(crate) struct Walk {
    /// Without symbolic links.
    at: PathBuf,
    /// The users whom the path has made trusted.
    owners: Vec<u32>,
    links: u32,
    /// A link in `/proc` leads to an open file, which may have no path.
    has_left: bool,
}

impl Walk {
    /// Checks `path`, of which the administrator chose the part `named`.
    pub(crate) fn to(named: &Path, path: &Path) -> io::Result<Self> {
        let (named, found) = match path.strip_prefix(named) {
            Ok(found) => (named, found),
            Err(_) => (path, Path::new("")),
        };
        let mut walk = Self { at: "/".into(), owners: Vec::new(), links: 0, has_left: false };
        if named.is_relative() {
            walk.follow(&std::env::current_dir()?, Origin::Named)?;
        }
        walk.follow(named, Origin::Named)?;
        walk.follow(found, Origin::Found)?;
        Ok(walk)
    }

    /// Checks the file that was opened at the end of the path.
    pub(crate) fn confirm(&self, opened: &Metadata) -> io::Result<()> {
        if self.has_left { Ok(()) } else { self.check_component(&self.at, opened) }
    }

    fn follow(&mut self, path: &Path, origin: Origin) -> io::Result<()> {
        for component in path.components() {
            match component {
                _ if self.has_left => break,
                // Whoever owns the root directory owns the machine or container, and some images leave it writable.
                Component::RootDir => self.at = "/".into(),
                Component::ParentDir => _ = self.at.pop(),
                Component::Normal(name) => self.enter(self.at.join(name), origin)?,
                Component::CurDir | Component::Prefix(_) => {}
            }
        }
        Ok(())
    }

    fn enter(&mut self, path: PathBuf, origin: Origin) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        if !self.trusts(metadata.uid())
            && (origin == Origin::Named || is_mount_point(&path))
            && !self.is_shared(&self.at.metadata()?)
        {
            self.owners.push(metadata.uid());
        }
        self.check_component(&path, &metadata)?;
        if !metadata.is_symlink() {
            self.at = path;
            return Ok(());
        }
        self.has_left = path.starts_with("/proc");
        self.links += 1;
        match self.links {
            _ if self.has_left => Ok(()),
            ..=LINKS_MAX => self.follow(&path.read_link()?, Origin::Named),
            _ => Err(Errno::ELOOP.into()),
        }
    }

    fn check_component(&self, path: &Path, metadata: &Metadata) -> io::Result<()> {
        let (owner, mode) = (metadata.uid(), metadata.mode() & 0o7777);
        let is_sticky = metadata.is_dir() && mode & STICKY != 0;
        let has_mode = !metadata.is_symlink() && !metadata.file_type().is_char_device();
        let fault = if !self.trusts(owner) {
            Untrusted::Owner { path: path.to_owned(), owner, own: geteuid().as_raw() }
        } else if has_mode && !is_sticky && self.is_shared(metadata) {
            Untrusted::Mode { path: path.to_owned(), mode }
        } else {
            return Ok(());
        };
        // A link is on the mount of its directory, not on that of its target.
        let place = if metadata.is_symlink() { self.at.as_path() } else { path };
        let is_read_only = statvfs(place).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_RDONLY));
        if is_read_only { Ok(()) } else { Err(io::Error::other(fault)) }
    }

    fn trusts(&self, uid: u32) -> bool {
        self.owners.contains(&uid) || accounts::is_trusted(uid)
    }

    /// Whether the mode lets untrusted users write.
    fn is_shared(&self, metadata: &Metadata) -> bool {
        let is_private =
            || accounts::is_private_group(metadata.gid(), metadata.uid(), |uid| self.trusts(uid));
        metadata.mode() & 0o002 != 0 || metadata.mode() & 0o020 != 0 && !is_private()
    }
}

/// Always false before Linux 5.8.
fn is_mount_point(path: &Path) -> bool {
    statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty())
        .is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}
