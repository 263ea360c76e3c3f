//! Logs the failures of retried API requests without flooding the log.
//!
//! A process has dozens of watches, and all of them fail at once when the API server restarts. So connection failures
//! are reported for the whole process: one warning when the connection is lost and one message when it is restored.
//! Other failures, such as a missing permission, are reported per resource, once they have lasted longer than an API
//! server needs to start. Both warnings are repeated while the failure persists. Every failure is logged at debug level.

use std::error::Error;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{debug, info, warn};

/// How long a caller must be unable to connect before that is reported.
const CONNECTION_GRACE: Duration = Duration::from_secs(1);
/// How long other failures must last before they are reported.
const REQUEST_GRACE: Duration = Duration::from_secs(10);
/// Minimum interval between warnings about the same failure.
const REPEAT: Duration = Duration::from_secs(60);

/// The reported loss of this process's connection to the API server, if any.
static OUTAGE: Mutex<Option<Streak>> = Mutex::new(None);

/// Consecutive failures.
struct Streak {
    since: Instant,
    warned: Option<Instant>,
}

impl Streak {
    fn new(since: Instant) -> Self {
        Self { since, warned: None }
    }

    /// Whether to warn now; if so, the warning is recorded.
    fn take_warning(&mut self, grace: Duration) -> bool {
        let due = self.since.elapsed() >= grace && self.warned.is_none_or(|at| at.elapsed() >= REPEAT);
        if due {
            self.warned = Some(Instant::now());
        }
        due
    }
}

/// The failures of one retry loop.
#[derive(Default)]
pub(crate) struct FailureLog {
    disconnected_since: Option<Instant>,
    rejected: Option<Streak>,
}

impl FailureLog {
    /// Logs a failed attempt to `action` the `resource`.
    pub(crate) fn failed(&mut self, action: &str, resource: &str, cause: &kube::Error) {
        let error = cause as &dyn Error;
        if is_connection_failure(cause) {
            self.rejected = None;
            let since = *self.disconnected_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= CONNECTION_GRACE
                && OUTAGE.lock().get_or_insert(Streak::new(since)).take_warning(Duration::ZERO)
            {
                warn!(error, "failed to connect to the API server, retrying");
                return;
            }
        } else {
            self.disconnected_since = None;
            if self.rejected.get_or_insert(Streak::new(Instant::now())).take_warning(REQUEST_GRACE) {
                warn!(resource, error, "failed to {action}, retrying");
                return;
            }
        }
        debug!(resource, error, "failed to {action}, retrying");
    }

    /// Records that a request succeeded, which ends an outage of the connection.
    pub(crate) fn connected(&mut self) {
        self.disconnected_since = None;
        if let Some(outage) = OUTAGE.lock().take() {
            info!(after_s = outage.since.elapsed().as_secs(), "connection to the API server restored");
        }
    }

    /// Records that the loop works again, so that the next failure starts a new grace period.
    pub(crate) fn reset(&mut self) {
        *self = Self::default();
    }
}

pub(crate) fn is_connection_failure(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Service(_) | kube::Error::HyperError(_) | kube::Error::ReadEvents(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_persistent_failure_is_reported_after_the_grace_period_and_then_every_minute() {
        let mut streak = Streak::new(Instant::now());
        let mut warnings = Vec::new();
        for second in 0..150 {
            if streak.take_warning(REQUEST_GRACE) {
                warnings.push(second);
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(warnings, [10, 70, 130]);
    }
}
