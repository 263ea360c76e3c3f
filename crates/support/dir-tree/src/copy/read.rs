//! Lists the entries of a tree that containers wrote, in the order of their names.
//!
//! Everything is opened relative to its parent's descriptor, and no symlink is followed.
//!
//! Parts of a tree may be [overlays](Overlays) that are mounted only in another namespace. They are merged here as the
//! kernel does: by whiteouts, opaque directories and redirects.

use std::collections::{BTreeMap, HashMap, hash_map};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, Stat, fgetxattr, flistxattr, fstat, openat, readlinkat, statat,
};
use rustix::io::Errno;

use super::{
    DEPTH_MAX, Entry, Kind, Metadata, XATTR_BYTES_MAX, is_portable_xattr, open_beneath, open_directory,
};
use crate::copy::error::{Context, Error, invalid};

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// A tree to read.
pub struct Source {
    /// Its directory.
    pub root: PathBuf,
    /// Set if some of its directories may be the upper directories of overlays.
    pub overlays: Option<Overlays>,
    /// Whether to skip a path, which is relative to the root.
    pub is_left_out: fn(&Path) -> bool,
}

/// The overlays in a tree.
pub struct Overlays {
    /// Has their lower directories, under the same paths. It need not exist.
    pub lower: PathBuf,
    /// Whether a directory may be the root of an overlay.
    pub is_root: fn(&Path) -> bool,
    /// The prefix of the extended attributes in which they keep their state.
    pub xattr_prefix: &'static str,
}

impl Source {
    /// All of a directory.
    pub fn plain(root: &Path) -> Self {
        Self { root: root.to_owned(), overlays: None, is_left_out: |_| false }
    }
}

/// The open file of a [`Kind::File`].
pub struct SourceFile<'a> {
    /// Open for reading.
    pub file: File,
    /// The directory in which it has the entry's name.
    pub(crate) parent: BorrowedFd<'a>,
    /// Its size without holes.
    pub data_bytes: u64,
    /// It is in a lower directory, and so never changes.
    pub is_lower: bool,
}

/// Receives each entry, with its content if it is a file.
pub type Visitor<'a> = dyn FnMut(&Entry, Option<&SourceFile<'_>>) -> io::Result<()> + 'a;

/// Calls `visit` for the root and everything below it.
pub fn walk(source: &Source, visit: &mut Visitor<'_>) -> Result<(), Error> {
    let root = open_directory(&source.root).context("open", &source.root)?;
    let lower = match &source.overlays {
        Some(Overlays { lower, .. }) => optional(open_directory(lower)).context("open", lower)?,
        None => None,
    };
    let mut walker = Walker {
        source,
        visit,
        lower: lower.as_ref().map(AsFd::as_fd),
        path: PathBuf::new(),
        linked: HashMap::new(),
        buffer: vec![0; XATTR_BYTES_MAX],
    };
    walker.directory(root.as_fd(), None, 0).context("copy", &source.root.join(&walker.path))
}

/// The lower side of a directory in an overlay.
#[derive(Clone, Copy)]
struct Lower<'a> {
    /// The lower directory of the whole overlay.
    root: BorrowedFd<'a>,
    /// The directory that is merged into this one.
    merged: Option<BorrowedFd<'a>>,
}

struct Walker<'a, 'v> {
    source: &'a Source,
    visit: &'a mut Visitor<'v>,
    lower: Option<BorrowedFd<'a>>,
    /// The current entry. After an error, the one that failed.
    path: PathBuf,
    /// The first path of each device and inode that has several links.
    linked: HashMap<(u64, u64), PathBuf>,
    buffer: Vec<u8>,
}

impl Walker<'_, '_> {
    fn directory(&mut self, dir: BorrowedFd<'_>, lower: Option<Lower<'_>>, depth: usize) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(invalid(format!("more than {DEPTH_MAX} nested directories")));
        }
        let xattrs = self.xattrs(dir, lower.is_some())?;
        self.emit(Kind::Directory, &fstat(dir)?, xattrs, None)?;
        // The upper directory is listed last, so that its names win.
        let mut names = BTreeMap::new();
        for (parent, is_lower) in [(lower.and_then(|lower| lower.merged), true), (Some(dir), false)] {
            let Some(parent) = parent else { continue };
            for found in Dir::read_from(parent)? {
                let name = found?.file_name().to_bytes().to_vec();
                if name != b"." && name != b".." {
                    names.insert(OsString::from_vec(name), (parent, is_lower));
                }
            }
        }
        for (name, (parent, is_lower)) in names {
            self.path.push(&name);
            if !(self.source.is_left_out)(&self.path) {
                let stat = statat(parent, &name, AtFlags::SYMLINK_NOFOLLOW)?;
                match FileType::from_raw_mode(stat.st_mode) {
                    FileType::Directory => self.descend(parent, &name, lower, depth + 1)?,
                    _ => self.leaf(parent, &name, &stat, lower.is_some(), is_lower)?,
                }
            }
            self.path.pop();
        }
        Ok(())
    }

    fn descend(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        above: Option<Lower<'_>>,
        depth: usize,
    ) -> io::Result<()> {
        let dir = open_beneath(parent, Path::new(name))?;
        if let Some(above) = above {
            let merged = self.merged_into(dir.as_fd(), name, above)?;
            let lower = Lower { root: above.root, merged: merged.as_ref().map(AsFd::as_fd) };
            return self.directory(dir.as_fd(), Some(lower), depth);
        }
        let root = match (self.lower, &self.source.overlays) {
            (Some(all), Some(overlays)) if (overlays.is_root)(&self.path) => {
                optional(open_beneath(all, &self.path))?
            }
            _ => None,
        };
        let lower = root.as_ref().map(AsFd::as_fd).map(|root| Lower { root, merged: Some(root) });
        self.directory(dir.as_fd(), lower, depth)
    }

    /// The prefix of the extended attributes that are an overlay's own.
    fn xattr_prefix(&self) -> &'static str {
        self.source.overlays.as_ref().map_or("", |overlays| overlays.xattr_prefix)
    }

    /// The lower directory of an upper one, which may have been renamed or replaced.
    fn merged_into(
        &mut self,
        dir: BorrowedFd<'_>,
        name: &OsStr,
        above: Lower<'_>,
    ) -> io::Result<Option<OwnedFd>> {
        let prefix = self.xattr_prefix();
        let mut mark = |suffix: &str| self.xattr(dir, format!("{prefix}{suffix}").as_bytes());
        if mark("opaque")?.is_some_and(|value| value == b"y") {
            return Ok(None);
        }
        let path = mark("redirect")?.map_or_else(|| name.to_owned(), OsString::from_vec);
        match (Path::new(&path).strip_prefix("/"), above.merged) {
            (Ok(from_root), _) => optional(open_beneath(above.root, from_root)),
            (Err(_), Some(merged)) => optional(open_beneath(merged, Path::new(&path))),
            (Err(_), None) => Ok(None),
        }
    }

    fn leaf(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        stat: &Stat,
        in_overlay: bool,
        is_lower: bool,
    ) -> io::Result<()> {
        let kind = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => return self.file(parent, name, stat, in_overlay, is_lower),
            FileType::Symlink => {
                let target = readlinkat(parent, name, Vec::new())?;
                Kind::Symlink { target: OsStr::from_bytes(target.as_bytes()).into() }
            }
            FileType::Fifo => Kind::Fifo,
            FileType::CharacterDevice if stat.st_rdev == 0 && !in_overlay => Kind::Whiteout,
            _ => return Ok(()),
        };
        self.emit(kind, stat, Vec::new(), None)
    }

    fn file(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        stat: &Stat,
        in_overlay: bool,
        is_lower: bool,
    ) -> io::Result<()> {
        if stat.st_nlink > 1 {
            match self.linked.entry((stat.st_dev, stat.st_ino)) {
                hash_map::Entry::Vacant(first) => drop(first.insert(self.path.clone())),
                hash_map::Entry::Occupied(first) => {
                    let target = first.get().clone();
                    return self.emit(Kind::HardLink { target }, stat, Vec::new(), None);
                }
            }
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(openat(parent, name, flags, Mode::empty())?);
        let xattrs = self.xattrs(file.as_fd(), in_overlay)?;
        let size = stat.st_size.unsigned_abs();
        let data_bytes = size.min(stat.st_blocks.unsigned_abs() * BLOCK_BYTES);
        self.emit(Kind::File { size }, stat, xattrs, Some(&SourceFile { file, parent, data_bytes, is_lower }))
    }

    fn emit(
        &mut self,
        kind: Kind,
        stat: &Stat,
        xattrs: Vec<(Vec<u8>, Vec<u8>)>,
        file: Option<&SourceFile<'_>>,
    ) -> io::Result<()> {
        let metadata = Metadata {
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            modified_seconds: stat.st_mtime,
            modified_nanos: stat.st_mtime_nsec as u32,
            xattrs,
        };
        (self.visit)(&Entry { path: self.path.clone(), kind, metadata }, file)
    }

    fn xattrs(&mut self, file: BorrowedFd<'_>, in_overlay: bool) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let names = match flistxattr(file, &mut self.buffer[..]) {
            Err(Errno::NOTSUP) => Vec::new(),
            length => self.buffer[..length?].to_vec(),
        };
        let mut xattrs = Vec::new();
        for name in names.split(|byte| *byte == 0) {
            if is_portable_xattr(name) && !(in_overlay && name.starts_with(self.xattr_prefix().as_bytes())) {
                xattrs.extend(self.xattr(file, name)?.map(|value| (name.to_vec(), value)));
            }
        }
        xattrs.sort();
        Ok(xattrs)
    }

    fn xattr(&mut self, file: BorrowedFd<'_>, name: &[u8]) -> io::Result<Option<Vec<u8>>> {
        match fgetxattr(file, name, &mut self.buffer[..]) {
            Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
            length => Ok(Some(self.buffer[..length?].to_vec())),
        }
    }
}

/// `None` if there is no such directory.
fn optional(opened: io::Result<OwnedFd>) -> io::Result<Option<OwnedFd>> {
    match opened {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(None)
        }
        opened => opened.map(Some),
    }
}
