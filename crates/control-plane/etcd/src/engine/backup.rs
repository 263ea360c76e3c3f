//! Online backups: a point-in-time snapshot in etcd's file format.

use bytes::Bytes;
use isopod_etcd_core::{Header, Record};
use isopod_kv::{Code, Error};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

use super::Engine;
use crate::error::OpenError;
use crate::member::read_whole;
use crate::member::state_lock::StateLock;
use crate::snapshot::Note;

/// Backup chunks buffered for a slow client; each is about 1 MB.
const BACKUP_QUEUE: usize = 2;
/// A backup whose client takes nothing for this long is abandoned, since it keeps deleted checkpoints on the disk.
const STALL_MAX: Duration = Duration::from_secs(600);
/// Keys visited per acquisition of the state lock.
const KEYS_PER_STEP: usize = 1000;

/// A backup in progress.
#[derive(Debug)]
pub struct Backup {
    /// The revision of the backup.
    pub revision: i64,
    /// The chunks of the file, ending with its SHA-256. If that is missing, the backup was interrupted.
    pub pieces: mpsc::Receiver<Bytes>,
}

impl Engine {
    /// Streams a snapshot of the current state, followed by its SHA-256, which etcd's and isopod's tools can restore.
    /// Dropping the receiver cancels it.
    pub fn backup(&self) -> mpsc::Receiver<Bytes> {
        write_backup(self.collect_now(), Vec::new(), |_| ())
    }

    /// Takes a backup with notes, which are stored in a separate bucket. [`crate::snapshot::notes`] reads them, and
    /// etcd's tools ignore them.
    ///
    /// # Errors
    /// The store is shutting down.
    pub async fn backup_with(&self, notes: Vec<Note>) -> Result<Backup, Error> {
        begin_backup(self.collect_now(), notes).await
    }

    /// Backs up everything on this member's disk, for use after quorum is lost. This includes entries not known to be
    /// committed, since the members that knew may be gone. Needs memory for a second copy of the index.
    ///
    /// # Errors
    /// As [`Engine::backup_with`], or an I/O error.
    pub async fn backup_of_disk(&self, notes: Vec<Note>) -> Result<Backup, Error> {
        let (storage, shared) = (self.storage.clone(), self.shared.clone());
        let read = tokio::task::spawn_blocking(move || read_whole(&storage, &shared.config));
        let read = read.await.map_err(|_| Error::Stopped)?;
        let failed = |error: OpenError| Error::other(Code::Internal, format!("etcdserver: {error}"));
        let state = StateLock::new(read.map_err(failed)?);
        begin_backup(move || collect(&state), notes).await
    }

    fn collect_now(&self) -> impl FnOnce() -> StateContents + Send + 'static {
        let (shared, live) = (self.shared.clone(), self.live.clone());
        move || {
            let collected = collect(&shared.state);
            // Compacted history was pinned meanwhile, and can be freed now.
            live.queue.nudge();
            collected
        }
    }
}

/// All versions of all keys, and the rest of the state.
type StateContents = (Header, Vec<Arc<Record>>);

async fn begin_backup(
    collect: impl FnOnce() -> StateContents + Send + 'static,
    notes: Vec<Note>,
) -> Result<Backup, Error> {
    let (sender, revision) = oneshot::channel();
    let pieces = write_backup(collect, notes, |revision| {
        // If the receiver is gone, so is the receiver of the chunks.
        let _ = sender.send(revision);
    });
    let revision = revision.await.map_err(|_| Error::Stopped)?;
    Ok(Backup { revision, pieces })
}

fn write_backup(
    collect: impl FnOnce() -> StateContents + Send + 'static,
    notes: Vec<Note>,
    begun: impl FnOnce(i64) + Send + 'static,
) -> mpsc::Receiver<Bytes> {
    let (pieces, receiver) = mpsc::channel(BACKUP_QUEUE);
    tokio::task::spawn_blocking(move || {
        let (header, records) = collect();
        begun(header.revision);
        let written = crate::snapshot::write_snapshot(&header, records, notes, &mut |piece| {
            Handle::current().block_on(send(&pieces, piece.into()))
        });
        if let Err(error) = written {
            tracing::error!(%error, "failed to write a backup");
        }
    });
    receiver
}

/// Whether the client took the chunk.
async fn send(pieces: &mpsc::Sender<Bytes>, piece: Bytes) -> bool {
    pieces.send_timeout(piece, STALL_MAX).await.is_ok()
}

/// Collects the state without blocking writers. Records are shared with the state, not copied.
fn collect(state: &StateLock) -> StateContents {
    loop {
        let mut cursor = state.write().begin_snapshot();
        let mut records = Vec::new();
        let whole = loop {
            let state = state.read();
            if !cursor.is_valid(&state) {
                break false;
            }
            match cursor.next(&state, KEYS_PER_STEP, usize::MAX) {
                Some(more) => records.extend(more),
                None => break true,
            }
        };
        let header = cursor.header().clone();
        state.write().end_snapshot(cursor);
        // A snapshot from another member may have replaced the state; restart from the new one.
        if whole {
            return (header, records);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_reading_ends_its_backup() {
        let (pieces, _client) = mpsc::channel(1);
        assert!(send(&pieces, Bytes::new()).await);
        assert!(!send(&pieces, Bytes::new()).await);
    }
}
