//! Gives CRI calls a timeout (`runtimeRequestTimeout`), so that a runtime that hangs makes the node `NotReady` instead
//! of blocking the kubelet. The calls are counted here too.
//!
//! As upstream, pulls, the event stream and commands without a timeout of their own may take any time.
//!
//! Unlike upstream, so may the creation of a container: it relabels volumes and copies those of the image.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::FutureExt as _;
use isopod_cri::{Error, EventStream, ImageService, RuntimeService, v1};

use crate::metrics::RuntimeOperation;

/// A CRI service whose calls time out.
pub(crate) struct WithTimeout<S: ?Sized> {
    pub(crate) service: Arc<S>,
    pub(crate) timeout: Duration,
}

async fn within<T>(
    limit: Option<Duration>,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let Some(limit) = limit else { return call.await };
    let result = tokio::time::timeout(limit, call).await;
    result.unwrap_or_else(|_| Err(Error::deadline_exceeded("context deadline exceeded")))
}

fn default_timeout<R>(timeout: Duration, _: &R) -> Option<Duration> {
    Some(timeout)
}

fn unlimited<R>(_: Duration, _: &R) -> Option<Duration> {
    None
}

fn plus(timeout: Duration, seconds: i64) -> Duration {
    timeout.saturating_add(Duration::from_secs(seconds.max(0).unsigned_abs()))
}

fn of_sandbox(timeout: Duration, _: &v1::RunPodSandboxRequest) -> Option<Duration> {
    Some(timeout.saturating_mul(2))
}

fn of_stop(timeout: Duration, request: &v1::StopContainerRequest) -> Option<Duration> {
    Some(plus(timeout, request.timeout))
}

fn of_command(timeout: Duration, request: &v1::ExecSyncRequest) -> Option<Duration> {
    (request.timeout > 0).then(|| plus(timeout, request.timeout))
}

fn of_checkpoint(timeout: Duration, request: &v1::CheckpointContainerRequest) -> Option<Duration> {
    Some(plus(timeout, request.timeout))
}

macro_rules! forward {
    ($service:ident { $($other:tt)* } $($method:ident($request:ident) -> $response:ident, $limit:ident;)*) => {
        #[async_trait]
        impl $service for WithTimeout<dyn $service> {
            $(async fn $method(&self, request: v1::$request) -> Result<v1::$response, Error> {
                static OPERATION: RuntimeOperation = RuntimeOperation::new(stringify!($method));
                let (began, limit) = (Instant::now(), $limit(self.timeout, &request));
                let service = concat!("runtime.v1.", stringify!($service));
                let runtime = self.service.clone();
                let call = async move {
                    crate::traces::runtime_call(service, stringify!($request), runtime.$method(request)).await
                };
                // The built-in runtime uses the disk in its caller's task, except to run a command.
                let call = match stringify!($method) {
                    "exec_sync" => call.boxed(),
                    _ => isopod_files::blocking::future(call).boxed(),
                };
                let result = within(limit, call).await;
                OPERATION.observe(began, result.is_ok());
                result
            })*

            $($other)*
        }
    };
}

forward! {
    RuntimeService {
        async fn get_container_events(&self, request: v1::GetEventsRequest) -> Result<EventStream, Error> {
            self.service.get_container_events(request).await
        }
    }
    run_pod_sandbox(RunPodSandboxRequest) -> RunPodSandboxResponse, of_sandbox;
    stop_container(StopContainerRequest) -> StopContainerResponse, of_stop;
    exec_sync(ExecSyncRequest) -> ExecSyncResponse, of_command;
    checkpoint_container(CheckpointContainerRequest) -> CheckpointContainerResponse, of_checkpoint;
    version(VersionRequest) -> VersionResponse, default_timeout;
    stop_pod_sandbox(StopPodSandboxRequest) -> StopPodSandboxResponse, default_timeout;
    remove_pod_sandbox(RemovePodSandboxRequest) -> RemovePodSandboxResponse, default_timeout;
    pod_sandbox_status(PodSandboxStatusRequest) -> PodSandboxStatusResponse, default_timeout;
    list_pod_sandbox(ListPodSandboxRequest) -> ListPodSandboxResponse, default_timeout;
    create_container(CreateContainerRequest) -> CreateContainerResponse, unlimited;
    start_container(StartContainerRequest) -> StartContainerResponse, default_timeout;
    remove_container(RemoveContainerRequest) -> RemoveContainerResponse, default_timeout;
    list_containers(ListContainersRequest) -> ListContainersResponse, default_timeout;
    container_status(ContainerStatusRequest) -> ContainerStatusResponse, default_timeout;
    update_container_resources(UpdateContainerResourcesRequest) -> UpdateContainerResourcesResponse, default_timeout;
    reopen_container_log(ReopenContainerLogRequest) -> ReopenContainerLogResponse, default_timeout;
    exec(ExecRequest) -> ExecResponse, default_timeout;
    attach(AttachRequest) -> AttachResponse, default_timeout;
    port_forward(PortForwardRequest) -> PortForwardResponse, default_timeout;
    container_stats(ContainerStatsRequest) -> ContainerStatsResponse, default_timeout;
    list_container_stats(ListContainerStatsRequest) -> ListContainerStatsResponse, default_timeout;
    pod_sandbox_stats(PodSandboxStatsRequest) -> PodSandboxStatsResponse, default_timeout;
    list_pod_sandbox_stats(ListPodSandboxStatsRequest) -> ListPodSandboxStatsResponse, default_timeout;
    update_runtime_config(UpdateRuntimeConfigRequest) -> UpdateRuntimeConfigResponse, default_timeout;
    status(StatusRequest) -> StatusResponse, default_timeout;
    list_metric_descriptors(ListMetricDescriptorsRequest) -> ListMetricDescriptorsResponse, default_timeout;
    list_pod_sandbox_metrics(ListPodSandboxMetricsRequest) -> ListPodSandboxMetricsResponse, default_timeout;
    runtime_config(RuntimeConfigRequest) -> RuntimeConfigResponse, default_timeout;
    update_pod_sandbox_resources(UpdatePodSandboxResourcesRequest) -> UpdatePodSandboxResourcesResponse, default_timeout;
}

forward! {
    ImageService {}
    pull_image(PullImageRequest) -> PullImageResponse, unlimited;
    list_images(ListImagesRequest) -> ListImagesResponse, default_timeout;
    image_status(ImageStatusRequest) -> ImageStatusResponse, default_timeout;
    remove_image(RemoveImageRequest) -> RemoveImageResponse, default_timeout;
    image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse, default_timeout;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn hung_runtime_call_fails_at_its_per_call_deadline() {
        let timeout = Duration::from_secs(120);
        let limit = of_stop(timeout, &v1::StopContainerRequest { container_id: String::new(), timeout: 30 });
        assert_eq!(limit, Some(Duration::from_secs(150)));
        let error = within::<()>(limit, Box::pin(std::future::pending())).await.unwrap_err();
        assert_eq!(error.code, isopod_cri::Code::DeadlineExceeded);
        assert_eq!(of_command(timeout, &v1::ExecSyncRequest::default()), None);
    }
}
