//! Runs file system calls that may hang outside the async runtime's worker threads.

use crate::config::Machine;

/// Runs an operation on a volume or host path on a blocking thread. A disk or file server may hang indefinitely, which
/// must block only the pod concerned.
pub(crate) async fn run<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<tokio::task::JoinError> + Send + 'static,
{
    // Another thread would make the order of events depend on real time.
    if Machine::has_this_thread() {
        return work();
    }
    tokio::task::spawn_blocking(work).await?
}
