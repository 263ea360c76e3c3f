//! The order in which the content of a namespace is deleted, and what is removed from a restored one.

use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{get, patch, wait_for};
use crate::support::Cluster;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_network_policy_outlives_the_pods_of_a_deleted_namespace() {
    let cluster = Cluster::start(|_| {}).await;
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    cluster.create("namespaces", namespace).await;
    cluster.account("shop").await;
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "deny", "namespace": "shop"}, "spec": {"podSelector": {}}});
    cluster.create("networkpolicies", policy).await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "namespace": "shop", "finalizers": ["example.com/hold"]},
        "spec": {"containers": [{"name": "c", "image": "i"}]}});
    cluster.create("pods", pod).await;

    let namespaces = cluster.api("v1", "Namespace", "namespaces", None);
    let policies = cluster.api("networking.k8s.io/v1", "NetworkPolicy", "networkpolicies", Some("shop"));
    namespaces.delete("shop", &DeleteParams::default()).await.unwrap();
    // The condition is written at the end of a pass.
    wait_for(&namespaces, "shop", |namespace| {
        let mut conditions = namespace["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["reason"] == "SomeResourcesRemain")
    })
    .await;
    assert!(get(&policies, "deny").await.is_object(), "the policy was deleted before the pod");

    let pods = cluster.api("v1", "Pod", "pods", Some("shop"));
    patch(&pods, "web", json!({"metadata": {"finalizers": null}})).await;
    wait_for(&policies, "deny", Value::is_null).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_slice_of_network_policy_peers_is_deleted() {
    let cluster = Cluster::start(|_| {}).await;
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}});
    cluster.create("namespaces", namespace).await;
    cluster.account("shop").await;
    // Backup tools remove owner references.
    let labels = json!({"endpointslice.kubernetes.io/managed-by": "network-policy-peers.isopod.dev"});
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {"name": "restored", "namespace": "shop", "labels": labels},
        "addressType": "IPv4", "endpoints": [{"addresses": ["10.42.0.2"]}]});
    cluster.create("endpointslices", slice).await;

    let slices = cluster.api("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", Some("shop"));
    wait_for(&slices, "restored", Value::is_null).await;
    cluster.end().await;
}
