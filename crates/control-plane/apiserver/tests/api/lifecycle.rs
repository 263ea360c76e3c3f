//! How a server announces itself and leaves: its identity Lease, its client CAs, and the steps of a shutdown.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::time::Duration;

use isopod_api::{Value, json};
use isopod_apiserver::Config;
use isopod_apiserver::cache::Filter;

use crate::support::memory_store::MemoryStore;
use crate::support::{Caller, config, server_of};

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// Polls until the response is as wanted.
async fn until(caller: &Caller, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    for _ in 0..2000 {
        let body = caller.get(path).await.body;
        if is_wanted(&body) {
            return body;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("{path}: {}", caller.get(path).await.body);
}

#[tokio::test]
async fn a_restarted_server_takes_its_lease_over_and_deletes_expired_ones() {
    let store = MemoryStore::new();
    let named = || Config { hostname: Some("node-1".to_owned()), ..config() };
    let has_one = |list: &Value| list["items"].as_array().is_some_and(|items| items.len() == 1);
    let first = server_of(named(), store.clone(), |_| {}).await;
    let caller = Caller::new(&first);
    let before = until(&caller, LEASES, has_one).await["items"][0].clone();
    let labels =
        json!({"apiserver.kubernetes.io/identity": "kube-apiserver", "kubernetes.io/hostname": "node-1"});
    assert_eq!(
        (&before["metadata"]["labels"], &before["spec"]["leaseDurationSeconds"]),
        (&labels, &json!(3600))
    );
    assert_eq!(caller.post(LEASES, &json!({"metadata": {"name": "gone", "labels": labels}})).await.code, 201);
    first.stop();
    let second = server_of(named(), store, |_| {}).await;
    let is_taken = |list: &Value| {
        has_one(list) && list["items"][0]["spec"]["holderIdentity"] != before["spec"]["holderIdentity"]
    };
    let after = until(&Caller::new(&second), LEASES, is_taken).await;
    assert_eq!(after["items"][0]["metadata"]["uid"], before["metadata"]["uid"]);
    second.stop();
}

#[tokio::test]
async fn a_draining_server_is_not_ready_but_serves() {
    // The in-memory store does not revoke leases.
    let directory = tempfile::tempdir().unwrap();
    let settings = isopod_etcd::Config { fsync: false, ..isopod_etcd::Config::new(directory.path()) };
    let store = isopod_etcd::open(settings).unwrap();
    let endpoints = "/api/v1/namespaces/default/endpoints/kubernetes";
    let lists = |ips: &'static [&'static str]| {
        let addresses: Vec<Value> = ips.iter().map(|ip| json!({"ip": ip})).collect();
        move |endpoints: &Value| endpoints["subsets"][0]["addresses"] == json!(addresses)
    };
    let at = |ip: &str| Config {
        advertise_address: ip.parse().unwrap(),
        shutdown_delay: Duration::from_secs(3600),
        ..config()
    };
    let staying = server_of(at("10.0.0.1"), store.clone(), |_| {}).await;
    let leaving = server_of(at("10.0.0.2"), store, |_| {}).await;
    let caller = Caller::new(&leaving);
    until(&caller, endpoints, lists(&["10.0.0.1", "10.0.0.2"])).await;
    tokio::select! {
        () = leaving.drain() => panic!("the delay was skipped"),
        _ = until(&caller, endpoints, lists(&["10.0.0.1"])) => {}
    }
    assert_eq!((caller.get("/readyz").await.code, caller.get("/livez").await.code), (500, 200));
    leaving.stop();
    staying.stop();
}

#[tokio::test]
async fn a_drained_server_has_ended_its_watches_and_tells_clients_to_retry() {
    use http_body_util::BodyExt as _;
    let config =
        Config { shutdown_send_retry_after: true, shutdown_watch_grace: Duration::from_secs(60), ..config() };
    let admin = std::sync::Arc::new(crate::support::AdminAuthenticator);
    let server = server_of(config, MemoryStore::new(), |layers| layers.authenticators = vec![admin]).await;
    let get = |uri| server.clone().handle(http::Request::get(uri).body(Default::default()).unwrap());
    let watch = get("/api/v1/pods?watch=1").await;
    assert_eq!(watch.status(), 200);
    server.drain().await;
    tokio::time::timeout(Duration::from_secs(60), watch.into_body().collect()).await.unwrap().unwrap();
    let refused = get("/api/v1/pods").await;
    assert!(refused.status() == 429 && refused.headers()["retry-after"] == "5");
    assert_eq!(get("/livez").await.status(), 200);
    assert_eq!(Caller::new(&server).get("/api/v1/pods").await.code, 200, "components in this process go on");
    server.stop();
}

#[tokio::test]
async fn standalone_servers_add_their_client_cas_and_others_replace_them() {
    let store = MemoryStore::new();
    let cas = [(); 3].map(|()| rcgen::generate_simple_self_signed(Vec::new()).unwrap().cert.pem());
    for (own, merges, published) in [(0, true, 0..1), (1, true, 0..2), (2, false, 2..3)] {
        let mut config = config();
        config.authentication.client_ca = Some(isopod_pki::tls::ClientTrust::new(&cas[own]).unwrap().into());
        config.authentication.merges_published_cas = merges;
        let server = server_of(config, store.clone(), |_| {}).await;
        let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
        let map = Caller::new(&server).get(path).await.body;
        assert_eq!(map["data"]["client-ca-file"].as_str(), Some(cas[published].concat().as_str()));
        server.stop();
    }
}

#[tokio::test]
async fn a_restarted_server_resumes_a_kubelets_watch_without_the_store() {
    let disk = std::sync::Arc::new(isopod_etcd::storage::SimStorage::new(1));
    let store = isopod_etcd::open_in(disk, isopod_etcd::Config::new("sim")).unwrap();
    let server = server_of(config(), store.clone(), |_| {}).await;
    let caller = Caller::new(&server);
    let node = caller.post("/api/v1/nodes", &json!({"metadata": {"name": "n"}})).await.body;
    caller.post("/api/v1/namespaces/default/secrets", &json!({"metadata": {"name": "s"}})).await;
    server.stop();

    let server = server_of(config(), store.clone(), |_| {}).await;
    let after = node["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    let events = |plural| {
        let cache = &server.registry().stored("", plural).unwrap().cache;
        cache.watch(Filter::namespace(""), after).unwrap().backlog.len()
    };
    assert_eq!([events("pods"), events("secrets")], [0, 1]);
    server.stop();
}

#[tokio::test]
async fn servers_start_together_on_an_empty_store() {
    let disk = std::sync::Arc::new(isopod_etcd::storage::SimStorage::new(1));
    let store = isopod_etcd::open_in(disk, isopod_etcd::Config::new("sim")).unwrap();
    let starts = (0..3).map(|_| server_of(config(), store.clone(), |_| {}));
    let servers = futures::future::join_all(starts).await;
    let service = Caller::new(&servers[0]).get("/api/v1/namespaces/default/services/kubernetes").await;
    assert_eq!(service.body["spec"]["clusterIP"], "10.43.0.1");
    servers.iter().for_each(|server| server.stop());
}
