//! What the scheduler watches and writes in the oldest and the newest release.

use super::*;
use isopod_api::release::{Release, Selection};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::resource::v1::ResourceClaim;

const DRA: &str = "/apis/resource.k8s.io/v1";

impl Cluster {
    async fn post(&self, path: &str, object: Value) {
        let request = http::Request::post(path).header("content-type", "application/json");
        self.client.request_text(request.body(object.to_string().into_bytes()).unwrap()).await.unwrap();
    }
    /// A node `a` with one device, and a pod `user` whose claim `gpu` asks for it.
    async fn pod_with_device(&self) {
        self.node("a", "a").await;
        self.post(&format!("{DRA}/deviceclasses"), json!({"metadata": {"name": "any"}, "spec": {}})).await;
        let slice = json!({"metadata": {"name": "a"}, "spec": {"driver": "gpu.example.com", "nodeName": "a",
            "pool": {"name": "a", "generation": 1, "resourceSliceCount": 1}, "devices": [{"name": "d"}]}});
        self.post(&format!("{DRA}/resourceslices"), slice).await;
        let claim = json!({"metadata": {"name": "gpu"},
            "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "any"}}]}}});
        self.post(&format!("{DRA}/namespaces/default/resourceclaims"), claim).await;
        let pod = json!({"metadata": {"name": "user"}, "spec": {"containers": [{"name": "c", "image": "i"}],
            "resourceClaims": [{"name": "gpu", "resourceClaimName": "gpu"}]}});
        self.post("/api/v1/namespaces/default/pods", pod).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_waits_until_the_taint_rule_for_its_device_is_deleted() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let cluster = Cluster::start().await;
    let rule = json!({"metadata": {"name": "repair"},
        "spec": {"deviceSelector": {"device": "d"}, "taint": {"key": "repair", "effect": "NoSchedule"}}});
    cluster.post(&format!("{DRA}/devicetaintrules"), rule).await;
    cluster.pod_with_device().await;
    let stop = cluster.schedule("");
    cluster.wait_for_event("user", "1 cannot allocate all claims. preemption: ").await;
    let delete = http::Request::delete(format!("{DRA}/devicetaintrules/repair")).body(Vec::new()).unwrap();
    cluster.client.request_text(delete).await.unwrap();
    assert_eq!(cluster.node_of("user").await, "a");
    stop.cancel();
    cluster.server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn v1_34_allocates_without_a_timestamp_and_nominates_no_node() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_34).apply();
    let cluster = Cluster::start().await;
    cluster.pod_with_device().await;
    let stop = cluster.schedule("");
    assert_eq!(cluster.node_of("user").await, "a");
    assert_eq!(cluster.pods().get("user").await.unwrap().status.unwrap().nominated_node_name, None);
    let claims: Api<ResourceClaim> = Api::namespaced(cluster.client.clone().into(), "default");
    let allocation = claims.get("gpu").await.unwrap().status.unwrap().allocation.unwrap();
    assert_eq!(allocation.allocation_timestamp, None);
    stop.cancel();
    cluster.server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn v1_34_deletes_a_victim_that_waits_for_its_volume() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_34).apply();
    let cluster = Cluster::start().await;
    cluster.node("a", "a").await;
    cluster.class("urgent", 100).await;
    let class = json!({"metadata": {"name": "slow"}, "provisioner": "example.com/slow",
        "volumeBindingMode": "WaitForFirstConsumer"});
    cluster.post("/apis/storage.k8s.io/v1/storageclasses", class).await;
    let claim = json!({"metadata": {"name": "data"}, "spec": {"storageClassName": "slow",
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    cluster.post("/api/v1/namespaces/default/persistentvolumeclaims", claim).await;
    let pod = json!({"metadata": {"name": "waits"}, "spec": {
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}],
        "containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "3"}}}]}});
    cluster.post("/api/v1/namespaces/default/pods", pod).await;
    let stop = cluster.schedule("");
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(cluster.client.clone().into(), "default");
    let selected = async {
        while claims.get("data").await.unwrap().metadata.annotations.is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), selected).await.unwrap();
    assert_eq!(cluster.pods().get("waits").await.unwrap().status.unwrap().nominated_node_name, None);

    cluster.preemptible_pod("first", "urgent").await;
    assert_eq!(cluster.node_of("first").await, "a");
    assert!(cluster.pods().get_opt("waits").await.unwrap().is_none());
    stop.cancel();
    cluster.server.stop();
}
