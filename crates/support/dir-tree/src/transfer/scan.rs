//! Lists and opens the files of a tree that a container changes meanwhile.
//!
//! Everything is looked up by one name in an open directory, or beneath the root, and no symlink is followed. A file is
//! opened only once its inode is known to be the regular file that was listed, so a container cannot put a device in its
//! place. Mounts inside the tree, sockets and device nodes are left out.

use std::collections::{HashMap, hash_map};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use crate::copy::{
    DEPTH_MAX, Entry, Kind, Metadata, XATTR_BYTES_MAX, invalid, is_portable_xattr, open_beneath,
    open_directory,
};
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, fstatfs, lgetxattr, llistxattr, openat,
    openat2, readlinkat, statat, syncfs,
};
use rustix::io::Errno;

use crate::transfer::at;
use crate::transfer::listing::{Item, KnownFiles, Listing, Time, Version};

/// How long after its ctime a file may still change without getting another: the clock of a file system is coarse, and
/// a write sets the time before it copies its data.
const SETTLE_SECONDS: i64 = 2;
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// How the second name of a file is listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HardLinks {
    /// As a link to the first name.
    Linked,
    /// As another file with the same inode.
    Repeated,
}

/// An open tree.
pub struct Tree {
    root: OwnedFd,
    device: u64,
    hard_links: HardLinks,
    /// A file whose ctime is older gets a new one with its next change.
    settled_before: Option<Time>,
}

impl Tree {
    /// Opens a tree, and writes the cached data of its file system to disk.
    ///
    /// A write to a mapped page changes the ctime only if the page was clean. tmpfs never cleans a page, so there all
    /// files count as changed.
    pub fn open(root: &Path, hard_links: HardLinks, now: Time) -> io::Result<Self> {
        let root = open_directory(root)?;
        // After an error, ext4 refuses even this.
        syncfs(&root).or_else(|errno| if errno == Errno::ROFS { Ok(()) } else { Err(errno) })?;
        let has_writeback = fstatfs(&root)?.f_type != TMPFS_MAGIC;
        let settled_before = has_writeback.then_some((now.0.saturating_sub(SETTLE_SECONDS), now.1));
        Ok(Self { device: fstat(&root)?.st_dev, root, hard_links, settled_before })
    }

    /// Opens a tree that only the caller writes, and that has its last content.
    pub fn settled(root: &Path, hard_links: HardLinks) -> io::Result<Self> {
        let root = open_directory(root)?;
        Ok(Self { device: fstat(&root)?.st_dev, root, hard_links, settled_before: Some((i64::MAX, 0)) })
    }

    /// Lists the tree, and says whether none of it has changed since it was opened. Files that are not `known` are
    /// marked as sent.
    pub(crate) fn list(&self, known: &KnownFiles) -> io::Result<(Listing, bool)> {
        let mut scan = Scan {
            tree: self,
            known,
            listing: Listing::default(),
            is_unchanged: true,
            path: PathBuf::new(),
            linked: HashMap::new(),
            buffer: vec![0; XATTR_BYTES_MAX],
        };
        scan.directory(self.root.as_fd(), 0).map_err(at(&scan.path))?;
        Ok((scan.listing, scan.is_unchanged))
    }

    pub(crate) fn opener(&self) -> Opener<'_> {
        Opener { tree: self, parent: None }
    }

    /// Btrfs repeats inode numbers in each subvolume, and gives each a device of its own. The root's device does not
    /// count, since a reboot may change it.
    fn inode(&self, stat: &Stat) -> u64 {
        stat.st_ino ^ (stat.st_dev ^ self.device).rotate_left(40)
    }
}

struct Scan<'a> {
    tree: &'a Tree,
    known: &'a KnownFiles,
    listing: Listing,
    is_unchanged: bool,
    /// The current entry. After an error, the one that failed.
    path: PathBuf,
    /// The first path of each device and inode that has several links.
    linked: HashMap<(u64, u64), PathBuf>,
    buffer: Vec<u8>,
}

impl Scan<'_> {
    fn directory(&mut self, dir: BorrowedFd<'_>, depth: usize) -> io::Result<()> {
        if depth > DEPTH_MAX {
            return Err(invalid(format!("more than {DEPTH_MAX} nested directories")));
        }
        let mut names = Vec::new();
        for found in Dir::read_from(dir)? {
            let name = found?.file_name().to_bytes().to_vec();
            if name != b"." && name != b".." {
                names.push(OsString::from_vec(name));
            }
        }
        names.sort_unstable();
        // A listing can repeat a name that is renamed meanwhile.
        names.dedup();
        let xattrs = self.xattrs(dir, OsStr::new("."))?;
        // The time is read last, so that it covers the names and the attributes.
        self.add(Kind::Directory, &fstat(dir)?, xattrs)?;
        for name in names {
            self.path.push(&name);
            match self.child(dir, &name, depth) {
                Err(error) if is_gone(&error) => self.is_unchanged = false,
                listed => listed?,
            }
            self.path.pop();
        }
        Ok(())
    }

    fn child(&mut self, dir: BorrowedFd<'_>, name: &OsStr, depth: usize) -> io::Result<()> {
        let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
                match openat2(dir, name, flags, Mode::empty(), resolve) {
                    Err(Errno::XDEV) => Ok(()),
                    below => self.directory(below?.as_fd(), depth + 1),
                }
            }
            FileType::RegularFile => {
                let xattrs = self.xattrs(dir, name)?;
                if stat.st_nlink > 1 && self.tree.hard_links == HardLinks::Linked {
                    match self.linked.entry((stat.st_dev, stat.st_ino)) {
                        hash_map::Entry::Vacant(first) => drop(first.insert(self.path.clone())),
                        hash_map::Entry::Occupied(first) => {
                            let target = first.get().clone();
                            return self.add(Kind::HardLink { target }, &stat, Vec::new());
                        }
                    }
                }
                self.add(Kind::File { size: stat.st_size.unsigned_abs() }, &stat, xattrs)
            }
            FileType::Symlink => {
                let target = match readlinkat(dir, name, Vec::new()) {
                    Err(Errno::INVAL) => Err(Errno::NOENT),
                    target => target,
                };
                let target = OsString::from_vec(target?.into_bytes()).into();
                self.add(Kind::Symlink { target }, &stat, Vec::new())
            }
            FileType::Fifo => self.add(Kind::Fifo, &stat, Vec::new()),
            FileType::CharacterDevice if stat.st_rdev == 0 => self.add(Kind::Whiteout, &stat, Vec::new()),
            _ => Ok(()),
        }
    }

    fn add(&mut self, kind: Kind, stat: &Stat, xattrs: Vec<(Vec<u8>, Vec<u8>)>) -> io::Result<()> {
        let changed = Some(ctime(stat)).filter(|time| Some(*time) < self.tree.settled_before);
        self.is_unchanged &= changed.is_some();
        let metadata = Metadata {
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            modified_seconds: stat.st_mtime,
            modified_nanos: stat.st_mtime_nsec as u32,
            xattrs,
        };
        let mut item = Item::of(Entry { path: self.path.clone(), kind, metadata });
        if let Kind::File { .. } = item.entry.kind {
            item.version = Version { inode: self.tree.inode(stat), links: links(stat), changed };
            item.is_sent = !self.known.has(&item);
        }
        self.listing.push(&item)
    }

    /// Reads them by name, which saves opening the many files that have none.
    fn xattrs(&mut self, dir: BorrowedFd<'_>, name: &OsStr) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let path = Path::new(&format!("/proc/self/fd/{}", dir.as_raw_fd())).join(name);
        let names = match llistxattr(&path, &mut self.buffer[..]) {
            Err(Errno::NOTSUP) => return Ok(Vec::new()),
            length => self.buffer[..length?].to_vec(),
        };
        let mut xattrs = Vec::new();
        for name in names.split(|byte| *byte == 0).filter(|name| is_portable_xattr(name)) {
            match lgetxattr(&path, name, &mut self.buffer[..]) {
                Err(Errno::NODATA) => self.is_unchanged = false,
                length => xattrs.push((name.to_vec(), self.buffer[..length?].to_vec())),
            }
        }
        xattrs.sort();
        Ok(xattrs)
    }
}

/// Opens listed files, fastest in the order of their listing.
pub(crate) struct Opener<'a> {
    tree: &'a Tree,
    parent: Option<(PathBuf, OwnedFd)>,
}

impl Opener<'_> {
    /// `None` if the name no longer leads to the listed file.
    pub(crate) fn open(&mut self, item: &Item) -> io::Result<Option<File>> {
        match self.open_listed(item) {
            Err(error) if is_gone(&error) => Ok(None),
            opened => opened.map(Some),
        }
    }

    fn open_listed(&mut self, item: &Item) -> io::Result<File> {
        let path = &item.entry.path;
        let (parent, name) = path.parent().zip(path.file_name()).ok_or_else(|| invalid("invalid path"))?;
        let (_, dir) = match self.parent.take().filter(|(known, _)| known == parent) {
            Some(known) => self.parent.insert(known),
            None => self.parent.insert((parent.to_owned(), open_beneath(&self.tree.root, parent)?)),
        };
        let handle = openat(&*dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let stat = fstat(&handle)?;
        if self.tree.inode(&stat) != item.version.inode
            || FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile
        {
            return Err(Errno::NOENT.into());
        }
        crate::reopen_regular(handle.as_fd())
    }
}

/// Whether an open file still has the version that was listed.
pub(crate) fn is_as_listed(file: &File, item: &Item) -> io::Result<bool> {
    Ok(item.version.changed == Some(ctime(&fstat(file)?)))
}

/// Whether an error means that a name was removed, or now leads to something of another type.
fn is_gone(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

fn ctime(stat: &Stat) -> Time {
    (stat.st_ctime, stat.st_ctime_nsec as u32)
}

#[allow(clippy::useless_conversion, reason = "the field has 32 bits on arm64")]
fn links(stat: &Stat) -> u64 {
    stat.st_nlink.into()
}
