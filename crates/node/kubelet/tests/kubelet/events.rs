//! Tests the events about failures that no pod status shows.

use super::*;

fn plain() -> Value {
    json!({"terminationGracePeriodSeconds": 1, "containers": [{"name": "a", "image": "public:1"}]})
}

async fn wait_for(node: &Node, reason: &str, text: &str) {
    node.eventually(reason, || async {
        let messages = node.events(reason).await;
        if messages.iter().any(|message| message.contains(text)) {
            Ok(())
        } else {
            Err(format!("{messages:?}"))
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unreadable_status_a_duplicate_manifest_and_cgroup_v1_are_reported() {
    let node = Node::start_with(|config| {
        let dir = config.data_dir.with_file_name("manifests");
        std::fs::create_dir(&dir).unwrap();
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "twin"}, "spec": plain()});
        for name in ["first.json", "second.json"] {
            std::fs::write(dir.join(name), pod.to_string()).unwrap();
        }
        config.static_pod_dir = Some(dir);
    })
    .await;
    node.until("twin-n1", "/status/phase", "Running").await;
    wait_for(&node, "FailedValidation", "duplicate pod name").await;
    node.fake.0.lock().unwrap().hides_containers = true;
    node.fake.exit("a", 1);
    wait_for(&node, "FailedSync", "the record is damaged").await;
    let is_v2 = std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    assert_eq!(node.events("CgroupV1").await.is_empty(), is_v2);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_outlives_its_preemption_is_reported() {
    let node = Node::start_with(|config| config.max_pods = 1).await;
    node.pod("victim", plain()).await;
    node.until("victim", "/status/phase", "Running").await;
    node.fake.fail("stop_container", u32::MAX);
    let mut critical = plain();
    critical["priorityClassName"] = json!("system-node-critical");
    node.pod("critical", critical).await;
    wait_for(&node, "ExceededGracePeriod", "did not kill the pod").await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cgroup_that_cannot_be_created_is_reported() {
    let node = Node::start().await;
    // The kernel refuses a quota of more than 2^44 microseconds.
    let mut spec = plain();
    spec["containers"][0]["resources"] = json!({"limits": {"cpu": "1000000000"}, "requests": {"cpu": "1m"}});
    node.pod("vast", spec).await;
    wait_for(&node, "FailedCreatePodContainer", "unable to ensure pod container exists").await;
    node.end().await;
}
