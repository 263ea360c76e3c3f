//! The errors of this crate.

use std::io;
use std::path::{Path, PathBuf};

/// Why a cluster cannot be imported.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("failed to {operation} {}", path.display())]
    Io {
        /// The operation, as a verb.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file of the source does not have the content that it should.
    #[error("{} is damaged: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The source's etcd cannot be read, or the new store cannot be written.
    #[error("failed to {operation} {}", path.display())]
    Store {
        /// The operation and its object.
        operation: &'static str,
        /// The snapshot or data directory.
        path: PathBuf,
        /// The cause.
        source: isopod_etcd::snapshot::SnapshotError,
    },
    /// A stored object cannot be decrypted or decoded.
    #[error("failed to read the stored object {key}: {reason}")]
    Object {
        /// Its key in the store.
        key: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The source or the target is intact, but an import would not give a working cluster. The text says what to do.
    #[error("{0}")]
    Refused(String),
    /// A volume cannot be read or copied.
    #[error(transparent)]
    Volume(#[from] isopod_dir_tree::copy::Error),
    /// The new image store cannot be created.
    #[error(transparent)]
    Images(Box<dyn std::error::Error + Send + Sync>),
    /// A file of the data directory cannot be written.
    #[error(transparent)]
    Write(#[from] isopod_pki::Error),
}

impl Error {
    /// Adds the operation and the file to an I/O error.
    pub fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { operation, path: path.to_owned(), source }
    }

    /// The error for a file with invalid content.
    pub fn damaged(path: &Path, reason: impl ToString) -> Self {
        Self::Damaged { path: path.to_owned(), reason: reason.to_string() }
    }
}
