//! Waits for a condition of a cluster that may not answer at all, as without quorum.

use anyhow::{Context, Result};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two checks.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long one check may take before it counts as failed.
pub const CHECK_TIME_MAX: Duration = Duration::from_secs(10);

/// Fails if `check` takes longer than [`CHECK_TIME_MAX`].
pub async fn in_time<T>(check: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(CHECK_TIME_MAX, check).await.ok().context("no response within 10 s")?
}

/// Repeats `check` until it succeeds. Fails with its last error after `limit`.
pub async fn poll<T, F>(limit: Duration, mut check: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let end = Instant::now() + limit;
    loop {
        match in_time(check()).await {
            Err(_) if Instant::now() < end => tokio::time::sleep(POLL_INTERVAL).await,
            outcome => return outcome,
        }
    }
}
