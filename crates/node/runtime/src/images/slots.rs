//! Limits how many layers the pulls of a node unpack at once, and with that their threads and their memory.
//!
//! A layer that starts early keeps its slot while it waits for its registry or for a lower layer. So a few slots are
//! reserved for layers that have all they need: a stalled registry holds up no other pull, and the lowest missing layer
//! of an image always gets a slot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A layer takes four threads, about 4 MiB of buffers, and with zstd its window.
pub(super) const EARLY_LAYERS_MAX: usize = 4;
const READY_LAYERS_MAX: usize = 2;

static IS_MEMORY_SCARCE: AtomicBool = AtomicBool::new(false);

/// Makes this process download and unpack one layer at a time, since the buffers of six take over 30 MiB. Must be called
/// before a store is opened.
pub fn unpack_with_little_memory() {
    IS_MEMORY_SCARCE.store(true, Ordering::Relaxed);
}

/// How many layers to work on at once: `usual`, or `scarce` with [little memory](unpack_with_little_memory).
pub(super) fn by_memory(usual: usize, scarce: usize) -> usize {
    if IS_MEMORY_SCARCE.load(Ordering::Relaxed) { scarce } else { usual }
}

/// The slots of one store. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct UnpackSlots {
    early: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
}

impl Default for UnpackSlots {
    fn default() -> Self {
        Self {
            early: Arc::new(Semaphore::new(by_memory(EARLY_LAYERS_MAX, 0))),
            reserved: Arc::new(Semaphore::new(by_memory(READY_LAYERS_MAX, 1))),
        }
    }
}

impl UnpackSlots {
    /// Waits for an early slot, or for `is_ready` and a reserved one.
    pub(super) async fn early_or_after(&self, is_ready: impl Future<Output = ()>) -> OwnedSemaphorePermit {
        let reserved = async {
            is_ready.await;
            self.reserved.clone().acquire_owned().await
        };
        let slot = tokio::select! {
            biased;
            slot = self.early.clone().acquire_owned() => slot,
            slot = reserved => slot,
        };
        slot.expect("the semaphores are never closed")
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    /// How many waiting layers get a slot, and then how many that are ready.
    fn admitted() -> (usize, usize) {
        let slots = UnpackSlots::default();
        let early: Vec<_> = (0..20).filter_map(|_| slots.early_or_after(pending()).now_or_never()).collect();
        let later: Vec<_> = (0..20).filter_map(|_| slots.early_or_after(ready(())).now_or_never()).collect();
        (early.len(), later.len())
    }

    #[test]
    fn slots_are_limited_and_waiting_layers_leave_some_to_those_that_are_ready() {
        assert_eq!(admitted(), (EARLY_LAYERS_MAX, READY_LAYERS_MAX));
    }

    #[test]
    fn with_little_memory_one_layer_is_unpacked_once_it_is_ready() {
        isopod_testkit::own_process!();
        unpack_with_little_memory();
        assert_eq!(admitted(), (0, 1));
    }
}
