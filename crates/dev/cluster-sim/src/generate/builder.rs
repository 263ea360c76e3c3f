//! A script under construction, and the pauses between its steps.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};

use super::dice::{Choice, Dice};
use crate::actions::{Action, Propagation};
use crate::script::{Fault, Setup, Span, Step, Target, Writes};

/// After so much waiting, a script's waits are short: heartbeats make idle time cost CPU time.
const WAITING_MAX: Duration = Duration::from_secs(10 * 60);

/// The finalizer of a controller that does not exist.
const FINALIZER: &str = "sim.example/hold";

const PAUSES: &[Choice<fn(&mut Builder)>] = &[
    ("no pause", 12, |_| {}),
    ("pause for writes", 20, Builder::wait_for_writes),
    ("pause for milliseconds", 16, |b| b.wait(Span::millis(b.dice.between(1..=900)))),
    ("pause for a few seconds", 24, |b| b.wait_seconds(1..=5)),
    ("pause for seconds", 10, |b| b.wait_seconds(5..=30)),
    ("pause past the node grace period", 2, |b| b.wait_seconds(55..=130)),
    ("pause past the default toleration", 1, |b| b.wait_seconds(360..=420)),
];

/// The steps so far, and what they are expected to have left in the cluster.
pub(super) struct Builder {
    pub dice: Dice,
    pub setup: Setup,
    pub has_faults: bool,
    pub steps: Vec<Step>,
    /// The resources that the last action sets in motion. Pauses and faults aim at them.
    pub affected: &'static [&'static str],
    /// The manifests that were created and not deleted, by kind and name. No two namespaces share a name.
    manifests: BTreeMap<(String, String), Value>,
    /// The steps that remove obstacles at the end.
    undo: Vec<Step>,
    waited: Duration,
}

impl Builder {
    pub(super) fn new(dice: Dice, setup: Setup, has_faults: bool) -> Self {
        let (steps, undo, manifests) = Default::default();
        Self { dice, setup, has_faults, steps, affected: &["pods"], manifests, undo, waited: Duration::ZERO }
    }

    pub(super) fn act(&mut self, action: Action) {
        self.affected = affected_by(subject(&action));
        self.steps.push(Step::Do(action));
    }

    pub(super) fn fault(&mut self, fault: Fault) {
        self.steps.push(Step::Fault(fault));
    }

    /// Creates an object from the fields beside its type and names. Null fields, which patches need, are left out.
    pub(super) fn create(&mut self, kind: &str, namespace: Option<&str>, name: &str, fields: Value) {
        let metadata = json!({"name": name, "namespace": namespace});
        let manifest =
            merged(json!({"apiVersion": api_version(kind), "kind": kind, "metadata": metadata}), fields);
        let manifest = without_nulls(manifest);
        self.manifests.insert((kind.to_owned(), name.to_owned()), manifest.clone());
        self.act(Action::Create(manifest));
    }

    /// The manifest from which an object was created, unless the script has deleted it.
    pub(super) fn manifest(&self, kind: &str, name: &str) -> Option<&Value> {
        self.manifests.get(&(kind.to_owned(), name.to_owned()))
    }

    pub(super) fn exists(&self, kind: &str, name: &str) -> bool {
        self.manifest(kind, name).is_some()
    }

    /// Applies a merge patch to an object's `spec`.
    pub(super) fn patch_spec(&mut self, target: Target, spec: Value) {
        self.act(Action::merge(target, json!({"spec": spec})));
    }

    pub(super) fn delete(&mut self, target: Target, policy: Propagation) {
        if let Some(name) = &target.name {
            self.manifests.remove(&(target.kind.clone(), name.clone()));
            if target.kind == "Namespace" {
                self.manifests.retain(|_, manifest| manifest["metadata"]["namespace"] != *name);
            }
        }
        self.act(Action::delete(target, policy));
    }

    pub(super) fn any_policy(&self) -> Propagation {
        self.dice.choose(&[
            ("Background", 3, Propagation::Background),
            ("Foreground", 2, Propagation::Foreground),
            ("Orphan", 2, Propagation::Orphan),
        ])
    }

    pub(super) fn any_node(&self) -> u8 {
        self.dice.between(0..=self.setup.nodes - 1)
    }

    /// Adds a finalizer to an object, with a label by which [`release`] finds it.
    pub(super) fn hold(&mut self, target: Target) {
        self.undo_later(release(&target.kind));
        let metadata = json!({"labels": {"held": "true"}, "finalizers": [FINALIZER]});
        self.act(Action::strategic(target, json!({"metadata": metadata})));
    }

    /// Notes the action that removes an obstacle.
    pub(super) fn undo_later(&mut self, action: Action) {
        let step = Step::Do(action);
        if !self.undo.contains(&step) {
            self.undo.push(step);
        }
    }

    /// Removes each obstacle with this probability.
    pub(super) fn undo(&mut self, probability: f64) {
        self.steps.extend(self.undo.drain(..).filter(|_| self.dice.chance(probability)));
    }

    /// Waits for any time, or not at all.
    pub(super) fn pause(&mut self) {
        self.dice.choose(PAUSES)(self);
    }

    /// Waits at most until the controllers are in the middle of their reaction.
    pub(super) fn short_pause(&mut self) {
        self.dice.choose(&PAUSES[..4])(self);
    }

    pub(super) fn wait_for_writes(&mut self) {
        let of = self.dice.chance(0.5).then(|| self.dice.pick(self.affected).to_owned());
        let writes =
            self.dice.pick(if of.is_some() { &[1, 1, 1, 2, 2, 3, 5] } else { &[1, 2, 3, 4, 6, 9, 14] });
        self.steps.push(Step::WaitFor(Writes { writes, of }));
    }

    /// Usually waits until a new workload has pods that the next moves can find.
    pub(super) fn wait_for_pods(&mut self) {
        if self.dice.chance(0.7) {
            self.wait_seconds(1..=4);
        }
    }

    pub(super) fn wait_seconds(&mut self, range: RangeInclusive<u64>) {
        self.wait(Span::seconds(self.dice.between(range)));
    }

    pub(super) fn wait(&mut self, span: Span) {
        let span = if self.waited > WAITING_MAX { span.min(Span::seconds(10)) } else { span };
        self.waited += span.0;
        self.steps.push(Step::Wait(span));
    }
}

/// Removes the finalizer of [`Builder::hold`] from all objects of a kind.
pub(super) fn release(kind: &str) -> Action {
    let held = Target { kind: kind.to_owned(), labels: Some("held".to_owned()), ..Target::default() };
    let metadata = json!({"labels": {"held": null}, "$deleteFromPrimitiveList/finalizers": [FINALIZER]});
    Action::strategic(held, json!({"metadata": metadata})).for_all()
}

/// Merges objects recursively. Other values of `overlay` replace those of `base`.
pub(super) fn merged(base: Value, overlay: Value) -> Value {
    match (base, overlay) {
        (mut base @ Value::Object(_), Value::Object(fields)) => {
            for (field, value) in fields {
                base[&field] = merged(base[&field].take(), value);
            }
            base
        }
        (_, overlay) => overlay,
    }
}

fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let present = fields.into_iter().filter(|(_, value)| !value.is_null());
            present.map(|(field, value)| (field, without_nulls(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}

fn api_version(kind: &str) -> &'static str {
    match kind {
        "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet" => "apps/v1",
        "Job" | "CronJob" => "batch/v1",
        "PodDisruptionBudget" => "policy/v1",
        "PriorityClass" => "scheduling.k8s.io/v1",
        "ClusterRole" => "rbac.authorization.k8s.io/v1",
        _ => "v1",
    }
}

/// The kind that an action concerns most.
pub(super) fn subject(action: &Action) -> &str {
    match action {
        Action::Create(manifest) => manifest["kind"].as_str().unwrap_or_default(),
        Action::Patch { target, .. }
        | Action::Delete { target, .. }
        | Action::RollBack { target, .. }
        | Action::Restart(target) => &target.kind,
        Action::Evict(_) | Action::Drain(_) => "PodDisruptionBudget",
        Action::Cordon(_) | Action::Uncordon(_) | Action::Taint { .. } | Action::Untaint { .. } => "Node",
    }
}

/// The resources that controllers read and write after a change to an object of this kind.
pub(super) fn affected_by(kind: &str) -> &'static [&'static str] {
    match kind {
        "Deployment" => &["deployments", "replicasets", "replicasets", "pods"],
        "ReplicaSet" => &["replicasets", "pods"],
        "ReplicationController" => &["replicationcontrollers", "pods"],
        "StatefulSet" => &["statefulsets", "controllerrevisions", "persistentvolumeclaims", "pods", "pods"],
        "DaemonSet" => &["daemonsets", "controllerrevisions", "pods", "pods"],
        "ControllerRevision" => &["controllerrevisions", "pods"],
        "Job" => &["jobs", "pods"],
        "CronJob" => &["cronjobs", "jobs", "jobs", "pods"],
        "Service" | "Endpoints" | "EndpointSlice" => &["services", "endpoints", "endpointslices", "pods"],
        "PersistentVolume" | "PersistentVolumeClaim" => {
            &["persistentvolumeclaims", "persistentvolumes", "volumeattachments", "pods"]
        }
        "ResourceQuota" => &["resourcequotas", "pods"],
        "PodDisruptionBudget" => &["poddisruptionbudgets", "pods"],
        "Namespace" => &["namespaces", "pods"],
        "ConfigMap" | "ClusterRole" => &["configmaps"],
        "Node" => &["nodes", "pods"],
        _ => &["pods"],
    }
}
