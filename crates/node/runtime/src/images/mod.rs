//! The image store: an index of names, manifest and configuration blobs, and one directory per unpacked layer.
//!
//! Layout under `<root>/images`: `index.json` (names and IDs), `blobs/sha256/<hex>` (verified configurations and
//! manifests), `tmp/` (downloads in progress or interrupted), and a spare file with which the index can be replaced on a
//! full disk. Layers are stored in `<root>/l/<n>` and keyed by chain ID
//! in the index, so a layer that several images share is unpacked once. Layer blobs are not kept: the kubelet never
//! asks for them, and they would double disk usage. As a result, images cannot be pushed or exported, and a corrupt
//! layer must be removed with its images, and pulled again. A node that shares images with its [`peers`] also has `origins/` and [`recipe`]s.
//!
//! Several processes may share a store: every change takes a file lock and rereads the state from disk.
//! The nodes of local clusters do so, and keep their containers elsewhere: see [`shared`] and [`saved`].
//!
//! Unlike containerd, the store knows only SHA-256 digests, which key all content. It fetches a blob even if the
//! descriptor embeds the content as `data`, since registries refuse a manifest without its blobs. The usage of
//! `imagefs` comes from the sizes and the number of the layers' files, which are known without reading the disk, and
//! not from disk blocks; eviction uses the file system's free space instead.

mod archive;
mod background;
mod config;
mod content;
mod digest;
mod download;
mod durable;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod go_json;
mod gzip;
mod index;
mod keyed_locks;
mod layers;
mod lost_index;
mod lower;
mod node;
mod pack;
mod partials;
mod peers;
mod pipeline;
mod progress;
mod pull;
mod recipe;
mod registry;
mod registry_files;
mod saved;
mod shared;
mod slots;
mod stack;
mod unpack;
mod zstd;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use config::ImageConfig;
pub use content::{ContentStore, StoredImage};
use index::Index;
pub(crate) use index::remove_tree;
pub use index::{ImageRecord, LayerRecord};
use isopod_shim::users;
use keyed_locks::KeyedLocks;
#[cfg(test)]
pub(crate) use layers::LAYERS_MAX;
pub(crate) use lower::{LowerEntry, LowerLayers};
pub(crate) use node::NodeImages;
pub use node::SharedStores;
pub use pack::{PackOptions, pack_binary};
pub use peers::{Peer, Peers};
pub use registry::{Cluster, Credentials, Endpoint, Endpoints, Proxies, Registries, Sharing, Source};
pub use registry_files::RegistryFiles;
pub use saved::check_saved;
pub use shared::ClusterImages;
pub use slots::unpack_with_little_memory;
pub use users::{User, resolve_user};

use isopod_cri::Reference;

use crate::layer_format::LayerFormat;
use crate::snapshotter::{Snapshotter, probe_overlay, probe_space};
use isopod_shim::error::{Context, Error};

/// Largest manifest, configuration or index document that is read: registries limit manifests to 4 MiB.
pub(crate) const DOCUMENT_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The image store of a node.
#[derive(Debug, Clone)]
pub struct ImageStore {
    root: Arc<PathBuf>,
    /// One lock for each layer that is being pulled.
    layer_locks: KeyedLocks,
    unpack_slots: slots::UnpackSlots,
    /// What other nodes learn of the pulls in progress.
    turns: peers::PullTurns,
    pulls: progress::Pulls,
}

/// How to import an archive.
#[derive(Debug, Clone, Default)]
pub struct ImportOptions {
    /// Name to give to the image instead of those in the archive; only for archives of one image.
    pub tag: Option<String>,
    /// Keep the image out of garbage collection.
    pub pinned: bool,
}

/// Disk usage of the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes.
    pub bytes: u64,
    /// Inodes.
    pub inodes: u64,
}

impl ImageStore {
    /// Opens the store below `root`, which it creates with mode 0700. An existing store keeps its layer format, since
    /// a node may be using it.
    pub fn open(root: &Path) -> Result<Self, Error> {
        let is_new = !Self::at(root).index().is_ok_and(|index| index.version > 0);
        Self::open_for(root, is_new.then_some(Snapshotter::Auto))
    }

    /// Like [`open`](Self::open). Given a snapshotter, a store without layers changes to the format for it.
    pub(crate) fn open_for(root: &Path, snapshotter: Option<Snapshotter>) -> Result<Self, Error> {
        let store = Self::at(root);
        if store.images_root().exists() {
            store.reset_if_index_is_lost()?;
        }
        for dir in
            [root.to_owned(), root.join("images/blobs/sha256"), root.join("images/tmp"), root.join("l")]
        {
            std::fs::create_dir_all(&dir).what(|| format!("create {}", dir.display()))?;
        }
        for dir in [root.to_owned(), root.join("images"), root.join("l")] {
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
            std::fs::set_permissions(&dir, mode)
                .what(|| format!("restrict permissions of {}", dir.display()))?;
        }
        if store.index()?.complete_names() {
            store.change(|index| Ok(index.complete_names()))?;
        }
        store.forget_missing_layers()?;
        store.collect_garbage()?;
        if let Some(snapshotter) = snapshotter {
            store.select_format(snapshotter)?;
        }
        Ok(store)
    }

    /// The store below `root`, for reading; nothing is created.
    pub(crate) fn at(root: &Path) -> Self {
        Self {
            root: Arc::new(root.to_owned()),
            layer_locks: KeyedLocks::default(),
            unpack_slots: slots::UnpackSlots::default(),
            turns: peers::PullTurns::default(),
            pulls: progress::Pulls::default(),
        }
    }

    fn select_format(&self, snapshotter: Snapshotter) -> Result<(), Error> {
        let index = self.index()?;
        let probe = |format| probe_overlay(&self.root, format);
        let (format, why) = snapshotter.select(&self.root, index.format_in_use(), &probe)?;
        if why.is_some() && probe_space(&self.root).is_err() {
            tracing::warn!("the disk is too full to test overlayfs, keeping the current snapshotter");
            return Ok(());
        }
        if let Some(error) = why {
            tracing::warn!(%error, "overlayfs does not work in the data directory, using the native snapshotter");
        }
        if format == index.format {
            return Ok(());
        }
        self.change(|index| {
            // Another process may have installed a layer meanwhile.
            index.format = snapshotter.select(&self.root, index.format_in_use().or(Some(format)), &probe)?.0;
            Ok(())
        })
    }

    /// The format of the layers.
    pub(crate) fn format(&self) -> Result<LayerFormat, Error> {
        Ok(self.index()?.format)
    }

    /// The merged view of layer directories, which are given top first.
    pub(crate) fn merged(&self, layers: &[u64], format: LayerFormat) -> LowerLayers {
        LowerLayers::new(layers.iter().map(|layer| self.layer_path(*layer)).collect(), format)
    }

    /// All images.
    pub fn list(&self) -> Result<Vec<ImageRecord>, Error> {
        Ok(self.index()?.images)
    }

    /// Finds an image by reference, digest reference or ID.
    pub fn find(&self, name: &str) -> Result<Option<ImageRecord>, Error> {
        Ok(self.index()?.find(name).cloned())
    }

    /// The configuration of an image.
    pub fn config(&self, image: &ImageRecord) -> Result<ImageConfig, Error> {
        let bytes = self.read_blob(&image.id)?;
        ImageConfig::parse(&bytes)
    }

    /// The directories of the image's visible layers, top first, in the order that overlayfs expects.
    pub fn layer_dirs(&self, image: &ImageRecord) -> Result<Vec<u64>, Error> {
        let dirs = self.layer_numbers(&image.chain_ids)?;
        if dirs.iter().any(|dir| matches!(self.layer_path(*dir).try_exists(), Ok(false))) {
            self.forget_missing_layers()?;
            return Err(Error::NotFound(format!("a layer of the image {}", image.id)));
        }
        Ok(dirs)
    }

    /// Names of the directories of layers by their chain ids, in reverse order. They end with a layer whose root is
    /// opaque, since overlayfs ignores that mark on a root.
    fn layer_numbers(&self, chain_ids: &[String]) -> Result<Vec<u64>, Error> {
        let (index, mut numbers) = (self.index()?, Vec::new());
        for chain in chain_ids.iter().rev() {
            let number = index.layer(chain)?.dir;
            numbers.push(number);
            let path = self.layer_path(number);
            match index.format.is_opaque(&path) {
                Ok(true) => break,
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    return Err(e).what(|| format!("read the attributes of {}", path.display()));
                }
                // `layer_dirs` reports a missing layer.
                _ => {}
            }
        }
        Ok(numbers)
    }

    /// The directory that holds the layer directories.
    pub fn layers_root(&self) -> PathBuf {
        self.root.join("l")
    }

    fn layer_path(&self, number: u64) -> PathBuf {
        self.layers_root().join(number.to_string())
    }

    /// The directory of images, whose file system the kubelet watches.
    pub fn images_root(&self) -> PathBuf {
        self.root.join("images")
    }

    /// Imports a docker archive or an OCI layout archive, plain or compressed. Returns the image names (or IDs).
    pub fn import(&self, path: &Path, options: &ImportOptions) -> Result<Vec<String>, Error> {
        archive::import(self, path, options)
    }

    /// Removes the image, or only this name if it has others. Returns whether it existed. An image is kept while a
    /// container that has not exited uses it, since its layers are mounted.
    pub fn remove(&self, name: &str) -> Result<bool, Error> {
        self.remove_by(name, Index::remove)
    }

    /// Removes the image with all of its names, as the CRI requires. Otherwise like [`remove`](Self::remove).
    pub(crate) fn remove_image(&self, name: &str) -> Result<bool, Error> {
        self.remove_by(name, Index::remove_image)
    }

    fn remove_by(&self, name: &str, remove: fn(&mut Index, &str) -> bool) -> Result<bool, Error> {
        let removed = self.change(|index| {
            let used: Vec<String> = crate::record::containers_images(&self.root)?
                .iter()
                .filter(|container| !container.has_ended)
                .flat_map(|container| &container.ids)
                .filter_map(|used| Some(index.find(used)?.id.clone()))
                .collect();
            let removed = remove(index, name);
            match used.iter().any(|id| index.find(id).is_none()) {
                true => Err(Error::Precondition(format!("image {name:?} is used by a container"))),
                false => Ok(removed),
            }
        })?;
        if removed {
            self.collect_garbage()?;
        }
        Ok(removed)
    }

    /// Disk usage of all layers.
    pub fn usage(&self) -> Result<Usage, Error> {
        let index = self.index()?;
        let mut usage = Usage::default();
        for layer in index.layers.values() {
            usage.bytes = usage.bytes.saturating_add(layer.bytes);
            usage.inodes = usage.inodes.saturating_add(layer.inodes);
        }
        Ok(usage)
    }

    /// Pins an image, exempting it from garbage collection.
    pub fn pin(&self, name: &str) -> Result<(), Error> {
        self.change(|index| match index.find_mut(name) {
            Some(image) => {
                image.pinned = true;
                Ok(())
            }
            None => Err(Error::NotFound(format!("image {name:?} not found"))),
        })
    }
}

/// Parses a user-supplied image reference.
pub(crate) fn parse_reference(name: &str) -> Result<Reference, Error> {
    Reference::parse(name)
        .map_err(|e| Error::Invalid(format!("failed to parse image reference {name:?}: {e}")))
}
