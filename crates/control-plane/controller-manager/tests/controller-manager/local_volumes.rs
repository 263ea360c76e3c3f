//! The built-in provisioner against the real API server. The test plays the scheduler; the node's kubelet cannot be
//! reached, so a directory counts as removed only when its node is deleted.

use crate::support::{Cluster, eventually, list};
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

fn volumes(cluster: &Cluster) -> Api<DynamicObject> {
    cluster.api("v1", "PersistentVolume", "persistentvolumes", None)
}

fn claims(cluster: &Cluster) -> Api<DynamicObject> {
    cluster.api("v1", "PersistentVolumeClaim", "persistentvolumeclaims", Some("default"))
}

/// Waits until the listed objects pass a check, and returns them.
async fn until(api: &Api<DynamicObject>, what: &str, check: impl Fn(&[Value]) -> bool) -> Vec<Value> {
    eventually(what, || async {
        let all = list(api).await;
        if check(&all) { Ok(()) } else { Err(format!("{all:?}")) }
    })
    .await;
    list(api).await
}

async fn event(cluster: &Cluster, reason: &str, text: &str) {
    let is_it = |event: &Value| event["reason"] == reason && event["message"].to_string().contains(text);
    until(&cluster.api("v1", "Event", "events", Some("default")), reason, |all| all.iter().any(is_it)).await;
}

/// A cluster with one node and a claim that the scheduler has selected it for.
async fn cluster_with_claim(selector: Value) -> Cluster {
    let cluster = Cluster::start(|config| config.local_volumes = true).await;
    let classes = cluster.api("storage.k8s.io/v1", "StorageClass", "storageclasses", None);
    until(&classes, "the class", |all| !all.is_empty()).await;
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n",
        "labels": {"kubernetes.io/hostname": "n"}, "annotations": {"isopod.io/local-volumes": "/data"}}});
    cluster.create("nodes", node).await;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "default", "annotations": {SELECTED_NODE: "n"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "local", "selector": selector,
            "resources": {"requests": {"storage": "1Gi"}}}});
    cluster.create("persistentvolumeclaims", claim).await;
    cluster
}

async fn bound_volume(cluster: &Cluster) -> String {
    until(&claims(cluster), "a bound claim", |all| all[0]["status"]["phase"] == "Bound").await;
    let all = until(&volumes(cluster), "a bound volume", |all| all[0]["status"]["phase"] == "Bound").await;
    all[0]["metadata"]["name"].as_str().unwrap().to_owned()
}

async fn remove_finalizer(cluster: &Cluster, volume: &str) {
    let patch = json!({"metadata": {"finalizers": ["kubernetes.io/pv-protection"]}});
    volumes(cluster).patch(volume, &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_with_a_selector_waits_for_a_matching_volume() {
    let cluster = cluster_with_claim(json!({"matchLabels": {"holds": "archive"}})).await;
    event(&cluster, "ProvisioningFailed", "selector").await;
    assert_eq!(list(&volumes(&cluster)).await, Vec::<Value>::new());
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "archive", "labels": {"holds": "archive"}},
        "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "local",
            "hostPath": {"path": "/archive"}}});
    cluster.create("persistentvolumes", volume).await;
    let is_free = |all: &[Value]| all[0]["metadata"]["annotations"][SELECTED_NODE].is_null();
    until(&claims(&cluster), "the scheduler may bind the claim", is_free).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_is_deleted_first_stays_until_its_directory_is_gone() {
    let mut cluster = cluster_with_claim(Value::Null).await;
    let name = bound_volume(&cluster).await;
    // A volume that lacks the finalizer gets it.
    let remove = async |cluster: &Cluster| remove_finalizer(cluster, &name).await;
    cluster.restart_controllers(|config| config.local_volumes = true, remove).await;
    let volumes = volumes(&cluster);
    until(&volumes, "the finalizer", |all| all[0]["metadata"]["finalizers"].to_string().contains(FINALIZER))
        .await;

    volumes.delete(&name, &DeleteParams::default()).await.unwrap();
    claims(&cluster).delete("data", &DeleteParams::default()).await.unwrap();
    event(&cluster, "VolumeFailedDelete", &name).await;
    until(&volumes, "only the finalizer is left", |all| {
        all[0]["metadata"]["finalizers"] == json!([FINALIZER])
    })
    .await;
    cluster.api("v1", "Node", "nodes", None).delete("n", &DeleteParams::default()).await.unwrap();
    until(&volumes, "the volume is gone", <[Value]>::is_empty).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_was_deleted_without_the_finalizer_is_reclaimed() {
    let mut cluster = cluster_with_claim(Value::Null).await;
    let name = bound_volume(&cluster).await;
    let delete = async |cluster: &Cluster| {
        remove_finalizer(cluster, &name).await;
        volumes(cluster).delete(&name, &DeleteParams::default()).await.unwrap();
    };
    cluster.restart_controllers(|config| config.local_volumes = true, delete).await;
    // Once this claim has a volume, the provisioner has seen the first one.
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "second", "namespace": "default", "annotations": {SELECTED_NODE: "n"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    cluster.create("persistentvolumeclaims", claim).await;
    until(&volumes(&cluster), "a second volume", |all| all.len() == 2).await;
    claims(&cluster).delete("data", &DeleteParams::default()).await.unwrap();
    event(&cluster, "VolumeFailedDelete", &name).await;
    cluster.end().await;
}
