//! How much the registry may store. Every function blocks.
//!
//! On the filesystem of the data directory, pushes leave a reserve, so that neither the store nor the kubelet's eviction
//! threshold is reached through them. A namespace that pushes with tokens may hold as much as remains free.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::Error;
use crate::names::Repository;
use crate::store::{BLOBS, Registry, UPLOADS};

/// The kubelet evicts pods below 5%.
const RESERVE_PERCENT: u64 = 7;
const RESERVE_BYTES_MIN: u64 = 256 << 20;
/// On a filesystem of its own, what a deletion needs to write a record.
const OWN_RESERVE_BYTES: u64 = 32 << 20;

/// The size of a registry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    /// Of its blobs, manifests and uploads.
    pub bytes: u64,
    /// How much more it accepts.
    pub available_bytes: u64,
}

/// The size of the registry in `root`.
///
/// # Errors
/// There is none, or it cannot be read.
pub fn usage(root: &Path) -> io::Result<Usage> {
    let mut bytes = 0;
    for directory in [BLOBS, UPLOADS] {
        let files = fs::read_dir(root.join(directory))?.flatten();
        bytes += files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum::<u64>();
    }
    Ok(Usage { bytes, available_bytes: available(root)? })
}

fn available(root: &Path) -> io::Result<u64> {
    let filesystem = nix::sys::statvfs::statvfs(root)?;
    let [free, capacity] = [filesystem.blocks_available(), filesystem.blocks()]
        .map(|blocks| blocks * filesystem.fragment_size());
    let data_dir = root.parent().unwrap_or(root);
    if data_dir.metadata()?.dev() != root.metadata()?.dev() {
        return Ok(free.saturating_sub(OWN_RESERVE_BYTES.min(capacity / 10)));
    }
    // Btrfs reports no inodes.
    let has_inodes = filesystem.files_available() >= filesystem.files() / 100 * RESERVE_PERCENT;
    let reserve = (capacity / 100 * RESERVE_PERCENT).max(RESERVE_BYTES_MIN);
    Ok(if has_inodes { free.saturating_sub(reserve) } else { 0 })
}

impl Registry {
    /// Fails unless `more` bytes fit. `held` is what the namespace has, if it gets only a share.
    pub(crate) fn require_room(&self, held: Option<u64>, more: u64) -> Result<(), Error> {
        let Some(left) = available(&self.root)?.checked_sub(more.max(1)) else {
            return Err(Error::NoRoom("the registry's disk has no room for this"));
        };
        match held.is_some_and(|held| held.saturating_add(more) > left) {
            true => Err(Error::NoRoom("the namespace has used its share of the registry's disk")),
            false => Ok(()),
        }
    }

    /// The bytes of the blobs, manifests and uploads in the namespace of a repository.
    pub(crate) fn held_by(&self, repository: &Repository) -> io::Result<u64> {
        let mut files = BTreeSet::from_iter(self.uploads_of(repository)?);
        for other in self.repositories()?.iter().filter(|other| other.namespace() == repository.namespace()) {
            self.read(other, |record| {
                files.extend(
                    record.blobs.keys().chain(record.manifests.keys()).map(|digest| self.blob_path(digest)),
                );
            })?;
        }
        Ok(files.iter().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum())
    }
}
