//! Fast path: an uncontended write runs on the thread that serves the request.
//!
//! Normally a write is handed to the member's thread, which fsyncs once for the whole batch, and the response is handed
//! back. For a single client, these two wakeups take nearly as long as the fsync. So a connection that has only one
//! request in flight, with none from other connections in between, lends its thread: it runs one step of the member if
//! nobody else wants to.
//!
//! A thread blocked on the disk serves nobody. The member's lock ensures that only one blocks, and other threads steal
//! its tasks; but it may have been the one polling the sockets, and no other takes over until it is woken. While the
//! fast path is in use, the member's thread therefore checks every [`BLOCKING_TIME_MAX`] for a blocked writer and wakes another
//! worker. Tokio's `block_in_place` wakes one every time, which would cost a third of the gain.

use std::cell::Cell;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

use super::driver::Driver;
use super::queue::{QueuedRequest, Request, Work};
use super::{Engine, RuntimeState};

/// No thread is lent if writes take longer than this: the runtime would miss it, and the gain would be small.
const WRITE_TIME_MAX: Duration = Duration::from_millis(1);

/// How long a lent thread may block on the disk before another runtime thread is woken to take over its tasks.
pub(super) const BLOCKING_TIME_MAX: Duration = Duration::from_millis(50);

thread_local! {
    /// Whether this thread may block for one write.
    static LENT: Cell<bool> = const { Cell::new(false) };
}

/// Calls `poll`, during which one write may block this thread if `may` is set. Returns whether one did.
pub(crate) fn lend_thread(may: bool, poll: impl FnOnce()) -> bool {
    LENT.set(may);
    poll();
    may && !LENT.replace(false)
}

/// The runtime that `serve` runs on, if it has threads to spare.
pub(super) fn runtime() -> Option<Handle> {
    let runtime = Handle::try_current().ok()?;
    let several =
        runtime.runtime_flavor() == RuntimeFlavor::MultiThread && runtime.metrics().num_workers() > 1;
    several.then_some(runtime)
}

impl Engine {
    /// Runs a request on this thread, or returns it to be queued.
    pub(super) fn try_run_inline(&self, pending: QueuedRequest) -> Option<QueuedRequest> {
        let writes = matches!(pending.request, Request::Propose(_));
        if !writes || !self.shared.is_alone() || self.live.lender.get().is_none() || !LENT.replace(false) {
            return Some(pending);
        }
        let free = self.driver.try_lock().filter(|driver| driver.is_free());
        let Some(mut driver) = free else {
            LENT.set(true);
            return Some(pending);
        };
        driver.lend(pending);
        None
    }
}

impl Driver {
    /// Whether no requests are queued or expected, and writes are fast.
    fn is_free(&self) -> bool {
        let gathering = self.gathering.is_some_and(|gathering| gathering.until > Instant::now());
        let idle = !gathering && self.live.queue.len() == 0 && !self.live.stopped.is_cancelled();
        idle && self.write_time < WRITE_TIME_MAX
    }

    fn lend(&mut self, pending: QueuedRequest) {
        if !std::mem::replace(&mut self.lent, true) && !self.looks {
            self.live.queue.nudge();
        }
        self.step(Work { pending: vec![pending], ..Work::default() });
    }
}

/// Locks the driver for the member's own thread.
pub(super) fn take_back<'a>(driver: &'a Mutex<Driver>, live: &RuntimeState) -> MutexGuard<'a, Driver> {
    driver.try_lock_for(BLOCKING_TIME_MAX).unwrap_or_else(|| {
        if let Some(runtime) = live.lender.get() {
            // An empty task wakes another worker, which then polls the sockets.
            runtime.spawn(async {});
        }
        driver.lock()
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use isopod_kv::{PutRequest, RangeRequest, grpc};
    use tokio::net::TcpListener;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::config::Config;
    use crate::server::{Listeners, serve};
    use crate::storage::{Fault, SimStorage};

    const LONG: Duration = Duration::from_secs(30);

    fn put() -> PutRequest {
        PutRequest::new("a", "1")
    }

    /// Whether the thread is lent for a write, if it may be. If it is, the write is done at once.
    fn lends(engine: &Engine, may: bool) -> bool {
        let mut done = false;
        let lent = lend_thread(may, || done = engine.put(put()).now_or_never().is_some());
        assert!(done || !lent);
        lent
    }

    /// Waits for all earlier writes, and replaces their measured duration, which depends on the machine's load.
    async fn settle(engine: &Engine, write_time: Duration) {
        engine.put(put()).await.unwrap();
        let mut driver = engine.driver.lock();
        driver.write_time = write_time;
        driver.gathering = None;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn caller_thread_is_lent_for_writes_only_while_the_driver_is_idle() {
        let engine = super::super::open_in(std::sync::Arc::new(SimStorage::new(1)), Config::new("")).unwrap();
        assert!(!lends(&engine, true), "nobody has allowed it");
        engine.lend_threads();
        assert!(!lends(&engine, false));
        let begun = Instant::now();
        settle(&engine, Duration::ZERO).await;
        // The member's own thread may hold the driver for a timer.
        while !lends(&engine, true) {
            assert!(begun.elapsed() < LONG, "the driver is never idle");
            settle(&engine, Duration::ZERO).await;
        }
        settle(&engine, WRITE_TIME_MAX).await;
        assert!(!lends(&engine, true), "writes are slow");
        settle(&engine, Duration::ZERO).await;
        let driver = engine.driver.lock();
        assert!(!lends(&engine, true), "another does a step");
        drop(driver);
        settle(&engine, Duration::ZERO).await;
        engine.stop().await;
        assert!(!lends(&engine, true));
        assert_eq!(engine.put(put()).await, Err(isopod_kv::Error::Stopped));
    }

    #[tokio::test]
    async fn single_threaded_runtime_lends_no_thread() {
        assert!(runtime().is_none());
    }

    /// One client's write waits for the disk on one of the server's two threads. The others are served all the same.
    #[test]
    fn write_on_a_stalled_disk_does_not_block_other_clients() {
        let (storage, shutdown) = (SimStorage::new(1), CancellationToken::new());
        let server =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let clients = tokio::runtime::Runtime::new().unwrap();
        let engine = super::super::open_in(std::sync::Arc::new(storage.clone()), Config::new("")).unwrap();
        let listener = server.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let listeners = Listeners { client: vec![listener], metrics: Vec::new() };
        server.block_on(async { engine.lend_threads() });
        let served = server.spawn(serve(engine.clone(), listeners, None, shutdown.clone()));
        clients.block_on(async {
            let connect = || grpc::connect(std::slice::from_ref(&url), None).unwrap();
            let writer = connect();
            for _ in 0..3 {
                // The thread that polls the sockets is the one that blocks, once the last stall is forgotten.
                for _ in 0..50 {
                    writer.put(put()).await.unwrap();
                }
                storage.set_fault(Some(Fault::SyncStalls));
                let late = tokio::spawn({
                    let writer = writer.clone();
                    async move { writer.put(put()).await }
                });
                let served = tokio::time::timeout(LONG, async {
                    while engine.driver.try_lock().is_some() {
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    for _ in 0..10 {
                        let read = RangeRequest { serializable: true, ..RangeRequest::key("a") };
                        connect().range(read).await.unwrap();
                    }
                })
                .await;
                let waited = !late.is_finished();
                storage.set_fault(None);
                assert!(served.is_ok() && waited, "others are served while one waits for the disk");
                late.await.unwrap().unwrap();
            }
        });
        shutdown.cancel();
        server.block_on(served).unwrap().unwrap();
        server.block_on(engine.stop());
    }
}
