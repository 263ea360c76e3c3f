//! The scheduler's view of a node, updated as pods come and go.

use crate::pod::PodInfo;
use crate::resources::{Resources, value};
use crate::signature::Signature;
use crate::taints::{Taint, Tolerations};
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Node, NodeSelector, TaintEffect};
use isopod_rules::host_ports::HostPort;
use isopod_rules::node_affinity::Term;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// Compiles the terms of a node selector, of which a node must match one.
pub(crate) fn terms(selector: &NodeSelector) -> Vec<Term> {
    selector.node_selector_terms().iter().map(Term::new).collect()
}

/// A node with the aggregated requests of its pods. Cloning is cheap, for simulations with other pods.
#[derive(Clone, Debug, Default)]
pub struct NodeInfo {
    /// `metadata.name`.
    pub name: String,
    /// Its index in [`Cache::nodes`](crate::Cache::nodes).
    pub place: usize,
    /// Labels.
    pub labels: Arc<BTreeMap<String, String>>,
    /// Taints.
    pub(crate) taints: Arc<Vec<Taint>>,
    /// `spec.unschedulable`.
    pub unschedulable: bool,
    /// `status.declaredFeatures`.
    pub declared_features: Arc<Vec<String>>,
    /// Allocatable resources.
    pub allocatable: Resources,
    /// The maximum number of pods.
    pub pods_max: i64,
    /// Bytes of images present, by name.
    pub images: Arc<HashMap<String, i64>>,
    /// Sum of the pods' requests.
    pub requested: Resources,
    /// Sum of the pods' requests with defaults assumed; for scores.
    pub nonzero_requested: Resources,
    /// Pods on the node, in no order.
    pub pods: Vec<Arc<PodInfo>>,
    /// One for each of `pods`.
    pub(crate) pod_signatures: Vec<Signature>,
    /// Host ports in use.
    pub host_ports: Vec<HostPort>,
    /// Whether the Node object is known (pods can be seen before their node).
    pub known: bool,
}

impl NodeInfo {
    /// Updates from a Node object.
    pub fn set_node(&mut self, node: &Node) {
        self.known = true;
        self.name = node.name().to_owned();
        self.labels = Arc::new(node.metadata().labels().to_map());
        let (spec, status) = (node.spec(), node.status());
        self.taints = Arc::new(spec.taints().iter().filter_map(Taint::of).collect());
        self.unschedulable = spec.unschedulable();
        self.declared_features = Arc::new(status.declared_features().to_strings());
        self.allocatable = Resources::from_list(status.allocatable());
        self.pods_max = value(status.allocatable().entry("pods"));
        let sizes = status
            .images()
            .iter()
            .flat_map(|image| image.names().iter().map(|name| (name.to_owned(), image.size_bytes())));
        self.images = Arc::new(sizes.collect());
    }
    /// Forgets the Node object but keeps the pods.
    pub fn unset_node(&mut self) {
        *self = NodeInfo {
            name: std::mem::take(&mut self.name),
            place: self.place,
            requested: std::mem::take(&mut self.requested),
            nonzero_requested: std::mem::take(&mut self.nonzero_requested),
            pods: std::mem::take(&mut self.pods),
            pod_signatures: std::mem::take(&mut self.pod_signatures),
            host_ports: std::mem::take(&mut self.host_ports),
            ..NodeInfo::default()
        };
    }
    /// Whether a taint excludes pods with these tolerations.
    pub(crate) fn refuses(&self, tolerations: &Tolerations) -> bool {
        self.taints.iter().any(|taint| {
            matches!(taint.effect, TaintEffect::NoSchedule | TaintEffect::NoExecute)
                && !tolerations.cover(taint)
        })
    }
    /// Adds a pod, which must not be on the node yet.
    pub fn add_pod(&mut self, pod: Arc<PodInfo>) {
        debug_assert!(self.pods.iter().all(|other| other.uid != pod.uid), "a pod is counted once");
        self.requested.add(&pod.requests);
        self.nonzero_requested.add(&pod.nonzero_requests);
        self.host_ports.extend(pod.host_ports.iter().cloned());
        self.pod_signatures.push(Signature::of_pod(pod.namespace(), pod.labels()));
        self.pods.push(pod);
    }
    /// The pods that may have the namespace and labels of a signature.
    pub(crate) fn pods_with(&self, required: Signature) -> impl Iterator<Item = &Arc<PodInfo>> {
        let pods = self.pods.iter().zip(&self.pod_signatures);
        pods.filter(move |(_, signature)| signature.may_contain(required)).map(|(pod, _)| pod)
    }
    /// Removes a pod and returns it, if present.
    pub fn remove_pod(&mut self, uid: &str) -> Option<Arc<PodInfo>> {
        let at = self.pods.iter().position(|pod| pod.uid == uid)?;
        let pod = self.pods.swap_remove(at);
        self.pod_signatures.swap_remove(at);
        self.requested.sub(&pod.requests);
        self.nonzero_requested.sub(&pod.nonzero_requests);
        for port in &pod.host_ports {
            if let Some(at) = self.host_ports.iter().position(|p| p == port) {
                self.host_ports.swap_remove(at);
            }
        }
        debug_assert!(
            !self.pods.is_empty() || (self.requested.is_zero() && self.host_ports.is_empty()),
            "the last pod leaves nothing counted on {}",
            self.name
        );
        Some(pod)
    }
}
