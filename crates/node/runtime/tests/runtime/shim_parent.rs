//! The process from which shims are forked. Needs root.

use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use isopod_cri::RuntimeService;
use isopod_cri::v1::RemovePodSandboxRequest;
use isopod_runtime::shim_pids;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::Node;

/// The processes that have the shims' directory as their argument, and a socket as stdin.
fn parents(node: &Node) -> Vec<i32> {
    let dirs = node.config.state.join("s");
    let argument = [dirs.as_os_str().as_bytes(), b"\0"].concat();
    let is_parent = |process: &Path| {
        fs::read(process.join("cmdline")).is_ok_and(|line| line.ends_with(&argument))
            && fs::read_link(process.join("fd/0")).is_ok_and(|to| to.to_string_lossy().starts_with("socket:"))
    };
    let processes = fs::read_dir("/proc").unwrap().flatten().filter(|process| is_parent(&process.path()));
    processes.filter_map(|process| process.file_name().to_str()?.parse().ok()).collect()
}

/// The address at which a process has loaded its program.
fn base(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/maps")).unwrap().split('-').next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn shims_are_forks_of_one_parent_that_ends_with_the_last_sandbox() {
    let node = Node::open(|_| {}).await;
    assert!(parents(&node).is_empty());
    let ids = [node.run_sandbox(&node.sandbox("a")).await, node.run_sandbox(&node.sandbox("b")).await];
    node.until("one parent is left", || parents(&node).len() == 1).await;
    let bases: Vec<String> = shim_pids(&node.config.root, &node.config.state).into_iter().map(base).collect();
    assert_eq!(bases, vec![base(parents(&node)[0]); 2]);
    for pod_sandbox_id in ids {
        node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id }).await.unwrap();
    }
    node.until("the parent has exited", || parents(&node).is_empty()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_parent_is_replaced_and_its_shims_go_on() {
    let node = Node::open(|_| {}).await;
    node.run_sandbox(&node.sandbox("a")).await;
    node.until("one parent is left", || parents(&node).len() == 1).await;
    let parent = parents(&node)[0];
    kill(Pid::from_raw(parent), Signal::SIGKILL).unwrap();
    let has_files =
        || fs::read_dir(format!("/proc/{parent}/fd")).is_ok_and(|mut files| files.next().is_some());
    node.until("the parent has exited", || !has_files()).await;
    node.run_sandbox(&node.sandbox("b")).await;
    assert_eq!(shim_pids(&node.config.root, &node.config.state).len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn stuck_parent_is_replaced_and_the_sandboxes_that_waited_for_it_start_when_it_resumes() {
    let node = Node::open(|_| {}).await;
    node.run_sandbox(&node.sandbox("a")).await;
    node.until("one parent is left", || parents(&node).len() == 1).await;
    let stuck = Pid::from_raw(parents(&node)[0]);
    kill(stuck, Signal::SIGSTOP).unwrap();
    let sandboxes: Vec<_> = (0..30).map(|number| node.sandbox(&format!("b{number}"))).collect();
    let (mut launches, mut has_started) = (FuturesUnordered::new(), false);
    for sandbox in &sandboxes {
        launches.push(node.run_sandbox(sandbox));
        has_started = tokio::time::timeout(Duration::from_secs(2), launches.next()).await.is_ok();
        if has_started {
            break;
        }
    }
    kill(stuck, Signal::SIGCONT).unwrap();
    assert!(has_started, "no sandbox started beside the stuck parent");
    assert!(launches.count().await > 0, "no sandbox waited");
}

/// A package upgrade replaces the binary while the earlier server runs, which executes it for each pod.
#[tokio::test(flavor = "multi_thread")]
async fn shim_starts_as_a_server_of_an_earlier_release_executes_it() {
    let node = Node::open(|_| {}).await;
    let dir = node.config.state.join("s/old");
    fs::create_dir(&dir).unwrap();
    let setup = serde_json::json!({"id": "old", "dir": dir, "netns": null, "new_ipc": false, "hostname": null,
        "shared_pid_namespace": false, "sysctls": [], "cgroup": "/isopod-shim"});
    fs::write(dir.join("setup.json"), setup.to_string()).unwrap();
    let mut shim = Command::new(&node.config.shim_exe);
    shim.arg(&dir).stdin(fs::File::open(dir.join("setup.json")).unwrap()).stderr(Stdio::null());
    let ready: serde_json::Value = serde_json::from_slice(&shim.output().unwrap().stdout).unwrap();
    let running = shim_pids(&node.config.root, &node.config.state);
    running.iter().for_each(|pid| kill(Pid::from_raw(*pid), Signal::SIGKILL).unwrap());
    assert_eq!(serde_json::json!([ready["pid"]]), serde_json::json!(running));
}
