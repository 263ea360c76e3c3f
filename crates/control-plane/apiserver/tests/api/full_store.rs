//! The API server on a store that is out of space, or whose disk has failed.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;
use std::time::Duration;

use isopod_api::{Value, json};
use isopod_etcd::storage::{Fault, SimStorage};
use isopod_etcd::{Config, Engine, open_in};
use isopod_kv::alarm_request::AlarmAction;
use isopod_kv::{AlarmRequest, AlarmType, PutRequest};

use crate::support::{Caller, config, server_of};

const QUOTA: u64 = 4 << 20;
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MERGE: &str = "merge-patch+json";

fn embedded(storage: &SimStorage) -> Arc<Engine> {
    open_in(Arc::new(storage.clone()), Config { quota_bytes: QUOTA, ..Config::embedded("sim") }).unwrap()
}

fn map(name: &str, bytes: usize) -> Value {
    json!({"metadata": {"name": name}, "data": {"a": "x".repeat(bytes)}})
}

async fn text(caller: &Caller, path: &str) -> (u16, String) {
    let answer = caller.get(path).await;
    (answer.code, String::from_utf8(answer.bytes).unwrap())
}

/// Creates `big-0`, `big-1` and so on until one is rejected.
async fn fill(caller: &Caller) {
    for n in 0..20 {
        let answer = caller.post(MAPS, &map(&format!("big-{n}"), 500_000)).await;
        if answer.code != 201 {
            let message = answer.body["message"].as_str().unwrap();
            assert_eq!(answer.code, 507, "{message}");
            assert!(
                message.starts_with("etcdserver: mvcc: database space exceeded: delete objects"),
                "{message}"
            );
            return;
        }
    }
    panic!("the quota is not enforced");
}

async fn until_exists(caller: &Caller, path: &str) {
    let exists = async {
        while caller.get(path).await.code != 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), exists).await.expect(path);
}

#[tokio::test]
async fn rewriting_a_large_object_never_fills_the_store_or_the_watch_cache() {
    let store = embedded(&SimStorage::new(1));
    let server = server_of(config(), store.clone(), |_| {}).await;
    let caller = Caller::new(&server);
    assert_eq!(caller.get(MAPS).await.code, 200);
    let created = caller.post(MAPS, &map("big", 500_000)).await;
    for n in 0..40 {
        let patch = json!({"data": {"n": n.to_string()}});
        assert_eq!(caller.patch(&format!("{MAPS}/big"), MERGE, &patch).await.code, 200, "write {n}");
    }
    // A consistent list waits until the cache has seen every write.
    assert_eq!(caller.get(MAPS).await.code, 200);
    let first = created.body["metadata"]["resourceVersion"].as_str().unwrap();
    let (_, events) =
        text(&caller, &format!("{MAPS}?watch=1&timeoutSeconds=1&resourceVersion={first}")).await;
    assert!(events.len() < 1000 && events.contains("Expired"), "{} bytes of events", events.len());
}

#[tokio::test]
async fn deletes_finish_and_leases_are_renewed_while_the_store_is_full() {
    let server = server_of(config(), embedded(&SimStorage::new(2)), |_| {}).await;
    let caller = Caller::new(&server);
    let (pods, namespace) = ("/api/v1/namespaces/default/pods", "/api/v1/namespaces/old");
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]}});
    for (path, object) in [
        (MAPS, json!({"metadata": {"name": "held", "finalizers": ["example.com/a", "example.com/b"]}})),
        ("/api/v1/namespaces", json!({"metadata": {"name": "old"}})),
        (pods, pod),
    ] {
        assert_eq!(caller.post(path, &object).await.code, 201, "{path}");
    }
    fill(&caller).await;

    let (held, pod) = (format!("{MAPS}/held"), format!("{pods}/p"));
    for path in [&held, &pod, namespace] {
        let marked = caller.delete(path, &Value::Null).await;
        assert!(marked.body["metadata"]["deletionTimestamp"].is_string(), "{path}: {}", marked.body);
    }
    for left in [json!(["example.com/b"]), json!([])] {
        assert_eq!(caller.patch(&held, MERGE, &json!({"metadata": {"finalizers": left}})).await.code, 200);
    }
    let failed = json!({"status": {"phase": "Failed"}});
    assert_eq!(caller.patch(&format!("{pod}/status"), MERGE, &failed).await.code, 200);
    assert_eq!(caller.delete(&pod, &json!({"gracePeriodSeconds": 0})).await.code, 200);
    let mut finalized = caller.get(namespace).await.body;
    finalized["spec"]["finalizers"] = json!([]);
    assert_eq!(caller.put(&format!("{namespace}/finalize"), &finalized).await.code, 200);
    for path in [&held, &pod, namespace] {
        assert_eq!(caller.get(path).await.code, 404, "{path}");
    }
    assert_eq!(caller.post(leases, &json!({"metadata": {"name": "n"}})).await.code, 201);
    let renewal = json!({"spec": {"holderIdentity": "n", "renewTime": "2030-01-01T00:00:00.000000Z"}});
    assert_eq!(caller.patch(&format!("{leases}/n"), MERGE, &renewal).await.code, 200);
    assert_eq!(caller.post(MAPS, &map("small", 1)).await.code, 507);

    assert_eq!(caller.delete(MAPS, &Value::Null).await.code, 200);
    assert_eq!(caller.post(MAPS, &map("small", 1)).await.code, 201);
}

#[tokio::test]
async fn nospace_alarm_is_reported_without_failing_health_endpoints() {
    let server = server_of(config(), embedded(&SimStorage::new(3)), |_| {}).await;
    let caller = Caller::new(&server);
    assert_eq!(text(&caller, "/readyz/etcd-space").await, (200, "ok".to_owned()));
    assert!(!text(&caller, "/readyz?verbose").await.1.contains("etcd-space"));
    fill(&caller).await;
    for endpoint in ["/readyz", "/healthz", "/livez"] {
        assert_eq!(text(&caller, endpoint).await, (200, "ok".to_owned()));
    }
    for endpoint in ["/readyz", "/healthz"] {
        let (code, verbose) = text(&caller, &format!("{endpoint}?verbose")).await;
        assert!(code == 200 && verbose.contains("warn: etcd-space failed"), "{verbose}");
        let (code, reason) = text(&caller, &format!("{endpoint}/etcd-space")).await;
        assert!(code == 500 && reason.contains("NOSPACE (quota exceeded)"), "{reason}");
    }
}

#[tokio::test]
async fn a_server_starts_on_a_full_store_and_catches_up_on_built_in_objects() {
    let storage = SimStorage::new(4);
    let role = "/apis/rbac.authorization.k8s.io/v1/clusterroles/system:heapster";
    let store = embedded(&storage);
    let server = server_of(config(), store.clone(), |_| {}).await;
    // As after an upgrade that brings a new role.
    assert_eq!(Caller::new(&server).delete(role, &Value::Null).await.code, 200);
    fill(&Caller::new(&server)).await;
    server.stop();
    store.stop().await;

    let server = server_of(config(), embedded(&storage), |_| {}).await;
    let caller = Caller::new(&server);
    assert_eq!(text(&caller, "/readyz").await, (200, "ok".to_owned()));
    assert_eq!(caller.get(role).await.code, 404);
    assert_eq!(caller.delete(MAPS, &Value::Null).await.code, 200);
    until_exists(&caller, role).await;
}

#[tokio::test]
async fn an_etcd_with_the_nospace_alarm_takes_deletes() {
    let store = open_in(Arc::new(SimStorage::new(5)), Config::new("sim")).unwrap();
    let server = server_of(config(), store.clone(), |_| {}).await;
    let caller = Caller::new(&server);
    assert_eq!(caller.post(MAPS, &map("a", 1)).await.code, 201);
    let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::NoSpace as i32);
    store.alarm(AlarmRequest { action, member_id: store.member_id(), alarm }).await.unwrap();
    assert!(store.put(PutRequest::new("a", "1")).await.is_err());
    assert_eq!(caller.get("/readyz/etcd-space").await.code, 500);
    assert_eq!(caller.delete(&format!("{MAPS}/a"), &Value::Null).await.code, 200);
}

#[tokio::test]
async fn an_object_that_fits_only_without_managed_fields_loses_them() {
    let server = server_of(config(), embedded(&SimStorage::new(6)), |_| {}).await;
    let caller = Caller::new(&server);
    let data: isopod_api::Map = (0..4000).map(|number| (format!("{number:0>250}"), json!("a"))).collect();
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data});
    assert_eq!(caller.apply(&format!("{MAPS}/a"), "m", &map).await.code, 413);
    let created = caller.post(MAPS, &map).await;
    assert_eq!((created.code, &created.body["metadata"]["managedFields"]), (201, &Value::Null));
    server.stop();
}

#[tokio::test]
async fn a_pod_can_be_deleted_while_the_store_is_full() {
    let server = server_of(config(), embedded(&SimStorage::new(1)), |_| {}).await;
    let (caller, pods) = (Caller::new(&server), "/api/v1/namespaces/default/pods");
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    assert_eq!(caller.post(pods, &pod).await.code, 201);
    fill(&caller).await;
    assert_eq!(caller.delete(&format!("{pods}/p"), &Value::Null).await.code, 200);
    assert_eq!(caller.get(&format!("{pods}/p")).await.code, 404);
    server.stop();
}

#[tokio::test]
async fn a_store_that_cannot_write_fails_the_health_checks_and_still_serves_reads() {
    let storage = SimStorage::new(1);
    let server = server_of(config(), embedded(&storage), |_| {}).await;
    let caller = Caller::new(&server);
    assert_eq!(text(&caller, "/readyz").await.0, 200);
    storage.set_fault(Some(Fault::SyncFails));
    assert!(caller.post(MAPS, &map("lost", 1)).await.code >= 500);
    for path in ["/readyz", "/livez", "/healthz"] {
        let (code, lines) = text(&caller, path).await;
        assert!(code == 500 && lines.contains("[-]etcd failed"), "{path}: {lines}");
    }
    assert!(text(&caller, "/readyz/etcd").await.1.contains("the log cannot be written"));
    assert_eq!(caller.get(MAPS).await.code, 200);
}
