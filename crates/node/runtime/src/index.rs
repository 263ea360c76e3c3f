//! The runtime's sandboxes or containers, by ID and by what calls select them with.
//!
//! The kubelet lists a pod's sandboxes and containers a dozen times while it starts, which must not take longer on a full node.

use std::collections::{BTreeMap, HashMap};
use std::ops::Deref;
use std::sync::Arc;

use crate::names;
use crate::runtime::{Container, Sandbox};

/// The label by which kubelets select what belongs to a pod.
const POD_UID: &str = "io.kubernetes.pod.uid";

/// A property that never changes.
#[derive(PartialEq, Eq, Hash)]
pub(crate) enum Key {
    PodUid(String),
    /// The ID of a container's sandbox.
    Sandbox(String),
    /// See [`names`].
    Name(String),
}

impl Key {
    fn of_labels(labels: &BTreeMap<String, String>) -> Option<Self> {
        labels.get(POD_UID).cloned().map(Self::PodUid)
    }
}

pub(crate) trait Keyed {
    fn keys(&self) -> Vec<Key>;
}

impl Keyed for Sandbox {
    fn keys(&self) -> Vec<Key> {
        let name = names::of_sandbox(&self.config).map(Key::Name);
        name.into_iter().chain(Key::of_labels(&self.config.labels)).collect()
    }
}

impl Keyed for Container {
    fn keys(&self) -> Vec<Key> {
        let config = self.config.read();
        let name = names::of_container(&config, &self.sandbox.config).map(Key::Name);
        name.into_iter()
            .chain(Key::of_labels(&config.labels))
            .chain([Key::Sandbox(self.sandbox.id.clone())])
            .collect()
    }
}

/// Reads as a map by ID.
pub(crate) struct Index<T> {
    by_id: HashMap<String, Arc<T>>,
    /// No list is empty.
    by_key: HashMap<Key, Vec<Arc<T>>>,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self { by_id: HashMap::new(), by_key: HashMap::new() }
    }
}

impl<T> Deref for Index<T> {
    type Target = HashMap<String, Arc<T>>;

    fn deref(&self) -> &Self::Target {
        &self.by_id
    }
}

impl<T: Keyed> Index<T> {
    pub(crate) fn insert(&mut self, id: String, item: Arc<T>) {
        self.remove(&id);
        for key in item.keys() {
            self.by_key.entry(key).or_default().push(item.clone());
        }
        self.by_id.insert(id, item);
    }

    pub(crate) fn remove(&mut self, id: &str) {
        let Some(item) = self.by_id.remove(id) else { return };
        for key in item.keys() {
            let Some(list) = self.by_key.get_mut(&key) else { continue };
            list.retain(|other| !Arc::ptr_eq(other, &item));
            if list.is_empty() {
                self.by_key.remove(&key);
            }
        }
    }

    pub(crate) fn with(&self, key: &Key) -> &[Arc<T>] {
        self.by_key.get(key).map_or(&[], Vec::as_slice)
    }

    /// All that have these labels, and maybe others.
    pub(crate) fn candidates(&self, labels: &BTreeMap<String, String>) -> Vec<&Arc<T>> {
        match Key::of_labels(labels) {
            Some(key) => self.with(&key).iter().collect(),
            None => self.by_id.values().collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Keyed for &str {
        fn keys(&self) -> Vec<Key> {
            vec![Key::PodUid((*self).to_owned())]
        }
    }

    #[test]
    fn keys_follow_insertions_replacements_and_removals() {
        let mut index = Index::default();
        for (id, pod) in [("1", "a"), ("2", "a"), ("3", "a"), ("3", "b")] {
            index.insert(id.to_owned(), Arc::new(pod));
        }
        let count = |label: &str, value: &str| index.candidates(&[(label.into(), value.into())].into()).len();
        assert_eq!(
            [count(POD_UID, "a"), count(POD_UID, "b"), count(POD_UID, "c"), count("app", "a")],
            [2, 1, 0, 3]
        );
        ["1", "1", "3"].into_iter().for_each(|id| index.remove(id));
        assert_eq!((index.len(), index.by_key.len(), index.with(&Key::PodUid("a".into())).len()), (1, 1, 1));
    }
}
