//! Controllers find objects through indexes, and must reach the same ones as with a scan of the namespace.

use serde_json::{Value, json};

use super::{object, patch, template, wait_for, wait_for_all};
use crate::support::Cluster;

async fn create_pod(cluster: &Cluster, name: &str, labels: Value) {
    let pod = json!({"metadata": {"labels": labels}, "spec": template("")["spec"]});
    cluster.create("pods", object("v1", "Pod", name, pod)).await;
}

fn owner(pod: &Value) -> &Value {
    &pod["metadata"]["ownerReferences"][0]["name"]
}

/// `selector` requires the labels `app=a` and `tier=t`.
async fn adopts_and_releases(api_version: &str, kind: &str, plural: &str, selector: Value) {
    let mut cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let labels = json!({"app": "a", "tier": "t"});
    create_pod(&cluster, "early", json!({"aaa": "x", "app": "a", "tier": "t"})).await;
    create_pod(&cluster, "late", json!({"app": "a"})).await;
    // So that the controllers know both pods before they see the set.
    cluster.restart_controllers(|_| {}, async |_| {}).await;
    let mut template = template("a");
    template["metadata"]["labels"] = labels.clone();
    let spec = json!({"replicas": 2, "selector": selector, "template": template});
    cluster.create(plural, object(api_version, kind, "set", json!({"spec": spec}))).await;
    let sets = cluster.api(api_version, kind, plural, Some("default"));
    wait_for(&pods, "early", |pod| owner(pod) == "set").await;
    wait_for(&sets, "set", |set| set["status"]["replicas"] == 2).await;
    wait_for(&pods, "late", |pod| pod.is_object() && owner(pod).is_null()).await;

    patch(&pods, "early", json!({"metadata": {"labels": {"tier": "other"}}})).await;
    wait_for(&pods, "early", |pod| pod.is_object() && owner(pod).is_null()).await;
    wait_for_all(&pods, |all| all.len() == 4).await;

    // Once adopted, it is one pod too many.
    patch(&pods, "late", json!({"metadata": {"labels": labels}})).await;
    let is_owned = |pod: &&Value| owner(pod) == "set";
    wait_for_all(&pods, |all| all.len() == 3 && all.iter().filter(is_owned).count() == 2).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replicaset_with_labels_adopts_and_releases() {
    let selector = json!({"matchLabels": {"app": "a", "tier": "t"}});
    adopts_and_releases("apps/v1", "ReplicaSet", "replicasets", selector).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replicaset_with_expressions_adopts_and_releases() {
    let term = |key: &str, value: &str| json!({"key": key, "operator": "In", "values": [value]});
    let selector = json!({"matchExpressions": [term("app", "a"), term("tier", "t")]});
    adopts_and_releases("apps/v1", "ReplicaSet", "replicasets", selector).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replication_controller_adopts_and_releases() {
    let selector = json!({"app": "a", "tier": "t"});
    adopts_and_releases("v1", "ReplicationController", "replicationcontrollers", selector).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_and_pdbs_follow_pod_label_changes() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let endpoints = cluster.api("v1", "Endpoints", "endpoints", Some("default"));
    let budgets = cluster.api("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", Some("default"));
    let service = json!({"spec": {"selector": {"app": "a", "tier": "t"}, "ports": [{"port": 80}]}});
    cluster.create("services", object("v1", "Service", "s", service)).await;
    let tier = json!({"matchExpressions": [{"key": "tier", "operator": "Exists"}]});
    for (name, selector) in [("all", json!({})), ("tier", tier)] {
        let spec = json!({"spec": {"minAvailable": 1, "selector": selector}});
        cluster.create("poddisruptionbudgets", object("policy/v1", "PodDisruptionBudget", name, spec)).await;
    }
    create_pod(&cluster, "p", json!({"app": "a"})).await;
    let address = json!({"status": {"podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}]}});
    pods.patch_status("p", &Default::default(), &kube::api::Patch::Merge(address)).await.unwrap();
    wait_for(&budgets, "all", |budget| budget["status"]["expectedPods"] == 1).await;
    for (tier, count) in [(json!("t"), 1), (Value::Null, 0)] {
        patch(&pods, "p", json!({"metadata": {"labels": {"tier": tier}}})).await;
        wait_for(&budgets, "tier", |budget| budget["status"]["expectedPods"].as_i64().unwrap_or(0) == count)
            .await;
        wait_for(&endpoints, "s", |found| found.to_string().contains("10.0.0.1") == (count == 1)).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paced_replicaset_misses_no_change() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let spec = json!({"replicas": 40, "selector": {"matchLabels": {"app": "a"}}, "template": template("a")});
    cluster.create("replicasets", object("apps/v1", "ReplicaSet", "set", json!({"spec": spec}))).await;
    let sets = cluster.api("apps/v1", "ReplicaSet", "replicasets", Some("default"));
    wait_for(&sets, "set", |set| set["status"]["replicas"] == 40).await;
    patch(&sets, "set", json!({"spec": {"replicas": 35}})).await;
    wait_for(&sets, "set", |set| set["status"]["replicas"] == 35).await;
    cluster.end().await;
}
