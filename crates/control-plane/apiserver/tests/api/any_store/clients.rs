//! Informers, leader election and event recording against an in-process server.

use std::sync::Arc;
use std::time::Duration;

use crate::support::{Caller, guarded_server, server};
use isopod_api::json;
use isopod_api::object::value_of;
use isopod_api::view::{View, core};
use isopod_client::leader_election::ElectionOutcome;
use isopod_client::{
    Client, EventRecorder, EventType, Informers, LeaderElectionConfig, LeaderElector, ObjectKey, Scope,
    object_reference,
};
use k8s_openapi::api::core::v1::{ConfigMap, Event};
use kube::Api;
use kube::api::{DeleteParams, ListParams, ObjectMeta, Patch, PatchParams, PostParams};
use kube::core::ApiResource;
use tokio_util::sync::CancellationToken;

fn map(name: &str) -> ConfigMap {
    ConfigMap { metadata: ObjectMeta { name: Some(name.into()), ..Default::default() }, ..Default::default() }
}

/// Waits for something that must come, and fails when it does not.
async fn soon(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait).await.unwrap_or_else(|_| panic!("{what}"));
}

#[tokio::test]
async fn informers_track_creates_updates_and_deletes() {
    let server = server().await;
    let client = Caller::new(&server).0;
    let api: Api<ConfigMap> = Api::namespaced(client.clone().into(), "default");
    api.create(&PostParams::default(), &map("a")).await.unwrap();
    let stop = CancellationToken::new();
    let informers = Informers::new(client, stop.clone());
    let maps = informers.get::<core::ConfigMap>();
    let metadata = informers.metadata(&ApiResource::erase::<ConfigMap>(&()), Scope::default());
    maps.wait_synced().await;
    metadata.wait_synced().await;
    let key = ObjectKey::new("default", "a");
    assert!(maps.store().get(&key).is_some_and(|map| map.metadata().managed_fields().is_empty()));
    assert!(metadata.store().get(&key).is_some());
    let mut changed = maps.subscribe();
    api.create(&PostParams::default(), &map("b")).await.unwrap();
    let patch = Patch::Merge(json!({"data": {"k": "v"}}));
    api.patch("a", &PatchParams::default(), &patch).await.unwrap();
    soon("the change of a", async || maps.store().get(&key).is_some_and(|map| map.data().is_set())).await;
    api.delete("b", &DeleteParams::default()).await.unwrap();
    soon("the deletion of b", async || maps.store().find("default", "b").is_none()).await;
    soon("the deletion of b's metadata", async || metadata.store().find("default", "b").is_none()).await;
    let next = tokio::time::timeout(Duration::from_secs(5), changed.next()).await.unwrap();
    assert_eq!(next.namespace(), "default");
    let again = informers.get::<core::ConfigMap>();
    assert_eq!(again.store().len(), maps.store().len(), "one informer for each kind");
    stop.cancel();
    server.stop();
}

#[tokio::test]
async fn leader_election_has_one_leader_and_hands_over_on_stop() {
    let server = server().await;
    let client = Caller::new(&server).0;
    let elector = |identity: &str| {
        let mut config = LeaderElectionConfig::new("kube-system", "test", identity);
        config.retry_period = Duration::from_millis(20);
        LeaderElector::new(client.clone(), config)
    };
    let leading = Arc::new(parking_lot::Mutex::new(Vec::new()));
    let (first_stop, second_stop) = (CancellationToken::new(), CancellationToken::new());
    let run = |identity: &'static str, stop: CancellationToken| {
        let (elector, leading) = (elector(identity), leading.clone());
        tokio::spawn(elector.run(stop, move |lost| async move {
            leading.lock().push(identity);
            lost.cancelled().await;
        }))
    };
    let first = run("one", first_stop.clone());
    soon("one leads", async || *leading.lock() == ["one"]).await;
    let second = run("two", second_stop.clone());
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(*leading.lock(), ["one"], "never two at once");
    first_stop.cancel();
    assert_eq!(first.await.unwrap(), ElectionOutcome::Finished(()));
    soon("two takes over at once", async || *leading.lock() == ["one", "two"]).await;
    second_stop.cancel();
    assert_eq!(second.await.unwrap(), ElectionOutcome::Finished(()));
    server.stop();
}

#[tokio::test]
async fn repeated_events_increment_the_count_of_one_event() {
    let server = server().await;
    let client = Caller::new(&server).0;
    let maps: Api<ConfigMap> = Api::namespaced(client.clone().into(), "default");
    let subject = value_of(&maps.create(&PostParams::default(), &map("subject")).await.unwrap());
    let about = object_reference(subject.view::<core::ConfigMap>());
    let recorder = EventRecorder::new(client.clone(), "tester", "");
    for _ in 0..3 {
        recorder.event(about.clone(), EventType::Warning, "Tested", "it was tested");
    }
    recorder.action(about, EventType::Normal, "Bound", "Binding", "it was bound");
    let events: Api<Event> = Api::namespaced(client.into(), "default");
    soon("events", async || {
        let list = events.list(&ListParams::default()).await.unwrap().items;
        let tested =
            list.iter().filter(|event| event.reason.as_deref() == Some("Tested")).collect::<Vec<_>>();
        let bound = list.iter().any(|event| event.action.as_deref() == Some("Binding"));
        assert!(tested.len() <= 1, "the same event is counted, not repeated");
        bound && tested.first().is_some_and(|event| event.count == Some(3))
    })
    .await;
    server.stop();
}

/// A client whose requests lose their extensions, as they do on the network.
fn as_if_remote(client: Client) -> Client {
    let service = tower::service_fn(move |mut request: http::Request<kube::client::Body>| {
        let client = client.clone();
        request.extensions_mut().clear();
        async move { client.send(request).await }
    });
    Client::new(service, "default")
}

#[tokio::test]
async fn an_informer_in_the_process_shares_the_objects_that_a_remote_one_decodes() {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    const MORE_THAN_A_PAGE: usize = 501;
    let server = guarded_server().await;
    let admin = Caller::new(&server);
    let create = async |name: &str| {
        let map = json!({"metadata": {"name": name, "labels": {"in": "yes"}}, "data": {"k": "0"}});
        assert_eq!(admin.post(MAPS, &map).await.code, 201);
    };
    let patch = async |name: &str, patch| {
        assert_eq!(admin.patch(&format!("{MAPS}/{name}"), "merge-patch+json", &patch).await.code, 200);
    };
    for number in 0..MORE_THAN_A_PAGE {
        create(&format!("listed-{number}")).await;
    }

    let stop = CancellationToken::new();
    let nobody = Caller::of(&server, "nobody", &[]);
    let clients = [nobody.0.clone(), admin.0.clone(), admin.0.clone(), as_if_remote(admin.0.clone())];
    let [denied, first, second, remote] = clients.map(|client| {
        let informer =
            Informers::new(client, stop.clone()).scoped::<core::ConfigMap>(Scope::labels("in=yes"));
        let log = Arc::new(parking_lot::Mutex::new(Vec::new()));
        let sink = log.clone();
        informer.on_change(move |change| {
            sink.lock().push((std::mem::discriminant(change), change.object().clone()));
        });
        log
    });
    let all_receive = async |changes: usize| {
        let logs = [&first, &second, &remote];
        soon("the changes", async || logs.iter().all(|log| log.lock().len() >= MORE_THAN_A_PAGE + changes))
            .await;
    };
    all_receive(0).await;
    create("added").await;
    // The watches are open once this has arrived, so the next change is not a replay, which has no decoded object.
    all_receive(1).await;
    patch("added", json!({"data": {"k": "1"}})).await;
    patch("listed-0", json!({"metadata": {"labels": {"in": "no"}}})).await;
    assert_eq!(admin.delete(&format!("{MAPS}/added"), &json!(null)).await.code, 200);
    all_receive(4).await;
    assert_eq!(nobody.get(MAPS).await.code, 403);
    stop.cancel();
    server.stop();

    let [first, second, remote] = [first, second, remote].map(|log| log.lock().clone());
    assert_eq!(remote.len(), MORE_THAN_A_PAGE + 4);
    assert_eq!(first, remote);
    assert_eq!(second, remote);
    let [first, second, remote] =
        [&first, &second, &remote].map(|log| log[MORE_THAN_A_PAGE + 1].1.json().as_object().unwrap());
    assert!(first.is_clone_of(second) && !first.is_clone_of(remote));
    assert!(denied.lock().is_empty());
}
