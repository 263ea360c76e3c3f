//! `metrics.k8s.io`, served from kubelet metrics as kubectl and autoscalers request it.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use crate::support::Caller;
use crate::tunnel::cluster;
use isopod_api::json;
use isopod_api::release::{Release, Selection};

const GROUP: &str = "/apis/metrics.k8s.io/v1beta1";

#[tokio::test]
async fn node_and_pod_metrics_are_served_from_kubelet_metrics() {
    let server = cluster().await;
    let caller = Caller::new(&server);
    let patch = [("content-type", "application/merge-patch+json")];
    let running = json!({"metadata": {"labels": {"app": "web"}}, "status": {"phase": "Running"}});
    let path = "/api/v1/namespaces/default/pods/p/status";
    assert_eq!(caller.send("PATCH", path, &patch, running.to_string().into_bytes()).await.code, 200);

    // A node whose status is Unknown is not scraped.
    let mut lost = caller.get("/api/v1/nodes/n").await.body;
    lost["metadata"] = json!({"name": "lost"});
    lost["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    assert_eq!(caller.post("/api/v1/nodes", &lost).await.code, 201);

    let groups = caller.get("/apis").await.body["groups"].as_array().unwrap().clone();
    let group = groups.iter().find(|group| group["name"] == "metrics.k8s.io").unwrap();
    assert_eq!(group["preferredVersion"]["version"], "v1beta1");

    // Clients that prefer protobuf read JSON too.
    let accept = [("accept", "application/vnd.kubernetes.protobuf,application/json")];
    let nodes = caller.send("GET", &format!("{GROUP}/nodes"), &accept, vec![]).await;
    assert_eq!(nodes.headers["content-type"], "application/json");
    assert_eq!((&nodes.body["kind"], &nodes.body["items"][1]), (&json!("NodeMetricsList"), &json!(null)));
    let node = &nodes.body["items"][0];
    assert_eq!(node["metadata"]["name"], "n");
    assert_eq!(node["usage"], json!({"cpu": "500m", "memory": "2Mi"}));
    assert_eq!((&node["window"], &node["timestamp"]), (&json!("2s"), &json!("1970-01-01T00:00:04Z")));

    let pods = format!("{GROUP}/namespaces/default/pods");
    for (path, count) in [
        (format!("{GROUP}/pods"), 1),
        (format!("{pods}?labelSelector=app%3Dweb"), 1),
        (format!("{pods}?labelSelector=app%3Ddb"), 0),
        (format!("{GROUP}/namespaces/other/pods"), 0),
    ] {
        assert_eq!(caller.get(&path).await.body["items"].as_array().unwrap().len(), count, "{path}");
    }
    let pod = caller.get(&format!("{pods}/p")).await.body;
    assert_eq!((&pod["kind"], &pod["metadata"]["labels"]), (&json!("PodMetrics"), &json!({"app": "web"})));
    assert_eq!(pod["containers"], json!([{"name": "c", "usage": {"cpu": "250m", "memory": "1Mi"}}]));
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let rows = caller.send("GET", &pods, &table, vec![]).await.body;
    assert_eq!(rows["rows"][0]["cells"], json!(["p", "250m", "1Mi", "2s"]));

    assert_eq!(caller.get(&format!("{pods}/absent")).await.code, 404);
    assert_eq!(caller.get(&format!("{GROUP}/nodes/absent")).await.code, 404);
    assert_eq!(caller.post(&format!("{GROUP}/nodes"), &json!({})).await.code, 405);
    server.stop();
}

#[tokio::test]
async fn metrics_are_served_in_both_versions_of_v1_37() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let server = cluster().await;
    let caller = Caller::new(&server);
    assert_eq!(caller.get("/apis/metrics.k8s.io").await.body["preferredVersion"]["version"], "v1");
    for version in ["metrics.k8s.io/v1", "metrics.k8s.io/v1beta1"] {
        let nodes = format!("/apis/{version}/nodes");
        let list = caller.get(&nodes).await.body;
        assert!(list["apiVersion"] == version && list["items"][0]["apiVersion"] == version, "{list}");
        assert_eq!(list["items"][0]["usage"]["memory"], "2Mi");
        let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
        assert_eq!(caller.send("GET", &nodes, &table, vec![]).await.body["rows"][0]["cells"][0], "n");
    }
    server.stop();
}
