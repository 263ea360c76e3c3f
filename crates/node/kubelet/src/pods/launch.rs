//! Starting one container: configuration, create, start, postStart hook.

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::ApiObject;
use isopod_api::release::changes::kubelet::CONTAINER_EVENTS_OMIT_NAME;
use isopod_api::view::View;
use isopod_api::view::core::Pod;
use isopod_cri::v1;
use isopod_kubelet_core::spec::{self, Role};
use isopod_kubelet_core::{ImageFacts, LaunchFault};
use tokio_util::sync::CancellationToken;

use crate::container_config::{self, Request};
use crate::kubelet::Kubelet;
use crate::logs::layout::{ContainerLog, PodLogs, PodName};
use crate::node::devices;
use crate::pods::steps;
use crate::volumes::MountedVolumes;
use crate::{hooks, metrics, sandbox_config, security, start_gate, userns};

/// A postStart hook has no timeout; this one only bounds a hook that hangs.
const HOOK_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long to wait for the Services whose variables a container gets.
const SERVICES_WAIT: Duration = Duration::from_secs(30);
/// How a runtime marks its failure to mount an image volume.
const IMAGE_VOLUME_FAILED: &str = "ImageVolumeMountFailed";

/// Why a container did not start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LaunchFailure {
    #[error("the container is no longer in the pod spec")]
    NotInSpec,
    #[error("services have not yet been read at least once, cannot construct envvars")]
    ServicesNotSynced,
    #[error("unable to find target container {0:?}")]
    TargetNotFound(String),
    #[error(transparent)]
    ContainerConfig(#[from] container_config::Error),
    #[error(transparent)]
    SandboxConfig(#[from] sandbox_config::Error),
    #[error(transparent)]
    Devices(#[from] devices::Error),
    #[error(transparent)]
    Held(isopod_cri::Error),
    #[error(transparent)]
    Create(isopod_cri::Error),
    #[error(transparent)]
    Start(isopod_cri::Error),
    #[error(transparent)]
    PostStart(hooks::Error),
}

impl LaunchFailure {
    /// The failed step, which determines the waiting reason in the container status.
    pub(crate) fn fault(&self) -> LaunchFault {
        match self {
            Self::NotInSpec
            | Self::ServicesNotSynced
            | Self::TargetNotFound(_)
            | Self::ContainerConfig(_)
            | Self::SandboxConfig(_)
            | Self::Held(_)
            | Self::Devices(_) => LaunchFault::Config,
            Self::Create(_) => LaunchFault::Create,
            Self::Start(_) => LaunchFault::Run,
            Self::PostStart(_) => LaunchFault::PostStart,
        }
    }
}

/// The inputs for starting a container.
pub(crate) struct Launch {
    pub(crate) container: String,
    pub(crate) attempt: u32,
    pub(crate) sandbox: String,
    pub(crate) sandbox_attempt: u32,
    pub(crate) image: ImageFacts,
    pub(crate) volumes: Arc<MountedVolumes>,
    pub(crate) target_id: Option<String>,
    pub(crate) pod_ip: String,
    pub(crate) is_static: bool,
    pub(crate) ending: CancellationToken,
}

/// Starts the container.
pub(crate) async fn launch(kubelet: Arc<Kubelet>, pod: Arc<Pod>, l: Launch) -> Result<(), LaunchFailure> {
    let result = start_with_hook(&kubelet, &pod, &l).await;
    if let Some((role, c)) = spec::find(&pod, &l.container) {
        let failure = result.as_ref().err();
        metrics::started_container(role, failure.map(LaunchFailure::fault));
        let mounts = c.volume_mounts().iter().filter(|m| l.image.volumes.contains_key(m.name()));
        let failed =
            matches!(failure, Some(LaunchFailure::Create(e)) if e.message.contains(IMAGE_VOLUME_FAILED));
        metrics::image_volumes(l.image.volumes.len(), mounts.count(), failed);
    }
    result
}

async fn start_with_hook(kubelet: &Arc<Kubelet>, pod: &Arc<Pod>, l: &Launch) -> Result<(), LaunchFailure> {
    let result = start(kubelet, pod, l).await;
    let id = match result {
        Ok(id) => id,
        Err(f) => {
            // Most problems of a user namespace show only when a container is created.
            let shared = kubelet.pods.get(pod.uid());
            if l.attempt == 0 && userns::asked_for(pod) && shared.is_some_and(|p| p.note_failed_start()) {
                metrics::user_namespaced_pod_failed();
            }
            kubelet.event(pod, Some(&l.container), true, "Failed", format!("Error: {f}"));
            return Err(f);
        }
    };
    post_start(kubelet, pod, l, &id).await
}

async fn start(kubelet: &Kubelet, pod: &Pod, l: &Launch) -> Result<String, LaunchFailure> {
    let (role, c) = spec::find(pod, &l.container).ok_or(LaunchFailure::NotInSpec)?;
    if !l.is_static && tokio::time::timeout(SERVICES_WAIT, kubelet.services.wait_synced()).await.is_err() {
        return Err(LaunchFailure::ServicesNotSynced);
    }
    if let Some(gate) = kubelet.config.start_gate.as_deref().filter(|_| !pod.spec().host_network()) {
        start_gate::pass(gate, &*kubelet.runtime, &l.sandbox).await.map_err(LaunchFailure::Held)?;
    }
    let target_id = match (security::target(pod, role, &l.container), &l.target_id) {
        (Some(name), None) => {
            return Err(LaunchFailure::TargetNotFound(name.to_owned()));
        }
        (_, id) => id.clone(),
    };
    let request = Request {
        pod,
        container: c,
        attempt: l.attempt,
        sandbox: &l.sandbox,
        image: &l.image,
        volumes: &l.volumes,
        target_id,
    };
    let _holds = container_config::hold_sub_paths(&request);
    let mut config = container_config::make(&kubelet.containers, &request).await?;
    devices::add_to(&kubelet.devices, pod, c, &mut config).await?;
    let sandbox_config = sandbox_config::make(&kubelet.sandboxes, pod, l.sandbox_attempt)?;
    let request = v1::CreateContainerRequest {
        pod_sandbox_id: l.sandbox.clone(),
        config: Some(config),
        sandbox_config: Some(sandbox_config),
    };
    let created = kubelet.runtime.create_container(request).await;
    let id = created.map_err(LaunchFailure::Create)?.container_id;
    let [created_text, started_text] = event_texts(&l.container);
    kubelet.event(pod, Some(&l.container), false, "Created", created_text);
    let request = v1::StartContainerRequest { container_id: id.clone() };
    let started = kubelet.runtime.start_container(request).await;
    started.map_err(LaunchFailure::Start)?;
    let log = ContainerLog { pod: PodName::of(pod), container: &l.container, attempt: l.attempt, id: &id };
    PodLogs::of(&kubelet.config).link(&log);
    kubelet.event(pod, Some(&l.container), false, "Started", started_text);
    if role == Role::Ephemeral {
        tracing::info!(pod = super::name_of(pod), container = l.container, "ephemeral container started");
    }
    Ok(id)
}

/// The messages of the events `Created` and `Started`.
fn event_texts(container: &str) -> [String; 2] {
    if CONTAINER_EVENTS_OMIT_NAME.is_on() {
        return ["Container created", "Container started"].map(str::to_owned);
    }
    [format!("Created container: {container}"), format!("Started container {container}")]
}

async fn post_start(
    kubelet: &Arc<Kubelet>,
    pod: &Arc<Pod>,
    l: &Launch,
    id: &str,
) -> Result<(), LaunchFailure> {
    let Some((_, c)) = spec::find(pod, &l.container) else { return Ok(()) };
    let Some(hook) = c.lifecycle().post_start().if_set() else { return Ok(()) };
    let result = tokio::select! {
        result = hooks::run(&kubelet.hooks, pod, hook, c, id, &l.pod_ip, HOOK_MAX) => result,
        () = l.ending.cancelled() => return Ok(()),
    };
    let Err(error) = result else { return Ok(()) };
    kubelet.event(pod, Some(&l.container), true, "FailedPostStartHook", "PostStartHook failed".to_owned());
    let stop = steps::Stop {
        id: id.to_owned(),
        container: l.container.clone(),
        grace_seconds: spec::grace_seconds(pod),
        message: "FailedPostStartHook".to_owned(),
        pod_ip: l.pod_ip.clone(),
        again: false,
    };
    steps::stop(kubelet.clone(), pod.clone(), stop).await;
    Err(LaunchFailure::PostStart(error))
}
