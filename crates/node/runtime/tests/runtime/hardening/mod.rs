//! Isolation of malicious containers and protection of container secrets. Needs root.

mod process;
mod symlinks;

use std::path::Path;

use crate::support::{Node, container};
use isopod_cri::RuntimeService;
use isopod_cri::v1::*;
use isopod_runtime::Runtime;

const SECRET: &str = "correct-horse-battery-staple";
const SLEEP: &str = "exec sleep 1000";

fn security(config: &mut ContainerConfig) -> &mut LinuxContainerSecurityContext {
    config.linux.as_mut().unwrap().security_context.as_mut().unwrap()
}

async fn try_start(node: &Node, id: &str) -> Result<(), String> {
    let request = StartContainerRequest { container_id: id.to_owned() };
    node.runtime.start_container(request).await.map(drop).map_err(|e| e.message)
}

/// Files below `dir` that hold the text, by name or content.
fn files_containing(dir: &Path, text: &str, found: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let kind = std::fs::symlink_metadata(&path).unwrap().file_type();
        if kind.is_dir() {
            files_containing(&path, text, found);
        } else if kind.is_file() {
            // Namespace bind mounts cannot be read.
            let bytes = std::fs::read(&path).unwrap_or_default();
            if bytes.windows(text.len()).any(|part| part == text.as_bytes()) {
                found.push(path.display().to_string());
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn environment_secrets_are_never_written_to_disk() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", &format!(": {SECRET}; exec sleep 1000"));
    config.args = vec![SECRET.into()];
    config.envs.push(KeyValue { key: "PASSWORD".into(), value: SECRET.into() });
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    let on_disk = || {
        let mut found = Vec::new();
        // The root file system is what the container itself writes.
        files_containing(&node.config.root.join("containers").join(&id), SECRET, &mut found);
        files_containing(&node.config.root.join("sandboxes"), SECRET, &mut found);
        found
    };
    assert_eq!(on_disk(), Vec::<String>::new());
    let resources = LinuxContainerResources { cpu_shares: 512, ..LinuxContainerResources::default() };
    let request = UpdateContainerResourcesRequest {
        container_id: id.clone(),
        linux: Some(resources),
        ..UpdateContainerResourcesRequest::default()
    };
    node.runtime.update_container_resources(request).await.unwrap();
    assert_eq!(on_disk(), Vec::<String>::new());
    let mut in_memory = Vec::new();
    files_containing(&node.config.state, SECRET, &mut in_memory);
    assert!(!in_memory.is_empty());
    for path in in_memory {
        let fs = nix::sys::statfs::statfs(Path::new(&path)).unwrap();
        assert_eq!(fs.filesystem_type(), nix::sys::statfs::TMPFS_MAGIC, "{path}");
    }
    // The next server finds the container, and processes run in it as before.
    node.runtime.close();
    let next = Runtime::open(node.config.clone()).await.unwrap();
    let cmd = vec!["sh".into(), "-c".into(), "echo $PASSWORD".into()];
    let request = ExecSyncRequest { container_id: id.clone(), cmd, timeout: 10 };
    assert_eq!(next.exec_sync(request).await.unwrap().stdout, format!("{SECRET}\n").into_bytes());
    let request = ContainerStatusRequest { container_id: id.clone(), verbose: false };
    let status = next.container_status(request).await.unwrap().status.unwrap();
    assert_eq!(status.state, ContainerState::ContainerRunning as i32);
    next.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox }).await.unwrap();
    let mut left = Vec::new();
    files_containing(&node.config.state, SECRET, &mut left);
    assert_eq!(left, Vec::<String>::new());
}

/// A reboot clears tmpfs; the records on disk show that the container exited.
#[tokio::test(flavor = "multi_thread")]
async fn exited_container_status_survives_a_reboot() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", "exit 3");
    config.labels.insert("io.kubernetes.container.name".into(), "main".into());
    let id = node.create(&sandbox, config).await;
    node.start(&id).await;
    node.wait_exit(&id).await;
    node.runtime.close();
    std::fs::remove_dir_all(node.config.state.join("c").join(&id)).unwrap();
    let next = Runtime::open(node.config.clone()).await.unwrap();
    let request = ContainerStatusRequest { container_id: id, verbose: false };
    let status = next.container_status(request).await.unwrap().status.unwrap();
    assert_eq!((status.exit_code, status.labels["io.kubernetes.container.name"].as_str()), (3, "main"));
}

/// On a full disk, only removing a pod frees space.
#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_is_removed_although_its_record_cannot_be_saved() {
    let node = Node::new().await;
    let id = node.run_sandbox(&node.sandbox("pod")).await;
    let dir = node.config.root.join("sandboxes").join(&id);
    std::fs::remove_file(dir.join("record.json")).unwrap();
    std::fs::create_dir_all(dir.join("record.json/obstacle")).unwrap();
    node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: id.clone() }).await.unwrap();
    assert!(!dir.exists());
    assert!(!node.config.state.join("s").join(&id).exists());
}

async fn exec(node: &Node, id: &str) -> Result<String, isopod_cri::Error> {
    let cmd = vec!["/bin/busybox".into(), "pwd".into()];
    let request = ExecSyncRequest { container_id: id.to_owned(), cmd, timeout: 10 };
    Ok(String::from_utf8(node.runtime.exec_sync(request).await?.stdout).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn working_directory_cannot_escape_the_rootfs() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    assert_eq!(exec(&node, &id).await.unwrap(), "/work/dir\n");
    // A link inside of the root is followed, however it is written.
    node.exec(&id, "cd /; busybox rm -rf /work/dir; busybox ln -s ../../../tmp /work/dir").await;
    assert_eq!(exec(&node, &id).await.unwrap(), "/tmp\n");
    // Descriptors that the process happens to have while it is made lead outside. The first link is set by
    // the container's own process, since nothing runs there after it.
    for fd in 3..20 {
        let mut config = container(
            &format!("leak{fd}"),
            &format!(
                "cd /; busybox rm -rf /work/dir; busybox ln -s /proc/self/fd/{fd} /work/dir; : > /tmp/done; exec sleep 1000"
            ),
        );
        config.log_path = String::new();
        let id = node.create(&sandbox, config).await;
        node.start(&id).await;
        let upper = node.config.root.join("containers").join(&id).join("upper/tmp/done");
        node.until("the link is set", || upper.exists()).await;
        let error = exec(&node, &id).await.unwrap_err().message;
        assert!(error.contains("chdir to cwd"), "{fd}: {error}");
        let request = RemoveContainerRequest { container_id: id };
        node.runtime.remove_container(request).await.unwrap();
    }
    // And at the start of a container.
    for fd in 3..20 {
        let mut config = container(&format!("start{fd}"), "busybox pwd -P; ls");
        config.working_dir = format!("/proc/self/fd/{fd}");
        let id = node.create(&sandbox, config).await;
        let request = StartContainerRequest { container_id: id };
        let outcome = node.runtime.start_container(request).await;
        assert!(outcome.is_err(), "{fd}: {:?}", node.log(&format!("start{fd}.log")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_refuses_a_replaced_dev_null() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    for replace in
        ["busybox ln -s /etc/second /dev/null", "echo > /dev/null", "busybox mknod /dev/null c 1 5"]
    {
        let script = format!("busybox rm /dev/null; {replace}; : > /tmp/done; exec sleep 1000");
        let id = node.create(&sandbox, container("main", &script)).await;
        node.start(&id).await;
        let upper = node.config.root.join("containers").join(&id).join("upper/tmp/done");
        node.until("the device is replaced", || upper.exists()).await;
        let error = exec(&node, &id).await.unwrap_err().message;
        assert!(error.ends_with("open /dev/null: it is not the null device"), "{replace}: {error}");
        let request = RemoveContainerRequest { container_id: id };
        node.runtime.remove_container(request).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mount_source_replaced_after_its_check_is_refused() {
    use std::os::unix::fs::MetadataExt;
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let host = node.dir.path().join("host");
    for dir in ["checked", "other", "plain"] {
        std::fs::create_dir_all(host.join(dir)).unwrap();
        std::fs::write(host.join(dir).join("name"), format!("{dir}\n")).unwrap();
    }
    std::fs::write(host.join("file"), "file\n").unwrap();
    let identity = |name: &str| {
        let metadata = std::fs::metadata(host.join(name)).unwrap();
        (metadata.dev(), metadata.ino())
    };
    let config = |name: &str| {
        let mut config = container(name, "cat /c/name /f /p/name; exec sleep 1000");
        for (target, source) in [("/c", "checked"), ("/f", "file"), ("/p", "plain")] {
            config.mounts.push(Mount {
                container_path: target.into(),
                host_path: host.join(source).display().to_string(),
                propagation: MountPropagation::PropagationBidirectional as i32,
                ..Mount::default()
            });
        }
        let identities = serde_json::json!({"/c": identity("checked"), "/f": identity("file")});
        config.annotations.insert(isopod_api::keys::MOUNT_IDENTITIES.name.into(), identities.to_string());
        let security = config.linux.as_mut().unwrap().security_context.as_mut().unwrap();
        security.privileged = true;
        config
    };
    // A mount of the node that propagates, as with systemd.
    let shared = nix::mount::MsFlags::MS_SHARED;
    let (bind, none) = (nix::mount::MsFlags::MS_BIND, None::<&str>);
    nix::mount::mount(Some(&host), &host, none, bind, none).unwrap();
    nix::mount::mount(none, &host, none, shared, none).unwrap();
    let unmount = Unmount(host.clone());
    let id = node.create(&sandbox, config("good")).await;
    node.start(&id).await;
    node.until("the container reads", || node.log("good.log").len() == 3).await;
    assert_eq!(node.log("good.log"), ["stdout F checked", "stdout F file", "stdout F plain"]);
    // Mounts made inside appear outside, of checked sources and of others; nothing else is left outside.
    for dir in ["c", "p"] {
        let (out, err, code) = node
            .exec(&id, &format!("busybox mkdir /{dir}/m; mount -t tmpfs t /{dir}/m && touch /{dir}/m/made"))
            .await;
        assert_eq!((out.as_str(), err.as_str(), code), ("", "", 0));
    }
    assert!(host.join("checked/m/made").exists() && host.join("plain/m/made").exists());
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let staged: Vec<&str> = mounts
        .lines()
        .filter(|l| l.contains(node.dir.path().to_str().unwrap()))
        .filter(|l| l.contains("/state/s/") && (l.contains("/m ") || l.contains("/m/")))
        .collect();
    assert!(staged.is_empty(), "{staged:#?}");
    for dir in ["c", "p"] {
        node.exec(&id, &format!("busybox umount /{dir}/m")).await;
    }
    assert!(!host.join("checked/m/made").exists());
    // Replaced between the check and the start: by a link to a directory, and by another file.
    let link = node.create(&sandbox, config("link")).await;
    let file = node.create(&sandbox, config("other")).await;
    std::fs::rename(host.join("checked"), host.join("away")).unwrap();
    std::os::unix::fs::symlink("other", host.join("checked")).unwrap();
    let start = async |id: &str| {
        let request = StartContainerRequest { container_id: id.to_owned() };
        node.runtime.start_container(request).await.map_err(|e| e.message)
    };
    let error = start(&link).await.unwrap_err();
    assert!(error.contains("host/checked was replaced after it was checked"), "{error}");
    std::fs::remove_file(host.join("checked")).unwrap();
    std::fs::rename(host.join("away"), host.join("checked")).unwrap();
    std::fs::rename(host.join("file"), host.join("old")).unwrap();
    std::fs::write(host.join("file"), "new").unwrap();
    let error = start(&file).await.unwrap_err();
    assert!(error.contains("host/file was replaced after it was checked"), "{error}");
    node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox }).await.unwrap();
    drop(unmount);
}

/// Unmounts, also when the test fails.
struct Unmount(std::path::PathBuf);

impl Drop for Unmount {
    fn drop(&mut self) {
        let _ = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn container_cannot_write_its_cgroup_files() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let write = "find /sys/fs/cgroup -type d | while read dir; do touch $dir/x 2>/dev/null; mkdir $dir/y 2>/dev/null; \
        for file in $(find $dir -maxdepth 1 -type f); do (echo 1 > $file) 2>/dev/null && echo $file; done; done; \
        grep -c 'cgroup.* ro' /proc/self/mountinfo > /dev/null && echo mounted";
    let script = write
        .replace("find ", "busybox find ")
        .replace("grep ", "busybox grep ")
        .replace("mkdir ", "busybox mkdir ");
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    assert_eq!(node.exec(&id, &script).await.0, "mounted\n");
}

/// A container can start with any PID in its pod's namespace, including one that is unused on the host.
#[tokio::test(flavor = "multi_thread")]
async fn containers_start_with_any_pid_in_a_shared_pid_namespace() {
    let node = Node::new().await;
    let options = NamespaceOption { pid: NamespaceMode::Pod as i32, ..NamespaceOption::default() };
    let mut config = node.sandbox("pod");
    config.linux.as_mut().unwrap().security_context =
        Some(LinuxSandboxSecurityContext { namespace_options: Some(options.clone()), ..Default::default() });
    let sandbox = node.run_sandbox(&config).await;
    for n in 0..50 {
        let mut config = container(&format!("c{n}"), "true");
        config.linux.as_mut().unwrap().security_context.as_mut().unwrap().namespace_options =
            Some(options.clone());
        let id = node.create(&sandbox, config).await;
        node.start(&id).await;
    }
}
