//! Webhooks on custom resources: multiple versions and unknown fields.

use isopod_api::{Value, json};

use super::server::{Hook, Reply, allow, deny, patch};
use super::{MUTATING, VALIDATING, cluster, configure, created, message, rule, webhook};
use crate::custom_resources::established;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn respond(path: &str, request: &Value) -> Reply {
    let kept = match request["operation"].as_str() {
        Some("DELETE") => &request["oldObject"],
        _ => &request["object"],
    };
    match path {
        "/judge" if kept["data"]["webhook-e2e-test"] == "webhook-disallow" => {
            deny("the custom resource contains unwanted data")
        }
        "/change" => {
            let stage = if kept["data"]["mutation-stage-1"] == "yes" { 2 } else { 1 };
            let path = format!("/data/mutation-stage-{stage}");
            patch(&json!([{"op": "add", "path": path, "value": "yes"}]))
        }
        _ => allow(),
    }
}

/// A definition with two versions that look alike; `data` has these fields, or any.
fn definition(fields: Option<&[&str]>) -> Value {
    let data = match fields {
        Some(fields) => {
            let fields: isopod_api::Map =
                fields.iter().map(|name| ((*name).to_owned(), json!({"type": "string"}))).collect();
            json!({"type": "object", "properties": fields})
        }
        None => json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true}),
    };
    let version = |name: &str, storage: bool| {
        let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"data": data}}});
        json!({"name": name, "served": true, "storage": storage, "schema": schema})
    };
    json!({"metadata": {"name": "notes.example.com"}, "spec": {"group": "example.com", "scope": "Namespaced",
        "names": {"plural": "notes", "kind": "Note"}, "versions": [version("v1", true), version("v2", false)]}})
}

fn note(version: &str, name: &str, data: Value) -> Value {
    json!({"apiVersion": format!("example.com/{version}"), "kind": "Note", "metadata": {"name": name}, "data": data})
}

fn notes_uri(version: &str) -> String {
    format!("/apis/example.com/{version}/namespaces/default/notes")
}

#[tokio::test]
async fn webhook_can_deny_custom_resource_create_update_and_delete() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], respond).await);
    created(&caller, DEFINITIONS, &definition(None)).await;
    established(&caller, "notes.example.com").await;
    let of_notes = rule(&["CREATE", "UPDATE", "DELETE"], "example.com/notes");
    let webhooks = json!([webhook("notes", &hook.client("/judge"), &of_notes, json!({}))]);
    let bad = || json!({"webhook-e2e-test": "webhook-disallow"});
    created(&caller, &notes_uri("v1"), &note("v1", "old", bad())).await;
    configure(&caller, VALIDATING, "judge", webhooks).await;

    let refused = caller.post(&notes_uri("v1"), &note("v1", "bad", bad())).await;
    assert!(message(&refused).ends_with("the custom resource contains unwanted data"), "{}", refused.body);
    created(&caller, &notes_uri("v1"), &note("v1", "good", json!({"a": "b"}))).await;
    let uri = format!("{}/good", notes_uri("v1"));
    assert_eq!(caller.patch(&uri, "merge-patch+json", &json!({"data": bad()})).await.code, 400);
    let old = format!("{}/old", notes_uri("v1"));
    assert_eq!(caller.delete(&old, &json!(null)).await.code, 400);
    assert_eq!(
        caller.patch(&old, "merge-patch+json", &json!({"data": {"webhook-e2e-test": null}})).await.code,
        200
    );
    assert_eq!(caller.delete(&old, &json!(null)).await.code, 200);
}

#[tokio::test]
async fn mutated_custom_resources_are_pruned_by_their_schema() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], respond).await);
    created(&caller, DEFINITIONS, &definition(Some(&["mutation-start", "mutation-stage-1"]))).await;
    established(&caller, "notes.example.com").await;
    let of_notes = rule(&["CREATE"], "example.com/notes");
    let stage = |name: &str| webhook(name, &hook.client("/change"), &of_notes, json!({}));
    configure(&caller, MUTATING, "change", json!([stage("one"), stage("two")])).await;
    let changed =
        created(&caller, &notes_uri("v1"), &note("v1", "a", json!({"mutation-start": "yes"}))).await;
    assert_eq!(changed["data"], json!({"mutation-start": "yes", "mutation-stage-1": "yes"}));
}

#[tokio::test]
async fn a_webhook_sees_the_version_that_it_names() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], respond).await);
    created(&caller, DEFINITIONS, &definition(None)).await;
    established(&caller, "notes.example.com").await;
    let mut old = rule(&["CREATE"], "example.com/notes");
    old["apiVersions"] = json!(["v1"]);
    let webhooks = json!([
        webhook("exact", &hook.client("/exact"), &old, json!({"matchPolicy": "Exact"})),
        webhook("any", &hook.client("/change"), &old, json!({})),
    ]);
    configure(&caller, MUTATING, "change", webhooks).await;
    let changed = created(&caller, &notes_uri("v2"), &note("v2", "a", json!({"k": "v"}))).await;
    assert_eq!(changed["apiVersion"], "example.com/v2");
    assert_eq!(changed["data"], json!({"k": "v", "mutation-stage-1": "yes"}));
    let asked = hook.take("/change").remove(0);
    let versions =
        ["resource", "requestResource", "kind", "requestKind"].map(|field| asked[field]["version"].clone());
    assert_eq!(versions, ["v1", "v2", "v1", "v2"]);
    assert_eq!(asked["object"]["apiVersion"], "example.com/v1");
    assert!(hook.take("/exact").is_empty());

    // The definition may store the other version from now on.
    let uri = format!("{DEFINITIONS}/notes.example.com");
    let swap = json!([{"op": "replace", "path": "/spec/versions/0/storage", "value": false},
        {"op": "replace", "path": "/spec/versions/1/storage", "value": true}]);
    assert_eq!(caller.patch(&uri, "json-patch+json", &swap).await.code, 200);
    let changed = created(&caller, &notes_uri("v1"), &note("v1", "b", json!({"k": "v"}))).await;
    assert_eq!(changed["data"], json!({"k": "v", "mutation-stage-1": "yes"}));
}
