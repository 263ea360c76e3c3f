//! Endpoints go with their Service, but may be created before it.

use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{object, wait_for_all};
use crate::support::Cluster;

fn has(all: &[Value], name: &str) -> bool {
    all.iter().any(|found| found["metadata"]["name"] == name)
}

/// Creates a Service with a selector, and waits for the controller to create its Endpoints.
async fn serve(cluster: &Cluster, name: &str) {
    let spec = json!({"spec": {"selector": {"app": "a"}, "ports": [{"port": 80}]}});
    cluster.create("services", object("v1", "Service", name, spec)).await;
    let endpoints = cluster.api("v1", "Endpoints", "endpoints", Some("default"));
    wait_for_all(&endpoints, |all| has(all, name)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_that_are_restored_before_their_service_are_kept() {
    let cluster = Cluster::start(|_| {}).await;
    serve(&cluster, "before").await;
    // Endpoints keep this label when the selector of their Service is removed.
    let restored = json!({
        "metadata": {"labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}},
        "subsets": [{"addresses": [{"ip": "192.0.2.7"}], "ports": [{"port": 80}]}],
    });
    cluster.create("endpoints", object("v1", "Endpoints", "db", restored)).await;
    serve(&cluster, "after").await;
    cluster
        .create("services", object("v1", "Service", "db", json!({"spec": {"ports": [{"port": 80}]}})))
        .await;
    let slices = cluster.api("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", Some("default"));
    wait_for_all(&slices, |all| all.iter().any(|slice| slice.to_string().contains("192.0.2.7"))).await;

    let services = cluster.api("v1", "Service", "services", Some("default"));
    for name in ["before", "after"] {
        services.delete(name, &DeleteParams::default()).await.unwrap();
    }
    let endpoints = cluster.api("v1", "Endpoints", "endpoints", Some("default"));
    wait_for_all(&endpoints, |all| has(all, "db") && !has(all, "before") && !has(all, "after")).await;
    cluster.end().await;
}
