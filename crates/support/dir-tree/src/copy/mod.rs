//! A directory tree as a sequence of entries, each directory before its contents.
//!
//! Copying, exporting and importing all [read](walk) or [write](Writer) such a sequence. It keeps owners, modes,
//! modification times, extended attributes, hard links and holes. Sockets and device nodes are left out.

#![warn(missing_docs)]

pub mod content;
mod error;
mod read;
pub mod records;
mod write;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use error::Context;
pub use error::{Error, invalid};
pub use read::{Overlays, Source, SourceFile, Visitor, walk};
pub use write::Writer;

/// The deepest nesting. A copy keeps three descriptors open per level, and a process usually has 1,024.
pub const DEPTH_MAX: usize = 256;
/// Linux's limit for a value and for a list of names (`XATTR_SIZE_MAX`, `XATTR_LIST_MAX`).
pub const XATTR_BYTES_MAX: usize = 64 * 1024;
/// The disk space to allow for an inode and its last, partly filled block.
const ENTRY_BYTES: u64 = 4096;
const DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// One name in a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Relative to the root, whose own path is empty.
    pub path: PathBuf,
    /// What it is.
    pub kind: Kind,
    /// Its owner, mode, time and extended attributes.
    pub metadata: Metadata,
}

/// The type of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A directory.
    Directory,
    /// A regular file.
    File {
        /// Its length, holes included.
        size: u64,
    },
    /// A symbolic link.
    Symlink {
        /// Its content.
        target: PathBuf,
    },
    /// Another name of the earlier entry with this path.
    HardLink {
        /// Relative to the root.
        target: PathBuf,
    },
    /// A named pipe.
    Fifo,
    /// The character device 0/0, with which an image layer deletes a file.
    Whiteout,
}

/// What is kept of an inode besides its content.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Permission, setuid, setgid and sticky bits.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The modification time, since the Unix epoch.
    pub modified_seconds: i64,
    /// The fraction of its second.
    pub modified_nanos: u32,
    /// Names and values, only of files and directories.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// The size of a tree, which is the same on every filesystem.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Totals {
    /// Files, directories and links.
    pub entries: u64,
    /// The length of all files, holes included.
    pub bytes: u64,
}

impl Totals {
    /// Counts an entry.
    pub fn add(&mut self, entry: &Entry) {
        self.entries += 1;
        if let Kind::File { size } = entry.kind {
            self.bytes = self.bytes.saturating_add(size);
        }
    }

    /// The disk space for this many entries with `data_bytes` in them.
    pub fn disk_bytes(self, data_bytes: u64) -> u64 {
        self.entries.saturating_mul(ENTRY_BYTES).saturating_add(data_bytes)
    }
}

/// Whether an extended attribute belongs to the file. Others, such as SELinux labels, belong to the host.
pub fn is_portable_xattr(name: &[u8]) -> bool {
    const NAMES: [&[u8]; 4] = [
        b"security.capability",
        b"system.posix_acl_access",
        b"system.posix_acl_default",
        b"trusted.overlay.opaque",
    ];
    name.starts_with(b"user.") || NAMES.contains(&name)
}

/// Opens a directory, following symlinks.
pub fn open_directory(path: &Path) -> io::Result<OwnedFd> {
    Ok(rustix::fs::open(path, DIRECTORY, Mode::empty())?)
}

/// Opens a directory below `dir`, or `dir` itself for an empty path, without following symlinks.
pub fn open_beneath(dir: impl AsFd, path: &Path) -> io::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let open = |dir: BorrowedFd<'_>, path: &Path| {
        openat2(dir, path, DIRECTORY, Mode::empty(), ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS)
    };
    match open(dir.as_fd(), path) {
        // A tree can be deeper than the longest path that the kernel resolves.
        Err(Errno::NAMETOOLONG) => {
            let step = |dir: OwnedFd, name| open(dir.as_fd(), Path::new(name));
            Ok(path.iter().try_fold(dir.as_fd().try_clone_to_owned()?, step)?)
        }
        opened => Ok(opened?),
    }
}

/// Recreates the tree `from` as the new directory `to`, with hard links to its files. Neither tree's files may be changed
/// in place afterwards. A file that cannot be linked is copied.
///
/// # Errors
/// `to` exists, or a file cannot be read or created.
pub fn link_tree(from: &Path, to: &Path) -> Result<(), Error> {
    let mut writer = Writer::create(to).context("create", to)?;
    walk(&Source::plain(from), &mut |entry, file| match file {
        Some(file) if writer.link(entry, file)? => Ok(()),
        Some(file) => writer.add(entry, &mut |to| content::copy(&file.file, to, &mut |_| Ok(()))),
        None => writer.add(entry, &mut |_| Ok(())),
    })?;
    writer.finish().context("write", to)
}

/// Copies the tree `from` to the new directory `to`. Files share their blocks if the filesystem can do that.
///
/// # Errors
/// `to` exists, or a file cannot be read or created.
pub fn copy_tree(from: &Path, to: &Path) -> Result<(), Error> {
    let mut writer = Writer::create(to).context("create", to)?;
    walk(&Source::plain(from), &mut |entry, file| {
        writer
            .add(entry, &mut |to| file.map_or(Ok(()), |from| content::copy(&from.file, to, &mut |_| Ok(()))))
    })?;
    writer.finish().context("write", to)
}

/// About how much disk space [`copy_tree`] takes if it cannot share blocks.
///
/// # Errors
/// A file cannot be read.
pub fn measure_tree(root: &Path) -> Result<u64, Error> {
    let (mut totals, mut data_bytes) = (Totals::default(), 0);
    walk(&Source::plain(root), &mut |entry, file| {
        totals.add(entry);
        data_bytes += file.map_or(0, |file| file.data_bytes);
        Ok(())
    })?;
    Ok(totals.disk_bytes(data_bytes))
}
