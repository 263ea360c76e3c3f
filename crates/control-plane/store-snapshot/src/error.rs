//! Errors of saving, storing and restoring snapshots.

use std::io;
use std::path::{Path, PathBuf};

use isopod_etcd::snapshot::SnapshotError;

use crate::s3;

/// A failed snapshot operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request is invalid or unsafe. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The running server returned an error message.
    #[error("{0}")]
    Answered(String),
    /// A file operation failed.
    #[error("failed to {operation} {path}")]
    File {
        /// The operation.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A JSON document is invalid.
    #[error("invalid JSON in {what}")]
    Text {
        /// The document.
        what: String,
        /// The cause.
        #[source]
        source: serde_json::Error,
    },
    /// Keys or certificates cannot be read or written.
    #[error(transparent)]
    Keys(#[from] isopod_pki::Error),
    /// Keys could not be encrypted or decrypted.
    #[error("{0}")]
    Sealed(&'static str),
    /// The store failed to produce a snapshot.
    #[error("failed to read the store")]
    Store(#[source] isopod_kv::Error),
    /// A snapshot file is corrupt or cannot be restored.
    #[error("failed to {operation}")]
    Content {
        /// The operation and the file.
        operation: String,
        /// The cause.
        #[source]
        source: SnapshotError,
    },
    /// An S3 request failed.
    #[error("failed to {operation}")]
    Bucket {
        /// The operation.
        operation: String,
        /// The cause.
        #[source]
        source: s3::Error,
    },
    /// A snapshot was taken, but pruning older ones failed.
    #[error("saved snapshot {name}, but failed to delete old snapshots")]
    Old {
        /// The name of the new snapshot.
        name: String,
        /// The cause.
        #[source]
        source: Box<Error>,
    },
    /// The running server was unreachable or closed the connection, or this process is exiting.
    #[error("failed to {operation}")]
    Server {
        /// The operation.
        operation: &'static str,
        /// The cause.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
}

impl Error {
    /// The error message followed by those of its sources.
    #[must_use]
    pub fn report(&self) -> String {
        isopod_api::error_chain::with_causes(self)
    }
}

pub(crate) fn refused<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error::Refused(text.into()))
}

pub(crate) fn file(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::File { operation, path: path.to_owned(), source }
}

pub(crate) fn text(what: impl Into<String>) -> impl FnOnce(serde_json::Error) -> Error {
    move |source| Error::Text { what: what.into(), source }
}

pub(crate) fn content(operation: impl Into<String>) -> impl FnOnce(SnapshotError) -> Error {
    move |source| Error::Content { operation: operation.into(), source }
}

pub(crate) fn server<E: Into<Box<dyn std::error::Error + Send + Sync>>>(
    operation: &'static str,
) -> impl FnOnce(E) -> Error {
    move |source| Error::Server { operation, source: source.into() }
}
