//! Threads that hash, decompress and write layers, at a lower CPU and I/O priority than the rest of the process.
//!
//! Without privileges, a thread cannot raise its priority again, and the threads that it starts inherit it. So each thread
//! here ends with its work, and must not call `spawn_blocking`, which could add a slow thread to tokio's pool. On a
//! machine without free PIDs, the caller does the work itself, at its own priority.
#![allow(unsafe_code, reason = "the priorities of a thread have no safe wrapper")]

use std::sync::mpsc::sync_channel;
use std::thread::{Builder, Scope, ScopedJoinHandle};

use nix::libc;
use tokio::sync::oneshot;

use crate::client::blocking;
use isopod_shim::error::{Context, Error};

const THREAD_NAME: &str = "image-layer";
/// A ninth of the CPU time of a normal thread that competes for the same core.
const NICE: libc::c_int = 10;
/// The lowest level of the best-effort class. A journal commit, and so the store's WAL, could wait for the idle class.
const IO_PRIORITY: libc::c_int = (2 << 13) | 7;
const IOPRIO_WHO_PROCESS: libc::c_int = 1;

/// A thread of a scope.
pub(super) struct Thread<'scope, T>(ScopedJoinHandle<'scope, Option<T>>);

impl<T> Thread<'_, T> {
    /// Waits for the result of the work.
    pub(super) fn join(self) -> T {
        self.0.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)).expect("the input was sent")
    }
}

/// Starts `work` on a new thread. Returns its input if no thread can be started.
pub(super) fn spawn<'scope, I: Send + 'scope, T: Send + 'scope>(
    scope: &'scope Scope<'scope, '_>,
    input: I,
    work: impl FnOnce(I) -> T + Send + 'scope,
) -> Result<Thread<'scope, T>, I> {
    let (sender, receiver) = sync_channel(1);
    let started = Builder::new().name(THREAD_NAME.to_owned()).spawn_scoped(scope, move || {
        lower_priority();
        receiver.recv().ok().map(work)
    });
    let Ok(thread) = started else { return Err(input) };
    sender.send(input).map(|()| Thread(thread)).map_err(|unsent| unsent.0)
}

/// Calls `work` on a new thread, and waits for it.
pub(super) fn run<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| spawn(scope, work, |work| work()).map_or_else(|work| work(), Thread::join))
}

/// Starts `work` on a new thread that nobody joins. Returns it if no thread can be started.
fn detach<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(work: W) -> Result<oneshot::Receiver<T>, W> {
    let (sender, receiver) = sync_channel::<W>(1);
    let (done, result) = oneshot::channel::<T>();
    let started = Builder::new().name(THREAD_NAME.to_owned()).spawn(move || {
        lower_priority();
        if let Ok(work) = receiver.recv() {
            let _ = done.send(work());
        }
    });
    if started.is_err() {
        return Err(work);
    }
    sender.send(work).map(|()| result).map_err(|unsent| unsent.0)
}

/// Calls `work` on a new thread, where it may wait for other blocking work until `is_ready`.
///
/// Without a free PID, it goes to tokio's pool, but only once it is ready: the pool may have one thread left, for which
/// the awaited work, and all other work of the process, would queue forever.
pub(super) async fn offload<T: Send + 'static>(
    is_ready: impl Future<Output = ()>,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    match detach(work) {
        Ok(result) => result.await.map_err(std::io::Error::other).what(|| "process a layer".to_owned())?,
        Err(work) => {
            is_ready.await;
            blocking(move || run(work)).await
        }
    }
}

/// A value whose drop takes too long for an async worker.
pub(super) struct SlowToDrop<T: Send + 'static>(Option<T>);

impl<T: Send + 'static> SlowToDrop<T> {
    pub(super) fn new(value: T) -> Self {
        Self(Some(value))
    }

    pub(super) fn into_inner(mut self) -> T {
        self.0.take().expect("the value is taken once")
    }
}

impl<T: Send + 'static> Drop for SlowToDrop<T> {
    fn drop(&mut self) {
        if let Some(value) = self.0.take() {
            // Without a free PID, it is dropped here.
            let _ = detach(move || drop(value));
        }
    }
}

/// Blocks until a future that needs no runtime is ready.
pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    futures::executor::block_on(tokio::task::unconstrained(future))
}

/// The nice value of the calling thread.
pub(super) fn nice() -> libc::c_int {
    // SAFETY: the arguments are numbers.
    unsafe { libc::getpriority(libc::PRIO_PROCESS, 0) }
}

/// In Linux, these calls affect only the calling thread. If a sandbox refuses them, the priority stays.
fn lower_priority() {
    // SAFETY: the arguments are numbers.
    unsafe {
        libc::setpriority(libc::PRIO_PROCESS, 0, nice().max(NICE));
        libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, IO_PRIORITY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_has_a_low_priority_and_its_caller_keeps_its_own() {
        // SAFETY: the arguments are numbers.
        let io_priority = || unsafe { libc::syscall(libc::SYS_ioprio_get, IOPRIO_WHO_PROCESS, 0) };
        let priorities = || (nice(), io_priority());
        let before = priorities();
        let low = (before.0.max(NICE), IO_PRIORITY.into());
        assert_eq!([run(priorities), run(|| run(priorities)), priorities()], [low, low, before]);
    }

    #[test]
    fn a_slow_value_is_dropped_on_another_thread() {
        struct Probe(std::sync::mpsc::SyncSender<std::thread::ThreadId>);
        impl Drop for Probe {
            fn drop(&mut self) {
                self.0.send(std::thread::current().id()).unwrap();
            }
        }
        let (sender, dropped_on) = sync_channel(1);
        drop(SlowToDrop::new(Probe(sender)));
        assert_ne!(dropped_on.recv().unwrap(), std::thread::current().id());
    }
}
