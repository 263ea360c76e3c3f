//! Concurrent writes: only a client's own precondition may end in 409 Conflict.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use futures::future::join_all;
use isopod_api::status::Status;
use isopod_api::{Value, json};
use isopod_apiserver::ApiServer;
use isopod_apiserver::layers::{Admission, AdmissionRequest, Operation, Rollbacks};

use crate::support::{Caller, server, server_with};

const SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";
const SET: &str = "/apis/apps/v1/namespaces/default/replicasets/a";
const MERGE: &str = "merge-patch+json";

fn set() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "metadata": {"name": "a"},
        "spec": {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}},
            "spec": {"containers": [{"name": "c", "image": "i"}]}}}})
}

fn labelled(key: &str) -> Value {
    let mut set = set();
    set["metadata"]["labels"] = json!({key: "yes"});
    set
}

#[derive(Clone, Copy)]
enum Interference {
    Patch,
    Create,
    Delete,
}

/// Writes the ReplicaSet between another request's read and its write, `left` more times.
struct ConcurrentWriter {
    how: Interference,
    left: AtomicUsize,
    caller: OnceLock<Caller>,
}

#[async_trait]
impl Admission for ConcurrentWriter {
    fn name(&self) -> &'static str {
        "Rival"
    }

    fn handles(&self, _: Operation, _: &str, resource: &str, _: &str) -> bool {
        resource == "replicasets"
    }

    async fn validate(&self, request: &mut AdmissionRequest<'_>, _: &mut Rollbacks) -> Result<(), Status> {
        if request.user.name == "rival" || self.left.load(Ordering::SeqCst) == 0 {
            return Ok(());
        }
        let (left, caller) = (self.left.fetch_sub(1, Ordering::SeqCst), self.caller.get().unwrap());
        let answer = match self.how {
            Interference::Patch => {
                caller.patch(SET, MERGE, &json!({"metadata": {"annotations": {"n": left.to_string()}}})).await
            }
            Interference::Create => caller.post(SETS, &labelled("rival")).await,
            Interference::Delete => caller.delete(SET, &Value::Null).await,
        };
        assert!(answer.code < 300, "{}", answer.body);
        Ok(())
    }
}

async fn contended(how: Interference) -> (Arc<ApiServer>, Caller, Arc<ConcurrentWriter>) {
    let rival = Arc::new(ConcurrentWriter { how, left: AtomicUsize::new(0), caller: OnceLock::new() });
    let plugin = Arc::clone(&rival);
    let server = server_with(move |layers| layers.admission.push(plugin)).await;
    assert!(rival.caller.set(Caller::of(&server, "rival", &[])).is_ok());
    let caller = Caller::new(&server);
    (server, caller, rival)
}

#[tokio::test]
async fn writes_without_a_precondition_are_retried_on_conflict() {
    let (_server, caller, rival) = contended(Interference::Patch).await;
    assert_eq!(caller.post(SETS, &set()).await.code, 201);
    let (status, scale) = (format!("{SET}/status"), format!("{SET}/scale"));
    let scaled = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "a"},
        "spec": {"replicas": 3}});
    for write in ["patch", "apply", "update", "status", "scale", "delete"] {
        rival.left.store(20, Ordering::SeqCst);
        let answer = match write {
            "patch" => caller.patch(SET, MERGE, &labelled(write)).await,
            "apply" => caller.apply(SET, "test", &labelled(write)).await,
            "update" => caller.put(SET, &labelled(write)).await,
            "status" => caller.patch(&status, MERGE, &json!({"status": {"replicas": 1}})).await,
            "scale" => caller.put(&scale, &scaled).await,
            _ => caller.delete(SET, &Value::Null).await,
        };
        assert_eq!((answer.code, rival.left.load(Ordering::SeqCst)), (200, 0), "{write}: {}", answer.body);
    }
}

#[tokio::test]
async fn a_precondition_conflicts_and_endless_conflicts_time_out() {
    let (_server, caller, rival) = contended(Interference::Patch).await;
    let created = caller.post(SETS, &set()).await.body;
    rival.left.store(usize::MAX, Ordering::SeqCst);
    let mut guarded = labelled("guarded");
    guarded["metadata"]["resourceVersion"] = created["metadata"]["resourceVersion"].clone();
    assert_eq!(caller.patch(SET, MERGE, &guarded).await.code, 409);
    let late = caller.patch(&format!("{SET}?timeout=200ms"), MERGE, &labelled("late")).await;
    assert_eq!(late.code, 504, "{}", late.body);
}

#[tokio::test]
async fn apply_survives_a_concurrent_create_or_delete() {
    let (_server, caller, rival) = contended(Interference::Create).await;
    rival.left.store(1, Ordering::SeqCst);
    let merged = caller.apply(SET, "test", &labelled("apply")).await;
    let labels = json!({"apply": "yes", "rival": "yes"});
    assert_eq!((merged.code, &merged.body["metadata"]["labels"]), (200, &labels), "{}", merged.body);

    let (_server, caller, rival) = contended(Interference::Delete).await;
    assert_eq!(caller.post(SETS, &set()).await.code, 201);
    rival.left.store(1, Ordering::SeqCst);
    let created = caller.apply(SET, "test", &labelled("apply")).await;
    assert_eq!(created.code, 201, "{}", created.body);
}

#[tokio::test]
async fn parallel_patches_all_apply() {
    let server = server().await;
    let caller = &Caller::new(&server);
    let maps = "/api/v1/namespaces/default/configmaps";
    assert_eq!(caller.post(maps, &json!({"metadata": {"name": "a"}})).await.code, 201);
    let uri = &format!("{maps}/a");
    let patches = (0..150).map(|n| async move {
        let key = format!("k{n}");
        caller.patch(uri, MERGE, &json!({"data": {key: "v"}})).await.code
    });
    assert_eq!(join_all(patches).await, [200; 150]);
    assert_eq!(caller.get(uri).await.body["data"].as_object().unwrap().len(), 150);
}
