//! A TTL cache of webhook responses.
//!
//! Keys are digests of the requests, so the cache holds no tokens.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

/// Maximum cached responses per webhook, as in upstream. A flood of distinct requests evicts other entries, which costs
/// one call each.
const ANSWERS_MAX: usize = 8192;

/// The digest of a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct CacheKey([u8; 32]);

impl CacheKey {
    pub(crate) fn new(text: &str) -> CacheKey {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest(&SHA256, text.as_bytes()).as_ref());
        CacheKey(bytes)
    }
}

/// Responses with their expiry times.
#[derive(Debug)]
pub(crate) struct ResponseCache<T>(Mutex<HashMap<CacheKey, (Instant, T)>>);

impl<T> Default for ResponseCache<T> {
    fn default() -> Self {
        ResponseCache(Mutex::default())
    }
}

impl<T: Clone> ResponseCache<T> {
    pub(crate) fn get(&self, key: CacheKey, now: Instant) -> Option<T> {
        let answers = self.0.lock();
        let (until, answer) = answers.get(&key)?;
        (now < *until).then(|| answer.clone())
    }

    pub(crate) fn put(&self, key: CacheKey, answer: T, age_max: Duration, now: Instant) {
        if age_max.is_zero() {
            return;
        }
        let mut answers = self.0.lock();
        if answers.len() >= ANSWERS_MAX && !answers.contains_key(&key) {
            // Evict half at once, to amortize the cost over the next thousands of inserts.
            let mut ends: Vec<Instant> = answers.values().map(|(until, _)| *until).collect();
            let (_, middle, _) = ends.select_nth_unstable(ANSWERS_MAX / 2);
            let middle = *middle;
            answers.retain(|_, (until, _)| *until > middle);
        }
        answers.insert(key, (now + age_max, answer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_cache_expires_entries_and_is_bounded() {
        let (known, start, second) = (ResponseCache::default(), Instant::now(), Duration::from_secs(1));
        let key = |n: usize| CacheKey::new(&n.to_string());
        known.put(key(0), 0, Duration::ZERO, start);
        known.put(key(1), 1, second, start);
        assert_eq!((known.get(key(0), start), known.get(key(1), start)), (None, Some(1)));
        assert_eq!(known.get(key(1), start + second), None);
        for n in 0..3 * ANSWERS_MAX {
            known.put(key(n), n, second, start + Duration::from_micros(n as u64));
        }
        assert!(known.0.lock().len() <= ANSWERS_MAX);
        let newest = 3 * ANSWERS_MAX - 1;
        assert_eq!(known.get(key(newest), start), Some(newest));
    }
}
