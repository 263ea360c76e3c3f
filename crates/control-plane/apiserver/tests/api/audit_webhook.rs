//! The audit webhook, without an audit log.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::num::NonZeroUsize;
use std::time::Duration;

use isopod_api::{Value, json};
use isopod_apiserver::audit;

use crate::support::memory_store::MemoryStore;
use crate::support::reviewer::{MockMode, Reviewer};
use crate::support::{Caller, config, server_of};

#[tokio::test]
async fn events_are_batched_retried_and_flushed() {
    let backend = Reviewer::start(|_| json!({})).await;
    let mut webhook = audit::webhook::Config::new(&backend.kubeconfig()).unwrap();
    webhook.batch_size_max = NonZeroUsize::new(2).unwrap();
    webhook.initial_backoff = Duration::ZERO;
    let mut config = config();
    config.audit = Some(audit::Config { webhook: Some(webhook), ..audit::Config::default() });
    let server = server_of(config, MemoryStore::new(), |_| {}).await;
    let caller = Caller::of(&server, "jane", &[]);
    let names = |list: &Value| {
        assert_eq!((&list["kind"], &list["apiVersion"]), (&json!("EventList"), &json!("audit.k8s.io/v1")));
        let events = list["items"].as_array().unwrap().iter();
        events.map(|event| event["objectRef"]["name"].as_str().unwrap()).collect::<String>()
    };
    for (mode, requests, batches) in [
        (MockMode::Well, "abc", &["ab", "c"][..]),
        (MockMode::Fails(200), "d", &["d"]),
        (MockMode::Fails(503), "e", &["e"; 5]),
        (MockMode::Well, "f", &["f"]),
    ] {
        backend.manner.send_replace(mode);
        for name in requests.chars() {
            caller.get(&format!("/api/v1/namespaces/default/configmaps/{name}")).await;
        }
        server.finish_audit().await;
        assert_eq!(backend.take().iter().map(names).collect::<Vec<_>>(), batches, "{mode:?}");
    }
    server.stop();
}

#[tokio::test]
async fn large_events_are_truncated_and_deprecated_apis_marked() {
    let backend = Reviewer::start(|_| json!({})).await;
    let mut webhook = audit::webhook::Config::new(&backend.kubeconfig()).unwrap();
    webhook.truncate(2000, 2000);
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Request, omitStages: [RequestReceived]}]}";
    let mut config = config();
    config.audit = Some(audit::Config {
        policy: audit::parse_policy(policy).unwrap(),
        log: None,
        webhook: Some(webhook),
    });
    let server = server_of(config, MemoryStore::new(), |_| {}).await;
    let (caller, long) = (Caller::new(&server), "x".repeat(2000));
    let uri = "/api/v1/namespaces/default/endpoints";
    caller.post(uri, &json!({"metadata": {"name": "small"}})).await;
    caller.post(uri, &json!({"metadata": {"name": "large", "annotations": {"a": long}}})).await;
    // Too large even without bodies.
    caller.get(&format!("{uri}?{long}")).await;
    server.finish_audit().await;
    let batches = backend.take();
    assert!(batches.len() == 2 && batches.iter().all(|list| list["items"][1].is_null()), "{batches:?}");
    let (small, large) = (&batches[0]["items"][0], &batches[1]["items"][0]);
    assert_eq!(small["requestObject"]["metadata"]["name"], "small");
    assert_eq!(small["annotations"]["k8s.io/deprecated"], "true");
    assert!(
        large["requestObject"].is_null() && large["annotations"]["audit.k8s.io/truncated"] == "true",
        "{large}"
    );
    server.stop();
}
