//! Admission webhooks: upstream's conformance cases and misbehaving servers.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

mod audit_annotations;
mod conditions;
mod custom_resources;
mod faults;
mod mutating;
mod patches;
pub(crate) mod server;
mod validating;

use std::sync::Arc;

use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;

use crate::support::{ApiResponse, Caller, guarded_server};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";

/// A server with all its plugins, and an administrator.
async fn cluster() -> (Arc<ApiServer>, Caller) {
    let server = guarded_server().await;
    let caller = Caller::new(&server);
    let account = json!({"metadata": {"name": "default"}, "automountServiceAccountToken": false});
    created(&caller, "/api/v1/namespaces/default/serviceaccounts", &account).await;
    (server, caller)
}

async fn created(caller: &Caller, uri: &str, object: &Value) -> Value {
    let answer = caller.post(uri, object).await;
    assert_eq!(answer.code, 201, "{uri}: {}", answer.body);
    answer.body
}

fn message(answer: &ApiResponse) -> &str {
    answer.body["message"].as_str().unwrap_or_default()
}

/// A ConfigMap with one entry.
fn map(name: &str, key: &str, value: &str) -> Value {
    json!({"metadata": {"name": name}, "data": {key: value}})
}

/// A rule about a resource `GROUP/RESOURCE`, in all versions.
fn rule(operations: &[&str], resource: &str) -> Value {
    let (group, resource) = resource.split_once('/').unwrap();
    json!({"operations": operations, "apiGroups": [group], "apiVersions": ["*"], "resources": [resource]})
}

/// A webhook; `more` is written over what it has by itself.
fn webhook(name: &str, client: &Value, rule: &Value, more: Value) -> Value {
    let mut webhook = json!({"name": format!("{name}.example.com"), "clientConfig": client, "rules": [rule],
        "sideEffects": "None", "admissionReviewVersions": ["v1"]});
    more.as_object().into_iter().flatten().for_each(|(key, value)| webhook[key] = value.clone());
    webhook
}

/// Configures webhooks, which counts from the next request on.
async fn configure(caller: &Caller, kind: &str, name: &str, webhooks: Value) -> Value {
    let answer = caller
        .post(&format!("{GROUP}/{kind}"), &json!({"metadata": {"name": name}, "webhooks": webhooks}))
        .await;
    assert_eq!((answer.code, answer.headers.get("warning")), (201, None), "{}", answer.body);
    answer.body
}

const MUTATING: &str = "mutatingwebhookconfigurations";
const VALIDATING: &str = "validatingwebhookconfigurations";
