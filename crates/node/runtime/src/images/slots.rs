//! Limits how many layers the pulls of a node unpack at once, and with that their threads and their memory.
//!
//! A layer that starts early keeps its slot while it waits for its registry or for a lower layer. So a few slots are
//! reserved for layers that have all they need: a stalled registry holds up no other pull, and the lowest missing layer
//! of an image always gets a slot.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A layer takes four threads, about 4 MiB of buffers, and with zstd its window.
pub(super) const EARLY_LAYERS_MAX: usize = 4;
const READY_LAYERS_MAX: usize = 2;

/// The slots of one store. Clones share them.
#[derive(Debug, Clone)]
pub(super) struct UnpackSlots {
    early: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
}

impl Default for UnpackSlots {
    fn default() -> Self {
        Self {
            early: Arc::new(Semaphore::new(EARLY_LAYERS_MAX)),
            reserved: Arc::new(Semaphore::new(READY_LAYERS_MAX)),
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

    #[test]
    fn slots_are_limited_and_waiting_layers_leave_some_to_those_that_are_ready() {
        let slots = UnpackSlots::default();
        let early: Vec<_> = (0..20).filter_map(|_| slots.early_or_after(pending()).now_or_never()).collect();
        let later: Vec<_> = (0..20).filter_map(|_| slots.early_or_after(ready(())).now_or_never()).collect();
        assert_eq!((early.len(), later.len()), (EARLY_LAYERS_MAX, READY_LAYERS_MAX));
    }
}
