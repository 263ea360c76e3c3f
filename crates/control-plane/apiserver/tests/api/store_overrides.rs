//! Resources in different stores: `--etcd-servers-overrides`.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::sync::Arc;

use isopod_api::{Value, json};
use isopod_apiserver::{ApiServer, StoreOverride};
use isopod_etcd::storage::SimStorage;
use isopod_etcd::{Config, Engine, open_in};
use isopod_kv::alarm_request::AlarmAction;
use isopod_kv::{AlarmRequest, AlarmType, KeyValue, PutRequest, RangeRequest, Store};

use crate::support::memory_store::MemoryStore;
use crate::support::watch::Watch;
use crate::support::{Caller, config, guarded_config, guarded_server_on, server_of};

const EVENTS: &str = "/api/v1/namespaces/default/events";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const EVENTS_AND_LEASES: [&str; 2] = ["/events", "coordination.k8s.io/leases"];

/// A default store, and a second one whose revisions stay far below the first's.
struct TwoStores {
    default: Arc<Engine>,
    second: Arc<Engine>,
}

impl TwoStores {
    fn new() -> TwoStores {
        let open = |seed| open_in(Arc::new(SimStorage::new(seed)), Config::new("sim")).unwrap();
        TwoStores { default: open(1), second: open(2) }
    }

    fn overrides(&self, moved: &[&str]) -> Vec<StoreOverride> {
        let names = moved.iter().map(|name| name.split_once('/').unwrap());
        let one = |(group, resource): (&str, &str)| StoreOverride {
            group: group.into(),
            resource: resource.into(),
            store: self.second.clone(),
        };
        names.map(one).collect()
    }

    async fn server(&self, moved: &[&str]) -> (Arc<ApiServer>, Caller) {
        let config = isopod_apiserver::Config { store_overrides: self.overrides(moved), ..config() };
        let server = server_of(config, self.default.clone(), |_| {}).await;
        let caller = Caller::new(&server);
        (server, caller)
    }

    /// Whether the default store and the second one have a key.
    async fn contain(&self, key: &str) -> (bool, bool) {
        (stored(&*self.default, key).await.is_some(), stored(&*self.second, key).await.is_some())
    }
}

async fn stored(store: &dyn Store, key: &str) -> Option<KeyValue> {
    store.range(RangeRequest::key(format!("/registry/{key}"))).await.unwrap().kvs.pop()
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn event(name: &str) -> Value {
    json!({"metadata": {"name": name}, "involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"}})
}

fn version(object: &Value) -> i64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect()
}

async fn create(caller: &Caller, path: &str, object: Value) -> Value {
    let created = caller.post(path, &object).await;
    assert_eq!(created.code, 201, "{}", created.body);
    created.body
}

async fn text(caller: &Caller, path: &str) -> (u16, String) {
    let answer = caller.get(path).await;
    (answer.code, String::from_utf8(answer.bytes).unwrap())
}

#[tokio::test]
async fn objects_are_written_to_and_deleted_from_their_own_store() {
    let stores = TwoStores::new();
    let (server, caller) = stores.server(&EVENTS_AND_LEASES).await;
    create(&caller, MAPS, named("a")).await;
    create(&caller, EVENTS, event("a")).await;
    let lease = create(&caller, LEASES, named("a")).await;
    assert_eq!(stores.contain("configmaps/default/a").await, (true, false));
    assert_eq!(stores.contain("events/default/a").await, (false, true));
    assert_eq!(stores.contain("leases/default/a").await, (false, true));
    let other_group = "/apis/events.k8s.io/v1/namespaces/default/events";
    assert_eq!(names(&caller.get(other_group).await.body), ["a"]);

    let expiry = stored(&*stores.second, "events/default/a").await.unwrap().lease;
    let granted = Store::lease_leases(&*stores.second).await.unwrap().leases;
    assert_eq!(granted.iter().map(|lease| lease.id).collect::<Vec<_>>(), [expiry]);

    let (path, patch) = (format!("{LEASES}/a"), json!({"spec": {"holderIdentity": "x"}}));
    let patched = caller.patch(&path, "merge-patch+json", &patch).await.body;
    assert_eq!(version(&patched), stored(&*stores.second, "leases/default/a").await.unwrap().mod_revision);
    assert_eq!(caller.get(&path).await.body, patched);
    assert_eq!(caller.put(&path, &lease).await.code, 409);

    // The requests by which the namespace controller empties a namespace.
    for (path, key) in [(other_group, "events/default/a"), (LEASES, "leases/default/a")] {
        assert_eq!(caller.delete(path, &Value::Null).await.code, 200);
        assert_eq!(stores.contain(key).await, (false, false));
        assert!(names(&caller.get(path).await.body).is_empty());
    }
    server.stop();
}

#[tokio::test]
async fn lists_and_watches_use_the_revisions_of_their_own_store() {
    let stores = TwoStores::new();
    let (server, caller) = stores.server(&EVENTS_AND_LEASES).await;
    let a = version(&create(&caller, LEASES, named("a")).await);
    let b = version(&create(&caller, LEASES, named("b")).await);
    let map = version(&create(&caller, MAPS, named("a")).await);
    assert!(b + 10 < map, "the built-in objects put the default store ahead");
    assert!(version(&caller.get(MAPS).await.body) >= map);
    let first = caller.get(&format!("{LEASES}?limit=1")).await.body;
    assert_eq!((names(&first), version(&first)), (vec!["a"], b));

    let mut resumed = Watch::open(&caller, LEASES, &format!("resourceVersion={b}")).await;
    let initial = "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let mut streamed = Watch::open(&caller, LEASES, initial).await;
    let c = version(&create(&caller, LEASES, named("c")).await);
    assert_eq!(resumed.next().await, ("ADDED".into(), c));
    for (kind, revision) in [("ADDED", a), ("ADDED", b), ("BOOKMARK", b), ("ADDED", c)] {
        assert_eq!(streamed.next().await, (kind.into(), revision));
    }
    // The last bookmark precedes the timeout by more than a second, so it is due at once.
    let ending = format!("resourceVersion={c}&allowWatchBookmarks=true&timeoutSeconds=1");
    assert_eq!(Watch::open(&caller, LEASES, &ending).await.next().await, ("BOOKMARK".into(), c));

    // Another server has neither the page nor the history in its cache.
    let (other, caller) = stores.server(&EVENTS_AND_LEASES).await;
    let token = first["metadata"]["continue"].as_str().unwrap();
    assert_eq!(names(&caller.get(&format!("{LEASES}?continue={token}")).await.body), ["b"]);
    for (revision, want) in [(a, &["a"][..]), (c, &["a", "b", "c"])] {
        let exact = format!("{LEASES}?resourceVersion={revision}&resourceVersionMatch=Exact");
        assert_eq!(names(&caller.get(&exact).await.body), want);
    }
    let mut recalled = Watch::open(&caller, LEASES, &format!("resourceVersion={a}")).await;
    assert_eq!(recalled.next().await, ("ADDED".into(), b));

    // A write outside the prefix moves the revision without an event.
    let outside = Store::put(&*stores.second, PutRequest::new("other", "1")).await.unwrap();
    assert_eq!(version(&caller.get(LEASES).await.body), outside.header.unwrap().revision);
    server.stop();
    other.stop();
}

#[tokio::test]
async fn objects_left_in_the_default_store_are_not_served() {
    let stores = TwoStores::new();
    let (before, old) = stores.server(&[]).await;
    let (server, caller) = stores.server(&EVENTS_AND_LEASES).await;
    create(&old, LEASES, named("a")).await;
    assert_eq!(caller.get(&format!("{LEASES}/a")).await.code, 404);
    create(&old, LEASES, named("b")).await;
    // A consistent list waits until the default store's feed has passed that write.
    assert_eq!(caller.get(MAPS).await.code, 200);
    assert!(names(&caller.get(LEASES).await.body).is_empty());
    before.stop();
    server.stop();
}

#[tokio::test]
async fn authorizer_and_allocators_use_the_overridden_store() {
    let stores = TwoStores::new();
    let moved = stores.overrides(&["/*", "rbac.authorization.k8s.io/rolebindings", "apiextensions.k8s.io/*"]);
    let config = isopod_apiserver::Config { store_overrides: moved, ..guarded_config() };
    let server = guarded_server_on(config, stores.default.clone()).await;
    let (admin, anna) = (Caller::new(&server), Caller::of(&server, "anna", &[]));

    let rbac = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let rules = json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": ["list"]}]);
    create(&admin, &format!("{rbac}/roles"), json!({"metadata": {"name": "r"}, "rules": rules})).await;
    assert_eq!(anna.get(MAPS).await.code, 403);
    let binding = json!({"metadata": {"name": "b"}, "subjects": [{"kind": "User", "name": "anna"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r"}});
    create(&admin, &format!("{rbac}/rolebindings"), binding).await;
    // The authorizer's own wait for the write is bounded by time; this one is not.
    assert_eq!(names(&admin.get(&format!("{rbac}/rolebindings")).await.body), ["b"]);
    assert_eq!(anna.get(MAPS).await.code, 200);
    assert_eq!(stores.contain("roles/default/r").await, (true, false));
    assert_eq!(stores.contain("rolebindings/default/b").await, (false, true));

    let service = json!({"metadata": {"name": "s"}, "spec": {"type": "NodePort", "ports": [{"port": 80}]}});
    create(&admin, "/api/v1/namespaces/default/services", service).await;
    for key in ["services/specs/default/s", "ranges/servicenodeports", "namespaces/default"] {
        assert_eq!(stores.contain(key).await, (false, true), "{key}");
    }
    server.stop();
}

#[tokio::test]
async fn each_store_has_its_own_checks_and_metrics() {
    let stores = TwoStores::new();
    let (server, caller) = stores.server(&EVENTS_AND_LEASES).await;
    create(&caller, LEASES, named("a")).await;
    assert_eq!(caller.get(LEASES).await.code, 200);
    let (_, metrics) = text(&caller, "/metrics").await;
    for line in [
        "apiserver_storage_size_bytes{storage_cluster_id=\"etcd-0\"} ",
        "apiserver_storage_size_bytes{storage_cluster_id=\"etcd-1\"} ",
        "apiserver_storage_objects{resource=\"leases.coordination.k8s.io\"} 1\n",
    ] {
        assert!(metrics.contains(line), "{line}");
    }
    let (_, ready) = text(&caller, "/readyz?verbose").await;
    let checks = ready.lines().filter_map(|line| line.get(3..)?.split(' ').next());
    let checks: Vec<&str> = checks.filter(|name| name.starts_with("etcd")).collect();
    assert_eq!(checks, ["etcd", "etcd-readiness", "etcd-override-0", "etcd-override-readiness-0"]);
    assert_eq!(caller.get("/livez/etcd-override-readiness-0").await.code, 404);

    let (action, alarm) = (AlarmAction::Activate as i32, AlarmType::NoSpace as i32);
    stores.second.alarm(AlarmRequest { action, member_id: stores.second.member_id(), alarm }).await.unwrap();
    let (code, reason) = text(&caller, "/readyz/etcd-space").await;
    assert!(code == 500 && reason.contains("etcd-1: "), "{reason}");
    server.stop();
}

#[tokio::test]
async fn a_failed_store_fails_only_its_own_resources() {
    let stores = TwoStores::new();
    let (server, caller) = stores.server(&EVENTS_AND_LEASES).await;
    let from = format!("resourceVersion={}", version(&caller.get(MAPS).await.body));
    let mut watch = Watch::open(&caller, MAPS, &from).await;
    stores.second.stop().await;
    assert!(caller.post(LEASES, &named("a")).await.code >= 500);
    let created = version(&create(&caller, MAPS, named("a")).await);
    assert_eq!(watch.next().await, ("ADDED".into(), created));
    server.stop();
}

#[tokio::test]
async fn a_store_that_does_not_answer_fails_only_its_own_checks() {
    let second = MemoryStore::new();
    let events = StoreOverride { group: String::new(), resource: "events".into(), store: second.clone() };
    let config = isopod_apiserver::Config { store_overrides: vec![events], ..config() };
    let server = server_of(config, MemoryStore::new(), |_| {}).await;
    let caller = Caller::new(&server);
    let _closed = second.range_gate.lock().await;
    assert_eq!(caller.get("/readyz/etcd").await.code, 200);
    let (code, ready) = text(&caller, "/readyz").await;
    assert!(code == 500 && ready.contains("[-]etcd-override-readiness-0 failed"), "{ready}");
    let (code, live) = text(&caller, "/livez?verbose&exclude=etcd").await;
    assert!(code == 200 && live.contains("[+]etcd-override-0 excluded with etcd: ok\n"), "{live}");
    let components = caller.get("/api/v1/componentstatuses").await.body;
    assert_eq!(names(&components)[2..], ["etcd-0", "etcd-1"]);
    assert_eq!(components["items"][3]["conditions"][0]["status"], "False");
    server.stop();
}
