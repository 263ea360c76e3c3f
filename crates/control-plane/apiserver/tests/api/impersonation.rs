//! Constrained and legacy impersonation under RBAC.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_api::identity::UserInfo;
use isopod_api::release::{Release, Selection};
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;

use crate::support::{ApiResponse, Caller, guarded_server};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const AUTHENTICATION: &str = "authentication.k8s.io";

/// A caller on node `n1` that may use `verb` on `identities`, and `verb_on` on self-reviews.
async fn agent(server: &Arc<ApiServer>, name: &str, verb: &str, identities: Value, verb_on: &str) -> Caller {
    let mut user = UserInfo::service_account("default", name, "");
    user.extra.insert("authentication.kubernetes.io/node-name".into(), vec!["n1".into()]);
    let mut rule = identities;
    rule["verbs"] = json!([verb]);
    rule["apiGroups"] = json!([if verb == "impersonate" { "" } else { AUTHENTICATION }]);
    let on = json!({"verbs": [verb_on], "apiGroups": [AUTHENTICATION], "resources": ["selfsubjectreviews"]});
    let role = json!({"metadata": {"name": name}, "rules": [rule, on]});
    let binding = json!({"metadata": {"name": name}, "roleRef": {"kind": "ClusterRole", "name": name},
        "subjects": [{"kind": "User", "name": user.name}]});
    let admin = Caller::new(server);
    assert_eq!(admin.post(&format!("{RBAC}/clusterroles"), &role).await.code, 201);
    assert_eq!(admin.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.code, 201);
    Caller(server.in_process(user))
}

async fn review(caller: &Caller, user: &str, more: &[(&str, &str)]) -> ApiResponse {
    let headers = [&[("content-type", "application/json"), ("impersonate-user", user)], more].concat();
    caller.send("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews", &headers, b"{}".to_vec()).await
}

async fn groups(caller: &Caller, user: &str, more: &[(&str, &str)]) -> Value {
    let response = review(caller, user, more).await;
    assert_eq!(response.body["status"]["userInfo"]["username"], user, "{}", response.body);
    response.body["status"]["userInfo"]["groups"].clone()
}

#[tokio::test]
async fn a_user_is_impersonated_only_for_the_permitted_requests() {
    let server = guarded_server().await;
    let identities = json!({"resources": ["users", "groups", "userextras/a.io/k", "userextras/k"]});
    let caller =
        agent(&server, "a", "impersonate:user-info", identities, "impersonate-on:user-info:create").await;
    let more = [("impersonate-group", "dev"), ("impersonate-extra-a.io%2fk", "v")];
    assert_eq!(groups(&caller, "bob", &more).await, json!(["dev", "system:authenticated"]));
    let other = caller.send("GET", "/version", &[("impersonate-user", "bob")], Vec::new()).await;
    assert!(other.body["message"].as_str().unwrap().contains("cannot impersonate-on:user-info:get path"));
    for (user, more, why) in [
        ("bob", &[("impersonate-group", "system:masters")][..], "the system:masters group is not allowed"),
        ("bob", &[("impersonate-extra-k", "v")], "an invalid key in extra"),
        ("bob", &[("impersonate-uid", "1")], "cannot impersonate:user-info resource \"uids\""),
        ("system:node:n2", &[], "cannot impersonate-on:arbitrary-node:create"),
        ("system:node:n2", &[("impersonate-group", "system:nodes")], "cannot impersonate resource \"users\""),
        ("system:serviceaccount:default:b", &[], "cannot impersonate-on:serviceaccount:create"),
    ] {
        let refused = review(&caller, user, more).await;
        assert!(
            refused.code == 403 && refused.body["message"].as_str().unwrap().contains(why),
            "{}",
            refused.body
        );
    }
    server.stop();
}

#[tokio::test]
async fn nodes_and_service_accounts_get_their_fixed_groups() {
    let server = guarded_server().await;
    let of_nodes = json!(["system:nodes", "system:authenticated"]);
    let nodes = json!({"resources": ["nodes"]});
    let own =
        agent(&server, "own", "impersonate:associated-node", nodes, "impersonate-on:associated-node:create")
            .await;
    assert_eq!(groups(&own, "system:node:n1", &[]).await, of_nodes);
    assert_eq!(review(&own, "system:node:n2", &[]).await.code, 403);

    let n2 = json!({"resources": ["nodes"], "resourceNames": ["n2"]});
    let any =
        agent(&server, "any", "impersonate:arbitrary-node", n2, "impersonate-on:arbitrary-node:create").await;
    assert_eq!(groups(&any, "system:node:n2", &[]).await, of_nodes);
    assert_eq!(review(&any, "system:node:n3", &[]).await.code, 403);

    let accounts = json!({"resources": ["serviceaccounts"]});
    let sa =
        agent(&server, "sa", "impersonate:serviceaccount", accounts, "impersonate-on:serviceaccount:create")
            .await;
    let of_accounts = json!(["system:serviceaccounts", "system:serviceaccounts:x", "system:authenticated"]);
    assert_eq!(groups(&sa, "system:serviceaccount:x:b", &[]).await, of_accounts);
    server.stop();
}

#[tokio::test]
async fn the_legacy_verb_permits_any_request_and_group() {
    let server = guarded_server().await;
    let caller = agent(&server, "old", "impersonate", json!({"resources": ["users", "groups"]}), "get").await;
    assert_eq!(groups(&caller, "system:node:n1", &[]).await, json!(["system:authenticated"]));
    let more = [("impersonate-group", "system:masters"), ("impersonate-group", "system:unauthenticated")];
    assert_eq!(groups(&caller, "bob", &more).await, json!(["system:masters", "system:unauthenticated"]));
    server.stop();
}

#[tokio::test]
async fn only_the_verb_impersonate_counts_in_v1_35() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_35).apply();
    let server = guarded_server().await;
    for (name, verb, code) in [("a", "impersonate:user-info", 403), ("b", "impersonate", 201)] {
        let caller =
            agent(&server, name, verb, json!({"resources": ["users"]}), "impersonate-on:user-info:create")
                .await;
        assert_eq!(review(&caller, "bob", &[]).await.code, code, "{verb}");
    }
    server.stop();
}
