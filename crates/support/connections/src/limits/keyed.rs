//! A fixed limit for each client, such as the watches or streams of a user.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;

/// What each client holds. Clones share it.
#[derive(Debug, Clone)]
pub struct KeyedLimit<K> {
    max: usize,
    /// Only clients that hold something.
    counts: Arc<Mutex<HashMap<K, usize>>>,
}

/// Counts against its client's limit until it is dropped.
#[derive(Debug)]
pub struct KeyedPermit<K: Eq + Hash> {
    counts: Arc<Mutex<HashMap<K, usize>>>,
    client: K,
}

impl<K: Eq + Hash + Clone> KeyedLimit<K> {
    /// Allows each client `max` permits.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max, counts: Arc::default() }
    }

    /// The permits that each client may hold.
    #[must_use]
    pub fn max(&self) -> usize {
        self.max
    }

    /// One more permit for a client, unless it is at its limit.
    #[must_use]
    pub fn enter(&self, client: K) -> Option<KeyedPermit<K>> {
        let mut counts = self.counts.lock();
        let count = counts.get(&client).copied().unwrap_or(0);
        (count < self.max).then(|| {
            counts.insert(client.clone(), count + 1);
            KeyedPermit { counts: Arc::clone(&self.counts), client }
        })
    }
}

impl<K: Eq + Hash> Drop for KeyedPermit<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        if let Some(count) = counts.get_mut(&self.client) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.client);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_has_its_own_limit_and_is_forgotten_when_it_holds_nothing() {
        let limit = KeyedLimit::new(2);
        let mut held = vec![limit.enter("u").unwrap(), limit.enter("u").unwrap()];
        assert!(limit.enter("u").is_none() && limit.enter("v").is_some());
        held.pop();
        assert!(limit.enter("u").is_some());
        drop(held);
        assert!(limit.counts.lock().is_empty());
    }
}
