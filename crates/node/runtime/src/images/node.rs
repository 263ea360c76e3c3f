//! The images that a runtime sees: its own store, or the [stores that it shares](super::shared) with other nodes.
//!
//! A node cannot know what the others use, so it never removes a shared image. It reports all of them as pinned, which
//! keeps the kubelet's garbage collection away.

use std::fs::File;
use std::path::{Path, PathBuf};

use super::index::Index;
use super::{Credentials, ImageRecord, ImageStore, Registries, Usage};
use crate::client::blocking;
use crate::snapshotter::Snapshotter;
use isopod_shim::error::Error;

/// The image stores of a node that shares its images.
#[derive(Debug, Clone)]
pub struct SharedStores {
    /// The store that receives pulls.
    pub shared: PathBuf,
    /// [Saved images](super::ImageStore::save), whose names take precedence. The directory may be empty.
    pub saved: Option<PathBuf>,
}

/// The image stores of a runtime.
#[derive(Debug, Clone)]
pub(crate) struct NodeImages {
    /// Receives pulls.
    pub(crate) main: ImageStore,
    saved: Option<ImageStore>,
    is_shared: bool,
}

impl NodeImages {
    /// Opens the shared stores, or else the store in the runtime's `root`.
    pub(crate) fn open(
        root: &Path,
        shared: Option<&SharedStores>,
        snapshotter: Snapshotter,
    ) -> Result<Self, Error> {
        let Some(stores) = shared else {
            let main = ImageStore::open_for(root, Some(snapshotter))?;
            return Ok(Self { main, saved: None, is_shared: false });
        };
        // The native snapshotter reads every format, so one node's choice need not make the others copy.
        let snapshotter = if snapshotter == Snapshotter::Native { Snapshotter::Auto } else { snapshotter };
        let main = ImageStore::open_for(&stores.shared, Some(snapshotter))?;
        Ok(Self { main, saved: stores.saved.as_deref().map(ImageStore::at), is_shared: true })
    }

    /// The images of both stores, and the index of the saved one.
    fn indexes(&self) -> Result<(Index, Index), Error> {
        let saved = self.saved.as_ref().map(ImageStore::index).transpose()?.unwrap_or_default();
        Ok((self.main.index()?.with_images_of(&saved), saved))
    }

    /// All images.
    pub(crate) fn list(&self) -> Result<Vec<ImageRecord>, Error> {
        Ok(self.indexes()?.0.images)
    }

    /// Finds an image by reference, digest reference or ID, and the store that has its layers.
    pub(crate) fn find(&self, name: &str) -> Result<Option<(&ImageStore, ImageRecord)>, Error> {
        let (all, saved) = self.indexes()?;
        Ok(all.find(name).map(|image| {
            let store = self.saved.as_ref().filter(|_| saved.find(&image.id).is_some());
            (store.unwrap_or(&self.main), image.clone())
        }))
    }

    /// Like [`find`](Self::find), for an image that must exist.
    pub(crate) fn get(&self, name: &str) -> Result<(&ImageStore, ImageRecord), Error> {
        self.find(name)?.ok_or_else(|| Error::NotFound(format!("image {name:?} not found")))
    }

    /// Whether the kubelet must not collect the image.
    pub(crate) fn is_pinned(&self, image: &ImageRecord) -> bool {
        // An image that lost its tags to a newer one no longer needs to be pinned.
        let is_named = !image.tags.is_empty() || (!image.digests.is_empty() && !image.lost_tag);
        self.is_shared || (image.pinned && is_named)
    }

    /// Keeps other processes from removing an image until the container that is being created has a record.
    pub(crate) fn hold(&self) -> Result<Option<File>, Error> {
        self.is_shared.then(|| self.main.hold_images()).transpose()
    }

    /// Pulls an image. Its tag no longer names a saved image.
    pub(crate) async fn pull(
        &self,
        name: &str,
        credentials: &Credentials,
        registries: &Registries,
    ) -> Result<ImageRecord, Error> {
        let image = self.main.pull(name, credentials, registries).await?;
        let Some(saved) = self.saved.clone() else { return Ok(image) };
        let tag = super::parse_reference(name)?.canonical();
        blocking(move || saved.yield_tag(&tag, &image.id).map(|()| image)).await
    }

    /// Removes an image with all of its names. Succeeds if it does not exist.
    pub(crate) fn remove(&self, name: &str) -> Result<(), Error> {
        if name == isopod_cri::UNFINISHED_PULLS {
            return self.main.reclaim();
        }
        if !self.is_shared {
            return self.main.remove_image(name).map(drop);
        }
        match self.find(name)? {
            None => Ok(()),
            Some(_) => Err(Error::Precondition(format!(
                "image {name:?} is shared with other nodes: remove it with `isopod image rm` on the host"
            ))),
        }
    }

    /// Disk usage of all layers.
    pub(crate) fn usage(&self) -> Result<Usage, Error> {
        let main = self.main.usage()?;
        let saved = self.saved.as_ref().map(ImageStore::usage).transpose()?.unwrap_or_default();
        Ok(Usage {
            bytes: main.bytes.saturating_add(saved.bytes),
            inodes: main.inodes.saturating_add(saved.inodes),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_pulls_are_removed_except_the_files_of_running_ones() {
        let root = tempfile::tempdir().unwrap();
        let main = ImageStore::open_for(root.path(), None).unwrap();
        drop(main.partial("sha256:idle").unwrap());
        let (running, _recipe) = (main.partial("sha256:running").unwrap(), main.recorder().unwrap());
        running.lock().unwrap();
        let (tmp, layer) = (main.images_root().join("tmp"), main.layer_path(1));
        std::fs::create_dir(&layer).unwrap();
        NodeImages { main, saved: None, is_shared: false }.remove(isopod_cri::UNFINISHED_PULLS).unwrap();
        assert_eq!(
            [tmp.join("idle"), tmp.join("running"), layer].map(|path| path.exists()),
            [false, true, false]
        );
        assert_eq!(std::fs::read_dir(tmp).unwrap().count(), 2);
    }

    #[test]
    fn pinned_image_is_pinned_only_while_named() {
        let images = NodeImages { main: ImageStore::at(Path::new("/none")), saved: None, is_shared: false };
        let pinned = |tags: &[&str]| {
            let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
            images.is_pinned(&ImageRecord { tags, pinned: true, ..ImageRecord::default() })
        };
        assert_eq!([pinned(&["a:1"]), pinned(&[])], [true, false]);
        // One that was imported under a digest never had a tag.
        let by_digest = |lost_tag| {
            let digests = vec!["a@sha256:0".to_owned()];
            images.is_pinned(&ImageRecord { digests, lost_tag, pinned: true, ..ImageRecord::default() })
        };
        assert_eq!([by_digest(false), by_digest(true)], [true, false]);
    }
}
