//! Watches of single objects, which run while Ingresses or Gateways name them.
//!
//! A lookup starts a watch. Around each full evaluation, the watches that it did not look up are stopped.

use crate::watches::Watcher;
use isopod_api::kind::ApiObject;
use isopod_client::{Informer, Informers, Scope};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

/// How long the controller waits for a new watch. After that, the object counts as missing until it arrives.
pub(crate) const PENDING_MAX: Duration = Duration::from_secs(2);
const NAME_BYTES_MAX: usize = 253;

struct Entry<K> {
    informer: Informer<K>,
    started: Instant,
    is_requested: bool,
    _end: DropGuard,
}

/// The watched objects of one kind.
pub(crate) struct NamedWatches<K> {
    watcher: Watcher,
    informer: fn(&Informers, &str, Scope) -> Informer<K>,
    /// By namespace and name.
    entries: Mutex<HashMap<(String, String), Entry<K>>>,
}

/// Whether an object can have this name. References are not validated, and become part of a URL and a selector.
fn is_name(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'.');
    text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.len() <= NAME_BYTES_MAX
        && text.bytes().all(is_allowed)
}

impl<K: ApiObject> NamedWatches<K> {
    /// `informer` is [`Informers::namespaced`].
    pub(crate) fn new(watcher: Watcher, informer: fn(&Informers, &str, Scope) -> Informer<K>) -> Self {
        Self { watcher, informer, entries: Mutex::default() }
    }

    /// Starts or keeps the watch of an object, and returns the object if it is known.
    pub(crate) fn request(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        if !is_name(namespace) || !is_name(name) {
            return None;
        }
        let mut entries = self.entries.lock();
        let entry = entries.entry((namespace.to_owned(), name.to_owned())).or_insert_with(|| {
            let (watches, scope) = (self.watcher.watches(), Scope::fields(&format!("metadata.name={name}")));
            let informer = watches.follow((self.informer)(&watches.informers, namespace, scope), |_| true);
            Entry { informer, started: Instant::now(), is_requested: true, _end: watches.end }
        });
        entry.is_requested = true;
        entry.informer.store().find(namespace, name)
    }

    /// An object, if it is watched and exists.
    pub(crate) fn get(&self, namespace: &str, name: &str) -> Option<Arc<K>> {
        let key = (namespace.to_owned(), name.to_owned());
        self.entries.lock().get(&key)?.informer.store().find(namespace, name)
    }

    /// Runs `evaluate`, and stops the watches that it did not request. `None` if a new watch had no result yet.
    pub(crate) fn keep_requested_by<T>(&self, evaluate: impl FnOnce() -> Option<T>) -> Option<T> {
        let (begun, mut synced) = (Instant::now(), Vec::new());
        for (key, entry) in self.entries.lock().iter_mut() {
            entry.is_requested = false;
            if entry.informer.has_synced() || begun.saturating_duration_since(entry.started) >= PENDING_MAX {
                synced.push(key.clone());
            }
        }
        let outcome = evaluate();
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| entry.is_requested);
        synced.retain(|key| entries.contains_key(key));
        outcome.filter(|_| synced.len() == entries.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::view::core::ConfigMap;
    use isopod_testkit::fake_api::FakeApi;
    use serde_json::json;

    #[tokio::test]
    async fn only_objects_requested_by_an_evaluation_are_watched() {
        let api = FakeApi::default();
        api.put("api/v1/configmaps", json!({"metadata": {"namespace": "d", "name": "ca"}}));
        let watcher =
            Watcher { client: api.client().into(), shutdown: Default::default(), wake: Arc::default() };
        let watches = NamedWatches::<ConfigMap>::new(watcher.clone(), Informers::namespaced);
        let evaluate = |name| watches.keep_requested_by(|| Some(watches.request("d", name).is_some()));

        assert_eq!(evaluate("ca"), None, "an object that was not read yet is not missing");
        while evaluate("ca").is_none() {
            watcher.wake.woken().await;
        }
        assert_eq!(evaluate("ca"), Some(true));
        assert!(watches.get("d", "ca").is_some());
        assert_eq!(evaluate("ca,metadata.name=other"), Some(false));
        assert!(watches.entries.lock().is_empty());
    }
}
