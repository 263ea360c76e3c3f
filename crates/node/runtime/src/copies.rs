//! Copies files while preserving owner, mode, timestamps, extended attributes and hard links.
//!
//! All access goes through file descriptors, and symlinks are never followed.

use isopod_dir_tree::open_confined;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::dir::Dir;
use nix::fcntl::{AtFlags, OFlag, OpenHow, ResolveFlag, openat, readlinkat};
use nix::libc;
use nix::sys::stat::{
    FchmodatFlags, FileStat, Mode, SFlag, UtimensatFlags, fchmod, fchmodat, fstat, fstatat, futimens,
    mkdirat, mknodat, utimensat,
};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, Whence, fchown, fchownat, linkat, lseek, symlinkat};

use crate::attributes;
use isopod_shim::error::{Context, Error};
use isopod_shim::userns::Mapping;

/// The host's owner of a file whose ID a pod's user namespace lacks. The pod sees it as `nobody`, as it does in an
/// idmapped mount.
const UNMAPPED_ID: u32 = 65534;

fn kind(stat: &FileStat) -> libc::mode_t {
    stat.st_mode & libc::S_IFMT
}

fn mode(stat: &FileStat) -> Mode {
    Mode::from_bits_truncate(stat.st_mode & 0o7777)
}

/// The owner of a copy. `mapping` shifts it into a pod's ID range.
fn owner(stat: &FileStat, mapping: Option<&Mapping>) -> (Uid, Gid) {
    let uid = mapping.map_or(Some(stat.st_uid), |mapping| mapping.uids.on_node(stat.st_uid));
    let gid = mapping.map_or(Some(stat.st_gid), |mapping| mapping.gids.on_node(stat.st_gid));
    (Uid::from_raw(uid.unwrap_or(UNMAPPED_ID)), Gid::from_raw(gid.unwrap_or(UNMAPPED_ID)))
}

fn times(stat: &FileStat) -> (TimeSpec, TimeSpec) {
    (TimeSpec::new(stat.st_atime, stat.st_atime_nsec), TimeSpec::new(stat.st_mtime, stat.st_mtime_nsec))
}

/// Copies the metadata of an open file or directory. The owner comes first, since `chown` clears the set-ID bits and
/// capabilities.
pub(crate) fn copy_metadata(
    from: &impl AsFd,
    to: &impl AsFd,
    mapping: Option<&Mapping>,
) -> Result<(), Error> {
    let what = || "copy owner, mode and attributes".to_owned();
    let stat = fstat(from).what(what)?;
    let (uid, gid) = owner(&stat, mapping);
    fchown(to, Some(uid), Some(gid)).what(what)?;
    fchmod(to, mode(&stat)).what(what)?;
    attributes::copy(&from.as_fd(), &to.as_fd()).what(what)?;
    let (accessed, modified) = times(&stat);
    futimens(to, &accessed, &modified).what(what)
}

/// Copies a regular file, symlink or special file to a directory in which the name is unused. Returns its size.
pub(crate) fn copy_file(
    from: BorrowedFd<'_>,
    name: &OsStr,
    to: BorrowedFd<'_>,
    new_name: &OsStr,
    mapping: Option<&Mapping>,
) -> Result<u64, Error> {
    let what = || format!("copy {}", name.display());
    let stat = fstatat(from, name, AtFlags::AT_SYMLINK_NOFOLLOW).what(what)?;
    if kind(&stat) == libc::S_IFREG {
        let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let mut content = File::from(openat(from, name, flags, Mode::empty()).what(what)?);
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let mode = Mode::from_bits_truncate(0o600);
        let mut copy = File::from(openat(to, new_name, flags, mode).what(what)?);
        copy_content(&mut content, &mut copy, &stat).what(what)?;
        copy_metadata(&content, &copy, mapping)?;
        return Ok(stat.st_size.unsigned_abs());
    }
    if kind(&stat) == libc::S_IFLNK {
        let target = readlinkat(from, name).what(what)?;
        symlinkat(target.as_os_str(), to, new_name).what(what)?;
    } else {
        let kind = SFlag::from_bits_truncate(kind(&stat));
        mknodat(to, new_name, kind, mode(&stat), stat.st_rdev).what(what)?;
    }
    let (uid, gid) = owner(&stat, mapping);
    fchownat(to, new_name, Some(uid), Some(gid), AtFlags::AT_SYMLINK_NOFOLLOW).what(what)?;
    if kind(&stat) != libc::S_IFLNK {
        fchmodat(to, new_name, mode(&stat), FchmodatFlags::FollowSymlink).what(what)?;
    }
    let (accessed, modified) = times(&stat);
    utimensat(to, new_name, &accessed, &modified, UtimensatFlags::NoFollowSymlink).what(what)?;
    Ok(0)
}

/// Copies a file's data and keeps its holes. `io::copy` uses `copy_file_range`, which reflinks on XFS and Btrfs, and
/// copies on the server with NFS 4.2.
fn copy_content(from: &mut File, to: &mut File, stat: &FileStat) -> io::Result<()> {
    if stat.st_blocks.saturating_mul(512) >= stat.st_size {
        return io::copy(from, to).map(drop);
    }
    let mut end = 0;
    while end < stat.st_size {
        let start = match lseek(&*from, end, Whence::SeekData) {
            Err(nix::Error::ENXIO) => break,
            other => other?,
        };
        end = lseek(&*from, start, Whence::SeekHole)?.max(start + 1);
        from.seek(SeekFrom::Start(start.unsigned_abs()))?;
        to.seek(SeekFrom::Start(start.unsigned_abs()))?;
        io::copy(&mut (&*from).take(end.abs_diff(start)), to)?;
    }
    to.set_len(stat.st_size.unsigned_abs())
}

/// Opens a directory below `root` for listing.
pub(crate) fn open_below(root: BorrowedFd<'_>, path: &Path) -> nix::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS);
    open_confined(root, path, how)
}

/// Recursively copies a directory into an empty one.
pub(crate) fn copy_tree(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> Result<(), Error> {
    // The first copy of each hard-linked file, by device and inode.
    let mut linked: HashMap<(u64, u64), PathBuf> = HashMap::new();
    // Whole paths instead of recursion: a deep tree takes neither stack nor descriptors.
    let mut dirs = vec![PathBuf::new()];
    let mut next = 0;
    while let Some(dir) = dirs.get(next).cloned() {
        next += 1;
        let what = || format!("copy {}", dir.display());
        let (source, target) = (open_below(from, &dir).what(what)?, open_below(to, &dir).what(what)?);
        for entry in Dir::from_fd(source.try_clone().what(what)?).what(what)?.iter() {
            let entry = entry.what(what)?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }
            let path = dir.join(name);
            let stat = fstatat(&source, name, AtFlags::AT_SYMLINK_NOFOLLOW).what(what)?;
            if kind(&stat) == libc::S_IFDIR {
                mkdirat(&target, name, Mode::from_bits_truncate(0o700)).what(what)?;
                dirs.push(path);
                continue;
            }
            if stat.st_nlink > 1 {
                if let Some(first) = linked.get(&(stat.st_dev, stat.st_ino)) {
                    linkat(to, first.as_path(), &target, name, AtFlags::empty()).what(what)?;
                    continue;
                }
                linked.insert((stat.st_dev, stat.st_ino), path);
            }
            copy_file(source.as_fd(), name, target.as_fd(), name, None)?;
        }
    }
    // Last and deepest first, since adding entries changes a directory's mtime.
    for dir in dirs.iter().rev() {
        let what = || format!("copy {}", dir.display());
        copy_metadata(&open_below(from, dir).what(what)?, &open_below(to, dir).what(what)?, None)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown, symlink};

    #[test]
    fn copy_keeps_sparse_files_sparse() {
        use std::os::unix::fs::FileExt;
        let tmp = tempfile::tempdir_in("/var/tmp").unwrap();
        let file = File::create(tmp.path().join("sparse")).unwrap();
        file.write_all_at(b"one", 5).unwrap();
        file.write_all_at(b"two", 4 << 20).unwrap();
        file.set_len(8 << 20).unwrap();
        let dir = File::open(tmp.path()).unwrap();
        copy_file(dir.as_fd(), OsStr::new("sparse"), dir.as_fd(), OsStr::new("copy"), None).unwrap();
        let read = |name: &str| std::fs::read(tmp.path().join(name)).unwrap();
        assert!(read("copy") == read("sparse"));
        assert!(std::fs::metadata(tmp.path().join("copy")).unwrap().blocks() < 1024);
    }

    #[test]
    fn tree_copy_preserves_file_types_links_and_metadata() {
        let tmp = tempfile::tempdir_in("/var/tmp").unwrap();
        let (from, to) = (tmp.path().join("from"), tmp.path().join("to"));
        std::fs::create_dir_all(from.join("deep/er")).unwrap();
        std::fs::create_dir(&to).unwrap();
        std::fs::write(from.join("deep/file"), "content").unwrap();
        std::fs::hard_link(from.join("deep/file"), from.join("same")).unwrap();
        symlink("/etc/passwd", from.join("link")).unwrap();
        nix::unistd::mkfifo(&from.join("pipe"), Mode::from_bits_truncate(0o640)).unwrap();
        attributes::set(&File::open(from.join("deep/file")).unwrap(), "user.note", b"x").unwrap();
        for (path, owner, mode) in [("deep/file", 7, 0o4711), ("deep", 8, 0o1777), ("", 9, 0o750)] {
            chown(from.join(path), Some(owner), Some(owner + 1)).unwrap();
            std::fs::set_permissions(from.join(path), std::fs::Permissions::from_mode(mode)).unwrap();
        }
        copy_tree(File::open(&from).unwrap().as_fd(), File::open(&to).unwrap().as_fd()).unwrap();
        let look = |path: &str| std::fs::symlink_metadata(to.join(path)).unwrap();
        for path in ["", "deep", "deep/er", "deep/file", "same", "link", "pipe"] {
            let (old, new) = (std::fs::symlink_metadata(from.join(path)).unwrap(), look(path));
            let facts =
                |m: &std::fs::Metadata| (m.mode(), m.uid(), m.gid(), m.nlink(), m.mtime(), m.mtime_nsec());
            assert_eq!(facts(&new), facts(&old), "{path}");
        }
        assert_eq!(std::fs::read(to.join("same")).unwrap(), b"content");
        assert_eq!(look("same").ino(), look("deep/file").ino());
        assert_eq!(std::fs::read_link(to.join("link")).unwrap(), Path::new("/etc/passwd"));
        assert!(look("pipe").file_type().is_fifo());
        assert_eq!(attributes::get(&to.join("same"), "user.note").unwrap().unwrap(), b"x");
    }
}
