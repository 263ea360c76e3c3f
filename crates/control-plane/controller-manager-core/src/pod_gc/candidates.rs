//! The pods that garbage collection may have to delete, kept up to date from pod events so that a pass reads no others.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::view::core::Pod;
use jiff::Timestamp;

use crate::meta::key;
use crate::pods;
use isopod_api::kind::ApiObject;

/// The order in which finished pods are deleted: evicted ones first, then the oldest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_not_evicted: bool,
    created: Option<Timestamp>,
}

/// Pods are named by their keys, `namespace/name`.
#[derive(Debug, Default)]
pub struct Candidates {
    finished: BTreeMap<String, Rank>,
    terminating: BTreeSet<String>,
    /// The number of pods on each node that has any.
    nodes: BTreeMap<String, usize>,
}

impl Candidates {
    /// Records that a pod was added, changed or deleted.
    pub fn update(&mut self, old: Option<&Pod>, new: Option<&Pod>) {
        let Some(key) = old.or(new).map(key) else { return };
        self.finished.remove(&key);
        self.terminating.remove(&key);
        if let Some(pod) = new.filter(|pod| pods::is_terminal(pod)) {
            let reason = pod.status().reason();
            let rank = Rank { is_not_evicted: reason != "Evicted", created: pod.created() };
            self.finished.insert(key.clone(), rank);
        }
        if new.is_some_and(ApiObject::deleting) {
            self.terminating.insert(key);
        }
        let [was, is] = [old, new].map(|pod| pod.map_or("", pods::node));
        if was == is {
            return;
        }
        if let Some(count) = self.nodes.get_mut(was) {
            *count -= 1;
            if *count == 0 {
                self.nodes.remove(was);
            }
        }
        if !is.is_empty() {
            *self.nodes.entry(is.to_owned()).or_default() += 1;
        }
    }

    /// The finished pods to delete so that `threshold` remain; zero or less keeps all.
    pub fn surplus(&self, threshold: i64) -> Vec<String> {
        let keep = usize::try_from(threshold).ok().filter(|keep| *keep > 0).unwrap_or(usize::MAX);
        if self.finished.len() <= keep {
            return Vec::new();
        }
        let mut all: Vec<_> = self.finished.iter().collect();
        all.sort_by_key(|(key, rank)| (**rank, key.split_once('/').map(|(_, name)| name)));
        all.into_iter().take(self.finished.len() - keep).map(|(key, _)| key.clone()).collect()
    }

    /// The pods that are being deleted.
    pub fn terminating(&self) -> Vec<String> {
        self.terminating.iter().cloned().collect()
    }

    /// The nodes that pods are bound to.
    pub fn nodes(&self) -> Vec<String> {
        self.nodes.keys().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::view::View;
    use isopod_api::view::meta::ObjectMeta;
    use isopod_api::{Value, json};

    use super::*;

    fn pod(namespace: &str, name: &str, year: u32, node: &str, status: Value) -> Pod {
        let pod =
            isopod_fixtures::named(name).namespace(namespace).created(&format!("{year}-01-01T00:00:00Z"));
        pod.on(node).patch(json!({"spec": {"containers": []}, "status": status})).build()
    }

    #[test]
    fn evicted_pods_go_first_then_by_age_and_name() {
        let mut candidates = Candidates::default();
        for pod in [
            pod("a", "running", 2000, "n", json!({"phase": "Running"})),
            pod("a", "z", 2002, "n", json!({"phase": "Failed"})),
            pod("b", "y", 2002, "n", json!({"phase": "Failed"})),
            pod("c", "old", 2001, "n", json!({"phase": "Succeeded"})),
            pod("d", "evicted", 2003, "n", json!({"phase": "Failed", "reason": "Evicted"})),
        ] {
            candidates.update(None, Some(&pod));
        }
        assert_eq!(candidates.surplus(1), ["d/evicted", "c/old", "b/y"]);
        assert!([4, 0, -1].iter().all(|threshold| candidates.surplus(*threshold).is_empty()));
    }

    #[test]
    fn pod_is_tracked_as_a_candidate_until_it_is_deleted() {
        let (waiting, bound) = (pod("d", "p", 2000, "", json!({})), pod("d", "p", 2000, "n", json!({})));
        let mut ending = pod("d", "p", 2000, "n", json!({"phase": "Failed"}));
        let created = ending.created();
        ending.metadata_mut().set(ObjectMeta::DELETION_TIMESTAMP, created);
        let mut candidates = Candidates::default();
        candidates.update(None, Some(&waiting));
        assert!(candidates.nodes().is_empty());
        candidates.update(Some(&waiting), Some(&bound));
        candidates.update(Some(&bound), Some(&ending));
        assert_eq!([candidates.nodes(), candidates.terminating()], [["n"], ["d/p"]]);
        candidates.update(Some(&ending), None);
        assert!(
            candidates.nodes.is_empty()
                && candidates.terminating.is_empty()
                && candidates.finished.is_empty()
        );
    }
}
