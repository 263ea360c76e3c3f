//! Finds damage in the files of a running member, and replaces them while it still has their content.
//!
//! The repair is a checkpoint, after which no earlier file is needed. The state takes each value from memory or from the page
//! cache, which may still have what the disk has lost, or else from a peer.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_etcd_core::Record;

use super::Engine;
use crate::wal::{Damage, NeededFile, Verifier};

/// What is read at once, and the pause after that much. The rate is 16 KiB a second.
const PIECE_BYTES: usize = 256 << 10;
const PIECE_PAUSE: Duration = Duration::from_secs(16);
/// The pause between two passes, and between two attempts at a repair.
const PASS_PAUSE: Duration = Duration::from_secs(60);
/// How often a repair writes a checkpoint, and the pause in which the entries of a damaged segment are committed.
const CHECKPOINTS_MAX: usize = 3;
const COMMIT_PAUSE: Duration = Duration::from_secs(1);
/// How many keys a message names.
const KEYS_SHOWN: usize = 5;

impl Engine {
    /// Verifies the member's files again and again, and repairs them. It never ends.
    pub fn keep_files_intact(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let pass = async {
                    tokio::time::sleep(PASS_PAUSE).await;
                    self.verify_files(PIECE_PAUSE).await;
                };
                tokio::select! {
                    () = pass => continue,
                    () = self.live.unreadable_value.notified() => {}
                }
                // Requests fail until the value is back, so this pass has no pauses.
                self.verify_files(Duration::ZERO).await;
                tokio::time::sleep(PASS_PAUSE).await;
            }
        })
    }

    /// Reads the member's files back from the disk, with this pause after each piece, and repairs what is damaged. What
    /// stays damaged is among the errors of the [status](Self::status).
    pub async fn verify_files(&self, pause: Duration) {
        let is_known = self.live.damage.lock().is_some();
        let (mut remaining, mut debt) = (None, 0);
        for file in self.needed_files().await {
            let (storage, needed) = (self.storage.clone(), file.clone());
            let mut next = blocking(move || Verifier::open(&*storage, &needed)).await;
            let damage = loop {
                let mut verifier = match next {
                    Ok(verifier) => verifier,
                    Err(damage) => break Some(damage),
                };
                match blocking(move || verifier.step(PIECE_BYTES).map(|bytes| (verifier, bytes))).await {
                    Ok((_, 0)) => break None,
                    Ok((verifier, bytes)) => (next, debt) = (Ok(verifier), debt + bytes),
                    Err(damage) => break Some(damage),
                }
                if !is_known && debt >= PIECE_BYTES {
                    tokio::time::sleep(pause * (debt / PIECE_BYTES) as u32).await;
                    // A large file takes hours, and a removed one keeps its space while it is open.
                    if !self.is_needed(&file).await {
                        debt = 0;
                        break None;
                    }
                }
                debt %= PIECE_BYTES;
            };
            // A checkpoint may have removed the file meanwhile.
            if let Some(damage) = damage
                && self.is_needed(&file).await
            {
                remaining = self.repair(&file, &damage).await.err();
                break;
            }
        }
        crate::metrics::DAMAGED.set(i64::from(remaining.is_some()));
        *self.live.damage.lock() = remaining;
    }

    async fn needed_files(&self) -> Vec<NeededFile> {
        loop {
            let driver = self.driver.clone();
            match blocking(move || driver.lock().needed_files()).await {
                Some(files) => return files,
                None => tokio::time::sleep(COMMIT_PAUSE).await,
            }
        }
    }

    async fn is_needed(&self, file: &NeededFile) -> bool {
        self.needed_files().await.iter().any(|needed| needed.name == file.name)
    }

    /// The error says what is lost.
    async fn repair(&self, file: &NeededFile, damage: &Damage) -> Result<(), String> {
        let path = self.storage.path(&file.name);
        let failure = match self.replace(file).await {
            Ok(()) => {
                tracing::warn!(file = path, %damage, "replaced a damaged file of the store: check the disk");
                crate::metrics::REPAIRS.inc();
                return Ok(());
            }
            Err(failure) => format!("etcdserver: {path} is damaged {damage}, and {failure}"),
        };
        if self.live.damage.lock().as_ref() != Some(&failure) {
            tracing::error!(
                error = failure,
                "failed to repair the store, which cannot start from these files"
            );
        }
        Err(failure)
    }

    async fn replace(&self, file: &NeededFile) -> Result<(), String> {
        let (shared, mut lost) = (self.shared.clone(), Vec::new());
        for record in blocking(move || unreadable_records(&shared)).await {
            if !self.fetch_value(&record).await {
                lost.push(record.key.escape_ascii().to_string());
            }
        }
        if !lost.is_empty() {
            lost.dedup();
            let (count, keys) = (lost.len(), lost[..lost.len().min(KEYS_SHOWN)].join(", "));
            return Err(format!("no peer has the lost values of {count} keys: {keys}"));
        }
        for attempt in 0..CHECKPOINTS_MAX {
            tokio::time::sleep(COMMIT_PAUSE * attempt as u32).await;
            let (driver, name) = (self.driver.clone(), file.name.clone());
            blocking(move || driver.lock().abandon(&name)).await.map_err(|error| error.to_string())?;
            self.checkpoint().await.map_err(|error| error.to_string())?;
            // A checkpoint at the same index has the same name.
            if file.magic == crate::checkpoint::MAGIC || !self.is_needed(file).await {
                return Ok(());
            }
        }
        Err("its entries are not committed yet".to_owned())
    }

    /// Puts a peer's copy of the value into memory.
    async fn fetch_value(&self, record: &Record) -> bool {
        let (Some(transport), Some(wanted)) = (self.live.transport.get(), record.wanted()) else {
            return false;
        };
        for peer in self.members().iter().filter(|member| member.id != self.member_id()) {
            if transport.fetch_value(peer.id, wanted.clone()).await.is_some_and(|value| record.recover(value))
            {
                return true;
            }
        }
        false
    }
}

/// The versions that a checkpoint would have, and whose values cannot be read.
fn unreadable_records(shared: &crate::member::Shared) -> Vec<Arc<Record>> {
    let (mut cursor, mut unreadable) = (shared.state.write().begin_snapshot(), Vec::new());
    loop {
        let state = shared.state.read();
        let Some(records) = cursor.is_valid(&state).then(|| cursor.next(&state, 256, PIECE_BYTES)).flatten()
        else {
            break;
        };
        drop(state);
        unreadable.extend(records.into_iter().filter(|record| record.value().is_err()));
    }
    shared.state.write().end_snapshot(cursor);
    unreadable
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    }
}
