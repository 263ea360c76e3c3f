//! Divides the workers of a loop among namespaces, where one pass may take hours.
//!
//! A key whose namespace has its share of the workers is set aside, and queued again when a pass ends.

use std::collections::{HashMap, HashSet, VecDeque};

use isopod_client::{ObjectKey, WorkQueue};
use isopod_connections::limits::{Share, Shares};
use parking_lot::Mutex;

/// The namespace for which a key is reconciled.
pub(super) type NamespaceOf = Box<dyn Fn(&ObjectKey) -> String + Send + Sync>;

/// Bounded by the number of keys, like the work queue.
#[derive(Default)]
struct Deferred {
    by_namespace: HashMap<String, VecDeque<ObjectKey>>,
    keys: HashSet<ObjectKey>,
}

/// The workers that each namespace holds, and the keys that wait for one.
pub(super) struct WorkerShares {
    shares: Shares,
    namespace_of: NamespaceOf,
    deferred: Mutex<Deferred>,
}

impl WorkerShares {
    pub(super) fn new(workers: usize, namespace_of: NamespaceOf) -> Self {
        Self { shares: Shares::new(workers), namespace_of, deferred: Mutex::default() }
    }

    /// `None` if the key was set aside. Otherwise [`Self::end`] must follow.
    pub(super) fn begin(&self, key: &ObjectKey) -> Option<Share> {
        let namespace = (self.namespace_of)(key);
        // Locked first, so that a pass that ends meanwhile finds the key.
        let mut deferred = self.deferred.lock();
        let share = self.shares.take(&namespace);
        if share.is_none() && deferred.keys.insert(key.clone()) {
            deferred.by_namespace.entry(namespace).or_default().push_back(key.clone());
        }
        share
    }

    /// Queues the next key of each namespace, since the free worker adds at most one to any share.
    pub(super) fn end(&self, share: Share, queue: &WorkQueue<ObjectKey>) {
        drop(share);
        let mut deferred = self.deferred.lock();
        let Deferred { by_namespace, keys } = &mut *deferred;
        by_namespace.retain(|_, waiting| {
            if let Some(key) = waiting.pop_front() {
                keys.remove(&key);
                queue.add(key);
            }
            !waiting.is_empty()
        });
    }
}
