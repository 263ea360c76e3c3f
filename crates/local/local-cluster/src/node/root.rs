//! Creates files and mounts in a node's root directory from outside.
//!
//! The directory may come from an imported snapshot, and pods write to it through hostPath volumes. So the kernel
//! resolves every path inside it, and mounts are made on file descriptors.

use crate::error::Context;
use crate::layout::fd_path;
use crate::{HostMount, Result};
use isopod_dir_tree::open_confined;
use isopod_host::mounts::Mount;
use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, mkdirat};
use nix::sys::statvfs::{FsFlags, fstatvfs};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

pub(super) const NONE: Option<&str> = None;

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

    /// Whether a file exists and is not empty. A former mount point is empty.
    pub(super) fn has_content(&self, path: impl AsRef<Path>) -> bool {
        self.find(path.as_ref())
            .is_ok_and(|file| fd_path(&file).metadata().is_ok_and(|found| found.len() > 0))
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

    /// Mounts files and directories of the host, also at new paths in read-only directories, which stay read-only.
    pub(super) fn bind_all(&self, mounts: &[HostMount], table: &[Mount]) -> Result<()> {
        let mut mounts: Vec<_> = mounts.iter().collect();
        // A mount must not cover one below it.
        mounts.sort_by_key(|mount| &mount.target);
        let mut covers = Vec::new();
        for HostMount { source, target, is_read_only } in mounts {
            covers.extend(self.cover_read_only_parent(target)?);
            if *is_read_only {
                self.bind_read_only(source, target, table)?;
            } else {
                self.bind(source, target)?;
            }
        }
        covers.iter().try_for_each(write_protect).failed_to("write-protect the directory of a mount point")
    }

    /// If `target` would have to be created in a read-only directory, covers that with a tmpfs that has the same
    /// entries, and returns the tmpfs. An overlay would hide the mounts below, which a user namespace may not do.
    fn cover_read_only_parent(&self, target: &Path) -> Result<Option<OwnedFd>> {
        let Some(path) = target.ancestors().find(|path| self.exists(path)).filter(|path| *path != target)
        else {
            return Ok(None);
        };
        let covered = self.find(path).failed_on("open the node's", path)?;
        if !fstatvfs(&covered).failed_on("examine the node's", path)?.flags().contains(FsFlags::ST_RDONLY) {
            return Ok(None);
        }
        // This path keeps leading to the directory under the tmpfs.
        let original = fd_path(&covered);
        let metadata = original.metadata().failed_on("examine the node's", path)?;
        let entries = fs::read_dir(&original).and_then(|entries| entries.collect::<io::Result<Vec<_>>>());
        let entries = entries.failed_on("list the node's", path)?;
        let options = format!("mode={:o}", metadata.mode() & 0o7777);
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
        mount(Some("tmpfs"), &original, Some("tmpfs"), flags, Some(options.as_str()))
            .failed_on("cover the node's", path)?;
        let cover = self.find(path).failed_on("open the node's", path)?;
        for entry in entries {
            let (source, target) = (entry.path(), path.join(entry.file_name()));
            match source.read_link() {
                Ok(to) => self.symlink(&target, &to)?,
                // A bind mount is read-only if its source is.
                Err(_) => self.bind(&source, &target)?,
            }
        }
        // Fails for an owner that the user namespace does not map.
        let _ = chown(fd_path(&cover), Some(metadata.uid()), Some(metadata.gid()));
        Ok(Some(cover))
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
        write_protect(&self.find(path)?)
    }

    fn parent<'a>(&self, path: &'a Path) -> Result<(OwnedFd, &'a Path)> {
        let (parent, name) =
            path.parent().zip(path.file_name()).ok_or(Errno::EINVAL).failed_on("create", path)?;
        Ok((self.create_dir(parent, 0o755)?, Path::new(name)))
    }

    fn find(&self, path: &Path) -> nix::Result<OwnedFd> {
        let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(self.resolve);
        open_confined(&self.directory, path, how)
    }
}

fn write_protect(point: &OwnedFd) -> nix::Result<()> {
    // A user namespace cannot clear these.
    let locked = fstatvfs(point)?.flags() & (FsFlags::ST_NOSUID | FsFlags::ST_NODEV | FsFlags::ST_NOEXEC);
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    mount(NONE, &fd_path(point), NONE, flags | MsFlags::from_bits_truncate(locked.bits()), NONE)
}

#[cfg(test)]
mod tests {
    use super::*;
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

    /// Needs root.
    #[test]
    fn new_mount_points_in_a_read_only_directory_leave_the_host_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let [inside, shared, file] = ["root", "shared", "file"].map(|name| directory.path().join(name));
        fs::create_dir(&inside).unwrap();
        fs::create_dir_all(shared.join("sub")).unwrap();
        fs::write(shared.join("sub/old"), "old").unwrap();
        symlink("sub/old", shared.join("link")).unwrap();
        fs::write(&file, "new").unwrap();
        let targets = ["usr/a", "usr/b/c/d", "usr/sub/e", "usr/z"];
        let in_namespace = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
            mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE).unwrap();
            let root = Root::open(&inside).unwrap().following_symlinks();
            root.bind_read_only(&shared, "/usr", &[]).unwrap();
            let mounts = targets.map(|target| HostMount {
                source: file.clone(),
                target: Path::new("/").join(target),
                is_read_only: false,
            });
            root.bind_all(&mounts, &[]).unwrap();
            for target in targets {
                assert_eq!(fs::read_to_string(inside.join(target)).unwrap(), "new");
                fs::write(inside.join(target), "new").unwrap();
            }
            assert_eq!(fs::read_to_string(inside.join("usr/link")).unwrap(), "old");
            for path in ["usr/other", "usr/sub/other", "usr/sub/old"] {
                let error = fs::write(inside.join(path), "").unwrap_err();
                assert_eq!(error.kind(), io::ErrorKind::ReadOnlyFilesystem, "{path}");
            }
        };
        std::thread::scope(|scope| scope.spawn(in_namespace).join().unwrap());
        assert_eq!(fs::read_dir(&shared).unwrap().count(), 2);
        assert_eq!(fs::read_dir(shared.join("sub")).unwrap().count(), 1);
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
