//! The native snapshotter: a root filesystem is a copy of the image's merged layers.
//!
//! Layers are merged before anything is written, so each name is created once, and hidden files are never copied. The
//! copy descends only into directories, on both sides, so an image's symlinks are never followed.
//!
//! A container's changes are the files whose ctime is later than the end of the copy. Unlike in containerd, the copy
//! itself does not count as the container's disk usage, so that `ephemeral-storage` limits mean the same as with
//! overlayfs.
//!
//! Pods with `hostUsers: false` need a filesystem with idmapped mounts here too. This snapshotter is tested on
//! overlayfs, XFS and a FUSE filesystem without extended attributes.

use std::collections::HashMap;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::sys::stat::{FileStat, Mode, mkdirat};
use nix::unistd::linkat;

use crate::copies::{copy_file, copy_metadata, open_below};
use crate::images::LowerLayers;
use isopod_shim::error::{Context, Error};
use isopod_shim::userns::Mapping;

/// The file in a container's directory whose mtime is the end of the copy.
const COPIED: &str = "copied";

/// Copies the merged layers into an empty directory. With a mapping, files get the owners that the pod's user namespace
/// shows as those of the image.
pub(super) fn copy(layers: LowerLayers, target: &Path, mapping: Option<&Mapping>) -> Result<(), Error> {
    let format = layers.format;
    let root = File::open(target).what(|| format!("open {}", target.display()))?;
    // The first copy of each hard-linked file, by device and inode.
    let mut linked: HashMap<(u64, u64), PathBuf> = HashMap::new();
    // Each directory's path in the copy, its source in the highest layer, and its content.
    let mut pending: Vec<(PathBuf, Option<PathBuf>, LowerLayers)> = vec![(PathBuf::new(), None, layers)];
    while let Some((path, source, content)) = pending.pop() {
        let what = || format!("copy /{} of the image", path.display());
        let dir = open_below(root.as_fd(), &path).what(what)?;
        for (name, entry) in content.entries().what(what)? {
            let (name, metadata) = (name.as_os_str(), &entry.metadata);
            if metadata.is_dir() {
                mkdirat(&dir, name, Mode::S_IRWXU).what(what)?;
                pending.push((path.join(name), Some(entry.path), entry.content));
                continue;
            }
            if metadata.nlink() > 1 {
                if let Some(first) = linked.get(&(metadata.dev(), metadata.ino())) {
                    linkat(&root, first.as_path(), &dir, name, AtFlags::empty()).what(what)?;
                    continue;
                }
                linked.insert((metadata.dev(), metadata.ino()), path.join(name));
            }
            copy_file(AT_FDCWD, entry.path.as_os_str(), dir.as_fd(), name, mapping)?;
        }
        // Last, since adding entries changes a directory's mtime.
        if let Some(source) = source {
            copy_metadata(&File::open(source).what(what)?, &dir, mapping)?;
            format.remove_copied_mark(dir.as_fd()).what(what)?;
        }
    }
    Ok(())
}

/// When a root filesystem was copied, in seconds and nanoseconds. It is read from a file's timestamp, since an NFS
/// server has its own clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CopyTime(i64, i64);

impl CopyTime {
    /// Records that the copy in a container's directory is complete.
    pub(super) fn record(container_dir: &Path) -> Result<(), Error> {
        let path = container_dir.join(COPIED);
        File::create(&path).map(drop).what(|| format!("create {}", path.display()))
    }

    /// `None` if the container's root filesystem is not a copy.
    pub(super) fn read(container_dir: &Path) -> Option<Self> {
        let metadata = std::fs::metadata(container_dir.join(COPIED)).ok()?;
        Some(Self(metadata.mtime(), metadata.mtime_nsec()))
    }

    /// Whether a file was created or changed after the copy.
    pub(crate) fn is_changed(self, stat: &FileStat) -> bool {
        (stat.st_ctime, stat.st_ctime_nsec) > (self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::attributes;
    use crate::layer_format::{FORMATS, LayerFormat};
    use isopod_shim::userns::Range;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, lchown, symlink};

    /// Creates these directories, `bottom`, `top` and `copy`.
    fn directories(names: &[&str]) -> tempfile::TempDir {
        let tmp = tempfile::tempdir_in("/var/tmp").unwrap();
        for name in names.iter().chain(&["bottom", "top", "copy"]) {
            fs::create_dir_all(tmp.path().join(name)).unwrap();
        }
        tmp
    }

    fn copy_layers(dir: &Path, format: LayerFormat, mapping: Option<&Mapping>) {
        let layers = LowerLayers::new(vec![dir.join("top"), dir.join("bottom")], format);
        copy(layers, &dir.join("copy"), mapping).unwrap();
    }

    #[test]
    fn layer_copy_keeps_metadata_and_drops_whiteout_markers() {
        for format in FORMATS {
            let tmp = directories(&["bottom/d/hidden", "bottom/gone", "top/d"]);
            let at = |path: &str| tmp.path().join(path);
            format.make_whiteout(AT_FDCWD, at("top/gone").as_os_str()).unwrap();
            format.make_opaque(File::open(at("top/d")).unwrap().as_fd()).unwrap();
            fs::write(at("top/d/tool"), "content").unwrap();
            fs::hard_link(at("top/d/tool"), at("top/same")).unwrap();
            for (path, mode) in [("top/d/tool", 0o4711), ("top/d", 0o3770)] {
                lchown(at(path), Some(7), Some(8)).unwrap();
                fs::set_permissions(at(path), fs::Permissions::from_mode(mode)).unwrap();
            }
            let capability = [0x0200_0001u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
            let xattrs = [("security.capability", capability), ("user.note", b"x".to_vec())];
            for (name, value) in &xattrs {
                attributes::set_at(&at("top/same"), name, value).unwrap();
            }
            copy_layers(tmp.path(), format, None);
            for path in ["d", "d/tool", "same"] {
                let facts = |dir: &str| {
                    let m = fs::symlink_metadata(at(dir).join(path)).unwrap();
                    (m.mode(), m.uid(), m.gid(), m.nlink(), m.mtime(), m.mtime_nsec())
                };
                assert_eq!(facts("copy"), facts("top"), "{path}");
            }
            for (name, value) in xattrs {
                assert_eq!(attributes::get(&at("copy/d/tool"), name).unwrap(), Some(value));
            }
            assert_eq!(["copy", "copy/d"].map(|dir| fs::read_dir(at(dir)).unwrap().count()), [2, 1]);
            assert!(!format.is_opaque(&at("copy/d")).unwrap());
        }
    }

    #[test]
    fn symlinks_are_not_followed() {
        let tmp = directories(&["outside/private", "top/a/new", "bottom/b/old"]);
        let at = |path: &str| tmp.path().join(path);
        for link in ["bottom/a", "top/b"] {
            symlink(at("outside"), at(link)).unwrap();
        }
        copy_layers(tmp.path(), LayerFormat::Portable, None);
        assert!(at("copy/a/new").is_dir() && !at("copy/a").is_symlink() && !at("copy/a/private").exists());
        assert_eq!(fs::read_link(at("copy/b")).unwrap(), at("outside"));
        assert_eq!(fs::read_dir(at("outside")).unwrap().count(), 1);
    }

    #[test]
    fn owners_are_shifted_into_the_range_of_a_pod() {
        let tmp = directories(&["top/d"]);
        // The group would be one of the pod's if it were kept.
        lchown(tmp.path().join("top/d"), Some(7), Some(100_001)).unwrap();
        let range = Range { first: 100_000, count: 1 << 16 };
        copy_layers(tmp.path(), LayerFormat::Portable, Some(&Mapping { uids: range, gids: range }));
        let found = fs::metadata(tmp.path().join("copy/d")).unwrap();
        assert_eq!((found.uid(), found.gid()), (100_007, 65534));
    }
}
