//! Exercises every CRI method with a client generated from the published definitions.

use std::time::Duration;

use crate::support::Node;
use crate::support::registry::{Registry, manifest};
use hyper_util::rt::TokioIo;
use k8s_cri::v1::image_service_client::ImageServiceClient;
use k8s_cri::v1::runtime_service_client::RuntimeServiceClient;
use k8s_cri::v1::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic_prost::ProstCodec;

/// A pod to which all calls are made.
struct Pod {
    node: Node,
    runtime: RuntimeServiceClient<Channel>,
    images: ImageServiceClient<Channel>,
    channel: Channel,
    sandbox: String,
    container: String,
}

fn image(name: &str) -> Option<ImageSpec> {
    Some(ImageSpec { image: name.to_owned(), ..ImageSpec::default() })
}

/// The runtime on its socket, whose streams are served on a port.
async fn serve() -> (Node, Channel) {
    let streams = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", streams.local_addr().unwrap());
    let node = Node::streaming_at(&url).await;
    let (runtime, socket) = (node.runtime.clone(), node.dir.path().join("cri.sock"));
    let path = socket.clone();
    // Both end with the test's runtime.
    tokio::spawn(async move { runtime.serve_socket(&path, std::future::pending()).await });
    let runtime = node.runtime.clone();
    tokio::spawn(async move { runtime.serve_streaming(streams, std::future::pending()).await });
    let connect = move |_: Uri| {
        let socket = socket.clone();
        async move { Ok::<_, std::io::Error>(TokioIo::new(UnixStream::connect(socket).await?)) }
    };
    let connected = async {
        loop {
            let service = tower::service_fn(connect.clone());
            match Endpoint::from_static("http://localhost").connect_with_connector(service).await {
                Ok(channel) => return channel,
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let channel = tokio::time::timeout(Duration::from_secs(20), connected).await.unwrap();
    (node, channel)
}

/// Opens a stream at a URL that the runtime returned, as clients that dial it directly do.
async fn upgrade(url: &str, protocol: &str) {
    let (address, path) = url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    let mut io = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "GET /{path} HTTP/1.1\r\nHost: {address}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         Sec-WebSocket-Protocol: {protocol}\r\n\r\n"
    );
    io.write_all(request.as_bytes()).await.unwrap();
    let mut head = [0; 12];
    io.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 101", "{url}");
}

/// Collects the items of a streaming list call, which the client library does not define yet.
async fn list<Q, A>(channel: &Channel, call: &str, request: Q) -> Vec<A>
where
    Q: prost::Message + Send + Sync + 'static,
    A: prost::Message + Default + Send + Sync + 'static,
{
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let path = format!("/runtime.v1.{call}").parse().unwrap();
    let codec = ProstCodec::<Q, A>::default();
    let answer = client.server_streaming(tonic::Request::new(request), path, codec).await.unwrap();
    let mut items = answer.into_inner();
    let mut found = Vec::new();
    while let Some(item) = items.message().await.unwrap() {
        found.push(item);
    }
    found
}

impl Pod {
    /// Creates the pod through CRI calls.
    async fn new(node: Node, channel: Channel) -> Self {
        let mut runtime = RuntimeServiceClient::new(channel.clone());
        let images = ImageServiceClient::new(channel.clone());
        let log_directory = node.dir.path().join("log").display().to_string();
        std::fs::create_dir_all(&log_directory).unwrap();
        let labels = [("app".to_owned(), "web".to_owned())];
        let config = PodSandboxConfig {
            metadata: Some(PodSandboxMetadata {
                name: "pod".into(),
                uid: "uid".into(),
                namespace: "ns".into(),
                attempt: 0,
            }),
            hostname: "pod".into(),
            log_directory,
            labels: labels.clone().into(),
            linux: Some(LinuxPodSandboxConfig {
                cgroup_parent: format!("{}/pod", node.cgroup),
                ..LinuxPodSandboxConfig::default()
            }),
            ..PodSandboxConfig::default()
        };
        let request = RunPodSandboxRequest { config: Some(config.clone()), runtime_handler: String::new() };
        let sandbox = runtime.run_pod_sandbox(request).await.unwrap().into_inner().pod_sandbox_id;
        let main = ContainerConfig {
            metadata: Some(ContainerMetadata { name: "main".into(), attempt: 0 }),
            image: image(crate::support::IMAGE),
            command: vec!["sleep".into()],
            args: vec!["1000".into()],
            envs: vec![KeyValue { key: "WHO".into(), value: "me".into() }],
            labels: labels.into(),
            log_path: "main.log".into(),
            ..ContainerConfig::default()
        };
        let request = CreateContainerRequest {
            pod_sandbox_id: sandbox.clone(),
            config: Some(main),
            sandbox_config: Some(config),
        };
        let container = runtime.create_container(request).await.unwrap().into_inner().container_id;
        runtime.start_container(StartContainerRequest { container_id: container.clone() }).await.unwrap();
        Self { node, runtime, images, channel, sandbox, container }
    }

    async fn check_runtime_calls(&mut self) {
        let version = self.runtime.version(VersionRequest::default()).await.unwrap().into_inner();
        assert_eq!((version.runtime_name.as_str(), version.runtime_api_version.as_str()), ("isopod", "v1"));
        let status = self.runtime.status(StatusRequest { verbose: true }).await.unwrap().into_inner();
        let conditions = status.status.unwrap().conditions;
        assert!(conditions.iter().any(|c| c.r#type == "RuntimeReady" && c.status), "{conditions:?}");
        let config = self.runtime.runtime_config(RuntimeConfigRequest {}).await.unwrap().into_inner();
        assert_eq!(config.linux.unwrap().cgroup_driver(), CgroupDriver::Cgroupfs);
        self.runtime.update_runtime_config(UpdateRuntimeConfigRequest::default()).await.unwrap();
    }

    async fn check_status_and_list_calls(&mut self) {
        let (id, sandbox) = (self.container.clone(), self.sandbox.clone());
        let request = PodSandboxStatusRequest { pod_sandbox_id: sandbox.clone(), verbose: false };
        let status = self.runtime.pod_sandbox_status(request).await.unwrap().into_inner().status.unwrap();
        assert_eq!(
            (status.state(), status.metadata.unwrap().name),
            (PodSandboxState::SandboxReady, "pod".into())
        );
        for (value, count) in [("web", 1), ("other", 0)] {
            let label_selector = [("app".to_owned(), value.to_owned())];
            let filter = PodSandboxFilter {
                state: Some(PodSandboxStateValue { state: PodSandboxState::SandboxReady as i32 }),
                label_selector: label_selector.clone().into(),
                ..PodSandboxFilter::default()
            };
            let request = ListPodSandboxRequest { filter: Some(filter) };
            let found = self.runtime.list_pod_sandbox(request).await.unwrap().into_inner().items;
            assert_eq!(found.len(), count, "{found:?}");
            let filter =
                ContainerFilter { label_selector: label_selector.into(), ..ContainerFilter::default() };
            let request = ListContainersRequest { filter: Some(filter) };
            let found = self.runtime.list_containers(request).await.unwrap().into_inner().containers;
            assert_eq!(found.len(), count, "{found:?}");
        }
        let request = ContainerStatusRequest { container_id: id, verbose: true };
        let answer = self.runtime.container_status(request).await.unwrap().into_inner();
        assert_eq!(answer.status.unwrap().state(), ContainerState::ContainerRunning);
        assert!(answer.info.contains_key("info"));
        let request = ContainerStatusRequest { container_id: "none".into(), verbose: false };
        assert_eq!(self.runtime.container_status(request).await.unwrap_err().code(), Code::NotFound);
    }

    async fn processes(&mut self) {
        let id = self.container.clone();
        let cmd = ["sh", "-c", "echo $WHO; echo err >&2; exit 3"].map(str::to_owned).to_vec();
        let request = ExecSyncRequest { container_id: id.clone(), cmd, timeout: 60 };
        let done = self.runtime.exec_sync(request).await.unwrap().into_inner();
        assert_eq!((&done.stdout[..], &done.stderr[..], done.exit_code), (&b"me\n"[..], &b"err\n"[..], 3));
        let request = ExecRequest {
            container_id: id.clone(),
            cmd: vec!["true".into()],
            stdout: true,
            stderr: true,
            ..ExecRequest::default()
        };
        upgrade(&self.runtime.exec(request).await.unwrap().into_inner().url, "v5.channel.k8s.io").await;
        let request = AttachRequest {
            container_id: id.clone(),
            stdout: true,
            stderr: true,
            ..AttachRequest::default()
        };
        upgrade(&self.runtime.attach(request).await.unwrap().into_inner().url, "v5.channel.k8s.io").await;
        let request = PortForwardRequest { pod_sandbox_id: self.sandbox.clone(), port: vec![80] };
        let url = self.runtime.port_forward(request).await.unwrap().into_inner().url;
        upgrade(&url, "SPDY/3.1+portforward.k8s.io").await;

        let log = self.node.dir.path().join("log/main.log");
        std::fs::rename(&log, log.with_extension("1")).unwrap();
        self.runtime
            .reopen_container_log(ReopenContainerLogRequest { container_id: id.clone() })
            .await
            .unwrap();
        assert!(log.exists());
        let linux =
            LinuxContainerResources { memory_limit_in_bytes: 96 << 20, ..LinuxContainerResources::default() };
        let request = UpdateContainerResourcesRequest {
            container_id: id.clone(),
            linux: Some(linux),
            ..Default::default()
        };
        self.runtime.update_container_resources(request).await.unwrap();
        let request = ContainerStatusRequest { container_id: id.clone(), verbose: false };
        let status = self.runtime.container_status(request).await.unwrap().into_inner().status.unwrap();
        assert_eq!(status.resources.unwrap().linux.unwrap().memory_limit_in_bytes, 96 << 20);
        // Without a location for the archive.
        let request =
            CheckpointContainerRequest { container_id: id, ..CheckpointContainerRequest::default() };
        let error = self.runtime.checkpoint_container(request).await.unwrap_err();
        assert_eq!((error.code(), error.message()), (Code::InvalidArgument, "location \"\" is not absolute"));
    }

    async fn statistics(&mut self) {
        let (id, sandbox) = (self.container.clone(), self.sandbox.clone());
        let request = ContainerStatsRequest { container_id: id.clone() };
        let one = self.runtime.container_stats(request).await.unwrap().into_inner().stats.unwrap();
        assert!(one.memory.unwrap().usage_bytes.unwrap().value > 0);
        let all = self.runtime.list_container_stats(ListContainerStatsRequest::default()).await.unwrap();
        assert_eq!(all.into_inner().stats[0].attributes.as_ref().unwrap().id, id);
        let request = PodSandboxStatsRequest { pod_sandbox_id: sandbox.clone() };
        let one = self.runtime.pod_sandbox_stats(request).await.unwrap().into_inner().stats.unwrap();
        assert_eq!(one.linux.unwrap().containers.len(), 1);
        let all = self.runtime.list_pod_sandbox_stats(ListPodSandboxStatsRequest::default()).await.unwrap();
        assert_eq!(all.into_inner().stats[0].attributes.as_ref().unwrap().id, sandbox);

        let known = self.runtime.list_metric_descriptors(ListMetricDescriptorsRequest {}).await.unwrap();
        let known = known.into_inner().descriptors;
        let pods = self.runtime.list_pod_sandbox_metrics(ListPodSandboxMetricsRequest {}).await.unwrap();
        let pods = pods.into_inner().pod_metrics;
        assert_eq!((pods.len(), pods[0].container_metrics[0].container_id.as_str()), (1, id.as_str()));
        let metrics = pods[0].metrics.iter().chain(&pods[0].container_metrics[0].metrics);
        let mut names = Vec::new();
        for metric in metrics {
            let descriptor = known.iter().find(|known| known.name == metric.name).unwrap();
            assert_eq!(descriptor.label_keys.len(), metric.label_values.len(), "{metric:?}");
            names.push(metric.name.as_str());
        }
        // This pod has no network, and may not have touched a disk.
        let optional = ["_network_", "_blkio_", "_fs_reads_", "_fs_writes_", "_spec_cpu_quota"];
        for name in known.iter().map(|known| known.name.as_str()) {
            assert!(names.contains(&name) || optional.iter().any(|part| name.contains(part)), "{name}");
        }
        let own = &pods[0].container_metrics[0].metrics;
        let value = |name: &str| own.iter().find(|metric| metric.name == name).unwrap().value.unwrap().value;
        assert_eq!(value("container_spec_memory_limit_bytes"), 96 << 20);
        assert!(value("container_file_descriptors") >= 3 && value("container_fs_limit_bytes") > 0);
    }

    /// Calls that came with v1.35 and v1.36.
    async fn streamed_lists(&mut self) {
        use isopod_cri::v1;
        let call = |name: &str| format!("RuntimeService/{name}");
        let pods: Vec<v1::StreamPodSandboxesResponse> =
            list(&self.channel, &call("StreamPodSandboxes"), v1::StreamPodSandboxesRequest::default()).await;
        assert_eq!(pods[0].pod_sandboxes[0].id, self.sandbox);
        let containers: Vec<v1::StreamContainersResponse> =
            list(&self.channel, &call("StreamContainers"), v1::StreamContainersRequest::default()).await;
        assert_eq!(containers[0].containers[0].id, self.container);
        let stats: Vec<v1::StreamContainerStatsResponse> =
            list(&self.channel, &call("StreamContainerStats"), v1::StreamContainerStatsRequest::default())
                .await;
        assert_eq!(stats[0].container_stats.len(), 1);
        let stats: Vec<v1::StreamPodSandboxStatsResponse> =
            list(&self.channel, &call("StreamPodSandboxStats"), v1::StreamPodSandboxStatsRequest::default())
                .await;
        assert_eq!(stats[0].pod_sandbox_stats.len(), 1);
        let metrics: Vec<v1::StreamPodSandboxMetricsResponse> =
            list(&self.channel, &call("StreamPodSandboxMetrics"), v1::StreamPodSandboxMetricsRequest {})
                .await;
        assert_eq!(metrics[0].pod_sandbox_metrics.len(), 1);
        let images: Vec<v1::StreamImagesResponse> =
            list(&self.channel, "ImageService/StreamImages", v1::StreamImagesRequest::default()).await;
        assert_eq!(images[0].images.len(), 1);
        let socket = self.node.dir.path().join("cri.sock");
        let client = isopod_cri::grpc::connect(&format!("unix://{}", socket.display())).unwrap();
        let request = v1::UpdatePodSandboxResourcesRequest {
            pod_sandbox_id: self.sandbox.clone(),
            ..Default::default()
        };
        isopod_cri::RuntimeService::update_pod_sandbox_resources(&client, request).await.unwrap();
    }

    async fn images(&mut self) {
        let registry = Registry::start().await;
        let (first, second, config) = crate::support::image_parts();
        [&first, &second, config.as_bytes()].into_iter().for_each(|blob| registry.blob(blob));
        registry.tag("1", &manifest(&config, &[("tar", &first), ("tar", &second)]));
        let name = format!("{}/team/busybox:1", registry.address);
        let auth = AuthConfig { username: "user".into(), password: "secret".into(), ..AuthConfig::default() };
        let request = PullImageRequest { image: image(&name), auth: Some(auth), sandbox_config: None };
        let pulled = self.images.pull_image(request).await.unwrap().into_inner().image_ref;
        let status = async |images: &mut ImageServiceClient<Channel>| {
            let request = ImageStatusRequest { image: image(&name), verbose: false };
            images.image_status(request).await.unwrap().into_inner().image.map(|image| image.id)
        };
        assert_eq!(status(&mut self.images).await, Some(pulled));
        let request = ListImagesRequest { filter: Some(ImageFilter { image: image(&name) }) };
        let found = self.images.list_images(request).await.unwrap().into_inner().images;
        assert!(found[0].repo_tags.contains(&name), "{found:?}");
        let usage = self.images.image_fs_info(ImageFsInfoRequest {}).await.unwrap().into_inner();
        assert!(usage.image_filesystems[0].used_bytes.unwrap().value > 0);
        // Removal is idempotent.
        for _ in 0..2 {
            self.images.remove_image(RemoveImageRequest { image: image(&name) }).await.unwrap();
            assert_eq!(status(&mut self.images).await, None);
        }
        let left = self.images.list_images(ListImagesRequest::default()).await.unwrap().into_inner().images;
        assert!(left.is_empty(), "{left:?}");
    }

    /// Stops and removes the pod; each call is idempotent.
    async fn end(&mut self) {
        let (container_id, pod_sandbox_id) = (self.container.clone(), self.sandbox.clone());
        for _ in 0..2 {
            let request = StopContainerRequest { container_id: container_id.clone(), timeout: 0 };
            self.runtime.stop_container(request).await.unwrap();
        }
        for _ in 0..2 {
            let request = RemoveContainerRequest { container_id: container_id.clone() };
            self.runtime.remove_container(request).await.unwrap();
        }
        for _ in 0..2 {
            let request = StopPodSandboxRequest { pod_sandbox_id: pod_sandbox_id.clone() };
            self.runtime.stop_pod_sandbox(request).await.unwrap();
        }
        for _ in 0..2 {
            let request = RemovePodSandboxRequest { pod_sandbox_id: pod_sandbox_id.clone() };
            self.runtime.remove_pod_sandbox(request).await.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn generated_grpc_client_can_call_every_cri_method() {
    let (node, channel) = serve().await;
    let mut watcher = RuntimeServiceClient::new(channel.clone());
    let mut events = watcher.get_container_events(GetEventsRequest {}).await.unwrap().into_inner();
    let mut pod = Pod::new(node, channel).await;
    pod.check_runtime_calls().await;
    pod.check_status_and_list_calls().await;
    pod.processes().await;
    pod.statistics().await;
    pod.streamed_lists().await;
    pod.end().await;
    // Only now: the pulled image is the container's under another name, and an image in use is not removed.
    pod.images().await;
    let mut seen = Vec::new();
    while seen.last() != Some(&ContainerEventType::ContainerDeletedEvent) {
        let event = events.message().await.unwrap().unwrap();
        if event.container_id == pod.container {
            seen.push(event.container_event_type());
        }
    }
    use ContainerEventType::*;
    assert_eq!(
        seen,
        [ContainerCreatedEvent, ContainerStartedEvent, ContainerStoppedEvent, ContainerDeletedEvent]
    );
}
