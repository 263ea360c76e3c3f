//! Removes a directory tree.
//!
//! Deeply nested directories are moved up, to where few directories are open above them, and removed there. Memory and
//! file descriptor use thus do not grow with depth, and there is no upward traversal that a container could redirect.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, DirEntry, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::Errno;

use crate::{DIRECTORY, LEVELS, enter, is_dots};

/// The depth limit when directories cannot be moved up.
const LEVELS_MAX: usize = 2 * LEVELS;

/// How often a directory is listed again because the last listing had entries. Where offsets are positions in a list, as
/// on some NFS servers, a listing skips entries once earlier ones are removed. The limit is for a process that keeps writing.
const PASSES_MAX: u8 = 64;

/// A directory that is being emptied.
struct Level {
    list: Dir,
    /// Its name in the parent directory.
    name: CString,
    /// An entry was moved here after the listing began.
    more: bool,
    /// The current listing has had an entry.
    had_entry: bool,
    passes: u8,
}

impl Level {
    fn new(list: Dir, name: CString) -> Self {
        Self { list, name, more: false, had_entry: false, passes: 0 }
    }

    /// Starts another listing if the one that has ended may have missed entries.
    fn list_again(&mut self) -> bool {
        let (more, had_entry) = (std::mem::take(&mut self.more), std::mem::take(&mut self.had_entry));
        if !more {
            if !had_entry || self.passes == PASSES_MAX {
                return false;
            }
            self.passes += 1;
        }
        self.list.rewind();
        true
    }
}

/// Removes a file, symlink or directory tree. A missing path is not an error.
///
/// # Errors
/// An entry cannot be removed. Mounts below `path` are left intact and cause `EBUSY`.
pub fn remove(path: &Path) -> io::Result<()> {
    remove_at(CWD, path)
}

/// Like [`remove`], with `path` relative to `dir`.
///
/// # Errors
/// See [`remove`].
pub fn remove_at(dir: impl AsFd, path: &Path) -> io::Result<()> {
    if is_removed(unlinkat(&dir, path, AtFlags::empty()))? {
        return Ok(());
    }
    // `path` itself may be a mount point, unlike the directories below it.
    match openat(&dir, path, DIRECTORY | OFlags::NOFOLLOW, Mode::empty()) {
        Ok(opened) => empty(Dir::new(opened)?, Dir::read)?,
        Err(Errno::NOENT) => return Ok(()),
        Err(error) => return Err(error.into()),
    }
    gone(unlinkat(&dir, path, AtFlags::REMOVEDIR))
}

/// Removes all that is in a directory. `read` returns the next entry of a listing.
fn empty(root: Dir, read: fn(&mut Dir) -> Option<rustix::io::Result<DirEntry>>) -> io::Result<()> {
    let mut levels = vec![Level::new(root, CString::default())];
    let mut number = 0;
    while let Some(level) = levels.last_mut() {
        let Some(entry) = read(&mut level.list) else {
            if level.list_again() {
                continue;
            }
            let done = levels.pop();
            if let (Some(done), Some(above)) = (done, levels.last()) {
                gone(unlinkat(above.list.fd()?, &done.name, AtFlags::REMOVEDIR))?;
            }
            continue;
        };
        let entry = entry?;
        let name = entry.file_name();
        level.had_entry |= !is_dots(name);
        if is_dots(name) || is_removed(unlinkat(level.list.fd()?, name, AtFlags::empty()))? {
            continue;
        }
        if levels.len() >= LEVELS && move_up(&mut levels, name, &mut number)? {
            continue;
        }
        if levels.len() == LEVELS_MAX {
            return Err(io::Error::other("directories are nested too deeply and cannot be moved up"));
        }
        let Some(level) = levels.last() else { break };
        match enter(level.list.fd()?, name) {
            Ok(below) => levels.push(Level::new(Dir::new(below)?, name.to_owned())),
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Moves a directory from the deepest level to the highest one that accepts it. Renames into another subvolume or quota
/// project fail.
fn move_up(levels: &mut [Level], name: &CStr, number: &mut u64) -> io::Result<bool> {
    let Some((last, above)) = levels.split_last_mut() else { return Ok(false) };
    for level in above {
        loop {
            *number += 1;
            match renameat(last.list.fd()?, name, level.list.fd()?, number.to_string()) {
                Ok(()) | Err(Errno::NOENT) => {
                    level.more = true;
                    return Ok(true);
                }
                // The name is taken.
                Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => {}
                Err(Errno::XDEV | Errno::NOSPC | Errno::DQUOT | Errno::MLINK) => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(false)
}

/// Whether the entry is gone. False means that it is a directory.
fn is_removed(answer: rustix::io::Result<()>) -> io::Result<bool> {
    match answer {
        Err(Errno::ISDIR) => Ok(false),
        other => gone(other).map(|()| true),
    }
}

fn gone(answer: rustix::io::Result<()>) -> io::Result<()> {
    match answer {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::nest;
    use nix::mount::{MsFlags, mount, umount};
    use std::fs;
    use std::os::unix::fs::symlink;

    fn check(place: &Path, levels: i64) {
        let tmp = tempfile::tempdir_in(place).unwrap();
        let (tree, outside) = (tmp.path().join("tree"), tmp.path().join("outside"));
        fs::create_dir_all(tree.join("1/2")).unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join("f"), "").unwrap();
        // Names that collide with those of moved directories.
        fs::write(tree.join("2"), "").unwrap();
        for (at, levels) in [("", levels), ("1", 100), ("1/2", 100)] {
            nest(&tree.join(at), "d", levels);
            symlink(&outside, tree.join(at).join("link")).unwrap();
        }
        remove(&tree).unwrap();
        assert!(!tree.exists() && outside.join("f").exists());
        remove(&tree).unwrap();
        symlink(&outside, &tree).unwrap();
        remove(&tree).unwrap();
        assert!(!tree.is_symlink() && outside.join("f").exists());
    }

    #[test]
    fn remove_deletes_trees_of_any_depth_and_nothing_outside() {
        check(&std::env::temp_dir(), 100);
        // Deep enough to overflow the stack of a recursive implementation. On tmpfs, because a disk would be slow.
        check(Path::new("/dev/shm"), 30_000);
    }

    #[test]
    fn entries_that_a_listing_skips_are_removed_too() {
        let tmp = tempfile::tempdir().unwrap();
        fs::create_dir(tmp.path().join("below")).unwrap();
        for number in 0..200 {
            fs::write(tmp.path().join(number.to_string()), "").unwrap();
            fs::write(tmp.path().join(format!("below/{number}")), "").unwrap();
        }
        let every_second = |list: &mut Dir| {
            let entry = list.read()?;
            if entry.as_ref().is_ok_and(|entry| !is_dots(entry.file_name())) {
                list.read();
            }
            Some(entry)
        };
        let root = Dir::new(openat(CWD, tmp.path(), DIRECTORY, Mode::empty()).unwrap()).unwrap();
        empty(root, every_second).unwrap();
        assert_eq!(fs::read_dir(tmp.path()).unwrap().count(), 0);
    }

    /// Needs root, as the kubelet and the runtime do.
    #[test]
    fn remove_fails_at_a_mount_point_and_keeps_its_content() {
        let tmp = tempfile::tempdir().unwrap();
        let (tree, disk) = (tmp.path().join("tree"), tmp.path().join("disk"));
        fs::create_dir_all(tree.join("mounted")).unwrap();
        fs::create_dir(&disk).unwrap();
        fs::write(disk.join("f"), "").unwrap();
        let none = None::<&str>;
        mount(Some(&disk), &tree.join("mounted"), none, MsFlags::MS_BIND, none).unwrap();
        let answer = remove(&tree);
        umount(&tree.join("mounted")).unwrap();
        assert_eq!(answer.unwrap_err().raw_os_error(), Some(nix::libc::EBUSY));
        assert!(disk.join("f").exists());
        remove(&tree).unwrap();
    }
}
