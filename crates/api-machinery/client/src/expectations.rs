//! Controller expectations: changes that a controller has requested but not yet observed in its cache.
//!
//! Until a created object arrives, the cache is stale, and a controller acting on it would create the object again. So
//! the controller records what it expects and skips the key until that is observed, or for at most five minutes, so
//! that a lost event cannot block it forever.

use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Upstream's time to live of an expectation.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);

struct PendingChanges {
    creations: i64,
    deletions: HashSet<String>,
    since: Instant,
}

impl PendingChanges {
    fn fulfilled(&self) -> bool {
        self.creations <= 0 && self.deletions.is_empty()
    }
}

/// Expectations by key of the controlling object.
pub struct Expectations<K>(Mutex<HashMap<K, PendingChanges>>);

impl<K> Default for Expectations<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash + Clone> Expectations<K> {
    /// Creates an empty set of expectations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the expected number of creations and the expected deletions (by UID). Call it before making the requests.
    pub fn expect(&self, key: K, creations: usize, deletions: impl IntoIterator<Item = String>) {
        let expected = PendingChanges {
            creations: i64::try_from(creations).unwrap_or(i64::MAX),
            deletions: deletions.into_iter().collect(),
            since: Instant::now(),
        };
        self.0.lock().insert(key, expected);
    }

    /// A creation was seen, or the call for it failed.
    pub fn creation_observed(&self, key: &K) {
        self.observe(key, |expected| expected.creations -= 1);
    }

    /// A deletion was seen, or the call for it failed.
    pub fn deletion_observed(&self, key: &K, uid: &str) {
        self.observe(key, |expected| _ = expected.deletions.remove(uid));
    }

    fn observe(&self, key: &K, change: impl FnOnce(&mut PendingChanges)) {
        let mut all = self.0.lock();
        let Some(expected) = all.get_mut(key) else { return };
        change(expected);
        if expected.fulfilled() {
            all.remove(key);
        }
    }

    /// Whether the cache is current for `key`: the expectations were met, have expired, or were never set.
    pub fn satisfied(&self, key: &K) -> bool {
        self.0
            .lock()
            .get(key)
            .is_none_or(|expected| expected.fulfilled() || expected.since.elapsed() > TIMEOUT)
    }

    /// Forgets a key whose object is gone.
    pub fn forget(&self, key: &K) {
        self.0.lock().remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn expectations_are_satisfied_when_observed_or_expired() {
        let expectations = Expectations::new();
        assert!(expectations.satisfied(&"rs"));
        expectations.expect("rs", 2, ["uid".to_owned()]);
        expectations.creation_observed(&"rs");
        expectations.creation_observed(&"rs");
        assert!(!expectations.satisfied(&"rs"));
        expectations.deletion_observed(&"rs", "uid");
        assert!(expectations.satisfied(&"rs") && expectations.0.lock().is_empty());
        expectations.expect("rs", 1, []);
        assert!(!expectations.satisfied(&"rs"));
        tokio::time::advance(TIMEOUT + Duration::from_secs(1)).await;
        assert!(expectations.satisfied(&"rs"));
    }
}
