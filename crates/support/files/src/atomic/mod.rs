//! Atomic replacement of a file: write a temporary file beside it, then rename.
//!
//! Readers see the old content or the new one, never a mix, and a failed write leaves the old content.
//! The temporary file is `.NAME.tmp`, so a crash leaves at most one per file, which the next write removes.
//! Concurrent writers of one path take turns by a lock on that temporary file.

#![warn(missing_docs)]

mod reserve;

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};

pub use reserve::{remove_reserved, write_reserved};

/// How a file is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// Permission bits, less the umask. The file never has others, not even while it is written.
    pub mode: u32,
    /// What the new content survives.
    pub durability: Durability,
}

/// What a completed write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// A crash of the process. Nothing is synced, so the file can be empty after a power failure.
    ProcessCrash,
    /// A power failure. The file and its directory are synced.
    PowerFailure,
}

impl Options {
    /// Mode 0600, synced.
    pub const PRIVATE: Self = Self { mode: 0o600, durability: Durability::PowerFailure };
    /// Mode 0644, synced.
    pub const DURABLE: Self = Self { mode: 0o644, durability: Durability::PowerFailure };
    /// Mode 0644, not synced: for state that has no meaning after a reboot.
    pub const VOLATILE: Self = Self { mode: 0o644, durability: Durability::ProcessCrash };
}

/// Whether an error says that the disk has no free bytes or inodes, or that the user's quota has none.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Replaces `path` with a file that holds `content`. On a full disk, a file that holds it already is good enough.
///
/// # Errors
/// If the directory is not writable or the disk is full.
pub fn write(path: &Path, content: impl AsRef<[u8]>, options: Options) -> io::Result<()> {
    let content = content.as_ref();
    match write_with(path, options, |file| file.write_all(content)) {
        Err(error) if is_full(&error) && holds(path, content) => Ok(()),
        written => written,
    }
}

/// Like [`write()`] with [`Options::VOLATILE`], for a short-lived file whose writers exclude each other.
///
/// ext4 and Btrfs start to write a file out when it is renamed over another, but not when the two are exchanged. After a
/// power failure the file may therefore be empty even if its previous content was on the disk.
///
/// # Errors
/// As for [`write()`].
pub fn write_lazily(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = temporary_path(path);
    let mut file = create_locked(&temporary, Options::VOLATILE.mode)?;
    let replaced = file.write_all(content).and_then(|()| {
        // The file may not exist, and NFS cannot exchange.
        renameat_with(CWD, &temporary, CWD, path, RenameFlags::EXCHANGE)
            .or_else(|_| fs::rename(&temporary, path))
    });
    // The old content, or the incomplete new one.
    let _ = fs::remove_file(&temporary);
    let _ = file.unlock();
    replaced
}

/// Whether `path` is a regular file with this content.
pub fn holds(path: &Path, content: &[u8]) -> bool {
    let is_candidate =
        fs::symlink_metadata(path).is_ok_and(|file| file.is_file() && file.len() == content.len() as u64);
    is_candidate && fs::read(path).is_ok_and(|found| found == content)
}

/// Replaces `path` with the file that `fill` writes.
///
/// # Errors
/// As for [`write()`], or if `fill` fails.
pub fn write_with(
    path: &Path,
    options: Options,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = temporary_path(path);
    let mut file = create_locked(&temporary, options.mode)?;
    let synced = options.durability == Durability::PowerFailure;
    let renamed = fill(&mut file)
        .and_then(|()| if synced { file.sync_all() } else { Ok(()) })
        .and_then(|()| fs::rename(&temporary, path));
    if renamed.is_err() {
        // The error of the write is the one to report.
        let _ = fs::remove_file(&temporary);
    }
    // Explicit, because a child that another thread has forked shares the lock until it calls exec.
    let _ = file.unlock();
    renamed?;
    if synced { sync_parent(path) } else { Ok(()) }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

fn temporary_path(path: &Path) -> PathBuf {
    hidden_path(path, "tmp")
}

fn hidden_path(path: &Path, extension: &str) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".");
    name.push(extension);
    path.with_file_name(name)
}

/// Creates and locks the temporary file. Only the holder of its lock renames or removes a temporary file.
fn create_locked(temporary: &Path, mode: u32) -> io::Result<File> {
    loop {
        // `create_new` does not follow a symbolic link.
        match OpenOptions::new().write(true).create_new(true).mode(mode).open(temporary) {
            Ok(file) if lock(&file, temporary)? => return Ok(file),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::AlreadyExists => match remove_stale(temporary) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            },
            Err(error) => return Err(error),
        }
    }
}

/// Waits for the writer of an existing temporary file, and removes the file if that writer crashed.
fn remove_stale(temporary: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(temporary)?.is_file() {
        return fs::remove_file(temporary);
    }
    // NFS grants an exclusive lock only on a file that is open for writing. The file's mode may forbid that.
    let file = OpenOptions::new().write(true).open(temporary).or_else(|_| File::open(temporary))?;
    if lock(&file, temporary)? { fs::remove_file(temporary) } else { Ok(()) }
}

/// Locks `file`, and returns whether `path` still names it.
fn lock(file: &File, path: &Path) -> io::Result<bool> {
    file.lock()?;
    match fs::symlink_metadata(path) {
        Ok(named) => Ok(named.ino() == file.metadata()?.ino()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<OsString> {
        let mut names: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        names
    }

    #[test]
    fn a_failed_write_keeps_the_old_content_and_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        write(&path, "old", Options::DURABLE).unwrap();
        let failed = write_with(&path, Options::DURABLE, |file| {
            file.write_all(b"half")?;
            Err(ErrorKind::StorageFull.into())
        });
        assert_eq!(failed.unwrap_err().kind(), ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(names(dir.path()), ["state"]);
    }

    #[test]
    fn stale_temporary_file_or_symlink_is_not_reused() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("key"), dir.path().join("other"));
        fs::write(temporary_path(&path), "a longer leftover").unwrap();
        write(&path, "one", Options::PRIVATE).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"one");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);

        fs::write(&other, "untouched").unwrap();
        std::os::unix::fs::symlink(&other, temporary_path(&path)).unwrap();
        write(&path, "two", Options::PRIVATE).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"untouched");
        assert_eq!(names(dir.path()), ["key", "other"]);
    }

    #[test]
    fn concurrent_writers_never_mix_their_content() {
        let dir = tempfile::tempdir().unwrap();
        let path = &dir.path().join("state");
        std::thread::scope(|scope| {
            for byte in 0..4_u8 {
                scope.spawn(move || {
                    for _ in 0..200 {
                        write(path, [byte; 4096], Options::VOLATILE).unwrap();
                        let read = fs::read(path).unwrap();
                        assert_eq!(read, [read[0]; 4096]);
                    }
                });
            }
        });
        assert_eq!(names(dir.path()), ["state"]);
    }

    #[test]
    fn a_lazy_write_creates_or_replaces_a_file_and_leaves_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        fs::write(temporary_path(&path), "a leftover").unwrap();
        for content in ["first", "2nd"] {
            write_lazily(&path, content.as_bytes()).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(names(dir.path()), ["state"]);
        }
    }
}
