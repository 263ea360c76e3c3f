//! A store that the nodes of several clusters share, managed from outside of them.
//!
//! The nodes run in other PID and mount namespaces, or not at all, so what they use is read from their container
//! records. There is no lease that could outlive a deleted cluster. A cluster that was copied from a snapshot also has
//! a store of [saved images](super::saved), which needs no protection: it has its own links to the files.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::ImageStore;
use super::index::Index;
use crate::error::{Context, Error};
use crate::record::containers_images;
use crate::snapshotter::Snapshotter;

/// The lock that is shared while containers are created, and exclusive while images are removed.
const CREATING: &str = "creating";

/// Where a cluster records the images that it uses.
#[derive(Debug, Clone)]
pub struct ClusterImages {
    /// The cluster's name, for messages.
    pub name: String,
    /// Its store of saved images, which need not exist.
    pub saved: PathBuf,
    /// The root directory of each node's runtime.
    pub runtimes: Vec<PathBuf>,
}

impl ClusterImages {
    /// The IDs of its containers' images, and the names that they will look up when they restart.
    pub(super) fn references(&self) -> Result<Vec<String>, Error> {
        let mut references = Vec::new();
        for root in &self.runtimes {
            for container in containers_images(root)? {
                references.extend(container.ids);
                references.push(container.name);
            }
        }
        Ok(references)
    }

    /// Those of its references that the shared store resolves.
    fn needs(&self, shared: &Index) -> Result<Vec<String>, Error> {
        let saved = ImageStore::at(&self.saved).index()?;
        let mut references = self.references()?;
        references.retain(|name| saved.find(name).is_none() && shared.find(name).is_some());
        Ok(references)
    }
}

impl ImageStore {
    /// Opens or creates a shared store.
    pub fn open_shared(root: &Path) -> Result<Self, Error> {
        // A node may have created the index without having selected the layer format yet.
        Self::open_for(root, Some(Snapshotter::Auto))
    }

    /// Like [`remove`](Self::remove), but keeps an image or name that one of the clusters uses.
    pub fn remove_shared(&self, name: &str, clusters: &[ClusterImages]) -> Result<bool, Error> {
        let (lock, path) = self.lock_file(CREATING)?;
        lock.lock().what(|| format!("lock {}", path.display()))?;
        let removed = self.change(|index| {
            let before = index.clone();
            let removed = index.remove(name);
            for cluster in clusters {
                if cluster.needs(&before)?.iter().any(|needed| index.find(needed).is_none()) {
                    return Err(Error::Precondition(format!(
                        "image {name:?} is used by a container in cluster {}",
                        cluster.name
                    )));
                }
            }
            Ok(removed)
        })?;
        drop(lock);
        self.collect_garbage()?;
        Ok(removed)
    }

    /// Completes an import: the names now mean the same in clusters that have saved images, and images that have lost
    /// their tags are removed unless a container uses them.
    pub fn publish(&self, names: &[String], clusters: &[ClusterImages]) -> Result<(), Error> {
        let index = self.index()?;
        for (name, image) in names.iter().filter_map(|name| Some((name, index.find(name)?))) {
            for cluster in clusters {
                ImageStore::at(&cluster.saved).yield_tag(name, &image.id)?;
            }
        }
        let (lock, _) = self.lock_file(CREATING)?;
        // While a container is being created, this is left to the next import.
        if lock.try_lock().is_err() {
            return Ok(());
        }
        self.change(|index| {
            let mut used = Vec::new();
            for cluster in clusters {
                let needed = cluster.needs(index)?;
                used.extend(needed.iter().filter_map(|name| Some(index.find(name)?.id.clone())));
            }
            index.images.retain(|image| !image.is_superseded() || used.contains(&image.id));
            Ok(())
        })?;
        drop(lock);
        self.collect_garbage()
    }

    /// Delays the removal of images until the file is closed.
    pub(super) fn hold_images(&self) -> Result<File, Error> {
        let (lock, path) = self.lock_file(CREATING)?;
        lock.lock_shared().what(|| format!("lock {}", path.display()))?;
        Ok(lock)
    }
}
