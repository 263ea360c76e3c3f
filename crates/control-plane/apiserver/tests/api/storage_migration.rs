//! A write that changes nothing moves an object to the current storage format, once, and otherwise writes nothing.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::Duration;

use isopod_api::codec::proto;
use isopod_api::release::{Release, Selection};
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::registry::encryption;
use isopod_kv::{KeyValue, PutRequest, RangeRequest, Store as _};

use crate::custom_resources::established;
use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, config, server_of, server_on};
use crate::webhooks::server::{Hook, Reply};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const GADGETS: &str = "gadgets.example.org";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const KEY_1: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
const KEY_2: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";
/// The ways to write an object, each of which is also the name of one. Custom resources lack the last.
const WRITES: [&str; 6] = ["put", "apply", "json-patch", "merge-patch", "migrator", "strategic-merge-patch"];
/// Far beyond what a step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn stored(store: &MemoryStore, key: &str) -> KeyValue {
    store.range(RangeRequest::key(format!("/registry/{key}"))).await.unwrap().kvs.remove(0)
}

/// Writes an object without a change. `applied` is the configuration from which it was created.
async fn touch(caller: &Caller, how: &str, uri: &str, applied: &Value) {
    let answer = match how {
        "put" => caller.put(uri, &caller.get(uri).await.body).await,
        "apply" => caller.apply(uri, "test", applied).await,
        "json-patch" => caller.patch(uri, "json-patch+json", &json!([])).await,
        // The patch of the StorageVersionMigration controller.
        "migrator" => {
            let object = caller.get(uri).await.body;
            let patch = json!({"apiVersion": object["apiVersion"], "kind": object["kind"],
                "metadata": {"resourceVersion": object["metadata"]["resourceVersion"]}});
            caller.patch(uri, "merge-patch+json", &patch).await
        }
        _ => caller.patch(uri, &format!("{how}+json"), &json!({})).await,
    };
    assert_eq!(answer.code, 200, "{how} {uri}: {}", answer.body);
}

/// Checks that only the first of two such writes reaches the store, and returns what it stored.
async fn migrate(
    caller: &Caller,
    store: &MemoryStore,
    how: &str,
    at: (&str, &str),
    applied: &Value,
) -> Vec<u8> {
    let (uri, key) = at;
    let before = stored(store, key).await;
    touch(caller, how, &format!("{uri}?dryRun=All"), applied).await;
    assert_eq!(stored(store, key).await, before, "a dry run of {how} wrote {key}");
    touch(caller, how, uri, applied).await;
    let after = stored(store, key).await;
    assert!(after.mod_revision > before.mod_revision, "{how} did not rewrite {key}");
    touch(caller, how, uri, applied).await;
    assert_eq!(stored(store, key).await, after, "{how} rewrote {key} twice");
    after.value.to_vec()
}

async fn server(store: &Arc<MemoryStore>, is_json: bool, providers: &str) -> Arc<ApiServer> {
    let text = format!(
        "kind: EncryptionConfiguration\napiVersion: apiserver.config.k8s.io/v1\n\
         resources: [{{resources: [secrets, {GADGETS}], providers: [{providers}]}}]"
    );
    let mut config = config();
    config.storage_json = is_json;
    config.encryption = Some(Arc::new(encryption::parse(&text).unwrap()));
    server_of(config, store.clone(), |_| {}).await
}

#[tokio::test]
async fn no_op_write_migrates_to_a_new_media_type_provider_or_key() {
    let key = |provider: &str, secret: &str| format!("{provider}: {{keys: [{{name: k, secret: {secret}}}]}}");
    let (one, same_name, other) = (key("aesgcm", KEY_1), key("aesgcm", KEY_2), key("secretbox", KEY_1));
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"k": "dg=="}});
    let store = MemoryStore::new();
    let first = server(&store, false, "identity: {}").await;
    for how in WRITES {
        assert_eq!(Caller::new(&first).apply(&format!("{SECRETS}/{how}"), "test", &secret).await.code, 201);
    }
    first.stop();
    // Each server lacks the providers that the one before it replaced.
    for (is_json, providers, start) in [
        (true, "identity: {}".to_owned(), "{"),
        (true, format!("{one}, identity: {{}}"), "k8s:enc:aesgcm:"),
        (false, one.clone(), "k8s:enc:aesgcm:"),
        (false, format!("{same_name}, {one}"), "k8s:enc:aesgcm:"),
        (false, format!("{other}, {same_name}"), "k8s:enc:secretbox:"),
        (false, format!("identity: {{}}, {other}"), "k8s\0"),
    ] {
        let server = server(&store, is_json, &providers).await;
        for how in WRITES {
            let (uri, key) = (format!("{SECRETS}/{how}"), format!("secrets/default/{how}"));
            let bytes = migrate(&Caller::new(&server), &store, how, (&uri, &key), &secret).await;
            assert!(bytes.starts_with(start.as_bytes()), "{how} with {providers}");
        }
        server.stop();
    }
}

#[tokio::test]
async fn a_built_in_kind_moves_to_its_storage_version() {
    let uri = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/h";
    let key = "horizontalpodautoscalers/default/h";
    let old = json!({"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "h", "namespace": "default", "uid": "1", "generation": 1},
        "spec": {"minReplicas": 1, "maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}});
    let schema =
        &isopod_api::facts::builtin().kind("autoscaling", "v1", "HorizontalPodAutoscaler").unwrap().schema;
    let store = MemoryStore::new();
    let server = server_on(store.clone(), |_| {}).await;
    for how in WRITES.into_iter().filter(|how| *how != "apply") {
        store
            .put(PutRequest::new(format!("/registry/{key}"), proto::encode_object(schema, &old)))
            .await
            .unwrap();
        let bytes = migrate(&Caller::new(&server), &store, how, (uri, key), &Value::Null).await;
        assert_eq!(proto::peek(&bytes).unwrap().0, "autoscaling/v2");
    }
    server.stop();
}

fn gadget(version: &str, name: &str) -> String {
    format!("/apis/example.org/{version}/gadgets/{name}")
}

/// Creates a CRD with the versions 1 and 2, or changes which of them is stored, and waits until that has taken effect.
async fn define(caller: &Caller, store: &MemoryStore, storage: &str, conversion: &Value) {
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version =
        |name: &str| json!({"name": name, "served": true, "storage": name == storage, "schema": schema});
    let definition = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "spec": {"group": "example.org", "scope": "Cluster", "names": {"plural": "gadgets", "kind": "Gadget"},
            "versions": [version("v1"), version("v2")], "conversion": conversion}});
    let answer = caller.apply(&format!("{DEFINITIONS}/{GADGETS}"), "test", &definition).await;
    assert!(answer.code < 300, "{}", answer.body);
    established(caller, GADGETS).await;
    let in_effect = async {
        for round in 0.. {
            let probe = json!({"apiVersion": "example.org/v1", "kind": "Gadget", "round": format!("{storage} {round}")});
            assert!(caller.apply(&gadget("v1", "probe"), "test", &probe).await.code < 300);
            let found = Value::from_json(&stored(store, "example.org/gadgets/probe").await.value).unwrap();
            if found["apiVersion"] == *format!("example.org/{storage}") {
                break;
            }
        }
    };
    tokio::time::timeout(TIMEOUT, in_effect).await.unwrap();
}

/// Migrates objects from version 1 to 2 by writes in either version. `field` is the name of `size` in version 2.
async fn custom_resources_migrate(conversion: Value, field: &str) {
    let store = MemoryStore::new();
    let server = server_on(store.clone(), |_| {}).await;
    let caller = Caller::new(&server);
    define(&caller, &store, "v1", &conversion).await;
    let mut objects = Vec::new();
    for (version, field) in [("v1", "size"), ("v2", field)] {
        let mut applied = json!({"apiVersion": format!("example.org/{version}"), "kind": "Gadget"});
        applied[field] = 3.into();
        for how in &WRITES[..5] {
            let name = format!("{version}-{how}");
            let (uri, key) = (gadget(version, &name), format!("example.org/gadgets/{name}"));
            assert_eq!(caller.apply(&uri, "test", &applied).await.code, 201);
            let created = stored(&store, &key).await;
            touch(&caller, how, &uri, &applied).await;
            assert_eq!(stored(&store, &key).await, created, "{name} was rewritten without a reason");
            objects.push((how, uri, key, applied.clone()));
        }
    }
    define(&caller, &store, "v2", &conversion).await;
    for (how, uri, key, applied) in objects {
        let now = Value::from_json(&migrate(&caller, &store, how, (&uri, &key), &applied).await).unwrap();
        assert!(now["apiVersion"] == "example.org/v2" && now[field] == json!(3), "{now}");
        assert_eq!(now["metadata"]["generation"], json!(1), "{key}");
    }

    // The old version and the webhook can then go. The first patch is that of docs/custom-resources.md.
    let definition = format!("{DEFINITIONS}/{GADGETS}");
    let migrated = json!({"status": {"storedVersions": ["v2"]}});
    assert_eq!(caller.patch(&format!("{definition}/status"), "merge-patch+json", &migrated).await.code, 200);
    let removal = json!([{"op": "remove", "path": "/spec/versions/0"},
        {"op": "replace", "path": "/spec/conversion", "value": {"strategy": "None"}}]);
    assert_eq!(caller.patch(&definition, "json-patch+json", &removal).await.code, 200);
    let removed = async {
        while caller.get(&gadget("v1", "probe")).await.code != 404 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, removed).await.unwrap();
    assert_eq!(caller.get(&gadget("v2", "v1-put")).await.body[field], json!(3));
    server.stop();
}

#[tokio::test]
async fn custom_resources_move_to_a_new_storage_version() {
    custom_resources_migrate(json!({"strategy": "None"}), "size").await;
}

#[tokio::test]
async fn custom_resources_move_through_their_conversion_webhook() {
    let hook = Hook::start(&["127.0.0.1"], |_, request| {
        let (mut objects, wanted) = (request["objects"].clone(), &request["desiredAPIVersion"]);
        let (from, to) = if *wanted == "example.org/v2" { ("size", "length") } else { ("length", "size") };
        for object in objects.as_array_mut().unwrap() {
            object["apiVersion"] = wanted.clone();
            if let Some(value) = object.as_object_mut().unwrap().remove(from) {
                object[to] = value;
            }
        }
        let response =
            json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects});
        let review = json!({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "response": response});
        Reply::Raw(http::StatusCode::OK, "", review.to_string().into_bytes())
    });
    let webhook = json!({"conversionReviewVersions": ["v1"], "clientConfig": hook.await.client("/")});
    custom_resources_migrate(json!({"strategy": "Webhook", "webhook": webhook}), "length").await;
}

#[tokio::test]
async fn stored_json_that_differs_only_in_whitespace_is_not_rewritten() {
    let store = MemoryStore::new();
    let server = server_on(store.clone(), |_| {}).await;
    let (caller, key) = (Caller::new(&server), "example.org/gadgets/probe");
    define(&caller, &store, "v1", &json!({"strategy": "None"})).await;
    // Upstream's encoder ends a document with a newline.
    let respelt = [&stored(&store, key).await.value[..], b"\n"].concat();
    store.put(PutRequest::new(format!("/registry/{key}"), respelt)).await.unwrap();
    let before = stored(&store, key).await;
    touch(&caller, "merge-patch", &gadget("v1", "probe"), &Value::Null).await;
    assert_eq!(stored(&store, key).await, before);
    server.stop();
}

#[tokio::test]
async fn the_migrator_moves_a_custom_resource_to_a_new_key() {
    let key = |name: &str, secret: &str| format!("aesgcm: {{keys: [{{name: {name}, secret: {secret}}}]}}");
    let (old, new) = (key("old", KEY_1), key("new", KEY_2));
    let store = MemoryStore::new();
    let first = server(&store, false, "identity: {}").await;
    define(&Caller::new(&first), &store, "v1", &json!({"strategy": "None"})).await;
    first.stop();
    for (providers, start) in [
        (format!("{old}, identity: {{}}"), "k8s:enc:aesgcm:v1:old:"),
        (format!("{new}, {old}"), "k8s:enc:aesgcm:v1:new:"),
    ] {
        let (server, uri) = (server(&store, false, &providers).await, gadget("v1", "probe"));
        let at = (uri.as_str(), "example.org/gadgets/probe");
        let bytes = migrate(&Caller::new(&server), &store, "migrator", at, &Value::Null).await;
        assert!(bytes.starts_with(start.as_bytes()), "{providers}");
        server.stop();
    }
}

#[tokio::test]
async fn the_migrator_moves_an_object_to_the_storage_version_of_the_next_release() {
    isopod_testkit::own_process!();
    let classes = "/apis/resource.k8s.io/v1/deviceclasses";
    let store = MemoryStore::new();
    Selection::of(Release::V1_34).apply();
    let old = server_on(store.clone(), |_| {}).await;
    assert_eq!(
        Caller::new(&old).post(classes, &json!({"metadata": {"name": "a"}, "spec": {}})).await.code,
        201
    );
    assert_eq!(
        proto::peek(&stored(&store, "deviceclasses/a").await.value).unwrap().0,
        "resource.k8s.io/v1beta2"
    );
    old.stop();
    Selection::of(Release::V1_35).apply();
    let (new, uri) = (server_on(store.clone(), |_| {}).await, format!("{classes}/a"));
    let bytes =
        migrate(&Caller::new(&new), &store, "migrator", (&uri, "deviceclasses/a"), &Value::Null).await;
    assert_eq!(proto::peek(&bytes).unwrap().0, "resource.k8s.io/v1");
    new.stop();
}
