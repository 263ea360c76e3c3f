//! Saves a snapshot of the running store to a file, which is verified before it gets its final name.

use crate::error::{self, Error, refused};
use crate::keys::{Owner, Protection};
use crate::name::{Name, check_label};
use crate::place::{PartialFile, SnapshotLocation};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use isopod_client::{Clock, SystemClock};
use isopod_etcd::Engine;
use isopod_kv::RangeRequest;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;
use tracing::warn;

/// Timeout for confirming with a quorum that this member is up to date.
const QUORUM_MAX: Duration = Duration::from_secs(5);

/// The in-process store, and the server it belongs to.
#[derive(Clone)]
pub struct Source {
    /// The store.
    pub engine: Arc<Engine>,
    /// The server that the store belongs to.
    pub owner: Owner,
}

/// The content of a snapshot, streamed.
#[derive(Debug)]
pub(crate) enum SnapshotChunks {
    /// From the store in this process.
    InProcess(mpsc::Receiver<Bytes>),
    /// From the running server, over its control socket.
    Socket(Incoming),
}

/// A snapshot that is being taken.
#[derive(Debug)]
pub struct PendingSnapshot {
    /// The name of the server that takes it.
    pub node: String,
    /// The store's revision.
    pub revision: i64,
    /// Quorum was not reached, so writes known to other members may be missing.
    pub stale: bool,
    pub(crate) pieces: SnapshotChunks,
}

/// A snapshot that has been taken.
#[derive(Debug, Clone)]
pub struct CompletedSnapshot {
    /// The snapshot's name.
    pub name: Name,
    /// Its size.
    pub bytes: u64,
    /// See [`PendingSnapshot::stale`].
    pub stale: bool,
}

impl Source {
    /// Starts a snapshot. Unless it is stale, it includes all writes acknowledged earlier by any member.
    ///
    /// # Errors
    /// The store or the server's keys cannot be read.
    pub async fn begin(&self, protection: &Protection) -> Result<PendingSnapshot, Error> {
        if self.engine.members().is_empty() {
            return refused("this server has not received the cluster's store yet");
        }
        let (owner, protection) = (self.owner.clone(), protection.clone());
        // Deriving a key from a passphrase takes a while.
        let notes = blocking(move || owner.notes(&protection)).await?;
        let key = RangeRequest::key("health");
        let current = tokio::time::timeout(QUORUM_MAX, self.engine.range(&key)).await;
        let stale = !matches!(current, Ok(Ok(_)));
        let mut backup = None;
        if stale {
            // Without quorum the last acknowledged writes may be on disk but not yet applied, and the other members may
            // be gone for good.
            match self.engine.backup_of_disk(notes.clone()).await {
                Ok(whole) => backup = Some(whole),
                Err(error) => {
                    warn!(%error, "failed to read the store from disk, taking the snapshot from memory")
                }
            }
        }
        let backup = match backup {
            Some(backup) => backup,
            None => self.engine.backup_with(notes).await.map_err(Error::Store)?,
        };
        Ok(PendingSnapshot {
            node: self.owner.node.clone(),
            revision: backup.revision,
            stale,
            pieces: SnapshotChunks::InProcess(backup.pieces),
        })
    }
}

/// Runs blocking work on the blocking thread pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(error::server("take a snapshot"))?
}

impl SnapshotChunks {
    async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        match self {
            SnapshotChunks::InProcess(pieces) => Ok(pieces.recv().await),
            SnapshotChunks::Socket(body) => loop {
                match body.frame().await {
                    None => return Ok(None),
                    Some(frame) => {
                        if let Ok(data) =
                            frame.map_err(error::server("receive the snapshot from the server"))?.into_data()
                        {
                            return Ok(Some(data));
                        }
                    }
                }
            },
        }
    }
}

/// Writes a snapshot to a temporary file, syncs it, verifies its checksum, and stores it at its location.
///
/// # Errors
/// The stream from the server or store fails, verification fails, or the location rejects the file.
pub async fn finish(
    begun: PendingSnapshot,
    label: &str,
    place: &SnapshotLocation,
    data_dir: &Path,
) -> Result<CompletedSnapshot, Error> {
    check_label(label)?;
    let PendingSnapshot { node, revision, stale, mut pieces } = begun;
    let name = Name { label: label.to_owned(), node, time: SystemClock.now(), revision };
    let (partial, file) = PartialFile::new(&place.staging_directory(data_dir))?;
    let mut file = tokio::fs::File::from_std(file);
    let mut bytes = 0;
    let failed = || error::file("write", &partial.path);
    while let Some(piece) = pieces.next().await? {
        file.write_all(&piece).await.map_err(failed())?;
        bytes += piece.len() as u64;
    }
    file.flush().await.map_err(failed())?;
    file.sync_all().await.map_err(failed())?;
    drop(file);
    let path = partial.path.clone();
    let whole = move || isopod_etcd::snapshot::verify(&path);
    blocking(move || whole().map_err(error::content("verify the snapshot"))).await?;
    place.put(partial, &name.file()).await?;
    Ok(CompletedSnapshot { name, bytes, stale })
}
