//! The scheduler cache: nodes and their pods, including assumed pods whose binding has not been observed yet.

use crate::devices::Devices;
use crate::disruption::Budgets;
use crate::nominations::Nominations;
use crate::peers::{Namespaces, Query};
use crate::placed::Shapes;
use crate::result_cache::ResultCache;
use crate::storage::Storage;
use crate::tally::{DomainCounts, Tallies, TermCounts};
use crate::topology::NodeDomains;
use crate::workloads::Workloads;
use crate::{NodeInfo, PodInfo};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Namespace, Node};
use isopod_api::view::resource::DeviceClass;
use std::collections::HashMap;
use std::sync::Arc;

/// All nodes. Invariant: a pod is counted on at most one node.
#[derive(Debug, Default)]
pub struct Cache {
    nodes: Vec<NodeInfo>,
    /// The generation of each node. Every change assigns a new one that is unique across all nodes.
    generations: Vec<u64>,
    changes: u64,
    /// Nodes that have a Node object.
    known: usize,
    by_name: HashMap<String, usize>,
    /// The indexes of `nodes` in search order; empty after a change, until the next pod is prepared.
    search_order: Vec<usize>,
    pod_node: HashMap<Box<str>, Box<str>>,
    shapes: Shapes,
    namespaces: Namespaces,
    tallies: Tallies,
    /// Nodes that hold an image, by its name.
    image_holders: HashMap<String, usize>,
    /// Nominated pods, which wait for preemption.
    pub nominations: Nominations,
    /// PVCs, PVs and StorageClasses.
    pub storage: Storage,
    /// DRA devices and their allocations.
    pub devices: Devices,
    /// PodDisruptionBudgets, which preemption tries to respect.
    pub budgets: Budgets,
    /// The selectors of Services and workload controllers.
    pub workloads: Workloads,
    /// Cached results of node-local plugins.
    pub(crate) memory: ResultCache,
}

impl Cache {
    /// An empty cache.
    pub fn new() -> Self {
        Self::default()
    }
    fn entry(&mut self, name: &str) -> usize {
        *self.by_name.entry(name.to_owned()).or_insert_with(|| {
            let node = NodeInfo { name: name.to_owned(), place: self.nodes.len(), ..NodeInfo::default() };
            self.tallies.node_added(&node);
            self.nodes.push(node);
            self.search_order.clear();
            self.changes += 1;
            self.generations.push(self.changes);
            self.nodes.len() - 1
        })
    }
    /// Gives a node a new generation.
    fn touch(&mut self, at: usize) {
        self.changes += 1;
        self.generations[at] = self.changes;
    }
    /// The generation of the node at this index of [`Cache::nodes`].
    pub fn generation(&self, at: usize) -> u64 {
        self.generations[at]
    }
    /// How many nodes have a Node object.
    pub fn known(&self) -> usize {
        self.known
    }
    /// All nodes, those without a Node object among them (`known` is false).
    pub fn nodes(&self) -> &[NodeInfo] {
        &self.nodes
    }
    /// A node's index in [`Cache::nodes`], valid until a node is removed.
    pub fn place(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }
    /// A node by name.
    pub fn node(&self, name: &str) -> Option<&NodeInfo> {
        self.by_name.get(name).map(|at| &self.nodes[*at])
    }
    /// Adds or changes a node.
    pub fn set_node(&mut self, node: &Node) {
        let at = self.entry(node.name());
        self.change_node(at, |info| info.set_node(node));
    }
    /// Removes a Node object. The entry remains, with `known` false, while pods are counted on it.
    pub fn remove_node(&mut self, name: &str) {
        if let Some(at) = self.by_name.get(name).copied() {
            self.change_node(at, NodeInfo::unset_node);
            self.drop_if_empty(name);
        }
    }
    /// Changes a node, and updates the counts that depend on it.
    fn change_node(&mut self, at: usize, change: impl FnOnce(&mut NodeInfo)) {
        let was = self.nodes[at].clone();
        self.touch(at);
        change(&mut self.nodes[at]);
        let is = &self.nodes[at];
        self.known = self.known + usize::from(is.known) - usize::from(was.known);
        debug_assert_eq!((is.place, self.place(&is.name)), (at, Some(at)), "a node keeps its name and place");
        if was.known != is.known || was.images != is.images {
            // An image's score depends on how many nodes have it.
            self.memory.clear();
        }
        if was.labels != is.labels {
            self.search_order.clear();
        }
        if was.known != is.known || was.labels != is.labels || was.taints != is.taints {
            self.tallies.node_changed(&was, is, &self.nodes, &self.namespaces);
        }
        if was.images != is.images {
            for image in is.images.keys() {
                *self.image_holders.entry(image.clone()).or_default() += 1;
            }
            for image in was.images.keys() {
                if let Some(holders) = self.image_holders.get_mut(image) {
                    *holders -= 1;
                    if *holders == 0 {
                        self.image_holders.remove(image);
                    }
                }
            }
        }
    }
    fn drop_if_empty(&mut self, name: &str) {
        let Some(at) = self.by_name.get(name).copied() else { return };
        if self.nodes[at].known || !self.nodes[at].pods.is_empty() {
            return;
        }
        self.nodes.swap_remove(at);
        self.search_order.clear();
        self.generations.swap_remove(at);
        self.tallies.node_removed(at);
        self.by_name.remove(name);
        if let Some(moved) = self.nodes.get_mut(at) {
            moved.place = at;
            self.by_name.insert(moved.name.clone(), at);
        }
    }
    /// Adds a bound or assumed pod to a node, in its [slim form](crate::pod::PodShape).
    /// Returns the pod's previous entry, if any.
    pub fn set_pod(&mut self, node: &str, pod: Arc<PodInfo>) -> Option<Arc<PodInfo>> {
        let pod = Arc::new(self.shapes.slim(&pod));
        let stays = self.node_of(&pod.uid) == Some(node);
        let was = if stays {
            let at = self.entry(node);
            self.nodes[at].remove_pod(&pod.uid)
        } else {
            self.remove_pod(&pod.uid)
        };
        let at = self.entry(node);
        self.touch(at);
        if !(stays && was.as_ref().is_some_and(|was| was.counts_as(&pod))) {
            if let Some(was) = was.as_ref().filter(|_| stays) {
                self.tallies.pod(was, &self.nodes[at], -1, &self.nodes, &self.namespaces);
            }
            self.tallies.pod(&pod, &self.nodes[at], 1, &self.nodes, &self.namespaces);
        }
        if !stays {
            self.pod_node.insert(pod.uid.as_str().into(), node.into());
        }
        self.nodes[at].add_pod(pod);
        was
    }
    /// Removes a pod from its node and returns its entry.
    pub fn remove_pod(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let node = self.pod_node.remove(uid)?;
        debug_assert!(
            self.node(&node).is_some_and(|node| node.pods.iter().any(|pod| pod.uid == uid)),
            "a pod is counted on the node that the index names"
        );
        let at = *self.by_name.get(&*node)?;
        self.touch(at);
        let pod = self.nodes[at].remove_pod(uid)?;
        self.tallies.pod(&pod, &self.nodes[at], -1, &self.nodes, &self.namespaces);
        self.drop_if_empty(&node);
        Some(pod)
    }
    /// How many pods are counted.
    pub fn pods(&self) -> usize {
        self.pod_node.len()
    }
    /// The node that a pod is counted on.
    pub fn node_of(&self, uid: &str) -> Option<&str> {
        self.pod_node.get(uid).map(|node| &**node)
    }

    /// Adds or updates a namespace, whose labels affinity terms may select.
    pub fn set_namespace(&mut self, namespace: &Namespace) {
        let labels = namespace.metadata().labels().to_map();
        let name = namespace.name().to_owned();
        if self.namespaces.get(&name) != Some(&labels) {
            self.namespaces.insert(name, labels);
            self.tallies.namespaces_changed();
        }
    }
    /// Removes a namespace.
    pub fn remove_namespace(&mut self, name: &str) {
        self.namespaces.remove(name);
        self.tallies.namespaces_changed();
    }
    /// Adds or updates a DeviceClass.
    pub fn set_device_class(&mut self, class: Arc<DeviceClass>) {
        self.devices.set_class(class);
        // It may provide an extended resource that nodes were rejected for.
        self.memory.clear();
    }
    /// Removes a DeviceClass.
    pub fn remove_device_class(&mut self, name: &str) {
        self.devices.remove_class(name);
        self.memory.clear();
    }
    /// Reserves devices on a node for a pod.
    pub fn promise_devices(&mut self, pod: &PodInfo, node: &str, random: &mut dyn FnMut(usize) -> usize) {
        if let Some(node) = self.by_name.get(node) {
            self.devices.promise(pod, &self.nodes[*node], random);
        }
    }

    /// Labels of all namespaces.
    pub fn namespaces(&self) -> &Namespaces {
        &self.namespaces
    }

    /// Starts tallies for those of the pod's queries that have none yet.
    pub fn prepare(&mut self, pod: &PodInfo) {
        self.tallies.prepare(pod, &self.nodes, &self.namespaces);
        if self.search_order.is_empty() {
            self.search_order = crate::zones::interleaved(&self.nodes);
        }
    }
    /// The indexes of [`Cache::nodes`] with the zones interleaved, as of [`Cache::prepare`].
    pub(crate) fn search_order(&self) -> &[usize] {
        &self.search_order
    }
    /// The result of a query of a pod that was passed to [`Cache::prepare`].
    pub fn answer(&self, query: &Query) -> Option<DomainCounts<'_>> {
        self.tallies.answer(query)
    }
    /// The affinity terms of scheduled pods, with each node's topology domain for them.
    pub fn held(&self) -> impl Iterator<Item = (&TermCounts, NodeDomains<'_>)> {
        self.tallies.held()
    }
    /// Pod counts by topology domain.
    pub fn tallies(&self) -> &Tallies {
        &self.tallies
    }
    /// The pods nominated to a node.
    pub fn nominated(&self, node: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.nominations.on(node)
    }
    /// The nominated pods that could preempt this one, each with its nominated node.
    pub(crate) fn nominees_above(&self, pod: &PodInfo) -> impl Iterator<Item = (&PodInfo, &NodeInfo)> {
        let above = self.nominations.all().filter(|other| other.priority > pod.priority);
        above.filter_map(|other| Some((&**other, self.node(self.nominated_node(&other.uid)?)?)))
    }
    /// The node that a pod is nominated to.
    pub fn nominated_node(&self, uid: &str) -> Option<&str> {
        self.nominations.node_of(uid)
    }
    /// How many nodes hold an image.
    pub fn image_holders(&self, image: &str) -> usize {
        self.image_holders.get(image).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(uid: &str, cpu: &str) -> Arc<PodInfo> {
        Arc::new(PodInfo::new(isopod_fixtures::named("").uid(uid).requests("cpu", cpu).arc()))
    }

    #[test]
    fn node_requested_totals_follow_pod_changes() {
        let mut cache = Cache::new();
        cache.set_pod("a", pod("1", "100m"));
        cache.set_pod("a", pod("2", "200m"));
        cache.set_pod("a", pod("2", "300m"));
        assert_eq!(cache.node("a").map(|n| n.requested.milli_cpu), Some(400));
        cache.set_pod("b", pod("2", "300m"));
        assert_eq!(cache.node("a").map(|n| n.requested.milli_cpu), Some(100));
        assert!(cache.remove_pod("1").is_some());
        assert!(cache.remove_pod("1").is_none());
        assert!(cache.node("a").is_none(), "an unknown node without pods is forgotten");
        assert_eq!(cache.nodes().len(), 1);
        assert_eq!(cache.node_of("2"), Some("b"));
    }
}
