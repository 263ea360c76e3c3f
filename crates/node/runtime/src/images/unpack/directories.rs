//! Opens the directories of a layer, always confined to the layer's root.
//!
//! Parent directories that have no entry in the layer copy their metadata from the lower layers, since overlayfs shows
//! the owner and mode of the uppermost one.

use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};

use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2, readlinkat};
use nix::sys::stat::{Mode, fchmod, futimens, mkdirat};
use nix::sys::time::TimeSpec;

use super::names::clear;
use crate::copies::copy_metadata;
use crate::error::{Context, Error};
use crate::images::lower::LowerLayers;

/// Limit on the symlinks followed for one directory, as in Linux, since they may form a loop.
const LINKS_MAX: u32 = 40;

pub(super) struct Directories {
    root: OwnedFd,
    pub(super) lower: LowerLayers,
    /// The most recently used directory, since its entries are usually consecutive.
    last: Option<(PathBuf, OwnedFd)>,
    /// Set at the end, since adding entries changes a directory's mtime.
    times: Vec<(PathBuf, TimeSpec)>,
}

impl Directories {
    pub(super) fn new(root: File, lower: LowerLayers) -> Self {
        Self { root: root.into(), lower, last: None, times: Vec::new() }
    }

    /// Opens a directory, creating it and its parents if they are missing.
    pub(super) fn get(&mut self, path: &Path) -> Result<OwnedFd, Error> {
        self.reach(path, 0)
    }

    /// `links` counts the symlinks followed so far to directories outside this layer.
    fn reach(&mut self, path: &Path, links: u32) -> Result<OwnedFd, Error> {
        let duplicate = |fd: &OwnedFd| fd.try_clone().what(|| "duplicate a descriptor".to_owned());
        if path.as_os_str().is_empty() {
            return duplicate(&self.root);
        }
        if let Some((known, fd)) = &self.last
            && known == path
        {
            return duplicate(fd);
        }
        let fd = match self.open(path) {
            Ok(fd) => fd,
            // A whiteout causes either error, depending on the format.
            Err(nix::Error::ENOENT | nix::Error::ENOTDIR) => self.make(path, links)?,
            Err(e) => return Err(e).what(|| format!("open {}", path.display())),
        };
        self.last = Some((path.to_owned(), duplicate(&fd)?));
        Ok(fd)
    }

    /// Creates a directory that has no tar entry, with its metadata from the lower layers.
    fn make(&mut self, path: &Path, links: u32) -> Result<OwnedFd, Error> {
        let what = || format!("create directory {}", path.display());
        let (above, name) = (path.parent().unwrap_or(Path::new("")), path.file_name().unwrap_or_default());
        let parent = self.reach(above, links)?;
        let format = self.lower.format;
        let is_hidden = format.is_whiteout(parent.as_fd(), name);
        if !is_hidden && let Ok(target) = readlinkat(&parent, name) {
            // A symlink in this layer to a directory in a lower one.
            if links == LINKS_MAX {
                return Err(nix::Error::ELOOP).what(what);
            }
            return self.reach(&resolve(above, Path::new(&target)), links + 1);
        }
        if is_hidden {
            clear(parent.as_fd(), name)?;
        }
        mkdirat(&parent, name, Mode::from_bits_truncate(0o755)).what(what)?;
        let fd = self.open(path).what(what)?;
        fchmod(&fd, Mode::from_bits_truncate(0o755)).what(what)?;
        if is_hidden {
            format.make_opaque(fd.as_fd()).what(what)?;
        } else if let Some((below, metadata)) = self.lower.find(path).what(what)?
            && metadata.is_dir()
        {
            copy_metadata(&File::open(below).what(what)?, &fd, None)?;
            format.remove_copied_mark(fd.as_fd()).what(what)?;
            self.set_time(path, TimeSpec::new(metadata.mtime(), metadata.mtime_nsec()));
        }
        Ok(fd)
    }

    fn open(&self, path: &Path) -> nix::Result<OwnedFd> {
        let how = OpenHow::new()
            .flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        openat2(self.root.as_fd(), path, how)
    }

    /// Clears the cached directory after a removal, which may have hit it or a symlink to it.
    pub(super) fn forget(&mut self) {
        self.last = None;
    }

    pub(super) fn set_time(&mut self, path: &Path, time: TimeSpec) {
        self.times.push((path.to_owned(), time));
    }

    pub(super) fn restore_times(&mut self) -> Result<(), Error> {
        for (path, time) in std::mem::take(&mut self.times).iter().rev() {
            let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
            // A later entry may have replaced the directory.
            if let Ok(fd) = self.open(path) {
                futimens(&fd, time, time).what(|| format!("set times of {}", path.display()))?;
            }
        }
        Ok(())
    }
}

/// Resolves the target of a symlink in `dir`, confined to the root.
pub(super) fn resolve(dir: &Path, target: &Path) -> PathBuf {
    let mut path = dir.to_owned();
    for component in target.components() {
        match component {
            Component::Normal(part) => path.push(part),
            Component::RootDir => path.clear(),
            Component::ParentDir => drop(path.pop()),
            Component::CurDir | Component::Prefix(_) => {}
        }
    }
    path
}
