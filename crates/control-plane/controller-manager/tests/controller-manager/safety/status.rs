//! A failed step does not suppress the status update.

use serde_json::json;

use super::{object, template, wait_for};
use crate::support::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn daemonset_and_statefulset_report_status_when_pods_are_refused() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.create("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}})).await;
    let mut refused = template("a");
    refused["spec"]["priorityClassName"] = json!("missing");
    let spec = json!({"spec": {"selector": {"matchLabels": {"app": "a"}}, "template": refused}});
    for (kind, plural, field, count) in [
        ("DaemonSet", "daemonsets", "desiredNumberScheduled", 1),
        ("StatefulSet", "statefulsets", "replicas", 0),
    ] {
        cluster.create(plural, object("apps/v1", kind, plural, spec.clone())).await;
        let sets = cluster.api("apps/v1", kind, plural, Some("default"));
        wait_for(&sets, plural, |set| {
            set["status"]["observedGeneration"] == 1 && set["status"][field] == count
        })
        .await;
    }
    cluster.end().await;
}
