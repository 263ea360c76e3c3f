//! A limit that namespaces share: one gets another slot only while it holds fewer than remain free, so at most half.
//!
//! A limit that a single namespace may need nearly in full is [generous](Shares::generous) instead.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// How many times the free slots of a generous limit a namespace may hold.
const GENEROUS_WEIGHT: usize = 15;

#[derive(Debug)]
struct Pool {
    weight: usize,
    free: AtomicUsize,
    /// Only the namespaces with a slot or a handle.
    accounts: Mutex<HashMap<String, Weak<Account>>>,
}

#[derive(Debug)]
struct Account {
    pool: Arc<Pool>,
    namespace: String,
    held: AtomicUsize,
}

/// A number of slots. Clones share them.
#[derive(Debug, Clone)]
pub struct Shares(Arc<Pool>);

/// A handle with which one namespace takes slots without a lock.
#[derive(Debug, Clone)]
pub struct NamespaceShare(Arc<Account>);

/// Slots that are freed when this is dropped.
#[derive(Debug)]
pub struct Share {
    holder: NamespaceShare,
    count: usize,
}

impl Shares {
    /// All slots are free.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self::weighted(slots, 1)
    }

    /// A namespace may take 15/16 of the slots that the others do not hold, instead of half.
    #[must_use]
    pub fn generous(slots: usize) -> Self {
        Self::weighted(slots, GENEROUS_WEIGHT)
    }

    fn weighted(slots: usize, weight: usize) -> Self {
        Self(Arc::new(Pool { weight, free: AtomicUsize::new(slots), accounts: Mutex::default() }))
    }

    /// `None` if the namespace has its share.
    #[must_use]
    pub fn take(&self, namespace: &str) -> Option<Share> {
        let holder = self.of(namespace);
        // Makes the share exact. Released before `holder`, whose drop may take the same lock.
        let _accounts = self.0.accounts.lock();
        holder.take(1)
    }

    /// The handle of a namespace, for a hot path to keep.
    #[must_use]
    pub fn of(&self, namespace: &str) -> NamespaceShare {
        let mut accounts = self.0.accounts.lock();
        if let Some(account) = accounts.get(namespace).and_then(Weak::upgrade) {
            return NamespaceShare(account);
        }
        let (pool, held) = (self.0.clone(), AtomicUsize::new(0));
        let account = Arc::new(Account { pool, namespace: namespace.to_owned(), held });
        accounts.insert(namespace.to_owned(), Arc::downgrade(&account));
        NamespaceShare(account)
    }
}

impl NamespaceShare {
    /// Takes `count` slots, or none if they exceed the namespace's share. Concurrent calls may exceed the share by one
    /// call each, but never the total.
    #[inline]
    #[must_use]
    pub fn take(&self, count: usize) -> Option<Share> {
        let Account { pool, held, .. } = &*self.0;
        let wanted = held.load(Ordering::Relaxed) + count;
        // As if the slots were taken one by one: the last one still counts as free.
        let without = |free: usize| {
            free.checked_sub(count)
                .filter(|left| wanted <= pool.weight.saturating_mul(left.saturating_add(1)))
        };
        pool.free.fetch_update(Ordering::Relaxed, Ordering::Relaxed, without).ok()?;
        held.fetch_add(count, Ordering::Relaxed);
        Some(Share { holder: self.clone(), count })
    }
}

impl Share {
    /// The namespace that holds the slots.
    #[must_use]
    pub fn holder(&self) -> &NamespaceShare {
        &self.holder
    }
}

impl Drop for Share {
    #[inline]
    fn drop(&mut self) {
        let Account { pool, held, .. } = &*self.holder.0;
        held.fetch_sub(self.count, Ordering::Relaxed);
        pool.free.fetch_add(self.count, Ordering::Relaxed);
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        let mut accounts = self.pool.accounts.lock();
        // The namespace may have a new account already.
        if accounts.get(&self.namespace).is_some_and(|account| account.strong_count() == 0) {
            accounts.remove(&self.namespace);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_namespace_leaves_slots_for_the_others() {
        let shares = Shares::new(8);
        let take_all = |namespace| (0..8).filter_map(|_| shares.take(namespace)).collect::<Vec<_>>();
        let held = ["a", "b", "c"].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [4, 2, 1]);
        drop(held);
        assert_eq!(take_all("c").len(), 4);
        assert!(shares.0.accounts.lock().is_empty());
    }

    #[test]
    fn all_handles_of_a_namespace_count_against_one_share() {
        let shares = Shares::generous(256);
        let (one, other) = (shares.of("a"), shares.of("a"));
        assert!(one.take(241).is_none());
        let held = one.take(240).unwrap();
        assert!(other.take(1).is_none() && shares.take("a").is_none());
        assert!(shares.of("b").take(15).is_some());
        drop(held);
        assert!(other.take(240).is_some());
    }
}
