//! Polls for a condition until a deadline, and reports the last failure.

use anyhow::{Result, bail};
use std::time::{Duration, Instant};

#[allow(clippy::disallowed_methods, reason = "polls real processes, outside any runtime")]
fn pause() {
    std::thread::sleep(Duration::from_millis(50));
}

/// Polls `look` until it returns a value. Fails with its last error once `limit` has passed.
pub fn until<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Result<T>) -> Result<T> {
    let end = Instant::now() + limit;
    loop {
        match look() {
            Ok(value) => return Ok(value),
            Err(reason) if Instant::now() > end => {
                bail!("{what}: not within {limit:?}: {reason:#}")
            }
            Err(_) => pause(),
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
