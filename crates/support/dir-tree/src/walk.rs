//! Walks a directory tree.
//!
//! At depth, the walk keeps only the positions to resume at and returns to them through `..`. A container may move
//! directories meanwhile; if `..` then leads elsewhere, the walk continues at the top.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

use rustix::fs::{Dir, Mode, openat};

use crate::{DIRECTORY, LEVELS, enter, is_dots};

/// A directory that is being read.
struct Level {
    list: Dir,
    /// The offset at which its listing continues.
    at: i64,
}

/// A directory that was closed to save descriptors: its device, inode and listing offset.
type ClosedDirectory = (u64, u64, i64);

/// Iterates over the names below a directory. A subdirectory's entries are included if it is
/// [entered](Walk::enter).
pub struct Walk {
    open: Vec<Level>,
    /// The closed directories between the first and the second open one.
    left: Vec<ClosedDirectory>,
}

impl Walk {
    /// # Errors
    /// `root` is not a directory, or cannot be read.
    pub fn new(root: OwnedFd) -> io::Result<Self> {
        Ok(Self { open: vec![Level { list: Dir::new(root)?, at: 0 }], left: Vec::new() })
    }

    /// The parent directory of the last entry.
    ///
    /// # Errors
    /// The walk is over.
    pub fn directory(&self) -> io::Result<BorrowedFd<'_>> {
        let level = self.open.last().ok_or(io::ErrorKind::NotFound)?;
        Ok(level.list.fd()?)
    }

    /// The depth of the last entry, not counting the root.
    #[must_use]
    pub fn depth(&self) -> usize {
        (self.open.len() + self.left.len()).saturating_sub(1)
    }

    /// Descends into the last entry, which is a directory.
    ///
    /// # Errors
    /// It is not a directory, is a mount point, or cannot be read.
    pub fn enter(&mut self, name: &CStr) -> io::Result<()> {
        let below = Dir::new(enter(self.directory()?, name)?)?;
        if self.open.len() == LEVELS {
            let far = self.open.remove(1);
            let stat = far.list.stat()?;
            self.left.push((stat.st_dev, stat.st_ino, far.at));
        }
        self.open.push(Level { list: below, at: 0 });
        Ok(())
    }

    /// Closes the directory that has been read, and opens the one above if that was closed before.
    fn leave(&mut self) {
        let done = self.open.pop();
        if self.open.len() != 1 {
            return;
        }
        if let (Some(done), Some(above)) = (done, self.left.pop()) {
            match back(&done, above) {
                Some(level) => self.open.push(level),
                None => self.left.clear(),
            }
        }
    }
}

impl Iterator for Walk {
    /// After an error, the rest of that directory is skipped.
    type Item = io::Result<CString>;

    fn next(&mut self) -> Option<Self::Item> {
        while let Some(level) = self.open.last_mut() {
            match level.list.read() {
                None => self.leave(),
                Some(Err(error)) => return Some(Err(error.into())),
                Some(Ok(entry)) => {
                    level.at = entry.offset();
                    if !is_dots(entry.file_name()) {
                        return Some(Ok(entry.file_name().to_owned()));
                    }
                }
            }
        }
        None
    }
}

/// Reopens the parent directory, if it is still the same one.
fn back(below: &Level, (device, inode, at): ClosedDirectory) -> Option<Level> {
    let mut list = openat(below.list.fd().ok()?, "..", DIRECTORY, Mode::empty()).and_then(Dir::new).ok()?;
    let stat = list.stat().ok()?;
    list.seek(at).ok()?;
    ((stat.st_dev, stat.st_ino) == (device, inode)).then_some(Level { list, at })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::nest;
    use rustix::fs::CWD;

    /// The directory comes before its neighbours in some lists, after them in others.
    #[test]
    fn walk_resumes_parent_directories_after_a_deep_descent() {
        for name in ["b", "m", "zz", "0", "longer", &"long".repeat(60)] {
            let tmp = tempfile::tempdir().unwrap();
            let files = nest(tmp.path(), name, 200);
            let mut walk = Walk::new(openat(CWD, tmp.path(), DIRECTORY, Mode::empty()).unwrap()).unwrap();
            let (mut seen, mut deepest) = (0, 0);
            while let Some(found) = walk.next() {
                let found = found.unwrap();
                seen += 1;
                deepest = deepest.max(walk.depth());
                if found.to_bytes() == name.as_bytes() {
                    walk.enter(&found).unwrap();
                }
            }
            assert_eq!((seen, deepest, walk.depth()), (files, 199, 0), "{name}");
            crate::remove(&tmp.path().join(name)).unwrap();
        }
    }
}
