//! RBAC decisions that depend on how a request or a review is turned into attributes.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;

use crate::support::{Caller, guarded_server};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// A server, its administrator, and the user `alice` with these rules in the whole cluster.
async fn granted(rules: Value) -> (Arc<ApiServer>, Caller, Caller) {
    let server = guarded_server().await;
    let (admin, alice) = (Caller::new(&server), Caller::of(&server, "alice", &[]));
    let role = json!({"metadata": {"name": "alice"}, "rules": rules});
    let binding = json!({"metadata": {"name": "alice"}, "subjects": [{"kind": "User", "name": "alice"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "alice"}});
    for (resource, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        let uri = format!("{RBAC}/{resource}");
        assert_eq!(admin.post(&uri, &object).await.code, 201);
        // A consistent list waits for the cache that the authorizer reads.
        assert_eq!(admin.get(&uri).await.code, 200);
    }
    (server, admin, alice)
}

#[tokio::test]
async fn a_review_may_name_the_subresource_in_the_resource() {
    let (_server, _, alice) =
        granted(json!([{"verbs": ["update"], "apiGroups": [""], "resources": ["pods/status"]}])).await;
    for (resource, subresource, allowed) in
        [("pods", "status", true), ("pods/status", "", true), ("pods", "", false)]
    {
        let review = json!({"spec": {"resourceAttributes":
            {"verb": "update", "resource": resource, "subresource": subresource}}});
        let answer = alice.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
        assert_eq!(answer.body["status"]["allowed"], allowed, "{resource} {subresource}");
    }
}

#[tokio::test]
async fn a_local_review_must_be_about_the_namespace_in_its_path() {
    let server = guarded_server().await;
    let admin = Caller::new(&server);
    let uri = "/apis/authorization.k8s.io/v1/namespaces/default/localsubjectaccessreviews";
    for (own, asked, code) in [("default", "default", 201), ("other", "default", 400), ("", "other", 422)] {
        let review = json!({"metadata": {"namespace": own},
            "spec": {"user": "alice", "resourceAttributes": {"namespace": asked}}});
        assert_eq!(admin.post(uri, &review).await.code, code, "{own} {asked}");
    }
}

#[tokio::test]
async fn creating_by_update_or_apply_needs_the_verb_create() {
    let (_server, admin, alice) =
        granted(json!([{"verbs": ["update", "patch"], "apiGroups": [""], "resources": ["endpoints"]}])).await;
    let uri = "/api/v1/namespaces/default/endpoints/a";
    let object = json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "a"}});
    for refused in [alice.put(uri, &object).await, alice.apply(uri, "test", &object).await] {
        assert_eq!(refused.code, 403, "{}", refused.body);
        assert!(refused.body["message"].as_str().unwrap().contains("cannot create resource \"endpoints\""));
    }
    assert_eq!(admin.put(uri, &object).await.code, 201);
    assert_eq!(alice.put(uri, &object).await.code, 200);
    assert_eq!(alice.apply(uri, "test", &object).await.code, 200);
}

#[tokio::test]
async fn escalation_is_checked_as_upstream() {
    let group = ["rbac.authorization.k8s.io"];
    let (_server, admin, alice) = granted(json!([
        {"verbs": ["create", "patch"], "apiGroups": group, "resources": ["clusterroles"]},
        {"verbs": ["escalate"], "apiGroups": group, "resources": ["clusterroles"], "resourceNames": ["own"]},
        {"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["*"]}]))
    .await;
    let roles = format!("{RBAC}/clusterroles");
    let role = |name: &str| {
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": name},
            "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"], "resourceNames": ["key"]}]})
    };
    assert_eq!(alice.post(&roles, &role("other")).await.code, 403, "`*` is no wildcard among names");
    assert_eq!(alice.post(&roles, &role("own")).await.code, 403, "a POST names no object");
    assert_eq!(alice.apply(&format!("{roles}/own"), "test", &role("own")).await.code, 201);
    let aggregated = json!({"metadata": {"name": "sum"},
        "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"a": "b"}}]}});
    assert_eq!(admin.post(&roles, &aggregated).await.code, 201);
    let label = json!({"metadata": {"labels": {"c": "d"}}});
    assert_eq!(alice.patch(&format!("{roles}/sum"), "merge-patch+json", &label).await.code, 403);
}
