//! The controllers in other releases than the default one.

use isopod_api::release::{Release, Selection};
use serde_json::json;

use crate::support::{Cluster, eventually, list};

#[tokio::test]
async fn a_migration_covers_all_pages_of_a_resource() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let cluster = Cluster::start(|config| config.root_ca = None).await;
    cluster.account("default").await;
    let secret = json!({"apiVersion": "v1", "kind": "Secret",
        "metadata": {"generateName": "secret-", "namespace": "default"}});
    for _ in 0..51 {
        futures::future::join_all((0..10).map(|_| cluster.create("secrets", secret.clone()))).await;
    }
    let (version, kind) = ("storagemigration.k8s.io/v1", "StorageVersionMigration");
    let migration = json!({"apiVersion": version, "kind": kind, "metadata": {"name": "m"},
        "spec": {"resource": {"group": "", "resource": "secrets"}}});
    let migrations = cluster.api(version, kind, "storageversionmigrations", None);
    let mut changes = migrations.watch(&kube::api::WatchParams::default(), "0").await.map(Box::pin).unwrap();
    cluster.create("storageversionmigrations", migration).await;
    // The count is in the status only until the migration is marked as no longer running.
    let succeeded = async {
        loop {
            let event = futures::StreamExt::next(&mut changes).await.unwrap().unwrap();
            if let kube::api::WatchEvent::Modified(object) = event
                && object.data["status"]["conditions"][1].is_object()
            {
                return object.data["status"]["conditions"][0]["message"].clone();
            }
        }
    };
    let message = tokio::time::timeout(std::time::Duration::from_secs(60), succeeded).await.unwrap();
    assert_eq!(message, "The migration is running, 510 objects verified migrated");
    cluster.end().await;
}

#[tokio::test]
async fn namespaces_are_deleted_and_garbage_is_collected_in_each_release() {
    isopod_testkit::own_process!();
    for release in [Release::V1_34, Release::V1_35, Release::V1_37] {
        Selection::of(release).apply();
        let cluster = Cluster::start(|config| config.root_ca = None).await;
        cluster
            .create("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "n"}}))
            .await;
        let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": "gone", "uid": "gone"});
        let metadata = json!({"name": "dependent", "namespace": "n", "ownerReferences": [owner]});
        cluster.create("secrets", json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata})).await;
        let secrets = cluster.api("v1", "Secret", "secrets", Some("n"));
        eventually("the dependent is collected", || async {
            if list(&secrets).await.is_empty() { Ok(()) } else { Err(format!("not in {release}")) }
        })
        .await;
        let namespaces = cluster.api("v1", "Namespace", "namespaces", None);
        namespaces.delete("n", &kube::api::DeleteParams::default()).await.unwrap();
        eventually("the namespace is deleted", || async {
            match namespaces.get_opt("n").await.unwrap() {
                Some(left) => Err(format!("{release}: {}", left.data)),
                None => Ok(()),
            }
        })
        .await;
        cluster.end().await;
    }
}
