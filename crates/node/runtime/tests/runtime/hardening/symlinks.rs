//! Images and volumes that have a symlink or another file where the runtime mounts or creates something.

use std::fs;
use std::path::{Path, PathBuf};

use isopod_cri::v1::*;

use super::{SLEEP, try_start};
use crate::support::{Node, container};

/// Creates a container whose root filesystem has a symlink at `name`, as if its image had.
async fn create_with_symlink(node: &Node, sandbox: &str, name: &str, target: &Path) -> (String, PathBuf) {
    let id = node.create(sandbox, container(name, SLEEP)).await;
    let spec = fs::read(node.config.state.join("c").join(&id).join("config.json")).unwrap();
    let spec: serde_json::Value = serde_json::from_slice(&spec).unwrap();
    let root = PathBuf::from(spec["root"]["path"].as_str().unwrap());
    assert!(root.starts_with(node.dir.path()), "{}", root.display());
    let _ = fs::remove_dir(root.join(name));
    std::os::unix::fs::symlink(target, root.join(name)).unwrap();
    (id, root)
}

/// AppArmor's rules and the masked paths name `/proc` and `/sys`, and would miss a mount elsewhere.
#[tokio::test(flavor = "multi_thread")]
async fn proc_and_sys_are_not_mounted_behind_a_symlink() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    for name in ["proc", "sys"] {
        let (id, _) = create_with_symlink(&node, &sandbox, name, Path::new("/home/web")).await;
        let error = try_start(&node, &id).await.unwrap_err();
        assert!(error.contains(&format!("at /{name}: the mount point is behind a symlink")), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_symlink_at_dev_changes_nothing_on_the_host() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let outside = node.dir.path().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("ptmx"), "kept").unwrap();
    let (id, root) = create_with_symlink(&node, &sandbox, "dev", &outside).await;
    node.start(&id).await;
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 1);
    assert_eq!(fs::read_to_string(outside.join("ptmx")).unwrap(), "kept");
    assert!(root.join(outside.strip_prefix("/").unwrap()).is_dir());
    assert_eq!(node.exec(&id, "busybox readlink /dev/ptmx").await.0, "pts/ptmx\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn console_must_be_a_devpts_terminal() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = ContainerConfig { tty: true, ..container("main", SLEEP) };
    let id = node.create(&sandbox, config.clone()).await;
    node.start(&id).await;
    assert_eq!(node.exec(&id, "test /dev/console -ef /proc/1/fd/0").await.2, 0);

    let planted = node.dir.path().join("pts");
    fs::create_dir(&planted).unwrap();
    fs::write(planted.join("ptmx"), "").unwrap();
    std::os::unix::fs::symlink("/etc/second", planted.join("0")).unwrap();
    let host_path = planted.display().to_string();
    config.mounts.push(Mount { container_path: "/dev/pts".into(), host_path, ..Mount::default() });
    let error = try_start(&node, &node.create(&sandbox, config).await).await.unwrap_err();
    assert!(error.contains("/dev/pts/ptmx is not on devpts"), "{error}");
}
