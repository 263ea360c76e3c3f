//! Deployments, garbage collection and namespace deletion against the real API server.

use crate::support::{Cluster, eventually, list};
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

fn deployment(name: &str, replicas: i32, image: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": name, "namespace": "shop"},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}},
            "template": {"metadata": {"labels": {"app": name}},
                "spec": {"containers": [{"name": "c", "image": image}]}}},
    })
}

async fn create_namespace(cluster: &Cluster) {
    cluster
        .create("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}))
        .await;
}

/// Plays the kubelet: every pod is running and ready, every deleted pod is gone.
async fn simulate_kubelet(cluster: &Cluster) {
    let pods = cluster.api("v1", "Pod", "pods", Some("shop"));
    for pod in list(&pods).await {
        let name = pod["metadata"]["name"].as_str().unwrap();
        if !pod["metadata"]["deletionTimestamp"].is_null() {
            let now = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
            let _ = pods.delete(name, &now).await;
        } else if pod["status"]["phase"] != "Running" {
            let status = json!({"status": {"phase": "Running", "podIP": "10.42.0.9", "podIPs": [{"ip": "10.42.0.9"}],
                "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
            let _ = pods.patch_status(name, &PatchParams::default(), &Patch::Strategic(status)).await;
        }
    }
}

async fn rolled_out(cluster: &Cluster, replicas: i64, image: &str) {
    let deployments = cluster.api("apps/v1", "Deployment", "deployments", Some("shop"));
    let pods = cluster.api("v1", "Pod", "pods", Some("shop"));
    eventually("rollout", || async {
        simulate_kubelet(cluster).await;
        let status = list(&deployments).await[0]["status"].clone();
        let images: Vec<Value> =
            list(&pods).await.iter().map(|pod| pod["spec"]["containers"][0]["image"].clone()).collect();
        let progressed = status["conditions"]
            .as_array()
            .is_some_and(|all| all.iter().any(|c| c["reason"] == "NewReplicaSetAvailable"));
        let done = status["availableReplicas"] == replicas
            && status["updatedReplicas"] == replicas
            && status["replicas"] == replicas
            && images.len() == usize::try_from(replicas).unwrap()
            && images.iter().all(|have| have == image)
            && progressed;
        if done { Ok(()) } else { Err(format!("{status} {images:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deployment_rolls_out_updates_and_its_deletion_cascades() {
    let cluster = Cluster::start(|_| {}).await;
    create_namespace(&cluster).await;
    cluster.create("deployments", deployment("web", 3, "v1")).await;
    rolled_out(&cluster, 3, "v1").await;

    let deployments = cluster.api("apps/v1", "Deployment", "deployments", Some("shop"));
    let update = json!({"spec": {"replicas": 4, "template": {"spec": {"containers": [{"name": "c", "image": "v2"}]}}}});
    deployments.patch("web", &PatchParams::default(), &Patch::Strategic(update)).await.unwrap();
    rolled_out(&cluster, 4, "v2").await;
    let found = list(&deployments).await;
    assert_eq!(found[0]["metadata"]["annotations"]["deployment.kubernetes.io/revision"], "2");
    let sets = cluster.api("apps/v1", "ReplicaSet", "replicasets", Some("shop"));
    assert_eq!(list(&sets).await.len(), 2);
    let events = cluster.api("v1", "Event", "events", Some("shop"));
    eventually("events", || async {
        let seen: Vec<Value> = list(&events).await.iter().map(|event| event["message"].clone()).collect();
        let scaled =
            seen.iter().any(|m| m.as_str().is_some_and(|m| m.starts_with("Scaled up replica set web-")));
        let has_creation_event =
            seen.iter().any(|m| m.as_str().is_some_and(|m| m.starts_with("Created pod: web-")));
        if scaled && has_creation_event { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await;

    deployments.delete("web", &DeleteParams::background()).await.unwrap();
    let pods = cluster.api("v1", "Pod", "pods", Some("shop"));
    eventually("garbage", || async {
        simulate_kubelet(&cluster).await;
        let (sets, pods) = (list(&sets).await.len(), list(&pods).await.len());
        if (sets, pods) == (0, 0) { Ok(()) } else { Err(format!("{sets} sets, {pods} pods")) }
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn foreground_deletion_removes_dependents_and_orphan_keeps_them() {
    let cluster = Cluster::start(|_| {}).await;
    create_namespace(&cluster).await;
    let deployments = cluster.api("apps/v1", "Deployment", "deployments", Some("shop"));
    let sets = cluster.api("apps/v1", "ReplicaSet", "replicasets", Some("shop"));
    cluster.create("deployments", deployment("a", 1, "v1")).await;
    rolled_out(&cluster, 1, "v1").await;
    deployments.delete("a", &DeleteParams::orphan()).await.unwrap();
    eventually("orphaning", || async {
        let (left, sets) = (list(&deployments).await.len(), list(&sets).await);
        let cut = sets.len() == 1 && sets[0]["metadata"]["ownerReferences"].is_null();
        if left == 0 && cut { Ok(()) } else { Err(format!("{left} {sets:?}")) }
    })
    .await;
    // The same template again: the orphan is adopted, and no second set is made.
    cluster.create("deployments", deployment("a", 1, "v1")).await;
    eventually("adoption", || async {
        let sets = list(&sets).await;
        let owned = sets.len() == 1 && !sets[0]["metadata"]["ownerReferences"].is_null();
        if owned { Ok(()) } else { Err(format!("{sets:?}")) }
    })
    .await;
    // While a finalizer holds the pod, its owners must exist.
    let pods = cluster.api("v1", "Pod", "pods", Some("shop"));
    let finalizers = |list: Value| Patch::Merge(json!({"metadata": {"finalizers": list}}));
    let name = list(&pods).await[0]["metadata"]["name"].as_str().unwrap().to_owned();
    pods.patch(&name, &PatchParams::default(), &finalizers(json!(["example.com/hold"]))).await.unwrap();
    deployments.delete("a", &DeleteParams::foreground()).await.unwrap();
    eventually("deletion of the pod", || async {
        let pods = list(&pods).await;
        let is_terminating = |pod: &Value| !pod["metadata"]["deletionTimestamp"].is_null();
        if pods.len() == 1 && is_terminating(&pods[0]) { Ok(()) } else { Err(format!("{pods:?}")) }
    })
    .await;
    for owners in [list(&deployments).await, list(&sets).await] {
        let finalizers = Vec::from_iter(owners.iter().map(|owner| &owner["metadata"]["finalizers"]));
        assert_eq!(finalizers, [&json!(["foregroundDeletion"])]);
    }
    pods.patch(&name, &PatchParams::default(), &finalizers(json!(null))).await.unwrap();
    eventually("foreground deletion", || async {
        simulate_kubelet(&cluster).await;
        let (left, sets) = (list(&deployments).await.len(), list(&sets).await.len());
        if (left, sets) == (0, 0) { Ok(()) } else { Err(format!("{left} deployments, {sets} sets")) }
    })
    .await;
    assert_eq!(list(&pods).await, Vec::<Value>::new());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_gets_default_objects_and_is_deleted_with_its_content() {
    let cluster = Cluster::start(|_| {}).await;
    create_namespace(&cluster).await;
    let accounts = cluster.api("v1", "ServiceAccount", "serviceaccounts", Some("shop"));
    let maps = cluster.api("v1", "ConfigMap", "configmaps", Some("shop"));
    eventually("defaults", || async {
        let (accounts, maps) = (list(&accounts).await, list(&maps).await);
        let good = accounts.len() == 1
            && accounts[0]["metadata"]["name"] == "default"
            && maps.len() == 1
            && maps[0]["data"]["ca.crt"] == "PEM";
        if good { Ok(()) } else { Err(format!("{accounts:?} {maps:?}")) }
    })
    .await;
    cluster.create("deployments", deployment("web", 2, "v1")).await;
    // Admission protects a claim from deletion; the namespace must not wait for it for ever.
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {"name": "data", "namespace": "shop"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    cluster.create("persistentvolumeclaims", claim).await;
    cluster
        .create(
            "services",
            json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "namespace": "shop"},
                // Otherwise pods without a node, as these are, have no endpoints.
                "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}], "publishNotReadyAddresses": true}}),
        )
        .await;
    rolled_out(&cluster, 2, "v1").await;
    let slices = cluster.api("discovery.k8s.io/v1", "EndpointSlice", "endpointslices", Some("shop"));
    let endpoints = cluster.api("v1", "Endpoints", "endpoints", Some("shop"));
    eventually("endpoints", || async {
        let (slices, endpoints) = (list(&slices).await, list(&endpoints).await);
        let ready = slices.len() == 1
            && slices[0]["endpoints"].as_array().is_some_and(|all| all.len() == 2)
            && !endpoints.is_empty();
        if ready { Ok(()) } else { Err(format!("{slices:?} {endpoints:?}")) }
    })
    .await;

    let namespaces = cluster.api("v1", "Namespace", "namespaces", None);
    namespaces.delete("shop", &DeleteParams::default()).await.unwrap();
    eventually("namespace deletion", || async {
        simulate_kubelet(&cluster).await;
        match namespaces.get_opt("shop").await.unwrap() {
            None => Ok(()),
            Some(left) => Err(serde_json::to_string(&left).unwrap()),
        }
    })
    .await;
    assert!(list(&slices).await.is_empty() && list(&maps).await.is_empty());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_counts_devices_of_claims_and_pods() {
    let cluster = Cluster::start(|_| {}).await;
    create_namespace(&cluster).await;
    cluster.account("shop").await;
    let claim = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
        "metadata": {"name": "c", "namespace": "shop"},
        "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "count": 3}}]}}});
    cluster.create("resourceclaims", claim).await;
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "shop"},
        "spec": {"containers": [{"name": "c", "image": "i", "resources": {"limits": {"example.com/gpu": "1"}}}]}});
    cluster.create("pods", pod).await;
    let (by_class, extended) = ("gpu.deviceclass.resource.k8s.io/devices", "requests.example.com/gpu");
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q", "namespace": "shop"},
        "spec": {"hard": {by_class: "9", extended: "9"}}});
    cluster.create("resourcequotas", quota).await;
    let quotas = cluster.api("v1", "ResourceQuota", "resourcequotas", Some("shop"));
    let used = async |devices: &str, gpus: &str| {
        let wanted = json!({by_class: devices, extended: gpus});
        eventually("count", || async {
            let status = list(&quotas).await[0]["status"].clone();
            if status["used"] == wanted { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    };
    used("3", "1").await;
    let class = json!({"apiVersion": "resource.k8s.io/v1", "kind": "DeviceClass", "metadata": {"name": "gpu"},
        "spec": {"extendedResourceName": "example.com/gpu"}});
    cluster.create("deviceclasses", class).await;
    used("3", "4").await;
    let claims = cluster.api("resource.k8s.io/v1", "ResourceClaim", "resourceclaims", Some("shop"));
    claims.delete("c", &DeleteParams::default()).await.unwrap();
    used("0", "1").await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quota_usage_drops_when_any_counted_resource_is_deleted() {
    let cluster = Cluster::start(|_| {}).await;
    create_namespace(&cluster).await;
    let maps = cluster.api("v1", "ConfigMap", "configmaps", Some("shop"));
    // The cluster's certificate authority, which every namespace gets and which counts as well.
    eventually("the namespace has its defaults", || async {
        if list(&maps).await.len() == 1 { Ok(()) } else { Err("no ConfigMap".to_owned()) }
    })
    .await;
    let hard = json!({"configmaps": "9", "count/replicasets.apps": "9"});
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "q", "namespace": "shop"},
        "spec": {"hard": hard}});
    cluster.create("resourcequotas", quota).await;
    let quotas = cluster.api("v1", "ResourceQuota", "resourcequotas", Some("shop"));
    let used = async |maps: &str, sets: &str| {
        let wanted = json!({"configmaps": maps, "count/replicasets.apps": sets});
        eventually("count", || async {
            let status = list(&quotas).await[0]["status"].clone();
            if status["used"] == wanted { Ok(()) } else { Err(status.to_string()) }
        })
        .await;
    };
    used("1", "0").await;
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m", "namespace": "shop"}});
    cluster.create("configmaps", map).await;
    let set = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "r", "namespace": "shop"},
        "spec": {"replicas": 0, "selector": {"matchLabels": {"a": "b"}}, "template": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}}});
    cluster.create("replicasets", set).await;
    used("2", "1").await;
    let sets = cluster.api("apps/v1", "ReplicaSet", "replicasets", Some("shop"));
    maps.delete("m", &DeleteParams::default()).await.unwrap();
    sets.delete("r", &DeleteParams::default()).await.unwrap();
    used("1", "0").await;
    cluster.end().await;
}
