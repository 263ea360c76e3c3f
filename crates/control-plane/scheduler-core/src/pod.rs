//! The scheduler's view of a pod, compiled once when the pod is observed.

use crate::claim::{self, PodClaim};
use crate::peers::Relations;
use crate::resources::{Resources, pod_requests};
use isopod_rules::devices;
use isopod_rules::host_ports::HostPort;
use isopod_rules::node_affinity::NodeAffinity;
use isopod_rules::priority::priority;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Toleration};
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

fn gates(pod: &Pod, spec: &PodSpec) -> Vec<String> {
    let awaited = devices::claims_of(pod).iter().filter(|claim| devices::claim_name(pod, claim).is_err());
    let gates = spec.scheduling_gates.iter().flatten().map(|gate| &gate.name);
    gates.chain(awaited.map(|claim| &claim.name)).cloned().collect()
}

/// The features that a node must declare to run the pod.
fn features(spec: &PodSpec) -> Vec<&'static str> {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let mut rules = containers.flat_map(|container| container.restart_policy_rules.iter().flatten());
    let restarts_all = rules.any(|rule| rule.action == "RestartAllContainers");
    let isolates_users_only = spec.host_network == Some(true) && spec.host_users == Some(false);
    let needed = [
        restarts_all.then_some("RestartAllContainersOnContainerExits"),
        isolates_users_only.then_some("UserNamespacesHostNetworkSupport"),
    ];
    needed.into_iter().flatten().collect()
}

/// A pod as plugins see it: what is its own, and through `Deref` its [`PodShape`].
#[derive(Clone, Debug)]
pub struct PodInfo {
    /// Uid, which identifies the pod in cache and queue.
    pub uid: String,
    name: Box<str>,
    /// `status.startTime` in Unix seconds.
    pub(crate) start_time: Option<i64>,
    is_ending: bool,
    is_preempted: bool,
    shape: Arc<PodShape>,
}

impl Deref for PodInfo {
    type Target = PodShape;
    fn deref(&self) -> &PodShape {
        &self.shape
    }
}

/// What the pods of a template have in common.
///
/// The pods of a node in the [`Cache`](crate::Cache) have only the parts that affect other pods: namespace, labels,
/// priority, requests, host ports, storage volumes and [`Relations::held`]. The rest is empty.
#[derive(Clone, Debug)]
pub struct PodShape {
    /// The object. For a pod on a node, it has nothing but storage volumes.
    pub pod: Arc<Pod>,
    pub(crate) namespace: Box<str>,
    pub(crate) labels: BTreeMap<String, String>,
    /// Effective priority.
    pub priority: i32,
    /// Its resource requests.
    pub requests: Resources,
    /// Its resource requests with defaults for unset values; used for scoring.
    pub nonzero_requests: Resources,
    /// Ports on the node.
    pub host_ports: Vec<HostPort>,
    /// Node selector and affinity.
    pub affinity: NodeAffinity,
    /// Tolerations.
    pub tolerations: Vec<Toleration>,
    /// Images of its containers.
    pub images: Vec<String>,
    /// Images of its image volumes.
    pub volume_images: Vec<String>,
    /// The features that its node must declare.
    pub features: Vec<&'static str>,
    /// What blocks scheduling: scheduling gates (KEP-3521), and ResourceClaims that have not been created yet.
    pub gates: Vec<String>,
    /// Persistent volume claims that it mounts.
    pub claims: Vec<PodClaim>,
    /// Its inter-pod affinity and topology spread constraints, if any.
    pub relations: Option<Arc<Relations>>,
}

impl PodShape {
    pub(crate) fn new(pod: Arc<Pod>) -> Self {
        let default = Default::default();
        let spec = pod.spec.as_ref().unwrap_or(&default);
        let init = spec.init_containers.iter().flatten();
        PodShape {
            namespace: pod.metadata.namespace.as_deref().unwrap_or_default().into(),
            labels: pod.metadata.labels.clone().unwrap_or_default(),
            priority: priority(&pod),
            requests: pod_requests(spec, pod.status.as_ref(), false),
            nonzero_requests: pod_requests(spec, pod.status.as_ref(), true),
            host_ports: HostPort::all_of(spec),
            affinity: NodeAffinity::new(spec),
            tolerations: spec.tolerations.clone().unwrap_or_default(),
            images: init.chain(&spec.containers).filter_map(|c| c.image.clone()).collect(),
            volume_images: spec
                .volumes
                .iter()
                .flatten()
                .filter_map(|v| v.image.as_ref()?.reference.clone())
                .collect(),
            features: features(spec),
            claims: claim::of_pod(pod.metadata.name.as_deref().unwrap_or_default(), spec),
            gates: gates(&pod, spec),
            relations: Relations::new(&pod, spec),
            pod,
        }
    }
    /// `metadata.labels`.
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.labels
    }
    /// `metadata.namespace`.
    pub fn namespace(&self) -> &str {
        &self.namespace
    }
}

impl PodInfo {
    /// Compiles a pod.
    pub fn new(pod: Arc<Pod>) -> Self {
        let is_ending = pod.metadata.deletion_timestamp.is_some();
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let is_preempted = is_ending
            && conditions.any(|c| {
                c.type_ == "DisruptionTarget"
                    && c.status == "True"
                    && c.reason.as_deref() == Some("PreemptionByScheduler")
            });
        PodInfo {
            uid: pod.metadata.uid.clone().unwrap_or_default(),
            name: pod.metadata.name.as_deref().unwrap_or_default().into(),
            start_time: pod
                .status
                .as_ref()
                .and_then(|status| Some(status.start_time.as_ref()?.0.as_second())),
            is_ending,
            is_preempted,
            shape: Arc::new(PodShape::new(pod.clone())),
        }
    }
    pub(crate) fn with_shape(&self, shape: Arc<PodShape>) -> Self {
        PodInfo { shape, ..self.clone() }
    }
    pub(crate) fn with_relations(&self, relations: Arc<Relations>) -> Self {
        self.with_shape(Arc::new(PodShape { relations: Some(relations), ..PodShape::clone(&self.shape) }))
    }
    /// Whether the pod is terminating.
    pub fn is_ending(&self) -> bool {
        self.is_ending
    }
    /// Whether the pod is terminating because a scheduler preempted it.
    pub fn is_preempted(&self) -> bool {
        self.is_preempted
    }
    /// Whether both versions affect other pods equally. Most pod updates change only the status.
    pub fn counts_as(&self, other: &PodInfo) -> bool {
        let same_terms = match (&self.relations, &other.relations) {
            (None, None) => true,
            (Some(a), Some(b)) => a.held.iter().map(|t| &t.id).eq(b.held.iter().map(|t| &t.id)),
            _ => false,
        };
        same_terms && self.labels() == other.labels() && self.is_ending() == other.is_ending()
    }
    /// Whether both pods have the same node-local requirements: resources, ports, labels, taints and images.
    pub fn asks_same(&self, other: &PodInfo) -> bool {
        self.requests == other.requests
            && self.nonzero_requests == other.nonzero_requests
            && self.images == other.images
            && self.volume_images == other.volume_images
            && self.features == other.features
            && self.tolerations == other.tolerations
            && self.affinity == other.affinity
            && self.host_ports == other.host_ports
            && self.node_name() == other.node_name()
    }
    /// `metadata.name`.
    pub fn name(&self) -> &str {
        &self.name
    }
    /// `spec.nodeName`, empty while unassigned.
    pub fn node_name(&self) -> &str {
        self.pod.spec.as_ref().and_then(|s| s.node_name.as_deref()).unwrap_or_default()
    }
    /// `spec.schedulerName`.
    pub fn scheduler_name(&self) -> &str {
        self.pod.spec.as_ref().and_then(|s| s.scheduler_name.as_deref()).unwrap_or("default-scheduler")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn resizing_pod_counts_the_larger_of_desired_and_actual_requests() {
        let asks = |reason: &str, wanted: &str, pod_level: bool| {
            let resources = json!({"requests": {"cpu": wanted}});
            let held = json!({"name": "c", "allocatedResources": {"cpu": "1"}, "resources": {"requests": {"cpu": "2"}}});
            let mut pod = match pod_level {
                true => json!({"spec": {"containers": [], "resources": resources}, "status": held}),
                false => json!({"spec": {"containers": [{"name": "c", "resources": resources}]},
                    "status": {"containerStatuses": [held]}}),
            };
            if !reason.is_empty() {
                pod["status"]["conditions"] =
                    json!([{"type": "PodResizePending", "status": "True", "reason": reason}]);
            }
            let info = PodInfo::new(Arc::new(isopod_api::object::typed(&pod).expect("a pod")));
            assert_eq!(info.requests.milli_cpu, info.nonzero_requests.milli_cpu);
            info.requests.milli_cpu
        };
        for pod_level in [false, true] {
            assert_eq!(asks("", "500m", pod_level), 2000);
            assert_eq!(asks("Deferred", "4", pod_level), 4000);
            assert_eq!(asks("Infeasible", "4", pod_level), 2000);
        }
    }
}
