//! Which JSON patches are accepted, from webhooks and from clients, and which failures `failurePolicy` covers.

use isopod_api::{Value, json};

use super::server::{Hook, Reply, patch};
use super::{GROUP, MAPS, MUTATING, cluster, configure, created, rule, webhook};

/// Answers with the patch that the ConfigMap carries.
fn echo(_: &str, request: &Value) -> Reply {
    patch(&serde_json::from_str(request["object"]["data"]["patch"].as_str().unwrap()).unwrap())
}

fn map_with_patch(patch: &Value) -> Value {
    json!({"metadata": {"name": "a", "finalizers": ["example.com/a", "example.com/b"]},
        "data": {"patch": patch.to_string()}})
}

#[tokio::test]
async fn a_webhook_patch_is_decoded_and_applied_as_upstream() {
    let ((_server, caller), hook) = (cluster().await, Hook::start(&["127.0.0.1"], echo).await);
    let (client, maps) = (hook.client("/"), rule(&["CREATE"], "/configmaps"));
    for (policy, undecodable) in [("Fail", (500, 0)), ("Ignore", (201, 2))] {
        let hooks = json!([webhook("one", &client, &maps, json!({"failurePolicy": policy}))]);
        configure(&caller, MUTATING, "one", hooks).await;
        for (patch, wanted) in [
            (Value::Null, (201, 2)),
            (json!([{"op": "remove", "path": "/metadata/finalizers/-1"}]), (201, 1)),
            (json!([{"op": "replace", "path": "/metadata/finalizers"}]), (201, 0)),
            (json!({}), undecodable),
            (json!([1]), undecodable),
            // A patch that decodes and does not apply is not a failed call.
            (json!([{"op": "remove", "path": "/missing"}]), (500, 0)),
            (json!([null]), (500, 0)),
        ] {
            let answer = caller.post(&format!("{MAPS}?dryRun=All"), &map_with_patch(&patch)).await;
            let finalizers = answer.body["metadata"]["finalizers"].as_array().map_or(0, Vec::len);
            assert_eq!((answer.code, finalizers), wanted, "{policy} {patch}: {}", answer.body);
        }
        caller.delete(&format!("{GROUP}/{MUTATING}/one"), &Value::Null).await;
    }
}

#[tokio::test]
async fn a_client_patch_is_answered_as_upstream() {
    let (_server, caller) = cluster().await;
    created(&caller, MAPS, &map_with_patch(&Value::Null)).await;
    let unknown_field = json!([{"op": "add", "path": "/data/a", "value": "b", "extra": 1}]);
    for (kind, validation, patch, code) in [
        ("json-patch", "Warn", Value::Null, 200),
        ("json-patch", "Warn", json!([{"op": "remove", "path": "/metadata/finalizers/-1"}]), 200),
        ("json-patch", "Warn", json!({}), 400),
        ("json-patch", "Warn", json!([{"op": "add"}]), 422),
        ("json-patch", "Warn", json!([{"op": 1}]), 400),
        ("json-patch", "Ignore", json!([{"op": 1}]), 422),
        ("json-patch", "Warn", unknown_field.clone(), 200),
        ("json-patch", "Strict", unknown_field, 422),
        ("merge-patch", "Warn", Value::Null, 400),
        ("strategic-merge-patch", "Warn", Value::Null, 200),
    ] {
        let uri = format!("{MAPS}/a?fieldValidation={validation}");
        let answer = caller.patch(&uri, &format!("{kind}+json"), &patch).await;
        assert_eq!(answer.code, code, "{kind} {validation} {patch}: {}", answer.body);
    }
}
