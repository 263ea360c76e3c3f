//! Executes the steps of a plan, except starting containers.
//!
//! A failed step waits before it reports completion, because the planner would otherwise retry it in a tight loop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Container, Pod, ResourceRequirements};
use isopod_api::view::node::RuntimeClass;
use isopod_cri::v1;
use isopod_kubelet_core::cgroup::{self, Limits};
use isopod_kubelet_core::terminate::MIN_GRACE_SECONDS;
use isopod_kubelet_core::{ImageFacts, Op, huge_pages, resize, spec};
use tokio_util::sync::CancellationToken;

use crate::fs_error::FsError;
use crate::images::{self, PullError};
use crate::kubelet::Kubelet;
use crate::logs::kept::runs::{self, LogRemoval};
use crate::logs::layout::{PodLogs, PodName};
use crate::node::devices;
use crate::pods::launch::LaunchFailure;
use crate::volumes::{self, MountedVolumes, SetupError};
use crate::{hooks, metrics, sandbox_config, userns};

/// The delay after a failed stop or removal.
const RETRY: Duration = Duration::from_secs(2);
/// How long a pod waits for the node's network before `NetworkNotReady` is reported.
const NETWORK_WAIT: Duration = Duration::from_secs(20);
/// A cgroup may stay busy for a moment after its last process died.
const CGROUP_TRIES: u32 = 40;
const CGROUP_PAUSE: Duration = Duration::from_millis(50);

/// Why a sandbox was not created, worded as in the event.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SandboxFailure {
    /// The pod is terminating.
    #[error("the pod is terminating")]
    Ending,
    /// The runtime's network is not ready.
    #[error("network is not ready: container runtime network not ready")]
    Network,
    /// The pod's ResourceClaims are not prepared.
    #[error("Failed to prepare dynamic resources: {0}")]
    Devices(#[source] devices::Error),
    /// The pod's cgroup could not be created.
    #[error("unable to ensure pod container exists: {0}")]
    Cgroup(#[source] std::io::Error),
    /// Creating it failed.
    #[error("Failed to create pod sandbox: {0}")]
    Create(#[from] CreateSandboxError),
}

/// Why a sandbox could not be created (`FailedCreatePodSandBox`).
#[derive(Debug, thiserror::Error)]
pub(crate) enum CreateSandboxError {
    #[error("failed to get RuntimeClass {name:?}: {source}")]
    GetRuntimeClass { name: String, source: Box<kube::Error> },
    #[error(transparent)]
    DevicePlugin(devices::Error),
    #[error(transparent)]
    UserNamespace(#[from] userns::Error),
    #[error(transparent)]
    LogDirectory(#[from] FsError),
    #[error(transparent)]
    Config(#[from] sandbox_config::Error),
    #[error(transparent)]
    Runtime(#[from] isopod_cri::Error),
}

/// Why an in-place resize could not be applied (`ResizeError`).
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResizeError {
    #[error("attempting to set container {container} memory limit ({limit}) below current usage ({used})")]
    BelowUsage { container: String, limit: i64, used: u64 },
    #[error("failed to resize the pod cgroup: {0}")]
    PodCgroup(#[source] std::io::Error),
    #[error(transparent)]
    Runtime(#[from] isopod_cri::Error),
}

/// Why the volumes or devices of a terminated pod could not be released.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReleaseError {
    #[error(transparent)]
    Volumes(#[from] volumes::Error),
    #[error(transparent)]
    Devices(#[from] devices::Error),
}

/// The result of a step.
pub(crate) enum StepResult {
    /// The result of volume setup.
    Prepared(Result<MountedVolumes, SetupError>),
    /// The result of refreshing the volumes of a running pod.
    Refreshed(Result<MountedVolumes, SetupError>),
    /// The result of creating a sandbox.
    Sandbox(Result<(), SandboxFailure>),
    /// The sandbox with this ID has stopped, and its network is released.
    SandboxStopped(String),
    /// The container name, the image name, and the result of the pull.
    Pulled(String, String, Result<ImageFacts, PullError>),
    /// The container name, and the result of starting it.
    Launched(String, Result<(), LaunchFailure>),
    /// The result of releasing the volumes and the cgroup.
    Released(Result<(), ReleaseError>),
    /// The container ID, its new resources, and the result of the resize.
    Resized(String, Box<ResourceRequirements>, Result<(), ResizeError>),
    /// Any other step.
    Other(Op),
    /// The mirror pod of a static pod was reconciled.
    Mirrored,
}

/// An in-place resize of a container.
pub(crate) struct Resize {
    pub(crate) id: String,
    /// The container with its new resources.
    pub(crate) container: Container,
    pub(crate) from: ResourceRequirements,
    pub(crate) to: ResourceRequirements,
    /// The current limits of the pod's cgroup.
    pub(crate) pod_from: Limits,
}

/// Resizes a running container and its pod's cgroup.
pub(crate) async fn resize(kubelet: Arc<Kubelet>, pod: Arc<Pod>, r: Resize) -> StepResult {
    let result = change_limits(&kubelet, &pod, &r).await;
    StepResult::Resized(r.id, Box::new(r.to), result)
}

async fn change_limits(kubelet: &Kubelet, pod: &Pod, r: &Resize) -> Result<(), ResizeError> {
    if let Some(limit) = resize::shrinks_to(&r.from, &r.to) {
        let request = v1::ContainerStatsRequest { container_id: r.id.clone() };
        let stats = kubelet.runtime.container_stats(request).await?.stats;
        let used = stats.and_then(|s| s.memory).and_then(|m| m.usage_bytes).map_or(0, |v| v.value);
        // A limit below usage would cause an OOM kill.
        if used >= limit.unsigned_abs() {
            return Err(ResizeError::BelowUsage { container: r.container.name().to_owned(), limit, used });
        }
    }
    let after = cgroup::pod_limits(pod);
    // The pod's limits must cover those of its containers at all times.
    let widest = r.pod_from.widest(after);

    kubelet.resize_cgroup(pod, &widest).map_err(ResizeError::PodCgroup)?;
    let request = v1::UpdateContainerResourcesRequest {
        container_id: r.id.clone(),
        linux: Some(crate::container_config::limits(&kubelet.containers, pod, &r.container)),
        ..v1::UpdateContainerResourcesRequest::default()
    };
    kubelet.runtime.update_container_resources(request).await?;
    kubelet.resize_cgroup(pod, &after).map_err(ResizeError::PodCgroup)
}

/// Tells the runtime the pod's new resources, for its plugins and for sandboxes that are virtual machines.
pub(crate) async fn resize_sandbox(kubelet: Arc<Kubelet>, pod: Arc<Pod>, pod_sandbox_id: String) {
    let (overhead, resources) = sandbox_config::resources(&pod);
    let request = v1::UpdatePodSandboxResourcesRequest {
        pod_sandbox_id,
        overhead: Some(overhead),
        resources: Some(resources),
    };
    if let Err(error) = kubelet.runtime.update_pod_sandbox_resources(request).await
        && error.code != isopod_cri::Code::Unimplemented
    {
        tracing::warn!(pod = super::name_of(&pod), %error, "failed to update the resources of the sandbox");
    }
}

/// Creates the pod's cgroup, log directory and sandbox.
pub(crate) async fn create_sandbox(
    kubelet: Arc<Kubelet>,
    pod: Arc<Pod>,
    attempt: u32,
    ending: CancellationToken,
) -> Result<(), SandboxFailure> {
    let result = make_sandbox(&kubelet, &pod, attempt, ending).await;
    if !matches!(result, Err(SandboxFailure::Ending)) {
        metrics::started_pod(userns::asked_for(&pod), result.is_ok());
    }
    result
}

async fn make_sandbox(
    kubelet: &Kubelet,
    pod: &Pod,
    attempt: u32,
    ending: CancellationToken,
) -> Result<(), SandboxFailure> {
    devices::prepare(&kubelet.devices, pod).await.map_err(|failure| match failure {
        devices::Failure::Rejected => SandboxFailure::Ending,
        devices::Failure::Plugin(why) => SandboxFailure::Create(CreateSandboxError::DevicePlugin(why)),
        devices::Failure::Claims(why) => SandboxFailure::Devices(why),
    })?;
    let runtime_handler = runtime_handler(kubelet, pod).await?;
    if userns::asked_for(pod) {
        // Running in the host's user namespace would be less isolation than the pod requests.
        userns::check_runtime(&*kubelet.runtime, &runtime_handler).await.map_err(CreateSandboxError::from)?;
    }
    if !pod.spec().host_network() {
        tokio::select! {
            is_ready = kubelet.conditions.wait_for_network(NETWORK_WAIT) => {
                if !is_ready {
                    return Err(SandboxFailure::Network);
                }
            }
            () = ending.cancelled() => return Err(SandboxFailure::Ending),
        }
    }
    create_cgroup(kubelet, pod).await.map_err(SandboxFailure::Cgroup)?;
    Ok(run_sandbox(kubelet, pod, attempt, runtime_handler).await?)
}

async fn create_cgroup(kubelet: &Kubelet, pod: &Pod) -> std::io::Result<()> {
    let own_cpus = kubelet.placement.has_own_cpus(pod.uid());
    kubelet.cgroups.create(pod, own_cpus).await?;
    let huge_pages = huge_pages::of_pod(pod, &kubelet.node());
    kubelet.cgroups.limit_huge_pages(pod, &huge_pages)
}

/// Creates the pod's log directory, then calls `RunPodSandbox`.
async fn run_sandbox(
    kubelet: &Kubelet,
    pod: &Pod,
    attempt: u32,
    runtime_handler: String,
) -> Result<(), CreateSandboxError> {
    let logs = PodName::of(pod).directory();
    kubelet.retired_logs.remove_now(PodLogs::of(&kubelet.config), &logs);
    PodLogs::of(&kubelet.config).create(&logs).map_err(FsError::create(logs.as_ref()))?;
    sandbox_config::prepare_dns(&kubelet.sandboxes, pod).await?;
    let pods = kubelet.pods.clone();
    let exists = move |uid: &str| pods.get(uid).is_some_and(|known| !known.is_removed());
    kubelet.kept_logs.prepare(&kubelet.client, pod, exists);
    let config = Some(sandbox_config::make(&kubelet.sandboxes, pod, attempt)?);
    let request = v1::RunPodSandboxRequest { config, runtime_handler };
    kubelet.runtime.run_pod_sandbox(request).await?;
    Ok(())
}

async fn runtime_handler(kubelet: &Kubelet, pod: &Pod) -> Result<String, CreateSandboxError> {
    let Some(name) = pod.spec().runtime_class_name().filter(|n| !n.is_empty()) else {
        return Ok(String::new());
    };
    let api: isopod_client::Api<RuntimeClass> = isopod_client::Api::all(kubelet.client.clone());
    let class = api
        .get(name)
        .await
        .map_err(|e| CreateSandboxError::GetRuntimeClass { name: name.to_owned(), source: e.into() })?;
    Ok(class.handler().to_owned())
}

/// Looks up or pulls an image.
pub(crate) async fn pull(kubelet: Arc<Kubelet>, pod: Arc<Pod>, container: String) -> StepResult {
    let (name, result) = match spec::find(&pod, &container) {
        Some((_, c)) => {
            // The sandbox may not exist yet, and reports an error in its configuration itself.
            let sandbox = || sandbox_config::make(&kubelet.sandboxes, &pod, 0).ok();
            let result = images::volumes::ensure(&kubelet.images, &pod, c, &sandbox).await;
            (c.image().to_owned(), result)
        }
        None => (String::new(), Err(PullError::NotInSpec)),
    };
    StepResult::Pulled(container, name, result)
}

/// Checks whether an image whose pull failed has appeared on the node.
pub(crate) async fn check_image(kubelet: Arc<Kubelet>, pod: Arc<Pod>, container: String) -> StepResult {
    let Some((_, c)) = spec::find(&pod, &container) else { return StepResult::Other(Op::Pull(container)) };
    match images::volumes::present(&kubelet.images, &pod, c).await {
        Some(image) => StepResult::Pulled(container, c.image().to_owned(), Ok(image)),
        None => StepResult::Other(Op::Pull(container)),
    }
}

/// The inputs for stopping a container.
pub(crate) struct Stop {
    pub(crate) id: String,
    pub(crate) container: String,
    pub(crate) grace_seconds: i64,
    pub(crate) message: String,
    pub(crate) pod_ip: String,
    /// Skip the preStop hook: it already ran, or a shorter grace period supersedes a stop in progress.
    pub(crate) again: bool,
}

/// Records the `Killing` event and runs the preStop hook within the grace period. Returns the remaining seconds.
async fn announce(kubelet: &Kubelet, pod: &Pod, s: &Stop) -> i64 {
    kubelet.event(pod, Some(&s.container), false, "Killing", s.message.clone());
    let began = Instant::now();
    let found = spec::find(pod, &s.container);
    let hook = found.and_then(|(_, c)| c.lifecycle().pre_stop().if_set());
    let (Some(hook), Some((_, c)), true) = (hook, found, s.grace_seconds > 0) else {
        return s.grace_seconds;
    };
    let limit = Duration::from_secs(s.grace_seconds.unsigned_abs());
    if let Err(error) = hooks::run(&kubelet.hooks, pod, hook, c, &s.id, &s.pod_ip, limit).await {
        tracing::debug!(pod = super::name_of(pod), container = s.container, %error, "preStop hook failed");
        let text = "PreStopHook failed".to_owned();
        kubelet.event(pod, Some(&s.container), true, "FailedPreStopHook", text);
    }
    let elapsed = i64::try_from(began.elapsed().as_secs()).unwrap_or(i64::MAX);
    s.grace_seconds - elapsed
}

/// Runs the preStop hook of a container that is stopped later.
pub(crate) async fn pre_stop(kubelet: Arc<Kubelet>, pod: Arc<Pod>, s: Stop) -> StepResult {
    announce(&kubelet, &pod, &s).await;
    StepResult::Other(Op::PreStop(s.id))
}

/// Runs the preStop hook and stops the container, both within the grace period.
pub(crate) async fn stop(kubelet: Arc<Kubelet>, pod: Arc<Pod>, s: Stop) -> StepResult {
    let left = if s.again { s.grace_seconds } else { announce(&kubelet, &pod, &s).await };
    let request =
        v1::StopContainerRequest { container_id: s.id.clone(), timeout: left.max(MIN_GRACE_SECONDS) };
    if let Err(error) = kubelet.runtime.stop_container(request).await
        && !error.is_not_found()
    {
        tracing::warn!(pod = super::name_of(&pod), container = s.container, %error, "failed to stop container");
        let text = format!("error killing container {:?}: {error}", s.container);
        kubelet.event(&pod, Some(&s.container), true, "FailedKillPod", text);
        tokio::time::sleep(RETRY).await;
    }
    StepResult::Other(Op::Stop(s.id))
}

/// Stops a sandbox.
pub(crate) async fn stop_sandbox(kubelet: Arc<Kubelet>, pod: Arc<Pod>, id: String) -> StepResult {
    let request = v1::StopPodSandboxRequest { pod_sandbox_id: id.clone() };
    if let Err(error) = kubelet.runtime.stop_pod_sandbox(request).await
        && !error.is_not_found()
    {
        tracing::warn!(pod = super::name_of(&pod), %error, "failed to stop sandbox");
        let text = format!("error killing pod: failed to stop sandbox {id:?}: {error}");
        kubelet.event(&pod, None, true, "FailedKillPod", text);
        tokio::time::sleep(RETRY).await;
        return StepResult::Other(Op::StopSandbox(id));
    }
    StepResult::SandboxStopped(id)
}

/// Removes a sandbox.
pub(crate) async fn remove_sandbox(kubelet: Arc<Kubelet>, id: String) -> StepResult {
    let request = v1::RemovePodSandboxRequest { pod_sandbox_id: id.clone() };
    if let Err(error) = kubelet.runtime.remove_pod_sandbox(request).await
        && !error.is_not_found()
    {
        tracing::warn!(sandbox = id, %error, "failed to remove sandbox");
        tokio::time::sleep(RETRY).await;
    }
    StepResult::Other(Op::RemoveSandbox(id))
}

/// Removes an ended container and the logs that `removal` names.
pub(crate) async fn remove_container(kubelet: Arc<Kubelet>, id: String, removal: LogRemoval) -> StepResult {
    let mut log = None;
    if removal != LogRemoval::Nothing {
        let status = v1::ContainerStatusRequest { container_id: id.clone(), verbose: false };
        log = kubelet.runtime.container_status(status).await.ok().and_then(|a| a.status).map(|s| s.log_path);
    }
    let request = v1::RemoveContainerRequest { container_id: id.clone() };
    match kubelet.runtime.remove_container(request).await {
        Err(error) if !error.is_not_found() => {
            tracing::warn!(container = id, %error, "failed to remove container");
            tokio::time::sleep(RETRY).await;
        }
        _ => {
            if let Some(path) = log.filter(|p| !p.is_empty()) {
                let (logs, path) = (PodLogs::of(&kubelet.config), std::path::Path::new(&path));
                logs.unlink(path);
                crate::logs::rotate::remove_all(path);
                if let Some(directory) = path.parent().filter(|_| removal == LogRemoval::AllRuns) {
                    runs::remove(logs, directory, |_| true);
                }
            }
        }
    }
    StepResult::Other(Op::Remove(id))
}

/// Unmounts volumes and removes the cgroup.
pub(crate) async fn release(kubelet: Arc<Kubelet>, pod: Arc<Pod>) -> StepResult {
    let uid = pod.uid().to_owned();
    if let Err(error) = volumes::release(&kubelet.volumes, &uid).await {
        tracing::warn!(pod = super::name_of(&pod), %error, "failed to unmount volumes");
        tokio::time::sleep(RETRY).await;
        return StepResult::Released(Err(error.into()));
    }
    kubelet.config_maps.release(&uid);
    kubelet.secrets.release(&uid);
    kubelet.tokens.release(&uid);
    kubelet.volumes.trust_bundles.release(&uid);
    kubelet.volumes.pod_certificates.release(&uid);
    if let Err(error) = devices::release(&kubelet.devices, &uid).await {
        tracing::warn!(pod = super::name_of(&pod), %error, "failed to release devices");
        tokio::time::sleep(RETRY).await;
        return StepResult::Released(Err(error.into()));
    }
    if kubelet.cgroups.needs_weighing(&pod) {
        kubelet.cgroups.weigh(&kubelet.pods.active(&uid));
    }
    for n in 1.. {
        match kubelet.cgroups.remove(&pod) {
            Ok(()) => break,
            Err(_) if n < CGROUP_TRIES => tokio::time::sleep(CGROUP_PAUSE).await,
            Err(error) => {
                // The pod's deletion does not wait for that.
                tracing::warn!(pod = super::name_of(&pod), %error, "failed to remove pod cgroup, retrying");
                isopod_files::blocking::spawn(super::orphans::remove_cgroup(kubelet.orphans.clone(), uid));
                break;
            }
        }
    }
    StepResult::Released(Ok(()))
}
