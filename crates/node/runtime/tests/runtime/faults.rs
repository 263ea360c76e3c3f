//! A runtime whose image store is damaged, or one of whose shims is stuck.

use std::path::PathBuf;

use crate::support::{IMAGE, Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use isopod_runtime::Runtime;
use isopod_runtime::images::ImportOptions;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Starts a pod with one container, and returns the IDs of both.
async fn run(node: &Node, name: &str, script: &str) -> (String, String) {
    let sandbox = node.run_sandbox(&node.sandbox(name)).await;
    let id = node.create(&sandbox, container(name, script)).await;
    node.start(&id).await;
    (sandbox, id)
}

async fn reopen(node: &mut Node) {
    node.runtime.close();
    node.runtime = Runtime::open(node.config.clone()).await.unwrap();
}

fn import(node: &Node) {
    node.runtime.images().import(&node.dir.path().join("busybox.tar"), &ImportOptions::default()).unwrap();
}

fn entries(dir: PathBuf) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_image_index_costs_the_images_but_no_running_container_its_files() {
    let mut node = Node::new().await;
    let (root, index) = (node.config.root.clone(), node.config.root.join("images/index.json"));
    let lost = || entries(root.clone()).iter().filter(|path| path.join("users.json").exists()).count();
    for (name, kept_bytes) in [("empty", Some(0)), ("cut", Some(100)), ("missing", None)] {
        let (sandbox, id) = run(&node, name, "exec sleep 1000").await;
        match kept_bytes {
            Some(bytes) => std::fs::write(&index, &std::fs::read(&index).unwrap()[..bytes]).unwrap(),
            None => std::fs::remove_file(&index).unwrap(),
        }
        reopen(&mut node).await;
        assert_eq!(node.runtime.images().list().unwrap(), [], "{name}");
        import(&node);
        assert_eq!(node.exec(&id, "cat /etc/second /srv/data/seed").await.0, "second\nseed\n", "{name}");
        assert_eq!(lost(), 1, "{name}");
        node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox }).await.unwrap();
        reopen(&mut node).await;
        assert_eq!(lost(), 0, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_index_of_a_newer_format_is_refused_and_kept() {
    let node = Node::new().await;
    let index = node.config.root.join("images/index.json");
    node.runtime.close();
    std::fs::write(&index, r#"{"version": 99}"#).unwrap();
    Runtime::open(node.config.clone()).await.unwrap_err();
    assert_eq!(std::fs::read_to_string(&index).unwrap(), r#"{"version": 99}"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_image_is_repaired_by_removing_and_importing_it() {
    let node = Node::new().await;
    let images = node.runtime.images();
    for layer in entries(images.layers_root()).iter().filter(|layer| layer.join("etc/second").exists()) {
        std::fs::write(layer.join("etc/second"), "").unwrap();
    }
    let (_, damaged) = run(&node, "damaged", "test -s /etc/second").await;
    assert_eq!(node.wait_exit(&damaged).await.exit_code, 1);
    assert!(images.remove(IMAGE).unwrap());
    import(&node);

    // An import by itself repairs the configuration.
    for blob in entries(images.images_root().join("blobs/sha256")) {
        std::fs::write(blob, "").unwrap();
    }
    import(&node);
    let (_, repaired) = run(&node, "repaired", "test -s /etc/second").await;
    assert_eq!(node.wait_exit(&repaired).await.exit_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_whose_layers_were_deleted_is_forgotten_and_can_be_imported_again() {
    let mut node = Node::new().await;
    let images = node.runtime.images().clone();
    let delete =
        || entries(images.layers_root()).iter().for_each(|layer| std::fs::remove_dir_all(layer).unwrap());
    delete();
    images.layer_dirs(&images.find(IMAGE).unwrap().unwrap()).unwrap_err();
    assert_eq!(images.list().unwrap(), [], "after its use");
    import(&node);
    delete();
    reopen(&mut node).await;
    assert_eq!(images.list().unwrap(), [], "after a start");
    import(&node);
    delete();
    import(&node);
    let (_, repaired) = run(&node, "repaired", "test -s /etc/second").await;
    assert_eq!(node.wait_exit(&repaired).await.exit_code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_shim_delays_neither_the_start_nor_other_pods_and_is_adopted_when_it_resumes() {
    let mut node = Node::new().await;
    let (_, stuck) = run(&node, "stuck", "exec sleep 1000").await;
    let shim = Pid::from_raw(isopod_runtime::shim_pids(&node.config.root, &node.config.state)[0]);
    kill(shim, Signal::SIGSTOP).unwrap();
    reopen(&mut node).await;
    assert_eq!(node.status(&stuck).await.state, ContainerState::ContainerRunning as i32);
    let (_, other) = run(&node, "other", "exit 7").await;
    assert_eq!(node.wait_exit(&other).await.exit_code, 7);

    kill(shim, Signal::SIGCONT).unwrap();
    node.runtime
        .stop_container(StopContainerRequest { container_id: stuck.clone(), timeout: 0 })
        .await
        .unwrap();
    assert_eq!(node.wait_exit(&stuck).await.exit_code, 137);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shim_creates_its_deleted_socket_again() {
    let node = Node::new().await;
    let (sandbox, id) = run(&node, "cleaned", "exec sleep 1000").await;
    std::fs::remove_file(node.config.state.join("s").join(sandbox).join("shim.sock")).unwrap();
    assert_eq!(node.exec(&id, "grep SigBlk /proc/1/status").await.0, "SigBlk:\t0000000000000000\n");
}
