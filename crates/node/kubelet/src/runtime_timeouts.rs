//! Gives CRI calls a timeout (`runtimeRequestTimeout`), so that a runtime that hangs makes the node `NotReady` instead
//! of blocking the kubelet. The calls are counted here too.
//!
//! As upstream, pulls, the event stream and commands without a timeout of their own may take any time.
//!
//! Unlike upstream, so may the creation of a container: it relabels volumes and copies those of the image.

use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures::future::BoxFuture;
use isopod_cri::{Error, EventStream, ImageService, RuntimeService, v1};

use crate::metrics::RuntimeOperation;

/// A CRI service whose calls time out.
pub(crate) struct WithTimeout<S: ?Sized> {
    pub(crate) service: Arc<S>,
    pub(crate) timeout: Duration,
}

async fn within<T>(limit: Option<Duration>, call: BoxFuture<'_, Result<T, Error>>) -> Result<T, Error> {
    let Some(limit) = limit else { return call.await };
    let result = tokio::time::timeout(limit, call).await;
    result.unwrap_or_else(|_| Err(Error::deadline_exceeded("context deadline exceeded")))
}

fn usual<R>(timeout: Duration, _: &R) -> Option<Duration> {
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
                let call = crate::traces::runtime_call(service, stringify!($request), self.service.$method(request));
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
    version(VersionRequest) -> VersionResponse, usual;
    stop_pod_sandbox(StopPodSandboxRequest) -> StopPodSandboxResponse, usual;
    remove_pod_sandbox(RemovePodSandboxRequest) -> RemovePodSandboxResponse, usual;
    pod_sandbox_status(PodSandboxStatusRequest) -> PodSandboxStatusResponse, usual;
    list_pod_sandbox(ListPodSandboxRequest) -> ListPodSandboxResponse, usual;
    create_container(CreateContainerRequest) -> CreateContainerResponse, unlimited;
    start_container(StartContainerRequest) -> StartContainerResponse, usual;
    remove_container(RemoveContainerRequest) -> RemoveContainerResponse, usual;
    list_containers(ListContainersRequest) -> ListContainersResponse, usual;
    container_status(ContainerStatusRequest) -> ContainerStatusResponse, usual;
    update_container_resources(UpdateContainerResourcesRequest) -> UpdateContainerResourcesResponse, usual;
    reopen_container_log(ReopenContainerLogRequest) -> ReopenContainerLogResponse, usual;
    exec(ExecRequest) -> ExecResponse, usual;
    attach(AttachRequest) -> AttachResponse, usual;
    port_forward(PortForwardRequest) -> PortForwardResponse, usual;
    container_stats(ContainerStatsRequest) -> ContainerStatsResponse, usual;
    list_container_stats(ListContainerStatsRequest) -> ListContainerStatsResponse, usual;
    pod_sandbox_stats(PodSandboxStatsRequest) -> PodSandboxStatsResponse, usual;
    list_pod_sandbox_stats(ListPodSandboxStatsRequest) -> ListPodSandboxStatsResponse, usual;
    update_runtime_config(UpdateRuntimeConfigRequest) -> UpdateRuntimeConfigResponse, usual;
    status(StatusRequest) -> StatusResponse, usual;
    list_metric_descriptors(ListMetricDescriptorsRequest) -> ListMetricDescriptorsResponse, usual;
    list_pod_sandbox_metrics(ListPodSandboxMetricsRequest) -> ListPodSandboxMetricsResponse, usual;
    runtime_config(RuntimeConfigRequest) -> RuntimeConfigResponse, usual;
    update_pod_sandbox_resources(UpdatePodSandboxResourcesRequest) -> UpdatePodSandboxResourcesResponse, usual;
}

forward! {
    ImageService {}
    pull_image(PullImageRequest) -> PullImageResponse, unlimited;
    list_images(ListImagesRequest) -> ListImagesResponse, usual;
    image_status(ImageStatusRequest) -> ImageStatusResponse, usual;
    remove_image(RemoveImageRequest) -> RemoveImageResponse, usual;
    image_fs_info(ImageFsInfoRequest) -> ImageFsInfoResponse, usual;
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
