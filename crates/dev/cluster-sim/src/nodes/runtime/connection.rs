//! CRI for one life of a kubelet. Each call takes a seeded time, and has no further effect once the kubelet is killed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use isopod_cri::v1::*;
use isopod_cri::{Error, EventStream, ImageService, RuntimeService};
use parking_lot::{Mutex, MutexGuard};
use rand::Rng;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{EXIT_KILLED, EXIT_TERMINATED, Runtime};
use crate::program::MISSING_IMAGE;

/// The longest times that calls take, in milliseconds.
const READ: u64 = 1;
const CHANGE: u64 = 50;
const SANDBOX: u64 = 300;
const PULL: u64 = 1000;
/// CRI does not tell hooks from probes, but only a postStart hook may take this long. A preStop hook counts as a probe: its
/// failure changes nothing.
const HOOK_TIMEOUT_SECONDS: i64 = 24 * 3600;

pub(in crate::nodes) struct Connection {
    runtime: Arc<Mutex<Runtime>>,
    killed: CancellationToken,
}

impl Connection {
    pub(in crate::nodes) fn new(runtime: Arc<Mutex<Runtime>>, killed: CancellationToken) -> Self {
        Self { runtime, killed }
    }

    /// Makes the network ready. Sandboxes keep their addresses if the range changes.
    pub(in crate::nodes) fn set_pod_cidrs(&self, ranges: &[String]) {
        if !self.killed.is_cancelled() {
            self.runtime.lock().pod_cidr = ranges.first().and_then(|range| range.parse().ok());
        }
    }

    /// The runtime, after a delay. Never returns to a killed kubelet.
    async fn reach(&self, millis_max: u64) -> MutexGuard<'_, Runtime> {
        let millis = rand::rng().random_range(0..=millis_max);
        sleep(Duration::from_millis(millis)).await;
        if self.killed.is_cancelled() {
            std::future::pending::<()>().await;
        }
        self.runtime.lock()
    }

    /// Lets a container exit by itself, whatever becomes of the kubelet.
    fn exit_after(&self, id: String, time: Duration, exit_code: i32) {
        let runtime = self.runtime.clone();
        tokio::spawn(async move {
            sleep(time).await;
            runtime.lock().exit(&id, exit_code);
        });
    }
}

fn matches(labels: &BTreeMap<String, String>, selector: &BTreeMap<String, String>) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

/// An image's ID is its name.
fn image(name: &str) -> Image {
    Image { id: name.to_owned(), repo_tags: vec![name.to_owned()], size: 1 << 20, ..Image::default() }
}

fn unsupported<T>() -> Result<T, Error> {
    Err(Error::unimplemented("not simulated"))
}

#[async_trait]
impl RuntimeService for Connection {
    async fn version(&self, _: VersionRequest) -> Result<VersionResponse, Error> {
        Ok(VersionResponse {
            runtime_name: "simulated".into(),
            runtime_version: "1".into(),
            ..Default::default()
        })
    }

    async fn runtime_config(&self, _: RuntimeConfigRequest) -> Result<RuntimeConfigResponse, Error> {
        Ok(Default::default())
    }

    async fn update_runtime_config(
        &self,
        _: UpdateRuntimeConfigRequest,
    ) -> Result<UpdateRuntimeConfigResponse, Error> {
        Ok(Default::default())
    }

    async fn status(&self, _: StatusRequest) -> Result<StatusResponse, Error> {
        let has_network = self.reach(READ).await.pod_cidr.is_some();
        let condition = |(name, status): (&str, bool)| RuntimeCondition {
            r#type: name.into(),
            status,
            ..Default::default()
        };
        let conditions = [("RuntimeReady", true), ("NetworkReady", has_network)].map(condition).into();
        Ok(StatusResponse { status: Some(RuntimeStatus { conditions }), ..Default::default() })
    }

    async fn get_container_events(&self, _: GetEventsRequest) -> Result<EventStream, Error> {
        let events = self.reach(READ).await.events.subscribe();
        Ok(Box::pin(futures::stream::unfold(events, |mut events| async move {
            Some((Ok(events.recv().await.ok()?), events))
        })))
    }

    async fn run_pod_sandbox(&self, request: RunPodSandboxRequest) -> Result<RunPodSandboxResponse, Error> {
        let pod_sandbox_id = self.reach(SANDBOX).await.run_sandbox(request.config.unwrap_or_default())?;
        Ok(RunPodSandboxResponse { pod_sandbox_id })
    }

    async fn stop_pod_sandbox(
        &self,
        request: StopPodSandboxRequest,
    ) -> Result<StopPodSandboxResponse, Error> {
        self.reach(SANDBOX).await.stop_sandbox(&request.pod_sandbox_id);
        Ok(Default::default())
    }

    async fn remove_pod_sandbox(
        &self,
        request: RemovePodSandboxRequest,
    ) -> Result<RemovePodSandboxResponse, Error> {
        self.reach(CHANGE).await.remove_sandbox(&request.pod_sandbox_id);
        Ok(Default::default())
    }

    async fn pod_sandbox_status(
        &self,
        request: PodSandboxStatusRequest,
    ) -> Result<PodSandboxStatusResponse, Error> {
        let status = self.reach(READ).await.sandbox(&request.pod_sandbox_id)?.clone();
        Ok(PodSandboxStatusResponse { status: Some(status), ..Default::default() })
    }

    async fn list_pod_sandbox(
        &self,
        request: ListPodSandboxRequest,
    ) -> Result<ListPodSandboxResponse, Error> {
        let (filter, runtime) = (request.filter.unwrap_or_default(), self.reach(READ).await);
        let selected = runtime.sandboxes.values().filter(|sandbox| {
            (filter.id.is_empty() || filter.id == sandbox.id)
                && filter.state.as_ref().is_none_or(|wanted| wanted.state == sandbox.state)
                && matches(&sandbox.labels, &filter.label_selector)
        });
        let items = selected.map(|sandbox| PodSandbox {
            id: sandbox.id.clone(),
            metadata: sandbox.metadata.clone(),
            state: sandbox.state,
            created_at: sandbox.created_at,
            labels: sandbox.labels.clone(),
            ..Default::default()
        });
        Ok(ListPodSandboxResponse { items: items.collect() })
    }

    async fn create_container(
        &self,
        request: CreateContainerRequest,
    ) -> Result<CreateContainerResponse, Error> {
        let config = request.config.unwrap_or_default();
        let container_id = self.reach(CHANGE).await.create_container(request.pod_sandbox_id, config)?;
        Ok(CreateContainerResponse { container_id })
    }

    async fn start_container(&self, request: StartContainerRequest) -> Result<StartContainerResponse, Error> {
        let program = self.reach(CHANGE).await.start_container(&request.container_id)?;
        if let Some(time) = program.run_for {
            self.exit_after(request.container_id, time, program.exit_code);
        }
        Ok(Default::default())
    }

    async fn stop_container(&self, request: StopContainerRequest) -> Result<StopContainerResponse, Error> {
        let id = request.container_id;
        let running = self
            .reach(CHANGE)
            .await
            .containers
            .get(&id)
            .filter(|c| c.is_running())
            .map(|c| (c.program, c.exited.clone()));
        let Some((program, exited)) = running else { return Ok(Default::default()) };
        self.exit_after(id.clone(), program.stop_after, program.stop_code.unwrap_or(EXIT_TERMINATED));
        let grace = Duration::from_secs(request.timeout.try_into().unwrap_or_default());
        exited.run_until_cancelled(sleep(grace)).await;
        self.reach(READ).await.exit(&id, EXIT_KILLED);
        Ok(Default::default())
    }

    async fn remove_container(
        &self,
        request: RemoveContainerRequest,
    ) -> Result<RemoveContainerResponse, Error> {
        self.reach(CHANGE).await.remove_container(&request.container_id);
        Ok(Default::default())
    }

    async fn list_containers(&self, request: ListContainersRequest) -> Result<ListContainersResponse, Error> {
        let (filter, runtime) = (request.filter.unwrap_or_default(), self.reach(READ).await);
        let all = runtime.containers.values().map(|container| (&container.sandbox, &container.status));
        let selected = all.filter(|(sandbox, status)| {
            (filter.id.is_empty() || filter.id == status.id)
                && (filter.pod_sandbox_id.is_empty() || filter.pod_sandbox_id == **sandbox)
                && filter.state.as_ref().is_none_or(|wanted| wanted.state == status.state)
                && matches(&status.labels, &filter.label_selector)
        });
        let containers = selected.map(|(sandbox, status)| Container {
            id: status.id.clone(),
            pod_sandbox_id: sandbox.clone(),
            metadata: status.metadata.clone(),
            state: status.state,
            created_at: status.created_at,
            labels: status.labels.clone(),
            ..Default::default()
        });
        Ok(ListContainersResponse { containers: containers.collect() })
    }

    async fn container_status(
        &self,
        request: ContainerStatusRequest,
    ) -> Result<ContainerStatusResponse, Error> {
        let status = self.reach(READ).await.container(&request.container_id)?.status.clone();
        Ok(ContainerStatusResponse { status: Some(status), ..Default::default() })
    }

    async fn update_container_resources(
        &self,
        request: UpdateContainerResourcesRequest,
    ) -> Result<UpdateContainerResourcesResponse, Error> {
        let resources = ContainerResources { linux: request.linux, windows: None };
        self.reach(CHANGE).await.container(&request.container_id)?.status.resources = Some(resources);
        Ok(Default::default())
    }

    /// Containers use no memory, so every limit fits.
    async fn container_stats(&self, _: ContainerStatsRequest) -> Result<ContainerStatsResponse, Error> {
        Ok(Default::default())
    }

    /// `sleep SECONDS` takes that long. Any other command is instant.
    async fn exec_sync(&self, request: ExecSyncRequest) -> Result<ExecSyncResponse, Error> {
        let id = &request.container_id;
        let running =
            Some(self.reach(READ).await.container(id)?).filter(|c| c.is_running()).map(|c| c.exited.clone());
        let exited =
            running.ok_or_else(|| Error::failed_precondition(format!("container {id} is not running")))?;
        let has_passed = match request.cmd.as_slice() {
            [command, seconds] if command == "sleep" => {
                let time = Duration::from_secs(seconds.parse().unwrap_or_default());
                exited.run_until_cancelled(sleep(time)).await.is_some()
            }
            _ => request.timeout >= HOOK_TIMEOUT_SECONDS || self.runtime.lock().passes_probes(id),
        };
        Ok(ExecSyncResponse { exit_code: i32::from(!has_passed), ..Default::default() })
    }

    async fn reopen_container_log(
        &self,
        _: ReopenContainerLogRequest,
    ) -> Result<ReopenContainerLogResponse, Error> {
        unsupported()
    }

    async fn exec(&self, _: ExecRequest) -> Result<ExecResponse, Error> {
        unsupported()
    }

    async fn attach(&self, _: AttachRequest) -> Result<AttachResponse, Error> {
        unsupported()
    }

    async fn port_forward(&self, _: PortForwardRequest) -> Result<PortForwardResponse, Error> {
        unsupported()
    }

    async fn list_container_stats(
        &self,
        _: ListContainerStatsRequest,
    ) -> Result<ListContainerStatsResponse, Error> {
        unsupported()
    }

    async fn pod_sandbox_stats(&self, _: PodSandboxStatsRequest) -> Result<PodSandboxStatsResponse, Error> {
        unsupported()
    }

    async fn list_pod_sandbox_stats(
        &self,
        _: ListPodSandboxStatsRequest,
    ) -> Result<ListPodSandboxStatsResponse, Error> {
        unsupported()
    }
}

#[async_trait]
impl ImageService for Connection {
    async fn list_images(&self, _: ListImagesRequest) -> Result<ListImagesResponse, Error> {
        Ok(ListImagesResponse {
            images: self.reach(READ).await.images.iter().map(|name| image(name)).collect(),
        })
    }

    async fn image_status(&self, request: ImageStatusRequest) -> Result<ImageStatusResponse, Error> {
        let name = request.image.unwrap_or_default().image;
        let image = self.reach(READ).await.images.contains(&name).then(|| image(&name));
        Ok(ImageStatusResponse { image, ..Default::default() })
    }

    async fn pull_image(&self, request: PullImageRequest) -> Result<PullImageResponse, Error> {
        let (name, mut runtime) = (request.image.unwrap_or_default().image, self.reach(PULL).await);
        if name.contains(MISSING_IMAGE) {
            return Err(Error::not_found(format!("{name}: not found")));
        }
        runtime.images.insert(name.clone());
        Ok(PullImageResponse { image_ref: name })
    }

    async fn remove_image(&self, _: RemoveImageRequest) -> Result<RemoveImageResponse, Error> {
        unsupported()
    }

    async fn image_fs_info(&self, _: ImageFsInfoRequest) -> Result<ImageFsInfoResponse, Error> {
        unsupported()
    }
}
