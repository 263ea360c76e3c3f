//! Tests how the kubelet follows the static pod directory.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_symlink_starts_a_pod_and_moving_the_directory_stops_it() {
    let node = Node::start_with(|config| {
        let dir = config.data_dir.with_file_name("manifests");
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("first.json"), manifest("first")).unwrap();
        config.static_pod_dir = Some(dir);
    })
    .await;
    node.until("first-n1", "/status/phase", "Running").await;
    let (dir, target) = (node.dir.path().join("manifests"), node.dir.path().join("linked.json"));
    std::fs::write(&target, manifest("linked")).unwrap();
    std::os::unix::fs::symlink(&target, dir.join("linked.json")).unwrap();
    node.until("linked-n1", "/status/phase", "Running").await;
    let annotations = node.pods().get("linked-n1").await.unwrap().metadata.annotations.unwrap();
    assert!(annotations["kubernetes.io/config.seen"].parse::<Timestamp>().is_ok());
    assert_eq!(node.pods().get("linked-n1").await.unwrap().status.unwrap().observed_generation, None);
    std::fs::rename(&dir, dir.with_extension("off")).unwrap();
    node.until_runtime_is_empty().await;
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_static_pod_keeps_its_readiness_and_start_time_when_the_kubelet_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let mut pod: Value = serde_json::from_str(&manifest("web")).unwrap();
    // Too slow to make the pod ready by itself.
    pod["spec"]["containers"][0]["readinessProbe"] =
        json!({"exec": {"command": ["true"]}, "periodSeconds": 3600, "successThreshold": 100});
    std::fs::write(dir.path().join("web.json"), pod.to_string()).unwrap();
    let node = Node::start_with(|config| config.static_pod_dir = Some(dir.path().to_owned())).await;
    node.until("web-n1", "/status/phase", "Running").await;
    let mut mirror = serde_json::to_value(node.pods().get("web-n1").await.unwrap()).unwrap();
    let fake = node.fake.clone();
    node.end().await;

    let since = "2020-01-01T00:00:00Z";
    let mut containers = mirror["status"]["containerStatuses"].take();
    containers[0]["ready"] = json!(true);
    let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": since});
    let status = json!({"phase": "Running", "startTime": since, "containerStatuses": containers, "conditions": [ready]});
    mirror["metadata"] = json!({"name": "web-n1", "annotations": mirror["metadata"]["annotations"]});
    let node = Node::start_after(fake, async |config: &mut Config, client: &Client| {
        config.static_pod_dir = Some(dir.path().to_owned());
        let pods: Api<Pod> = Api::namespaced(client.clone().into(), "default");
        pods.create(&PostParams::default(), &serde_json::from_value(mirror).unwrap()).await.unwrap();
        let patch = kube::api::Patch::Merge(json!({"status": status}));
        pods.patch_status("web-n1", &kube::api::PatchParams::default(), &patch).await.unwrap();
    })
    .await;
    node.eventually("the new kubelet reports the pod as it was", || async {
        let status = serde_json::to_value(node.pods().get("web-n1").await.unwrap().status).unwrap();
        let is_ready =
            |c: &Value| c["type"] == "Ready" && c["status"] == "True" && c["lastTransitionTime"] == since;
        let is_same =
            status["startTime"] == since && status["conditions"].as_array().unwrap().iter().any(is_ready);
        if is_same && status["hostIP"] == "127.0.0.1" { Ok(()) } else { Err(format!("{status:#}")) }
    })
    .await;
    node.end().await;
}

fn manifest(name: &str) -> String {
    let spec = json!({"containers": [{"name": name, "image": "public:1"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_register_node_static_pods_run_and_someone_else_creates_the_node() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("web.json"), manifest("web")).unwrap();
    let node = Node::start_with(|config| {
        (config.register_node, config.static_pod_dir) = (false, Some(dir.path().to_owned()));
    })
    .await;
    node.eventually("the pod starts", || async {
        if node.fake.count("start_container") > 0 { Ok(()) } else { Err(String::new()) }
    })
    .await;
    let object: NodeObject = serde_json::from_value(json!({"metadata": {"name": "n1"}})).unwrap();
    Api::all(node.client.clone().into()).create(&PostParams::default(), &object).await.unwrap();
    node.until("web-n1", "/status/phase", "Running").await;
    node.end().await;
}
