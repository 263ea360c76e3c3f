//! The sandboxes that are being started, and are not listed yet.
//!
//! The pod network knows such a sandbox by its lease, and may ask to stop it. That request must not be lost.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, OwnedMutexGuard};

#[derive(Default)]
pub(crate) struct StartingSandboxes(parking_lot::Mutex<HashMap<String, Weak<Mutex<()>>>>);

impl StartingSandboxes {
    /// The start lasts until the guard is dropped.
    pub(crate) async fn begin(&self, id: &str) -> OwnedMutexGuard<()> {
        let lock = Arc::new(Mutex::new(()));
        let guard = lock.clone().lock_owned().await;
        let mut all = self.0.lock();
        all.retain(|_, lock| lock.strong_count() > 0);
        all.insert(id.to_owned(), Arc::downgrade(&lock));
        guard
    }

    /// Returns once the sandbox is not being started.
    pub(crate) async fn wait(&self, id: &str) {
        let lock = self.0.lock().get(id).and_then(Weak::upgrade);
        if let Some(lock) = lock {
            drop(lock.lock().await);
        }
    }
}
