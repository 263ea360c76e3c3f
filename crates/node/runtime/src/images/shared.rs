//! A store that the nodes of several clusters share, managed from outside of them.
//!
//! The nodes run in other PID and mount namespaces, or not at all, so what they use is read from their container
//! records. There is no lease that could outlive a deleted cluster. A cluster that was copied from a snapshot also has
//! a store of [saved images](super::saved), which needs no protection: it has its own links to the files.
//!
//! A node never removes an image from this store.

use std::fs::File;
use std::path::{Path, PathBuf};

use isopod_cri::Reference;

use super::ImageStore;
use super::index::Index;
use crate::record::containers_images;
use crate::snapshotter::Snapshotter;
use isopod_shim::error::{Context, Error};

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

    /// Takes their tags from the images that were pulled from a registry, since the next registry at its address has other
    /// builds under the same names. `is_its` gets the registry of a name. An imported image keeps its own names.
    pub fn forget_registry(
        &self,
        is_its: &dyn Fn(&str) -> bool,
        clusters: &[ClusterImages],
    ) -> Result<(), Error> {
        let is_its = |name: &String| Reference::parse(name).is_ok_and(|name| is_its(&name.registry));
        self.change(|index| {
            for image in &mut index.images {
                let is_imported = image.pinned && image.tags.iter().all(is_its);
                if !is_imported && image.tags.iter().any(is_its) {
                    image.tags.retain(|tag| !is_its(tag));
                    image.lost_tag = true;
                }
            }
            Ok(())
        })?;
        self.publish(&[], clusters)
    }

    /// Delays the removal of images until the file is closed.
    pub(super) fn hold_images(&self) -> Result<File, Error> {
        let (lock, path) = self.lock_file(CREATING)?;
        lock.lock_shared().what(|| format!("lock {}", path.display()))?;
        Ok(lock)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::images::ImageRecord;

    #[test]
    fn only_pulled_images_lose_the_tags_of_a_forgotten_registry() {
        let root = tempfile::tempdir().unwrap();
        let store = ImageStore::open_for(root.path(), None).unwrap();
        let images = [
            (false, &["localhost:5000/pulled:1"][..]),
            (true, &["localhost:5000/imported:1"]),
            (true, &["r.example/loaded:1", "localhost:5000/pushed:1"]),
            (false, &["localhost:5001/other:1"]),
        ];
        for (number, (pinned, tags)) in images.into_iter().enumerate() {
            let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
            let image =
                ImageRecord { id: format!("sha256:{number:064}"), tags, pinned, ..ImageRecord::default() };
            let add = |index: &mut Index| {
                index.insert(image);
                Ok(())
            };
            store.change(add).unwrap();
        }
        store.forget_registry(&|registry| registry == "localhost:5000", &[]).unwrap();
        let left: Vec<_> = store.list().unwrap().into_iter().map(|image| image.tags).collect();
        assert_eq!(left, [["localhost:5000/imported:1"], ["r.example/loaded:1"], ["localhost:5001/other:1"]]);
    }
}
