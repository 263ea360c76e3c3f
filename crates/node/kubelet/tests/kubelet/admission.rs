//! Admission and registration: preemption, force-deleted pods, labels and an external cloud provider.

use kube::api::{Patch, PatchParams};

use super::*;

fn plain() -> Value {
    json!({"containers": [{"name": "a", "image": "public:1"}]})
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_node_makes_room_only_for_critical_pods() {
    let node = Node::start_with(|config| config.max_pods = 1).await;
    node.pod("forced", plain()).await;
    node.until("forced", "/status/phase", "Running").await;
    // The failed stop keeps the pod running while its replacement arrives.
    node.fake.fail("stop_container", 1);
    node.pods().delete("forced", &DeleteParams::default().grace_period(0)).await.unwrap();
    node.pod("victim", plain()).await;
    node.until("victim", "/status/phase", "Running").await;
    let calls = node.fake.0.lock().unwrap().calls.clone();
    let stop = calls.iter().find(|call| call.starts_with("stop_container")).unwrap();
    assert!(stop.ends_with(" 2"), "a forced deletion leaves the minimum grace period: {stop}");
    node.pod("late", plain()).await;
    node.until("late", "/status/reason", "OutOfpods").await;

    let mut critical = plain();
    critical["priorityClassName"] = json!("system-node-critical");
    node.pod("critical", critical).await;
    node.until("critical", "/status/phase", "Running").await;
    node.until("victim", "/status/phase", "Failed").await;
    let status = node.pods().get("victim").await.unwrap().status.unwrap();
    assert_eq!(status.reason.as_deref(), Some("Preempting"));
    assert!(status.conditions.unwrap().iter().any(|c| c.type_ == "DisruptionTarget"));
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cloud_provider_owns_the_addresses_and_the_kubelet_the_platform_labels() {
    let node = Node::start_with(|config| {
        config.external_cloud_provider = true;
        config.node_status_update = Duration::from_millis(20);
    })
    .await;
    let nodes: Api<NodeObject> = Api::all(node.client.clone().into());
    let wait_for = async |pointer: &str, want: Value| {
        let check = || async {
            let found = serde_json::to_value(nodes.get_opt("n1").await.unwrap()).unwrap();
            if found.pointer(pointer) == Some(&want) { Ok(()) } else { Err(found.to_string()) }
        };
        node.eventually(pointer, check).await;
    };
    wait_for("/metadata/annotations/alpha.kubernetes.io~1provided-node-ip", json!("127.0.0.1")).await;
    let taints = nodes.get("n1").await.unwrap().spec.unwrap().taints.unwrap();
    assert!(taints.iter().any(|taint| taint.key == "node.cloudprovider.kubernetes.io/uninitialized"));

    let addresses = json!([{"type": "ExternalIP", "address": "192.0.2.7"}]);
    let patch = json!({"status": {"addresses": addresses, "nodeInfo": {"osImage": "stale"}}});
    nodes.patch_status("n1", &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
    let patch = json!({"metadata": {"labels": {"kubernetes.io/os": null}}});
    nodes.patch("n1", &PatchParams::default(), &Patch::Merge(patch)).await.unwrap();
    wait_for("/metadata/labels/kubernetes.io~1os", json!("linux")).await;
    node.eventually("the kubelet has written its status again", || async {
        let info = nodes.get("n1").await.unwrap().status.unwrap().node_info.unwrap();
        if info.os_image == "stale" { Err(info.os_image) } else { Ok(()) }
    })
    .await;
    wait_for("/status/addresses", addresses).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cpu_quota_can_be_disabled_and_pods_per_core_limits_capacity() {
    let node = Node::start_with(|config| {
        (config.cpu_quota_period, config.node_status_max_images) = (None, 0);
        (config.pods_per_core, config.max_pods, config.lease_duration_seconds) = (1, 10_000, 80);
    })
    .await;
    let mut spec = plain();
    spec["containers"][0]["resources"] = json!({"limits": {"cpu": "100m"}});
    node.pod("limited", spec).await;
    node.until("limited", "/status/phase", "Running").await;
    let config = node.fake.0.lock().unwrap().containers.values().next().unwrap().1.clone();
    assert_eq!(config.linux.unwrap().resources.unwrap().cpu_quota, 0);
    let status = Api::<NodeObject>::all(node.client.clone().into()).get("n1").await.unwrap().status.unwrap();
    let capacity = status.capacity.unwrap();
    assert_eq!((&capacity["pods"], status.images), (&capacity["cpu"], None));
    node.eventually("the Lease has the duration", || async {
        let leases: Api<k8s_openapi::api::coordination::v1::Lease> =
            Api::namespaced(node.client.clone().into(), "kube-node-lease");
        let seconds =
            leases.get_opt("n1").await.unwrap().and_then(|lease| lease.spec?.lease_duration_seconds);
        if seconds == Some(80) { Ok(()) } else { Err(format!("{seconds:?}")) }
    })
    .await;
    node.end().await;
}
