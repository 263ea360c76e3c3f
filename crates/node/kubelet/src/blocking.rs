//! Runs file system calls that may hang outside the async runtime's worker threads.

/// Does what reaches into a volume, or for a path of the node, on a thread of its own: a disk or a file server may keep
/// it waiting for ever, and then only the pod that asked is to wait.
pub(crate) async fn run<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<tokio::task::JoinError> + Send + 'static,
{
    tokio::task::spawn_blocking(work).await?
}
