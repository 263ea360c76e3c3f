//! `stop_all` kills the runtime's own shims and no other process, and keeps how containers have ended. Needs root.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::{Node, container};
use isopod_runtime::{Pods, Runtime, kill_containers, shim_pids, stop_all};
use isopod_testkit::Process;

/// Starts a process that is not isopod's. Like a shim, it leads a process group.
///
/// It runs `script` with `dir` as `$0` in a mount namespace of its own, and then waits.
fn start_bystander(script: &str, dir: &Path) -> Process {
    let script = format!("set -e; {script}; echo ready; exec sleep 1000");
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script]).arg(dir).stdout(Stdio::piped()).process_group(0);
    let mut bystander = Process::start(&mut command).unwrap();
    let mut line = String::new();
    BufReader::new(bystander.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n");
    bystander
}

/// Starts a sandbox and returns its shim's directory.
async fn shim_dir(node: &Node, name: &str) -> PathBuf {
    node.config.state.join("s").join(node.run_sandbox(&node.sandbox(name)).await)
}

fn is_running(pid: i32) -> bool {
    std::fs::read_link(format!("/proc/{pid}/cwd")).is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_spares_processes_that_only_share_a_shim_path() {
    let node = Node::new().await;
    let (root, state) = (&node.config.root, &node.config.state);
    let dir = shim_dir(&node, "pod").await;
    node.runtime.close();
    let shims = shim_pids(root, state);
    assert_eq!(shims.len(), 1);

    let mut shell = start_bystander("cd $0", &dir);
    // The shim of another isopod in a container: the same path, but another directory. A stale file has its ID.
    let stale = state.join("s/stale");
    std::fs::create_dir(&stale).unwrap();
    let mut contained = start_bystander("mount -t tmpfs none $0; cd $0", &stale);
    std::fs::write(stale.join("shim.pid"), contained.id().to_string()).unwrap();

    assert_eq!(shim_pids(root, state), shims);
    stop_all(root, state).unwrap();
    assert!(!is_running(shims[0]));
    assert!(shell.is_running() && contained.is_running());
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_finds_shims_by_pid_file_or_record_even_through_a_symlink() {
    let node = Node::new().await;
    let (no_pid_file, no_record) = (shim_dir(&node, "a").await, shim_dir(&node, "b").await);
    node.runtime.close();
    let shims = shim_pids(&node.config.root, &node.config.state);
    assert_eq!(shims.len(), 2);
    std::fs::remove_file(no_pid_file.join("shim.pid")).unwrap();
    std::fs::remove_dir_all(node.config.root.join("sandboxes").join(no_record.file_name().unwrap())).unwrap();

    let link = node.dir.path().join("link");
    std::os::unix::fs::symlink(node.dir.path(), &link).unwrap();
    stop_all(&link.join("root"), &link.join("state")).unwrap();
    assert!(!shims.into_iter().any(is_running));
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_all_runs_the_poststop_hooks_of_running_containers() {
    let node = Node::new().await;
    let (root, state) = (node.config.root.clone(), node.config.state.clone());
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("server", "exec sleep 1000")).await;
    node.start(&id).await;
    // As a CDI device adds it, whose spec would be in a directory of the host.
    let (bundle, ran) = (state.join("c").join(&id), root.join("ran"));
    let hook = serde_json::json!({"path": "/bin/touch", "args": ["touch", ran]});
    let spec = serde_json::json!({"ociVersion": "1.0.2", "hooks": {"poststop": [hook]}});
    std::fs::write(bundle.join("config.json"), spec.to_string()).unwrap();
    std::fs::write(bundle.join("poststop-due"), "").unwrap();
    node.runtime.close();

    kill_containers(&root, &state, Pods::OnPodNetwork).await.unwrap();
    stop_all(&root, &state).unwrap();
    assert!(ran.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_status_seen_only_by_the_shim_survives_stop_all() {
    let mut node = Node::new().await;
    let (root, state) = (node.config.root.clone(), node.config.state.clone());
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let job = node.create(&sandbox, container("job", "until [ -e /tmp/go ]; do sleep 0.05; done")).await;
    let server = node.create(&sandbox, container("server", "exec sleep 1000")).await;
    node.start(&job).await;
    node.start(&server).await;
    node.runtime.close();
    let dir = root.join("containers").join(&job);
    let record: serde_json::Value =
        serde_json::from_slice(&std::fs::read(dir.join("record.json")).unwrap()).unwrap();
    std::fs::write(dir.join("rootfs/tmp/go"), "").unwrap();
    node.until("the shim has reaped it", || !Path::new(&format!("/proc/{}", record["pid"])).exists()).await;

    kill_containers(&root, &state, Pods::OnPodNetwork).await.unwrap();
    stop_all(&root, &state).unwrap();
    assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 2, "only the record and the configuration stay");
    node.runtime = Runtime::open(node.config.clone()).await.unwrap();
    for (id, wanted) in [(&job, (0, "Completed")), (&server, (255, "Unknown"))] {
        let status = node.status(id).await;
        assert_eq!((status.exit_code, status.reason.as_str()), wanted);
    }
}
