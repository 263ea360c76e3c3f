//! Has systemd or OpenRC restart a server or agent that hangs.
//!
//! The process arms the watchdog itself, and disarms it before it executes another program. A setting in the unit would
//! also apply to an earlier release after a rollback, which would be killed for not feeding it.
//!
//! A thread of its own feeds the watchdog while the runtime runs tasks, or while the process waits for the machine: a
//! restart makes neither a CPU nor a disk faster.

use crate::process::Process;
use isopod_connections::handover::Notifier;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;
use tracing::warn;

/// Unless the unit sets `WatchdogSec`. With the restart, it is well within the 50 s after which a node counts as lost.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The longest interval between two signs of life.
const INTERVAL_MAX: Duration = Duration::from_secs(2);
/// Set by OpenRC's script. Its health check appends a line to this file, and kills the process whose PID is in the first
/// line once there are too many.
const FILE_VARIABLE: &str = "ISOPOD_WATCHDOG_FILE";

static ARMED: Mutex<Option<Watchdog>> = Mutex::new(None);

enum Watchdog {
    Systemd(Notifier),
    File(PathBuf),
}

impl Watchdog {
    /// A failure, as on a full `/run`, leaves nothing better to do.
    fn feed(&self) {
        let _ = match self {
            Self::Systemd(notifier) => notifier.send("WATCHDOG=1"),
            Self::File(path) => std::fs::write(path, format!("{}\n", std::process::id())),
        };
    }
}

/// Arms the watchdog of the service manager whose main process this is, if any.
pub async fn arm() {
    let Some((watchdog, timeout)) = find().await else { return };
    let (runtime, interval) = (tokio::runtime::Handle::current(), INTERVAL_MAX.min(timeout / 4));
    let feed = move || {
        let mut feeder = Feeder::new(runtime, interval);
        loop {
            if feeder.is_alive() {
                ARMED.lock().unwrap_or_else(PoisonError::into_inner).iter().for_each(Watchdog::feed);
            }
        }
    };
    if let Err(error) = std::thread::Builder::new().name("watchdog".into()).spawn(feed) {
        return warn!(%error, "failed to start the watchdog");
    }
    if let Watchdog::Systemd(notifier) = &watchdog {
        let _ = notifier.send(&format!("WATCHDOG_USEC={}", timeout.as_micros()));
    }
    *ARMED.lock().unwrap_or_else(PoisonError::into_inner) = Some(watchdog);
}

/// For a process that is about to exit, or to execute another program.
pub fn disarm() {
    let _ = match ARMED.lock().unwrap_or_else(PoisonError::into_inner).take() {
        Some(Watchdog::Systemd(notifier)) => notifier.send("WATCHDOG_USEC=0"),
        Some(Watchdog::File(path)) => std::fs::remove_file(path),
        None => Ok(()),
    };
}

#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
async fn find() -> Option<(Watchdog, Duration)> {
    if let Some(path) = std::env::var_os(FILE_VARIABLE) {
        // A binary on trial inherits the variable, and is not the supervisor's child.
        let parent = std::fs::read_to_string(format!("/proc/{}/comm", nix::unistd::getppid())).ok()?;
        return parent.starts_with("supervise-daem").then(|| (Watchdog::File(path.into()), TIMEOUT));
    }
    let notifier = Notifier::new(&std::env::var_os("NOTIFY_SOCKET")?).ok()?;
    let timeout = match super::notify::watchdog_timeout() {
        Some(timeout) => timeout,
        // The variable may be inherited from another service.
        None => super::systemd::unit_of(Process::own().ok()?).await.ok()?.map(|_| TIMEOUT)?,
    };
    Some((Watchdog::Systemd(notifier), timeout))
}

/// Tells a process that works from one that hangs.
struct Feeder {
    runtime: tokio::runtime::Handle,
    interval: Duration,
    /// Is disconnected when the last task has run.
    task: Option<mpsc::Receiver<()>>,
}

impl Feeder {
    fn new(runtime: tokio::runtime::Handle, interval: Duration) -> Self {
        Self { runtime, interval, task: None }
    }

    /// Takes one interval.
    fn is_alive(&mut self) -> bool {
        let is_late = self.task.is_some();
        let task = self.task.take().unwrap_or_else(|| {
            let (sender, task) = mpsc::sync_channel(0);
            self.runtime.spawn(async move { drop(sender) });
            task
        });
        let before = is_late.then(|| Waits::of(Path::new("/proc/self/task")));
        #[allow(clippy::disallowed_methods, reason = "this is not a thread of the runtime")]
        std::thread::sleep(self.interval);
        if task.try_recv() == Err(mpsc::TryRecvError::Disconnected) {
            return true;
        }
        self.task = Some(task);
        before.is_some_and(|before| {
            Waits::of(Path::new("/proc/self/task")).is_slow_since(before, self.interval)
        })
    }
}

/// How the threads of a process wait for the machine.
#[derive(Debug, Clone, Copy, Default)]
struct Waits {
    /// Their total time in the queue for a CPU.
    for_cpu: Duration,
    /// Whether one is waiting for a disk, as for a page that was swapped out.
    for_disk: bool,
}

impl Waits {
    fn of(threads: &Path) -> Self {
        let mut waits = Self::default();
        for thread in std::fs::read_dir(threads).into_iter().flatten().flatten() {
            let read = |name| std::fs::read_to_string(thread.path().join(name)).unwrap_or_default();
            let nanoseconds = read("schedstat").split(' ').nth(1).and_then(|field| field.parse().ok());
            waits.for_cpu += Duration::from_nanos(nanoseconds.unwrap_or(0));
            waits.for_disk |=
                read("stat").rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with('D'));
        }
        waits
    }

    fn is_slow_since(self, before: Self, interval: Duration) -> bool {
        self.for_disk || self.for_cpu.saturating_sub(before.for_cpu) >= interval / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtime_that_runs_no_task_hangs_until_it_does() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let mut feeder = Feeder::new(runtime.handle().clone(), Duration::from_millis(20));
        assert!(!feeder.is_alive());
        runtime.block_on(tokio::task::yield_now());
        assert!(feeder.is_alive());
    }

    #[test]
    fn threads_that_wait_for_a_cpu_or_a_disk_are_slow_and_sleeping_ones_are_not() {
        let threads = tempfile::tempdir().unwrap();
        std::fs::create_dir(threads.path().join("7")).unwrap();
        let is_slow = |state: char, waited_seconds: u64| {
            let write = |name, text| std::fs::write(threads.path().join("7").join(name), text).unwrap();
            write("stat", format!("7 (a) D b) {state} 1 7"));
            write("schedstat", format!("5 {waited_seconds}000000000 9"));
            Waits::of(threads.path()).is_slow_since(Waits::default(), Duration::from_secs(2))
        };
        assert_eq!(
            [is_slow('S', 0), is_slow('R', 0), is_slow('R', 1), is_slow('D', 0)],
            [false, false, true, true]
        );
    }
}
