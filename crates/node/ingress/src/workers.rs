//! Worker threads: one per core, each with its own runtime.
//!
//! A request stays on one thread from client to backend and back, which avoids cross-thread wakeups. The threads start
//! with the first listener.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::available_parallelism;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

thread_local! {
    static NUMBER: Cell<usize> = const { Cell::new(0) };
}

/// The calling thread's worker number, from 1; 0 for other threads. Each backend connection belongs to one worker's
/// runtime.
pub(crate) fn number() -> usize {
    NUMBER.get()
}

struct Worker {
    runtime: Handle,
    connections: Arc<AtomicUsize>,
}

/// The worker threads, which stop when this is dropped.
pub(crate) struct Workers {
    all: Vec<Worker>,
    _end: DropGuard,
}

/// Counts a connection against a worker until dropped.
pub(crate) struct WorkerLoadGuard(Arc<AtomicUsize>);

impl Drop for WorkerLoadGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Workers {
    pub(crate) fn start() -> io::Result<Self> {
        let end = CancellationToken::new();
        let start = |number| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (handle, end) = (runtime.handle().clone(), end.clone());
            std::thread::Builder::new().name(format!("ingress-{number}")).spawn(move || {
                NUMBER.set(number);
                runtime.block_on(end.cancelled());
            })?;
            Ok(Worker { runtime: handle, connections: Arc::default() })
        };
        let all = (1..=available_parallelism()?.get()).map(start).collect::<io::Result<_>>()?;
        Ok(Self { all, _end: end.drop_guard() })
    }

    /// Assigns a connection to the worker that has the fewest.
    pub(crate) fn assign(&self) -> (&Handle, WorkerLoadGuard) {
        let fewest = self.all.iter().min_by_key(|worker| worker.connections.load(Ordering::Relaxed));
        let Worker { runtime, connections } = fewest.expect("there is a core");
        connections.fetch_add(1, Ordering::Relaxed);
        (runtime, WorkerLoadGuard(connections.clone()))
    }
}
