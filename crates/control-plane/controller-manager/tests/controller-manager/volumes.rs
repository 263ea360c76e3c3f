//! The volume controllers against the real API server: changes that must wake the reconciliation of another object.

use crate::support::{Cluster, eventually, list};
use kube::Api;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use serde_json::{Value, json};

fn claims(cluster: &Cluster) -> Api<DynamicObject> {
    cluster.api("v1", "PersistentVolumeClaim", "persistentvolumeclaims", Some("default"))
}

/// Waits until one of the listed objects passes a check.
async fn until(api: &Api<DynamicObject>, what: &str, check: impl Fn(&Value) -> bool) {
    eventually(what, || async {
        let all = list(api).await;
        if all.iter().any(&check) { Ok(()) } else { Err(format!("{all:?}")) }
    })
    .await;
}

async fn event(cluster: &Cluster, text: &str) {
    let events = cluster.api("v1", "Event", "events", Some("default"));
    until(&events, text, |event| event["message"].to_string().contains(text)).await;
}

fn claim_spec(volume: &str) -> Value {
    json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "volumeName": volume,
        "resources": {"requests": {"storage": "1Gi"}}})
}

async fn create_claim(cluster: &Cluster, name: &str, volume: &str) {
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": name, "namespace": "default"}, "spec": claim_spec(volume)});
    cluster.create("persistentvolumeclaims", claim).await;
}

/// All these PVs name the same disk.
async fn create_volume(cluster: &Cluster, name: &str) {
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name},
        "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
            "csi": {"driver": "d.example", "volumeHandle": "disk"}}});
    cluster.create("persistentvolumes", volume).await;
}

async fn create_pod(cluster: &Cluster, name: &str, node: &str, volume: Value) {
    let accounts = cluster.api("v1", "ServiceAccount", "serviceaccounts", Some("default"));
    until(&accounts, "the default service account", |_| true).await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": "default"},
        "spec": {"nodeName": node, "containers": [{"name": "c", "image": "i"}], "volumes": [volume]}});
    cluster.create("pods", pod).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pvc_phase_follows_the_claim_ref_of_its_named_pv() {
    let cluster = Cluster::start(|_| {}).await;
    create_claim(&cluster, "early", "pv").await;
    // This event shows that the binder has seen the first claim.
    create_claim(&cluster, "marker", "").await;
    event(&cluster, "no persistent volumes available").await;
    claims(&cluster).delete("marker", &DeleteParams::default()).await.unwrap();
    eventually("the marker is gone", || async {
        if list(&claims(&cluster)).await.len() == 1 { Ok(()) } else { Err(String::new()) }
    })
    .await;
    create_volume(&cluster, "pv").await;
    until(&claims(&cluster), "it is bound", |claim| claim["status"]["phase"] == "Bound").await;
    let volumes = cluster.api("v1", "PersistentVolume", "persistentvolumes", None);
    for (held, phase) in [(json!({"name": "other", "uid": null}), "Lost"), (Value::Null, "Bound")] {
        let patch = Patch::Merge(json!({"spec": {"claimRef": held}}));
        volumes.patch("pv", &PatchParams::default(), &patch).await.unwrap();
        until(&claims(&cluster), phase, |claim| claim["status"]["phase"] == phase).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_volume_gets_its_claim_once_the_name_is_free() {
    let cluster = Cluster::start(|_| {}).await;
    create_claim(&cluster, "p-scratch", "").await;
    let volume = json!({"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim_spec("")}}});
    create_pod(&cluster, "p", "", volume).await;
    event(&cluster, "ephemeral volume scratch").await;
    claims(&cluster).delete("p-scratch", &DeleteParams::default()).await.unwrap();
    let is_owned = |claim: &Value| claim["metadata"]["ownerReferences"][0]["name"] == "p";
    until(&claims(&cluster), "the pod's own claim", is_owned).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_shared_by_two_pvs_is_attached_to_one_node_at_a_time() {
    let cluster = Cluster::start(|_| {}).await;
    let attachments = cluster.api("storage.k8s.io/v1", "VolumeAttachment", "volumeattachments", None);
    for name in ["a", "b"] {
        let managed = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
        let node =
            json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "annotations": managed}});
        cluster.create("nodes", node).await;
        create_volume(&cluster, name).await;
        create_claim(&cluster, name, name).await;
        create_pod(&cluster, name, name, json!({"name": "v", "persistentVolumeClaim": {"claimName": name}}))
            .await;
        until(&attachments, "the first attachment", |it| it["spec"]["nodeName"] == "a").await;
    }
    event(&cluster, "Multi-Attach error").await;
    assert_eq!(list(&attachments).await.len(), 1);
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    pods.delete("a", &DeleteParams::default().grace_period(0)).await.unwrap();
    until(&attachments, "the second attachment", |it| it["spec"]["nodeName"] == "b").await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recycled_volume_is_available_again() {
    let cluster = Cluster::start(|_| {}).await;
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv"},
        "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/data"},
            "persistentVolumeReclaimPolicy": "Recycle",
            "claimRef": {"namespace": "default", "name": "gone", "uid": "u"}}});
    cluster.create("persistentvolumes", volume).await;
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    until(&pods, "the recycler", |pod| pod["spec"]["volumes"][0]["hostPath"]["path"] == "/data").await;
    let done = Patch::Merge(json!({"status": {"phase": "Succeeded"}}));
    pods.patch_status("recycler-for-pv", &PatchParams::default(), &done).await.unwrap();
    let volumes = cluster.api("v1", "PersistentVolume", "persistentvolumes", None);
    until(&volumes, "it is available", |volume| volume["status"]["phase"] == "Available").await;
    cluster.end().await;
}
