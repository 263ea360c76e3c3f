//! What starts a pass of an HPA before its period has ended.

use crate::support::{Cluster, eventually, list};
use isopod_api::release::{Gate, Release, Selection};
use serde_json::{Value, json};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_is_marked_as_soon_as_it_and_its_workload_exist() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_36).with_gate(Gate::HPAScaleToZero, true).apply();
    let cluster = Cluster::start(|config| config.autoscaling.sync_period = Duration::from_secs(3600)).await;
    let autoscalers =
        cluster.api("autoscaling/v2", "HorizontalPodAutoscaler", "horizontalpodautoscalers", Some("default"));
    let slices = cluster.api("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", Some("default"));
    for (name, is_service_last) in [("a", true), ("b", false)] {
        let object = |version: &str, kind: &str, spec: Value| {
            let metadata = json!({"name": name, "namespace": "default"});
            json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
        };
        let template = json!({"metadata": {"labels": {"app": name}},
            "spec": {"containers": [{"name": "c", "image": "i"}]}});
        let workload = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
        let mut parts = [
            ("services", object("v1", "Service", json!({"ports": [{"port": 80}]}))),
            ("deployments", object("apps/v1", "Deployment", workload)),
        ];
        parts.rotate_left(is_service_last.into());
        let [first, last] = parts;
        cluster.create(first.0, first.1).await;
        let metric = json!({"type": "Object", "object": {"metric": {"name": "active_connections"},
            "describedObject": {"apiVersion": "v1", "kind": "Service", "name": name},
            "target": {"type": "AverageValue", "averageValue": "10"}}});
        let spec = json!({"minReplicas": 0, "maxReplicas": 2, "metrics": [metric],
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": name}});
        cluster
            .create("horizontalpodautoscalers", object("autoscaling/v2", "HorizontalPodAutoscaler", spec))
            .await;
        eventually("the first pass", || async {
            let all = list(&autoscalers).await;
            let has_status = |one: &Value| one["status"]["conditions"].is_array();
            if all.iter().all(has_status) { Ok(()) } else { Err(format!("{all:?}")) }
        })
        .await;
        cluster.create(last.0, last.1).await;
        eventually("the marker", || async {
            let (all, prefix) = (list(&slices).await, format!("{name}-hpa-"));
            let is_marker = |slice: &Value| slice["metadata"]["name"].as_str().unwrap().starts_with(&prefix);
            if all.iter().any(is_marker) { Ok(()) } else { Err(format!("{all:?}")) }
        })
        .await;
    }
    cluster.end().await;
}
