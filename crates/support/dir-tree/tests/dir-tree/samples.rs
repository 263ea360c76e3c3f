//! Trees for tests, and their descriptions.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown, lchown, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use isopod_dir_tree::copy::{Kind, Source, walk};
use isopod_dir_tree::transfer::Time;
use rustix::fs::{CWD, FileType, Mode, XattrFlags, mknodat, setxattr};
use sha2::{Digest, Sha256};

/// A time at which every file has settled.
pub(crate) const MUCH_LATER: Time = (1 << 40, 0);
pub(crate) const SPARSE_BYTES: u64 = 24 << 20;

/// A directory on a disk: on tmpfs no file settles.
pub(crate) fn scratch() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Bytes that neither compress nor repeat.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let blocks =
        (0_u64..).flat_map(|index| Sha256::digest([seed, index].map(u64::to_be_bytes).as_flattened()));
    blocks.take(length).collect()
}

/// Creates a tree with every kind of entry and metadata.
pub(crate) fn create_varied(root: &Path) {
    let odd = root.join(OsStr::from_bytes(b"caf\xe9 \"\\\n\x01"));
    fs::create_dir_all(root.join("a/empty")).unwrap();
    fs::create_dir(root.join("a-b")).unwrap();
    fs::write(root.join("a/large"), noise(1, 3 << 20)).unwrap();
    fs::write(root.join("a/none"), "").unwrap();
    fs::write(&odd, "odd").unwrap();
    fs::hard_link(root.join("a/large"), root.join("a-b/again")).unwrap();
    symlink(OsStr::from_bytes(b"/etc/\xff"), root.join("link")).unwrap();
    lchown(root.join("link"), Some(7), Some(8)).unwrap();
    mknodat(CWD, root.join("pipe"), FileType::Fifo, Mode::from_raw_mode(0o640), 0).unwrap();
    let sparse = File::create(root.join("sparse")).unwrap();
    sparse.write_all_at(b"middle", SPARSE_BYTES / 2).unwrap();
    sparse.set_len(SPARSE_BYTES).unwrap();
    sparse.set_modified(UNIX_EPOCH - Duration::new(86_400, 250)).unwrap();
    for (path, mode) in [(odd, 0o6750), (root.join("a"), 0o3777), (root.to_owned(), 0o750)] {
        chown(&path, Some(999), Some(70_000)).unwrap();
        setxattr(&path, "user.note", b"\0\xff", XattrFlags::empty()).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    }
}

/// One line for each entry, with all that a copy must keep.
pub(crate) fn describe(root: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let described = walk(&Source::plain(root), &mut |entry, _| {
        let content =
            matches!(entry.kind, Kind::File { .. }).then(|| fs::read(root.join(&entry.path)).unwrap());
        lines.push(format!("{entry:?} {:x}", Sha256::digest(content.unwrap_or_default())));
        Ok(())
    });
    described.unwrap();
    lines
}

/// Whether the sparse file of [`create_varied`] has its holes.
pub(crate) fn has_holes(root: &Path) -> bool {
    fs::metadata(root.join("sparse")).unwrap().blocks() * 512 < 1 << 20
}
