//! Lets identical queries that arrive together share one upstream query.
//!
//! Each open query is a chance to guess a port and an ID. A client that could open hundreds for one name would need
//! that many times fewer forged responses to poison the cache (RFC 5452, section 5).

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// The work in progress, by key. It has no more entries than there are callers.
pub(crate) struct Coalescer<K, V>(Mutex<HashMap<K, Flight<V>>>);

struct Flight<V> {
    outcome: Arc<OnceCell<V>>,
    callers: usize,
}

/// One caller's part in a [`Flight`].
struct Caller<'a, K: Eq + Hash, V> {
    coalescer: &'a Coalescer<K, V>,
    key: K,
    outcome: Arc<OnceCell<V>>,
}

impl<K: Clone + Eq + Hash, V: Clone> Coalescer<K, V> {
    pub(crate) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Runs `work`, unless another caller is running the work for `key`. If that caller is cancelled, one of those that
    /// wait runs its own.
    pub(crate) async fn run(&self, key: K, work: impl Future<Output = V>) -> V {
        let caller = self.join(key);
        caller.outcome.get_or_init(|| work).await.clone()
    }

    /// Keeps later callers from sharing the work that is in progress.
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    fn join(&self, key: K) -> Caller<'_, K, V> {
        let mut flights = self.0.lock();
        let flight =
            flights.entry(key.clone()).or_insert_with(|| Flight { outcome: Arc::default(), callers: 0 });
        flight.callers += 1;
        Caller { coalescer: self, key, outcome: flight.outcome.clone() }
    }
}

impl<K: Eq + Hash, V> Drop for Caller<'_, K, V> {
    fn drop(&mut self) {
        let mut flights = self.coalescer.0.lock();
        let own = flights.get_mut(&self.key).filter(|flight| Arc::ptr_eq(&flight.outcome, &self.outcome));
        let Some(flight) = own else { return };
        flight.callers -= 1;
        if flight.callers == 0 || self.outcome.initialized() {
            flights.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::poll;
    use std::future::{pending, ready};

    #[tokio::test]
    async fn a_waiting_caller_takes_over_from_a_cancelled_one() {
        let coalescer = Coalescer::<&str, u8>::new();
        let mut first = Box::pin(coalescer.run("a", pending()));
        let mut second = Box::pin(coalescer.run("a", ready(2)));
        assert!(poll!(&mut first).is_pending());
        assert!(poll!(&mut second).is_pending());
        assert_eq!(coalescer.run("b", ready(3)).await, 3);
        drop(first);
        assert_eq!(second.await, 2);
        assert!(coalescer.0.lock().is_empty());
    }
}
