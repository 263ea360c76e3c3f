//! Tests the events that differ between Kubernetes releases, and a node that registers again.

use isopod_api::release::{Release, Selection};
use k8s_openapi::api::storage::v1::CSINode;

use super::*;

async fn wait_for(node: &Node, reason: &str, want: &[&str]) {
    node.eventually(reason, || async {
        let messages = node.events(reason).await;
        if messages == want { Ok(()) } else { Err(format!("{messages:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v1_34_names_the_container_in_its_events() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_34).apply();
    let node = Node::start().await;
    node.fake.0.lock().unwrap().import("there:1");
    node.pod("web", json!({"containers": [{"name": "a", "image": "there:1"}]})).await;
    wait_for(&node, "Pulled", &["Container image \"there:1\" already present on machine"]).await;
    wait_for(&node, "Created", &["Created container: a"]).await;
    wait_for(&node, "Started", &["Started container a"]).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v1_37_reports_missing_pull_secrets_together_and_only_after_a_failed_pull() {
    isopod_testkit::own_process!();
    Selection::of(Release::V1_37).apply();
    let node = Node::start().await;
    let spec = |image: &str, secrets: Value| json!({"containers": [{"name": "a", "image": image}], "imagePullSecrets": secrets});
    node.pod("public", spec("public:1", json!([{"name": "unneeded"}]))).await;
    node.until("public", "/status/phase", "Running").await;
    node.pod("private", spec("reg.example.com/private/app:1", json!([{"name": "a"}, {"name": "b"}]))).await;
    let want =
        "Unable to retrieve some image pull secrets (a, b); attempting to pull the image may not succeed.";
    wait_for(&node, "FailedToRetrieveImagePullSecret", &[want]).await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_deleted_gets_a_new_csi_node() {
    let node = Node::start().await;
    let nodes: Api<NodeObject> = Api::all(node.client.clone().into());
    let csi_nodes: Api<CSINode> = Api::all(node.client.clone().into());
    let is_owned = || async {
        let uid = nodes.get("n1").await.map_err(|e| e.to_string())?.metadata.uid;
        let owners = csi_nodes.get("n1").await.map_err(|e| e.to_string())?.metadata.owner_references;
        let owner = owners.into_iter().flatten().next().map(|owner| owner.uid);
        if owner == uid { Ok(()) } else { Err(format!("{owner:?} is not {uid:?}")) }
    };
    node.eventually("the Node owns the CSINode", is_owned).await;
    nodes.delete("n1", &DeleteParams::default()).await.unwrap();
    node.eventually("the new Node owns the CSINode", is_owned).await;
    node.end().await;
}
