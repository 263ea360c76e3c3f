//! Opens the directories of a layer, always confined to the layer's root.
//!
//! Parent directories that have no entry in the layer copy their metadata from the lower layers, since overlayfs shows
//! the owner and mode of the uppermost one. The lower layers may not be installed yet, so that is put off until the layer
//! is committed, or until an entry changes something that exists.

use isopod_dir_tree::open_confined;
use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, readlinkat};
use nix::sys::stat::{Mode, fchmod, fstatat, futimens, mkdirat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, fchown};

use super::names::clear;
use crate::copies::copy_metadata;
use crate::images::lower::PendingLower;
use isopod_shim::error::{Context, Error};

/// Limit on the symlinks followed for one directory, as in Linux, since they may form a loop.
const LINKS_MAX: u32 = 40;
/// Limit on the memory for pending times, which fits several hundred thousand directories. Beyond it they are set
/// early, and a directory that gets another entry afterwards has the time of unpacking.
const TIMES_BYTES_MAX: usize = 64 << 20;
/// Limit on the memory for directories that wait for their metadata, which a staged layer keeps. Beyond it the layer
/// waits for those below.
const INHERITING_BYTES_MAX: usize = 64 << 10;

pub(super) struct Directories {
    root: Arc<OwnedFd>,
    pub(super) lower: PendingLower,
    /// The most recently used directory, since its entries are usually consecutive.
    last: Option<(PathBuf, Arc<OwnedFd>)>,
    /// Set at the end, since adding entries changes a directory's mtime.
    times: Vec<(PathBuf, TimeSpec)>,
    times_bytes: usize,
    /// Those that have yet to copy their metadata from the lower layers, parents first.
    inheriting: Vec<PathBuf>,
    inheriting_bytes: usize,
    /// How many were created without an entry of their own. One entry can imply thousands.
    pub(super) implied: u64,
}

impl Directories {
    pub(super) fn new(root: File, lower: PendingLower) -> Self {
        Self {
            root: Arc::new(root.into()),
            lower,
            last: None,
            times: Vec::new(),
            times_bytes: 0,
            inheriting: Vec::new(),
            inheriting_bytes: 0,
            implied: 0,
        }
    }

    /// Opens a directory, creating it and its parents if they are missing.
    pub(super) fn get(&mut self, path: &Path) -> Result<Arc<OwnedFd>, Error> {
        self.reach(path, &mut 0)
    }

    /// `links` counts the symlinks followed so far to directories outside this layer. Only those cause recursion, since
    /// a path can have thousands of components.
    fn reach(&mut self, path: &Path, links: &mut u32) -> Result<Arc<OwnedFd>, Error> {
        let (mut existing, mut missing) = (path, Vec::new());
        let mut fd = loop {
            if let Some(fd) = self.find(existing)? {
                break fd;
            }
            missing.push(existing);
            existing = existing.parent().unwrap_or(Path::new(""));
        };
        for path in missing.into_iter().rev() {
            fd = self.make(&fd, path, links)?;
        }
        if self.last.as_ref().is_none_or(|(known, _)| known.as_os_str() != path) {
            self.last = Some((path.to_owned(), fd.clone()));
        }
        Ok(fd)
    }

    /// Opens a directory if it exists.
    fn find(&self, path: &Path) -> Result<Option<Arc<OwnedFd>>, Error> {
        if path.as_os_str().is_empty() {
            return Ok(Some(self.root.clone()));
        }
        if let Some((known, fd)) = &self.last
            && known.as_os_str() == path
        {
            return Ok(Some(fd.clone()));
        }
        match self.open(path) {
            // A whiteout causes either error, depending on the format.
            Err(nix::Error::ENOENT | nix::Error::ENOTDIR) => Ok(None),
            opened => opened.map(|fd| Some(fd.into())).what(|| format!("open {}", path.display())),
        }
    }

    /// Creates a directory that has no tar entry.
    fn make(&mut self, parent: &OwnedFd, path: &Path, links: &mut u32) -> Result<Arc<OwnedFd>, Error> {
        let what = || format!("create directory {}", path.display());
        let (above, name) = (path.parent().unwrap_or(Path::new("")), path.file_name().unwrap_or_default());
        let format = self.lower.format;
        let is_hidden = format.is_whiteout(parent.as_fd(), name);
        if !is_hidden && let Ok(target) = readlinkat(parent, name) {
            // A symlink in this layer to a directory in a lower one.
            if *links == LINKS_MAX {
                return Err(nix::Error::ELOOP).what(what);
            }
            *links += 1;
            return self.reach(&resolve(above, Path::new(&target)), links);
        }
        if is_hidden {
            clear(parent.as_fd(), name)?;
        }
        mkdirat(parent, name, Mode::from_bits_truncate(0o755)).what(what)?;
        self.implied += 1;
        let fd = self.open(path).what(what)?;
        fchmod(&fd, Mode::from_bits_truncate(0o755)).what(what)?;
        if is_hidden {
            format.make_opaque(fd.as_fd()).what(what)?;
        } else {
            self.inheriting.push(path.to_owned());
            self.inheriting_bytes += size_of::<PathBuf>() + path.as_os_str().len();
            if self.inheriting_bytes > INHERITING_BYTES_MAX {
                self.inherit()?;
            }
        }
        Ok(fd.into())
    }

    /// Gives the directories without an entry their metadata from the lower layers, for which it waits.
    pub(super) fn inherit(&mut self) -> Result<(), Error> {
        self.inheriting_bytes = 0;
        for path in std::mem::take(&mut self.inheriting) {
            let what = || format!("create directory {}", path.display());
            let fd = self.open(&path).what(what)?;
            if let Some((below, metadata)) = self.lower.get()?.find(&path).what(what)?
                && metadata.is_dir()
            {
                copy_metadata(&File::open(below).what(what)?, &fd, None)?;
                self.lower.format.remove_copied_mark(fd.as_fd()).what(what)?;
                self.set_time(&path, TimeSpec::new(metadata.mtime(), metadata.mtime_nsec()))?;
                continue;
            }
            // As the kernel does for a new directory. The parent may have got the bit only just now.
            let parent = fstatat(&fd, "..", AtFlags::empty()).what(what)?;
            if Mode::from_bits_truncate(parent.st_mode).contains(Mode::S_ISGID) {
                fchown(&fd, None, Some(Gid::from_raw(parent.st_gid))).what(what)?;
            }
        }
        Ok(())
    }

    /// Must precede a change of what the layer has at this name, if anything: it may be a directory that has yet to
    /// inherit, or lead to one.
    pub(super) fn before_change(&mut self, dir: BorrowedFd<'_>, name: &OsStr) -> Result<(), Error> {
        if !self.inheriting.is_empty() && fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok() {
            self.inherit()?;
        }
        Ok(())
    }

    pub(super) fn open(&self, path: &Path) -> nix::Result<OwnedFd> {
        let how = OpenHow::new()
            .flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
        open_confined(self.root.as_fd(), path, how)
    }

    /// Clears the cached directory after a removal, which may have hit it or a symlink to it.
    pub(super) fn forget(&mut self) {
        self.last = None;
    }

    pub(super) fn set_time(&mut self, path: &Path, time: TimeSpec) -> Result<(), Error> {
        self.times.push((path.to_owned(), time));
        self.times_bytes += size_of::<(PathBuf, TimeSpec)>() + path.as_os_str().len();
        if self.times_bytes > TIMES_BYTES_MAX { self.restore_times() } else { Ok(()) }
    }

    pub(super) fn restore_times(&mut self) -> Result<(), Error> {
        self.times_bytes = 0;
        // As in containerd, the last entry for a directory wins.
        for (path, time) in &std::mem::take(&mut self.times) {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn directories(root: &Path) -> Directories {
        Directories::new(File::open(root).unwrap(), crate::images::LowerLayers::default().into())
    }

    #[test]
    fn deep_missing_parents_do_not_overflow_the_stack() {
        let root = tempfile::tempdir().unwrap();
        let (mut directories, path) = (directories(root.path()), PathBuf::from("d/".repeat(1000)));
        let thread = std::thread::Builder::new().stack_size(128 << 10);
        let result = thread.spawn(move || directories.get(&path).map(drop)).unwrap().join().unwrap();
        // `TempDir` would open every level at once.
        isopod_dir_tree::remove(&root.path().join("d")).unwrap();
        result.unwrap();
    }

    #[test]
    fn implied_directories_are_counted_once() {
        let root = tempfile::tempdir().unwrap();
        let mut directories = directories(root.path());
        for path in ["a/b/c", "a/d", "a/b"] {
            directories.get(Path::new(path)).unwrap();
        }
        assert_eq!(directories.implied, 4);
    }

    #[test]
    fn the_limit_on_symlinks_is_for_the_whole_path() {
        let root = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("missing/..", root.path().join("s")).unwrap();
        let get = |links| directories(root.path()).get(Path::new(&"s/".repeat(links)));
        // Each component takes two lookups of the link.
        get(10).unwrap();
        let error = get(30).unwrap_err().to_string();
        assert!(error.contains("symbolic links"), "{error}");
    }

    #[test]
    fn pending_times_take_limited_memory() {
        let root = tempfile::tempdir().unwrap();
        let (mut directories, path) = (directories(root.path()), PathBuf::from("d".repeat(4000)));
        for _ in 0..20_000 {
            directories.set_time(&path, TimeSpec::new(1, 0)).unwrap();
        }
        assert!(directories.times.len() < 17_000);
    }
}
