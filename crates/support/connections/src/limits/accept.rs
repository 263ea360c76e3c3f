//! What a listener does when `accept` fails, which usually means that the process has run out of file descriptors.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Without file descriptors, the next attempt would fail at once.
const PAUSE: Duration = Duration::from_millis(100);
/// The time between two warnings of all listeners together, since they fail for one cause.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

static WARNED: Mutex<Option<Instant>> = Mutex::new(None);

/// Logs the error unless one was logged recently, and waits before the next attempt.
pub async fn pause_after_failed_accept(listener: &str, error: &std::io::Error) {
    if is_due(&mut WARNED.lock(), Instant::now()) {
        tracing::warn!(listener, %error, "failed to accept connection");
    }
    tokio::time::sleep(PAUSE).await;
}

fn is_due(warned: &mut Option<Instant>, now: Instant) -> bool {
    let is_due = warned.is_none_or(|warned| now - warned >= WARNING_INTERVAL);
    if is_due {
        *warned = Some(now);
    }
    is_due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continuous_failures_are_logged_once_a_minute() {
        let (start, mut warned) = (Instant::now(), None);
        let logged: Vec<u32> =
            (0..1500).filter(|attempt| is_due(&mut warned, start + PAUSE * *attempt)).collect();
        assert_eq!(logged, [0, 600, 1200]);
    }
}
