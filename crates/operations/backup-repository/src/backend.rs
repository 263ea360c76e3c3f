//! Gives `rustic_core` the config and the keys of a repository.
//!
//! The library reports a failure of the store in its own words, or skips the file. So the first one is kept here, and
//! each operation ends by asking for it.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend};

use crate::error::Error;
use crate::files::{Files, path};
use crate::keys::hash;

pub(crate) struct Backend {
    files: Arc<Files>,
    /// `None` in a new repository.
    config: Option<Bytes>,
    /// The intact ones, since the library gives up at the first key that it cannot parse.
    pub(crate) keys: Vec<(Id, Bytes)>,
    /// Why another key could not be read.
    pub(crate) key_failure: Mutex<Option<Error>>,
    failure: Mutex<Option<Error>>,
}

impl Backend {
    pub(crate) fn read(files: Arc<Files>) -> Result<Self, Error> {
        let (mut config, mut listed) = (files.probe("config", None)?, files.list(FileType::Key)?);
        // A repository has both or neither.
        if config.is_none() && !listed.is_empty() {
            config = files.settle(|| files.probe("config", None))?;
        } else if config.is_some() && listed.is_empty() {
            let attempt = || Ok(Some(files.list(FileType::Key)?).filter(|keys| !keys.is_empty()));
            listed = files.settle(attempt)?.unwrap_or_default();
        }
        let (mut keys, mut key_failure) = (Vec::new(), None);
        for id in listed.into_keys() {
            match files.read(FileType::Key, &id) {
                Ok(read) => {
                    keys.extend(read.filter(|content| hash(content) == id).map(|content| (id, content)))
                }
                Err(error) => key_failure = Some(error),
            }
        }
        Ok(Self { files, config, keys, key_failure: key_failure.into(), failure: Mutex::default() })
    }

    pub(crate) fn is_new(&self) -> bool {
        self.config.is_none()
    }

    /// The result of a call of the library, unless the store has failed during it.
    pub(crate) fn outcome<T>(&self, result: RusticResult<T>) -> Result<T, Error> {
        match self.failure.lock().take() {
            Some(failure) => Err(failure),
            None => result.map_err(|_| Error::Incomplete(self.files.store.location())),
        }
    }
}

fn unsupported<T>() -> RusticResult<T> {
    Err(RusticError::new(ErrorKind::Unsupported, "only the config and the keys are available"))
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.files.store.location()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        match kind {
            FileType::Config => {
                Ok(self.config.iter().map(|file| (Id::default(), file.len() as u32)).collect())
            }
            FileType::Key => Ok(self.keys.iter().map(|(id, file)| (*id, file.len() as u32)).collect()),
            _ => unsupported(),
        }
    }

    fn read_full(&self, kind: FileType, id: &Id) -> RusticResult<Bytes> {
        let content = match kind {
            FileType::Config => self.config.as_ref(),
            _ => self.keys.iter().find(|(key, _)| key == id).map(|(_, file)| file),
        };
        content.cloned().map_or_else(unsupported, Ok)
    }

    fn read_partial(&self, _: FileType, _: &Id, _: bool, _: u32, _: u32) -> RusticResult<Bytes> {
        unsupported()
    }

    fn warmup_path(&self, kind: FileType, id: &Id) -> String {
        path(kind, id)
    }
}

impl WriteBackend for Backend {
    fn write_bytes(&self, kind: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        self.files.write(&path(kind, id), content.slice().concat().into()).map_err(|error| {
            let text = error.to_string();
            self.failure.lock().get_or_insert(error);
            RusticError::new(ErrorKind::Backend, text)
        })
    }

    fn remove(&self, _: FileType, _: &Id, _: bool) -> RusticResult<()> {
        unsupported()
    }
}
