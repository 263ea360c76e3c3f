//! Empties an image store whose index is damaged or missing.
//!
//! Only the index tells which directory is which layer, so the images have to be pulled or imported again. Containers may
//! have the old layers mounted: those move to `<root>/lost-UUID`, and are removed when no such container can be left.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::ImageStore;
use super::index::{Index, remove_tree, write_atomically};
use isopod_shim::error::{Context, Error};

const PREFIX: &str = "lost-";
const USERS: &str = "users.json";

/// Who may have the layers of a lost index mounted.
#[derive(Serialize, Deserialize)]
struct Users {
    boot_id: String,
    /// The directories of the store's containers. `None` for a shared store, whose containers are elsewhere.
    containers: Option<Vec<OsString>>,
}

fn boot_id() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default()
}

fn names(dir: &Path) -> Option<Vec<OsString>> {
    Some(std::fs::read_dir(dir).ok()?.flatten().map(|entry| entry.file_name()).collect())
}

impl ImageStore {
    /// What is wrong with the index, if it is lost. One of a newer format, or behind an I/O error, is not.
    fn index_damage(&self) -> Option<String> {
        match std::fs::read(self.index_path()) {
            Ok(bytes) => {
                let error = isopod_files::checksummed::json::from_slice::<Index>(&bytes).err()?;
                let version = isopod_files::checksummed::json::from_slice(&bytes)
                    .ok()
                    .and_then(|index: serde_json::Value| index["version"].as_u64());
                version
                    .is_none_or(|version| version <= u64::from(super::index::VERSION))
                    .then(|| error.to_string())
            }
            // Layer 0 is the empty one, which the index does not list.
            Err(e) if e.kind() == ErrorKind::NotFound => {
                names(&self.layers_root())?.iter().any(|name| name != "0").then(|| e.to_string())
            }
            Err(_) => None,
        }
    }

    /// Empties the store if its index is lost.
    pub(super) fn reset_if_index_is_lost(&self) -> Result<(), Error> {
        if self.index_damage().is_none() {
            return Ok(());
        }
        let (lock, path) = self.lock_file("lock")?;
        lock.lock().what(|| format!("lock {}", path.display()))?;
        let Some(error) = self.index_damage() else { return Ok(()) };
        let aside = self.root.join(format!("{PREFIX}{}", uuid::Uuid::new_v4().simple()));
        tracing::error!(
            index = %self.index_path().display(),
            error,
            "the image index is damaged, starting without images: they are pulled again, and imported ones must be imported again"
        );
        let what = || format!("move the image layers to {}", aside.display());
        std::fs::create_dir(&aside).what(what)?;
        let users = Users { boot_id: boot_id(), containers: names(&self.root.join("containers")) };
        write_atomically(&aside.join(USERS), &serde_json::to_vec(&users).map_err(Error::invalid)?)?;
        for (from, name) in [(self.layers_root(), "l"), (self.index_path(), "index.json")] {
            match std::fs::rename(from, aside.join(name)) {
                Err(e) if e.kind() != ErrorKind::NotFound => return Err(e).what(what),
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the layers whose directories were deleted from the index, with their images, so that those are pulled or
    /// imported again.
    pub(super) fn forget_missing_layers(&self) -> Result<(), Error> {
        let is_missing = |dir: u64| matches!(self.layer_path(dir).try_exists(), Ok(false));
        if !self.index()?.layers.values().any(|layer| is_missing(layer.dir)) {
            return Ok(());
        }
        self.change(|Index { layers, images, .. }| {
            layers.retain(|_, layer| !is_missing(layer.dir));
            images.retain(|image| {
                let is_whole = image.chain_ids.iter().all(|chain| layers.contains_key(chain));
                if !is_whole {
                    tracing::warn!(image = image.id, tags = ?image.tags, "removing an image whose layer was deleted");
                }
                is_whole
            });
            Ok(())
        })
    }

    /// Removes the layers of lost indexes that no container uses any more. The caller holds the index's lock.
    pub(super) fn remove_lost_layers(&self) -> Result<(), Error> {
        let is_in_use = |dir: &Path| {
            let users =
                std::fs::read(dir.join(USERS)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
            let exists = |name: &OsString| self.root.join("containers").join(name).exists();
            users.is_some_and(|Users { boot_id: id, containers }| {
                id == boot_id() && containers.is_none_or(|containers| containers.iter().any(exists))
            })
        };
        for name in names(&self.root).unwrap_or_default() {
            let dir = self.root.join(&name);
            if name.to_string_lossy().starts_with(PREFIX) && !is_in_use(&dir) {
                remove_tree(&dir)?;
            }
        }
        Ok(())
    }
}
