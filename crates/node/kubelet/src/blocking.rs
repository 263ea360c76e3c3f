//! Runs file system calls that may hang outside the async runtime's worker threads.

use std::cell::Cell;

thread_local! {
    static IS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Makes [`run`] work in its caller, on this thread. Another thread would make the order of events depend on real time.
pub(crate) fn stay_on_this_thread() {
    IS_INLINE.set(true);
}

/// Runs an operation on a volume or host path on a blocking thread. A disk or file server may hang indefinitely, which
/// must block only the pod concerned.
pub(crate) async fn run<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<tokio::task::JoinError> + Send + 'static,
{
    if IS_INLINE.get() {
        return work();
    }
    tokio::task::spawn_blocking(work).await?
}
