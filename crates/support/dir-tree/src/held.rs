//! Disk usage of a directory tree.

use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, FileType, Mode, openat, statat};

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

/// Measures everything below a directory.
///
/// # Errors
/// `root` cannot be read. Unreadable entries below it are skipped.
pub fn held(root: &Path) -> io::Result<Usage> {
    let mut walk = Walk::new(openat(CWD, root, DIRECTORY, Mode::empty())?)?;
    let mut held = Usage::default();
    while let Some(name) = walk.next() {
        let Ok(name) = name else { continue };
        let Ok(found) = statat(walk.directory()?, &name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
        held.bytes += found.st_blocks * BLOCK_BYTES;
        held.files += 1;
        if FileType::from_raw_mode(found.st_mode) == FileType::Directory {
            let _ = walk.enter(&name);
        }
    }
    Ok(held)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::nest;
    use std::fs;

    #[test]
    fn counts_what_is_below_and_nothing_else() {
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
        assert_eq!((before.files, after.files), (2, 4));
        assert!(held(&tmp.path().join("none")).is_err());
    }

    #[test]
    fn counts_where_no_path_leads() {
        let tmp = tempfile::tempdir().unwrap();
        let volume = tmp.path().join("volume");
        let mut files = 0;
        for place in ["b", "m", "y"] {
            fs::create_dir_all(volume.join(place)).unwrap();
            files += 1 + nest(&volume.join(place), &"long".repeat(60), 200);
        }
        assert_eq!(held(&volume).unwrap().files, files);
        crate::remove(&volume).unwrap();
    }
}
