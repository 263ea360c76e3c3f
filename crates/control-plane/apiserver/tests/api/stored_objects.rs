//! Objects that another API server has left in the store. `tests/takeover` does the same with the real kube-apiserver.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use isopod_api::{Value, json};
use isopod_apiserver::registry::encryption;
use isopod_apiserver::{ApiServer, RuntimeConfig};
use isopod_kv::{PutRequest, RangeRequest, Store as _};

use crate::support::memory_store::MemoryStore;
use crate::support::{ApiResponse, Caller, config, samples, server_of, server_on};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CRD_KEY: &str = "apiextensions.k8s.io/customresourcedefinitions/things.example.org";
const THING: &str = "/apis/example.org/v1/namespaces/default/things/t";
const THING_KEY: &str = "example.org/things/default/t";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
/// Far beyond what a step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn put(store: &MemoryStore, key: &str, value: &Value) {
    store.put(PutRequest::new(format!("/registry/{key}"), value.to_json())).await.unwrap();
}

async fn stored(store: &MemoryStore, key: &str) -> Value {
    let found = store.range(RangeRequest::key(format!("/registry/{key}"))).await.unwrap();
    Value::from_json(&found.kvs[0].value).unwrap()
}

/// An established CRD as upstream stores it.
fn crd() -> Value {
    let names = json!({"plural": "things", "singular": "thing", "kind": "Thing", "listKind": "ThingList"});
    let schema = json!({"type": "object", "properties": {"spec": {"type": "object", "properties":
        {"size": {"type": "integer"}, "color": {"type": "string", "default": "red"}}}}});
    json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "things.example.org", "uid": "1", "generation": 1},
        "spec": {"group": "example.org", "version": "v1", "names": names, "scope": "Namespaced",
            "validation": {"openAPIV3Schema": schema}, "subresources": {"status": {}},
            "additionalPrinterColumns": [{"name": "Size", "type": "integer", "JSONPath": ".spec.size"}],
            "versions": [{"name": "v1", "served": true, "storage": true}], "preserveUnknownFields": false},
        "status": {"acceptedNames": names, "storedVersions": ["v1"],
            "conditions": [{"type": "Established", "status": "True"}]}})
}

fn thing(spec: &Value) -> Value {
    json!({"apiVersion": "example.org/v1", "kind": "Thing",
        "metadata": {"name": "t", "namespace": "default", "uid": "2", "generation": 1}, "spec": spec})
}

async fn server_with(crd: &Value, thing: &Value) -> (Arc<MemoryStore>, Arc<ApiServer>) {
    let store = MemoryStore::new();
    put(&store, CRD_KEY, crd).await;
    put(&store, THING_KEY, thing).await;
    let server = server_on(store.clone(), |_| {}).await;
    (store, server)
}

async fn label(caller: &Caller, path: &str) -> ApiResponse {
    caller.patch(path, "merge-patch+json", &json!({"metadata": {"labels": {"a": "b"}}})).await
}

#[track_caller]
fn assert_fails_with(answer: &ApiResponse, parts: &[&str]) {
    let message = answer.body["message"].as_str().unwrap_or_default();
    assert!(answer.code == 500 && parts.iter().all(|part| message.contains(part)), "{}", answer.body);
}

#[tokio::test]
async fn a_crd_stored_as_v1beta1_keeps_its_schema_subresources_and_columns() {
    let (store, server) = server_with(&crd(), &thing(&json!({"size": 3}))).await;
    let caller = Caller::new(&server);
    let spec = json!({"size": 3, "color": "red"});
    assert_eq!(caller.get(THING).await.body["spec"], spec);
    assert_eq!(caller.get(&format!("{THING}/status")).await.code, 200);
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    assert_eq!(
        caller.send("GET", THING, &accept, Vec::new()).await.body["rows"][0]["cells"],
        json!(["t", 3])
    );
    assert_eq!(label(&caller, THING).await.code, 200);
    assert_eq!(stored(&store, THING_KEY).await["spec"], spec);
    server.stop();
}

#[tokio::test]
async fn objects_are_not_pruned_if_the_crd_preserves_unknown_fields_or_has_no_schema() {
    for (preserve, has_schema) in [(true, true), (true, false), (false, false)] {
        let mut crd = crd();
        crd["spec"]["preserveUnknownFields"] = preserve.into();
        crd["spec"]["validation"]["openAPIV3Schema"]["properties"]["spec"]["properties"] =
            json!({"size": {}});
        if !has_schema {
            crd["spec"]["validation"] = Value::Null;
        }
        let (store, server) = server_with(&crd, &thing(&json!({"size": 3, "other": {"a": null}}))).await;
        let caller = Caller::new(&server);
        let applied = json!({"apiVersion": "example.org/v1", "kind": "Thing", "spec": {"more": [1]}});
        let answer = caller.apply(THING, "test", &applied).await;
        assert_eq!(answer.code, 200, "{}", answer.body);
        assert_eq!(
            stored(&store, THING_KEY).await["spec"],
            json!({"size": 3, "other": {"a": null}, "more": [1]})
        );
        let published = caller.get("/openapi/v3/apis/example.org/v1").await.body;
        let model = &published["components"]["schemas"]["org.example.v1.Thing"];
        assert_eq!(model["x-kubernetes-preserve-unknown-fields"], true);
        let answer = label(&caller, &format!("{CRDS}/things.example.org")).await;
        assert_eq!(answer.code, 200, "{}", answer.body);
        server.stop();
    }
}

#[tokio::test]
async fn a_crd_that_cannot_be_decoded_is_not_served() {
    let mut crd = crd();
    crd["apiVersion"] = "apiextensions.k8s.io/v2".into();
    let thing = thing(&json!({"size": 3}));
    let (store, server) = server_with(&crd, &thing).await;
    let caller = Caller::new(&server);
    assert_fails_with(&caller.get(CRDS).await, &[CRD_KEY, "apiextensions.k8s.io/v2"]);
    assert_eq!(label(&caller, THING).await.code, 404);
    assert_eq!(stored(&store, THING_KEY).await, thing);
    server.stop();
}

#[tokio::test]
async fn an_object_in_a_version_that_its_crd_has_dropped_is_read_whole() {
    let in_v0 = |spec: Value| {
        let mut thing = thing(&spec);
        thing["apiVersion"] = "example.org/v0".into();
        thing
    };
    let (store, server) = server_with(&crd(), &in_v0(json!({"size": 3}))).await;
    let caller = Caller::new(&server);
    assert_eq!(caller.get(THING).await.body["spec"]["size"], 3);
    put(&store, THING_KEY, &in_v0(json!({"length": 3}))).await;
    let read = caller.get(THING).await.body;
    assert_eq!((&read["apiVersion"], &read["spec"]["length"]), (&json!("example.org/v1"), &json!(3)));
    server.stop();
}

#[tokio::test]
async fn invalid_embedded_metadata_does_not_make_an_object_unreadable() {
    let mut crd = crd();
    crd["spec"]["validation"]["openAPIV3Schema"]["properties"]["spec"] = json!({"type": "object",
        "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true});
    let spec = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"labels": {"a": 1}}});
    let repaired = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {}});
    let (_, server) = server_with(&crd, &thing(&spec)).await;
    let caller = Caller::new(&server);
    assert_eq!(caller.get("/apis/example.org/v1/things").await.body["items"][0]["spec"], repaired);
    assert_eq!(caller.patch(THING, "merge-patch+json", &json!({"spec": {"a": 1}})).await.code, 200);
    assert_eq!(caller.delete(THING, &Value::Null).await.code, 200);
    server.stop();
}

#[tokio::test]
async fn an_object_that_cannot_be_decoded_never_counts_as_absent() {
    const KEY: &str = "configmaps/default/bad";
    let map = |api_version: &str| json!({"apiVersion": api_version, "kind": "ConfigMap", "metadata": {"name": "bad", "namespace": "default"}});
    let store = MemoryStore::new();
    put(&store, KEY, &map("v1")).await;
    let server = server_on(store.clone(), |_| {}).await;
    let caller = Caller::new(&server);
    let before = caller.get(MAPS).await.body["metadata"]["resourceVersion"].as_str().unwrap().to_owned();
    let resume = format!("{MAPS}?watch=true&resourceVersion={before}");
    let request = http::Request::get(&resume).body(kube::client::Body::empty()).unwrap();
    let watch = caller.0.send(request).await.unwrap().into_body();

    put(&store, KEY, &map("v9")).await;
    let events = tokio::time::timeout(TIMEOUT, watch.collect()).await.unwrap().unwrap().to_bytes();
    assert_eq!(events, "", "the watch ends without an event");
    let restarted = server_on(store.clone(), |_| {}).await;
    for caller in [caller.clone(), Caller::new(&restarted)] {
        for uri in [
            format!("{MAPS}/bad"),
            format!("{MAPS}/bad?resourceVersion=0"),
            format!("{MAPS}?labelSelector=a"),
            format!("{MAPS}?watch=true"),
            "/api/v1/configmaps".to_owned(),
        ] {
            assert_fails_with(&caller.get(&uri).await, &[KEY, r#"version "v9""#]);
        }
        assert_eq!(caller.get(&resume).await.body["object"]["code"], 410);
        assert_eq!(caller.get("/api/v1/namespaces/kube-system/configmaps").await.code, 200);
        assert_eq!(caller.get(&format!("{MAPS}?fieldSelector=metadata.name%3Dother")).await.code, 200);
    }

    assert_fails_with(&caller.delete(&format!("{MAPS}/bad"), &Value::Null).await, &[KEY]);
    let forced = format!("{MAPS}/bad?ignoreStoreReadErrorWithClusterBreakingPotential=true");
    for uri in [format!("{forced}&dryRun=All"), forced.clone()] {
        assert_eq!(caller.delete(&uri, &Value::Null).await.code, 200);
    }
    assert_eq!(caller.delete(&forced, &Value::Null).await.code, 404);
    assert_eq!(caller.get(MAPS).await.body["items"], json!([]));
    server.stop();
    restarted.stop();
}

#[tokio::test]
async fn a_list_recovers_when_a_reload_brings_the_missing_encryption_key() {
    const SECRETS: &str = "/api/v1/namespaces/default/secrets";
    let text = |provider: &str| {
        format!(
            "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\nresources:\n- resources: [secrets]\n  providers: [{provider}]\n"
        )
    };
    let with_key =
        text("aesgcm: {keys: [{name: one, secret: AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=}]}");
    let store = MemoryStore::new();
    let start = |encryption: encryption::Encryption| {
        let mut config = config();
        config.encryption = Some(Arc::new(encryption));
        server_of(config, store.clone(), |_| {})
    };
    let writer = start(encryption::parse(&with_key).unwrap()).await;
    assert_eq!(Caller::new(&writer).post(SECRETS, &json!({"metadata": {"name": "s"}})).await.code, 201);
    writer.stop();

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text("identity: {}")).unwrap();
    let reader = start(encryption::parse(&text("identity: {}")).unwrap().following(file.path())).await;
    let caller = Caller::new(&reader);
    assert_fails_with(&caller.get(SECRETS).await, &["secrets/default/s"]);
    std::fs::write(&file, with_key).unwrap();
    let recovered = async {
        while caller.get(SECRETS).await.body["items"][0]["metadata"]["name"] != "s" {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, recovered).await.unwrap();
    reader.stop();
}

#[tokio::test]
async fn an_object_that_could_not_be_read_back_is_not_stored() {
    let mut crd = crd();
    crd["spec"]["preserveUnknownFields"] = true.into();
    let nested = |levels: usize| (0..levels).fold(json!(1), |inner, _| json!({"a": inner}));
    let (_, server) = server_with(&crd, &thing(&nested(100))).await;
    let patch = json!([{"op": "replace", "path": format!("/spec{}", "/a".repeat(100)), "value": nested(27)}]);
    let answer = Caller::new(&server).patch(THING, "json-patch+json", &patch).await;
    assert_eq!(
        (answer.code, &answer.body["message"]),
        (400, &json!("the object is nested too deeply to be stored"))
    );
    server.stop();
}

/// A server caches what it writes without decoding it. Defaulting on read must not show another server anything else.
#[tokio::test]
async fn every_kind_is_read_as_it_was_written() {
    for as_json in [false, true] {
        let store = MemoryStore::new();
        let start = || {
            let mut config = config();
            config.storage_json = as_json;
            config.runtime_config = RuntimeConfig::parse(&["api/all=true".to_owned()]).unwrap();
            server_of(config, store.clone(), |_| {})
        };
        let (first, second) = (start().await, start().await);
        let (writer, reader) = (Caller::new(&first), Caller::new(&second));
        // Listing fills the writer's caches.
        let served = samples::served(&writer).await;
        let mut differences = Vec::new();
        for (_, path) in samples::create_all(&writer, &served, false).await {
            // The servers write the status of some kinds themselves.
            let same_revision = async {
                loop {
                    let (written, read) = (writer.get(&path).await.body, reader.get(&path).await.body);
                    if written["metadata"]["resourceVersion"] == read["metadata"]["resourceVersion"] {
                        return (written, read);
                    }
                }
            };
            let (written, read) = tokio::time::timeout(TIMEOUT, same_revision).await.unwrap();
            samples::differences(&path, &written, &read, &mut differences);
        }
        // Decoding writes out times that are not set, which means the same to every client.
        differences.retain(|line| !line.ends_with("Time: absent != null"));
        assert!(differences.is_empty(), "JSON: {as_json}; written != read\n{}", differences.join("\n"));
        first.stop();
        second.stop();
    }
}
