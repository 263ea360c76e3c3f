//! The file that a blob is downloaded to, which can be read while it grows.
//!
//! The file is the queue between the download and the unpacking, so neither holds up the other, and a later pull can
//! resume it. Bytes are hashed as they are written, in batches, on a [background] thread while the next batch arrives.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::client::blocking;
use crate::images::background;
use crate::images::digest::{DigestReader, Hasher};
use crate::images::progress::Received;
use isopod_shim::error::{Context, Error};

/// A download holds two batches. Each takes a new thread, which costs little beside hashing this much.
const BATCH_BYTES: usize = 1 << 20;
/// On a slow link, a smaller batch is written after this time, since other processes watch the file grow.
const BATCH_TIME_MAX: Duration = Duration::from_millis(100);

/// What a [`Follower`] knows of the file.
#[derive(Clone, Copy, Default)]
struct Extent {
    /// How often the file has been emptied.
    restarts: u32,
    length: u64,
    /// The file is complete, and has the blob's digest.
    is_verified: bool,
}

/// What a download shares with the thread that writes a batch.
struct Storage {
    file: Arc<File>,
    hasher: Mutex<Hasher>,
    extent: watch::Sender<Extent>,
}

impl Storage {
    fn length(&self) -> u64 {
        self.extent.borrow().length
    }

    /// Returns the emptied batch.
    fn append(&self, mut batch: Vec<u8>) -> io::Result<Vec<u8>> {
        self.file.write_all_at(&batch, self.length())?;
        self.extent.send_modify(|extent| extent.length += batch.len() as u64);
        self.hasher.lock().update(&batch);
        batch.clear();
        Ok(batch)
    }
}

/// A partially downloaded blob.
pub(in crate::images) struct PartialBlob {
    storage: Arc<Storage>,
    /// With the bytes that are not written yet.
    pub(super) length: u64,
    batch: Vec<u8>,
    batch_begun: Instant,
    /// The write of the previous batch.
    writing: Option<JoinHandle<io::Result<Vec<u8>>>>,
    received: Received,
}

impl PartialBlob {
    /// Resumes from a file with the bytes downloaded so far.
    pub(in crate::images) async fn open(file: Arc<File>) -> Result<Self, Error> {
        let what = || "read a partially downloaded blob".to_owned();
        let (length, mut earlier) = (file.metadata().what(what)?.len(), file.clone());
        let hash = move || earlier.rewind().and_then(|()| DigestReader::new(earlier).into_hasher());
        let hasher = match length {
            0 => Hasher::default(),
            _ => blocking(move || background::run(hash).what(what)).await?,
        };
        let extent = watch::Sender::new(Extent { length, ..Extent::default() });
        Ok(Self {
            storage: Arc::new(Storage { file, hasher: Mutex::new(hasher), extent }),
            length,
            batch: Vec::new(),
            batch_begun: Instant::now(),
            writing: None,
            received: Received::default(),
        })
    }

    /// Keeps `received` at the blob's length.
    pub(in crate::images) fn reporting_to(self, received: Received) -> Self {
        received.set(self.length);
        Self { received, ..self }
    }

    pub(in crate::images) fn follower(&self) -> Follower {
        let extent = self.storage.extent.subscribe();
        let restarts = extent.borrow().restarts;
        Follower { file: self.storage.file.clone(), extent, restarts, at: 0 }
    }

    pub(super) async fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let (fitting, rest) = bytes.split_at(bytes.len().min(BATCH_BYTES - self.batch.len()));
            self.batch.reserve_exact(BATCH_BYTES - self.batch.len());
            self.batch.extend_from_slice(fitting);
            self.length += fitting.len() as u64;
            bytes = rest;
            if self.batch.len() == BATCH_BYTES || self.batch_begun.elapsed() >= BATCH_TIME_MAX {
                self.start_batch().await?;
            }
        }
        self.received.set(self.length);
        Ok(())
    }

    /// Waits for the write of the previous batch, and starts that of the current one.
    async fn start_batch(&mut self) -> io::Result<()> {
        let written = match self.writing.take() {
            Some(writing) => writing.await.unwrap_or_else(|e| Err(e.into())),
            None => Ok(Vec::new()),
        };
        let batch = std::mem::take(&mut self.batch);
        // After a failure, the download continues at the end of the file.
        self.batch = written.inspect_err(|_| self.length = self.storage.length())?;
        self.batch_begun = Instant::now();
        if !batch.is_empty() {
            let storage = self.storage.clone();
            self.writing =
                Some(tokio::task::spawn_blocking(move || background::run(|| storage.append(batch))));
        }
        Ok(())
    }

    /// Waits until all bytes are in the file.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.start_batch().await?;
        self.start_batch().await
    }

    /// Empties the blob, which must have been flushed.
    pub(super) fn clear(&mut self) -> io::Result<()> {
        self.storage.file.set_len(0)?;
        self.storage.extent.send_modify(|extent| (extent.restarts, extent.length) = (extent.restarts + 1, 0));
        (*self.storage.hasher.lock(), self.length) = (Hasher::default(), 0);
        Ok(())
    }

    /// Completes the blob, which must have been flushed, if it has this digest. Otherwise returns its digest.
    pub(super) fn verify(&self, wanted: &str) -> Result<(), String> {
        let digest = self.storage.hasher.lock().digest();
        if digest != wanted {
            return Err(digest);
        }
        self.storage.extent.send_modify(|extent| extent.is_verified = true);
        Ok(())
    }
}

/// Reads a blob during its download, and blocks for more. Its bytes are not verified until it returns the end. It fails
/// if the download fails, is dropped or starts again.
#[derive(Clone)]
pub(in crate::images) struct Follower {
    file: Arc<File>,
    extent: watch::Receiver<Extent>,
    restarts: u32,
    at: u64,
}

impl Follower {
    /// Returns to the start of what the file has at present.
    pub(in crate::images) fn rewind(&mut self) {
        (self.restarts, self.at) = (self.extent.borrow().restarts, 0);
    }

    /// Waits until the blob is verified. Returns whether its bytes are those that this follower reads.
    pub(in crate::images) async fn verified(&self) -> io::Result<bool> {
        Ok(self.until(|_| false).await?.restarts == self.restarts)
    }

    /// Waits for a condition, or for the blob to be verified.
    async fn until(&self, holds: impl Fn(&Extent) -> bool) -> io::Result<Extent> {
        let mut extent = self.extent.clone();
        let reached = extent.wait_for(|extent| extent.is_verified || holds(extent)).await;
        reached.map(|extent| *extent).map_err(|_| io::Error::other("the download has ended"))
    }
}

impl Read for Follower {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let has_news = |extent: &Extent| extent.restarts != self.restarts || extent.length > self.at;
        let extent = background::wait(self.until(has_news))?;
        if extent.restarts != self.restarts {
            return Err(io::Error::other("the download has started again"));
        }
        let length = buffer.len().min(usize::try_from(extent.length - self.at).unwrap_or(usize::MAX));
        self.file.read_exact_at(&mut buffer[..length], self.at)?;
        self.at += length as u64;
        Ok(length)
    }
}
