//! Runs real containers and cleans up after them. Needs root.

use crate::support::{Node, container};
use isopod_cri::v1::*;
use isopod_cri::{Code, RuntimeService};

#[tokio::test(flavor = "multi_thread")]
async fn container_runs_to_exit_and_reports_status_and_logs() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let mut config = container("main", "echo out; echo err >&2; echo $FROM_IMAGE $EXTRA $HOME; exit 7");
    config.envs.push(KeyValue { key: "EXTRA".into(), value: b"given".to_vec() });
    let id = node.create(&sandbox, config).await;
    assert_eq!(node.status(&id).await.state, ContainerState::ContainerCreated as i32);
    node.start(&id).await;
    let status = node.wait_exit(&id).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (7, "Error"));
    assert!(status.created_at <= status.started_at && status.started_at <= status.finished_at);
    let mut log = node.log("main.log");
    log.sort();
    assert_eq!(log, ["stderr F err", "stdout F out", "stdout F yes given /root"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn container_sees_its_configured_hostname_files_and_restrictions() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    let exec = async |script: &str| {
        let (out, err, code) = node.exec(&id, script).await;
        assert_eq!((err.as_str(), code), ("", 0), "{script}");
        out
    };
    // The shell has become its command.
    node.until_exec(&id, "cat /proc/1/comm", "sleep\n").await;
    assert_eq!(exec("hostname; cat /etc/hostname").await, "pod\npod\n");
    assert_eq!(
        exec("cat /etc/resolv.conf").await,
        "search default.svc.cluster.local\nnameserver 10.43.0.10\noptions ndots:5\n"
    );
    assert_eq!(
        exec("pwd; cat /etc/second; ls /etc/gone 2>/dev/null || echo gone").await,
        "/work/dir\nsecond\ngone\n"
    );
    assert_eq!(
        exec("cat /proc/1/comm; ls /proc/self/fd | wc -l; ls /proc/1/fd | wc -l").await,
        "sleep\n4\n3\n"
    );
    assert_eq!(exec("busybox grep SigBlk /proc/1/status").await, "SigBlk:\t0000000000000000\n");
    // A shell would ignore signals itself.
    let cmd = ["busybox", "grep", "SigIgn", "/proc/self/status"].map(str::to_owned).into();
    let ignored =
        node.runtime.exec_sync(ExecSyncRequest { container_id: id.clone(), cmd, timeout: 60 }).await;
    assert_eq!(ignored.unwrap().stdout, b"SigIgn:\t0000000000000000\n");
    // The default filter holds for further processes too.
    assert_eq!(exec("grep -h Seccomp: /proc/1/status /proc/self/status 2>/dev/null || busybox grep -h Seccomp: /proc/1/status /proc/self/status").await, "Seccomp:\t2\nSeccomp:\t2\n");
    assert_eq!(
        exec("busybox grep -h CapEff /proc/1/status /proc/self/status").await,
        "CapEff:\t00000000a80425fb\nCapEff:\t00000000a80425fb\n"
    );
    assert_eq!(exec("touch /proc/sys/kernel/x 2>/dev/null || echo denied; cat /proc/keys; unshare -n true 2>/dev/null || echo denied").await, "denied\ndenied\n");
    // A child that holds the pipes open does not cost the output.
    assert_eq!(exec("sleep 1000 & echo started").await, "started\n");
    let (_, _, code) = node.exec(&id, "kill -9 $$").await;
    assert_eq!(code, 137);
    let request = ExecSyncRequest { container_id: id.clone(), cmd: vec!["nothere".into()], timeout: 10 };
    let error = node.runtime.exec_sync(request).await.unwrap_err();
    assert!(error.message.contains("executable file not found in $PATH"), "{error}");
    let request =
        ExecSyncRequest { container_id: id.clone(), cmd: vec!["sleep".into(), "77".into()], timeout: 1 };
    assert_eq!(node.runtime.exec_sync(request).await.unwrap_err().code, Code::DeadlineExceeded);
    node.until_exec(&id, "ps | busybox grep -c '[s]leep 77' || true", "0\n").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_and_remove_are_idempotent_and_start_errors_are_reported() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    // A signal that comes before the trap is set is lost, since the shell is the first process.
    let trap = async |name: &str, on_term: &str| {
        let script = format!("trap '{on_term}' TERM; echo ready; while :; do sleep 0.05; done");
        let id = node.create(&sandbox, container(name, &script)).await;
        node.start(&id).await;
        node.until("the trap is set", || node.log(&format!("{name}.log")) == ["stdout F ready"]).await;
        id
    };
    let id = trap("term", "exit 3").await;
    let stop = |id: &str, timeout| StopContainerRequest { container_id: id.to_owned(), timeout };
    node.runtime.stop_container(stop(&id, 60)).await.unwrap();
    assert_eq!(node.status(&id).await.exit_code, 3);
    node.runtime.stop_container(stop(&id, 60)).await.unwrap();
    let id = trap("kill", "echo term").await;
    // The grace period is shortened.
    tokio::select! {
        stopped = node.runtime.stop_container(stop(&id, 60)) => panic!("{stopped:?}"),
        () = node.until("the signal arrives", || node.log("kill.log").len() == 2) => {}
    }
    node.runtime.stop_container(stop(&id, 1)).await.unwrap();
    assert_eq!(node.status(&id).await.exit_code, 137);
    assert_eq!(node.log("kill.log"), ["stdout F ready", "stdout F term"]);
    let remove = |id: &str| RemoveContainerRequest { container_id: id.to_owned() };
    node.runtime.remove_container(remove(&id)).await.unwrap();
    node.runtime.remove_container(remove(&id)).await.unwrap();
    let mut config = container("wrong", "");
    config.command = vec!["/no/such/program".into()];
    let id = node.create(&sandbox, config).await;
    let error =
        node.runtime.start_container(StartContainerRequest { container_id: id.clone() }).await.unwrap_err();
    assert!(error.message.contains("no such file or directory"), "{error}");
    let status = node.status(&id).await;
    assert_eq!((status.exit_code, status.reason.as_str()), (128, "StartError"));
    let request = StopPodSandboxRequest { pod_sandbox_id: sandbox.clone() };
    node.runtime.stop_pod_sandbox(request.clone()).await.unwrap();
    node.runtime.stop_pod_sandbox(request).await.unwrap();
    let request = RemovePodSandboxRequest { pod_sandbox_id: sandbox.clone() };
    node.runtime.remove_pod_sandbox(request.clone()).await.unwrap();
    node.runtime.remove_pod_sandbox(request).await.unwrap();
    assert!(
        node.runtime.list_containers(ListContainersRequest::default()).await.unwrap().containers.is_empty()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_that_change_before_the_start_apply() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    let linux = Some(LinuxContainerResources { memory_limit_in_bytes: 96 << 20, ..Default::default() });
    let request = UpdateContainerResourcesRequest { container_id: id.clone(), linux, ..Default::default() };
    node.runtime.update_container_resources(request).await.unwrap();
    node.start(&id).await;
    let cgroups = isopod_runtime::cgroup::Cgroups::detect().unwrap();
    let stats = cgroups.stats(&format!("{}/pod/{id}", node.cgroup)).unwrap();
    assert_eq!(stats.memory_limit_bytes, Some(96 << 20));
}

#[tokio::test(flavor = "multi_thread")]
async fn hard_links_and_holes_use_no_space_with_either_snapshotter() {
    for snapshotter in [isopod_runtime::Snapshotter::Overlayfs, isopod_runtime::Snapshotter::Native] {
        let node = Node::open(|config| config.snapshotter = snapshotter).await;
        let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
        let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
        node.start(&id).await;
        let script = "set -e; cd /tmp; dd if=/dev/urandom of=file bs=64k count=16; \
                      dd if=/dev/null of=sparse bs=1M seek=100; for n in 1 2 3; do busybox ln file $n; done";
        assert_eq!(node.exec(&id, script).await.2, 0);
        let stats = node.runtime.container_stats(ContainerStatsRequest { container_id: id }).await.unwrap();
        let used = stats.stats.unwrap().writable_layer.unwrap().used_bytes.unwrap().value;
        assert!((1 << 20..2 << 20).contains(&used), "{snapshotter:?}: {used}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sandbox_and_container_names_are_unique_until_their_removal() {
    let node = Node::new().await;
    let sandbox = node.run_sandbox(&node.sandbox("pod")).await;
    let request = RunPodSandboxRequest { config: Some(node.sandbox("pod")), runtime_handler: String::new() };
    let error = node.runtime.run_pod_sandbox(request.clone()).await.unwrap_err().message;
    assert!(error.ends_with(&format!("\"pod_default_uid-pod_0\" is reserved for {sandbox:?}")), "{error}");
    let id = node.create(&sandbox, container("main", "true")).await;
    let again = CreateContainerRequest {
        pod_sandbox_id: sandbox.clone(),
        config: Some(container("main", "true")),
        sandbox_config: None,
    };
    let error = node.runtime.create_container(again.clone()).await.unwrap_err().message;
    assert!(error.ends_with(&format!("\"main_pod_default_uid-pod_0\" is reserved for {id:?}")), "{error}");
    node.runtime.remove_container(RemoveContainerRequest { container_id: id }).await.unwrap();
    node.runtime.create_container(again).await.unwrap();
    node.runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: sandbox }).await.unwrap();
    node.runtime.run_pod_sandbox(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hostname_of_the_kernels_full_length_is_kept() {
    let node = Node::new().await;
    let hostname = "a".repeat(64);
    let sandbox =
        node.run_sandbox(&PodSandboxConfig { hostname: hostname.clone(), ..node.sandbox("pod") }).await;
    let id = node.create(&sandbox, container("main", "exec sleep 1000")).await;
    node.start(&id).await;
    assert_eq!(node.exec(&id, "hostname").await.0.trim(), hostname);
}
