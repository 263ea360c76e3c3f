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
    Ok(Usage { bytes, available_bytes: Disk::of(root)?.available() })
}

/// Reads the state of the filesystem that a directory is on.
pub(crate) type Measure = fn(&Path) -> io::Result<Disk>;

/// The filesystem of a registry.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Disk {
    pub(crate) bytes: u64,
    pub(crate) free_bytes: u64,
    /// Btrfs reports none.
    pub(crate) inodes: u64,
    pub(crate) free_inodes: u64,
    /// Whether the data directory is on it too.
    pub(crate) is_shared: bool,
}

impl Disk {
    pub(crate) fn of(root: &Path) -> io::Result<Self> {
        let filesystem = nix::sys::statvfs::statvfs(root)?;
        Ok(Self {
            bytes: filesystem.blocks() * filesystem.fragment_size(),
            free_bytes: filesystem.blocks_available() * filesystem.fragment_size(),
            inodes: filesystem.files(),
            free_inodes: filesystem.files_available(),
            is_shared: root.parent().unwrap_or(root).metadata()?.dev() == root.metadata()?.dev(),
        })
    }

    /// How many more bytes the registry may store.
    fn available(&self) -> u64 {
        if !self.is_shared {
            return self.free_bytes.saturating_sub(OWN_RESERVE_BYTES.min(self.bytes / 10));
        }
        let has_inodes = self.free_inodes >= self.inodes / 100 * RESERVE_PERCENT;
        let reserve = (self.bytes / 100 * RESERVE_PERCENT).max(RESERVE_BYTES_MIN);
        if has_inodes { self.free_bytes.saturating_sub(reserve) } else { 0 }
    }
}

impl Registry {
    /// Fails unless `more` bytes fit. `held` is what the namespace has, if it gets only a share.
    pub(crate) fn require_room(&self, held: Option<u64>, more: u64) -> Result<(), Error> {
        let Some(left) = (self.measure)(&self.root)?.available().checked_sub(more.max(1)) else {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_depends_on_the_disk_and_on_what_shares_it() {
        const MIB: u64 = 1 << 20;
        let disk = Disk {
            bytes: 100_000 * MIB,
            free_bytes: 10_000 * MIB,
            inodes: 100,
            free_inodes: 7,
            is_shared: true,
        };
        let cases = [
            (disk, 3000),
            (Disk { free_bytes: 6000 * MIB, ..disk }, 0),
            (Disk { free_inodes: 6, ..disk }, 0),
            (Disk { inodes: 0, free_inodes: 0, ..disk }, 3000),
            (Disk { bytes: 1000 * MIB, free_bytes: 500 * MIB, ..disk }, 244),
            (Disk { is_shared: false, ..disk }, 9968),
            (Disk { bytes: 100 * MIB, free_bytes: 50 * MIB, is_shared: false, ..disk }, 40),
        ];
        for (disk, mebibytes) in cases {
            assert_eq!(disk.available(), mebibytes * MIB, "{disk:?}");
        }
    }
}
