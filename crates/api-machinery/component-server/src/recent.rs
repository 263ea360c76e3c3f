//! A cache with short-lived entries.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;

/// Maximum cache entries, so that a client that invents tokens cannot exhaust memory.
const ENTRIES_MAX: usize = 4096;

struct Entry<V> {
    value: V,
    since: Timestamp,
    life: Duration,
}

impl<V> Entry<V> {
    /// Setting the clock back does not extend an entry's lifetime.
    fn is_fresh(&self, now: Timestamp) -> bool {
        Duration::try_from(now.duration_since(self.since)).is_ok_and(|age| age < self.life)
    }
}

/// A map whose entries expire.
pub(crate) struct Recent<K, V>(Mutex<HashMap<K, Entry<V>>>);

impl<K: Eq + Hash, V: Clone> Recent<K, V> {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(HashMap::new()))
    }

    pub(crate) fn get(&self, key: &K, now: Timestamp) -> Option<V> {
        self.0.lock().get(key).filter(|entry| entry.is_fresh(now)).map(|entry| entry.value.clone())
    }

    pub(crate) fn put(&self, key: K, value: V, now: Timestamp, life: Duration) {
        let mut map = self.0.lock();
        if map.len() >= ENTRIES_MAX {
            map.retain(|_, entry| entry.is_fresh(now));
        }
        if map.len() < ENTRIES_MAX {
            map.insert(key, Entry { value, since: now, life });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_entries_expire_and_are_limited_in_number() {
        let recent = Recent::new();
        let (now, life) = (Timestamp::UNIX_EPOCH, Duration::from_secs(30));
        for i in 0..ENTRIES_MAX + 5 {
            recent.put(i, true, now, life);
        }
        assert_eq!(recent.0.lock().len(), ENTRIES_MAX);
        assert_eq!(recent.get(&0, now), Some(true));
        assert_eq!(recent.get(&0, now + life), None);
        assert_eq!(recent.get(&0, now - life), None, "the clock was set back");
        recent.put(ENTRIES_MAX, true, now + life, life);
        assert_eq!(recent.0.lock().len(), 1, "what is old makes room");
    }
}
