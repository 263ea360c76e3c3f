//! Upstream's responses to odd but legal requests, and the layout of responses that scripts search as text.
//!
//! `compat::requests` compares many more with upstream itself.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use isopod_api::{Value, json};

use crate::support::{Caller, server};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";

async fn create_map(caller: &Caller) -> String {
    assert_eq!(caller.post(MAPS, &json!({"metadata": {"name": "a"}, "data": {"k": "v"}})).await.code, 201);
    format!("{MAPS}/a")
}

#[tokio::test]
async fn responses_have_upstreams_key_order_and_indentation() {
    let server = server().await;
    let caller = Caller::new(&server);
    let (map, missing) = (create_map(&caller).await, format!("{MAPS}/none"));
    let aggregated = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
    for (uri, header, start) in [
        (
            missing.as_str(),
            ("accept", "*/*"),
            r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","#,
        ),
        (
            missing.as_str(),
            ("user-agent", "curl/8"),
            "{\n  \"kind\": \"Status\",\n  \"apiVersion\": \"v1\",\n",
        ),
        ("/api", ("accept", "*/*"), r#"{"kind":"APIVersions","versions":["v1"],"#),
        (
            "/api/v1",
            ("accept", "*/*"),
            r#"{"kind":"APIResourceList","groupVersion":"v1","resources":[{"name":"#,
        ),
        ("/apis", ("accept", aggregated), r#"{"kind":"APIGroupDiscoveryList","apiVersion":"#),
        ("/apis/batch", ("accept", "application/yaml"), "apiVersion: v1\nkind: APIGroup\n"),
        ("/version", ("accept", "*/*"), "{\n  \"major\": \"1\",\n  \"minor\": "),
        (MAPS, ("accept", TABLE), r#"{"kind":"Table","apiVersion":"meta.k8s.io/v1","metadata":{"#),
        (map.as_str(), ("accept", "application/json;pretty=1"), "{\n  \"kind\": \"ConfigMap\",\n"),
    ] {
        let text = String::from_utf8(caller.send("GET", uri, &[header], Vec::new()).await.bytes).unwrap();
        assert!(text.starts_with(start), "{uri} {header:?}: {text}");
    }
    server.stop();
}

#[tokio::test]
async fn a_write_whose_response_is_not_acceptable_changes_nothing() {
    let server = server().await;
    let caller = Caller::new(&server);
    let map = create_map(&caller).await;
    let before = caller.get(MAPS).await.body["items"].take();
    for (method, uri, body) in [
        ("POST", MAPS, r#"{"metadata":{"name":"b"}}"#),
        ("PUT", map.as_str(), r#"{"metadata":{"name":"a"}}"#),
        ("DELETE", map.as_str(), ""),
        ("DELETE", MAPS, ""),
    ] {
        assert_eq!(
            caller.send(method, uri, &[("accept", "text/html")], body.into()).await.code,
            406,
            "{method} {uri}"
        );
    }
    assert_eq!(caller.get(MAPS).await.body["items"], before);
    server.stop();
}

#[tokio::test]
async fn odd_paths_and_parameters_get_upstreams_status_codes() {
    let server = server().await;
    let caller = Caller::new(&server);
    let map = create_map(&caller).await;
    for (method, uri, accept, code) in [
        ("OPTIONS", "/livez/ping", "*/*", 200),
        ("GET", "/api/v1/namespaces//configmaps", "*/*", 200),
        ("DELETE", "/api/v1/namespaces//default", "*/*", 404),
        ("GET", "/api/v1/namespaces/UPPER/configmaps", "*/*", 200),
        ("GET", "/api/v1/namespaces/default%2Fa/configmaps", "*/*", 404),
        ("GET", "/api/v1/namespaces/default/status/more", "*/*", 404),
        ("POST", "/api/v1/configmaps", "*/*", 405),
        ("DELETE", "/api/v1/watch/namespaces/default/configmaps/a", "*/*", 405),
        ("GET", format!("{map}?export=true").as_str(), "*/*", 400),
        ("GET", format!("{map}?includeObject=All").as_str(), TABLE, 400),
        ("GET", format!("{MAPS}?watch=true").as_str(), "application/yaml", 406),
    ] {
        assert_eq!(
            caller.send(method, uri, &[("accept", accept)], Vec::new()).await.code,
            code,
            "{method} {uri}"
        );
    }
    server.stop();
}

#[tokio::test]
async fn field_validation_covers_the_duplicate_fields_of_a_patch() {
    let server = server().await;
    let caller = Caller::new(&server);
    let map = create_map(&caller).await;
    let merge = r#"{"data":{"k":"1","k":"2"}}"#;
    for (kind, patch, problem) in [
        ("merge", merge, r#"duplicate field \"data.k\""#),
        ("strategic-merge", merge, r#"duplicate field \"data.k\""#),
        (
            "json",
            r#"[{"op":"add","op":"test","path":"/kind","value":"ConfigMap"}]"#,
            r#"json patch duplicate field \"[0].op\""#,
        ),
    ] {
        let media = format!("application/{kind}-patch+json");
        let send = async |validation: &str| {
            let uri = format!("{map}?fieldValidation={validation}");
            caller.send("PATCH", &uri, &[("content-type", &media)], patch.into()).await
        };
        assert_eq!(send("Warn").await.headers["warning"], format!("299 - \"{problem}\""));
        assert_eq!(send("Ignore").await.headers.get("warning"), None);
        assert_eq!(send("Strict").await.code, 422);
    }
    server.stop();
}

#[tokio::test]
async fn an_update_resets_the_managers_with_an_empty_list_and_not_with_null() {
    let server = server().await;
    let caller = Caller::new(&server);
    let map = create_map(&caller).await;
    for (entries, is_reset) in [(Value::Null, false), (json!([]), true)] {
        let sent = json!({"metadata": {"name": "a", "managedFields": entries}, "data": {"k": "v"}});
        let updated = caller.put(&map, &sent).await;
        assert_eq!((updated.code, updated.body["metadata"]["managedFields"].is_null()), (200, is_reset));
    }
    server.stop();
}

#[tokio::test]
async fn a_strategic_merge_patch_may_name_another_version_and_reset_the_managers() {
    let server = server().await;
    let caller = Caller::new(&server);
    let map = create_map(&caller).await;
    let patch = json!({"apiVersion": "v0", "kind": "", "metadata": {"generation": 0.0, "managedFields": []}});
    let patched = caller.patch(&map, "strategic-merge-patch+json", &patch).await.body;
    assert_eq!(
        (&patched["kind"], &patched["metadata"]["managedFields"]),
        (&json!("ConfigMap"), &Value::Null)
    );
    let refused = caller.patch(&map, "strategic-merge-patch+json", &json!({"data": "text"})).await.body;
    assert!(refused["message"].as_str().unwrap().contains("cannot restore map from string"), "{refused}");
    server.stop();
}
