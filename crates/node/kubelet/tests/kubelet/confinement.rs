//! What a pod's spec cannot make the kubelet do, or ask of the runtime.

use isopod_cri::v1::{ContainerConfig, Mount};
use serde_json::{Value, json};

use crate::Node;

/// A pod with one container, which mounts the volume `v` at `path`.
fn pod_with_mount(volume: Value, path: &str) -> Value {
    let mount = json!({"name": "v", "mountPath": path, "readOnly": false});
    json!({"containers": [{"name": "c", "image": "public:1", "volumeMounts": [mount]}], "volumes": [volume]})
}

/// Runs the node's only pod, and returns what the runtime got for its container.
async fn run(node: &Node, spec: Value) -> ContainerConfig {
    node.pod("p", spec).await;
    node.until("p", "/status/phase", "Running").await;
    let state = node.fake.0.lock().unwrap();
    state.containers.values().next().unwrap().1.clone()
}

fn mount_at<'a>(config: &'a ContainerConfig, path: &str) -> &'a Mount {
    config.mounts.iter().find(|mount| mount.container_path == path).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_with_a_git_repo_volume_does_not_start() {
    let node = Node::start().await;
    let volume = json!({"name": "v", "gitRepo": {"repository": node.dir.path().join("repository")}});
    node.pod("p", pod_with_mount(volume, "/src")).await;
    node.eventually("the volume is refused", || async {
        let events = node.events("FailedMount").await;
        let is_refused = events.iter().any(|message| message.contains("no volume plugin matched"));
        if is_refused { Ok(()) } else { Err(format!("{events:?}")) }
    })
    .await;
    assert_eq!(node.fake.count("create_container"), 0);
    node.end().await;
}

/// The kubelet follows `..data` when it updates such a volume, so a container must not be able to replace that symlink.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_config_map_volume_is_read_only_whatever_the_pod_asks_for() {
    let node = Node::start().await;
    let volume = json!({"name": "v", "configMap": {"name": "settings", "optional": true}});
    let config = run(&node, pod_with_mount(volume, "/settings")).await;
    assert!(mount_at(&config, "/settings").readonly);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_path_at_etc_hosts_is_not_relabelled() {
    let node = Node::start().await;
    let file = node.dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    let config =
        run(&node, pod_with_mount(json!({"name": "v", "hostPath": {"path": file}}), "/etc/hosts")).await;
    assert!(!mount_at(&config, "/etc/hosts").selinux_relabel);
    assert!(mount_at(&config, "/dev/termination-log").selinux_relabel);
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_energy_counters_of_the_cpu_are_masked() {
    let node = Node::start().await;
    let config = run(&node, json!({"containers": [{"name": "c", "image": "public:1"}]})).await;
    let masked = config.linux.unwrap().security_context.unwrap().masked_paths;
    assert!(masked.iter().any(|path| path == "/sys/devices/virtual/powercap"), "{masked:?}");
    node.end().await;
}
