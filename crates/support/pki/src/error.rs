//! Errors about keys and certificates.

use std::io;
use std::path::PathBuf;

/// A PKI error, naming the file involved.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An I/O operation failed.
    #[error("failed to {operation} {path}")]
    Io {
        /// What was tried.
        operation: &'static str,
        /// On which file or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A file has invalid content.
    #[error("{path} is corrupt: {reason}; restore it from a backup")]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// Certificate and key do not belong together.
    #[error("{cert} and {key} do not match; restore them from a backup")]
    Mismatch {
        /// The certificate.
        cert: PathBuf,
        /// The key.
        key: PathBuf,
    },
    /// A certificate could not be made.
    #[error("failed to create certificate for {subject}")]
    Make {
        /// The certificate's subject.
        subject: String,
        /// The underlying error.
        #[source]
        source: rcgen::Error,
    },
    /// A certificate request is not well formed or badly signed.
    #[error("invalid certificate request: {0}")]
    Request(String),
    /// A CA can no longer sign.
    #[error("the signer {0} has expired")]
    Expired(String),
    /// A TLS configuration could not be made.
    #[error("{what} cannot be used for TLS: {reason}")]
    Tls {
        /// The part that is unusable.
        what: &'static str,
        /// Why.
        reason: String,
    },
}
