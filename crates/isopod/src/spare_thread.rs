//! Keeps blocking work possible on a machine that has run out of PIDs.
//!
//! Tokio ends an idle blocking thread after ten seconds. `spawn_blocking` panics if it then cannot start one, which would
//! end the component and with it the process; while any blocking thread exists, it queues the work instead. So one thread
//! stays for as long as the process runs. It regularly submits an empty task, which keeps a second thread to do such work,
//! and starts one for the queue if that was lost.

use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::Duration;

/// Less than tokio's ten seconds, so that one idle thread stays, and more than half of them, so that no second one does.
const INTERVAL: Duration = Duration::from_secs(6);

/// Ends the thread when it is dropped.
pub(crate) struct SpareThread {
    _stop: SyncSender<()>,
}

impl SpareThread {
    /// Must be called within the runtime.
    pub(crate) fn keep() -> Self {
        Self::every(INTERVAL)
    }

    fn every(interval: Duration) -> Self {
        let (stop, stopped) = mpsc::sync_channel(0);
        tokio::task::spawn_blocking(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                tokio::task::spawn_blocking(|| ());
            }
        });
        Self { _stop: stop }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::resource::{Resource, getrlimit, setrlimit};
    use nix::unistd::{Uid, geteuid, setuid};

    #[test]
    fn blocking_work_waits_for_a_free_pid_instead_of_panicking() {
        isopod_testkit::own_process!();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.thread_keep_alive(Duration::ZERO).build().unwrap();
        runtime.block_on(async {
            let _spare = SpareThread::every(Duration::from_millis(500));
            // The limit does not apply to root.
            if geteuid().is_root() {
                setuid(Uid::from_raw(65534)).unwrap();
            }
            let (soft, hard) = getrlimit(Resource::RLIMIT_NPROC).unwrap();
            setrlimit(Resource::RLIMIT_NPROC, 0, hard).unwrap();
            assert!(std::thread::Builder::new().spawn(|| ()).is_err());
            let work = tokio::task::spawn_blocking(|| 7);
            setrlimit(Resource::RLIMIT_NPROC, soft, hard).unwrap();
            assert_eq!(work.await.unwrap(), 7);
        });
    }
}
