//! Objects whose parts have no schema: applying free-form maps of custom resources, and the bytes of embedded objects.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_api::json;

use crate::custom_resources::established;
use crate::support::{Caller, server};

#[tokio::test]
async fn apply_accepts_the_undeclared_fields_that_create_accepts() {
    let server = server().await;
    let caller = Caller::new(&server);
    let closed = json!({"type": "object", "properties": {"known": {"type": "string"}}});
    let properties = json!({
        "values": {"type": "object", "additionalProperties": true},
        "empty": {"type": "object"},
        "open": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"closed": closed}},
        "closed": closed,
    });
    let definition = json!({"metadata": {"name": "bags.example.org"}, "spec": {
        "group": "example.org", "scope": "Cluster", "names": {"kind": "Bag", "plural": "bags"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}}]}});
    assert_eq!(
        caller.post("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition).await.code,
        201
    );
    established(&caller, "bags.example.org").await;
    let apply = async |field: &str, value| {
        let mut bag = json!({"apiVersion": "example.org/v1", "kind": "Bag", "metadata": {"name": "a"}});
        bag[field] = value;
        caller.apply("/apis/example.org/v1/bags/a?fieldValidation=Ignore", "m", &bag).await
    };
    let values = json!({"colour": "red", "size": 2});
    assert_eq!(apply("values", values.clone()).await.body["values"], values);
    assert_eq!(apply("values", json!({"size": 2})).await.body["values"], json!({"size": 2}));
    assert_eq!(apply("empty", values.clone()).await.body["empty"], json!({}));
    assert_eq!(apply("open", json!({"closed": values})).await.body["open"], json!({"closed": {}}));
    assert_eq!(apply("closed", values).await.code, 500);
    server.stop();
}

#[tokio::test]
async fn a_controller_revision_has_the_json_that_go_marshals() {
    let server = server().await;
    let caller = Caller::new(&server);
    let all = "/apis/apps/v1/namespaces/default/controllerrevisions";
    let revision = json!({"metadata": {"name": "a"}, "data": {"command": "a && b"}, "revision": 1});
    assert_eq!(caller.post(all, &revision).await.code, 201);
    for uri in [all.to_owned(), format!("{all}/a"), format!("{all}?watch=true&timeoutSeconds=1")] {
        let text = caller.0.request_text(http::Request::get(&uri).body(Vec::new()).unwrap()).await.unwrap();
        assert!(text.contains(r#""data":{"command":"a \u0026\u0026 b"}"#), "{uri}: {text}");
    }
    server.stop();
}
