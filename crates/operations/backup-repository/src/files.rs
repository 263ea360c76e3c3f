//! Reads and lists the files of a store whose listings and reads may disagree.
//!
//! A distributed store may list a deleted file, omit a new one, or answer a read of a file that it has with "not found".
//! A proxy may answer with a page of its own. So a file counts as gone only if a read and a listing both say so.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{FileType, Id};

use crate::error::Error;
use crate::keys::hash;
use crate::store::Store;

/// A remote read of fewer bytes than this fetches [`AHEAD_BYTES`], since the small files of a directory are neighbours.
const SMALL_BYTES: u32 = 256 << 10;
const AHEAD_BYTES: u32 = 2 << 20;
/// How many of those are kept.
const WINDOWS: usize = 8;
const MARKER: &str = "marker-";

pub(crate) struct Files {
    pub(crate) store: Arc<dyn Store>,
    /// What this process has removed, and a listing may still have.
    removed: Mutex<HashSet<Id>>,
    /// Parts of packs with their offsets, the newest first.
    windows: Mutex<VecDeque<(Id, u32, Bytes)>>,
}

pub(crate) fn path(kind: FileType, id: &Id) -> String {
    let id = id.to_hex();
    match (kind, id.as_str()) {
        (FileType::Config, _) => "config".to_owned(),
        (FileType::Pack, id) => format!("data/{}/{id}", &id[..2]),
        (_, id) => format!("{}/{id}", kind.dirname()),
    }
}

impl Files {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        Self { store, removed: Mutex::default(), windows: Mutex::default() }
    }

    pub(crate) fn names(&self, folder: &str) -> Result<Vec<(String, u64)>, Error> {
        self.store.list(folder).map_err(Error::store("list", folder))
    }

    /// The files of a kind, with their lengths.
    pub(crate) fn list(&self, kind: FileType) -> Result<BTreeMap<Id, u32>, Error> {
        let (names, removed) = (self.names(kind.dirname())?, self.removed.lock());
        let parsed = |(name, size): (String, u64)| Some((name.parse().ok()?, size.try_into().ok()?));
        Ok(names.into_iter().filter_map(parsed).filter(|(id, _)| !removed.contains(id)).collect())
    }

    fn listed_length(&self, path: &str) -> Result<Option<u64>, Error> {
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok(self.names(folder)?.into_iter().find(|(listed, _)| listed == name).map(|(_, length)| length))
    }

    /// Repeats `attempt` until it has a result, or the store's patience ends.
    pub(crate) fn settle<T>(
        &self,
        mut attempt: impl FnMut() -> Result<Option<T>, Error>,
    ) -> Result<Option<T>, Error> {
        let mut attempts = 0;
        loop {
            let result = attempt()?;
            if result.is_some() || !self.store.pause(attempts) {
                return Ok(result);
            }
            attempts += 1;
        }
    }

    /// One read, whatever the listing says.
    pub(crate) fn probe(&self, path: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>, Error> {
        match self.store.read(path, range) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(Error::store("read", path)),
        }
    }

    /// Whether a file is there with this length, whatever the listing says.
    pub(crate) fn has(&self, kind: FileType, id: &Id, length: u32) -> Result<bool, Error> {
        let end = u64::from(length);
        let last = self.probe(&path(kind, id), Some(end.saturating_sub(1)..end + 1))?;
        Ok(last.is_some_and(|last| last.len() == 1))
    }

    /// Reads until the response `is_intact`, or has the length that the listing implies. `None` if the file is gone.
    fn fetch(
        &self,
        path: &str,
        range: Option<Range<u64>>,
        is_intact: impl Fn(&Bytes) -> bool,
    ) -> Result<Option<Bytes>, Error> {
        let attempt = || {
            let read = self.probe(path, range.clone())?;
            if read.as_ref().is_some_and(&is_intact) {
                return Ok(Some(read));
            }
            let expected = self.listed_length(path)?.map(|length| match &range {
                Some(range) => length.min(range.end).saturating_sub(range.start),
                None => length,
            });
            Ok((expected == read.as_ref().map(|bytes| bytes.len() as u64)).then_some(read))
        };
        self.settle(attempt)?.ok_or_else(|| Error::Unavailable(path.to_owned()))
    }

    /// A file that is named by its hash. It is damaged if it has another. `None` if it is gone.
    pub(crate) fn read(&self, kind: FileType, id: &Id) -> Result<Option<Bytes>, Error> {
        self.read_path(&path(kind, id), id)
    }

    pub(crate) fn read_path(&self, path: &str, id: &Id) -> Result<Option<Bytes>, Error> {
        self.fetch(path, None, |content| hash(content) == *id)
    }

    /// A part of a pack.
    pub(crate) fn part(&self, pack: &Id, offset: u32, length: u32) -> Result<Bytes, Error> {
        let path = path(FileType::Pack, pack);
        let read = |range: Range<u64>| {
            let needed = (u64::from(offset) + u64::from(length) - range.start) as usize;
            let bytes = self.fetch(&path, Some(range), |bytes| bytes.len() >= needed)?;
            bytes.filter(|bytes| bytes.len() >= needed).ok_or_else(|| {
                Error::Damaged(format!("{path} is missing or truncated: run `isopod backup check`"))
            })
        };
        if !self.store.is_remote() || length >= SMALL_BYTES {
            return read(offset.into()..u64::from(offset) + u64::from(length));
        }
        let slice =
            |start: u32, bytes: &Bytes| bytes.slice((offset - start) as usize..).slice(..length as usize);
        // The lock is held while fetching: the other threads want the same window.
        let mut windows = self.windows.lock();
        let has_it = |(id, start, bytes): &&(Id, u32, Bytes)| {
            id == pack && *start <= offset && (offset - start) as usize + length as usize <= bytes.len()
        };
        if let Some((_, start, bytes)) = windows.iter().find(has_it) {
            return Ok(slice(*start, bytes));
        }
        // Threads ask slightly out of order.
        let start = offset.saturating_sub(SMALL_BYTES);
        let bytes = read(start.into()..u64::from(offset) + u64::from(AHEAD_BYTES))?;
        windows.push_front((*pack, start, bytes.clone()));
        windows.truncate(WINDOWS);
        Ok(slice(start, &bytes))
    }

    /// Makes the next read of a part go to the store.
    pub(crate) fn forget_windows(&self) {
        self.windows.lock().clear();
    }

    pub(crate) fn write(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.store.write(path, &[content]).map_err(Error::store("write", path))
    }

    /// Stores a file under its hash.
    pub(crate) fn store(&self, kind: FileType, content: Vec<u8>) -> Result<Id, Error> {
        let id = hash(&content);
        self.write(&path(kind, &id), content.into()).map(|()| id)
    }

    /// Fails unless a file that was just stored can be read back.
    pub(crate) fn confirm(&self, kind: FileType, id: &Id) -> Result<(), Error> {
        let path = path(kind, id);
        let read = self.settle(|| Ok(self.probe(&path, None)?.filter(|content| hash(content) == *id)))?;
        read.map(drop).ok_or(Error::Unavailable(path))
    }

    pub(crate) fn remove_path(&self, path: &str) -> Result<(), Error> {
        self.store.remove(path).map_err(Error::store("remove", path))
    }

    pub(crate) fn remove(&self, kind: FileType, id: &Id) -> Result<(), Error> {
        self.remove_path(&path(kind, id))?;
        self.removed.lock().insert(*id);
        Ok(())
    }

    /// Writes a file among those of a kind. restic ignores it, since its name is not a hash.
    pub(crate) fn mark(&self, kind: FileType) -> Result<Marker, Error> {
        let name = format!("{MARKER}{:016x}", rand::random::<u64>());
        let marker = Marker { store: self.store.clone(), folder: kind.dirname(), name };
        let path = format!("{}/{}", marker.folder, marker.name);
        self.write(&path, Bytes::from_static(b"\n"))?;
        self.settle(|| Ok(self.probe(&path, None)?.filter(|read| read == "\n")))?
            .ok_or(Error::Unavailable(path))?;
        Ok(marker)
    }

    /// Waits for a listing that has the marker, and so all earlier files. With `tidies`, it removes those of other
    /// processes.
    pub(crate) fn await_marker(&self, marker: Marker, tidies: bool) -> Result<Vec<Id>, Error> {
        let has_marker = |names: &Vec<(String, u64)>| names.iter().any(|(name, _)| *name == marker.name);
        let names = self.settle(|| Ok(Some(self.names(marker.folder)?).filter(has_marker)))?;
        let names = names.ok_or_else(|| Error::StaleListing(marker.folder.to_owned()))?;
        for (name, _) in
            names.iter().filter(|(name, _)| tidies && name.starts_with(MARKER) && *name != marker.name)
        {
            // It harms nothing if it stays.
            let _ = self.remove_path(&format!("{}/{name}", marker.folder));
        }
        Ok(names.iter().filter_map(|(name, _)| name.parse().ok()).collect())
    }
}

/// A file that shows whether a listing is current. It is removed on drop.
pub(crate) struct Marker {
    store: Arc<dyn Store>,
    folder: &'static str,
    name: String,
}

impl Drop for Marker {
    fn drop(&mut self) {
        // The next prune removes one that stays.
        let _ = self.store.remove(&format!("{}/{}", self.folder, self.name));
    }
}
