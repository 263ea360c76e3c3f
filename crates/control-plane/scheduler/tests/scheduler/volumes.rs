//! Pods that wait for a provisioner.

use super::*;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_waits_for_its_volume_is_nominated_and_preempted_without_deletion() {
    let cluster = Cluster::start().await;
    cluster.node("a", "a").await;
    cluster.class("urgent", 100).await;
    let params = PostParams::default();
    let class = json!({"metadata": {"name": "slow"}, "provisioner": "example.com/slow",
        "volumeBindingMode": "WaitForFirstConsumer"});
    Api::<StorageClass>::all(cluster.client.clone().into()).create(&params, &object(class)).await.unwrap();
    let claim = json!({"metadata": {"name": "data"}, "spec": {"storageClassName": "slow",
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(cluster.client.clone().into(), "default");
    claims.create(&params, &object(claim)).await.unwrap();
    let pod = json!({"metadata": {"name": "waits"}, "spec": {"schedulerName": "second",
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}],
        "containers": [{"name": "c", "image": "i", "resources": {"requests": {"cpu": "3"}}}]}});
    cluster.pods().create(&params, &object(pod)).await.unwrap();
    let stop = cluster.schedule("profiles: [{schedulerName: default-scheduler}, {schedulerName: second}]");
    let selected = async {
        while claims.get("data").await.unwrap().metadata.annotations.is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), selected).await.unwrap();
    let nominated = async || cluster.pods().get("waits").await.unwrap().status.unwrap().nominated_node_name;
    assert_eq!(nominated().await.as_deref(), Some("a"));

    cluster.preemptible_pod("first", "urgent").await;
    assert_eq!(cluster.node_of("first").await, "a");
    cluster.wait_for_event("waits", "(in kube-scheduler memory).").await;
    cluster.wait_for_event("waits", "preempted by DefaultPreemption").await;
    assert_eq!(nominated().await, None);
    let events: Api<Event> = Api::namespaced(cluster.client.clone().into(), "default");
    let events = events.list(&ListParams::default()).await.unwrap().items;
    assert!(events.iter().any(|event| event.reporting_component.as_deref() == Some("second")));
    let preemptor = events.iter().find_map(|event| event.related.as_ref()?.name.as_deref());
    assert_eq!(preemptor, Some("first"));
    stop.cancel();
    cluster.server.stop();
}
