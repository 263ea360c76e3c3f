//! Returns unused memory to the system after startup and after each burst of work.
//!
//! mimalloc purges freed pages only while threads allocate, so a process that falls idle would keep its peak. A worker
//! that is about to sleep checks whether the process has worked since the last release, and if so wakes a task that
//! releases memory as soon as the process is quiet. An idle process has no timer for this.
//!
//! A thread that [another has replaced](isopod_files::blocking::run) as a worker joins tokio's blocking pool, where small
//! tasks can keep it alive for good. Nobody else may use or free its pages, so a release also passes them to the others.
//!
//! After a burst of workloads has been deleted, the live heap returns to within a few MiB of its start. Resident memory does
//! not, since a few surviving blocks keep each of mimalloc's 64 KiB pages.
#![allow(unsafe_code, reason = "mimalloc's Rust crate does not export these functions")]

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Notify;

/// How long after the start of the process its components have usually listed everything and reconciled it once.
const STARTUP: Duration = Duration::from_secs(5);
/// The CPU time after which a release is due. Less work frees too little to pay for the page faults that follow.
const BURST_CPU_MIN: Duration = Duration::from_millis(200);
/// How often CPU time is read at most, since that is a system call. It is also mimalloc's own purge delay.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The most CPU time in one sample of a quiet process: a twentieth of a core.
const QUIET_CPU_MAX: Duration = Duration::from_millis(50);
/// Samples after which memory is released although the process is not quiet, since some of its workers may be.
const BUSY_SAMPLES_MAX: u32 = 30;
/// On a stalled disk, each pod's steps and each request in flight can block a thread, and the workers need theirs too.
const THREADS_MAX: usize = 4096;

// SAFETY: the signatures are those of mimalloc.h, and any thread may call the safe functions at any time.
unsafe extern "C" {
    /// Frees the calling thread's empty pages. With `force`, also purges the free pages of all threads.
    safe fn mi_collect(force: bool);
    /// Leaves the calling thread's pages to the other threads, as its exit would.
    fn mi_thread_done();
    /// Gives the calling thread a heap.
    safe fn mi_thread_init();
}

thread_local! {
    /// The number of the last release in which this thread took part.
    static COLLECTED: Cell<u64> = const { Cell::new(0) };
    /// When this worker last read the CPU time.
    static SAMPLED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Builds the runtime of the process, by default with a worker for each CPU.
pub(crate) fn runtime(workers: Option<usize>) -> std::io::Result<Runtime> {
    let reclaimer = Arc::new(Reclaimer::new(cpu_time));
    let of_workers = Arc::clone(&reclaimer);
    let mut builder = Builder::new_multi_thread();
    builder.enable_all().max_blocking_threads(THREADS_MAX).on_thread_park(move || of_workers.before_park());
    if let Some(workers) = workers {
        builder.worker_threads(workers);
    }
    #[cfg(tokio_unstable)]
    crate::long_polls::detect(&mut builder)?;
    let runtime = builder.build()?;
    let of_pool = Arc::clone(&reclaimer);
    isopod_files::blocking::on_thread_sleep(move || of_pool.before_park());
    runtime.spawn(async move {
        tokio::time::sleep(STARTUP).await;
        reclaimer.release_when_quiet().await;
        loop {
            reclaimer.release_after_burst().await;
            abandon_idle_heaps(reclaimer.releases.load(Relaxed)).await;
        }
    });
    Ok(runtime)
}

fn cpu_time() -> Duration {
    let micros = getrusage(UsageWho::RUSAGE_SELF)
        .map_or(0, |usage| (usage.user_time() + usage.system_time()).num_microseconds());
    Duration::from_micros(micros.unsigned_abs())
}

/// Decides when memory is released.
struct Reclaimer<C> {
    /// Reads the CPU time of the process.
    cpu_time: C,
    /// The number of releases so far.
    releases: AtomicU64,
    /// The CPU time at the last release.
    released_at_millis: AtomicU64,
    burst: Notify,
}

impl<C: Fn() -> Duration> Reclaimer<C> {
    fn new(cpu_time: C) -> Self {
        Self { cpu_time, releases: 0.into(), released_at_millis: 0.into(), burst: Notify::new() }
    }

    fn before_park(&self) {
        collect_once(self.releases.load(Relaxed));
        let now = Instant::now();
        if SAMPLED_AT.get().is_none_or(|at| now - at >= SAMPLE_INTERVAL) {
            SAMPLED_AT.set(Some(now));
            self.report_burst();
        }
    }

    fn is_due(&self) -> bool {
        (self.cpu_time)() >= Duration::from_millis(self.released_at_millis.load(Relaxed)) + BURST_CPU_MIN
    }

    fn report_burst(&self) {
        if self.is_due() {
            self.burst.notify_one();
        }
    }

    async fn release_after_burst(&self) {
        // A notification may be left from the burst that was just handled.
        while !self.is_due() {
            self.burst.notified().await;
        }
        self.release_when_quiet().await;
    }

    async fn release_when_quiet(&self) {
        for _ in 0..BUSY_SAMPLES_MAX {
            let before = (self.cpu_time)();
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            if (self.cpu_time)().saturating_sub(before) <= QUIET_CPU_MAX {
                break;
            }
        }
        let millis = u64::try_from((self.cpu_time)().as_millis()).unwrap_or(u64::MAX);
        self.released_at_millis.store(millis, Relaxed);
        let release = self.releases.fetch_add(1, Relaxed) + 1;
        // Only its own thread can collect a heap. These tasks wake sleeping workers; one that is not woken collects
        // when it next parks.
        for _ in 0..Handle::current().metrics().num_workers() {
            tokio::spawn(async move { collect_once(release) });
        }
    }
}

/// Collects the calling thread's heap, unless it has done so for this release.
fn collect_once(release: u64) {
    if COLLECTED.get() < release {
        COLLECTED.set(release);
        mi_collect(true);
    }
}

/// Has the idle threads of the blocking pool give up their pages. The pool wakes them in turn, so the round ends at the
/// first thread that has taken part in this release.
async fn abandon_idle_heaps(release: u64) {
    let abandon = move || {
        let is_due = COLLECTED.replace(release) < release;
        if is_due {
            // SAFETY: this is not the main thread, whose heap is static. The thread's exit finds a valid heap again.
            unsafe { mi_thread_done() };
            mi_thread_init();
        }
        is_due
    };
    for _ in 0..THREADS_MAX {
        if !tokio::task::spawn_blocking(abandon).await.unwrap_or(false) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type SimulatedReclaimer = Arc<Reclaimer<Box<dyn Fn() -> Duration + Send + Sync>>>;

    /// A running reclaimer in a process that uses a whole core in these seconds of paused time, and no CPU otherwise.
    fn busy_during(seconds: std::ops::Range<u64>) -> SimulatedReclaimer {
        let start = tokio::time::Instant::now();
        let [from, to] = [seconds.start, seconds.end].map(Duration::from_secs);
        let reclaimer: SimulatedReclaimer =
            Arc::new(Reclaimer::new(Box::new(move || start.elapsed().clamp(from, to) - from)));
        let running = Arc::clone(&reclaimer);
        tokio::spawn(async move {
            loop {
                running.release_after_burst().await;
            }
        });
        reclaimer
    }

    /// The number of releases after more seconds, in each of which a worker parks.
    async fn releases_after(reclaimer: &SimulatedReclaimer, seconds: u32) -> u64 {
        for _ in 0..seconds {
            reclaimer.report_burst();
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
        reclaimer.releases.load(Relaxed)
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_released_once_after_a_burst() {
        let reclaimer = busy_during(100..110);
        assert_eq!(releases_after(&reclaimer, 109).await, 0);
        assert_eq!(releases_after(&reclaimer, 5).await, 1);
        assert_eq!(COLLECTED.get(), 1);
        assert_eq!(releases_after(&reclaimer, 1000).await, 1);
    }

    #[test]
    fn the_pages_of_an_idle_thread_pass_to_other_threads() {
        isopod_testkit::own_process!();
        let runtime = Builder::new_current_thread().max_blocking_threads(1).build().unwrap();
        let block = || Vec::<u8>::with_capacity(7000);
        let (_kept, freed) = runtime.block_on(runtime.spawn_blocking(move || (block(), block()))).unwrap();
        let address = freed.as_ptr();
        drop(freed);
        let is_reused =
            || Vec::from_iter((0..1000).map(|_| block())).iter().any(|new| new.as_ptr() == address);
        assert!(!is_reused());
        runtime.block_on(abandon_idle_heaps(1));
        assert!(is_reused());
    }

    #[tokio::test(start_paused = true)]
    async fn memory_is_released_under_constant_load() {
        let reclaimer = busy_during(0..1000);
        assert_eq!(releases_after(&reclaimer, BUSY_SAMPLES_MAX - 1).await, 0);
        assert_eq!(releases_after(&reclaimer, 5).await, 1);
    }

    #[test]
    fn a_worker_that_missed_a_release_collects_before_it_parks() {
        let reclaimer = Reclaimer::new(cpu_time);
        reclaimer.releases.store(3, Relaxed);
        reclaimer.before_park();
        assert_eq!(COLLECTED.get(), 3);
    }
}
