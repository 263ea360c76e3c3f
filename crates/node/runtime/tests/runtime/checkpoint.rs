//! Checkpoints, with a fake criu that records its arguments. Needs root.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;

use crate::support::{Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use isopod_runtime::{Handlers, Snapshotter};

/// A fake CRIU, which fails if a marker file exists.
const CRIU: &str = r#"#!/bin/sh
for word; do
    case $last in
        --images-dir) images=$word ;;
        --work-dir) work=$word ;;
    esac
    last=$word
done
echo "$@" > "$images/asked.img"
[ ! -e "${0%/*}/fails" ] || { echo '(00.1) Error (criu/x.c:1): no such luck' > "$work/dump.log"; exit 1; }
"#;

#[tokio::test(flavor = "multi_thread")]
async fn running_container_is_checkpointed_to_an_archive() {
    // A process that another test forks while the script below is open for writing would make it fail with ETXTBSY.
    isopod_testkit::own_process!();
    for snapshotter in [Snapshotter::Overlayfs, Snapshotter::Native] {
        check(snapshotter).await;
    }
}

async fn check(snapshotter: Snapshotter) {
    let directory = tempfile::tempdir().unwrap();
    let handlers = Handlers::of(directory.path().to_owned());
    let node = Node::open(|config| (config.handlers, config.snapshotter) = (handlers, snapshotter)).await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let script = "echo hello; echo text > /written; echo >> /etc/second; rm /etc/group; exec sleep 1000";
    let id = node.create(&sandbox, container("main", script)).await;
    let location = directory.path().join("checkpoint.tar");
    let checkpoint = async || {
        let location = location.display().to_string();
        let request = CheckpointContainerRequest { container_id: id.clone(), location, timeout: 30 };
        node.runtime.checkpoint_container(request).await.map_err(|error| error.message)
    };
    let missing = "checkpoint/restore support not available: criu is not installed";
    assert_eq!(checkpoint().await.unwrap_err(), missing);
    let criu = directory.path().join("criu");
    std::fs::write(&criu, CRIU).unwrap();
    std::fs::set_permissions(&criu, std::fs::Permissions::from_mode(0o755)).unwrap();
    assert!(checkpoint().await.unwrap_err().ends_with("is not running"));
    node.start(&id).await;
    node.until_exec(&id, "[ -e /etc/group ] || echo gone", "gone\n").await;

    std::fs::write(directory.path().join("fails"), "").unwrap();
    assert_eq!(checkpoint().await.unwrap_err(), "criu failed: no such luck");
    std::fs::remove_file(directory.path().join("fails")).unwrap();
    assert!(!location.exists());
    checkpoint().await.unwrap();
    assert_eq!(location.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let mut files = BTreeMap::new();
    for entry in tar::Archive::new(std::fs::File::open(&location).unwrap()).entries().unwrap() {
        let mut entry = entry.unwrap();
        let mut content = Vec::new();
        entry.read_to_end(&mut content).unwrap();
        files.insert(entry.path().unwrap().display().to_string().trim_end_matches('/').to_owned(), content);
    }
    let text = |name: &str| String::from_utf8_lossy(&files[name]).into_owned();
    let asked = text("checkpoint/asked.img");
    assert!(asked.contains("--leave-running") && asked.contains("--external=net["), "{asked}");
    assert!(text("config.dump").contains(&format!("\"id\":\"{id}\"")));
    assert!(text("spec.dump").contains("ociVersion") && text("container.log").contains("hello"));
    let layer = tar::Archive::new(&files["rootfs-diff.tar"][..])
        .entries()
        .unwrap()
        .map(|entry| entry.unwrap().path().unwrap().display().to_string())
        .collect::<Vec<_>>();
    assert!(
        ["written", "etc/second", "etc/.wh.group"].iter().all(|name| layer.iter().any(|found| found == name)),
        "{layer:?}"
    );
    assert!(!layer.iter().any(|found| found == "bin/busybox"), "{layer:?}");
    let request = ContainerStatsRequest { container_id: id.clone() };
    let stats = node.runtime.container_stats(request).await.unwrap().stats.unwrap();
    let used = stats.writable_layer.unwrap().used_bytes.unwrap().value;
    assert!((1..200_000).contains(&used), "only changes count, not the image: {used}");
    // The container keeps running.
    assert_eq!(node.exec(&id, "cat /written").await.0, "text\n");
}
