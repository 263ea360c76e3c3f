//! The objects of a scenario in one control plane, and their normal form, which both control planes must share.
//!
//! The normal form drops or masks what each control plane chooses for itself (UIDs, times, addresses, generated names,
//! template hashes, the order of lists) and what depends on the interleaving of its controllers.

use crate::control_plane::ControlPlane;
use crate::kubelet::{is_deleted, is_terminal, items, text};
use crate::scenario::Situation;
use crate::workload::{Kind, TEMPLATE, Template, collection};
use anyhow::Result;
use futures::future::try_join_all;
use isopod_api::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Event reasons that upstream records in some runs of a scenario and not in others.
const RACY_EVENTS: [&str; 11] = [
    // The scheduler can see a pod before its volume is bound or its node's taint is gone. `PodScheduled` is compared.
    "FailedScheduling",
    // Conflicts with a stale cache.
    "FailedToUpdateEndpoint",
    "FailedToUpdateEndpointSlices",
    "ProvisioningFailed",
    "FailedUpdate",
    // The repair loop of the API server can see a Service before its IPAddress.
    "ClusterIPNotAllocated",
    // A StatefulSet updates the owners of a PVC only in some phases of its pod; isopod creates it with them.
    "SuccessfulUpdate",
    // A budget can be synced between the deletion of a workload and that of its pods, or between two pods.
    "CalculateExpectedPodCountFailed",
    "UnmanagedPods",
    "NoPods",
    "NotDeleted",
];
/// The annotation with which the test makes a controller sync an object.
pub(crate) const TOUCHED: &str = "touched";
/// The key of a scenario's PodDisruptionBudget in the normal form.
const BUDGET: &str = "poddisruptionbudgets/app";
/// client-go drops an object's events after a burst of 25.
const EVENT_BURST: i64 = 24;

/// The objects by resource.
pub(crate) struct Snapshot(BTreeMap<&'static str, Vec<Value>>);

/// Normalized objects by kind and name. Objects with generated names share a key, and are sorted.
#[derive(PartialEq)]
pub(crate) struct NormalForm {
    objects: BTreeMap<String, Vec<Value>>,
    /// Kind, type and reason, with a message as an example; `None` once events may have been dropped.
    events: Option<BTreeMap<String, String>>,
}

impl Snapshot {
    pub(crate) async fn read(plane: &ControlPlane, namespace: &str, kind: Kind) -> Result<Self> {
        let mut resources = vec![
            kind.resource(),
            ("v1", "pods"),
            ("v1", "events"),
            ("v1", "services"),
            ("v1", "endpoints"),
            ("discovery.k8s.io/v1", "endpointslices"),
            ("policy/v1", "poddisruptionbudgets"),
        ];
        let revisions = ("apps/v1", "controllerrevisions");
        match kind {
            Kind::Deployment => resources.push(Kind::ReplicaSet.resource()),
            Kind::DaemonSet => resources.push(revisions),
            Kind::StatefulSet => resources.extend([revisions, ("v1", "persistentvolumeclaims")]),
            _ => {}
        }
        let mut paths: Vec<_> = resources.iter().map(|&at| (at.1, collection(at, namespace))).collect();
        paths.push(("nodes", format!("/api/v1/nodes?labelSelector=topology.kubernetes.io/zone={namespace}")));
        let lists = try_join_all(paths.iter().map(|(_, path)| plane.list(path))).await?;
        Ok(Self(paths.iter().map(|(resource, _)| *resource).zip(lists).collect()))
    }

    pub(crate) fn all(&self, resource: &str) -> &[Value] {
        self.0.get(resource).map_or(&[], Vec::as_slice)
    }

    /// What is still due after a timer, during which nothing changes.
    pub(crate) fn pending_timer(&self, now: &Situation) -> Option<&'static str> {
        let first = self.all("nodes").first()?;
        let taints = |node: &Value| items(&node["spec"]["taints"]).len();
        if taints(first) != if now.node_lost { 3 } else { 0 }
            || self.all("nodes")[1..].iter().any(|n| taints(n) > 0)
        {
            return Some("the nodes' taints");
        }
        let workload = self.all(now.workload.kind.resource().1).first()?;
        if now.workload.kind != Kind::Job {
            let observed = workload["status"]["observedGeneration"] == workload["metadata"]["generation"];
            return (!observed).then_some("the workload's observedGeneration");
        }
        let (spec, status) = (&workload["spec"], &workload["status"]);
        let ends = |condition: &Value| condition["type"] != "Suspended";
        if now.workload.suspended
            || now.workload.template == Template::Refused
            || items(&status["conditions"]).iter().any(ends)
        {
            return None;
        }
        let number = |value: &Value| value.as_i64().unwrap_or_default();
        let failed_indexes = text(&status["failedIndexes"]).split_terminator(',').count() as i64;
        let remaining = match spec["completions"].as_i64() {
            Some(completions) => completions - number(&status["succeeded"]) - failed_indexes,
            None if number(&status["succeeded"]) > 0 => 0,
            None => i64::MAX,
        };
        let unreplaced =
            if spec["podReplacementPolicy"] == "Failed" { number(&status["terminating"]) } else { 0 };
        (number(&status["active"]) + unreplaced < remaining.min(number(&spec["parallelism"])))
            .then_some("the end of the Job's back-off")
    }

    /// The pods that a step can act on, in an order that both control planes share.
    pub(crate) fn running_pods(&self, masks: &Masks) -> Vec<&Value> {
        let running =
            |pod: &&Value| pod["status"]["phase"] == "Running" && !is_deleted(pod) && !is_terminal(pod);
        let mut pods: Vec<_> = self.all("pods").iter().filter(running).collect();
        pods.sort_by_cached_key(|pod| masks.object("pods", pod).to_string());
        pods
    }

    pub(crate) fn normal_form(&self, masks: &Masks) -> NormalForm {
        let mut objects = BTreeMap::<_, Vec<_>>::new();
        for (resource, list) in self.0.iter().filter(|(resource, _)| **resource != "events") {
            for object in list {
                let object = masks.object(resource, object);
                objects
                    .entry(format!("{resource}/{}", text(&object["metadata"]["name"])))
                    .or_default()
                    .push(object);
            }
        }
        objects.values_mut().for_each(|list| list.sort_by_cached_key(Value::to_string));
        let mut counts = BTreeMap::<_, i64>::new();
        let mut events = BTreeMap::new();
        for event in self.all("events") {
            let (about, reason) = (&event["involvedObject"], text(&event["reason"]));
            *counts.entry(text(&about["uid"])).or_default() += event["count"].as_i64().unwrap_or(1);
            // After a restart, upstream may schedule a pod's eviction twice and cancel one.
            if !RACY_EVENTS.contains(&reason) && !text(&event["message"]).starts_with("Cancelling deletion") {
                let key = format!("{} {} {reason}", text(&about["kind"]), text(&event["type"]));
                events.entry(key).or_insert_with(|| text(&event["message"]).to_owned());
            }
        }
        NormalForm { objects, events: counts.values().all(|count| *count < EVENT_BURST).then_some(events) }
    }
}

/// Replacements for the strings that one control plane generated during a scenario.
#[derive(Default)]
pub(crate) struct Masks {
    /// Template hashes, to the names of their templates.
    hashes: BTreeMap<String, String>,
    /// UIDs and generated names.
    identifiers: BTreeMap<String, String>,
}

impl Masks {
    pub(crate) fn learn(&mut self, snapshot: &Snapshot) {
        for object in
            snapshot.0.iter().filter(|(resource, _)| **resource != "events").flat_map(|(_, list)| list)
        {
            let metadata = &object["metadata"];
            let labels = &metadata["labels"];
            for hash in ["pod-template-hash", "controller-revision-hash", "controller.kubernetes.io/hash"] {
                if let (Some(hash), Some(template)) = (labels[hash].as_str(), labels[TEMPLATE].as_str()) {
                    self.hashes
                        .insert(hash.rsplit('-').next().unwrap_or(hash).to_owned(), template.to_owned());
                }
            }
            self.identifiers.insert(text(&metadata["uid"]).to_owned(), "UID".to_owned());
            // A StatefulSet's pods have both a prefix and a fixed name.
            let (name, prefix) = (text(&metadata["name"]), text(&metadata["generateName"]));
            if !prefix.is_empty() && name.len() == prefix.len() + 5 {
                self.identifiers.insert(name.to_owned(), format!("{prefix}*"));
            }
        }
    }

    /// Masks the names of nodes, for workloads whose pods are updated on random ones.
    pub(crate) fn mask_nodes(&mut self, names: impl Iterator<Item = String>) {
        self.identifiers.extend(names.map(|name| (name, "NODE".to_owned())));
    }

    fn object(&self, resource: &str, object: &Value) -> Value {
        let mut object = object.clone();
        let generation = object["metadata"]["generation"].clone();
        for pointer in ["/metadata/managedFields", "/metadata/resourceVersion", "/metadata/generation"] {
            remove(&mut object, pointer);
        }
        self.mask(&mut object, &generation);
        remove_nondeterministic_fields(resource, &mut object);
        object
    }

    fn mask(&self, value: &mut Value, generation: &Value) {
        match value {
            Value::Object(map) => {
                for (key, value) in map {
                    if key.as_str() == "observedGeneration" {
                        // How many updates a rollout takes depends on timing.
                        *value = (value == generation).into();
                    }
                    self.mask(value, generation);
                }
            }
            Value::Array(list) => {
                list.iter_mut().for_each(|value| self.mask(value, generation));
                list.sort_by_cached_key(|item| format!("{}{item}", text(&item["type"])));
            }
            Value::String(time) if time.parse::<jiff::Timestamp>().is_ok() => *value = "TIME".into(),
            Value::String(ip) if ip.parse::<std::net::IpAddr>().is_ok() => *value = "IP".into(),
            Value::String(text) => {
                for (generated, mask) in self.identifiers.iter().chain(&self.hashes) {
                    if text.contains(generated.as_str()) {
                        *text = text.replace(generated.as_str(), mask);
                    }
                }
            }
            _ => {}
        }
    }
}

fn remove(object: &mut Value, pointer: &str) {
    let (parent, key) = pointer.rsplit_once('/').unwrap_or_default();
    if let Some(parent) = object.pointer_mut(parent).and_then(Value::as_object_mut) {
        parent.remove(&key.replace("~1", "/"));
    }
}

/// Removes the fields that differ between two runs of upstream.
fn remove_nondeterministic_fields(resource: &str, object: &mut Value) {
    // A ControllerRevision copies it from its DaemonSet.
    remove(object, &format!("/metadata/annotations/{TOUCHED}"));
    if object["metadata"]["annotations"] == json!({}) {
        remove(object, "/metadata/annotations");
    }
    match resource {
        "pods" => {
            let conditions = object.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
            // The message counts the nodes of all scenarios.
            let scheduled =
                conditions.into_iter().flatten().filter(|condition| condition["type"] == "PodScheduled");
            scheduled.for_each(|condition| remove(condition, "/message"));
        }
        "deployments" => {
            let conditions = object.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
            // Upstream keeps the first message, which names a pod of an earlier ReplicaSet. Only the cause is compared.
            for failure in conditions.into_iter().flatten().filter(|it| it["type"] == "ReplicaFailure") {
                if let Some((_, cause)) = text(&failure["message"]).split_once("is forbidden: ") {
                    failure["message"] = cause.to_owned().into();
                }
            }
        }
        // Set only if the sync that last wrote the object saw a pod change.
        "endpoints" | "endpointslices" => remove(object, "/metadata/annotations"),
        "nodes" => {
            *object = json!({"metadata": {"name": object["metadata"]["name"]}, "spec": object["spec"], "conditions": object["status"]["conditions"]})
        }
        _ => {}
    }
}

impl NormalForm {
    /// One line for each difference, with isopod's side first.
    pub(crate) fn differences(&self, upstream: &Self) -> Vec<String> {
        let mut out = Vec::new();
        for key in self.objects.keys().chain(upstream.objects.keys()).collect::<BTreeSet<_>>() {
            let [ours, theirs] =
                [self, upstream].map(|form| form.objects.get(key).map_or(&[][..], Vec::as_slice));
            if ours.len() == theirs.len() {
                ours.iter().zip(theirs).for_each(|(ours, theirs)| differing(ours, theirs, key, &mut out));
            } else {
                out.push(format!("{key}: {} / {} objects", ours.len(), theirs.len()));
            }
        }
        if let (Some(ours), Some(theirs)) = (&self.events, &upstream.events) {
            for (name, these, those) in [("isopod", ours, theirs), ("upstream", theirs, ours)] {
                let only = these.iter().filter(|(event, _)| !those.contains_key(*event));
                out.extend(only.map(|(event, message)| format!("event of {name} only: {event}: {message}")));
            }
        }
        if upstream.has_budget_that_failed_on_a_terminating_pod() {
            // A deliberate difference: isopod ignores that pod.
            let fields =
                ["conditions[].reason:", "conditions[].message:", "expectedPods:", "desiredHealthy:"];
            out.retain(|line| {
                !fields.iter().any(|field| line.starts_with(&format!("{BUDGET}.status.{field}")))
            });
        }
        out.sort();
        out.dedup();
        out
    }

    /// Whether the PodDisruptionBudget has failed to sync because the controller of a pod is gone, while a pod terminates.
    fn has_budget_that_failed_on_a_terminating_pod(&self) -> bool {
        let budgets = self.objects.get(BUDGET).into_iter().flatten();
        let mut conditions = budgets.flat_map(|budget| items(&budget["status"]["conditions"]));
        let mut pods =
            self.objects.iter().filter(|(key, _)| key.starts_with("pods/")).flat_map(|(_, pods)| pods);
        conditions.any(|condition| text(&condition["message"]).starts_with("found no controllers for pod"))
            && pods.any(is_deleted)
    }
}

fn differing(ours: &Value, theirs: &Value, at: &str, out: &mut Vec<String>) {
    match (ours, theirs) {
        _ if ours == theirs => {}
        (Value::Object(one), Value::Object(other)) => {
            for key in one.keys().chain(other.keys().filter(|key| !one.contains_key(key))) {
                differing(&ours[key.as_str()], &theirs[key.as_str()], &format!("{at}.{key}"), out);
            }
        }
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            one.iter().zip(other).for_each(|(ours, theirs)| differing(ours, theirs, &format!("{at}[]"), out));
        }
        _ => out.push(format!("{at}: {ours} / {theirs}")),
    }
}
