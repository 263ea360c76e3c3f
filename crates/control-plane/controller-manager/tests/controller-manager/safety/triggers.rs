//! The cluster-level controllers react to every change that concerns them, and RBAC permits their writes.

use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::live_reads::FixedToken;
use super::{controller_ref, get, object, patch, wait_for, wait_for_all};
use crate::support::Cluster;

/// An object outside the default namespace.
fn in_namespace(mut object: Value, namespace: Option<&str>) -> Value {
    object["metadata"]["namespace"] = json!(namespace);
    object
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_info_is_signed_nodes_get_a_ttl_and_roles_are_aggregated() {
    let cluster = Cluster::start(|_| {}).await;
    let maps = cluster.api("v1", "ConfigMap", "configmaps", Some("kube-public"));
    let map = object("v1", "ConfigMap", "cluster-info", json!({"data": {"kubeconfig": "k"}}));
    cluster.create("configmaps", in_namespace(map, Some("kube-public"))).await;
    let token = json!({"type": "bootstrap.kubernetes.io/token",
        "stringData": {"token-id": "abcdef", "token-secret": "s", "usage-bootstrap-signing": "true"}});
    let token = object("v1", "Secret", "bootstrap-token-abcdef", token);
    cluster.create("secrets", in_namespace(token, Some("kube-system"))).await;
    wait_for(&maps, "cluster-info", |found| found["data"]["jws-kubeconfig-abcdef"].is_string()).await;
    let secrets = cluster.api("v1", "Secret", "secrets", Some("kube-system"));
    secrets.delete("bootstrap-token-abcdef", &DeleteParams::default()).await.unwrap();
    wait_for(&maps, "cluster-info", |found| found["data"] == json!({"kubeconfig": "k"})).await;

    cluster.create("nodes", in_namespace(object("v1", "Node", "n", json!({})), None)).await;
    let nodes = cluster.api("v1", "Node", "nodes", None);
    wait_for(&nodes, "n", |found| found["metadata"]["annotations"]["node.alpha.kubernetes.io/ttl"] == "0")
        .await;

    let role =
        |name, rest| in_namespace(object("rbac.authorization.k8s.io/v1", "ClusterRole", name, rest), None);
    let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]);
    cluster
        .create("clusterroles", role("part", json!({"metadata": {"labels": {"a": "b"}}, "rules": rules})))
        .await;
    let sum = json!({"aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]}});
    cluster.create("clusterroles", role("sum", sum)).await;
    let roles = cluster.api("rbac.authorization.k8s.io/v1", "ClusterRole", "clusterroles", None);
    wait_for(&roles, "sum", |found| found["rules"] == rules && found["aggregationRule"].is_object()).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unused_legacy_token_is_deleted_and_unlisted_from_its_account() {
    let mut cluster = Cluster::start(|config| config.controllers.clear()).await;
    let secrets = cluster.api("v1", "Secret", "secrets", Some("default"));
    let accounts = cluster.api("v1", "ServiceAccount", "serviceaccounts", Some("default"));
    let maps = cluster.api("v1", "ConfigMap", "configmaps", Some("kube-system"));
    let tracking = "kube-apiserver-legacy-service-account-token-tracking";
    patch(&maps, tracking, json!({"data": {"since": "2000-01-01"}})).await;
    let listed = json!({"secrets": [{"name": "unused"}, {"name": "invalid"}]});
    cluster.create("serviceaccounts", object("v1", "ServiceAccount", "bot", listed)).await;
    let label = "kubernetes.io/legacy-token-invalid-since";
    for (name, labels) in
        [("unused", json!({})), ("invalid", json!({label: "2000-01-01"})), ("manual", json!({}))]
    {
        let rest = json!({"type": "kubernetes.io/service-account-token",
            "metadata": {"labels": labels, "annotations": {"kubernetes.io/service-account.name": "bot"}}});
        cluster.create("secrets", object("v1", "Secret", name, rest)).await;
    }
    let cleaner = |config: &mut isopod_controller_manager::Config| {
        config.legacy_token_clean_up_period = Default::default()
    };
    cluster.restart_controllers(cleaner, async |_| {}).await;
    wait_for(&secrets, "invalid", Value::is_null).await;
    wait_for(&secrets, "unused", |found| found["metadata"]["labels"][label].is_string()).await;
    assert!(get(&secrets, "manual").await["metadata"]["labels"][label].is_null());

    cluster
        .restart_controllers(
            |config| config.token_signer = Some(std::sync::Arc::new(FixedToken)),
            async |_| {},
        )
        .await;
    wait_for(&secrets, "unused", |found| found["data"]["token"].is_string()).await;
    secrets.delete("unused", &DeleteParams::default()).await.unwrap();
    wait_for(&accounts, "bot", |found| found["secrets"] == json!([{"name": "invalid"}])).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quota_is_freed_without_the_garbage_collector_and_kept_while_an_api_is_down() {
    let cluster = Cluster::start(|config| config.controllers.push("-garbagecollector".to_owned())).await;
    let quotas = cluster.api("v1", "ResourceQuota", "resourcequotas", Some("default"));
    let quota = json!({"spec": {"hard": {"count/secrets": "5"}}});
    cluster.create("secrets", object("v1", "Secret", "s", json!({}))).await;
    cluster.create("resourcequotas", object("v1", "ResourceQuota", "q", quota)).await;
    wait_for(&quotas, "q", |found| found["status"]["used"]["count/secrets"] == "1").await;
    cluster
        .api("v1", "Secret", "secrets", Some("default"))
        .delete("s", &DeleteParams::default())
        .await
        .unwrap();
    wait_for(&quotas, "q", |found| found["status"]["used"]["count/secrets"] == "0").await;

    let spec = json!({"spec": {"group": "down.example.com", "version": "v1", "groupPriorityMinimum": 100,
        "versionPriority": 100, "service": {"namespace": "default", "name": "missing"}}});
    let down = object("apiregistration.k8s.io/v1", "APIService", "v1.down.example.com", spec);
    cluster.create("apiservices", in_namespace(down, None)).await;
    crate::support::eventually("stale discovery", || async {
        let groups = format!("{:?}", cluster.client.list_api_groups_aggregated().await.unwrap());
        if groups.contains("Stale") { Ok(()) } else { Err("all groups are current".to_owned()) }
    })
    .await;
    let name = "count/things.down.example.com";
    // First the limit: a recount drops the usage of what has none.
    patch(&quotas, "q", json!({"spec": {"hard": {name: "5"}}})).await;
    wait_for(&quotas, "q", |found| found["status"]["hard"][name] == "5").await;
    let used = Patch::Merge(json!({"status": {"used": {name: "3"}}}));
    quotas.patch_status("q", &PatchParams::default(), &used).await.unwrap();
    patch(&quotas, "q", json!({"spec": {"hard": {name: "6"}}})).await;
    wait_for(&quotas, "q", |found| found["status"]["hard"][name] == "6").await;
    assert_eq!(get(&quotas, "q").await["status"]["used"][name], "3");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_in_another_namespace_is_reported() {
    let cluster = Cluster::start(|_| {}).await;
    let owner = in_namespace(object("v1", "ConfigMap", "owner", json!({})), Some("kube-system"));
    let rest = json!({"metadata": {"ownerReferences": [controller_ref(&cluster.create("configmaps", owner).await)]}});
    cluster.create("configmaps", object("v1", "ConfigMap", "dependent", rest)).await;
    let events = cluster.api("v1", "Event", "events", Some("default"));
    wait_for_all(&events, |all| all.iter().any(|event| event["reason"] == "OwnerRefInvalidNamespace")).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_gets_claims_from_late_templates_and_is_evicted_by_device_taint() {
    let cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let entries = json!([{"name": "a", "resourceClaimTemplateName": "a"}, {"name": "b", "resourceClaimTemplateName": "b"}]);
    let spec = json!({"spec": {"containers": [{"name": "c", "image": "i"}], "resourceClaims": entries}});
    let pod = cluster.create("pods", object("v1", "Pod", "p", spec)).await;
    let requests = json!({"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c"}}]}});
    for (index, name) in ["a", "b"].into_iter().enumerate() {
        let template =
            object("resource.k8s.io/v1", "ResourceClaimTemplate", name, json!({"spec": {"spec": requests}}));
        cluster.create("resourceclaimtemplates", template).await;
        wait_for(&pods, "p", |found| found["status"]["resourceClaimStatuses"][index].is_object()).await;
    }

    let slice = json!({"spec": {"driver": "x.example.com", "allNodes": true,
        "pool": {"name": "q", "generation": 1, "resourceSliceCount": 1},
        "devices": [{"name": "v", "taints": [{"key": "k", "effect": "NoExecute"}]}]}});
    cluster
        .create(
            "resourceslices",
            in_namespace(object("resource.k8s.io/v1", "ResourceSlice", "s", slice), None),
        )
        .await;
    let found = get(&pods, "p").await;
    let claim = found["status"]["resourceClaimStatuses"][0]["resourceClaimName"].as_str().unwrap();
    let result = json!({"driver": "x.example.com", "pool": "q", "device": "v", "request": "r"});
    let status = json!({"status": {"allocation": {"devices": {"results": [result]}},
        "reservedFor": [{"resource": "pods", "name": "p", "uid": pod.metadata.uid}]}});
    let claims = cluster.api("resource.k8s.io/v1", "ResourceClaim", "resourceclaims", Some("default"));
    claims.patch_status(claim, &PatchParams::default(), &Patch::Merge(status)).await.unwrap();
    let binding = object("v1", "Binding", "p", json!({"target": {"name": "n"}})).to_string().into_bytes();
    let bind = http::Request::post("/api/v1/namespaces/default/pods/p/binding");
    let bind = bind.header("content-type", "application/json").body(binding).unwrap();
    cluster.client.request_text(bind).await.unwrap();
    wait_for(&pods, "p", |found| found.is_null() || found["metadata"]["deletionTimestamp"].is_string()).await;
    cluster.end().await;
}
