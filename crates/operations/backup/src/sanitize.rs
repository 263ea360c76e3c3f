//! Turns a saved object into one that can be created in a running cluster. Pure.
//!
//! What controllers derive is left out, as is what the cluster assigned: UIDs, nodes and the binding of claims.

use std::collections::HashMap;

use isopod_api::Value;
use isopod_api::keys::COPYING_FINALIZER;
use isopod_api::object::split_api_version;
use isopod_api::view::apps::StatefulSet;
use isopod_api::view::batch::{Job, JobSpec};
use isopod_api::view::core::{Pod, PodPhase, PodSpec, PodTemplateSpec, Secret, ServicePort, ServiceSpec};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{Field, Str, StringMap, View};
use isopod_rules::volumes::SELECTED_NODE;

use crate::objects::{Line, header};
use crate::workloads::is_finished_job;

/// The labels with which a Job selects the pods of its UID.
const JOB_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

/// Removes labels or annotations.
pub(crate) fn remove_keys(metadata: &mut ObjectMeta, map: Field<ObjectMeta, StringMap<Str>>, keys: &[&str]) {
    if let Some(map) = metadata.field_mut(map) {
        map.retain(|key, _| !keys.contains(&key));
    }
}

/// Leaves a Service's addresses to the cluster, unless it is headless.
pub(crate) fn release_cluster_ips(spec: &mut ServiceSpec) {
    if spec.cluster_ip() != "None" {
        spec.remove(ServiceSpec::CLUSTER_IP);
        spec.remove(ServiceSpec::CLUSTER_IPS);
    }
}

/// Leaves a Service's node ports to the cluster.
pub(crate) fn release_node_ports(spec: &mut ServiceSpec) {
    spec.remove(ServiceSpec::HEALTH_CHECK_NODE_PORT);
    for port in spec.ports_mut() {
        port.remove(ServicePort::NODE_PORT);
    }
}

/// The API group and the resource.
pub(crate) fn kind(line: &Line) -> (&str, &str) {
    (split_api_version(header(&line.object).api_version()).0, &line.resource)
}

pub(crate) fn is_claim(line: &Line) -> bool {
    kind(line) == ("", "persistentvolumeclaims")
}

/// Whether it is one version of a workload. Controllers create only the newest again.
pub(crate) fn is_revision(line: &Line) -> bool {
    matches!(kind(line), ("apps", "replicasets" | "controllerrevisions") | ("", "pods"))
        && line.object.metadata().controller().is_some()
}

/// The order in which objects are created.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// The token Secret of a missing account is deleted.
    Accounts,
    /// What pods need, and what operators would otherwise generate again.
    Configuration,
    Pods,
    /// After the objects that may be older than a limit, and before all that make controllers create pods.
    Limits,
    /// Before their owners, which then adopt them.
    Revisions,
    Others,
    Workloads,
    Autoscalers,
}

pub(crate) fn rank(line: &Line) -> Rank {
    match kind(line) {
        ("", "serviceaccounts") => Rank::Accounts,
        ("", "pods") => Rank::Pods,
        ("", "resourcequotas" | "limitranges") => Rank::Limits,
        ("apps", "replicasets" | "controllerrevisions") => Rank::Revisions,
        ("", "replicationcontrollers") | ("apps" | "batch", _) => Rank::Workloads,
        ("autoscaling", _) => Rank::Autoscalers,
        ("" | "rbac.authorization.k8s.io" | "networking.k8s.io" | "resource.k8s.io", _) => {
            Rank::Configuration
        }
        _ => Rank::Others,
    }
}

/// Removes the objects that are not restored, and returns them. The pods that a StatefulSet keeps on an older revision
/// stay, since it would start the newest on their data.
pub(crate) fn leave_out(lines: &mut Vec<Line>) -> Vec<Line> {
    let sets = lines
        .iter()
        .filter(|line| kind(line) == ("apps", "statefulsets"))
        .map(|line| StatefulSet::of(&line.object));
    let newest: HashMap<String, String> = sets
        .map(|set| (set.metadata().uid().to_owned(), set.status().update_revision().to_owned()))
        .collect();
    let is_held_back = |line: &Line| {
        let metadata = line.object.metadata();
        let newest = line.object.metadata().controller().and_then(|owner| newest.get(owner.uid()));
        kind(line) == ("", "pods")
            && !metadata.is_deleting()
            && newest.is_some_and(|newest| {
                !newest.is_empty() && metadata.labels().get("controller-revision-hash") != Some(newest)
            })
    };
    lines.extract_if(.., |line| is_left_out(line) && !is_held_back(line)).collect()
}

/// Whether a controller creates it again, or it would repeat finished work.
fn is_left_out(line: &Line) -> bool {
    let (metadata, controller) = (line.object.metadata(), line.object.metadata().controller());
    // A claim that was deleted by mistake stays, with its data, for as long as its pod.
    metadata.is_deleting() && !is_claim(line)
        || leads_to_the_api_server(line)
        || match kind(line) {
            ("", "pods") => {
                let phase = Pod::of(&line.object).status().phase();
                controller.is_some() || phase == PodPhase::Succeeded || phase == PodPhase::Failed
            }
            ("batch", "jobs") => controller.is_some() || is_finished_job(line.object.view()),
            ("discovery.k8s.io", _) => controller.is_some(),
            ("", "persistentvolumeclaims") | ("resource.k8s.io", _) => {
                controller.is_some_and(|owner| owner.kind() == "Pod")
            }
            ("", "endpoints") => metadata.labels().contains_key("endpoints.kubernetes.io/managed-by"),
            ("", "configmaps") => metadata.name() == "kube-root-ca.crt",
            (
                "coordination.k8s.io" | "snapshot.storage.k8s.io" | "certificates.k8s.io" | "storage.k8s.io",
                _,
            ) => true,
            _ => false,
        }
}

/// Whether it is the Service `kubernetes` or its endpoints, which the API server maintains.
fn leads_to_the_api_server(line: &Line) -> bool {
    let metadata = line.object.metadata();
    (metadata.namespace(), metadata.name()) == ("default", "kubernetes")
        && matches!(kind(line), ("", "services" | "endpoints") | ("discovery.k8s.io", "endpointslices"))
}

/// Whether a controller of the cluster adds the finalizer again when it is needed.
fn is_built_in(finalizer: &str) -> bool {
    let domain = finalizer.split_once('/').unwrap_or_default().0;
    ["orphan", "foregroundDeletion", COPYING_FINALIZER].contains(&finalizer)
        || domain.ends_with("kubernetes.io")
}

/// Only what identifies and describes an object.
pub(crate) fn bare_metadata(object: &mut Value) {
    let saved = std::mem::take(object.metadata_mut());
    object
        .metadata_mut()
        .copy_from(ObjectMeta::NAME, &saved)
        .copy_from(ObjectMeta::NAMESPACE, &saved)
        .copy_from(ObjectMeta::LABELS, &saved)
        .copy_from(ObjectMeta::ANNOTATIONS, &saved);
    if let Some(fields) = object.as_object_mut() {
        fields.remove("status");
    }
}

/// The object for the namespace `new`, without its owners.
pub(crate) fn fresh(line: &Line, new: &str) -> Value {
    let (mut object, old) = (line.object.clone(), line.object.metadata().namespace());
    bare_metadata(&mut object);
    object.metadata_mut().set(ObjectMeta::NAMESPACE, new);
    // An operator's finalizer and status stand for what it has created outside the cluster, which a copy does not have.
    if old == new {
        let saved = line.object.metadata().finalizers().iter();
        let finalizers: Vec<&str> = saved.filter(|name| !is_built_in(name)).collect();
        if !finalizers.is_empty() {
            object.metadata_mut().set(ObjectMeta::FINALIZERS, finalizers);
        }
        // The API server ignores it if the resource has a status subresource.
        if let Some(status) = line.object.get("status").filter(|_| rank(line) == Rank::Others) {
            object["status"] = status.clone();
        }
    }
    match kind(line) {
        ("", "pods") => unschedule(object.view_mut()),
        ("", "secrets") if Secret::of(&object).type_() == "kubernetes.io/service-account-token" => {
            Secret::of_mut(&mut object).remove(Secret::DATA);
            remove_keys(
                object.metadata_mut(),
                ObjectMeta::ANNOTATIONS,
                &["kubernetes.io/service-account.uid"],
            );
        }
        // It keeps the name of its volume: unless that is replaced, it waits, and gets no empty one.
        ("", "persistentvolumeclaims") => {
            let binding =
                ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller", SELECTED_NODE];
            remove_keys(object.metadata_mut(), ObjectMeta::ANNOTATIONS, &binding);
        }
        ("batch", "jobs") if Job::of(&object).spec().manual_selector() != Some(true) => {
            remove_generated_selector(object.view_mut())
        }
        _ => {}
    }
    object
}

fn remove_generated_selector(job: &mut Job) {
    remove_keys(job.metadata_mut(), ObjectMeta::LABELS, &JOB_LABELS);
    let Some(spec) = job.field_mut(Job::SPEC) else { return };
    spec.remove(JobSpec::SELECTOR);
    if let Some(metadata) =
        spec.field_mut(JobSpec::TEMPLATE).and_then(|template| template.field_mut(PodTemplateSpec::METADATA))
    {
        remove_keys(metadata, ObjectMeta::LABELS, &JOB_LABELS);
    }
}

fn unschedule(pod: &mut Pod) {
    let Some(spec) = pod.field_mut(Pod::SPEC) else { return };
    spec.remove(PodSpec::NODE_NAME);
    spec.remove(PodSpec::PRIORITY);
    spec.remove(PodSpec::OVERHEAD);
    spec.remove(PodSpec::EPHEMERAL_CONTAINERS);
}

/// A pod as it was before it was scheduled.
pub(crate) fn unscheduled(pod: &Pod) -> Pod {
    let mut object = pod.json().without_nulls();
    bare_metadata(&mut object);
    unschedule(object.view_mut());
    Pod::from_json(object)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    fn line(api_version: &str, resource: &str, mut object: Value) -> Line {
        object["apiVersion"] = api_version.into();
        object["metadata"]["namespace"] = "shop".into();
        Line { resource: resource.to_owned(), object }
    }

    #[test]
    fn derived_and_finished_objects_are_left_out() {
        let owned =
            |kind: &str| json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}});
        for (api_version, resource, object, expected) in [
            ("v1", "pods", owned("ReplicaSet"), true),
            ("v1", "pods", json!({"status": {"phase": "Running"}}), false),
            ("v1", "pods", json!({"status": {"phase": "Succeeded"}}), true),
            (
                "batch/v1",
                "jobs",
                json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}),
                true,
            ),
            ("v1", "persistentvolumeclaims", owned("Pod"), true),
            ("v1", "persistentvolumeclaims", owned("Cluster"), false),
            ("v1", "persistentvolumeclaims", json!({"metadata": {"deletionTimestamp": "now"}}), false),
            ("v1", "secrets", json!({"metadata": {"deletionTimestamp": "now"}}), true),
            ("v1", "secrets", owned("Cluster"), false),
            ("example.com/v1", "pods", owned("Cluster"), false),
        ] {
            assert_eq!(
                is_left_out(&line(api_version, resource, object.clone())),
                expected,
                "{resource} {object}"
            );
        }
    }

    #[test]
    fn the_api_servers_service_is_left_out_but_no_namesake() {
        let named = |api_version: &str, resource: &str, namespace: &str| {
            let mut line = line(api_version, resource, json!({"metadata": {"name": "kubernetes"}}));
            line.object["metadata"]["namespace"] = namespace.into();
            is_left_out(&line)
        };
        for (api_version, resource) in
            [("v1", "services"), ("v1", "endpoints"), ("discovery.k8s.io/v1", "endpointslices")]
        {
            assert!(named(api_version, resource, "default"), "{resource}");
            assert!(!named(api_version, resource, "shop"), "{resource}");
        }
        assert!(!named("v1", "secrets", "default"));
    }

    #[test]
    fn only_the_pods_that_a_stateful_set_holds_back_are_restored() {
        let pod = |revision: &str| {
            let metadata = json!({"labels": {"controller-revision-hash": revision}, "ownerReferences": [{"uid": "set", "controller": true}]});
            line("v1", "pods", json!({"metadata": metadata}))
        };
        let set = line(
            "apps/v1",
            "statefulsets",
            json!({"metadata": {"uid": "set"}, "status": {"updateRevision": "new"}}),
        );
        let mut lines = vec![pod("old"), pod("new"), set];
        assert_eq!(
            leave_out(&mut lines).into_iter().map(|line| line.object).collect::<Vec<_>>(),
            [pod("new").object]
        );
    }

    #[test]
    fn an_operators_status_and_finalizers_come_back_in_place_but_not_in_a_copy() {
        let finalizers = ["example.com/bucket", "orphan", "kubernetes.io/pvc-protection"];
        let bucket = line(
            "example.com/v1",
            "buckets",
            json!({"metadata": {"uid": "u", "finalizers": finalizers}, "status": {"id": 7}}),
        );
        let metadata = json!({"namespace": "shop", "finalizers": ["example.com/bucket"]});
        assert_eq!(
            fresh(&bucket, "shop"),
            json!({"apiVersion": "example.com/v1", "metadata": metadata, "status": {"id": 7}})
        );
        assert_eq!(
            fresh(&bucket, "copy"),
            json!({"apiVersion": "example.com/v1", "metadata": {"namespace": "copy"}})
        );
    }
}
