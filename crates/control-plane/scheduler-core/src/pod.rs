//! The scheduler's view of a pod, compiled once when the pod is observed.

use crate::claim::{self, PodClaim};
use crate::peers::Relations;
use crate::resources::{Resources, pod_requests};
use crate::taints::Tolerations;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Container, Pod, PodSpec, Volume};
use isopod_rules::devices;
use isopod_rules::host_ports::HostPort;
use isopod_rules::node_affinity::NodeAffinity;
use isopod_rules::priority::priority;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

const DEFAULT_SCHEDULER: &str = "default-scheduler";

fn gates(pod: &Pod, spec: &PodSpec) -> Vec<String> {
    let awaited = devices::claims_of(pod).iter().filter(|claim| devices::claim_name(pod, claim).is_err());
    let gates = spec.scheduling_gates().iter().map(|gate| gate.name());
    gates.chain(awaited.map(|claim| claim.name())).map(str::to_owned).collect()
}

/// The features that a node must declare to run the pod.
fn features(spec: &PodSpec) -> Vec<&'static str> {
    let containers = spec.init_containers().iter().chain(spec.containers());
    let mut rules = containers.flat_map(Container::restart_policy_rules);
    let restarts_all = rules.any(|rule| rule.action() == "RestartAllContainers");
    let isolates_users_only = spec.host_network() && spec.host_users() == Some(false);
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
    pub(crate) needs: NodeNeeds,
    /// Effective priority.
    pub priority: i32,
    /// `None` for the default scheduler.
    pub(crate) scheduler_name: Option<Box<str>>,
    /// What blocks scheduling: scheduling gates (KEP-3521), and ResourceClaims that have not been created yet.
    pub gates: Vec<String>,
    /// Persistent volume claims that it mounts.
    pub claims: Vec<PodClaim>,
    /// Its inter-pod affinity and topology spread constraints, if any.
    pub relations: Option<Arc<Relations>>,
}

impl Deref for PodShape {
    type Target = NodeNeeds;
    fn deref(&self) -> &NodeNeeds {
        &self.needs
    }
}

/// What a pod needs of a node. A [`LocalPlugin`](crate::framework::LocalPlugin) sees nothing else, so pods with equal needs
/// share its results.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeNeeds {
    /// Its resource requests.
    pub requests: Resources,
    /// Its resource requests with defaults for unset values; used for scoring.
    pub nonzero_requests: Resources,
    /// Ports on the node.
    pub host_ports: Vec<HostPort>,
    /// Node selector and affinity.
    pub affinity: NodeAffinity,
    /// Tolerations.
    pub(crate) tolerations: Tolerations,
    /// Images of its containers.
    pub images: Vec<String>,
    /// Images of its image volumes.
    pub volume_images: Box<[String]>,
    /// The features that its node must declare.
    pub features: Vec<&'static str>,
    node_name: Box<str>,
}

impl NodeNeeds {
    /// `spec.nodeName`, empty while unassigned.
    pub fn node_name(&self) -> &str {
        &self.node_name
    }
}

impl PodShape {
    pub(crate) fn new(pod: Arc<Pod>) -> Self {
        let (spec, status) = (pod.spec(), pod.status().if_set());
        let containers = spec.init_containers().iter().chain(spec.containers());
        let scheduler_name = spec.field(PodSpec::SCHEDULER_NAME).get();
        PodShape {
            namespace: pod.namespace().into(),
            labels: pod.metadata().labels().to_map(),
            priority: i32::try_from(priority(&pod)).unwrap_or_default(),
            scheduler_name: scheduler_name.filter(|name| *name != DEFAULT_SCHEDULER).map(Box::from),
            needs: NodeNeeds {
                requests: pod_requests(spec, status, false),
                nonzero_requests: pod_requests(spec, status, true),
                host_ports: HostPort::all_of(spec),
                affinity: NodeAffinity::new(spec),
                tolerations: Tolerations::of(spec),
                images: containers
                    .filter_map(|c| c.field(Container::IMAGE).get())
                    .map(str::to_owned)
                    .collect(),
                volume_images: spec
                    .volumes()
                    .iter()
                    .map(|volume| volume.image().reference())
                    .filter(|image| !image.is_empty())
                    .map(str::to_owned)
                    .collect(),
                features: features(spec),
                node_name: spec.node_name().into(),
            },
            claims: claim::of_pod(pod.name(), spec),
            gates: gates(&pod, spec),
            relations: Relations::new(&pod, spec),
            pod,
        }
    }
    /// `spec.volumes`.
    pub(crate) fn volumes(&self) -> &[Volume] {
        self.pod.spec().volumes().as_slice()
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
        let is_ending = pod.metadata().is_deleting();
        let is_preempted = is_ending
            && pod.status().conditions().iter().any(|c| {
                c.type_() == "DisruptionTarget"
                    && c.status() == "True"
                    && c.reason() == "PreemptionByScheduler"
            });
        PodInfo {
            uid: pod.uid().to_owned(),
            name: pod.name().into(),
            start_time: pod.status().start_time().get().map(|time| time.as_second()),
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
    /// `metadata.name`.
    pub fn name(&self) -> &str {
        &self.name
    }
    /// `spec.schedulerName`.
    pub fn scheduler_name(&self) -> &str {
        self.scheduler_name.as_deref().unwrap_or(DEFAULT_SCHEDULER)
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
            let info = PodInfo::new(Arc::new(Pod::from_json(pod)));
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
