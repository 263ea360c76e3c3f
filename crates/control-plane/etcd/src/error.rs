//! Errors from opening a data directory.

use std::{fmt, io};

/// A failure to open the store. The files are left unchanged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Another process uses the directory.
    #[error("data directory {dir} is in use by another process")]
    Locked {
        /// The directory.
        dir: String,
    },
    /// The directory belongs to an etcd that is not isopod's, which has another format.
    #[error(
        "data directory {dir} holds the data of another etcd; migrate it with `etcdctl snapshot \
         save`, then `isopod etcdutl snapshot restore` into an empty directory"
    )]
    Foreign {
        /// The directory.
        dir: String,
    },
    /// A setting is invalid.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// An operation on a file failed.
    #[error("failed to {operation} {file}")]
    Io {
        /// What was tried.
        operation: &'static str,
        /// The file or directory.
        file: String,
        /// Why it failed.
        #[source]
        source: io::Error,
    },
    /// A file is corrupt.
    #[error("{file} is corrupt at offset {offset}: {reason}; nothing was changed{}", .remedy.map(|remedy| format!(": {remedy}")).unwrap_or_default())]
    Corrupt {
        /// The file.
        file: String,
        /// Where in it, in bytes.
        offset: u64,
        /// What is wrong.
        reason: String,
        /// What the operator can do, which depends on the member's cluster.
        remedy: Option<&'static str>,
    },
    /// The data is intact, but differs from the other members'.
    #[error(
        "{0}; nothing was changed, replace the affected member: on an isopod server with `isopod rejoin`, else \
         remove it and add it again with an empty etcd directory"
    )]
    Differs(Divergence),
    /// A file was written by a newer version.
    #[error(
        "{file} has format version {found}, this program reads versions up to {supported}; use a newer isopod"
    )]
    Newer {
        /// The file.
        file: String,
        /// Its version.
        found: u32,
        /// The newest version that this program reads.
        supported: u32,
    },
}

/// A failed initial corruption check. Each variant has a report of the members' checksums, for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Divergence {
    /// A majority agrees, and this member is not part of it.
    #[error("this member's data differ from the others', {0}")]
    Local(String),
    /// No majority agrees.
    #[error("the members' data differ, and no majority agrees, {0}")]
    NoMajority(String),
}

impl OpenError {
    pub(crate) fn io(
        operation: &'static str,
        file: impl Into<String>,
    ) -> impl FnOnce(io::Error) -> OpenError {
        let file = file.into();
        move |source| OpenError::Io { operation, file, source }
    }

    pub(crate) fn corrupt(file: impl Into<String>, offset: u64, reason: impl fmt::Display) -> OpenError {
        OpenError::Corrupt { file: file.into(), offset, reason: reason.to_string(), remedy: None }
    }

    /// Adds the remedy for a corrupt file.
    #[must_use]
    pub fn advising(mut self, advice: &'static str) -> OpenError {
        if let OpenError::Corrupt { remedy, .. } = &mut self {
            *remedy = Some(advice);
        }
        self
    }
}
