//! The scheduler's view of a node, updated as pods come and go.

use crate::pod::PodInfo;
use crate::resources::{Resources, value};
use crate::signature::Signature;
use isopod_rules::host_ports::HostPort;
use isopod_rules::taints;
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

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
    pub taints: Arc<Vec<Taint>>,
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
        self.name = node.metadata.name.clone().unwrap_or_default();
        self.labels = Arc::new(node.metadata.labels.clone().unwrap_or_default());
        let spec = node.spec.as_ref();
        self.taints = Arc::new(spec.and_then(|s| s.taints.clone()).unwrap_or_default());
        self.unschedulable = spec.and_then(|s| s.unschedulable).unwrap_or(false);
        let status = node.status.as_ref();
        self.declared_features =
            Arc::new(status.and_then(|s| s.declared_features.clone()).unwrap_or_default());
        let allocatable = status.and_then(|s| s.allocatable.as_ref());
        self.allocatable = Resources::from_list(allocatable);
        self.pods_max = allocatable.and_then(|a| a.get("pods")).map_or(0, value);
        let images = status.and_then(|s| s.images.as_ref()).into_iter().flatten();
        self.images = Arc::new(
            images
                .flat_map(|image| {
                    let bytes = image.size_bytes.unwrap_or(0);
                    image.names.iter().flatten().map(move |name| (name.clone(), bytes))
                })
                .collect(),
        );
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
    /// The first taint that excludes pods with these tolerations.
    pub fn refuses(&self, tolerations: &[Toleration]) -> Option<&Taint> {
        taints::untolerated(&self.taints, tolerations, &["NoSchedule", "NoExecute"])
    }
    /// Adds a pod, which must not be on the node yet.
    pub fn add_pod(&mut self, pod: Arc<PodInfo>) {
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
        Some(pod)
    }
}
