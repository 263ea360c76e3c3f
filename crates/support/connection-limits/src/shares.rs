//! A limit that namespaces share: one gets another slot only while it holds fewer than remain free, so at most half.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Debug)]
struct State {
    free: usize,
    /// By namespace, without those that hold none.
    held: HashMap<String, usize>,
}

/// A number of slots.
#[derive(Debug)]
pub struct Shares(Arc<Mutex<State>>);

/// One slot, which is freed when this is dropped.
#[derive(Debug)]
pub struct Share {
    state: Arc<Mutex<State>>,
    namespace: String,
}

impl Shares {
    /// All slots are free.
    #[must_use]
    pub fn new(slots: usize) -> Self {
        Self(Arc::new(Mutex::new(State { free: slots, held: HashMap::new() })))
    }

    /// `None` if the namespace has its share.
    #[must_use]
    pub fn take(&self, namespace: &str) -> Option<Share> {
        let mut state = self.0.lock();
        let held = state.held.get(namespace).copied().unwrap_or_default();
        if held >= state.free {
            return None;
        }
        state.free -= 1;
        state.held.insert(namespace.to_owned(), held + 1);
        Some(Share { state: self.0.clone(), namespace: namespace.to_owned() })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.free += 1;
        if let Some((namespace, held @ 2..)) = state.held.remove_entry(&self.namespace) {
            state.held.insert(namespace, held - 1);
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
        assert!(shares.0.lock().held.is_empty());
    }
}
