//! The errors of this module.

use std::io;
use std::path::{Path, PathBuf};

use crate::saved::manifest::VERSION;

/// Why a snapshot could not be saved, read or copied.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("failed to {action} {}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The name cannot be a snapshot's.
    #[error("invalid snapshot name {0:?}")]
    InvalidName(String),
    /// A snapshot has this name, or is being saved under it.
    #[error("snapshot {0} already exists")]
    Exists(String),
    /// No snapshot has this name.
    #[error("snapshot {0} not found")]
    NotFound(String),
    /// Another command is reading the snapshot.
    #[error("snapshot {0} is being copied or exported")]
    InUse(String),
    /// The file is something else than an exported snapshot.
    #[error("{} is not an exported cluster snapshot", .0.display())]
    NotAnArchive(PathBuf),
    /// The snapshot has a format that this version does not know.
    #[error(
        "{} was saved by a newer isopod (format {version}, but this one reads up to {VERSION}): upgrade isopod",
        path.display()
    )]
    Newer {
        /// The snapshot's directory or file.
        path: PathBuf,
        /// Its format.
        version: u32,
    },
    /// The snapshot is incomplete or invalid.
    #[error("snapshot {} is damaged: {reason}", path.display())]
    Damaged {
        /// The snapshot's directory or file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
}

impl From<isopod_dir_tree::copy::Error> for Error {
    fn from(isopod_dir_tree::copy::Error { action, path, source }: isopod_dir_tree::copy::Error) -> Self {
        Self::Io { action, path, source }
    }
}

impl Error {
    pub(crate) fn damaged(path: &Path, reason: impl ToString) -> Self {
        Self::Damaged { path: path.to_owned(), reason: reason.to_string() }
    }
}

/// Adds the operation and the file to an I/O error.
pub(crate) trait Context<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, Error> {
        self.map_err(|error| Error::Io { action, path: path.to_owned(), source: error.into() })
    }
}
