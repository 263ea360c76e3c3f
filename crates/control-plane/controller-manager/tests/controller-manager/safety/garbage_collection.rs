//! The garbage collector with an incomplete graph.

use std::time::Duration;

use isopod_controller_manager::Config;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{controller_ref, define_widgets, get, object, patch, wait_for};
use crate::support::Cluster;
use crate::support::lag::Lag;

/// Enough failures for a collector that does not wait to finish its work first.
const FAILED_LISTS: usize = 7;

fn without_collector(config: &mut Config) {
    config.controllers = vec!["*".into(), "-garbage-collector-controller".into()];
}

fn wait_without_limit(config: &mut Config) {
    config.gc_sync_timeout = Duration::from_secs(3600);
}

/// Creates the ConfigMap `name` and a PodTemplate of the same name that depends on it.
async fn create_pair(cluster: &Cluster, name: &str, finalizers: Value) {
    let owner = cluster.create("configmaps", object("v1", "ConfigMap", name, json!({}))).await;
    let rest = json!({"metadata": {"ownerReferences": [controller_ref(&owner)], "finalizers": finalizers},
        "template": super::template(name)});
    cluster.create("podtemplates", object("v1", "PodTemplate", name, rest)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finalizers_stay_until_the_informers_have_synced() {
    let mut cluster = Cluster::start(without_collector).await;
    let owners = cluster.api("v1", "ConfigMap", "configmaps", Some("default"));
    let dependents = cluster.api("v1", "PodTemplate", "podtemplates", Some("default"));
    create_pair(&cluster, "orphan", json!([])).await;
    create_pair(&cluster, "foreground", json!(["example.com/hold"])).await;
    owners.delete("orphan", &DeleteParams::orphan()).await.unwrap();
    owners.delete("foreground", &DeleteParams::foreground()).await.unwrap();
    cluster.restart_with_lag(&Lag::unsynced("podtemplates", FAILED_LISTS), wait_without_limit).await;

    wait_for(&owners, "orphan", Value::is_null).await;
    let kept = get(&dependents, "orphan").await;
    assert!(kept.is_object() && kept["metadata"]["ownerReferences"].is_null(), "{kept}");

    wait_for(&dependents, "foreground", |found| found["metadata"]["deletionTimestamp"].is_string()).await;
    assert!(get(&owners, "foreground").await.is_object(), "the owner must outlive its blocking dependent");
    patch(&dependents, "foreground", json!({"metadata": {"finalizers": null}})).await;
    wait_for(&owners, "foreground", Value::is_null).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orphaning_waits_for_the_informer_of_a_new_crd() {
    let mut cluster = Cluster::start(without_collector).await;
    let owners = cluster.api("v1", "ConfigMap", "configmaps", Some("default"));
    let lag = Lag::unsynced("widgets", FAILED_LISTS);
    cluster.restart_with_lag(&lag, wait_without_limit).await;
    create_pair(&cluster, "first", json!([])).await;
    owners.delete("first", &DeleteParams::foreground()).await.unwrap();
    wait_for(&owners, "first", Value::is_null).await;

    let widgets = define_widgets(&cluster).await;
    let owner = cluster.create("configmaps", object("v1", "ConfigMap", "owner", json!({}))).await;
    let rest = json!({"metadata": {"ownerReferences": [controller_ref(&owner)]}});
    cluster.create("widgets", object("example.com/v1", "Widget", "kept", rest)).await;
    lag.failing().await;
    owners.delete("owner", &DeleteParams::orphan()).await.unwrap();
    wait_for(&owners, "owner", Value::is_null).await;
    let kept = get(&widgets, "kept").await;
    assert!(kept.is_object() && kept["metadata"]["ownerReferences"].is_null(), "{kept}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unlistable_resource_and_a_broken_aggregated_api_do_not_stop_collection() {
    let mut cluster = Cluster::start(without_collector).await;
    let owners = cluster.api("v1", "ConfigMap", "configmaps", Some("default"));
    let dependents = cluster.api("v1", "PodTemplate", "podtemplates", Some("default"));
    let spec = json!({"group": "broken.example.com", "version": "v1", "groupPriorityMinimum": 100,
        "versionPriority": 100, "service": {"namespace": "default", "name": "missing"}});
    let broken = json!({"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": {"name": "v1.broken.example.com"}, "spec": spec});
    cluster.create("apiservices", broken).await;
    create_pair(&cluster, "pair", json!([])).await;
    owners.delete("pair", &DeleteParams::foreground()).await.unwrap();
    let lag = Lag::unsynced("limitranges", usize::MAX);
    cluster.restart_with_lag(&lag, |config| config.gc_sync_timeout = Duration::from_millis(100)).await;
    wait_for(&owners, "pair", Value::is_null).await;
    wait_for(&dependents, "pair", Value::is_null).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reference_with_a_wrong_name_does_not_make_the_owner_absent() {
    let cluster = Cluster::start(|_| {}).await;
    let maps = cluster.api("v1", "ConfigMap", "configmaps", Some("default"));
    let create = async |name: &str, owners: Value| {
        let rest = json!({"metadata": {"ownerReferences": owners}});
        cluster.create("configmaps", object("v1", "ConfigMap", name, rest)).await
    };
    let valid = controller_ref(&create("owner", json!([])).await);
    let mut misnamed = valid.clone();
    misnamed["name"] = json!("other");
    create("misled", json!([misnamed])).await;
    wait_for(&maps, "misled", Value::is_null).await;

    // The dangling reference makes the collector check both owners.
    let dangling = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "gone"});
    create("kept", json!([valid, dangling])).await;
    wait_for(&maps, "kept", |found| found["metadata"]["ownerReferences"][1].is_null()).await;
    assert_eq!(get(&maps, "kept").await["metadata"]["ownerReferences"], json!([valid]));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gc_finalizer_is_removed_after_each_repeated_delete() {
    let cluster = Cluster::start(|_| {}).await;
    let maps = cluster.api("v1", "ConfigMap", "configmaps", Some("default"));
    let hold = json!(["example.com/hold"]);
    let held = object("v1", "ConfigMap", "held", json!({"metadata": {"finalizers": hold}}));
    cluster.create("configmaps", held).await;
    let (foreground, orphan) = (DeleteParams::foreground(), DeleteParams::orphan());
    for params in [&foreground, &foreground, &orphan, &orphan, &foreground] {
        let marked = maps.delete("held", params).await.unwrap().left().unwrap();
        assert_eq!(marked.metadata.finalizers.unwrap().len(), 2);
        wait_for(&maps, "held", |found| found["metadata"]["finalizers"] == hold).await;
    }
    cluster.end().await;
}
