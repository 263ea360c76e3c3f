//! How far an informer's cache has come, for a writer that waits for an event which a new list may have skipped.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// A list that is in the cache. Lists are consistent, whichever API server returns them.
#[derive(Clone, Copy, Debug)]
pub struct CompletedList {
    /// It reflects every write that was acknowledged before this time, or the restore that has undone the write.
    pub requested: Instant,
    /// When the handlers had seen all of it.
    pub applied: Instant,
}

/// The position of one cache; clones share it.
#[derive(Clone, Default)]
pub struct CachePosition {
    list: watch::Sender<Option<CompletedList>>,
    version: Arc<Mutex<Option<u64>>>,
}

impl CachePosition {
    /// The latest list.
    pub fn last_list(&self) -> Option<CompletedList> {
        *self.list.borrow()
    }

    /// Changes with each later list.
    pub fn lists(&self) -> watch::Receiver<Option<CompletedList>> {
        self.list.subscribe()
    }

    /// A resource version that the cache and its handlers have reached. It goes back with the first list after a
    /// restore. A handler must not call this.
    pub fn version(&self) -> Option<u64> {
        *self.version.lock()
    }

    /// Records a list that the handlers have seen.
    pub fn listed(&self, requested: Instant, version: Option<u64>) {
        *self.version.lock() = version;
        self.list.send_replace(Some(CompletedList { requested, applied: Instant::now() }));
    }

    /// Applies a watch event under the lock, so that a task that a handler wakes reads the event's version.
    pub fn advance(&self, version: Option<u64>, apply: impl FnOnce()) {
        let mut reached = self.version.lock();
        apply();
        *reached = version;
    }
}
