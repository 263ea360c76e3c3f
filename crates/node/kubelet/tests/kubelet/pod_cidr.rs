//! Tests which pod CIDR the runtime is given.

use kube::api::{Patch, PatchParams};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_runtime_gets_the_configured_pod_cidr_until_the_node_has_one() {
    let node = Node::start_with(|config| config.initial_pod_cidrs = vec!["10.100.0.0/24".to_owned()]).await;
    let runtime_has = |range: &str| {
        let count = node.fake.count(&format!("update_runtime_config {range}"));
        std::future::ready(if count == 1 { Ok(()) } else { Err(format!("{count} calls")) })
    };
    node.eventually("the configured range", || runtime_has("10.100.0.0/24")).await;

    let patch = Patch::Merge(json!({"spec": {"podCIDR": "10.42.1.0/24", "podCIDRs": ["10.42.1.0/24"]}}));
    Api::<NodeObject>::all(node.client.clone().into())
        .patch("n1", &PatchParams::default(), &patch)
        .await
        .unwrap();
    node.eventually("the allocated range", || runtime_has("10.42.1.0/24")).await;
    node.end().await;
}
