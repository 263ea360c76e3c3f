//! Nominated pods: pods that wait for preemption to free a node.
//!
//! The required anti-affinity of a nominated pod always keeps pods of equal or lower priority off its node. Upstream
//! often skips that check, so the replacements of the victims can take the node again and again.

use crate::{NodeInfo, PodInfo};
use std::collections::HashMap;
use std::sync::Arc;

/// Invariant: a pod is nominated for at most one node.
#[derive(Debug, Default)]
pub struct Nominations {
    by_node: HashMap<String, Vec<Arc<PodInfo>>>,
    node_of: HashMap<String, String>,
}

impl Nominations {
    /// Nominates a pod to a node.
    pub fn set(&mut self, node: &str, pod: Arc<PodInfo>) {
        self.remove(&pod.uid);
        self.node_of.insert(pod.uid.clone(), node.to_owned());
        self.by_node.entry(node.to_owned()).or_default().push(pod);
    }
    /// Removes the nomination of a pod.
    pub fn remove(&mut self, uid: &str) {
        let Some(node) = self.node_of.remove(uid) else { return };
        if let Some(pods) = self.by_node.get_mut(&node) {
            pods.retain(|pod| pod.uid != uid);
            if pods.is_empty() {
                self.by_node.remove(&node);
            }
        }
    }
    /// Whether no pod is nominated.
    pub fn is_empty(&self) -> bool {
        self.node_of.is_empty()
    }
    /// Every nominated pod.
    pub fn all(&self) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.by_node.values().flatten()
    }
    /// The pods nominated to a node.
    pub fn on(&self, node: &str) -> impl Iterator<Item = &Arc<PodInfo>> {
        self.by_node.get(node).into_iter().flatten()
    }
    /// The node that a pod is nominated to.
    pub fn node_of(&self, uid: &str) -> Option<&str> {
        self.node_of.get(uid).map(String::as_str)
    }
}

/// Topology domains that are reserved for nominated pods, as labels of their nodes.
///
/// A constraint over zones can make a pod preempt another. If only the nominated node were reserved, the victim's
/// replacement could start on another node of the zone, and be preempted there, for ever.
#[derive(Default)]
pub(crate) struct ReservedDomains<'a>(Vec<(&'a str, &'a str)>);

impl<'a> ReservedDomains<'a> {
    /// Reserves the domain that a nominated node has for a topology key.
    pub(crate) fn add(&mut self, node: &'a NodeInfo, key: &str) {
        self.0.extend(node.labels.get_key_value(key).map(|(key, value)| (&**key, &**value)));
    }
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
    pub(crate) fn contain(&self, node: &NodeInfo) -> bool {
        self.0.iter().any(|(key, value)| node.labels.get(*key).is_some_and(|own| own == value))
    }
}
