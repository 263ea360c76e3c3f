//! Turns a saved object into one that can be created in a running cluster. Pure.
//!
//! What controllers derive is left out, as is what the cluster assigned: UIDs, addresses, nodes and volume names.

use isopod_rules::volumes::SELECTED_NODE;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::objects::{Line, text};

/// The labels with which a Job selects the pods of its UID.
const JOB_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
    if let Some(map) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        map.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn items_mut<'a>(object: &'a mut Value, pointer: &str) -> impl Iterator<Item = &'a mut Value> {
    object.pointer_mut(pointer).and_then(Value::as_array_mut).into_iter().flatten()
}

/// The API group and the resource.
pub(super) fn kind(line: &Line) -> (&str, &str) {
    (text(&line.object["apiVersion"]).rsplit_once('/').unwrap_or_default().0, &line.resource)
}

/// Objects are created in this order: what pods need, what may create pods, and then quotas, which refuse everything
/// until they are counted.
pub(super) fn rank(line: &Line) -> u8 {
    match kind(line) {
        ("", "resourcequotas") => 3,
        ("", "pods" | "replicationcontrollers") | ("apps" | "batch", _) => 2,
        ("" | "rbac.authorization.k8s.io" | "networking.k8s.io", _) => 0,
        _ => 1,
    }
}

/// Whether a controller creates it again, or it would repeat finished work.
pub(super) fn is_left_out(line: &Line) -> bool {
    let (metadata, status) = (&line.object["metadata"], &line.object["status"]);
    let controller = items(&metadata["ownerReferences"]).iter().find(|owner| owner["controller"] == true);
    let has_ended = |condition: &Value| {
        ["Complete", "Failed"].contains(&text(&condition["type"])) && condition["status"] == "True"
    };
    // A claim that was deleted by mistake stays, with its data, for as long as its pod.
    !metadata["deletionTimestamp"].is_null() && kind(line) != ("", "persistentvolumeclaims")
        || match kind(line) {
            ("", "pods") => controller.is_some() || ["Succeeded", "Failed"].contains(&text(&status["phase"])),
            ("batch", "jobs") => controller.is_some() || items(&status["conditions"]).iter().any(has_ended),
            ("apps", "replicasets" | "controllerrevisions") | ("discovery.k8s.io", _) => controller.is_some(),
            ("", "persistentvolumeclaims") | ("resource.k8s.io", _) => {
                controller.is_some_and(|owner| owner["kind"] == "Pod")
            }
            ("", "endpoints") => !metadata["labels"]["endpoints.kubernetes.io/managed-by"].is_null(),
            ("", "configmaps") => metadata["name"] == "kube-root-ca.crt",
            (
                "coordination.k8s.io" | "snapshot.storage.k8s.io" | "certificates.k8s.io" | "storage.k8s.io",
                _,
            ) => true,
            _ => false,
        }
}

/// Only what identifies and describes an object. Finalizers are added again by whoever removes them.
pub(super) fn bare_metadata(object: &mut Value) {
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.retain(|key, _| ["name", "namespace", "labels", "annotations"].contains(&key.as_str()));
    }
    remove(object, "", &["status"]);
}

/// The object for the namespace `new`, without its owners.
pub(super) fn fresh(line: &Line, new: &str) -> Value {
    let (mut object, old) = (line.object.clone(), text(&line.object["metadata"]["namespace"]));
    bare_metadata(&mut object);
    object["metadata"]["namespace"] = new.into();
    match kind(line) {
        ("", "pods") => unschedule(&mut object),
        ("", "services") => {
            if object["spec"]["clusterIP"] != "None" {
                remove(&mut object, "/spec", &["clusterIP", "clusterIPs"]);
            }
            // The original may still have them.
            if old != new {
                remove(&mut object, "/spec", &["healthCheckNodePort"]);
                items_mut(&mut object, "/spec/ports").for_each(|port| remove(port, "", &["nodePort"]));
            }
        }
        ("", "secrets") if object["type"] == "kubernetes.io/service-account-token" => {
            remove(&mut object, "", &["data"]);
            remove(&mut object, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
        }
        // It keeps the name of its volume: unless that is replaced, it waits, and gets no empty one.
        ("", "persistentvolumeclaims") => {
            let binding =
                ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller", SELECTED_NODE];
            remove(&mut object, "/metadata/annotations", &binding);
        }
        ("batch", "jobs") if object["spec"]["manualSelector"] != true => {
            remove(&mut object, "/spec", &["selector"]);
            remove(&mut object, "/metadata/labels", &JOB_LABELS);
            remove(&mut object, "/spec/template/metadata/labels", &JOB_LABELS);
        }
        ("apps", "deployments") => {
            remove(&mut object, "/metadata/annotations", &["deployment.kubernetes.io/revision"])
        }
        ("rbac.authorization.k8s.io", "rolebindings") => {
            let own = items_mut(&mut object, "/subjects").filter(|subject| subject["namespace"] == old);
            own.for_each(|subject| subject["namespace"] = json!(new));
        }
        _ => {}
    }
    object
}

fn unschedule(pod: &mut Value) {
    remove(pod, "/spec", &["nodeName", "priority", "overhead", "ephemeralContainers"]);
}

/// A pod as it was before it was scheduled.
pub(crate) fn unscheduled(pod: &Pod) -> serde_json::Result<Pod> {
    let mut object = serde_json::to_value(pod)?;
    bare_metadata(&mut object);
    unschedule(&mut object);
    serde_json::from_value(object)
}

#[cfg(test)]
mod tests {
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
    fn a_copy_shares_no_address_port_or_identity_with_its_original() {
        let service = |ip: &str| {
            line(
                "v1",
                "services",
                json!({"metadata": {"uid": "u"}, "spec": {"clusterIP": ip, "ports": [{"nodePort": 30080}]}}),
            )
        };
        assert_eq!(
            fresh(&service("10.43.0.9"), "copy"),
            json!({"apiVersion": "v1", "metadata": {"namespace": "copy"}, "spec": {"ports": [{}]}})
        );
        assert_eq!(fresh(&service("None"), "shop")["spec"], service("None").object["spec"]);
        let subjects = json!({"subjects": [{"namespace": "shop"}, {"namespace": "other"}]});
        let binding = fresh(&line("rbac.authorization.k8s.io/v1", "rolebindings", subjects), "copy");
        assert_eq!(binding["subjects"], json!([{"namespace": "copy"}, {"namespace": "other"}]));
    }
}
