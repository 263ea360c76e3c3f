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
    std::fs::rename(&dir, dir.with_extension("off")).unwrap();
    node.until_runtime_is_empty().await;
    node.end().await;
}

fn manifest(name: &str) -> String {
    let spec = json!({"containers": [{"name": name, "image": "public:1"}]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string()
}
