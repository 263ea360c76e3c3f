//! The workload of a scenario and its manifests.
//!
//! Pods are pinned to one node, or to every node of the scenario, because schedulers break ties at random.

use isopod_api::{Value, json};
use rand::Rng;
use rand::seq::IndexedRandom;

/// The name of the workload, its Service and its PodDisruptionBudget.
pub(crate) const NAME: &str = "app";
/// The label and annotation key that names a pod template.
pub(crate) const TEMPLATE: &str = "test/template";
pub(crate) const NODES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Deployment,
    ReplicaSet,
    ReplicationController,
    StatefulSet,
    DaemonSet,
    Job,
}

impl Kind {
    /// The API version and the resource.
    pub(crate) fn resource(self) -> (&'static str, &'static str) {
        match self {
            Self::Deployment => ("apps/v1", "deployments"),
            Self::ReplicaSet => ("apps/v1", "replicasets"),
            Self::ReplicationController => ("v1", "replicationcontrollers"),
            Self::StatefulSet => ("apps/v1", "statefulsets"),
            Self::DaemonSet => ("apps/v1", "daemonsets"),
            Self::Job => ("batch/v1", "jobs"),
        }
    }
}

/// What becomes of a template's pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Template {
    /// They become ready; the number tells versions apart.
    Ready(u8),
    NeverReady,
    Unschedulable,
    /// Admission refuses them.
    Refused,
}

impl Template {
    pub(crate) fn name(self) -> String {
        match self {
            Self::Ready(version) => format!("ready{version}"),
            other => format!("{other:?}").to_lowercase(),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Workload {
    pub(crate) kind: Kind,
    /// For a Job its parallelism, for a DaemonSet the number of nodes that it selects.
    pub(crate) replicas: usize,
    pub(crate) template: Template,
    /// A paused Deployment or a suspended Job.
    pub(crate) suspended: bool,
    /// Whether pods are evicted from a lost node at once, and not after five minutes.
    pub(crate) evicted_at_once: bool,
    /// The fields of the spec that stay the same throughout a scenario.
    pub(crate) fixed: Value,
    /// The PodDisruptionBudget's limit.
    budget: Value,
}

pub(crate) fn pick<T: Clone>(random: &mut impl Rng, choices: &[T]) -> T {
    choices.choose(random).cloned().expect("at least one choice")
}

/// The path of a resource in a namespace.
pub(crate) fn collection((version, resource): (&str, &str), namespace: &str) -> String {
    let root = if version == "v1" { "api" } else { "apis" };
    format!("/{root}/{version}/namespaces/{namespace}/{resource}")
}

fn fixed_fields(kind: Kind, random: &mut impl Rng) -> Value {
    let rolling = |fields: Value| json!({"type": "RollingUpdate", "rollingUpdate": fields});
    match kind {
        Kind::ReplicaSet | Kind::ReplicationController => json!({}),
        Kind::Deployment => {
            let strategies = [
                json!({"type": "Recreate"}),
                json!({"type": "RollingUpdate"}),
                rolling(json!({"maxSurge": 0, "maxUnavailable": 1})),
                rolling(json!({"maxSurge": "50%", "maxUnavailable": "50%"})),
            ];
            json!({"strategy": pick(random, &strategies), "revisionHistoryLimit": pick(random, &[0, 1, 10])})
        }
        Kind::DaemonSet => {
            let strategies = [
                json!({"type": "OnDelete"}),
                json!({"type": "RollingUpdate"}),
                rolling(json!({"maxUnavailable": 2})),
                rolling(json!({"maxSurge": 1, "maxUnavailable": 0})),
            ];
            json!({"updateStrategy": pick(random, &strategies), "revisionHistoryLimit": pick(random, &[1, 10])})
        }
        Kind::StatefulSet => {
            let strategies = [
                json!({"type": "OnDelete"}),
                rolling(json!({"partition": 0})),
                rolling(json!({"partition": 1})),
            ];
            let claim = json!({"metadata": {"name": "data"}, "spec": {
                "accessModes": ["ReadWriteOnce"], "storageClassName": "scripted",
                "resources": {"requests": {"storage": "1Gi"}},
            }});
            json!({
                "serviceName": NAME,
                "updateStrategy": pick(random, &strategies),
                "podManagementPolicy": pick(random, &["OrderedReady", "Parallel"]),
                "revisionHistoryLimit": pick(random, &[1, 10]),
                "ordinals": {"start": pick(random, &[0, 0, 5])},
                "volumeClaimTemplates": pick(random, &[json!([]), json!([claim])]),
                "persistentVolumeClaimRetentionPolicy": {
                    "whenDeleted": pick(random, &["Retain", "Delete"]),
                    "whenScaled": pick(random, &["Retain", "Delete"]),
                },
            })
        }
        Kind::Job => {
            let on_exit = |action: &str| json!({"rules": [{"action": action, "onExitCodes": {"operator": "In", "values": [1]}}]});
            let indexed = "Indexed";
            let choices = [
                json!({"completions": 3, "backoffLimit": 1}),
                json!({"backoffLimit": 1}),
                json!({"completions": 2, "backoffLimit": 0, "podReplacementPolicy": "Failed"}),
                json!({"completions": 3, "podFailurePolicy": on_exit("FailJob")}),
                json!({"completions": 3, "backoffLimit": 1, "podFailurePolicy": on_exit("Ignore")}),
                json!({"completions": 3, "backoffLimit": 1, "completionMode": indexed}),
                json!({"completions": 3, "backoffLimitPerIndex": 0, "maxFailedIndexes": 1, "completionMode": indexed}),
                json!({"completions": 4, "successPolicy": {"rules": [{"succeededCount": 2}]}, "completionMode": indexed}),
            ];
            pick(random, &choices)
        }
    }
}

impl Workload {
    pub(crate) fn new(kind: Kind, random: &mut impl Rng) -> Self {
        let budgets =
            [json!({"minAvailable": 1}), json!({"maxUnavailable": 1}), json!({"minAvailable": "50%"})];
        Self {
            kind,
            replicas: random.random_range(1..=NODES),
            template: Template::Ready(0),
            suspended: false,
            evicted_at_once: random.random(),
            fixed: fixed_fields(kind, random),
            budget: pick(random, &budgets),
        }
    }

    pub(crate) fn path(&self, namespace: &str) -> String {
        format!("{}/{NAME}", collection(self.kind.resource(), namespace))
    }

    fn pod_template(&self, namespace: &str) -> Value {
        let nodes = if self.kind == Kind::DaemonSet { NODES } else { 1 };
        let nodes: Vec<String> = (0..nodes).map(|node| format!("{namespace}-node{node}")).collect();
        let on_nodes = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": nodes});
        let cpu = if self.template == Template::Unschedulable { "1000" } else { "10m" };
        let mut spec = json!({
            "automountServiceAccountToken": false,
            "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": [{"matchExpressions": [on_nodes]}],
            }}},
            "containers": [{"name": "main", "image": self.template.name(), "resources": {"requests": {"cpu": cpu}}}],
        });
        if self.template == Template::Refused {
            spec["serviceAccountName"] = "absent".into();
        }
        if self.evicted_at_once {
            let key = "node.kubernetes.io/unreachable";
            spec["tolerations"] =
                json!([{"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 0}]);
        }
        match self.kind {
            Kind::Job => spec["restartPolicy"] = "Never".into(),
            Kind::DaemonSet => spec["nodeSelector"] = json!({"test/selected": "true"}),
            _ => {}
        }
        json!({"metadata": {"labels": {"app": NAME, "test/template": self.template.name()}}, "spec": spec})
    }

    pub(crate) fn manifest(&self, namespace: &str) -> Value {
        let mut spec = self.fixed.clone();
        spec["template"] = self.pod_template(namespace);
        match self.kind {
            Kind::Job => {
                spec["parallelism"] = json!(self.replicas);
                spec["suspend"] = self.suspended.into();
            }
            Kind::ReplicationController => spec["selector"] = json!({"app": NAME}),
            _ => spec["selector"] = json!({"matchLabels": {"app": NAME}}),
        }
        if !matches!(self.kind, Kind::Job | Kind::DaemonSet) {
            spec["replicas"] = json!(self.replicas);
        }
        if self.kind == Kind::Deployment {
            spec["paused"] = self.suspended.into();
        }
        let (version, kind) = (self.kind.resource().0, format!("{:?}", self.kind));
        json!({"apiVersion": version, "kind": kind, "metadata": {"name": NAME}, "spec": spec})
    }

    /// The Service and the PodDisruptionBudget that select the pods, with their paths.
    pub(crate) fn companions(&self, namespace: &str) -> [(String, Value); 2] {
        let path = |resource| format!("{}/{NAME}", collection(resource, namespace));
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": NAME},
            "spec": {"selector": {"app": NAME}, "ports": [{"port": 80}]}});
        let mut budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
            "metadata": {"name": NAME}, "spec": self.budget});
        budget["spec"]["selector"] = json!({"matchLabels": {"app": NAME}});
        [(path(("v1", "services")), service), (path(("policy/v1", "poddisruptionbudgets")), budget)]
    }
}
