//! Disk usage of a directory tree, as `du --one-file-system` and upstream's `DiskUsage` count it.
//!
//! Allocated blocks count, not lengths, so a hole uses nothing. An inode counts once, however many names it has.
//! Unlike in those two, a bind mount of the same file system is left out like any other mount.

use std::collections::HashSet;
use std::ffi::CStr;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;

use nix::fcntl::AtFlags;
use nix::libc::{S_IFDIR, S_IFMT};
use nix::sys::stat::{FileStat, fstatat, stat};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};
use rustix::io::Errno;

use crate::{DIRECTORY, Walk};

/// The unit of `st_blocks`.
const BLOCK_BYTES: i64 = 512;

/// Disk usage of a directory tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes on disk.
    pub bytes: i64,
    /// Inodes, including directories.
    pub files: i64,
}

/// Measures a directory with everything below it, or a single file.
///
/// # Errors
/// `root` cannot be read. Entries below it that are unreadable or vanish meanwhile are skipped.
pub fn held(root: &Path) -> io::Result<Usage> {
    held_if(root, |_| true)
}

/// Like [`held`], but counts only the inodes that `counts` accepts. Other directories are still entered.
///
/// # Errors
/// See [`held`].
pub fn held_if(root: &Path, counts: impl Fn(&FileStat) -> bool) -> io::Result<Usage> {
    let mut held = Usage::default();
    let mut linked = HashSet::new();
    let mut add = |found: &FileStat| {
        let has_other_names = found.st_nlink > 1 && !is_directory(found);
        if counts(found) && (!has_other_names || linked.insert((found.st_dev, found.st_ino))) {
            held.bytes += found.st_blocks * BLOCK_BYTES;
            held.files += 1;
        }
    };
    let top = stat(root)?;
    add(&top);
    if !is_directory(&top) {
        return Ok(held);
    }
    let mut walk = Walk::new(openat(CWD, root, DIRECTORY, Mode::empty())?)?;
    while let Some(name) = walk.next() {
        let Ok(name) = name else { continue };
        let Ok(found) = fstatat(walk.directory()?, name.as_c_str(), AtFlags::AT_SYMLINK_NOFOLLOW) else {
            continue;
        };
        let is_elsewhere = if is_directory(&found) {
            found.st_dev != top.st_dev
                || walk.enter(&name).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
        } else {
            // On overlayfs, a file may have the device of its layer.
            found.st_dev != top.st_dev && is_mount_point(walk.directory()?, &name)
        };
        if !is_elsewhere {
            add(&found);
        }
    }
    Ok(held)
}

/// Whether an inode is a directory.
#[must_use]
pub fn is_directory(found: &FileStat) -> bool {
    found.st_mode & S_IFMT == S_IFDIR
}

fn is_mount_point(above: BorrowedFd<'_>, name: &CStr) -> bool {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    matches!(openat2(above, name, flags, Mode::empty(), ResolveFlags::NO_XDEV), Err(Errno::XDEV))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::nest;
    use nix::mount::{MsFlags, mount, umount};
    use std::fs;

    fn du(path: &Path) -> Usage {
        let count = |unit: &str| {
            let output = std::process::Command::new("du").args(["-sx", unit]).arg(path).output().unwrap();
            String::from_utf8(output.stdout).unwrap().split('\t').next().unwrap().parse().unwrap()
        };
        Usage { bytes: count("--block-size=1"), files: count("--inodes") }
    }

    #[test]
    fn disk_usage_matches_du() {
        for place in [std::env::temp_dir(), "/dev/shm".into()] {
            let tmp = tempfile::tempdir_in(place).unwrap();
            let at = |name: &str| tmp.path().join(name);
            fs::create_dir_all(at("volume/a/empty")).unwrap();
            fs::write(at("volume/file"), vec![1; 100_000]).unwrap();
            fs::write(at("outside"), vec![1; 50_000]).unwrap();
            for (file, link) in [("volume/file", "1"), ("volume/file", "a/2"), ("outside", "3")] {
                fs::hard_link(at(file), at("volume").join(link)).unwrap();
            }
            fs::File::create(at("volume/sparse")).unwrap().set_len(1 << 30).unwrap();
            std::os::unix::fs::symlink("long".repeat(100), at("volume/symlink")).unwrap();
            nix::unistd::mkfifo(&at("volume/fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
            // Some file systems settle a file's blocks only when they write it.
            for file in ["volume/file", "outside"] {
                fs::File::open(at(file)).unwrap().sync_all().unwrap();
            }
            for path in ["volume", "volume/a/empty", "volume/file"].map(at) {
                assert_eq!(held(&path).unwrap(), du(&path), "{}", path.display());
            }
            assert_eq!(held_if(&at("volume"), |found| !is_directory(found)).unwrap().files, 5);
        }
    }

    /// Needs root, as the kubelet and the runtime do.
    #[test]
    fn disk_usage_excludes_mounts() {
        let (tmp, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap());
        let (volume, same) = (tmp.path().join("volume"), tmp.path().join("same"));
        for dir in [&same, &volume, &volume.join("same"), &volume.join("other")] {
            fs::create_dir(dir).unwrap();
        }
        for dir in [&same, other.path(), &volume] {
            fs::write(dir.join("file"), vec![1; 1 << 20]).unwrap();
        }
        let file = other.path().join("file");
        let mounts = [(same.as_path(), "same"), (other.path(), "other"), (file.as_path(), "file")];
        let none = None::<&str>;
        for (source, name) in mounts {
            mount(Some(source), &volume.join(name), none, MsFlags::MS_BIND, none).unwrap();
        }
        let found = held(&volume);
        for (_, name) in mounts {
            umount(&volume.join(name)).unwrap();
        }
        assert_eq!(found.unwrap().files, 1);
    }

    #[test]
    fn entries_that_vanish_are_skipped() {
        let tmp = tempfile::tempdir().unwrap();
        let names = ["a", "b", "c"].map(|name| tmp.path().join(name));
        names.iter().for_each(|name| fs::write(name, "").unwrap());
        let remove_all = |found: &FileStat| {
            if !is_directory(found) {
                names.iter().for_each(|name| fs::remove_file(name).unwrap());
            }
            true
        };
        assert_eq!(held_if(tmp.path(), remove_all).unwrap().files, 2);
    }

    #[test]
    fn disk_usage_counts_the_subtree_and_follows_no_symlink() {
        let tmp = tempfile::tempdir().unwrap();
        let (volume, outside) = (tmp.path().join("volume"), tmp.path().join("outside"));
        fs::create_dir_all(volume.join("a/b")).unwrap();
        fs::create_dir(&outside).unwrap();
        let before = held(&volume).unwrap();
        fs::write(outside.join("large"), vec![1; 1 << 20]).unwrap();
        std::os::unix::fs::symlink(&outside, volume.join("link")).unwrap();
        fs::write(volume.join("a/b/f"), vec![1; 100_000]).unwrap();
        let after = held(&volume).unwrap();
        let grown = after.bytes - before.bytes;
        assert!((100_000..200_000).contains(&grown), "{grown}");
        assert_eq!((before.files, after.files), (3, 5));
        assert!(held(&tmp.path().join("none")).is_err());
    }

    #[test]
    fn disk_usage_counts_files_deeper_than_path_max() {
        let tmp = tempfile::tempdir().unwrap();
        let volume = tmp.path().join("volume");
        let mut files = 1;
        for place in ["b", "m", "y"] {
            fs::create_dir_all(volume.join(place)).unwrap();
            files += 1 + nest(&volume.join(place), &"long".repeat(60), 200);
        }
        assert_eq!(held(&volume).unwrap().files, files);
        crate::remove(&volume).unwrap();
    }
}
