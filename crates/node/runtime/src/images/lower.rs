//! Looks up a path in the lower layers, merged as overlayfs would merge them.
//!
//! A layer archive may contain a file without its parent directories, or a hard link without its target. Both are then
//! found in the lower layers.

use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::attributes;

/// The xattr that makes a directory opaque, hiding those of the same name in lower layers.
pub(super) const OPAQUE: &str = "trusted.overlay.opaque";

/// The layers, the top first. Nothing changes them once they are unpacked.
#[derive(Debug, Default)]
pub(crate) struct LowerLayers(Vec<PathBuf>);

impl LowerLayers {
    pub(crate) fn new(layers: Vec<PathBuf>) -> Self {
        Self(layers)
    }

    /// The file, link or directory at a path, without following links.
    pub(super) fn find(&self, path: &Path) -> std::io::Result<Option<(PathBuf, Metadata)>> {
        let mut dirs = self.0.clone();
        let mut found = None;
        for name in path {
            found = None;
            let mut merged = Vec::new();
            for dir in dirs {
                let path = dir.join(name);
                let metadata = match std::fs::symlink_metadata(&path) {
                    Ok(metadata) => metadata,
                    Err(e) if e.kind() == ErrorKind::NotFound => continue,
                    Err(e) => return Err(e),
                };
                let is_first = merged.is_empty();
                if !metadata.is_dir() {
                    // A non-directory hides lower layers, and is itself hidden by a directory in a higher one.
                    if is_first && !is_whiteout(&metadata) {
                        found = Some((path, metadata));
                    }
                    break;
                }
                if is_first {
                    found = Some((path.clone(), metadata));
                }
                let is_opaque = attributes::get(&path, OPAQUE)?.is_some();
                merged.push(path);
                if is_opaque {
                    break;
                }
            }
            dirs = merged;
        }
        Ok(found)
    }
}

/// Whether the file is an overlayfs whiteout.
pub(super) fn is_whiteout(metadata: &Metadata) -> bool {
    metadata.file_type().is_char_device() && metadata.rdev() == 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::stat::{Mode, SFlag, mknod};

    #[test]
    fn merged_as_overlayfs_does() {
        let tmp = tempfile::tempdir_in("/var/tmp").unwrap();
        let [top, middle, bottom] = ["top", "middle", "bottom"].map(|name| tmp.path().join(name));
        for (layer, dirs) in
            [(&top, "d gone"), (&middle, "d opaque gone2"), (&bottom, "d opaque gone/x gone2/x")]
        {
            for dir in dirs.split(' ') {
                std::fs::create_dir_all(layer.join(dir)).unwrap();
            }
        }
        std::fs::write(bottom.join("d/file"), "").unwrap();
        std::fs::write(bottom.join("opaque/file"), "").unwrap();
        std::fs::remove_dir(middle.join("gone2")).unwrap();
        for gone in [middle.join("gone"), middle.join("gone2")] {
            mknod(&gone, SFlag::S_IFCHR, Mode::empty(), 0).unwrap();
        }
        attributes::set(&std::fs::File::open(middle.join("opaque")).unwrap(), OPAQUE, b"y").unwrap();
        let lower = LowerLayers::new(vec![top.clone(), middle.clone(), bottom.clone()]);
        let find = |path: &str| lower.find(Path::new(path)).unwrap().map(|(path, _)| path);
        assert_eq!(find("d"), Some(top.join("d")));
        assert_eq!(find("d/file"), Some(bottom.join("d/file")));
        assert_eq!(find("opaque"), Some(middle.join("opaque")));
        assert_eq!(find("gone"), Some(top.join("gone")));
        for nothing in ["opaque/file", "gone/x", "gone2", "gone2/x", "d/file/x", "none"] {
            assert_eq!(find(nothing), None, "{nothing}");
        }
    }
}
