//! The index of images and layers: a JSON file that is replaced atomically under a file lock.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use isopod_cri::Reference;
use isopod_files::atomic::Options;

use super::ImageStore;
use super::config::chain_id;
use crate::layer_format::LayerFormat;
use isopod_shim::error::{Context, Error};

/// An image.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageRecord {
    /// Digest of the configuration, `sha256:<hex>`.
    pub id: String,
    /// Names with a tag, in full (`docker.io/library/busybox:latest`).
    pub tags: Vec<String>,
    /// Names with a digest (`docker.io/library/busybox@sha256:…`).
    pub digests: Vec<String>,
    /// Chain ids of the layers, the lowest first.
    pub chain_ids: Vec<String>,
    /// Size of configuration and unpacked layers, bytes.
    pub bytes: u64,
    /// Exempt from garbage collection.
    #[serde(default)]
    pub pinned: bool,
    /// `user` of the configuration; may be empty, `name`, `uid`, either with `:group`.
    #[serde(default)]
    pub user: String,
    /// Whether another image has taken one of its tags.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost_tag: bool,
}

impl ImageRecord {
    /// Whether newer images have taken its tags, unlike an image that never had one.
    pub(super) fn is_superseded(&self) -> bool {
        self.lost_tag && self.tags.is_empty()
    }
}

/// An unpacked layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerRecord {
    /// The name of its directory under `l/`. It is short because overlayfs limits its mount options to one page.
    pub dir: u64,
    /// Size of its files, bytes.
    pub bytes: u64,
    /// Its inodes.
    pub inodes: u64,
}

/// The whole index.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Index {
    /// The format version; a newer one is rejected.
    pub(crate) version: u32,
    /// The next free directory name.
    pub(crate) next_dir: u64,
    pub(crate) images: Vec<ImageRecord>,
    /// By chain id.
    pub(crate) layers: BTreeMap<String, LayerRecord>,
    /// The format of all layers.
    #[serde(default)]
    pub(crate) format: LayerFormat,
}

/// Directories below `images` with a file for some layers, by chain ID, and for some images, by ID.
pub(super) const RECIPES: &str = "recipes";
pub(super) const ORIGINS: &str = "origins";

pub(super) const VERSION: u32 = 2;
/// Releases that know only this version take all layers for [`LayerFormat::Overlay`], so only such stores have it.
const VERSION_OVERLAY: u32 = 1;

impl Index {
    /// The file's content, in the oldest format version that describes the index.
    pub(super) fn encode(&mut self) -> Result<Vec<u8>, Error> {
        self.version = if self.format == LayerFormat::Overlay { VERSION_OVERLAY } else { VERSION };
        isopod_files::checksummed::json::to_vec(self).map_err(Error::invalid)
    }

    /// The format that the store must keep; `None` if it has no layers.
    pub(crate) fn format_in_use(&self) -> Option<LayerFormat> {
        (!self.layers.is_empty()).then_some(self.format)
    }

    pub(crate) fn find(&self, name: &str) -> Option<&ImageRecord> {
        let position = self.position(name)?;
        self.images.get(position)
    }

    pub(crate) fn layer(&self, chain_id: &str) -> Result<&LayerRecord, Error> {
        self.layers.get(chain_id).ok_or_else(|| Error::Invalid(format!("layer {chain_id} is missing")))
    }

    /// The chain IDs under which images have the layer with this diff ID.
    pub(super) fn chain_ids_of<'a>(&'a self, diff_id: &'a str) -> impl Iterator<Item = &'a String> {
        self.images.iter().flat_map(move |image| {
            let below = [None].into_iter().chain(image.chain_ids.iter().map(Some));
            image
                .chain_ids
                .iter()
                .zip(below)
                .filter(move |(id, below)| **id == chain_id(*below, diff_id))
                .map(|(id, _)| id)
        })
    }

    pub(crate) fn find_mut(&mut self, name: &str) -> Option<&mut ImageRecord> {
        let position = self.position(name)?;
        self.images.get_mut(position)
    }

    fn position(&self, name: &str) -> Option<usize> {
        let hex = name.strip_prefix("sha256:").unwrap_or(name);
        if let Some(i) = self.images.iter().position(|image| image.id[7..] == *hex) {
            return Some(i);
        }
        if let Some(found) = self.position_by_name(name) {
            return Some(found);
        }
        // A short id, as `crictl` prints it; at least eight digits, so that no word matches by accident.
        if hex.len() >= 8 && hex.bytes().all(|b| b.is_ascii_hexdigit()) {
            let mut matches =
                self.images.iter().enumerate().filter(|(_, image)| image.id[7..].starts_with(hex));
            if let (Some((i, _)), None) = (matches.next(), matches.next()) {
                return Some(i);
            }
        }
        None
    }

    fn position_by_name(&self, name: &str) -> Option<usize> {
        let name = Reference::parse(name).ok()?.canonical();
        self.images.iter().position(|image| image.tags.contains(&name) || image.digests.contains(&name))
    }

    /// Normalizes names that an earlier release stored verbatim, such as `docker.io/nginx:1`. Returns whether any
    /// changed.
    pub(crate) fn complete_names(&mut self) -> bool {
        let mut changed = false;
        let mut taken = BTreeSet::new();
        // If several images normalize to the same name, the newest keeps it.
        for image in self.images.iter_mut().rev() {
            for names in [&mut image.tags, &mut image.digests] {
                for name in names.iter_mut() {
                    if let Ok(reference) = Reference::parse(name)
                        && reference.canonical() != *name
                    {
                        *name = reference.canonical();
                        changed = true;
                    }
                }
                names.retain(|name| taken.insert(name.clone()));
            }
        }
        changed
    }

    /// Removes tags from all images but the one with this ID.
    pub(crate) fn move_tags(&mut self, tags: &[String], id: &str) {
        for other in self.images.iter_mut().filter(|other| other.id != id) {
            other.lost_tag |= other.tags.iter().any(|tag| tags.contains(tag));
            other.tags.retain(|tag| !tags.contains(tag));
        }
    }

    /// Adds the images of another index, whose names win. Their layers are not added.
    pub(crate) fn with_images_of(mut self, other: &Self) -> Self {
        for image in &other.images {
            self.insert(image.clone());
        }
        self
    }

    /// Inserts an image, merges it with its existing record, and removes its names from other images.
    pub(crate) fn insert(&mut self, mut image: ImageRecord) {
        self.move_tags(&image.tags, &image.id);
        if let Some(known) = self.images.iter_mut().find(|known| known.id == image.id) {
            for tag in known.tags.drain(..) {
                if !image.tags.contains(&tag) {
                    image.tags.push(tag);
                }
            }
            for digest in known.digests.drain(..) {
                if !image.digests.contains(&digest) {
                    image.digests.push(digest);
                }
            }
            image.pinned |= known.pinned;
            *known = image;
        } else {
            self.images.push(image);
        }
    }

    /// Removes an image by its ID or any of its names.
    pub(crate) fn remove_image(&mut self, name: &str) -> bool {
        self.position(name).map(|position| self.images.remove(position)).is_some()
    }

    /// Removes an image by ID, or one of its names. Removing the last name removes the image.
    pub(crate) fn remove(&mut self, name: &str) -> bool {
        let Some(position) = self.position(name) else { return false };
        if self.position_by_name(name) == Some(position)
            && let Ok(reference) = Reference::parse(name)
        {
            let (image, name) = (&mut self.images[position], reference.canonical());
            image.tags.retain(|known| *known != name);
            image.digests.retain(|known| *known != name);
            if !image.tags.is_empty() || (!image.digests.is_empty() && reference.digest.is_some()) {
                return true;
            }
        }
        self.images.remove(position);
        true
    }
}

impl ImageStore {
    pub(super) fn index_path(&self) -> std::path::PathBuf {
        self.root.join("images/index.json")
    }

    pub(crate) fn index(&self) -> Result<Index, Error> {
        let path = self.index_path();
        let bytes = match std::fs::read(&path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Index::default()),
            Err(e) => return Err(e).what(|| format!("read {}", path.display())),
        };
        let index: Index = isopod_files::checksummed::json::from_slice(&bytes).map_err(|e| {
            Error::Invalid(format!(
                "image index {} is corrupt, and is replaced at the next start: {e}",
                path.display()
            ))
        })?;
        if index.version > VERSION {
            return Err(Error::Invalid(format!(
                "image index {} has format version {}, the newest supported is {VERSION}",
                path.display(),
                index.version
            )));
        }
        Ok(index)
    }

    /// Updates the index under an exclusive lock. Readers see either the old or the new version.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Index) -> Result<T, Error>) -> Result<T, Error> {
        let (lock, path) = self.lock_file("lock")?;
        lock.lock().what(|| format!("lock {}", path.display()))?;
        let before = self.index()?;
        let mut index = before.clone();
        let answer = change(&mut index)?;
        // Every node collects garbage when it starts, and would wait for the others' writes.
        if index != before || index.version == 0 {
            // Removing an image must work on a full disk.
            let path = self.index_path();
            isopod_files::atomic::write_reserved(&path, index.encode()?, Options::PRIVATE)
                .what(|| format!("write {}", path.display()))?;
        }
        Ok(answer)
    }

    /// Keeps [`collect_garbage`](Self::collect_garbage), in this process and in others, from removing layers
    /// that are installed but not yet named by an image.
    pub(crate) fn busy(&self) -> Result<File, Error> {
        let (file, path) = self.lock_file("busy")?;
        file.lock_shared().what(|| format!("lock {}", path.display()))?;
        self.forget_missing_layers()?;
        Ok(file)
    }

    /// Opens or creates one of the store's lock files.
    pub(super) fn lock_file(&self, name: &str) -> Result<(File, std::path::PathBuf), Error> {
        let path = self.images_root().join(name);
        // NFS grants a shared lock only on a file that is open for reading.
        let file = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(&path)
            .what(|| format!("open {}", path.display()))?;
        Ok((file, path))
    }

    /// Removes unreferenced layers and blobs. While a pull or import is running, this is left to the last one to
    /// finish.
    pub(crate) fn collect_garbage(&self) -> Result<(), Error> {
        let (file, _) = self.lock_file("busy")?;
        if file.try_lock().is_err() {
            return Ok(());
        }
        self.change(|index| {
            let used: BTreeSet<&String> = index.images.iter().flat_map(|image| &image.chain_ids).collect();
            let unused: Vec<String> =
                index.layers.keys().filter(|chain| !used.contains(chain)).cloned().collect();
            for chain in unused {
                if let Some(layer) = index.layers.remove(&chain) {
                    remove_tree(&self.layer_path(layer.dir))?;
                }
            }
            self.remove_stray_layers(index)?;
            self.remove_lost_layers()?;
            self.remove_old_partials()?;
            self.remove_strays(
                RECIPES,
                &index.layers.keys().map(|id| id.trim_start_matches("sha256:")).collect(),
            )?;
            self.remove_strays(ORIGINS, &index.images.iter().map(|image| &image.id[7..]).collect())?;
            self.remove_stray_blobs(index)
        })
    }

    /// Removes partially unpacked layers.
    fn remove_stray_layers(&self, index: &Index) -> Result<(), Error> {
        let known: BTreeSet<u64> = index.layers.values().map(|layer| layer.dir).collect();
        let dir = self.layers_root();
        for entry in std::fs::read_dir(&dir).what(|| format!("list {}", dir.display()))? {
            let entry = entry.what(|| format!("list {}", dir.display()))?;
            // Layer 0 is the empty layer for images without layers.
            let number: Option<u64> = entry.file_name().to_str().and_then(|name| name.parse().ok());
            if number.is_some_and(|number| number > 0 && !known.contains(&number)) {
                remove_tree(&entry.path())?;
            }
        }
        Ok(())
    }

    fn remove_stray_blobs(&self, index: &Index) -> Result<(), Error> {
        let mut keep: BTreeSet<&str> = index.images.iter().map(|image| &image.id[7..]).collect();
        for image in &index.images {
            keep.extend(image.digests.iter().filter_map(|d| d.rsplit_once(":").map(|(_, hex)| hex)));
        }
        self.remove_strays("blobs/sha256", &keep)
    }

    /// Removes all other files from a directory below `images`, which need not exist.
    fn remove_strays(&self, directory: &str, keep: &BTreeSet<&str>) -> Result<(), Error> {
        let dir = self.images_root().join(directory);
        let entries = match std::fs::read_dir(&dir) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            listed => listed.what(|| format!("list {}", dir.display()))?,
        };
        for entry in entries {
            let entry = entry.what(|| format!("list {}", dir.display()))?;
            if !keep.contains(entry.file_name().to_string_lossy().as_ref()) {
                std::fs::remove_file(entry.path()).what(|| format!("remove {}", entry.path().display()))?;
            }
        }
        Ok(())
    }

    /// Stores a blob, in place of a damaged one, and returns its digest.
    pub(crate) fn write_blob(&self, bytes: &[u8]) -> Result<String, Error> {
        let hex = format!("{:x}", Sha256::digest(bytes));
        let path = self.root.join("images/blobs/sha256").join(&hex);
        if !std::fs::read(&path).is_ok_and(|stored| stored == bytes) {
            write_atomically(&path, bytes)?;
        }
        Ok(format!("sha256:{hex}"))
    }

    /// Reads a blob, and verifies its digest.
    pub(crate) fn read_blob(&self, digest: &str) -> Result<Vec<u8>, Error> {
        let hex_wanted = digest.strip_prefix("sha256:").unwrap_or(digest);
        if hex_wanted.len() != 64 || !hex_wanted.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(Error::Invalid(format!("{digest:?} is not a sha256 digest")));
        }
        let path = self.root.join("images/blobs/sha256").join(hex_wanted);
        let bytes = std::fs::read(&path).what(|| format!("read {}", path.display()))?;
        if format!("{:x}", Sha256::digest(&bytes)) != hex_wanted {
            return Err(Error::Invalid(format!("{} is corrupt: digest mismatch", path.display())));
        }
        Ok(bytes)
    }

    /// A new file in the store's own temporary directory, gone when closed.
    pub(crate) fn temporary(&self) -> Result<File, Error> {
        let dir = self.root.join("images/tmp");
        tempfile::tempfile_in(&dir).what(|| format!("create a file in {}", dir.display()))
    }
}

/// Replaces `path`: a crash leaves the old content or the new one.
pub(crate) fn write_atomically(path: &std::path::Path, bytes: &[u8]) -> Result<(), Error> {
    isopod_files::atomic::write(path, bytes, Options::PRIVATE).what(|| format!("write {}", path.display()))
}

/// Removes a directory tree. Succeeds if it does not exist.
pub(crate) fn remove_tree(path: &std::path::Path) -> Result<(), Error> {
    isopod_dir_tree::remove(path).what(|| format!("remove {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(digit: char, tags: &[&str]) -> ImageRecord {
        ImageRecord {
            id: format!("sha256:{}", digit.to_string().repeat(64)),
            tags: tags.iter().map(|t| (*t).to_owned()).collect(),
            ..ImageRecord::default()
        }
    }

    #[test]
    fn a_name_moves_to_the_newer_image() {
        let mut index = Index::default();
        index.insert(image('a', &["docker.io/library/x:latest", "docker.io/library/x:1"]));
        index.insert(image('b', &["docker.io/library/x:latest"]));
        assert_eq!(index.find("x").map(|i| i.id.as_bytes()[7]), Some(b'b'));
        assert_eq!(index.find("x:1").map(|i| i.id.as_bytes()[7]), Some(b'a'));
        assert_eq!(index.find("aaaaaaaaaaaa").map(|i| i.id.as_bytes()[7]), Some(b'a'));
        assert!(index.find("aaaa").is_none());
    }

    #[test]
    fn removing_the_last_name_removes_the_image() {
        let mut index = Index::default();
        index.insert(image('a', &["docker.io/library/x:latest", "docker.io/library/x:1"]));
        assert!(index.remove("x"));
        assert_eq!(index.images.len(), 1);
        assert!(index.remove("x:1"));
        assert!(index.images.is_empty());
        assert!(!index.remove("x:1"));
    }

    #[test]
    fn an_image_is_removed_with_all_its_names() {
        let mut index = Index::default();
        index.insert(image('a', &["docker.io/library/x:latest", "example.com/x:1"]));
        assert!(index.remove_image("x") && index.images.is_empty());
        assert!(!index.remove_image("x"));
    }

    #[test]
    fn equivalent_references_find_the_same_image() {
        let mut index = Index::default();
        index.insert(image('a', &["docker.io/library/x:1"]));
        for name in ["x:1", "docker.io/x:1", "index.docker.io/x:1", "docker.io/library/x:1"] {
            assert!(index.find(name).is_some(), "{name}");
        }
        assert!(index.remove("docker.io/x:1") && index.images.is_empty());
    }

    #[test]
    fn image_names_stored_by_earlier_versions_are_normalized() {
        let mut index = Index::default();
        index.images.push(image('a', &["docker.io/x:1", "docker.io/x:2", "a..b"]));
        index.images.push(image('b', &["docker.io/library/x:1"]));
        assert!(index.complete_names() && !index.complete_names());
        assert_eq!(index.images[0].tags, ["docker.io/library/x:2", "a..b"]);
        assert_eq!(index.find("x:1").map(|i| i.id.as_bytes()[7]), Some(b'b'));
    }
}
