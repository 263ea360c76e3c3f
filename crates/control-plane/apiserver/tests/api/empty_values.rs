//! Empty lists and maps in built-in objects, which mean the same as absent ones.
#![allow(clippy::unwrap_used, reason = "a failed step fails the test")]

use crate::support::{Caller, server};
use isopod_api::json;

#[tokio::test]
async fn a_job_without_labels_gets_the_generated_labels_of_its_pods() {
    let server = server().await;
    let caller = Caller::new(&server);
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]});
    let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": pod});
    for (name, labels, count) in [("without", json!({}), 5), ("with", json!({"app": "a"}), 1)] {
        let job = json!({"metadata": {"name": name, "labels": labels}, "spec": {"template": template}});
        let created = caller.post("/apis/batch/v1/namespaces/default/jobs", &job).await.body;
        assert_eq!(
            created["metadata"]["labels"].as_object().map(|labels| labels.len()),
            Some(count),
            "{created}"
        );
    }
    server.stop();
}

#[tokio::test]
async fn an_empty_list_does_not_change_an_immutable_field() {
    let server = server().await;
    let caller = Caller::new(&server);
    let all = "/apis/storage.k8s.io/v1/csinodes";
    let drivers = |count: i64| json!([{"name": "d", "nodeID": "n", "topologyKeys": [], "allocatable": {"count": count}}]);
    let mut node =
        caller.post(all, &json!({"metadata": {"name": "n"}, "spec": {"drivers": drivers(5)}})).await.body;
    node["spec"]["drivers"] = drivers(8);
    let updated = caller.put(&format!("{all}/n"), &node).await;
    assert_eq!(updated.code, 200, "{}", updated.body);
    server.stop();
}
