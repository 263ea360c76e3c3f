//! A temporary directory for targets that write files, which contains even code whose guards are broken.
//!
//! Targets may run as root, so raw input never becomes a path. A path from [`Scratch::path`] has at most one `..`, at
//! its start, and an absolute one begins inside the temporary directory. Each link can therefore lead one level higher
//! than the links before it, and the working directories are nested more deeply than all links together can climb.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use crate::Input;

/// The levels above the working directories.
const DEPTH: usize = Scratch::ENTRIES_MAX + 4;
/// A directory beside the working directories, and a file in it, for paths to aim at.
const OUTSIDE: &str = "outside";
const SECRET: &str = "secret";

/// A private temporary directory. It is enough for a target whose input names no path.
pub fn temporary_directory() -> tempfile::TempDir {
    let mut builder = tempfile::Builder::new();
    builder.permissions(Permissions::from_mode(0o700));
    // Creating and removing directories on a disk would take most of a target's time.
    builder.tempdir_in("/dev/shm").or_else(|_| builder.tempdir()).expect("a temporary directory")
}

/// Working directories for paths from the input. They are removed when this is dropped.
pub struct Scratch {
    top: tempfile::TempDir,
    /// The parent of the working directories.
    inner: PathBuf,
}

impl Default for Scratch {
    fn default() -> Self {
        let top = temporary_directory();
        let inner = (0..DEPTH).fold(top.path().to_owned(), |path, _| path.join("_"));
        fs::create_dir_all(inner.join(OUTSIDE)).expect("new directories");
        fs::write(inner.join(OUTSIDE).join(SECRET), SECRET).expect("a new file");
        Self { top, inner }
    }
}

impl Scratch {
    /// The most files, directories and links that a target may ask for in one `Scratch`.
    pub const ENTRIES_MAX: usize = 12;

    /// A directory of this name for the target's own use.
    pub fn directory(&self, name: &str) -> PathBuf {
        let path = self.inner.join(name);
        fs::create_dir(&path).expect("a new directory");
        path
    }

    /// A path of up to three of these names, which may aim outside of its working directory.
    ///
    /// It reads the start (6 for `..`, 7 for an absolute path), the number of names, and the index of each.
    pub fn path(&self, input: &mut Input<'_>, names: &[&str]) -> PathBuf {
        assert!(names.iter().all(|name| !name.contains('/') && *name != ".."), "only plain names are safe");
        let mut path = match input.below(8) {
            6 => PathBuf::from(".."),
            7 => self.inner.join(OUTSIDE),
            _ => PathBuf::new(),
        };
        let names = [names, &[OUTSIDE, SECRET]].concat();
        for _ in 0..input.below(4) {
            path.push(names[input.below(names.len())]);
        }
        path
    }

    /// Calls `write`, which may change only what is in `directory`.
    ///
    /// # Panics
    /// Anything else has changed.
    pub fn confine<T>(&self, directory: &Path, write: impl FnOnce() -> T) -> T {
        let before = self.listing(directory);
        let outcome = write();
        let after = self.listing(directory);
        let changed = after.iter().find(|entry| !before.contains(entry));
        assert!(before == after, "written outside of the target directory: {changed:?}");
        outcome
    }

    /// The paths and metadata of everything but one directory.
    fn listing(&self, except: &Path) -> Vec<(PathBuf, [u64; 6])> {
        let (mut all, mut pending) = (Vec::new(), vec![self.top.path().to_owned()]);
        while let Some(path) = pending.pop() {
            let found = fs::symlink_metadata(&path).expect("a listed file");
            if found.is_dir() {
                let entries = fs::read_dir(&path).expect("a readable directory");
                let paths = entries.map(|entry| entry.expect("an entry").path());
                pending.extend(paths.filter(|path| path != except));
            }
            let (mode, uid) = (found.mode().into(), found.uid().into());
            let [modified, changed] = [found.mtime(), found.ctime_nsec()].map(i64::cast_unsigned);
            all.push((path, [found.ino(), found.len(), mode, uid, modified, changed]));
        }
        all.sort();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "written outside of the target directory")]
    fn a_write_outside_the_scratch_directory_is_detected() {
        let scratch = Scratch::default();
        let directory = scratch.directory("own");
        let path = directory.join(scratch.path(&mut Input::new(&[6, 1, 0]), &["new"]));
        scratch.confine(&directory, || fs::write(path, "").unwrap());
    }
}
