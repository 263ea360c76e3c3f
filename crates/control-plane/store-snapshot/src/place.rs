//! Snapshot locations: a local directory, or a folder in an S3 bucket.

use crate::error::{self, Error, refused};
use crate::name::SUFFIX;
use crate::s3::{Client, Location};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Name prefix of incomplete files.
const PARTIAL: &str = ".partial-";
/// Age at which an incomplete file is considered abandoned.
const PARTIAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Where snapshots are stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[allow(clippy::large_enum_variant, reason = "a process has one or two")]
pub enum SnapshotLocation {
    /// A directory of this machine.
    Directory(PathBuf),
    /// A folder of a bucket.
    S3(Location),
}

/// A file in a listing of a [`SnapshotLocation`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedFile {
    /// Its name.
    pub file: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written.
    pub time: Timestamp,
}

/// A temporary file with mode 0600 that listings do not show. It is deleted on drop unless it is kept.
#[derive(Debug)]
pub struct PartialFile {
    pub(crate) path: PathBuf,
}

impl PartialFile {
    /// Creates a file in `directory`, creating the directory if needed.
    pub(crate) fn new(directory: &Path) -> Result<(Self, File), Error> {
        isopod_pki::make_directory(directory)?;
        forget_old(directory);
        let path = directory.join(format!("{PARTIAL}{:016x}", rand::random::<u64>()));
        let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(error::file("create", &path))?;
        Ok((PartialFile { path }, file))
    }

    /// Renames the file to its final name.
    fn keep(self, directory: &Path, file: &str) -> Result<(), Error> {
        let to = directory.join(file);
        std::fs::rename(&self.path, &to).map_err(error::file("rename the snapshot to", &to))?;
        std::mem::forget(self);
        let synced = File::open(directory).and_then(|directory| directory.sync_all());
        synced.map_err(error::file("sync", directory))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        // The file may already be gone.
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Removes incomplete files left by a killed process.
fn forget_old(directory: &Path) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let partial = entry.file_name().to_string_lossy().starts_with(PARTIAL);
        let age = entry.metadata().and_then(|metadata| metadata.modified()).ok();
        let age = age.and_then(|time| time.elapsed().ok());
        if partial && age.is_some_and(|age| age > PARTIAL_MAX) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// The default snapshot directory.
#[must_use]
pub fn default_directory(data_dir: &Path) -> PathBuf {
    data_dir.join("snapshots")
}

impl SnapshotLocation {
    /// The directory for incomplete files. S3 needs one too, since a snapshot's name and checksum are only known at its
    /// end.
    pub(crate) fn staging_directory(&self, data_dir: &Path) -> PathBuf {
        match self {
            SnapshotLocation::Directory(path) => path.clone(),
            SnapshotLocation::S3(_) => default_directory(data_dir),
        }
    }

    /// A warning for a schedule that stores this location, if its credentials will expire.
    #[must_use]
    pub fn expiry_warning(&self) -> Option<&'static str> {
        match self {
            SnapshotLocation::Directory(_) => None,
            SnapshotLocation::S3(location) => location.credentials.expiry_warning(),
        }
    }

    /// All files that may be snapshots, the oldest first.
    ///
    /// # Errors
    /// The directory cannot be read, or the bucket does not answer.
    pub async fn list(&self) -> Result<Vec<ListedFile>, Error> {
        let mut found = match self {
            SnapshotLocation::Directory(path) => list_directory(path)?,
            SnapshotLocation::S3(location) => Client::new(location)?.list().await?,
        };
        found.retain(|found| found.file.ends_with(SUFFIX) && !found.file.starts_with('.'));
        found.sort_by(|a, b| (a.time, &a.file).cmp(&(b.time, &b.file)));
        Ok(found)
    }

    /// Moves or uploads a complete, synced file to this location.
    pub(crate) async fn put(&self, partial: PartialFile, file: &str) -> Result<(), Error> {
        match self {
            SnapshotLocation::Directory(path) => partial.keep(path, file),
            SnapshotLocation::S3(location) => Client::new(location)?.put(&partial.path, file).await,
        }
    }

    /// Returns a local path for a snapshot, downloading it to `staging_directory` if necessary. The download is deleted when the
    /// returned value is dropped.
    ///
    /// # Errors
    /// The snapshot does not exist or cannot be downloaded.
    pub async fn get(
        &self,
        file: &str,
        staging_directory: &Path,
    ) -> Result<(PathBuf, Option<PartialFile>), Error> {
        match self {
            SnapshotLocation::Directory(path) => {
                let path = path.join(file);
                if !path.is_file() {
                    return refused(format!("{} does not exist", path.display()));
                }
                Ok((path, None))
            }
            SnapshotLocation::S3(location) => {
                let (partial, to) = PartialFile::new(staging_directory)?;
                let mut to = tokio::fs::File::from_std(to);
                Client::new(location)?.get(file, &mut to).await?;
                to.sync_all().await.map_err(error::file("sync", &partial.path))?;
                Ok((partial.path.clone(), Some(partial)))
            }
        }
    }

    /// Deletes a snapshot. A missing file is not an error.
    ///
    /// # Errors
    /// The file cannot be deleted.
    pub async fn delete(&self, file: &str) -> Result<(), Error> {
        match self {
            SnapshotLocation::Directory(path) => match std::fs::remove_file(path.join(file)) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(error::file("delete", &path.join(file))(error))
                }
                _ => Ok(()),
            },
            SnapshotLocation::S3(location) => Client::new(location)?.delete(file).await,
        }
    }
}

fn list_directory(path: &Path) -> Result<Vec<ListedFile>, Error> {
    let entries = match std::fs::read_dir(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(error::file("list", path))?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(error::file("list", path))?;
        // The file may have been deleted meanwhile.
        let Ok(metadata) = entry.metadata() else { continue };
        let (Ok(file), true) = (entry.file_name().into_string(), metadata.is_file()) else { continue };
        let time = metadata.modified().ok().and_then(|time| Timestamp::try_from(time).ok());
        found.push(ListedFile { file, bytes: metadata.len(), time: time.unwrap_or_default() });
    }
    Ok(found)
}

impl fmt::Display for SnapshotLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotLocation::Directory(path) => path.display().fmt(f),
            SnapshotLocation::S3(location) => location.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test may panic")]
    use super::*;
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;

    #[tokio::test]
    async fn a_snapshot_file_is_stored_atomically() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new");
        let place = SnapshotLocation::Directory(path.clone());
        assert!(place.list().await.unwrap().is_empty());
        let (partial, mut file) = PartialFile::new(&path).unwrap();
        file.write_all(b"content").unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert!(place.list().await.unwrap().is_empty());
        place.put(partial, "a.db").await.unwrap();
        drop(PartialFile::new(&path).unwrap());
        let found = place.list().await.unwrap();
        assert_eq!(found.iter().map(|f| (f.file.as_str(), f.bytes)).collect::<Vec<_>>(), [("a.db", 7)]);
        assert_eq!(std::fs::read_dir(&path).unwrap().count(), 1);
        assert_eq!(place.get("a.db", &path).await.unwrap().0, path.join("a.db"));
        place.delete("a.db").await.unwrap();
        place.delete("a.db").await.unwrap();
        assert!(place.get("a.db", &path).await.is_err());
    }
}
