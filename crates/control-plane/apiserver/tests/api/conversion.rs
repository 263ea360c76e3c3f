//! CRD conversion webhooks: upstream's CustomResourceConversionWebhook and CustomResourceFieldSelectors conformance
//! cases, and misbehaving webhooks.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;

use crate::custom_resources::established;
use crate::support::extension::{ADDRESS, in_network_namespace};
use crate::support::watch::Watch;
use crate::support::{ApiResponse, Caller, guarded_server, server as api_server};
use crate::webhooks::server::{Hook, Reply};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const NAME: &str = "hosts.stable.example.com";
/// Far beyond what a step takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// `hostPort` of version 1 is `host` and `port` in version 2.
fn convert(object: &Value, desired: &str) -> Value {
    let mut converted = object.clone();
    let map = converted.as_object_mut().unwrap();
    let text =
        |value: Option<Value>| value.map(|value| value.as_str().unwrap().to_owned()).unwrap_or_default();
    if desired.ends_with("/v2") {
        let both = text(map.remove("hostPort"));
        let (host, port) = both.split_once(':').unwrap_or((&both, ""));
        map.insert("host".to_owned(), host.into());
        map.insert("port".to_owned(), port.into());
    } else {
        let both = format!("{}:{}", text(map.remove("host")), text(map.remove("port")));
        map.insert("hostPort".to_owned(), both.into());
    }
    map.insert("apiVersion".to_owned(), desired.into());
    converted
}

fn conversion_webhook(path: &str, request: &Value) -> Reply {
    let desired = request["desiredAPIVersion"].as_str().unwrap();
    let objects = request["objects"].as_array().unwrap();
    let refused = objects.iter().any(|object| object["metadata"]["labels"]["convert"] == "never");
    let result = match path {
        "/hang" => return Reply::Never,
        "/moved" => return Reply::Raw(http::StatusCode::FOUND, "https://127.0.0.1/elsewhere", Vec::new()),
        _ if refused => json!({"status": "Failure", "message": "this one does not convert"}),
        _ => json!({"status": "Success"}),
    };
    let converted: Vec<Value> = objects.iter().map(|object| convert(object, desired)).collect();
    let response = json!({"uid": request["uid"], "result": result, "convertedObjects": converted});
    let review =
        json!({"kind": "ConversionReview", "apiVersion": "apiextensions.k8s.io/v1", "response": response});
    Reply::Raw(http::StatusCode::OK, "", review.to_string().into_bytes())
}

fn definition(client: &Value, storage: &str) -> Value {
    let version = |name: &str, fields: &[&str]| {
        let properties: isopod_api::Map =
            fields.iter().map(|field| ((*field).to_owned(), json!({"type": "string"}))).collect();
        let selectable: Vec<Value> =
            fields.iter().map(|field| json!({"jsonPath": format!(".{field}")})).collect();
        json!({"name": name, "served": true, "storage": name == storage, "selectableFields": selectable,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": properties}}})
    };
    json!({"metadata": {"name": NAME}, "spec": {"group": "stable.example.com", "scope": "Namespaced",
        "names": {"plural": "hosts", "kind": "Host"},
        "versions": [version("v1", &["hostPort"]), version("v2", &["host", "port"])],
        "conversion": {"strategy": "Webhook",
            "webhook": {"conversionReviewVersions": ["v1", "v1beta1"], "clientConfig": client}}}})
}

fn uri(version: &str) -> String {
    format!("/apis/stable.example.com/{version}/namespaces/default/hosts")
}

fn host(version: &str, name: &str, fields: Value) -> Value {
    let mut host = json!({"apiVersion": format!("stable.example.com/{version}"), "kind": "Host", "metadata": {"name": name}});
    fields.as_object().unwrap().iter().for_each(|(key, value)| host[key] = value.clone());
    host
}

/// A server that serves the kind, and its webhook.
async fn cluster(path: &str) -> (Arc<ApiServer>, Caller, Hook) {
    let (server, hook) = (api_server().await, Hook::start(&["127.0.0.1"], conversion_webhook).await);
    let caller = Caller::new(&server);
    created(&caller, DEFINITIONS, &definition(&hook.client(path), "v1")).await;
    established(&caller, NAME).await;
    (server, caller, hook)
}

async fn created(caller: &Caller, uri: &str, object: &Value) -> Value {
    let answer = caller.post(uri, object).await;
    assert_eq!(answer.code, 201, "{uri}: {}", answer.body);
    answer.body
}

fn names(list: &ApiResponse) -> Vec<&str> {
    list.body["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| item["metadata"]["name"].as_str().unwrap())
        .collect()
}

/// The next event; `None` at the end.
async fn next_event(watch: &mut Watch) -> Option<Value> {
    tokio::time::timeout(TIMEOUT, watch.event_or_end()).await.expect("an event")
}

async fn next_events(watch: &mut Watch, count: usize) -> BTreeSet<String> {
    let mut events = BTreeSet::new();
    for _ in 0..count {
        let event = next_event(watch).await.unwrap();
        let name = event["object"]["metadata"]["name"].as_str().unwrap().to_owned();
        events.insert(format!("{} {name}", event["type"].as_str().unwrap()));
    }
    events
}

#[tokio::test]
async fn objects_are_readable_in_every_version_whatever_their_stored_version() {
    let (server, caller, hook) = cluster("/convert").await;
    created(&caller, &uri("v1"), &host("v1", "one", json!({"hostPort": "localhost:8080"}))).await;
    let seen = caller.get(&format!("{}/one", uri("v2"))).await.body;
    assert_eq!(
        (&seen["host"], &seen["port"], &seen["hostPort"]),
        (&json!("localhost"), &json!("8080"), &Value::Null)
    );

    // What is stored in one version is listed with what is stored in another.
    let stored_in = async || {
        let found = caller.get("/apis/stable.example.com/v1").await.body;
        found["resources"][0]["storageVersionHash"].clone()
    };
    let before = stored_in().await;
    let alternative = json!({"spec": definition(&hook.client("/convert"), "v2")["spec"]});
    let changed = caller.patch(&format!("{DEFINITIONS}/{NAME}"), "merge-patch+json", &alternative).await;
    assert_eq!(changed.body["status"]["storedVersions"], json!(["v1", "v2"]), "{}", changed.body);
    let switched = async {
        while stored_in().await == before {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, switched).await.expect("objects are stored in version 2");
    created(&caller, &uri("v1"), &host("v1", "two", json!({"hostPort": "localhost:8081"}))).await;
    hook.take("/convert");
    let list = caller.get(&uri("v2")).await;
    assert_eq!(names(&list), ["one", "two"]);
    for item in list.body["items"].as_array().unwrap() {
        assert_eq!((&item["host"], &item["hostPort"]), (&json!("localhost"), &Value::Null), "{item}");
    }
    let list = caller.get(&uri("v1")).await;
    assert_eq!(list.body["items"][1]["hostPort"], "localhost:8081");
    server.stop();
}

#[tokio::test]
async fn create_update_patch_and_apply_convert_between_versions() {
    let (server, caller, _hook) = cluster("/convert").await;
    let original = created(&caller, &uri("v2"), &host("v2", "a", json!({"host": "h", "port": "1"}))).await;
    assert_eq!((&original["apiVersion"], &original["port"]), (&json!("stable.example.com/v2"), &json!("1")));
    let (one, two) = (format!("{}/a", uri("v1")), format!("{}/a", uri("v2")));
    assert_eq!(caller.get(&one).await.body["hostPort"], "h:1");
    let mut changed = original.clone();
    changed["port"] = "2".into();
    let updated = caller.put(&two, &changed).await;
    assert_eq!((updated.code, &updated.body["metadata"]["generation"]), (200, &json!(2)), "{}", updated.body);
    let merged = caller.patch(&one, "merge-patch+json", &json!({"hostPort": "h:3"})).await;
    assert_eq!(merged.code, 200, "{}", merged.body);
    let patch = json!([{"op": "test", "path": "/port", "value": "3"}, {"op": "replace", "path": "/port", "value": "4"}]);
    assert_eq!(caller.patch(&two, "json-patch+json", &patch).await.body["port"], "4");
    let applied =
        caller.apply(&format!("{two}?force=true"), "m", &host("v2", "a", json!({"host": "i"}))).await;
    assert_eq!((applied.code, &applied.body["host"]), (200, &json!("i")), "{}", applied.body);
    assert_eq!(caller.get(&one).await.body["hostPort"], "i:4");
    let applied = caller
        .apply(&format!("{}/b", uri("v2")), "m", &host("v2", "b", json!({"host": "j", "port": "5"})))
        .await;
    assert_eq!(applied.code, 201, "{}", applied.body);
    assert_eq!(caller.get(&format!("{}/b", uri("v1"))).await.body["hostPort"], "j:5");
    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = caller.send("GET", &uri("v2"), &table, Vec::new()).await.body;
    assert_eq!(table["rows"].as_array().unwrap().len(), 2);
    server.stop();
}

#[tokio::test]
async fn field_ownership_is_tracked_across_versions() {
    let (server, caller, _hook) = cluster("/convert").await;
    let (one, two) = (format!("{}/a", uri("v1")), format!("{}/a", uri("v2")));
    let mut labelled = host("v1", "a", json!({"hostPort": "h:1"}));
    labelled["metadata"]["labels"] = json!({"old": "x"});
    assert_eq!(caller.apply(&one, "first", &labelled).await.code, 201);

    // The field has another name in version 2, and conflicts all the same.
    let refused = caller.apply(&two, "second", &host("v2", "a", json!({"port": "2"}))).await;
    assert_eq!((refused.code, &refused.body["details"]["causes"][0]["field"]), (409, &json!(".hostPort")));

    // The first manager moves to version 2 and drops its label.
    let moved = caller.apply(&two, "first", &host("v2", "a", json!({"host": "h", "port": "1"}))).await.body;
    assert_eq!((&moved["host"], &moved["metadata"]["labels"]), (&json!("h"), &Value::Null), "{moved}");

    // An update in version 1 takes the port from it.
    let patched = caller.patch(&one, "merge-patch+json", &json!({"hostPort": "h:3"})).await.body;
    let managers = patched["metadata"]["managedFields"].as_array().unwrap();
    let first = managers.iter().find(|entry| entry["manager"] == "first").unwrap();
    assert_eq!(first["fieldsV1"], json!({"f:host": {}}));
    server.stop();
}

/// Upstream's `CustomResourceFieldSelectors MUST list and watch custom resources matching the field selector`.
#[tokio::test]
async fn field_selectors_list_and_watch_by_the_fields_of_each_version() {
    let (server, caller, _hook) = cluster("/convert").await;
    let select = |version: &str, selector: &str| format!("{}?fieldSelector={selector}", uri(version));
    let follow = |version: &str, selector: &str| format!("{}&watch=true", select(version, selector));
    let mut by_host = Watch::start(&caller, &follow("v2", "host%3Dhost1")).await;
    let mut by_both = Watch::start(&caller, &follow("v2", "host%3Dhost1,port%3D80")).await;
    let mut by_old = Watch::start(&caller, &follow("v1", "hostPort%3Dhost1:80")).await;
    for (name, fields) in [
        ("a", json!({"host": "host1", "port": "80"})),
        ("b", json!({"host": "host1", "port": "8080"})),
        ("c", json!({"host": "host2"})),
    ] {
        created(&caller, &uri("v2"), &host("v2", name, fields)).await;
    }
    assert_eq!(names(&caller.get(&select("v2", "host%3Dhost1")).await), ["a", "b"]);
    assert_eq!(names(&caller.get(&select("v2", "host%3Dhost1,port%3D80")).await), ["a"]);
    assert_eq!(names(&caller.get(&select("v1", "hostPort%3Dhost1:8080")).await), ["b"]);
    assert_eq!(caller.get(&select("v1", "host%3Dhost1")).await.code, 400, "version 1 has no such field");
    let set = |events: &[&str]| events.iter().map(|event| (*event).to_owned()).collect::<BTreeSet<_>>();
    assert_eq!(next_events(&mut by_host, 2).await, set(&["ADDED a", "ADDED b"]));

    let gone = caller.delete(&select("v2", "host%3Dhost1,port%3D80"), &Value::Null).await;
    assert_eq!(gone.code, 200, "{}", gone.body);
    let moved =
        caller.patch(&format!("{}/b", uri("v2")), "merge-patch+json", &json!({"host": "host2"})).await;
    assert_eq!(moved.code, 200, "{}", moved.body);
    assert_eq!(names(&caller.get(&select("v2", "host%3Dhost1")).await), [""; 0]);
    assert_eq!(next_events(&mut by_host, 2).await, set(&["DELETED a", "DELETED b"]));
    assert_eq!(next_events(&mut by_both, 2).await, set(&["ADDED a", "DELETED a"]));
    assert_eq!(next_events(&mut by_old, 2).await, set(&["ADDED a", "DELETED a"]));
    server.stop();
}

#[tokio::test]
async fn one_conversion_call_serves_a_whole_list_or_all_watchers() {
    let (server, caller, hook) = cluster("/convert").await;
    for number in 0..20 {
        created(&caller, &uri("v1"), &host("v1", &format!("h{number:02}"), json!({"hostPort": "h:1"}))).await;
    }
    hook.take("/convert");
    assert_eq!(names(&caller.get(&uri("v2")).await).len(), 20);
    let asked = hook.take("/convert");
    assert_eq!(
        (asked.len(), asked[0]["objects"].as_array().unwrap().len()),
        (1, 20),
        "a list is one question"
    );

    let mut watches = Vec::new();
    for _ in 0..100 {
        let mut watch = Watch::start(&caller, &format!("{}?watch=true", uri("v2"))).await;
        next_events(&mut watch, 20).await;
        watches.push(watch);
    }
    let changed =
        caller.patch(&format!("{}/h07", uri("v1")), "merge-patch+json", &json!({"hostPort": "h:2"})).await;
    assert_eq!(changed.code, 200, "{}", changed.body);
    for watch in &mut watches {
        assert_eq!(next_event(watch).await.unwrap()["object"]["port"], "2");
    }
    assert_eq!(hook.take("/convert").len(), 1, "a hundred watches are one question");
    server.stop();
}

#[tokio::test]
async fn the_wrong_answer_of_a_corrected_webhook_is_neither_read_nor_written_back() {
    static IS_WRONG: AtomicBool = AtomicBool::new(true);
    fn webhook(path: &str, request: &Value) -> Reply {
        let mut request = request.clone();
        if IS_WRONG.load(Ordering::SeqCst) {
            request["objects"]
                .as_array_mut()
                .unwrap()
                .iter_mut()
                .for_each(|one| one["hostPort"] = json!("h:0"));
        }
        conversion_webhook(path, &request)
    }
    let (server, hook) = (api_server().await, Hook::start(&["127.0.0.1"], webhook).await);
    let caller = Caller::new(&server);
    created(&caller, DEFINITIONS, &definition(&hook.client("/convert"), "v1")).await;
    established(&caller, NAME).await;
    created(&caller, &uri("v1"), &host("v1", "a", json!({"hostPort": "h:42"}))).await;
    assert_eq!(caller.get(&uri("v2")).await.body["items"][0]["port"], "0");

    IS_WRONG.store(false, Ordering::SeqCst);
    let object = |version| format!("{}/a", uri(version));
    assert_eq!(caller.get(&object("v2")).await.body["port"], "42");
    let label = json!({"metadata": {"labels": {"x": "y"}}});
    assert_eq!(caller.patch(&object("v2"), "merge-patch+json", &label).await.code, 200);
    assert_eq!(caller.get(&object("v1")).await.body["hostPort"], "h:42");
    server.stop();
}

#[tokio::test]
async fn conversion_failures_are_reported_with_upstream_messages() {
    let (server, caller, hook) = cluster("/convert").await;
    let subject = "conversion webhook for stable.example.com/v1, Kind=Host failed:";
    let mut bad = host("v1", "bad", json!({"hostPort": "h:1"}));
    bad["metadata"]["labels"] = json!({"convert": "never"});
    created(&caller, &uri("v1"), &host("v1", "good", json!({"hostPort": "h:1"}))).await;
    created(&caller, &uri("v1"), &bad).await;
    let refused = [caller.get(&format!("{}/bad", uri("v2"))).await, caller.get(&uri("v2")).await];
    for refused in refused {
        let want = format!("{subject} this one does not convert");
        assert_eq!((refused.code, &refused.body["message"]), (500, &json!(want)));
    }
    // One object that does not convert leaves the others, and the version that is stored.
    assert_eq!(caller.get(&format!("{}/good", uri("v2"))).await.body["host"], "h");
    assert_eq!(names(&caller.get(&uri("v1")).await), ["bad", "good"]);
    bad["apiVersion"] = "stable.example.com/v2".into();
    bad["metadata"]["name"] = "worse".into();
    assert_eq!(caller.post(&uri("v2"), &bad).await.code, 500);

    // A redirect is not followed.
    let elsewhere =
        json!({"spec": {"conversion": definition(&hook.client("/moved"), "v1")["spec"]["conversion"]}});
    assert_eq!(
        caller.patch(&format!("{DEFINITIONS}/{NAME}"), "merge-patch+json", &elsewhere).await.code,
        200
    );
    let message = async {
        loop {
            let answer = caller.get(&format!("{}/good", uri("v2"))).await;
            if answer.code == 500 {
                return answer.body["message"].as_str().unwrap().to_owned();
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let message = tokio::time::timeout(TIMEOUT, message).await.unwrap();
    assert!(message.starts_with(subject) && message.contains("302"), "{message}");
    server.stop();
}

/// A webhook that never responds blocks only the requests that need it.
#[tokio::test]
async fn hanging_webhook_blocks_only_requests_that_need_conversion() {
    let (server, caller, _hook) = cluster("/hang").await;
    let _watch = Watch::start(&caller, &format!("{}?watch=true", uri("v2"))).await;
    created(&caller, &uri("v1"), &host("v1", "a", json!({"hostPort": "h:1"}))).await;
    let other = caller.clone();
    let waits = tokio::spawn(async move { other.get(&uri("v2")).await.code });
    for number in 0..20 {
        let map = json!({"metadata": {"name": format!("m{number}")}});
        created(&caller, "/api/v1/namespaces/default/configmaps", &map).await;
        assert_eq!(caller.get("/api/v1/namespaces/default/configmaps").await.code, 200);
        assert_eq!(names(&caller.get(&uri("v1")).await), ["a"]);
    }
    assert!(!waits.is_finished());
    waits.abort();
    server.stop();
}

/// Webhooks that predate ConversionReview v1 omit the kind and apiVersion in their response.
fn legacy_conversion_webhook(_: &str, request: &Value) -> Reply {
    if request["reviewVersion"] != "apiextensions.k8s.io/v1beta1" {
        return Reply::Raw(http::StatusCode::BAD_REQUEST, "", Vec::new());
    }
    let objects = request["objects"].as_array().unwrap();
    let desired = request["desiredAPIVersion"].as_str().unwrap();
    let converted: Vec<Value> = objects.iter().map(|object| convert(object, desired)).collect();
    let answer = json!({"response": {"convertedObjects": converted, "result": {"status": "Success"}}});
    Reply::Raw(http::StatusCode::OK, "", answer.to_string().into_bytes())
}

#[test]
fn service_webhook_converts_with_a_v1beta1_conversion_review() {
    in_network_namespace(|| async {
        let server = api_server().await;
        let hook = Hook::start_at(ADDRESS, &["hook.default.svc"], legacy_conversion_webhook).await;
        let caller = Caller::new(&server);
        let service =
            json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": ADDRESS}});
        created(&caller, "/api/v1/namespaces/default/services", &service).await;
        let service = json!({"namespace": "default", "name": "hook", "path": "/convert", "port": hook.port});
        let mut definition = definition(&json!({"service": service, "caBundle": hook.bundle}), "v1");
        definition["spec"]["conversion"]["webhook"]["conversionReviewVersions"] = json!(["v2", "v1beta1"]);
        created(&caller, DEFINITIONS, &definition).await;
        established(&caller, NAME).await;
        created(&caller, &uri("v1"), &host("v1", "a", json!({"hostPort": "h:1"}))).await;
        created(&caller, &uri("v2"), &host("v2", "b", json!({"host": "h", "port": "2"}))).await;
        assert_eq!(caller.get(&format!("{}/a", uri("v2"))).await.body["port"], "1");
        assert_eq!(caller.get(&format!("{}/b", uri("v1"))).await.body["hostPort"], "h:2");
        assert!(hook.take("/convert").len() >= 2);
        server.stop();
    });
}

#[tokio::test]
async fn admission_policy_params_are_converted_to_the_param_kind_version() {
    let (server, hook) = (guarded_server().await, Hook::start(&["127.0.0.1"], conversion_webhook).await);
    let caller = Caller::new(&server);
    created(&caller, DEFINITIONS, &definition(&hook.client("/convert"), "v1")).await;
    established(&caller, NAME).await;
    created(&caller, &uri("v1"), &host("v1", "one", json!({"hostPort": "localhost:8080"}))).await;
    let group = "/apis/admissionregistration.k8s.io/v1";
    let rule =
        json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"]});
    let policy = json!({"metadata": {"name": "p"}, "spec": {"matchConstraints": {"resourceRules": [rule]},
        "paramKind": {"apiVersion": "stable.example.com/v2", "kind": "Host"},
        "validations": [{"expression": "false", "messageExpression": "'port ' + params.port"}]}});
    created(&caller, &format!("{group}/validatingadmissionpolicies"), &policy).await;
    let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"],
        "paramRef": {"name": "one", "parameterNotFoundAction": "Deny"}}});
    created(&caller, &format!("{group}/validatingadmissionpolicybindings"), &binding).await;
    let refused =
        caller.post("/api/v1/namespaces/default/secrets", &json!({"metadata": {"name": "s"}})).await;
    assert!(refused.body["message"].as_str().unwrap().ends_with("port 8080"), "{}", refused.body);
    server.stop();
}
