//! Failures in the shim and its children. They reach the server as text, in a reply or a report.

use std::fmt::Display;
use std::path::PathBuf;
use std::process::ExitStatus;

/// A failure to start the shim, or to start or signal a process.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ShimError {
    /// `action` is a verb and its object, such as "open /dev/null".
    #[error("failed to {action}: {source}")]
    Operation { action: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error(
        "the filesystem of {} does not support idmapped mounts, which a user namespace requires: {source}",
        path.display()
    )]
    IdmapUnsupported { path: PathBuf, source: nix::Error },
    #[error("no container {id}")]
    NoContainer { id: String },
    #[error("the container is not running: {0}")]
    NotRunning(#[source] nix::Error),
    #[error("failed to receive the settings of the process")]
    NoPlan,
    #[error("{} create: {status}", runtime.display())]
    OciCreate { runtime: PathBuf, status: ExitStatus },
    #[error("{stderr}")]
    OciStart { stderr: String },
    #[error("the runtime sent no terminal")]
    NoTerminal,
    #[error(transparent)]
    Runtime(#[from] crate::Error),
}

/// Names the operation that an error belongs to.
pub(super) trait FailedTo<T> {
    /// The message reads "failed to {action}: {error}".
    fn failed_to(self, action: impl Display) -> Result<T, ShimError>;
}

impl<T, E: std::error::Error + Send + Sync + 'static> FailedTo<T> for Result<T, E> {
    fn failed_to(self, action: impl Display) -> Result<T, ShimError> {
        self.map_err(|e| ShimError::Operation { action: action.to_string(), source: Box::new(e) })
    }
}
