//! Stops the pods of a node that no longer runs, and removes what they have left in the kernel.

use anyhow::{Context, Result};
use isopod_cri::{RuntimeService, grpc, v1};
use isopod_installation::data_dir::{self, RUNTIME};
use isopod_installation::node::{ENDPOINT_FILE, NETWORK, PLUGINS, RUNTIME_STATE, external_runtime};
use isopod_network::cni::{self, Cni};
use isopod_runtime::Pods;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long an external runtime may take to remove all pods.
const REMOVAL_TIME_MAX: Duration = Duration::from_secs(120);

/// Stops all containers and removes the node's network interfaces, nftables rules and mounts; `purge` also removes
/// images and IP leases. The server must not be running.
pub(crate) async fn stop_everything(data_dir: &Path, run_dir: &Path, purge: bool) -> Result<()> {
    let (root, state) = (data_dir.join(RUNTIME), run_dir.join(RUNTIME_STATE));
    // CNI DEL needs the pods' namespaces, and often an agent on the host network. A failure keeps nothing running.
    let killed = isopod_runtime::kill_containers(&root, &state, Pods::OnPodNetwork).await;
    let released = detach_from_plugins(data_dir).await;
    let killed = killed.and(isopod_runtime::kill_containers(&root, &state, Pods::OnHostNetwork).await);
    if purge {
        isopod_runtime::purge(&root, &state).context("failed to remove containers and images")?;
    } else {
        isopod_runtime::stop_all(&root, &state).context("failed to stop containers")?;
    }
    remove_external_pods(data_dir).await?;
    remove_pod_groups(data_dir)?;
    // The next start needs the administrator's disks, and a purge must not empty them.
    let disks = if purge { Vec::new() } else { data_dir::disks(data_dir) };
    for directory in [data_dir, run_dir] {
        isopod_kubelet::unmount_within_except(directory, &disks)?;
    }
    isopod_proxy::purge().await.context("failed to remove the kube-proxy rules")?;
    isopod_netpolicy::purge().await.context("failed to remove the NetworkPolicy rules")?;
    remove_pod_network(data_dir).await?;
    killed.context("failed to stop containers").and(released)?;
    println!("containers, links and rules removed");
    Ok(())
}

/// Removes the cgroups of this node's pods, and the QoS class cgroups once they are empty.
fn remove_pod_groups(data_dir: &Path) -> Result<()> {
    let cgroups =
        isopod_runtime::cgroup::Cgroups::detect().context("failed to detect the cgroup hierarchy")?;
    for entry in std::fs::read_dir(data_dir.join("kubelet/pods")).into_iter().flatten().flatten() {
        let uid = entry.file_name().to_string_lossy().into_owned();
        for class in ["", "/burstable", "/besteffort"] {
            cgroups.remove(&format!("/kubepods{class}/pod{uid}")).context("failed to remove a pod cgroup")?;
        }
    }
    cgroups.remove_if_unused("/kubepods");
    Ok(())
}

/// Runs CNI DEL for the pods of a stopped node, if it has used CNI plugins.
async fn detach_from_plugins(data_dir: &Path) -> Result<()> {
    let state_dir = data_dir.join(PLUGINS);
    if state_dir.exists() {
        let config =
            cni::Config { configuration: PathBuf::new(), plugins: Vec::new(), state_dir: state_dir.clone() };
        for (pod, error) in Cni::open(config).context("failed to set up CNI plugins")?.detach_all().await {
            eprintln!("warning: CNI DEL failed for pod {pod}: {}", error.report());
        }
        // Records of attachments that a plugin failed to delete are kept, and the next start retries them.
        let _ = std::fs::remove_dir(&state_dir);
    }
    Ok(())
}

/// Removes the built-in pod network, whichever the node uses now.
async fn remove_pod_network(data_dir: &Path) -> Result<()> {
    isopod_network::purge(&data_dir.join(NETWORK)).await.context("failed to remove the pod network")
}

/// Removes the node's pods from its external runtime, if it has one. Pods of other kubelets stay.
async fn remove_external_pods(data_dir: &Path) -> Result<()> {
    let Some(endpoint) = external_runtime(data_dir) else { return Ok(()) };
    let failed = || format!("failed to stop the pods of {endpoint}");
    let client = grpc::connect(&endpoint).with_context(failed)?;
    let removal = async {
        let sandboxes = match client.list_pod_sandbox(v1::ListPodSandboxRequest::default()).await {
            Ok(list) => list.items,
            Err(error) => {
                println!("the pods of {endpoint} are left alone: {error}");
                Vec::new()
            }
        };
        let mut own = Vec::new();
        for sandbox in sandboxes {
            let uid = sandbox.metadata.unwrap_or_default().uid;
            if !uid.is_empty() && data_dir.join("kubelet/pods").join(uid).exists() {
                own.push((is_on_host_network(&client, &sandbox.id).await, sandbox.id));
            }
        }
        // Pods on the host network last, since CNI DEL may need one of them.
        own.sort();
        let mut removed = Ok(());
        for (_, id) in own {
            let remove = async {
                client.stop_pod_sandbox(v1::StopPodSandboxRequest { pod_sandbox_id: id.clone() }).await?;
                client.remove_pod_sandbox(v1::RemovePodSandboxRequest { pod_sandbox_id: id.clone() }).await?;
                anyhow::Ok(())
            };
            removed = removed.and(remove.await);
        }
        removed
    };
    tokio::time::timeout(REMOVAL_TIME_MAX, removal).await.with_context(failed)?.with_context(failed)?;
    let file = data_dir.join(ENDPOINT_FILE);
    std::fs::remove_file(&file).with_context(|| format!("failed to remove {}", file.display()))
}

async fn is_on_host_network(runtime: &impl RuntimeService, sandbox: &str) -> bool {
    let request = v1::PodSandboxStatusRequest { pod_sandbox_id: sandbox.to_owned(), verbose: false };
    let answer = runtime.pod_sandbox_status(request).await.ok();
    let modes = answer.and_then(|answer| answer.status?.linux?.namespaces?.options);
    modes.is_some_and(|modes| modes.network == v1::NamespaceMode::Node as i32)
}
