//! Enlarges the pipe to or from a container's process while a transfer keeps it busy.
//!
//! With the usual 64 KiB, the process and the server wake each other four times as often. Pipes are not large from the
//! start, since their size counts against `fs.pipe-user-pages-soft`, beyond which a user gets only tiny ones, and their
//! content against the pod's memory limit.

use std::os::fd::{AsFd, OwnedFd};

use isopod_streaming::QUIET_AFTER;
use nix::fcntl::{FcntlArg, fcntl};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The size of a busy pipe.
const LARGE_BYTES: i32 = 256 << 10;
/// Bytes without a pause that make a pipe busy.
const BUSY_BYTES: usize = 1 << 20;
/// Pipes that are large at a time. They take 4 MiB of the 64 MiB that a user has by default.
const LARGE_PIPES_MAX: usize = 16;

static LARGE_PIPES: Semaphore = Semaphore::const_new(LARGE_PIPES_MAX);

/// Follows the traffic of one pipe.
#[derive(Default)]
pub(crate) struct BusyPipe {
    /// Since the latest pause.
    moved_bytes: usize,
    enlarged: Option<Enlarged>,
}

struct Enlarged {
    pipe: OwnedFd,
    usual_bytes: i32,
    _permit: SemaphorePermit<'static>,
}

impl BusyPipe {
    /// Counts bytes that have passed through the pipe.
    pub(crate) fn moved(&mut self, pipe: &impl AsFd, bytes: usize) {
        self.moved_bytes += bytes;
        if self.moved_bytes >= BUSY_BYTES {
            self.moved_bytes = 0;
            self.enlarged = self.enlarged.take().or_else(|| Enlarged::new(pipe));
        }
    }

    /// Waits for the next bytes, and restores the pipe's size if they are long in coming.
    pub(crate) async fn wait_for<T>(&mut self, next: impl Future<Output = T>) -> T {
        let mut next = std::pin::pin!(next);
        if let Ok(outcome) = tokio::time::timeout(QUIET_AFTER, &mut next).await {
            return outcome;
        }
        *self = Self::default();
        next.await
    }
}

impl Enlarged {
    /// Leaves alone a pipe that the process or the shim has enlarged.
    fn new(pipe: &impl AsFd) -> Option<Self> {
        let permit = LARGE_PIPES.try_acquire().ok()?;
        let usual_bytes = fcntl(pipe, FcntlArg::F_GETPIPE_SZ).ok().filter(|bytes| *bytes < LARGE_BYTES)?;
        let pipe = pipe.as_fd().try_clone_to_owned().ok()?;
        fcntl(&pipe, FcntlArg::F_SETPIPE_SZ(LARGE_BYTES)).ok()?;
        Some(Self { pipe, usual_bytes, _permit: permit })
    }
}

impl Drop for Enlarged {
    /// The kernel refuses while the pipe holds more than that.
    fn drop(&mut self) {
        let _ = fcntl(&self.pipe, FcntlArg::F_SETPIPE_SZ(self.usual_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_pipe_is_large_only_while_it_is_busy() {
        let (pipe, _other_end) = nix::unistd::pipe().unwrap();
        let size = || fcntl(&pipe, FcntlArg::F_GETPIPE_SZ).unwrap();
        let usual = fcntl(&pipe, FcntlArg::F_SETPIPE_SZ(64 << 10)).unwrap();
        let mut busy = BusyPipe::default();
        for _ in 0..2 {
            busy.moved(&pipe, BUSY_BYTES - 1);
            assert_eq!(size(), usual);
            busy.moved(&pipe, 1);
            busy.wait_for(tokio::time::sleep(QUIET_AFTER / 2)).await;
            assert_eq!(size(), LARGE_BYTES);
            busy.wait_for(tokio::time::sleep(QUIET_AFTER * 2)).await;
        }
        assert_eq!(size(), usual);
    }
}
