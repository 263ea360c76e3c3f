//! The errors of this crate.

use std::io;

use rustic_core::RusticError;

use crate::lock::LockOwner;

/// Why an operation on a repository failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The location has no `config` file.
    #[error("there is no repository at {0}")]
    Missing(String),
    /// A new repository would be mixed with what is there.
    #[error("{0} has files of a repository, but no config file")]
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
    /// The other side of a stream failed.
    #[error(transparent)]
    Transfer(#[from] io::Error),
    /// Its content is not what it should be.
    #[error("the repository is damaged: {0}")]
    Damaged(String),
    /// The backups of these names lack data.
    #[error(
        "the repository is damaged, and these backups cannot be restored: {}; put the repository's lost \
         files back, or remove these backups with \
         `isopod backup delete`",
        .0.join(" ")
    )]
    DamagedBackups(Vec<String>),
}

impl Error {
    pub(crate) fn store(action: &'static str, path: &str) -> impl FnOnce(io::Error) -> Self {
        move |cause| Self::Store { action, path: path.to_owned(), cause }
    }

    /// The library's message, without its advice on reporting bugs.
    pub(crate) fn damaged(error: &RusticError) -> Self {
        let text = error.display_log();
        Self::Damaged(text.trim_start_matches("Error: ").split_whitespace().collect::<Vec<_>>().join(" "))
    }
}
