//! Tests of DaemonSets and StatefulSets on nodes without kubelets.

use crate::support::{Cluster, eventually, list};
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

async fn node(cluster: &Cluster, name: &str) {
    let object = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
    cluster.create("nodes", object).await;
    let nodes = cluster.api("v1", "Node", "nodes", None);
    let now = jiff::Timestamp::now().to_string();
    let status = json!({"status": {"conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady",
        "message": "ok", "lastHeartbeatTime": now, "lastTransitionTime": now}]}});
    nodes.patch_status(name, &PatchParams::default(), &Patch::Strategic(status)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn daemonset_and_statefulset_pods_count_in_pdb_and_quota_status() {
    let cluster = Cluster::start(|_| {}).await;
    for name in ["one", "two"] {
        node(&cluster, name).await;
    }
    let template = |app: &str| json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}});
    let set = |kind: &str, app: &str, extra: Value| {
        let mut value = json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": app, "namespace": "default"},
            "spec": {"selector": {"matchLabels": {"app": app}}, "template": template(app)}});
        for (key, inner) in extra.as_object().unwrap() {
            value["spec"][key] = inner.clone();
        }
        value
    };
    cluster.create("daemonsets", set("DaemonSet", "agent", json!({}))).await;
    cluster
        .create("statefulsets", set("StatefulSet", "db", json!({"replicas": 2, "serviceName": "db"})))
        .await;
    let budget = json!({"apiVersion": "policy/v1", "kind": "PodDisruptionBudget",
        "metadata": {"name": "db", "namespace": "default"},
        "spec": {"maxUnavailable": 1, "selector": {"matchLabels": {"app": "db"}}}});
    cluster.create("poddisruptionbudgets", budget).await;
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q", "namespace": "default"},
        "spec": {"hard": {"pods": "10"}}});
    cluster.create("resourcequotas", quota).await;
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let budgets = cluster.api("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets", Some("default"));
    let quotas = cluster.api("v1", "ResourceQuota", "resourcequotas", Some("default"));
    eventually("sets", || async {
        let found = list(&pods).await;
        let mut names = Vec::new();
        for pod in &found {
            let name = pod["metadata"]["name"].as_str().unwrap();
            names.push(
                name.rsplit_once('-').filter(|(parent, _)| *parent == "agent").map_or(name, |(p, _)| p),
            );
            let status = json!({"status": {"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
            let _ = pods.patch_status(name, &PatchParams::default(), &Patch::Strategic(status)).await;
        }
        names.sort_unstable();
        let allowed = list(&budgets).await[0]["status"]["disruptionsAllowed"].clone();
        let used = list(&quotas).await[0]["status"]["used"]["pods"].clone();
        let done = names == ["agent", "agent", "db-0", "db-1"] && allowed == 1 && used == "4";
        if done { Ok(()) } else { Err(format!("{names:?} allowed {allowed} used {used}")) }
    })
    .await;
    cluster.end().await;
}
