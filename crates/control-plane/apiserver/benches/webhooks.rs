//! Measures admission webhook overhead: creates with no webhook, a validating webhook and a mutating webhook. The
//! webhook server, the in-memory store and the client all run in this process.
//!
//! `cargo bench -p isopod-apiserver --bench webhooks`
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

#[path = "../tests/api/webhooks/server.rs"]
mod server;
#[path = "../tests/api/support/mod.rs"]
mod support;

use std::time::Instant;

use isopod_api::json;
use isopod_figures::{Table, Unit};
use server::{Hook, allow, patch};
use support::Caller;

const OBJECTS: u32 = 2000;
const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// Creates ConfigMaps and gives the microseconds that each has taken.
async fn creates(caller: &Caller, what: &str) -> f64 {
    let start = Instant::now();
    for number in 0..OBJECTS {
        let object = json!({"metadata": {"name": format!("o{number}")}, "data": {"k": "v".repeat(200)}});
        assert_eq!(caller.post("/api/v1/namespaces/default/configmaps", &object).await.code, 201);
    }
    let each = start.elapsed().as_secs_f64() * 1e6 / f64::from(OBJECTS);
    println!("create, {what}: {each:.0} us");
    caller.delete("/api/v1/namespaces/default/configmaps", &json!(null)).await;
    each
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let server = support::guarded_server().await;
    let caller = Caller::new(&server);
    let hook = Hook::start(&["127.0.0.1"], |path, _| match path {
        "/change" => patch(&json!([{"op": "add", "path": "/metadata/labels", "value": {"a": "b"}}])),
        _ => allow(),
    });
    let hook = hook.await;
    creates(&caller, "warming up").await;
    let without = creates(&caller, "no webhook").await;
    for (kind, path) in [("validating", "/judge"), ("mutating", "/change")] {
        let uri = format!("{GROUP}/{kind}webhookconfigurations");
        let rule = json!({"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]});
        let webhook = json!({"name": "one.example.com", "clientConfig": hook.client(path), "rules": [rule],
            "sideEffects": "None", "admissionReviewVersions": ["v1"]});
        let configuration = json!({"metadata": {"name": "one"}, "webhooks": [webhook]});
        assert_eq!(caller.post(&uri, &configuration).await.code, 201);
        let with = creates(&caller, &format!("one {kind} webhook")).await;
        let row = Table::Webhooks.row(format!("a {kind} webhook"));
        row.column("Overhead per request", with - without, Unit::Microseconds).report();
        caller.delete(&format!("{uri}/one"), &json!(null)).await;
    }
    server.stop();
}
