//! The errors of the runtime and its shim, and their mapping to CRI status codes.

use std::io;

use isopod_cri::Code;

/// A failure of the runtime.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A system call failed.
    #[error("{context}: {source}")]
    Io {
        /// What failed, and on what.
        context: String,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// The input (an image, a request, a stored record) is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The image, sandbox or container does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The object is not in the state that the operation needs.
    #[error("{0}")]
    Precondition(String),
    /// A registry request failed.
    #[error("{0}")]
    Registry(String),
    /// A registry rejected the credentials, or requires some.
    #[error("{0}")]
    Unauthorized(String),
    /// A limit of the runtime was reached.
    #[error("{0}")]
    TooLarge(String),
    /// A shim was unreachable or reported an error.
    #[error("{0}")]
    Shim(String),
    /// The operation timed out.
    #[error("{0}")]
    Timeout(String),
}

impl Error {
    /// An [`Error::Invalid`] with this message.
    pub fn invalid(message: impl std::fmt::Display) -> Self {
        Self::Invalid(message.to_string())
    }

    /// Whether the disk had no free bytes or inodes.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. } if isopod_files::atomic::is_full(source))
    }

    /// Whether the disk is read-only or fails.
    pub fn is_disk_faulty(&self) -> bool {
        // tempfile keeps only the kind of an error.
        let kinds = [nix::Error::EROFS, nix::Error::EIO].map(|errno| io::Error::from(errno).kind());
        matches!(self, Self::Io { source, .. } if kinds.contains(&source.kind()))
    }
}

impl From<Error> for isopod_cri::Error {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Io { .. } | Error::Registry(_) | Error::Shim(_) => Code::Unknown,
            Error::Invalid(_) => Code::InvalidArgument,
            Error::NotFound(_) => Code::NotFound,
            Error::Precondition(_) => Code::FailedPrecondition,
            Error::Unauthorized(_) => Code::PermissionDenied,
            Error::TooLarge(_) => Code::ResourceExhausted,
            Error::Timeout(_) => Code::DeadlineExceeded,
        };
        Self { code, message: error.to_string() }
    }
}

/// Adds context to the error of a system call.
pub trait Context<T>: Sized {
    /// `what` returns a verb and its object, such as "open /dev/null". The message reads "failed to {what}: {error}".
    fn what(self, what: impl FnOnce() -> String) -> Result<T, Error> {
        self.verbatim(|| format!("failed to {}", what()))
    }

    /// Uses `context` without a prefix, for messages that match runc's or containerd's.
    fn verbatim(self, context: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Context<T> for Result<T, E> {
    fn verbatim(self, context: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|source| Error::Io { context: context(), source: source.into() })
    }
}
