//! Whether a pod is or was frozen for a copy of its volumes.

use std::sync::atomic::{AtomicU32, Ordering};

/// Counts the beginnings and ends of a pod's freezes, so that a probe that one has held up does not count.
#[derive(Default)]
pub(crate) struct Freezes(AtomicU32);

impl Freezes {
    /// The freeze ends when the result is dropped.
    pub(crate) fn begin(&self) -> impl Drop {
        struct Mark<'a>(&'a AtomicU32);
        impl Drop for Mark<'_> {
            fn drop(&mut self) {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
        self.0.fetch_add(1, Ordering::Relaxed);
        Mark(&self.0)
    }

    /// The result of `work`, unless the pod was frozen at some time during it.
    pub(crate) async fn undisturbed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let before = self.0.load(Ordering::Relaxed);
        if !before.is_multiple_of(2) {
            return None;
        }
        Some(work.await).filter(|_| self.0.load(Ordering::Relaxed) == before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_that_overlaps_a_freeze_has_no_result() {
        let freezes = Freezes::default();
        assert_eq!(freezes.undisturbed(async { drop(freezes.begin()) }).await, None);
        let frozen = freezes.begin();
        assert_eq!(freezes.undisturbed(async {}).await, None);
        drop(frozen);
        assert_eq!(freezes.undisturbed(async {}).await, Some(()));
    }
}
