//! Tells whether the disk takes the member's writes, and when a failed one works again.
//!
//! A disk that has failed or stalled fails the health checks. After a failed write, or once a file of the store has
//! been deleted, no write is acknowledged.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;

use super::{Engine, is_member};

/// How long a step may take before the disk counts as stalled. It is twice the timeout of a request.
const STEP_TIME_MAX: Duration = Duration::from_secs(14);
/// How often a failed disk is tested. It also limits how often a member is reopened that then fails again.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The file that the test writes, in the store's directory.
const PROBE_FILE: &str = "probe.tmp";

/// Times the step that the member is in. Only a disk can make one last.
#[derive(Default)]
pub(super) struct StepTimer {
    /// When the step counts as stalled, on the member's clock; 0 between steps.
    stalled_at_millis: AtomicU64,
}

impl StepTimer {
    pub(super) fn begin(&self, now: Duration) {
        self.stalled_at_millis.store((now + STEP_TIME_MAX).as_millis() as u64, Ordering::Relaxed);
    }

    pub(super) fn end(&self) {
        self.stalled_at_millis.store(0, Ordering::Relaxed);
    }

    fn is_stalled(&self, now: Duration) -> bool {
        (1..=now.as_millis() as u64).contains(&self.stalled_at_millis.load(Ordering::Relaxed))
    }
}

impl Engine {
    /// Whether a write has been waiting for the disk for so long that requests time out.
    pub(super) fn is_disk_stalled(&self) -> bool {
        self.live.step_timer.is_stalled(self.live.now())
    }

    /// Waits until a write to the WAL has failed, and the disk has then accepted another. The member recovers only by being
    /// opened again, which reads what the disk really has.
    pub fn wait_until_reopenable(&self) -> BoxFuture<'static, ()> {
        let (failed, directory) = (self.live.wal_failed.clone(), self.config().data_dir.clone());
        Box::pin(async move {
            failed.cancelled().await;
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                let directory = directory.clone();
                if matches!(tokio::task::spawn_blocking(move || probe(&directory)).await, Ok(Ok(()))) {
                    return;
                }
            }
        })
    }
}

/// Goes by the path, as a reopening does. The mount point of a disk that is gone is writable, but has no store.
fn probe(directory: &Path) -> io::Result<()> {
    if !is_member(directory)? {
        return Err(io::ErrorKind::NotFound.into());
    }
    let path = directory.join(PROBE_FILE);
    let mut file = File::create(&path)?;
    let written = file.write_all(&[1; 4096]).and_then(|()| file.sync_all());
    written.and(std::fs::remove_file(&path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    #[test]
    fn only_a_step_that_outlasts_the_limit_is_a_stall() {
        let (timer, start) = (StepTimer::default(), Duration::ZERO);
        assert!(!timer.is_stalled(start + 2 * STEP_TIME_MAX));
        timer.begin(start);
        assert!(!timer.is_stalled(start + STEP_TIME_MAX / 2) && timer.is_stalled(start + STEP_TIME_MAX));
        timer.end();
        assert!(!timer.is_stalled(start + 2 * STEP_TIME_MAX));
    }

    #[test]
    fn the_probe_passes_only_where_the_store_is_and_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(probe(directory.path()).unwrap_err().kind(), io::ErrorKind::NotFound);
        let _engine = crate::open(Config::new(directory.path())).unwrap();
        probe(directory.path()).unwrap();
        assert!(!directory.path().join(PROBE_FILE).exists());
    }
}
