//! Tracks the versions that a controller's writes produced, for an object and its dependents.
//!
//! Until a write reaches the cache, the controller would read stale state: a Job that it has already recorded would
//! look as if someone else had created it. This is upstream's `StaleControllerConsistency*` feature.
//!
//! Unlike upstream, a workload whose status update shows that it has been deleted is not reconciled until the cache
//! drops it. Its pods would otherwise be created and garbage collected in a loop.

use std::collections::HashMap;
use std::time::Duration;

use isopod_api::Value;
use isopod_client::ObjectKey;
use isopod_controller_manager_core::plan::{ApiError, Resource, Write};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The same timeout as for other expectations, for a cache that neither reaches the version nor lists again.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Returns the resource version of an object in the cache.
type CachedVersionFn = Box<dyn Fn(&ObjectKey) -> Option<String> + Send + Sync>;

/// A write that the cache may not show yet.
struct PendingWrite {
    resource: Resource,
    object: ObjectKey,
    version: u64,
    since: Instant,
}

#[derive(Default)]
pub(crate) struct OwnWrites {
    caches: HashMap<Resource, CachedVersionFn>,
    /// By the key whose pass wrote them.
    written: Mutex<HashMap<ObjectKey, Vec<PendingWrite>>>,
}

impl OwnWrites {
    /// Tracks the writes to a resource.
    pub(crate) fn track(
        &mut self,
        resource: Resource,
        cached: impl Fn(&ObjectKey) -> Option<String> + Send + Sync + 'static,
    ) {
        self.caches.insert(resource, Box::new(cached));
    }

    /// Records the resource version that an update or a patch returned. Expectations cover creations and deletions.
    pub(crate) fn wrote(&self, key: &ObjectKey, write: &Write, stored: &Value) {
        let (Write::Update { target, .. } | Write::Patch { target, .. }) = write else { return };
        if !self.caches.contains_key(&target.resource) {
            return;
        }
        let Ok(version) = stored.metadata().resource_version().parse() else { return };
        let object = ObjectKey::new(target.namespace.as_deref().unwrap_or_default(), &target.name);
        let write =
            PendingWrite { resource: target.resource.clone(), object, version, since: Instant::now() };
        self.written.lock().entry(key.clone()).or_default().push(write);
    }

    /// Records that an update has found the key's own object gone. Until the cache shows that, its controller would
    /// replace each dependent that the garbage collector deletes.
    ///
    /// Returns whether the update failed because it was based on a version that is known to be outdated.
    pub(crate) fn refused(&self, key: &ObjectKey, write: &Write, error: &ApiError) -> bool {
        let Write::Update { target, body, .. } = write else { return false };
        if !self.caches.contains_key(&target.resource) || !(error.is_gone() || error.is_conflict()) {
            return false;
        }
        let Ok(based_on) = body.value().metadata().resource_version().parse::<u64>() else { return false };
        let object = ObjectKey::new(target.namespace.as_deref().unwrap_or_default(), &target.name);
        let is_later = |write: &PendingWrite| {
            write.resource == target.resource && write.object == object && write.version > based_on
        };
        let mut written = self.written.lock();
        if written.get(key).is_some_and(|pending| pending.iter().any(is_later)) {
            return true;
        }
        let is_gone = error.is_gone() && object == *key;
        if is_gone {
            let (resource, version) = (target.resource.clone(), based_on.saturating_add(1));
            let deletion = PendingWrite { resource, object, version, since: Instant::now() };
            written.entry(key.clone()).or_default().push(deletion);
        }
        is_gone
    }

    /// Forgets the writes that a list has followed, and returns whether there were any. After a restore, the cache
    /// never reaches their versions.
    pub(crate) fn forget_listed(
        &self,
        key: &ObjectKey,
        is_listed_after: impl Fn(&Resource, Instant) -> bool,
    ) -> bool {
        let mut written = self.written.lock();
        let Some(pending) = written.get_mut(key) else { return false };
        pending.extract_if(.., |write| is_listed_after(&write.resource, write.since)).count() > 0
    }

    /// Whether the caches reflect all recorded writes, or never will.
    pub(crate) fn seen(&self, key: &ObjectKey) -> bool {
        let mut written = self.written.lock();
        let Some(pending) = written.get_mut(key) else { return true };
        pending.retain(|write| {
            let cached = self.caches.get(&write.resource).and_then(|cached| cached(&write.object));
            let cached = cached.and_then(|cached| cached.parse::<u64>().ok());
            cached.is_some_and(|cached| cached < write.version) && write.since.elapsed() <= TIMEOUT
        });
        let seen = pending.is_empty();
        if seen {
            written.remove(key);
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;
    use isopod_api::kind::BuiltInKind;
    use isopod_api::status::Reason;
    use isopod_api::view::View as _;
    use isopod_api::view::batch::{CronJob, Job};
    use isopod_controller_manager_core::plan::Action;
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn cache_is_stale_until_it_sees_the_written_version_or_times_out() {
        let cache = Arc::new(Mutex::new("7"));
        let shown = cache.clone();
        let mut own = OwnWrites::default();
        own.track(Resource::of::<CronJob>(), move |_| Some((*shown.lock()).to_owned()));
        let key = ObjectKey::new("d", "c");
        let (job, cron) = (Job::named("d", "c"), CronJob::named("d", "c"));
        let response = json!({"metadata": {"resourceVersion": "10"}});
        own.wrote(&key, &Action::create(&job).write, &response);
        assert!(own.seen(&key));
        own.wrote(&key, &Action::update_status(&cron).write, &response);
        assert!(!own.seen(&key));
        *cache.lock() = "10";
        assert!(own.seen(&key));
        *cache.lock() = "3";
        assert!(own.seen(&key));
        own.wrote(&key, &Action::update_status(&cron).write, &response);
        assert!(!own.seen(&key));
        tokio::time::advance(TIMEOUT + Duration::from_secs(1)).await;
        assert!(own.seen(&key));
    }

    fn error(code: u16, message: &str) -> ApiError {
        ApiError { code, reason: Reason::Unknown, message: message.to_owned(), namespace_terminating: false }
    }

    fn update_at(version: &str) -> Write {
        let job = json!({"metadata": {"namespace": "d", "name": "j", "resourceVersion": version}});
        Action::update_status(&Job::from_json(job)).write
    }

    #[tokio::test]
    async fn an_object_that_is_gone_waits_until_the_cache_drops_it() {
        let replaced = "Precondition failed: UID in precondition: a, UID in object meta: b";
        for (code, message, waits) in
            [(404, "", true), (409, replaced, true), (409, "", false), (500, "", false)]
        {
            let cache = Arc::new(Mutex::new(Some("7".to_owned())));
            let shown = cache.clone();
            let mut own = OwnWrites::default();
            own.track(Resource::of::<Job>(), move |_| shown.lock().clone());
            let key = ObjectKey::new("d", "j");
            assert_eq!(own.refused(&key, &update_at("7"), &error(code, message)), waits);
            assert_eq!(own.seen(&key), !waits);
            *cache.lock() = None;
            assert!(own.seen(&key));
        }
    }

    #[tokio::test]
    async fn only_a_conflict_with_an_own_write_awaits_the_cache() {
        let mut own = OwnWrites::default();
        own.track(Resource::of::<Job>(), |_| Some("7".to_owned()));
        let key = ObjectKey::new("d", "j");
        own.wrote(&key, &update_at("7"), &json!({"metadata": {"resourceVersion": "10"}}));
        for (version, code, awaits) in [("7", 409, true), ("10", 409, false), ("7", 500, false)] {
            assert_eq!(own.refused(&key, &update_at(version), &error(code, "")), awaits);
        }
    }

    #[tokio::test]
    async fn a_write_to_a_dependent_holds_back_only_its_owner() {
        let mut own = OwnWrites::default();
        own.track(Resource::of::<Job>(), |_| Some("7".to_owned()));
        let job = Job::named("d", "j");
        let owner = ObjectKey::new("d", "c");
        own.wrote(&owner, &Action::update(&job).write, &json!({"metadata": {"resourceVersion": "10"}}));
        assert!(!own.seen(&owner));
        assert!(own.seen(&ObjectKey::new("d", "j")));
    }
}
