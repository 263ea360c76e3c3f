//! Gives `rustic_core` a [`Store`] in restic's layout.
//!
//! The library skips a file that fails, and reports a failed write as a closed channel. So the first error of the store
//! is kept here, and each operation ends by asking for it.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::error::Error;
use crate::store::Store;

/// A remote read of fewer bytes than this fetches [`AHEAD_BYTES`], since the small files of a directory are neighbours.
const SMALL_BYTES: u32 = 256 << 10;
const AHEAD_BYTES: u32 = 2 << 20;
/// How many of those are kept.
const WINDOWS: usize = 8;

pub(crate) struct Backend {
    pub(crate) store: Arc<dyn Store>,
    failure: Mutex<Option<Error>>,
    /// Parts of packs with their offsets, the newest first.
    windows: Mutex<VecDeque<(Id, u32, Bytes)>>,
}

impl Backend {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        Self { store, failure: Mutex::default(), windows: Mutex::default() }
    }

    /// The result of a call of the library, unless the store has failed during it.
    pub(crate) fn outcome<T>(&self, result: RusticResult<T>) -> Result<T, Error> {
        match self.failure.lock().take() {
            Some(failure) => Err(failure),
            None => result.map_err(|error| Error::damaged(&error)),
        }
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.failure.lock().is_some()
    }

    fn noted<T>(&self, action: &'static str, path: &str, result: io::Result<T>) -> RusticResult<T> {
        result.map_err(|cause| {
            let is_damage = action == "read"
                && matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof);
            let error = Error::store(action, path)(cause);
            let text = error.to_string();
            if !is_damage {
                self.failure.lock().get_or_insert(error);
            }
            RusticError::new(ErrorKind::Backend, text)
        })
    }

    fn read_ahead(&self, id: &Id, path: &str, offset: u32, length: u32) -> io::Result<Bytes> {
        // The lock is held while fetching: the other threads want the same window.
        let mut windows = self.windows.lock();
        let has_it = |(pack, start, bytes): &&(Id, u32, Bytes)| {
            pack == id && *start <= offset && (offset - start) as usize + length as usize <= bytes.len()
        };
        if let Some((_, start, bytes)) = windows.iter().find(has_it) {
            return Ok(bytes.slice((offset - start) as usize..).slice(..length as usize));
        }
        // Threads ask slightly out of order.
        let start = offset.saturating_sub(SMALL_BYTES);
        let bytes = self.store.read(path, Some(start.into()..u64::from(offset) + u64::from(AHEAD_BYTES)))?;
        windows.push_front((*id, start, bytes.clone()));
        windows.truncate(WINDOWS);
        let wanted = bytes.slice(bytes.len().min((offset - start) as usize)..);
        Ok(wanted.slice(..wanted.len().min(length as usize)))
    }
}

pub(crate) fn path(kind: FileType, id: &Id) -> String {
    let id = id.to_hex();
    match (kind, id.as_str()) {
        (FileType::Config, _) => "config".to_owned(),
        (FileType::Pack, id) => format!("data/{}/{id}", &id[..2]),
        (_, id) => format!("{}/{id}", kind.dirname()),
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.store.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Config {
            return match self.store.read("config", None) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
                read => Ok(vec![(Id::default(), self.noted("read", "config", read)?.len() as u32)]),
            };
        }
        let files = self.noted("list", kind.dirname(), self.store.list(kind.dirname()))?;
        let parsed = |(name, size): (String, u64)| Some((name.parse().ok()?, size.try_into().ok()?));
        let mut files: Vec<(Id, u32)> = files.into_iter().filter_map(parsed).collect();
        if kind == FileType::Key {
            // The library gives up at the first key that it cannot parse.
            files.retain(|(id, _)| {
                self.read_full(kind, id).is_ok_and(|content| crate::keys::hash(&content) == *id)
            });
        }
        Ok(files)
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let path = path(kind, id);
        self.noted("read", &path, self.store.read(&path, None))
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let path = path(kind, id);
        let read = match self.store.is_remote() && length < SMALL_BYTES {
            true => self.read_ahead(id, &path, offset, length),
            false => self.store.read(&path, Some(offset.into()..u64::from(offset) + u64::from(length))),
        };
        let whole = read.and_then(|bytes| match bytes.len() == length as usize {
            true => Ok(bytes),
            false => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file is truncated")),
        });
        self.noted("read", &path, whole)
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        let path = path(kind, id);
        self.noted("write", &path, self.store.write(&path, content.slice()))
    }

    fn remove(&self, kind: FileType, id: &Id, _: bool) -> RusticResult<()> {
        let path = path(kind, id);
        self.noted("remove", &path, self.store.remove(&path))
    }
}
