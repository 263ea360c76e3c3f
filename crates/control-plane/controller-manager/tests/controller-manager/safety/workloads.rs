//! Workloads get past refused pods and PVCs that are going away, and roll out and back under their real permissions.

use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{get, object, patch, template, wait_for, wait_for_all};
use crate::support::{Cluster, list};

fn workload(kind: &str, mut spec: Value) -> Value {
    spec["selector"] = json!({"matchLabels": {"app": "a"}});
    spec["template"] = template("a");
    object("apps/v1", kind, "a", json!({"spec": spec}))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statefulset_replaces_a_deleted_pvc_before_it_creates_the_pod() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let claims = cluster.api("v1", "PersistentVolumeClaim", "persistentvolumeclaims", Some("default"));
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let sets = cluster.api("apps/v1", "StatefulSet", "statefulsets", Some("default"));
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let held = json!({"metadata": {"finalizers": ["example.com/hold"]}, "spec": spec});
    cluster.create("persistentvolumeclaims", object("v1", "PersistentVolumeClaim", "data-a-0", held)).await;
    claims.delete("data-a-0", &DeleteParams::default()).await.unwrap();
    // The protection controller shares the PVC cache, which therefore shows the deletion by now.
    wait_for(&claims, "data-a-0", |claim| claim["metadata"]["finalizers"] == json!(["example.com/hold"]))
        .await;
    let templates = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": spec}]});
    cluster.create("statefulsets", workload("StatefulSet", templates)).await;
    wait_for(&sets, "a", |set| set["status"]["observedGeneration"] == 1).await;
    assert!(list(&pods).await.is_empty());
    patch(&claims, "data-a-0", json!({"metadata": {"finalizers": null}})).await;
    wait_for(&pods, "a-0", Value::is_object).await;
    assert!(get(&claims, "data-a-0").await.is_object());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemonset_deletes_pods_although_new_ones_are_refused() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    for name in ["old", "new"] {
        let meta = json!({"name": name, "labels": {"pool": name}});
        cluster.create("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": meta})).await;
    }
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let sets = cluster.api("apps/v1", "DaemonSet", "daemonsets", Some("default"));
    let mut set = workload("DaemonSet", json!({}));
    set["spec"]["template"]["spec"]["nodeSelector"] = json!({"pool": "old"});
    cluster.create("daemonsets", set).await;
    wait_for_all(&pods, |all| all.len() == 1).await;
    let moved = json!({"nodeSelector": {"pool": "new"}, "priorityClassName": "missing"});
    patch(&sets, "a", json!({"spec": {"template": {"spec": moved}}})).await;
    wait_for_all(&pods, <[Value]>::is_empty).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn empty_affinity_rolls_out_and_the_rollback_annotation_rolls_back() {
    let cluster = Cluster::start(|_| {}).await;
    let deployments = cluster.api("apps/v1", "Deployment", "deployments", Some("default"));
    let sets = cluster.api("apps/v1", "ReplicaSet", "replicasets", Some("default"));
    cluster.create("deployments", workload("Deployment", json!({"replicas": 0}))).await;
    for (change, revision) in [
        (json!({}), "1"),
        (json!({"spec": {"template": {"spec": {"affinity": {}}}}}), "2"),
        (json!({"metadata": {"annotations": {"deprecated.deployment.rollback.to": "0"}}}), "3"),
    ] {
        patch(&deployments, "a", change).await;
        wait_for(&deployments, "a", |found| {
            found["metadata"]["annotations"]["deployment.kubernetes.io/revision"] == revision
        })
        .await;
    }
    assert_eq!(list(&sets).await.len(), 2);
    cluster.end().await;
}
