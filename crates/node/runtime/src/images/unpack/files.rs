//! Writes the content and the metadata of regular files.
//!
//! Only the creation of names depends on the order of a layer's entries. For a small file, that is about half of the
//! kernel's work, and a second thread does the rest through the open file.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::thread::Scope;

use super::meta::{Meta, own, set_times};
use crate::images::background::{self, Thread};
use crate::images::durable::start_writeback;
use isopod_shim::error::{Context, Error};

/// The largest file whose content waits in memory.
pub(super) const SMALL_BYTES_MAX: u64 = 32 << 10;
/// Files that are handed over at once, so that the threads rarely wake each other.
const BATCH_FILES: usize = 16;
/// With one batch in each thread, at most 64 files are open, with 2 MiB of content.
const QUEUED_BATCHES_MAX: usize = 2;
/// Smaller files are left to the layer's sync, which merges their writes into larger requests.
const WRITEBACK_BYTES_MIN: u64 = 128 << 10;
/// How much of a large file is written before its writeback starts.
const WRITEBACK_STEP_BYTES: u64 = 8 << 20;

/// A file that has been created, and is still empty.
pub(super) struct SmallFile {
    pub(super) file: File,
    /// For messages.
    pub(super) path: PathBuf,
    pub(super) meta: Meta,
    pub(super) content: Vec<u8>,
}

/// Completes small files, on another thread as far as that keeps up.
pub(super) struct SmallFiles<'scope> {
    batch: Vec<SmallFile>,
    queue: SyncSender<Vec<SmallFile>>,
    thread: Option<Thread<'scope, Result<(), Error>>>,
}

impl<'scope> SmallFiles<'scope> {
    pub(super) fn new(scope: &'scope Scope<'scope, '_>) -> Self {
        let (queue, batches) = sync_channel(QUEUED_BATCHES_MAX);
        let thread = background::spawn(scope, batches, |batches| batches.into_iter().try_for_each(complete));
        Self { batch: Vec::new(), queue, thread: thread.ok() }
    }

    pub(super) fn push(&mut self, file: SmallFile) {
        self.batch.push(file);
    }

    /// Passes on a batch that is full. An error may be that of any file in it.
    pub(super) fn dispatch(&mut self) -> Result<(), Error> {
        if self.batch.len() < BATCH_FILES {
            return Ok(());
        }
        match self.queue.try_send(std::mem::replace(&mut self.batch, Vec::with_capacity(BATCH_FILES))) {
            Ok(()) => Ok(()),
            Err(TrySendError::Full(batch)) => complete(batch),
            // The thread has failed, or was never started.
            Err(TrySendError::Disconnected(batch)) => {
                self.thread.take().map_or(Ok(()), Thread::join).and_then(|()| complete(batch))
            }
        }
    }

    /// Waits until all files are complete.
    pub(super) fn finish(self) -> Result<(), Error> {
        drop(self.queue);
        let last = complete(self.batch);
        self.thread.map_or(Ok(()), Thread::join).and(last)
    }
}

fn complete(batch: Vec<SmallFile>) -> Result<(), Error> {
    batch.into_iter().try_for_each(|SmallFile { mut file, path, meta, content }| {
        let written = file.write_all(&content).what(|| "write file".to_owned());
        let completed = written.and_then(|()| own(&file, &meta)).and_then(|()| set_times(&file, &meta));
        completed.map_err(|error| in_entry(&path, error))
    })
}

/// Names the entry that an error is about. A full disk is not the layer's fault.
pub(super) fn in_entry(path: &Path, error: Error) -> Error {
    match error {
        Error::Io { context, source } if isopod_files::atomic::is_full(&source) => {
            Error::Io { context: format!("layer entry {}: {context}", path.display()), source }
        }
        Error::TooLarge(message) => Error::TooLarge(message),
        error => Error::Invalid(format!("layer entry {}: {error}", path.display())),
    }
}

/// Writes to a file, and has the disk follow.
pub(super) struct WriteBehind<'a> {
    file: &'a File,
    /// Bytes whose writeback has not been started.
    dirty_bytes: u64,
}

impl<'a> WriteBehind<'a> {
    pub(super) fn new(file: &'a File) -> Self {
        Self { file, dirty_bytes: 0 }
    }

    fn start_from(&mut self, bytes_min: u64) {
        if self.dirty_bytes >= bytes_min {
            start_writeback(self.file);
            self.dirty_bytes = 0;
        }
    }
}

impl Write for WriteBehind<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.file.write(bytes)?;
        self.dirty_bytes += length as u64;
        self.start_from(WRITEBACK_STEP_BYTES);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.start_from(WRITEBACK_BYTES_MIN);
        Ok(())
    }
}
