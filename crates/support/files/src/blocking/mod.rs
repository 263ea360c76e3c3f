//! Keeps waits for a disk off the async runtime's workers.
//!
//! Any file system call can take minutes: on an SD card, a network volume, or a file system that is frozen for a backup.
//! A process has one worker per core, so a few such calls would stop DNS, the ingress and the API server.
//!
//! | for | use | who waits for the disk |
//! |---|---|---|
//! | a task that uses files between its awaits | [`spawn`], [`future`] | that task, on a thread of a small pool |
//! | a few rare calls, or a long computation | [`run`] | the calling task, while another thread replaces its worker |
//! | a pass over API objects, which may be many | [`pass`] | as with [`run`], if they are many |
//! | an optional check on the path of requests | [`Check`] | nobody, after [`CHECK_TIME_MAX`] |
//!
//! Frequent use of [`run`] costs memory, since every thread that has been a worker keeps a heap of a worker's size. A lock that
//! is held across a file system call must be taken only inside the first two. A single-threaded runtime serves one command
//! or test, and blocks.

#![warn(missing_docs)]

mod pool;

pub use pool::on_thread_sleep;

use std::cell::Cell;
use std::pin::Pin;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

/// How long a worker waits for a [`Check`], once per stall.
pub const CHECK_TIME_MAX: Duration = Duration::from_millis(100);

/// Decoding this many API objects takes about 10 ms.
const LONG_PASS_OBJECTS: usize = 500;

thread_local! {
    static REPLACEMENTS: Cell<u64> = const { Cell::new(0) };
    /// Whether the thread is inside [`run`].
    static MAY_BLOCK: Cell<bool> = const { Cell::new(false) };
}

/// Whether other tasks would wait if the calling thread blocked.
#[must_use]
pub fn is_worker() -> bool {
    !MAY_BLOCK.get() && tokio::runtime::worker_index().is_some()
}

fn is_replaceable_worker() -> bool {
    is_worker()
        && Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Calls `work`, which may block, while another thread runs the other tasks. Nested calls cost nothing.
pub fn run<T>(work: impl FnOnce() -> T) -> T {
    let (mut work, mut result) = (Some(work), None);
    run_erased(&mut || result = work.take().map(|work| work()));
    result.expect("the work has run")
}

/// Calls `work`, which decodes or judges this many objects, through [`run`] if that takes long.
pub fn pass<T>(objects: usize, work: impl FnOnce() -> T) -> T {
    if objects < LONG_PASS_OBJECTS { work() } else { run(work) }
}

/// How often [`run`] has had another thread replace the calling thread as a worker.
#[must_use]
pub fn replacements() -> u64 {
    REPLACEMENTS.get()
}

/// Not generic, so that tokio's code is compiled once.
fn run_erased(work: &mut dyn FnMut()) {
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            MAY_BLOCK.set(false);
        }
    }
    if !is_replaceable_worker() {
        return work();
    }
    MAY_BLOCK.set(true);
    REPLACEMENTS.set(REPLACEMENTS.get() + 1);
    let _reset = Reset;
    #[allow(clippy::disallowed_methods, reason = "this is the wrapper")]
    tokio::task::block_in_place(work);
}

type Work<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A future that may block while it is polled or cancelled.
#[must_use = "futures do nothing unless they are polled"]
pub struct Blocking<T>(Stage<T>);

enum Stage<T> {
    New(Work<T>),
    /// Its caller may block too.
    InCaller(Work<T>),
    InPool(async_task::FallibleTask<T>),
    Ended,
}

/// Polls and cancels `work` on a thread that may block. It does not see the caller's task-local values, and may still run for
/// a moment after it was dropped.
pub fn future<T>(work: impl Future<Output = T> + Send + 'static) -> Blocking<T> {
    Blocking(Stage::New(Box::pin(work)))
}

/// Starts a task that may block.
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future(work))
}

impl<T: Send + 'static> Future for Blocking<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        self.0 = match std::mem::replace(&mut self.0, Stage::Ended) {
            Stage::New(work) if is_replaceable_worker() => Stage::InPool(pool::spawn(work).fallible()),
            Stage::New(work) => Stage::InCaller(work),
            stage => stage,
        };
        let polled = match &mut self.0 {
            Stage::InCaller(work) => run(|| work.as_mut().poll(context)),
            Stage::InPool(task) => match Pin::new(task).poll(context) {
                Poll::Ready(Some(result)) => Poll::Ready(result),
                // The runtime is shutting down, and drops the caller too.
                Poll::Ready(None) => {
                    self.0 = Stage::Ended;
                    Poll::Pending
                }
                Poll::Pending => Poll::Pending,
            },
            Stage::New(_) | Stage::Ended => Poll::Pending,
        };
        if polled.is_ready() {
            self.0 = Stage::Ended;
        }
        polled
    }
}

impl<T> Unpin for Blocking<T> {}

/// A recurring look at a file, which requests can do without while its disk is stalled.
#[derive(Debug)]
pub struct Check<T> {
    /// The result of a look that took too long.
    late: Option<Receiver<T>>,
}

impl<T> Default for Check<T> {
    fn default() -> Self {
        Self { late: None }
    }
}

impl<T: Send + 'static> Check<T> {
    /// The result of `look`, or `None` if that takes longer than [`CHECK_TIME_MAX`]. Until such a look has ended, no
    /// other one starts and calls return at once; the next call after that returns its result.
    pub fn run(&mut self, look: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (result, patience) = match self.late.take() {
            Some(late) => (late, Duration::ZERO),
            None if !is_replaceable_worker() => return Some(look()),
            None => {
                let (sender, result) = mpsc::sync_channel(1);
                tokio::task::spawn_blocking(move || sender.send(look()));
                (result, CHECK_TIME_MAX)
            }
        };
        let found = result.recv_timeout(patience);
        if matches!(found, Err(RecvTimeoutError::Timeout)) {
            self.late = Some(result);
        }
        found.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Blocks until its sender is dropped, when it is used and when it is dropped.
    struct StalledDisk(Receiver<()>, Option<tokio::sync::oneshot::Sender<()>>);

    impl StalledDisk {
        /// Also returns what ends the stall, and what tells that it has begun.
        fn new() -> (Self, mpsc::SyncSender<()>, tokio::sync::oneshot::Receiver<()>) {
            let ((end, ended), (begin, begun)) = (mpsc::sync_channel(0), tokio::sync::oneshot::channel());
            (Self(ended, Some(begin)), end, begun)
        }
    }

    impl Drop for StalledDisk {
        fn drop(&mut self) {
            self.1.take().map(|begin| begin.send(()));
            let _ = self.0.recv();
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_more_tasks_block_than_there_are_workers() {
        let mut stalled = Vec::new();
        for _ in 0..3 {
            let (disk, end, begun) = StalledDisk::new();
            let task = spawn(async move {
                tokio::task::yield_now().await;
                drop(disk);
                is_worker()
            });
            begun.await.unwrap();
            stalled.push((task, end));
        }
        assert!(tokio::spawn(async { is_worker() }).await.unwrap());
        assert!(!spawn(async { is_worker() }).await.unwrap());
        for (task, end) in stalled {
            drop(end);
            assert!(!task.await.unwrap());
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_cancelled_task_blocks() {
        let (disk, end, begun) = StalledDisk::new();
        let (start, started) = tokio::sync::oneshot::channel();
        let task = spawn(async move {
            let _guard = disk;
            start.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        started.await.unwrap();
        task.abort();
        begun.await.unwrap();
        assert!(tokio::spawn(async { is_worker() }).await.unwrap());
        drop(end);
        assert!(task.await.unwrap_err().is_cancelled());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_panic_reaches_the_task_and_the_pool_goes_on() {
        assert!(spawn(async { panic!("on purpose") }).await.is_err_and(|error| error.is_panic()));
        assert_eq!(spawn(async { future(async { 7 }).await }).await.unwrap(), 7);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_worker_blocks_in_place() {
        let (disk, end, begun) = StalledDisk::new();
        let task = tokio::spawn(async { run(|| drop(disk)) });
        begun.await.unwrap();
        assert!(tokio::spawn(async { is_worker() }).await.unwrap());
        drop(end);
        task.await.unwrap();
    }

    #[tokio::test]
    async fn a_single_threaded_runtime_does_the_work_itself() {
        assert_eq!(spawn(async { run(|| 7) }).await.unwrap(), 7);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_check_of_a_stalled_disk_is_skipped_and_its_result_is_used_later() {
        let checks = tokio::spawn(async {
            let ((disk, end, _), mut check) = (StalledDisk::new(), Check::default());
            let first = move || {
                drop(disk);
                "first"
            };
            assert_eq!(check.run(first), None);
            assert_eq!(check.run(|| "second"), None);
            drop(end);
            let mut later = std::iter::repeat_with(|| check.run(|| "next")).flatten();
            assert_eq!([later.next(), later.next()], [Some("first"), Some("next")]);
        });
        checks.await.unwrap();
    }
}
