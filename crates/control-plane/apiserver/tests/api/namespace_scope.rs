//! Permissions in one namespace reach nothing outside it.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;

use crate::custom_resources::established;
use crate::support::{Caller, guarded_server};

async fn create(admin: &Caller, uri: &str, object: Value) {
    let answer = admin.post(uri, &object).await;
    assert_eq!(answer.code, 201, "{uri}: {}", answer.body);
}

/// A server with the namespaces `a` and `b`, its administrator, and a user who may do everything in `a`.
async fn tenants() -> (Arc<ApiServer>, Caller, Caller) {
    let server = guarded_server().await;
    let (admin, tenant) = (Caller::new(&server), Caller::of(&server, "tenant", &[]));
    for name in ["a", "b"] {
        create(&admin, "/api/v1/namespaces", json!({"metadata": {"name": name}})).await;
    }
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/a/rolebindings";
    let binding = json!({"metadata": {"name": "tenant"}, "subjects": [{"kind": "User", "name": "tenant"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    create(&admin, bindings, binding).await;
    // A consistent list waits for the cache that the authorizer reads.
    for uri in [bindings, "/apis/rbac.authorization.k8s.io/v1/clusterroles"] {
        assert_eq!(admin.get(uri).await.code, 200);
    }
    (server, admin, tenant)
}

/// Asserts that no verb reaches the object `b` of a cluster-scoped resource through the namespace `a`.
async fn assert_not_served_in_a_namespace(tenant: &Caller, group: &str, plural: &str, new: &Value) {
    let collection = format!("{group}/namespaces/a/{plural}");
    let object = format!("{collection}/b");
    let label = json!({"metadata": {"labels": {"changed": "yes"}}});
    for (verb, answer) in [
        ("get", tenant.get(&object).await),
        ("list", tenant.get(&collection).await),
        ("list by name", tenant.get(&format!("{collection}?fieldSelector=metadata.name%3Da")).await),
        ("watch", tenant.get(&format!("{collection}?watch=1&timeoutSeconds=1")).await),
        ("create", tenant.post(&collection, new).await),
        ("patch", tenant.patch(&object, "merge-patch+json", &label).await),
        ("patch status", tenant.patch(&format!("{object}/status"), "merge-patch+json", &label).await),
        ("delete", tenant.delete(&object, &Value::Null).await),
        ("deletecollection", tenant.delete(&collection, &Value::Null).await),
    ] {
        assert_eq!(answer.code, 404, "{verb} {collection}: {}", answer.body);
    }
}

#[tokio::test]
async fn a_cluster_scoped_resource_is_not_served_in_a_namespace() {
    let (server, admin, tenant) = tenants().await;
    let version = json!({"name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
        "schema": {"openAPIV3Schema": {"type": "object"}}});
    let definition = json!({"metadata": {"name": "widgets.example.com"}, "spec": {"group": "example.com",
        "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget"}, "versions": [version]}});
    create(&admin, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition).await;
    established(&admin, "widgets.example.com").await;
    for (group, api_version, plural, kind) in
        [("/api/v1", "v1", "nodes", "Node"), ("/apis/example.com/v1", "example.com/v1", "widgets", "Widget")]
    {
        let object =
            |name: &str| json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}});
        create(&admin, &format!("{group}/{plural}"), object("b")).await;
        assert_eq!(tenant.get(&format!("{group}/{plural}/b")).await.code, 403);
        assert_not_served_in_a_namespace(&tenant, group, plural, &object("c")).await;
    }
    server.stop();
}

#[tokio::test]
async fn a_namespace_is_not_served_in_another_namespace() {
    let (server, _, tenant) = tenants().await;
    assert_eq!(tenant.get("/api/v1/namespaces/a").await.code, 200);
    assert_eq!(tenant.get("/api/v1/namespaces/a/status").await.code, 200);
    assert_eq!(tenant.get("/api/v1/namespaces/b").await.code, 403);
    let new = json!({"metadata": {"name": "c"}});
    assert_not_served_in_a_namespace(&tenant, "/api/v1", "namespaces", &new).await;
    server.stop();
}

#[tokio::test]
async fn a_continue_token_of_another_namespace_is_refused() {
    let (server, admin, tenant) = tenants().await;
    let secrets = |namespace: &str| format!("/api/v1/namespaces/{namespace}/secrets");
    for (namespace, code) in [("a", 200), ("b", 400)] {
        for name in ["first", "second"] {
            create(&admin, &secrets(namespace), json!({"metadata": {"name": name}})).await;
        }
        let page = admin.get(&format!("{}?limit=1", secrets(namespace))).await.body;
        let token = page["metadata"]["continue"].as_str().unwrap();
        let answer = tenant.get(&format!("{}?continue={token}", secrets("a"))).await;
        assert_eq!(answer.code, code, "{namespace}: {}", answer.body);
    }
    server.stop();
}
