//! The partial downloads in `images/tmp`, which are named by their layer's chain ID and locked while a pull has them.

use std::fs::File;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use super::ImageStore;
use isopod_shim::error::{Context, Error};

/// How long a partial download is kept for resuming. The kubelet retries at least every five minutes.
const PARTIAL_SECONDS_MAX: i64 = 3600;

impl ImageStore {
    fn partial_path(&self, chain_id: &str) -> std::path::PathBuf {
        self.root.join("images/tmp").join(chain_id.trim_start_matches("sha256:"))
    }

    /// Opens or creates the partial download of a layer.
    pub(crate) fn partial(&self, chain_id: &str) -> Result<File, Error> {
        let path = self.partial_path(chain_id);
        let mut options = File::options();
        options.create(true).truncate(false).read(true).write(true).mode(0o600);
        options.open(&path).what(|| format!("open {}", path.display()))
    }

    /// Removes the partial download of a layer.
    pub(crate) fn remove_partial(&self, chain_id: &str) -> Result<(), Error> {
        let path = self.partial_path(chain_id);
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                Err(e).what(|| format!("remove {}", path.display()))
            }
            _ => Ok(()),
        }
    }

    /// Removes abandoned partial downloads.
    pub(super) fn remove_old_partials(&self) -> Result<(), Error> {
        let dir = self.root.join("images/tmp");
        let before = crate::clock::now() / 1_000_000_000 - PARTIAL_SECONDS_MAX;
        for entry in std::fs::read_dir(&dir).what(|| format!("list {}", dir.display()))? {
            let entry = entry.what(|| format!("list {}", dir.display()))?;
            if entry.metadata().is_ok_and(|metadata| metadata.mtime() < before) {
                std::fs::remove_file(entry.path()).what(|| format!("remove {}", entry.path().display()))?;
            }
        }
        Ok(())
    }

    /// Frees the space of unfinished pulls: the partial downloads that no pull has, and the layers of no image.
    pub(super) fn reclaim(&self) -> Result<(), Error> {
        let dir = self.root.join("images/tmp");
        let what = || format!("list {}", dir.display());
        for entry in std::fs::read_dir(&dir).what(what)? {
            let entry = entry.what(what)?;
            let name = entry.file_name();
            // The others are recipes that are being written.
            let Some(chain_id) = name.to_str().filter(|name| !name.starts_with('.')) else { continue };
            // Its pull may have removed it, before or after this.
            let Ok(file) = File::options().write(true).open(entry.path()) else { continue };
            if file.try_lock().is_ok() && file.metadata().is_ok_and(|found| found.nlink() > 0) {
                self.remove_partial(chain_id)?;
            }
        }
        self.collect_garbage()
    }
}
