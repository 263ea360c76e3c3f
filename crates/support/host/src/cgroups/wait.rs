//! Waits for kernel state that has no notification, such as that of a cgroup v1 freezer.

use isopod_backoff::Backoff;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

/// How long processes may take to leave a cgroup, or to freeze.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Polls until `is_done` or the timeout, and returns the last answer.
#[allow(clippy::disallowed_methods, reason = "this module has no async runtime")]
pub fn until(timeout: Duration, mut is_done: impl FnMut() -> bool) -> bool {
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

/// Repeats an operation on a cgroup while processes are still leaving it.
pub fn retry_while_busy(mut attempt: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    let mut outcome = Ok(());
    until(TIMEOUT, || {
        outcome = attempt();
        !outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::ResourceBusy)
    });
    outcome
}
