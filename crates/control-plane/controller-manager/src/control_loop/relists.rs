//! Ends the wait for acknowledged writes whose events a new list has skipped.
//!
//! No event shows an object that comes and goes between a broken watch and the next list, or a write that a restore
//! has undone. A list reflects the writes that were acknowledged before it was requested, whatever the versions are.
//! Versions decide only for a creation that overlaps a list. They are not compared without a new list, since the cache
//! may then date from before a restore.

use std::collections::HashMap;

use futures::StreamExt;
use isopod_api::Value;
use isopod_client::{CachePosition, Expectations, ObjectKey};
use isopod_controller_manager_core::plan::{Resource, Write};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A write that the API server has acknowledged.
struct Receipt<T> {
    resource: Resource,
    at: Instant,
    of: T,
}

/// The acknowledged writes behind the expectations of one key.
struct Receipts {
    planned: Instant,
    /// With the resource versions.
    creations: Vec<Receipt<Option<u64>>>,
    /// With the UIDs.
    deletions: Vec<Receipt<String>>,
}

#[derive(Default)]
pub(super) struct Relists {
    caches: HashMap<Resource, CachePosition>,
    receipts: Mutex<HashMap<ObjectKey, Receipts>>,
}

impl Relists {
    pub(super) fn track(&mut self, resource: Resource, position: CachePosition) {
        self.caches.insert(resource, position);
    }

    /// Calls `wake` after each new list.
    pub(super) async fn follow(&self, wake: impl Fn()) {
        let caches =
            futures::stream::iter(self.caches.values().map(CachePosition::lists).collect::<Vec<_>>());
        let wake = &wake;
        let each = caches.for_each_concurrent(None, |mut lists| async move {
            while lists.changed().await.is_ok() {
                wake();
            }
        });
        each.await;
    }

    /// The key has new expectations.
    pub(super) fn expect(&self, key: &ObjectKey) {
        let receipts = Receipts { planned: Instant::now(), creations: Vec::new(), deletions: Vec::new() };
        self.receipts.lock().insert(key.clone(), receipts);
    }

    /// Records the success of a write to an owned resource.
    pub(super) fn wrote(&self, key: &ObjectKey, write: &Write, stored: &Value) {
        let mut all = self.receipts.lock();
        let Some(receipts) = all.get_mut(key) else { return };
        let (resource, at) = (write.target().resource.clone(), Instant::now());
        match write {
            Write::Create { .. } => {
                let of = stored.metadata().resource_version().parse().ok();
                receipts.creations.push(Receipt { resource, at, of });
            }
            Write::Delete { uid: Some(uid), .. } => {
                receipts.deletions.push(Receipt { resource, at, of: uid.clone() });
            }
            _ => {}
        }
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        self.receipts.lock().remove(key);
    }

    /// Whether the cache holds a list that was requested after this time.
    pub(super) fn is_listed_after(&self, resource: &Resource, at: Instant) -> bool {
        self.caches.get(resource).and_then(CachePosition::last_list).is_some_and(|list| list.requested > at)
    }

    /// Meets the expectations that the caches have passed, and returns whether there were any. No write of the key may
    /// be under way.
    pub(super) fn meet(&self, key: &ObjectKey, expectations: &Expectations<ObjectKey>) -> bool {
        let mut all = self.receipts.lock();
        let Some(Receipts { planned, creations, deletions }) = all.get_mut(key) else { return false };
        let before = creations.len() + deletions.len();
        for deletion in deletions.extract_if(.., |it| self.is_listed_after(&it.resource, it.at)) {
            expectations.deletion_observed(key, &deletion.of);
        }
        // Creations are only counted, so which of them an event has met is unknown, and all must be reflected.
        let is_relisted = |it: &Receipt<_>| {
            let list = self.caches.get(&it.resource).and_then(CachePosition::last_list);
            list.is_some_and(|list| list.applied >= *planned)
        };
        let is_reflected = |it: &Receipt<Option<u64>>| {
            let reached = || self.caches.get(&it.resource).and_then(CachePosition::version);
            self.is_listed_after(&it.resource, it.at) || (it.of.is_some() && reached() >= it.of)
        };
        if creations.iter().any(is_relisted) && creations.iter().all(is_reflected) {
            creations.drain(..).for_each(|_| expectations.creation_observed(key));
        }
        creations.len() + deletions.len() < before
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use isopod_api::json;
    use isopod_api::kind::BuiltInKind;
    use isopod_api::view::core::Pod;
    use isopod_controller_manager_core::plan::Action;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Whether creations at the versions 10 and 20 are met. The cache is at 99, as before a restore, and then changes.
    /// `change` gets a time before the creations, and one after them.
    async fn is_met(change: impl FnOnce(&CachePosition, Instant, Instant)) -> bool {
        let (cache, before) = (CachePosition::default(), Instant::now());
        let (mut relists, expectations) = (Relists::default(), Expectations::new());
        relists.track(Resource::of::<Pod>(), cache.clone());
        cache.listed(before, Some(99));
        tokio::time::advance(SECOND).await;
        let key = ObjectKey::new("d", "a");
        expectations.expect(key.clone(), 2, []);
        relists.expect(&key);
        for version in ["10", "20"] {
            let stored = json!({"metadata": {"resourceVersion": version}});
            relists.wrote(&key, &Action::create(&Pod::named("d", version)).write, &stored);
        }
        tokio::time::advance(SECOND).await;
        change(&cache, before, Instant::now());
        assert_eq!(relists.meet(&key, &expectations), expectations.satisfied(&key));
        assert!(!relists.meet(&key, &expectations));
        expectations.satisfied(&key)
    }

    #[tokio::test(start_paused = true)]
    async fn creations_are_met_once_a_relisted_cache_has_passed_all_of_them() {
        assert!(!is_met(|_, _, _| {}).await);
        assert!(is_met(|cache, _, after| cache.listed(after, Some(5))).await);
        assert!(is_met(|cache, before, _| cache.listed(before, Some(20))).await);
        assert!(!is_met(|cache, before, _| cache.listed(before, Some(15))).await);
        let catch_up = |cache: &CachePosition, before, _| {
            cache.listed(before, Some(15));
            cache.advance(Some(20), || {});
        };
        assert!(is_met(catch_up).await);
    }
}
