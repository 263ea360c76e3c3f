//! Lets other tasks run during a loop whose next item is always ready.

use std::time::Duration;

use tokio::time::Instant;

/// A Lease renewal may wait this long for each busy task that is ahead of it.
const SLICE: Duration = Duration::from_millis(4);

/// The time since a task last yielded for certain. Tokio's own budget counts items, whatever each of them costs.
pub struct TimeSlice(Instant);

impl TimeSlice {
    /// Begins a slice.
    #[must_use]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Awaits the next item, and yields first if the slice has ended.
    pub async fn next<T>(&mut self, item: impl Future<Output = T>) -> T {
        if self.0.elapsed() >= SLICE {
            tokio::task::yield_now().await;
            *self = Self::start();
        }
        let (mut item, mut has_waited) = (std::pin::pin!(item), false);
        let item = std::future::poll_fn(|context| {
            let polled = item.as_mut().poll(context);
            has_waited |= polled.is_pending();
            polled
        })
        .await;
        if has_waited {
            *self = Self::start();
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_loop_yields_once_for_each_slice_in_which_it_has_not_waited() {
        let mut slice = TimeSlice::start();
        slice.next(tokio::time::sleep(2 * SLICE)).await;
        assert!(slice.next(async {}).now_or_never().is_some());
        tokio::time::advance(SLICE).await;
        assert!(slice.next(async {}).now_or_never().is_none());
        slice.next(async {}).await;
        assert!(slice.next(async {}).now_or_never().is_some());
    }
}
