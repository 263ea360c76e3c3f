//! The container's root directory: paths are resolved inside it by the kernel, and mounts are attached by descriptor.
//!
//! Symlinks of the image or of a volume cannot lead out of it, also not while another container changes them.

use isopod_dir_tree::open_confined;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat, readlinkat};
use nix::libc;
use nix::mount::MsFlags;
use nix::sys::stat::{Mode, fstat, mkdirat};
use rustix::fs::{AtFlags, StatxAttributes, StatxFlags, statx};

use super::sources::Sources;
use crate::error::{Context, Error};
use crate::trees::{self, Depth};

/// Dangling symlinks followed for one path; the kernel's limit for all symlinks.
const LINKS_MAX: u32 = 40;

/// What a missing path is created as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    File,
}

/// The root directory.
pub(super) struct Root {
    dir: OwnedFd,
    /// `/proc/self/fd` of the host's procfs, which the container cannot cover.
    descriptors: OwnedFd,
    /// Whether a volume that propagates to the host is mounted.
    pub(super) has_shared_volume: bool,
}

impl AsFd for Root {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.dir.as_fd()
    }
}

impl Root {
    /// Mounts a directory of the node in the container's namespace, as `pivot_root` needs it.
    pub(super) fn bind(path: &Path, sources: &Sources<'_>) -> Result<Self, Error> {
        let what = || format!("bind the root filesystem {}", path.display());
        let open = || -> nix::Result<_> {
            Ok((open_path(Path::new("/proc/self/fd"))?, trees::clone_tree(&open_path(path)?)?))
        };
        let (descriptors, dir) = sources.namespace.on_node(open).what(what)?.what(what)?;
        let propagation = if sources.is_root_shared { MsFlags::MS_PRIVATE } else { MsFlags::MS_SLAVE };
        trees::set_propagation(&dir, propagation | MsFlags::MS_REC).what(what)?;
        trees::attach_at(&dir, &open_path(sources.namespace.mount_point(path)).what(what)?).what(what)?;
        Ok(Self { dir, descriptors, has_shared_volume: false })
    }

    /// Opens a path with `O_PATH`.
    pub(super) fn open(&self, path: &Path) -> nix::Result<OwnedFd> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        let path = Path::new("/").join(path);
        open_confined(&self.dir, &path, how)
    }

    /// Opens a path, if it exists.
    pub(super) fn find(&self, path: &Path) -> nix::Result<Option<OwnedFd>> {
        match self.open(path) {
            Err(nix::Error::ENOENT | nix::Error::ENOTDIR) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Opens a path, and creates it with its parents if it is missing. Of a dangling symlink, such as
    /// `/etc/resolv.conf` in many images, the target is created.
    pub(super) fn create(&self, path: &Path, kind: Kind) -> nix::Result<OwnedFd> {
        self.create_following(path, kind, &mut 0)
    }

    fn create_following(&self, path: &Path, kind: Kind, links: &mut u32) -> nix::Result<OwnedFd> {
        let above = match (self.open(path), path.parent()) {
            (Err(nix::Error::ENOENT), Some(above)) => above,
            (other, _) => return other,
        };
        let parent = self.create_following(above, Kind::Directory, links)?;
        let Some(name) = path.file_name() else { return self.open(path) };
        if let Ok(target) = readlinkat(&parent, name) {
            *links += 1;
            if *links > LINKS_MAX {
                return Err(nix::Error::ELOOP);
            }
            return self.create_following(&above.join(target), kind, links);
        }
        let created = match kind {
            Kind::Directory => mkdirat(&parent, name, Mode::from_bits_truncate(0o755)),
            Kind::File => {
                let flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
                openat(&parent, name, flags, Mode::from_bits_truncate(0o644)).map(drop)
            }
        };
        match created {
            // Another container with the same volume may have created it first.
            Ok(()) | Err(nix::Error::EEXIST) => self.open(path),
            Err(e) => Err(e),
        }
    }

    /// The path in the container of something opened, without symlinks.
    pub(super) fn path_of(&self, opened: &OwnedFd) -> nix::Result<PathBuf> {
        let read = |fd: &OwnedFd| readlinkat(&self.descriptors, fd.as_raw_fd().to_string().as_str());
        let (root, path) = (read(&self.dir)?, PathBuf::from(read(opened)?));
        Ok(Path::new("/").join(path.strip_prefix(root).map_err(|_| nix::Error::EXDEV)?))
    }

    /// Mounts one file on another.
    pub(super) fn bind_at(&self, source: &OwnedFd, target: &OwnedFd) -> nix::Result<()> {
        self.attach(&clone_file(source)?, target)
    }

    /// Attaches a detached mount, in this mount namespace only.
    pub(super) fn attach(&self, tree: &OwnedFd, target: &OwnedFd) -> nix::Result<()> {
        let Some((parent, peer)) = self.shared_parent(target)? else {
            return trees::attach_at(tree, target);
        };
        // The parent mount leaves its peer group for a moment.
        trees::set_propagation(&parent, MsFlags::MS_PRIVATE)?;
        let attached = trees::attach_at(tree, target);
        trees::copy_propagation(&peer, &parent).and(attached)
    }

    /// The mount that holds `target`, and a clone that remembers its peer group. Nothing if that mount is private, or
    /// if the kernel could not put it back into the group.
    fn shared_parent(&self, target: &OwnedFd) -> nix::Result<Option<(OwnedFd, OwnedFd)>> {
        if !self.has_shared_volume {
            return Ok(None);
        }
        let parent = self.mount_of(target)?;
        let rehearse = || {
            let (peer, trial) = (trees::clone(&parent, Depth::Top)?, trees::clone(&parent, Depth::Top)?);
            trees::set_propagation(&trial, MsFlags::MS_PRIVATE)?;
            trees::copy_propagation(&peer, &trial).map(|()| peer)
        };
        match rehearse() {
            Ok(peer) => Ok(Some((parent, peer))),
            Err(nix::Error::EINVAL) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// The root of the mount that holds something opened.
    fn mount_of(&self, opened: &OwnedFd) -> nix::Result<OwnedFd> {
        let (wanted, _) = mount_id(opened)?;
        for path in self.path_of(opened)?.ancestors() {
            let found = self.open(path)?;
            if mount_id(&found)? == (wanted, true) {
                return Ok(found);
            }
        }
        Err(nix::Error::ESTALE)
    }
}

/// The id of a file's mount, and whether the file is the root of that mount.
fn mount_id(opened: &OwnedFd) -> nix::Result<(u64, bool)> {
    let found = statx(opened, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)
        .map_err(|e| nix::Error::from_raw(e.raw_os_error()))?;
    Ok((found.stx_mnt_id, found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)))
}

/// A detached mount of one file, which propagates nothing to its source.
pub(super) fn clone_file(source: &OwnedFd) -> nix::Result<OwnedFd> {
    let tree = trees::clone(source, Depth::Top)?;
    trees::set_propagation(&tree, MsFlags::MS_SLAVE)?;
    Ok(tree)
}

/// Opens a path of the host with `O_PATH`.
pub(super) fn open_path(path: &Path) -> nix::Result<OwnedFd> {
    open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
}

pub(crate) fn is_dir(opened: &OwnedFd) -> nix::Result<bool> {
    Ok(fstat(opened)?.st_mode & libc::S_IFMT == libc::S_IFDIR)
}
