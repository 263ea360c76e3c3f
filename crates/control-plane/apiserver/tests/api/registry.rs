//! Rules of built-in kinds that involve the server: subresources, allocation, and the comparison with stored objects.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use isopod_api::{Value, json};

use crate::support::{ApiResponse, Caller, server};

const CORE: &str = "/api/v1/namespaces/default";
const MERGE: &str = "merge-patch+json";

#[track_caller]
fn body(answer: ApiResponse) -> Value {
    assert!(answer.code < 300, "{}", answer.body);
    answer.body
}

fn pod(name: &str) -> Value {
    let resources = json!({"limits": {"memory": "1Gi"}});
    json!({"metadata": {"name": name, "labels": {"a": "b"}}, "spec": {
        "initContainers": [{"name": "sidecar", "image": "i", "restartPolicy": "Always"}],
        "containers": [{"name": "c", "image": "i", "resources": resources}]}})
}

#[tokio::test]
async fn pods_are_debugged_bound_and_evicted() {
    let server = server().await;
    let caller = Caller::new(&server);
    let uri = format!("{CORE}/pods/p");
    let mut stored = body(caller.post(&format!("{CORE}/pods"), &pod("p")).await);
    // The same amount in another unit is no change.
    stored["spec"]["containers"][0]["resources"]["limits"]["memory"] = "1073741824".into();
    assert_eq!(body(caller.put(&uri, &stored).await)["metadata"]["generation"], 1);

    let debug = |target: &str| json!({"spec": {"ephemeralContainers": [{"name": "e", "image": "i", "targetContainerName": target}]}});
    let ephemeral = format!("{uri}/ephemeralcontainers");
    assert_eq!(caller.patch(&ephemeral, MERGE, &debug("none")).await.code, 422);
    body(caller.patch(&ephemeral, MERGE, &debug("sidecar")).await);

    let binding = |name: &str| json!({"metadata": {"name": name}, "target": {"name": "n"}});
    assert_eq!(caller.post(&format!("{uri}/binding"), &binding("")).await.code, 400);
    body(caller.post(&format!("{uri}/binding"), &binding("p")).await);
    let scheduled = &body(caller.get(&uri).await)["status"]["conditions"][0];
    assert!(scheduled["type"] == "PodScheduled" && scheduled["observedGeneration"].is_null(), "{scheduled}");

    let ready = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
    body(caller.patch(&format!("{uri}/status"), MERGE, &ready).await);
    let budgets = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";
    body(caller.post(budgets, &json!({"metadata": {"name": "b"}, "spec": {"selector": {}}})).await);
    let allowed = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": 1}});
    body(caller.patch(&format!("{budgets}/b/status"), MERGE, &allowed).await);
    let eviction =
        |name: &str| json!({"apiVersion": "policy/v1beta1", "kind": "Eviction", "metadata": {"name": name}});
    assert_eq!(caller.post(&format!("{uri}/eviction"), &eviction("")).await.code, 400);
    body(caller.post(&format!("{uri}/eviction"), &eviction("p")).await);
    let budget = body(caller.get(&format!("{budgets}/b")).await);
    assert_eq!(budget["status"]["conditions"][0]["reason"], "InsufficientPods", "{budget}");
}

#[tokio::test]
async fn namespace_finalize_updates_only_finalizers() {
    let server = server().await;
    let caller = Caller::new(&server);
    let held = json!({"metadata": {"name": "n", "finalizers": ["example.com/hold"]}});
    body(caller.post("/api/v1/namespaces", &held).await);
    let sent = json!({"metadata": {"name": "n", "labels": {"a": "b"}}, "spec": {"finalizers": []}});
    let metadata = &body(caller.put("/api/v1/namespaces/n/finalize", &sent).await)["metadata"];
    assert!(metadata["finalizers"].is_null() && metadata["labels"]["a"].is_null(), "{metadata}");
}

#[tokio::test]
async fn node_ports_are_shared_between_protocols_but_not_with_health_checks() {
    let server = server().await;
    let caller = Caller::new(&server);
    let ports =
        json!([{"name": "t", "port": 53}, {"name": "u", "port": 53, "protocol": "UDP", "nodePort": 30053}]);
    let mut service = json!({"metadata": {"name": "s"}, "spec": {"type": "LoadBalancer", "ports": ports,
        "externalTrafficPolicy": "Local", "healthCheckNodePort": 30053}});
    let uri = format!("{CORE}/services");
    assert_eq!(caller.post(&uri, &service).await.code, 500);
    service["spec"]["healthCheckNodePort"] = 30054.into();
    assert_eq!(body(caller.post(&uri, &service).await)["spec"]["ports"][0]["nodePort"], 30053);
}

#[tokio::test]
async fn new_service_cidr_has_no_conditions_and_put_creates_a_runtime_class() {
    let server = server().await;
    let caller = Caller::new(&server);
    let cidr = json!({"metadata": {"name": "c"}, "spec": {"cidrs": ["10.9.0.0/24"]},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    let stored = body(caller.post("/apis/networking.k8s.io/v1/servicecidrs", &cidr).await);
    assert!(stored["status"]["conditions"].is_null(), "{stored}");
    let class = json!({"metadata": {"name": "c"}, "handler": "h"});
    assert_eq!(caller.put("/apis/node.k8s.io/v1/runtimeclasses/c", &class).await.code, 201);
}

#[tokio::test]
async fn a_repeated_delete_only_shortens_the_grace_period() {
    let server = server().await;
    let caller = Caller::new(&server);
    let (uri, mut bound) = (format!("{CORE}/pods/p"), pod("p"));
    bound["spec"]["nodeName"] = "n".into();
    body(caller.post(&format!("{CORE}/pods"), &bound).await);
    let refused = caller.delete(&uri, &json!({"preconditions": {"uid": "other"}})).await;
    assert!(refused.code == 409 && refused.body["details"]["kind"] == "Pod", "{}", refused.body);
    assert_eq!(caller.delete(&uri, &json!({"orphanDependents": false})).await.code, 202);
    let finished = json!({"status": {"phase": "Succeeded"}});
    let stored = body(caller.patch(&format!("{uri}/status"), MERGE, &finished).await);
    for options in [Value::Null, json!({"gracePeriodSeconds": 30, "propagationPolicy": "Foreground"})] {
        body(caller.delete(&uri, &options).await);
        assert_eq!(body(caller.get(&uri).await), stored);
    }
    body(caller.delete(&uri, &json!({"gracePeriodSeconds": 20})).await);
    assert!(body(caller.get(&uri).await)["metadata"]["deletionGracePeriodSeconds"].as_i64() < Some(30));
    body(caller.delete(&uri, &json!({"gracePeriodSeconds": 0})).await);
    assert_eq!(caller.get(&uri).await.code, 404);
}

#[tokio::test]
async fn a_namespace_has_no_grace_period() {
    let server = server().await;
    let caller = Caller::new(&server);
    body(caller.post("/api/v1/namespaces", &json!({"metadata": {"name": "n"}})).await);
    let marked = body(caller.delete("/api/v1/namespaces/n", &Value::Null).await);
    assert!(marked["metadata"]["deletionGracePeriodSeconds"].is_null(), "{marked}");
    let orphan = json!({"propagationPolicy": "Orphan"});
    assert!(body(caller.delete("/api/v1/namespaces/n", &orphan).await)["metadata"]["finalizers"].is_null());
}

#[tokio::test]
async fn an_update_with_a_uid_does_not_create() {
    let server = server().await;
    let endpoints = json!({"metadata": {"name": "e", "uid": "gone"}});
    assert_eq!(Caller::new(&server).put(&format!("{CORE}/endpoints/e"), &endpoints).await.code, 409);
}

#[tokio::test]
async fn log_options_are_checked_before_the_node_is_asked() {
    let server = server().await;
    let caller = Caller::new(&server);
    let mut two = pod("p");
    two["spec"]["containers"] = json!([{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]);
    body(caller.post(&format!("{CORE}/pods"), &two).await);
    let log = format!("{CORE}/pods/p/log");
    let message = caller.get(&log).await.body["message"].to_string();
    assert!(message.contains("choose one of: [sidecar a b]"), "{message}");
    for (query, code) in [
        ("", 204),
        ("stream=Stdout", 204),
        ("stream=x", 422),
        ("stream=Stderr&tailLines=1", 422),
        ("sinceTime=x", 400),
    ] {
        assert_eq!(caller.get(&format!("{log}?container=a&{query}")).await.code, code, "{query}");
    }
}

#[tokio::test]
async fn events_take_any_finalizer_and_priority_classes_stay_at_their_first_generation() {
    let server = server().await;
    let caller = Caller::new(&server);
    body(
        caller
            .post(&format!("{CORE}/events"), &json!({"metadata": {"name": "e", "finalizers": ["plain"]}}))
            .await,
    );
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    body(caller.post(classes, &json!({"metadata": {"name": "c"}, "value": 1})).await);
    let described = body(caller.patch(&format!("{classes}/c"), MERGE, &json!({"description": "d"})).await);
    assert_eq!(described["metadata"]["generation"], 1);
}

#[tokio::test]
async fn csr_must_be_signed_with_its_own_key() {
    let server = server().await;
    let caller = Caller::new(&server);
    let (pem, _) = isopod_pki::certificate_request(&isopod_pki::Identity::client("a", None)).unwrap();
    let der = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap().1.contents;
    let mut forged = der.clone();
    *forged.last_mut().unwrap() ^= 1;
    for (der, code) in [(forged, 422), (vec![0; 3], 422), (der, 201)] {
        let label = "CERTIFICATE REQUEST";
        let pem = format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der));
        let spec = json!({"request": STANDARD.encode(pem), "signerName": "a.b/c", "usages": ["client auth"]});
        let request = json!({"metadata": {"name": "r"}, "spec": spec});
        let answer = caller.post("/apis/certificates.k8s.io/v1/certificatesigningrequests", &request).await;
        assert_eq!(answer.code, code, "{}", answer.body);
    }
}

#[tokio::test(start_paused = true)]
async fn ages_in_a_watched_table_are_as_of_each_event() {
    let maps = "/api/v1/namespaces/default/configmaps";
    let caller = crate::support::Caller::new(&crate::support::server().await);
    let request = http::Request::get(format!("{maps}?watch=1&fieldSelector=metadata.name%3Dlate"))
        .header("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")
        .body(kube::client::Body::empty());
    let mut watch = caller.0.send(request.expect("a request")).await.expect("a watch").into_body();
    // Only the watch's clock advances, so the object seems to have been created that long ago.
    tokio::time::advance(std::time::Duration::from_secs(630)).await;
    assert_eq!(caller.post(maps, &isopod_api::json!({"metadata": {"name": "late"}})).await.code, 201);
    let frame = http_body_util::BodyExt::frame(&mut watch).await.expect("an event").expect("no error");
    let event: isopod_api::Value = serde_json::from_slice(frame.data_ref().expect("data")).expect("JSON");
    assert_eq!(event["object"]["rows"][0]["cells"][2], "10m");
}
