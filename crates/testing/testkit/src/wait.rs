//! Polls for a condition until a deadline, and reports the last failure.

use anyhow::{Result, bail};
use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(750);

/// The pause after a poll that took `last`, in a wait that has taken `total`.
///
/// A poll that starts kubectl costs about 80 ms of CPU time, so a long wait for one would take a core from the cluster.
fn pause_after(last: Duration, total: Duration) -> Duration {
    (last * 5).min(total / 2).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Polls `look` until it returns a value. Fails with its last error once `limit` has passed.
#[allow(clippy::disallowed_methods, reason = "polls real processes, outside any runtime")]
pub fn until<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    loop {
        let polled = Instant::now();
        match look() {
            Ok(value) => return Ok(value),
            Err(reason) if begun.elapsed() > limit => {
                bail!("{what}: not within {limit:?}: {reason:#}")
            }
            Err(_) => std::thread::sleep(pause_after(polled.elapsed(), begun.elapsed())),
        }
    }
}

/// Calls `look` until it is true.
pub fn eventually(what: &str, limit: Duration, mut look: impl FnMut() -> bool) -> Result<()> {
    until(what, limit, || if look() { Ok(()) } else { bail!("still not so") })
}

/// Polls `holds` until a component has reloaded its changed certificate, key or CA files.
///
/// # Panics
/// That takes more than 30 seconds.
pub async fn until_reloaded(holds: impl AsyncFn() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), wait).await.expect("the files are reloaded");
}
