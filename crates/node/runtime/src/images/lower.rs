//! Looks up a path in the lower layers, merged as overlayfs would merge them.
//!
//! A layer archive may contain a file without its parent directories, or a hard link without its target. Both are then
//! found in the lower layers. The native snapshotter copies the merged view.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::Metadata;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use nix::fcntl::AT_FDCWD;

use crate::layer_format::LayerFormat;
use isopod_shim::error::Error;

/// Layers, or the same directory in several of them. Nothing changes them once they are unpacked.
#[derive(Debug, Default)]
pub(crate) struct LowerLayers {
    /// The top first.
    dirs: Vec<PathBuf>,
    pub(crate) format: LayerFormat,
}

/// A file, link or directory of the merged layers.
#[derive(Debug)]
pub(crate) struct LowerEntry {
    /// Where it is in the highest layer that has it.
    pub(crate) path: PathBuf,
    pub(crate) metadata: Metadata,
    /// Empty unless it is a directory.
    pub(crate) content: LowerLayers,
}

/// The layers below one that is being unpacked, which may still be unpacked themselves.
pub(super) struct PendingLower {
    pub(super) format: LayerFormat,
    wait: Box<dyn Fn() -> Result<LowerLayers, Error> + Send>,
    layers: Option<LowerLayers>,
}

impl PendingLower {
    /// `wait` blocks until the layers are installed.
    pub(super) fn new(
        format: LayerFormat,
        wait: impl Fn() -> Result<LowerLayers, Error> + Send + 'static,
    ) -> Self {
        Self { format, wait: Box::new(wait), layers: None }
    }

    /// Waits for the layers.
    pub(super) fn get(&mut self) -> Result<&LowerLayers, Error> {
        let layers = self.layers.take().map_or_else(&self.wait, Ok)?;
        Ok(self.layers.insert(layers))
    }
}

#[cfg(any(test, feature = "fuzzing"))]
impl From<LowerLayers> for PendingLower {
    fn from(LowerLayers { dirs, format }: LowerLayers) -> Self {
        Self::new(format, move || Ok(LowerLayers::new(dirs.clone(), format)))
    }
}

impl LowerLayers {
    pub(crate) fn new(dirs: Vec<PathBuf>, format: LayerFormat) -> Self {
        Self { dirs, format }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.dirs.is_empty()
    }

    /// Lists the merged directory, without following links.
    pub(crate) fn entries(&self) -> std::io::Result<BTreeMap<OsString, LowerEntry>> {
        let mut entries = BTreeMap::new();
        // Names to which lower layers add nothing.
        let mut complete = BTreeSet::new();
        for dir in &self.dirs {
            for found in std::fs::read_dir(dir)? {
                let found = found?;
                let (name, path) = (found.file_name(), found.path());
                if complete.contains(&name) {
                    continue;
                }
                let metadata = found.metadata()?;
                let is_dir = metadata.is_dir();
                if !is_dir || self.format.is_opaque(&path)? {
                    complete.insert(name.clone());
                }
                if self.is_whiteout(&path, &metadata) {
                    continue;
                }
                let content = Self::new(Vec::new(), self.format);
                let entry = entries.entry(name).or_insert(LowerEntry { path, metadata, content });
                if is_dir {
                    entry.content.dirs.push(found.path());
                }
            }
        }
        Ok(entries)
    }

    /// The file, link or directory at a path, without following links.
    pub(super) fn find(&self, path: &Path) -> std::io::Result<Option<(PathBuf, Metadata)>> {
        let mut dirs = self.dirs.clone();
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
                    if is_first && !self.is_whiteout(&path, &metadata) {
                        found = Some((path, metadata));
                    }
                    break;
                }
                if is_first {
                    found = Some((path.clone(), metadata));
                }
                let is_opaque = self.format.is_opaque(&path)?;
                merged.push(path);
                if is_opaque {
                    break;
                }
            }
            dirs = merged;
        }
        Ok(found)
    }

    fn is_whiteout(&self, path: &Path, metadata: &Metadata) -> bool {
        !metadata.is_file() && !metadata.is_dir() && self.format.is_whiteout(AT_FDCWD, path.as_os_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsFd;

    #[test]
    fn lower_layers_merge_as_in_overlayfs() {
        crate::layer_format::FORMATS.into_iter().for_each(check);
    }

    fn check(format: LayerFormat) {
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
            format.make_whiteout(AT_FDCWD, gone.as_os_str()).unwrap();
        }
        format.make_opaque(std::fs::File::open(middle.join("opaque")).unwrap().as_fd()).unwrap();
        let lower = LowerLayers::new(vec![top.clone(), middle.clone(), bottom.clone()], format);
        let find = |path: &str| lower.find(Path::new(path)).unwrap().map(|(path, _)| path);
        assert_eq!(find("d"), Some(top.join("d")));
        assert_eq!(find("d/file"), Some(bottom.join("d/file")));
        assert_eq!(find("opaque"), Some(middle.join("opaque")));
        assert_eq!(find("gone"), Some(top.join("gone")));
        for nothing in ["opaque/file", "gone/x", "gone2", "gone2/x", "d/file/x", "none"] {
            assert_eq!(find(nothing), None, "{nothing}");
        }
        let entries = lower.entries().unwrap();
        let sizes =
            entries.iter().map(|(name, e)| (name.to_str().unwrap(), e.content.entries().unwrap().len()));
        assert_eq!(sizes.collect::<Vec<_>>(), [("d", 1), ("gone", 0), ("opaque", 0)], "{format:?}");
    }
}
