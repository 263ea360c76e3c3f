//! The kubelet corrects a pod status that another writer has changed.

use kube::api::{Patch, PatchParams};
use serde_json::json;

use crate::Node;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_was_marked_not_ready_becomes_ready_again() {
    let node = Node::start().await;
    node.pod("web", json!({"containers": [{"name": "c", "image": "public:1"}]})).await;
    let readiness = || async {
        let conditions = node.pods().get("web").await.unwrap().status.unwrap().conditions.unwrap_or_default();
        let is_true = |type_: &str| conditions.iter().any(|c| c.type_ == type_ && c.status == "True");
        if is_true("Ready") { Ok(is_true("example.com/gate")) } else { Err(format!("{conditions:?}")) }
    };
    node.eventually("the pod is ready", || async { readiness().await.map(drop) }).await;

    // As the node lifecycle controller does while the node is unreachable.
    let conditions =
        json!([{"type": "Ready", "status": "False"}, {"type": "example.com/gate", "status": "True"}]);
    let patch = Patch::Strategic(json!({"status": {"conditions": conditions}}));
    node.pods().patch_status("web", &PatchParams::default(), &patch).await.unwrap();
    node.eventually("the pod is ready again", || async { readiness().await.map(drop) }).await;
    assert_eq!(readiness().await, Ok(true), "a condition of another writer stays");
    node.end().await;
}
