//! The errors of this crate.

use std::io;

use crate::lock::LockOwner;

/// Why an operation on a repository failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location has no `config` file.
    #[error("there is no repository at {0}")]
    Missing(String),
    /// The config file is missing or cannot be decoded. A new repository would be mixed with what is there.
    #[error(
        "{0} has files of a repository, but its storage returns no valid config file: try again later, or put back a copy"
    )]
    Incomplete(String),
    /// No key of the repository opens with it.
    #[error("the passphrase is wrong for the repository at {0}")]
    WrongPassphrase(String),
    /// Another program is using the repository.
    #[error(
        "the repository is locked by {0}; if that process has ended, run `isopod backup unlock`, or wait \
         until its lock expires after 30 minutes"
    )]
    Locked(LockOwner),
    /// The store lists a lock with this path, and does not return it.
    #[error(
        "the storage lists {0}, but does not return that file: if no other program uses the repository, run \
         `isopod backup unlock`"
    )]
    UnreadableLock(String),
    /// Others may have pruned the repository meanwhile.
    #[error("the lock of the repository was removed, or could not be renewed in time")]
    LockLost,
    /// The directory or bucket failed.
    #[error("failed to {action} {path}: {cause}")]
    Store {
        /// The operation, as a verb.
        action: &'static str,
        /// The file in the repository.
        path: String,
        /// Its error.
        cause: io::Error,
    },
    /// The store lists this file or has just accepted it, but does not return it. That says nothing about its data.
    #[error("the repository has {0}, but its storage does not return that file: try again later")]
    Unavailable(String),
    /// The listing of this folder lacks a file that was just written.
    #[error("the storage's listing of {0}/ lacks the newest files: try again later")]
    StaleListing(String),
    /// rustic has a setting for that.
    #[error("the repository is set to be append-only")]
    AppendOnly,
    /// The other side of a stream failed.
    #[error(transparent)]
    Transfer(#[from] io::Error),
    /// Its content is not what it should be.
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    /// The backups of these names lack data.
    #[error(
        "the repository is damaged, and these backups cannot be restored: {}; the storage may only be hiding files, \
         so run `isopod backup check` later; then put the lost files back or, only if they are gone for good, \
         remove these backups with `isopod backup delete`",
        .0.join(" ")
    )]
    DamagedBackups(Vec<String>),
}

impl Error {
    pub(crate) fn store(action: &'static str, path: &str) -> impl FnOnce(io::Error) -> Self {
        move |cause| Self::Store { action, path: path.to_owned(), cause }
    }
}
