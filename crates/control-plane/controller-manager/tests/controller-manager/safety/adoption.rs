//! StatefulSets and DaemonSets that are deleted with `--cascade=orphan` and created again keep their pods.

use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::{object, template, wait_for, wait_for_all};
use crate::support::lag::Lag;
use crate::support::{Cluster, list};

fn identities(objects: &[Value]) -> Vec<Value> {
    let identity = |meta: &Value| json!([meta["uid"], meta["labels"], meta["deletionTimestamp"]]);
    objects.iter().map(|object| identity(&object["metadata"])).collect()
}

/// Waits until the pod cache has every earlier change: a ReplicaSet counts its pod from that cache.
async fn await_pod_cache(cluster: &Cluster, name: &str) {
    cluster.account("kube-public").await;
    let spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template(name)});
    let mut marker = object("apps/v1", "ReplicaSet", name, json!({"spec": spec}));
    marker["metadata"]["namespace"] = json!("kube-public");
    cluster.create("replicasets", marker).await;
    let markers = cluster.api("apps/v1", "ReplicaSet", "replicasets", Some("kube-public"));
    wait_for(&markers, name, |marker| marker["status"]["replicas"] == 1).await;
}

async fn check(kind: &str, plural: &str, updated: &str) {
    let mut cluster = Cluster::start(|_| {}).await;
    cluster.account("default").await;
    cluster.create("nodes", json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}})).await;
    let sets = cluster.api("apps/v1", kind, plural, Some("default"));
    let pods = cluster.api("v1", "Pod", "pods", Some("default"));
    let revisions = cluster.api("apps/v1", "ControllerRevision", "controllerrevisions", Some("default"));
    let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template("a")});
    let set = object("apps/v1", kind, "a", json!({"spec": spec}));
    cluster.create(plural, set.clone()).await;
    wait_for(&sets, "a", |set| set["status"][updated] == 1).await;
    let before = (identities(&list(&pods).await), identities(&list(&revisions).await));

    for stale in [false, true] {
        if stale {
            // The cache keeps showing the revision with its deleted owner.
            let lag = Lag::frozen("controllerrevisions");
            cluster.restart_with_lag(&lag, |_| {}).await;
            lag.listed().await;
        }
        sets.delete("a", &DeleteParams::orphan()).await.unwrap();
        wait_for(&sets, "a", Value::is_null).await;
        await_pod_cache(&cluster, &format!("marker-{stale}")).await;
        let uid = json!(cluster.create(plural, set.clone()).await.metadata.uid);
        let owned = |all: &[Value]| all.iter().all(|one| one["metadata"]["ownerReferences"][0]["uid"] == uid);
        wait_for_all(&revisions, owned).await;
        wait_for_all(&pods, owned).await;
        wait_for(&sets, "a", |set| set["status"][updated] == 1).await;
        assert_eq!(identities(&list(&revisions).await), before.1, "stale: {stale}");
        let after = identities(&list(&pods).await);
        assert!(before.0.iter().all(|pod| after.contains(pod)), "stale: {stale}: {after:?}");
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_statefulset_adopts_its_revisions() {
    check("StatefulSet", "statefulsets", "updatedReplicas").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemonset_adopts_its_revisions() {
    check("DaemonSet", "daemonsets", "updatedNumberScheduled").await;
}
