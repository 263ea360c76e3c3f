//! Waits for kernel state that has no notification, such as that of a cgroup v1 freezer.

use isopod_backoff::Backoff;
use std::time::{Duration, Instant};

/// Polls until `is_done` or the timeout, and returns the last answer.
#[allow(clippy::disallowed_methods, reason = "this crate has no async runtime")]
pub(crate) fn until(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + timeout;
    let mut delays = Backoff::new(Duration::from_micros(500), Duration::from_millis(10));
    while !is_done() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(delays.next_delay());
    }
    true
}
