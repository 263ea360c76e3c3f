//! Tracks the version of an object that its controller last wrote.
//!
//! Until a write reaches the cache, the controller would read stale state: a Job that it has already recorded would
//! look as if someone else had created it.

use std::collections::HashMap;
use std::time::Duration;

use isopod_api::Value;
use isopod_client::ObjectKey;
use isopod_controller_manager_core::plan::{Resource, Write};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The same timeout as for other expectations: a store that was restored from a snapshot may never reach the version.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Returns the resource version of an object in the cache.
type CachedVersionFn = Box<dyn Fn(&ObjectKey) -> Option<String> + Send + Sync>;

pub(crate) struct OwnWrites {
    resource: Resource,
    cached: CachedVersionFn,
    written: Mutex<HashMap<ObjectKey, (u64, Instant)>>,
}

impl OwnWrites {
    pub(crate) fn new(
        resource: Resource,
        cached: impl Fn(&ObjectKey) -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        Self { resource, cached: Box::new(cached), written: Mutex::default() }
    }

    /// Records the resource version that a write returned, if it was to the object itself.
    pub(crate) fn wrote(&self, key: &ObjectKey, write: &Write, made: &Value) {
        let target = write.target();
        let place = target.namespace.as_deref().unwrap_or_default();
        let is_itself = target.resource == self.resource && ObjectKey::new(place, &target.name) == *key;
        let version = made.pointer("/metadata/resourceVersion").and_then(Value::as_str);
        if let Some(version) = version.and_then(|version| version.parse().ok()).filter(|_| is_itself) {
            self.written.lock().insert(key.clone(), (version, Instant::now()));
        }
    }

    /// Whether the cache reflects all recorded writes, or never will.
    pub(crate) fn seen(&self, key: &ObjectKey) -> bool {
        let mut written = self.written.lock();
        let Some((version, since)) = written.get(key) else { return true };
        let cached = (self.cached)(key).and_then(|cached| cached.parse::<u64>().ok());
        let seen = cached.is_none_or(|cached| cached >= *version) || since.elapsed() > TIMEOUT;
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
    use isopod_controller_manager_core::plan::Action;
    use k8s_openapi::api::batch::v1::{CronJob, Job};
    use std::sync::Arc;

    #[tokio::test(start_paused = true)]
    async fn a_cache_is_behind_until_it_has_the_version() {
        let cache = Arc::new(Mutex::new("7"));
        let shown = cache.clone();
        let own = OwnWrites::new(Resource::of::<CronJob>(), move |_| Some((*shown.lock()).to_owned()));
        let key = ObjectKey::new("d", "c");
        let meta = json!({"metadata": {"name": "c", "namespace": "d"}});
        let job: Job = isopod_api::object::typed(&meta.clone()).unwrap();
        let cron: CronJob = isopod_api::object::typed(&json!({"metadata": meta["metadata"],
            "spec": {"schedule": "", "jobTemplate": {}}}))
        .unwrap();
        let made = json!({"metadata": {"resourceVersion": "10"}});
        own.wrote(&key, &Action::create(&job).write, &made);
        assert!(own.seen(&key));
        own.wrote(&key, &Action::update_status(&cron).write, &made);
        assert!(!own.seen(&key));
        *cache.lock() = "10";
        assert!(own.seen(&key));
        *cache.lock() = "3";
        assert!(own.seen(&key));
        own.wrote(&key, &Action::update_status(&cron).write, &made);
        assert!(!own.seen(&key));
        tokio::time::advance(TIMEOUT + Duration::from_secs(1)).await;
        assert!(own.seen(&key));
    }
}
