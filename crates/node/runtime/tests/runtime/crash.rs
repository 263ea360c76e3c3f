//! Kills the server at arbitrary points; the next one must recover everything and leak nothing.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Node, container};
use isopod_cri::v1::*;
use isopod_cri::{Error, PodNetwork, PodNetworkRequest, RuntimeService};
use isopod_runtime::Runtime;

/// Tells the test below that it is the server to be killed, and which directory to use.
const DIRECTORY: &str = "ISOPOD_TEST_CRASH_DIRECTORY";

#[tokio::test(flavor = "multi_thread")]
#[allow(clippy::disallowed_methods, reason = "a setting of the tests")]
async fn a_server_that_is_killed() {
    let Ok(dir) = std::env::var(DIRECTORY) else { return };
    let runtime = Runtime::open(crate::support::config(dir.as_ref())).await.unwrap();
    for round in 0.. {
        let mut config =
            crate::support::sandbox_in(dir.as_ref(), "/isopod-test-crash", &format!("pod{round}"));
        // The sandboxes of earlier servers keep their names.
        config.metadata.as_mut().unwrap().uid = std::process::id().to_string();
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: String::new() };
        let pod_sandbox_id = runtime.run_pod_sandbox(request).await.unwrap().pod_sandbox_id;
        let request = CreateContainerRequest {
            pod_sandbox_id: pod_sandbox_id.clone(),
            config: Some(container("main", "exec sleep 1000")),
            sandbox_config: None,
        };
        let container_id = runtime.create_container(request).await.unwrap().container_id;
        runtime.start_container(StartContainerRequest { container_id }).await.unwrap();
        if is_removed(round) {
            runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id }).await.unwrap();
        }
    }
}

fn is_removed(pod: u32) -> bool {
    pod % 2 == 1
}

fn start_time(pid: i32) -> String {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    stat.rsplit(')').next().unwrap().split(' ').nth(20).unwrap().to_owned()
}

/// The running containers of the pods that stay. The others may be about to exit, if the server had signalled them.
async fn running(runtime: &Runtime) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut pods = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await.unwrap().items;
    pods.retain(|pod| !is_removed(pod.metadata.as_ref().unwrap().name["pod".len()..].parse().unwrap()));
    for item in runtime.list_containers(ListContainersRequest::default()).await.unwrap().containers {
        if item.state == ContainerState::ContainerRunning as i32
            && pods.iter().any(|pod| pod.id == item.pod_sandbox_id)
        {
            let request = ContainerStatusRequest { container_id: item.id.clone(), verbose: true };
            let info = runtime.container_status(request).await.unwrap().info;
            let record: serde_json::Value = serde_json::from_str(&info["info"]).unwrap();
            let pid = i32::try_from(record["pid"].as_i64().unwrap()).unwrap();
            found.push((item.id, start_time(pid)));
        }
    }
    found
}

fn entries(node: &Node, kind: &str) -> BTreeSet<OsString> {
    let dir = std::fs::read_dir(node.config.root.join(kind));
    dir.into_iter().flatten().map(|entry| entry.unwrap().file_name()).collect()
}

/// Whether the records say of any container that it was started and has not ended.
fn has_running_container(node: &Node) -> bool {
    entries(node, "containers").iter().any(|id| {
        let record = node.config.root.join("containers").join(id).join("record.json");
        let record = std::fs::read(record).unwrap_or_default();
        let record: serde_json::Value = serde_json::from_slice(&record).unwrap_or_default();
        record["started_at"].as_i64().unwrap_or(0) > 0 && record["finished_at"] == 0
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_server_kills_lose_no_container_and_leak_nothing() {
    let node = Node::new().await;
    let dir = node.dir.path().display().to_string();
    std::fs::create_dir_all(node.dir.path().join("log")).unwrap();
    node.runtime.close();
    let mut before: Vec<(String, String)> = Vec::new();
    const ROUNDS: u64 = 12;
    for round in 0..ROUNDS {
        let known = entries(&node, "sandboxes");
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "crash::a_server_that_is_killed"])
            .env(DIRECTORY, &dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        // The server's progress from here varies between rounds, so the kill hits different steps.
        node.until("a sandbox is made", || entries(&node, "sandboxes") != known).await;
        if round == ROUNDS - 1 {
            node.until("a container runs", || has_running_container(&node)).await;
        } else {
            tokio::time::sleep(Duration::from_millis(round * 53)).await;
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let runtime = Runtime::open(node.config.clone()).await.unwrap();
        let now = running(&runtime).await;
        for known in &before {
            assert!(now.contains(known), "a container of an earlier round still runs, and was not restarted");
        }
        before = now;
        runtime.close();
    }
    assert!(!before.is_empty());
    let runtime = Runtime::open(node.config.clone()).await.unwrap();
    for sandbox in runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await.unwrap().items {
        runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox.id }).await.unwrap();
    }
    for sub in ["root/sandboxes", "root/containers", "state/s", "state/c", "state/netns"] {
        let left: Vec<_> = std::fs::read_dir(node.dir.path().join(sub)).unwrap().collect();
        assert!(left.is_empty(), "{sub}: {left:?}");
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    // The open runtime has a tmpfs mounted.
    let left: Vec<&str> = mounts.lines().filter(|l| l.contains(&dir) && !l.contains("/state/c ")).collect();
    assert!(left.is_empty(), "{left:#?}");
    let cgroups = isopod_runtime::cgroup::Cgroups::detect().unwrap();
    assert!(cgroups.pids("/isopod-test-crash").is_empty());
    cgroups.remove("/isopod-test-crash").unwrap();
}

/// The first server is dropped while its shim is held back, which goes on once the next server is recovering.
#[test]
fn a_shim_that_is_still_starting_is_waited_for_and_removed() {
    let new_executor = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (executor, gates) = (new_executor(), tempfile::tempdir().unwrap());
    let (launched, released) = (gates.path().join("launched"), gates.path().join("released"));
    let node = executor.block_on(Node::open(|config| {
        let (launched, released, shim) = (launched.display(), released.display(), config.shim_exe.display());
        let wait = format!("while [ -e {launched} ] && [ ! -e {released} ]; do /bin/sleep 0.01; done");
        // This is the shims' parent, which starts before the server asks it for a shim. `read -t 0` only polls.
        let asked = "until read -t 0; do /bin/sleep 0.01; done";
        let script = format!("{asked}; : >{launched}; {wait}; exec {shim} \"$0\"");
        config.shim_args = ["--norc", "-c", &script].map(String::from).into();
        config.shim_exe = "/bin/bash".into();
    }));
    executor.block_on(async {
        let config = node.sandbox("late");
        tokio::select! {
            _ = node.run_sandbox(&config) => panic!("the shim is held back"),
            () = node.until("the shim is launched", || launched.exists()) => {}
        }
    });
    node.runtime.close();
    drop(executor);

    new_executor().block_on(async {
        let mut open = std::pin::pin!(Runtime::open(node.config.clone()));
        let early = tokio::time::timeout(Duration::from_millis(300), &mut open).await;
        assert!(early.is_err(), "recovery ended while the shim was starting");
        std::fs::write(&released, "").unwrap();
        open.await.unwrap().close();
    });
    for sub in ["root/sandboxes", "state/s", "state/netns"] {
        assert_eq!(std::fs::read_dir(node.dir.path().join(sub)).unwrap().count(), 0, "{sub}");
    }
}

/// A network that attaches nothing, and detaches only once it is repaired.
#[derive(Default)]
struct BrokenNetwork {
    is_repaired: AtomicBool,
}

#[async_trait::async_trait]
impl PodNetwork for BrokenNetwork {
    async fn attach(&self, _: PodNetworkRequest) -> Result<Vec<std::net::IpAddr>, Error> {
        Err(Error::internal("no agent"))
    }

    async fn detach(&self, _: PodNetworkRequest) -> Result<(), Error> {
        if self.is_repaired.load(Ordering::SeqCst) { Ok(()) } else { Err(Error::internal("no agent")) }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sandbox_stays_until_its_network_is_released() {
    let network = Arc::new(BrokenNetwork::default());
    let node = Node::open(|config| config.network = network.clone()).await;
    let request = RunPodSandboxRequest { config: Some(node.sandbox("pod")), runtime_handler: String::new() };
    node.runtime.run_pod_sandbox(request).await.unwrap_err();
    let listed = node.runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await.unwrap().items;
    assert_eq!(listed.iter().map(|s| s.state).collect::<Vec<_>>(), [PodSandboxState::SandboxNotready as i32]);
    node.runtime.close();

    let runtime = Runtime::open(node.config.clone()).await.unwrap();
    let stop = StopPodSandboxRequest { pod_sandbox_id: listed[0].id.clone() };
    runtime.stop_pod_sandbox(stop.clone()).await.unwrap_err();
    network.is_repaired.store(true, Ordering::SeqCst);
    runtime.stop_pod_sandbox(stop).await.unwrap();
    for sub in ["state/s", "state/netns"] {
        assert_eq!(std::fs::read_dir(node.dir.path().join(sub)).unwrap().count(), 0, "{sub}");
    }
}

/// A network that reports the ID of the sandbox that it attaches, and waits for `finish`.
struct SlowNetwork {
    attaching: tokio::sync::watch::Sender<String>,
    finish: tokio::sync::Notify,
}

#[async_trait::async_trait]
impl PodNetwork for SlowNetwork {
    async fn attach(&self, request: PodNetworkRequest) -> Result<Vec<std::net::IpAddr>, Error> {
        self.attaching.send_replace(request.sandbox_id);
        self.finish.notified().await;
        Ok(Vec::new())
    }

    async fn detach(&self, _: PodNetworkRequest) -> Result<(), Error> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sandbox_that_is_stopped_while_it_starts_ends_not_ready() {
    let (attaching, mut id) = tokio::sync::watch::channel(String::new());
    let network = Arc::new(SlowNetwork { attaching, finish: tokio::sync::Notify::new() });
    let node = Node::open(|config| config.network = network.clone()).await;
    let request = RunPodSandboxRequest { config: Some(node.sandbox("pod")), runtime_handler: String::new() };
    let stop = async {
        let pod_sandbox_id = id.wait_for(|id| !id.is_empty()).await.unwrap().clone();
        let mut stop = node.runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id });
        let early = tokio::time::timeout(Duration::from_millis(100), &mut stop).await;
        network.finish.notify_one();
        assert!(early.is_err(), "the request to stop did not wait for the start");
        stop.await.unwrap();
    };
    tokio::join!(node.runtime.run_pod_sandbox(request), stop).0.unwrap();
    let listed = node.runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await.unwrap().items;
    assert_eq!(listed.iter().map(|s| s.state).collect::<Vec<_>>(), [PodSandboxState::SandboxNotready as i32]);
}
