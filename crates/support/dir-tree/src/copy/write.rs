//! Creates a tree from entries that may come from anyone.
//!
//! An entry is created by its last path component, in a directory that this writer has open, and never opens an existing
//! file. So no path is resolved, and neither `..` nor a symlink can lead outside. Only the target of a hard
//! link is looked up, beneath the root and without symlinks.

use std::collections::HashSet;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, Uid, XattrFlags, chmodat,
    chownat, fchmod, fchown, flistxattr, fremovexattr, fsetxattr, futimens, linkat, mkdirat, mknodat, openat,
    statat, symlinkat, utimensat,
};
use rustix::io::Errno;

use super::{
    DEPTH_MAX, Entry, Kind, Metadata, SourceFile, XATTR_BYTES_MAX, is_portable_xattr, open_beneath,
    open_directory,
};
use crate::copy::error::invalid;

/// Writes one tree.
pub struct Writer {
    root: OpenDirectory,
    has_root_entry: bool,
    /// The directories below the root, down to the last entry.
    open: Vec<OpenDirectory>,
}

/// A directory that gets its metadata once it is complete: new entries would change its time and inherit its ACL.
struct OpenDirectory {
    dir: OwnedFd,
    path: PathBuf,
    metadata: Metadata,
    /// In an [update](Writer::update), the names that it had and that no entry has claimed.
    stale: HashSet<OsString>,
}

impl OpenDirectory {
    fn new(dir: OwnedFd, path: &Path, metadata: &Metadata) -> Self {
        Self { dir, path: path.to_owned(), metadata: metadata.clone(), stale: HashSet::new() }
    }

    /// Notes the names that the directory has, and removes its extended attributes.
    fn reused(mut self) -> io::Result<Self> {
        for found in Dir::read_from(&self.dir)? {
            let name = found?.file_name().to_bytes().to_vec();
            if name != b"." && name != b".." {
                self.stale.insert(OsString::from_vec(name));
            }
        }
        let mut names = vec![0; XATTR_BYTES_MAX];
        let length = match flistxattr(&self.dir, &mut names[..]) {
            Err(Errno::NOTSUP) => 0,
            length => length?,
        };
        for name in names[..length].split(|byte| *byte == 0).filter(|name| is_portable_xattr(name)) {
            fremovexattr(&self.dir, name)?;
        }
        Ok(self)
    }

    fn remove_stale(&self) -> io::Result<()> {
        self.stale.iter().try_for_each(|name| crate::remove_at(&self.dir, Path::new(name)))
    }

    fn complete(self) -> io::Result<()> {
        self.remove_stale()?;
        apply(self.dir.as_fd(), &self.metadata)
    }
}

impl Writer {
    /// Creates the root directory.
    pub fn create(root: &Path) -> io::Result<Self> {
        std::fs::DirBuilder::new().mode(0o700).create(root)?;
        Self::open(root)
    }

    /// Writes into an existing directory. An entry whose name exists is an error.
    pub fn open(root: &Path) -> io::Result<Self> {
        let root = OpenDirectory::new(open_directory(root)?, Path::new(""), &Metadata::default());
        Ok(Self { root, has_root_entry: false, open: Vec::new() })
    }

    /// Changes an existing tree, which nobody else writes, into that of the entries. What is neither
    /// [added](Self::add) nor [kept](Self::keep) is removed.
    pub fn update(root: &Path) -> io::Result<Self> {
        let writer = Self::open(root)?;
        Ok(Self { root: writer.root.reused()?, ..writer })
    }

    /// Leaves a file of the tree that is being [updated](Self::update) as it is. Fails unless it has the entry's size.
    pub fn keep(&mut self, entry: &Entry) -> io::Result<()> {
        let name = self.go_to_parent(&entry.path)?;
        self.current_mut().stale.remove(name);
        let found = statat(self.current(), name, AtFlags::SYMLINK_NOFOLLOW)?;
        let is_file = FileType::from_raw_mode(found.st_mode) == FileType::RegularFile;
        match is_file && entry.kind == (Kind::File { size: found.st_size.unsigned_abs() }) {
            true => Ok(()),
            false => Err(invalid("its earlier copy has changed")),
        }
    }

    /// Creates an entry. `fill` writes the content if it is a file.
    pub fn add(&mut self, entry: &Entry, fill: &mut dyn FnMut(&File) -> io::Result<()>) -> io::Result<()> {
        let Entry { path, kind, metadata } = entry;
        if path.as_os_str().is_empty() {
            (self.root.metadata, self.has_root_entry) = (metadata.clone(), true);
            return Ok(());
        }
        let name = self.go_to_parent(path)?;
        if *kind == Kind::Directory && self.open.len() >= DEPTH_MAX {
            return Err(invalid("too many nested directories"));
        }
        if self.current_mut().stale.remove(name) {
            match (*kind == Kind::Directory).then(|| open_beneath(self.current(), Path::new(name))) {
                Some(Ok(dir)) => {
                    self.open.push(OpenDirectory::new(dir, path, metadata).reused()?);
                    return Ok(());
                }
                _ => crate::remove_at(self.current(), Path::new(name))?,
            }
        }
        let parent = self.current();
        match kind {
            Kind::Directory => {
                mkdirat(parent, name, Mode::RWXU)?;
                let dir = open_beneath(parent, Path::new(name))?;
                self.open.push(OpenDirectory::new(dir, path, metadata));
                Ok(())
            }
            Kind::File { size } => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                let file = File::from(openat(parent, name, flags, Mode::RUSR | Mode::WUSR)?);
                fill(&file)?;
                file.set_len(*size)?;
                apply(file.as_fd(), metadata)
            }
            Kind::HardLink { target } => {
                let (dir, first) = split(target)?;
                Ok(linkat(open_beneath(&self.root.dir, dir)?, first, parent, name, AtFlags::empty())?)
            }
            Kind::Symlink { target } => {
                symlinkat(target, parent, name)?;
                apply_at(parent, name, metadata)
            }
            Kind::Fifo | Kind::Whiteout => {
                let file_type = if *kind == Kind::Fifo { FileType::Fifo } else { FileType::CharacterDevice };
                mknodat(parent, name, file_type, Mode::empty(), 0)?;
                apply_at(parent, name, metadata)?;
                Ok(chmodat(parent, name, Mode::from_raw_mode(metadata.mode), AtFlags::empty())?)
            }
        }
    }

    /// Creates an entry as a hard link to its source. Returns false if the filesystem cannot do that.
    pub fn link(&mut self, entry: &Entry, source: &SourceFile<'_>) -> io::Result<bool> {
        let name = self.go_to_parent(&entry.path)?;
        source.link_into(self.current(), name)
    }

    /// Completes the directories that are still open.
    pub fn finish(mut self) -> io::Result<()> {
        while let Some(done) = self.open.pop() {
            done.complete()?;
        }
        if self.has_root_entry { self.root.complete() } else { self.root.remove_stale() }
    }

    fn current(&self) -> BorrowedFd<'_> {
        self.open.last().unwrap_or(&self.root).dir.as_fd()
    }

    fn current_mut(&mut self) -> &mut OpenDirectory {
        self.open.last_mut().unwrap_or(&mut self.root)
    }

    /// Completes directories until the parent of `path` is the current one, and returns the name in it.
    fn go_to_parent<'p>(&mut self, path: &'p Path) -> io::Result<&'p OsStr> {
        let (parent, name) = split(path)?;
        while let Some(done) = self.open.pop_if(|open| open.path != parent) {
            done.complete()?;
        }
        if self.open.is_empty() && !parent.as_os_str().is_empty() {
            return Err(invalid("its parent is not a directory of the snapshot"));
        }
        Ok(name)
    }
}

impl SourceFile<'_> {
    /// Links the file into `dir` under its own name. Returns false if the filesystem cannot do that.
    pub fn link_into(&self, dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<bool> {
        match linkat(self.parent, name, dir, name, AtFlags::empty()) {
            Err(Errno::MLINK | Errno::XDEV | Errno::PERM) => Ok(false),
            linked => Ok(linked.map(|()| true)?),
        }
    }
}

/// The parent and the name, which is never `.` or `..`.
fn split(path: &Path) -> io::Result<(&Path, &OsStr)> {
    path.parent().zip(path.file_name()).ok_or_else(|| invalid("invalid path"))
}

/// The order matters: a change of owner clears the setuid bit and file capabilities.
fn apply(file: BorrowedFd<'_>, metadata: &Metadata) -> io::Result<()> {
    set_owner(metadata, |uid, gid| fchown(file, Some(uid), Some(gid)))?;
    for (name, value) in &metadata.xattrs {
        match fsetxattr(file, name.as_slice(), value, XattrFlags::empty()) {
            Err(Errno::PERM) if name.starts_with(b"trusted.") => {
                return Err(io::Error::other("only root can use the images of a cluster that root saved"));
            }
            set => set?,
        }
    }
    fchmod(file, Mode::from_raw_mode(metadata.mode))?;
    Ok(futimens(file, &times(metadata))?)
}

/// Sets the owner and time of what cannot be opened.
fn apply_at(dir: BorrowedFd<'_>, name: &OsStr, metadata: &Metadata) -> io::Result<()> {
    set_owner(metadata, |uid, gid| chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW))?;
    Ok(utimensat(dir, name, &times(metadata), AtFlags::SYMLINK_NOFOLLOW)?)
}

fn set_owner(metadata: &Metadata, chown: impl FnOnce(Uid, Gid) -> Result<(), Errno>) -> io::Result<()> {
    let Metadata { uid, gid, .. } = *metadata;
    // To the kernel, -1 means "unchanged".
    if uid == u32::MAX || gid == u32::MAX {
        return Err(invalid("invalid owner"));
    }
    match chown(Uid::from_raw(uid), Gid::from_raw(gid)) {
        Err(Errno::INVAL) => Err(io::Error::other(format!(
            "its owner {uid}:{gid} is beyond this user's subordinate IDs (/etc/subuid, /etc/subgid)"
        ))),
        changed => Ok(changed?),
    }
}

fn times(metadata: &Metadata) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
        last_modification: Timespec {
            tv_sec: metadata.modified_seconds,
            tv_nsec: metadata.modified_nanos.into(),
        },
    }
}
