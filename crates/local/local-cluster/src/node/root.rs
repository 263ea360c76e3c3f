//! Creates files and mounts in a node's root directory from outside.
//!
//! The directory may come from an imported snapshot, and pods write to it through hostPath volumes. So the kernel
//! resolves every path inside it, and mounts are made on file descriptors.

use crate::Result;
use crate::error::Context;
use crate::layout::fd_path;
use isopod_mount_table::Mount;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat, openat2};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, mkdirat};
use nix::sys::statvfs::{FsFlags, fstatvfs};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

pub(super) const NONE: Option<&str> = None;
/// The kernel asks for another attempt if any mount or rename on the host overlaps the lookup of a `..`.
const LOOKUP_ATTEMPTS: usize = 100;

/// A root directory. Its methods take absolute paths as the node sees them.
pub(super) struct Root {
    directory: OwnedFd,
    resolve: ResolveFlag,
}

impl Root {
    /// A root in which symlinks are errors.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let directory = open(path, flags, Mode::empty()).failed_on("open", path)?;
        Ok(Self { directory, resolve: ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS })
    }

    /// The same root, in which symlinks lead where they do for the node.
    pub(super) fn following_symlinks(self) -> Self {
        Self { resolve: ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS, ..self }
    }

    pub(super) fn exists(&self, path: impl AsRef<Path>) -> bool {
        self.find(path.as_ref()).err() != Some(Errno::ENOENT)
    }

    /// Creates a directory with this mode if it is missing, and its parents.
    pub(super) fn create_dir(&self, path: impl AsRef<Path>, mode: u32) -> Result<OwnedFd> {
        let path = path.as_ref();
        if !self.exists(path) {
            let (parent, name) = self.parent(path)?;
            mkdirat(parent, name, Mode::from_bits_truncate(mode)).failed_on("create the node's", path)?;
        }
        self.find(path).failed_on("open the node's", path)
    }

    /// Replaces whatever is at a path with a file. The old one may be a hard link into a snapshot.
    pub(super) fn write(&self, path: impl AsRef<Path>, content: &str) -> Result<()> {
        let path = path.as_ref();
        let (parent, name) = self.remove(path)?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let file = openat(parent, name, flags, Mode::from_bits_truncate(0o644)).map_err(io::Error::from);
        file.and_then(|file| File::from(file).write_all(content.as_bytes()))
            .failed_on("write the node's", path)
    }

    /// Replaces whatever is at a path with a symlink.
    pub(super) fn symlink(&self, path: impl AsRef<Path>, to: &Path) -> Result<()> {
        let (parent, name) = self.remove(path.as_ref())?;
        nix::unistd::symlinkat(to, parent, name).failed_on("create the node's", path.as_ref())
    }

    /// Removes whatever is at a path, and returns its directory and name.
    pub(super) fn remove<'a>(&self, path: &'a Path) -> Result<(OwnedFd, &'a Path)> {
        let (parent, name) = self.parent(path)?;
        isopod_dir_tree::remove_at(&parent, name).failed_on("remove the node's", path)?;
        Ok((parent, name))
    }

    /// Mounts a new filesystem.
    pub(super) fn mount(
        &self,
        kind: &str,
        target: &str,
        flags: MsFlags,
        options: Option<&str>,
    ) -> Result<()> {
        let point = self.create_dir(target, 0o755)?;
        let flags = flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some(kind), &fd_path(&point), Some(kind), flags, options)
            .failed_on("mount the node's", target.as_ref())
    }

    /// Mounts a file or directory of the host, with the mounts below it.
    pub(super) fn bind(&self, source: &Path, target: impl AsRef<Path>) -> Result<()> {
        let target = target.as_ref();
        if source.metadata().failed_on("mount", source)?.is_dir() {
            self.create_dir(target, 0o755)?;
        } else if !self.exists(target) {
            self.write(target, "")?;
        }
        let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
        let bound =
            self.find(target).and_then(|point| mount(Some(source), &fd_path(&point), NONE, flags, NONE));
        bound.failed_to(&format!("mount {} on the node's {}", source.display(), target.display()))
    }

    /// Like [`bind`](Self::bind), but read-only. `table` has the host's mounts.
    pub(super) fn bind_read_only(
        &self,
        source: &Path,
        target: impl AsRef<Path>,
        table: &[Mount],
    ) -> Result<()> {
        let (source, target) = (source.canonicalize().failed_on("mount", source)?, target.as_ref());
        self.bind(&source, target)?;
        self.make_read_only(target).failed_on("write-protect the node's", target)?;
        let below = table.iter().filter_map(|mount| mount.point.strip_prefix(&source).ok());
        let below: Vec<PathBuf> =
            below.filter(|path| *path != Path::new("")).map(|path| target.join(path)).collect();
        below.iter().try_for_each(|path| match self.make_read_only(path) {
            // The mount is covered by another, or out of this user's reach.
            Err(Errno::ENOENT | Errno::EINVAL | Errno::EACCES) => Ok(()),
            other => other.failed_on("write-protect the node's", path),
        })
    }

    /// Makes this the root of the mount namespace, and unmounts the host's.
    pub(super) fn pivot(self) -> Result<()> {
        nix::unistd::fchdir(&self.directory)
            .and_then(|()| nix::unistd::pivot_root(".", "."))
            .and_then(|()| umount2(".", MntFlags::MNT_DETACH))
            .and_then(|()| nix::unistd::chdir("/"))
            .failed_to("change to the node's root directory")
    }

    fn make_read_only(&self, path: &Path) -> nix::Result<()> {
        let point = self.find(path)?;
        // A user namespace cannot clear these.
        let locked =
            fstatvfs(&point)?.flags() & (FsFlags::ST_NOSUID | FsFlags::ST_NODEV | FsFlags::ST_NOEXEC);
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(NONE, &fd_path(&point), NONE, flags | MsFlags::from_bits_truncate(locked.bits()), NONE)
    }

    fn parent<'a>(&self, path: &'a Path) -> Result<(OwnedFd, &'a Path)> {
        let (parent, name) =
            path.parent().zip(path.file_name()).ok_or(Errno::EINVAL).failed_on("create", path)?;
        Ok((self.create_dir(parent, 0o755)?, Path::new(name)))
    }

    fn find(&self, path: &Path) -> nix::Result<OwnedFd> {
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(self.resolve);
        let mut attempts = (0..LOOKUP_ATTEMPTS).map(|_| openat2(&self.directory, path, how));
        attempts.find(|found| !matches!(found, Err(Errno::EAGAIN))).unwrap_or(Err(Errno::EAGAIN))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::symlink;

    #[test]
    fn writes_do_not_escape_the_node_root_through_links() {
        let directory = tempfile::tempdir().unwrap();
        let (inside, outside) = (directory.path().join("root"), directory.path().join("outside"));
        [&inside, &outside].iter().for_each(|path| fs::create_dir(path).unwrap());
        fs::write(outside.join("file"), "kept").unwrap();
        symlink(&outside, inside.join("absolute")).unwrap();
        symlink("../outside", inside.join("relative")).unwrap();
        symlink(outside.join("file"), inside.join("soft")).unwrap();
        fs::hard_link(outside.join("file"), inside.join("hard")).unwrap();
        assert!(Root::open(&inside.join("absolute")).is_err());

        for root in [Root::open(&inside).unwrap(), Root::open(&inside).unwrap().following_symlinks()] {
            for path in ["/absolute/file", "/relative/file", "/relative/new/file"] {
                assert!(root.write(path, "new").is_err(), "{path}");
            }
            for name in ["soft", "hard", "a/b/c"] {
                root.write(format!("/{name}"), "new").unwrap();
                assert_eq!(fs::read_to_string(inside.join(name)).unwrap(), "new");
            }
        }
        assert_eq!(fs::read_to_string(outside.join("file")).unwrap(), "kept");
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
    }

    #[test]
    fn absolute_symlinks_resolve_inside_the_node_root() {
        let directory = tempfile::tempdir().unwrap();
        let root = Root::open(directory.path()).unwrap();
        root.create_dir("/node-run", 0o755).unwrap();
        root.symlink("/var/run", Path::new("/node-run")).unwrap();
        assert!(root.write("/var/run/a", "").is_err());
        root.following_symlinks().write("/var/run/a", "").unwrap();
        assert!(directory.path().join("node-run/a").exists());
    }
}
