//! Authorization webhooks, including misbehaving ones.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::authz::Configuration;

use crate::support::reviewer::{MockMode, Reviewer};
use crate::support::{Caller, guarded_server_with};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// RBAC allows this for every user.
const OPEN: &str = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";

/// Allows Jane to read, denies Eve everything, and has no opinion on others.
fn decide(spec: &Value) -> Value {
    match spec["user"].as_str().unwrap() {
        "jane" if spec["resourceAttributes"]["verb"] == "list" => {
            json!({"allowed": true, "reason": "she reads"})
        }
        "eve" => json!({"allowed": false, "denied": true, "reason": "not today"}),
        _ => json!({"allowed": false}),
    }
}

/// A server that asks the webhook first. `more` is written over the webhook's entry.
async fn server(webhook: &Reviewer, more: Value) -> Arc<ApiServer> {
    let mut settings = json!({"timeout": "30s", "subjectAccessReviewVersion": "v1", "failurePolicy": "NoOpinion",
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": webhook.kubeconfig()}});
    more.as_object().unwrap().iter().for_each(|(key, value)| settings[key] = value.clone());
    let configuration = Configuration::new(&json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthorizationConfiguration",
        "authorizers": [{"type": "Webhook", "name": "policy", "webhook": settings},
            {"type": "Node", "name": "node"}, {"type": "RBAC", "name": "rbac"}],
    }));
    let configuration = Arc::new(configuration.unwrap());
    guarded_server_with(|config| config.authorization.configuration = Some(configuration)).await
}

async fn may_post_review(caller: &Caller) -> bool {
    match caller.post(OPEN, &json!({"spec": {"namespace": "default"}})).await.code {
        201 => true,
        403 => false,
        other => panic!("{other}"),
    }
}

#[tokio::test]
async fn webhook_allows_denies_or_defers_to_rbac() {
    let webhook = Reviewer::start(decide).await;
    for (version, groups) in [("v1", "groups"), ("v1beta1", "group")] {
        let server = server(&webhook, json!({"subjectAccessReviewVersion": version})).await;
        let [jane, eve, bob] = ["jane", "eve", "bob"].map(|name| Caller::of(&server, name, &[]));
        let selected = format!("{MAPS}?labelSelector=a%20in%20(b,c)&fieldSelector=metadata.name%3Dx");
        for _ in 0..2 {
            assert_eq!(jane.get(&selected).await.code, 200);
        }
        let asked = webhook.take();
        assert_eq!(asked.len(), 1, "answers count for a while: {asked:?}");
        assert_eq!(asked[0]["apiVersion"], format!("authorization.k8s.io/{version}"));
        let want = json!({"user": "jane", (groups): ["system:authenticated"], "resourceAttributes": {
            "verb": "list", "namespace": "default", "version": "v1", "resource": "configmaps", "name": "x",
            "fieldSelector": {"requirements": [{"key": "metadata.name", "operator": "In", "values": ["x"]}]},
            "labelSelector": {"requirements": [{"key": "a", "operator": "In", "values": ["b", "c"]}]}}});
        assert_eq!(asked[0]["spec"], want);

        assert_eq!(jane.get(&format!("{MAPS}/a")).await.code, 403);
        assert!(!may_post_review(&eve).await && may_post_review(&bob).await);
        let refused = eve.get(MAPS).await;
        assert!(refused.body["message"].as_str().unwrap().ends_with(": not today"), "{}", refused.body);
        let rules = bob.post(OPEN, &json!({"spec": {"namespace": "default"}})).await.body;
        assert_eq!(rules["status"]["incomplete"], true, "{rules}");
        server.stop();
        webhook.take();
    }
}

#[tokio::test]
async fn match_conditions_skip_the_webhook_call() {
    let webhook = Reviewer::start(decide).await;
    let conditions = json!([{"expression": "has(request.resourceAttributes) && request.user != 'eve'"}]);
    let version = "matchConditionSubjectAccessReviewVersion";
    let server = server(&webhook, json!({"matchConditions": conditions, version: "v1"})).await;
    let [jane, eve] = ["jane", "eve"].map(|name| Caller::of(&server, name, &[]));
    assert!(may_post_review(&eve).await);
    assert_eq!((eve.get("/healthz").await.code, webhook.take()), (200, vec![]));
    assert_eq!((jane.get(MAPS).await.code, webhook.take().len()), (200, 1));
    server.stop();
}

/// However the webhook fails, other requests proceed and `failurePolicy` applies.
#[tokio::test]
async fn failing_webhook_gives_no_opinion_or_denies_by_failure_policy() {
    let webhook = Reviewer::start(decide).await;
    for (policy, code) in [("NoOpinion", 201), ("Deny", 500)] {
        let server = server(&webhook, json!({"timeout": "100ms", "failurePolicy": policy})).await;
        let bob = Caller::of(&server, "bob", &[]);
        for manner in [MockMode::Hangs, MockMode::Garbage, MockMode::Dies, MockMode::Fails(503)] {
            webhook.manner.send_replace(manner);
            let rules = bob.post(OPEN, &json!({"spec": {"namespace": "default"}})).await;
            assert_eq!((rules.code, bob.get(MAPS).await.code), (code, 500), "{policy} {manner:?}");
            let review =
                json!({"spec": {"user": "bob", "nonResourceAttributes": {"verb": "get", "path": "/x"}}});
            let review = Caller::new(&server)
                .post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review)
                .await;
            assert_eq!(
                review.body["status"]["evaluationError"],
                "failed calling authorization webhook \"policy\""
            );
            assert_eq!(review.body["status"]["denied"] == true, policy == "Deny");
            assert_eq!(Caller::new(&server).get(MAPS).await.code, 200, "an administrator gets in");
            let asked = webhook.take();
            assert!(asked.iter().all(|review| review["spec"]["user"] == "bob"), "{asked:?}");
        }
        server.stop();
    }
}
