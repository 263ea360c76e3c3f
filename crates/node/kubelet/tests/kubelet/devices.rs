//! Tests device plugins that register through the plugin watcher.

use isopod_plugin_api::device_plugin::{
    ALLOCATE, AllocateRequest, AllocateResponse, ContainerAllocateResponse, Device, DevicePluginOptions,
    GET_DEVICE_PLUGIN_OPTIONS, HEALTHY, LIST_AND_WATCH, ListAndWatchResponse, VERSION,
};
use isopod_plugin_api::registration::DEVICE_PLUGIN;
use isopod_testkit::plugin::{
    StreamingMethod, UnaryHandler, registrar, serve_plugin, serve_streaming_plugin,
};
use prost::Message;
use tokio::sync::watch;

use super::*;

const WIDGET: &str = "example.com/widget";

fn two_devices(_: &()) -> Vec<u8> {
    let device = |id: &str| Device { id: id.into(), health: HEALTHY.into(), topology: None };
    ListAndWatchResponse { devices: vec![device("w1"), device("w2")] }.encode_to_vec()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_upstream_allocated_is_not_allocated_again() {
    // The pod of the checkpoint must be known before its allocation is checked, so the kubelet starts after it.
    let node = Node::start_after(Arc::default(), async |config: &mut Config, client: &Client| {
        let spec = json!({"nodeName": "n1", "automountServiceAccountToken": false,
            "containers": [{"name": "old", "image": "public:1"}]});
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "old"}, "spec": spec})).unwrap();
        let pod = Api::namespaced(client.clone().into(), "default")
            .create(&PostParams::default(), &pod)
            .await
            .unwrap();
        let entry = json!({"PodUID": pod.metadata.uid, "ContainerName": "earlier", "ResourceName": WIDGET,
            "DeviceIDs": {"-1": ["w1"]}, "AllocResp": ""});
        let checkpoint =
            json!({"Data": {"PodDeviceEntries": [entry], "RegisteredDevices": {}}, "Checksum": 1});
        let upstream = config.data_dir.with_file_name("upstream");
        let (theirs, directory) = (upstream.join("device-plugins"), config.data_dir.join("device-plugins"));
        config.upstream_root_dirs = vec![upstream];
        std::fs::create_dir_all(&theirs).unwrap();
        std::fs::write(theirs.join("kubelet_internal_checkpoint"), checkpoint.to_string()).unwrap();
        std::fs::create_dir_all(&directory).unwrap();
        std::os::unix::net::UnixListener::bind(directory.join("old.sock")).unwrap();
    })
    .await;
    let root = node.dir.path().join("kubelet");
    let calls = Arc::new(std::sync::Mutex::new(Vec::new()));
    let seen = calls.clone();
    let answer: UnaryHandler = Arc::new(move |call, message| {
        let answer = match call.as_str() {
            GET_DEVICE_PLUGIN_OPTIONS => {
                DevicePluginOptions { pre_start_required: true, ..DevicePluginOptions::default() }
                    .encode_to_vec()
            }
            ALLOCATE => {
                let request = AllocateRequest::decode(message.as_slice()).unwrap();
                seen.lock().unwrap().push(request.container_requests[0].ids.join(","));
                AllocateResponse { container_responses: vec![ContainerAllocateResponse::default()] }
                    .encode_to_vec()
            }
            _ => {
                seen.lock().unwrap().push("pre-start".to_owned());
                Vec::new()
            }
        };
        Box::pin(std::future::ready(Ok(answer)))
    });
    let endpoint = root.join("plugins/widget.sock");
    let devices = watch::Sender::new(());
    let list = StreamingMethod::new(LIST_AND_WATCH, &devices, two_devices);
    let _plugin = serve_streaming_plugin(&endpoint, answer, list).unwrap();
    let info = registrar(DEVICE_PLUGIN, WIDGET, endpoint.to_str().unwrap(), &[VERSION], |_| {});
    let _registration = serve_plugin(&root.join("plugins_registry/widget.sock"), info).unwrap();
    node.until("old", "/status/phase", "Running").await;
    node.eventually("the node has the devices", || async {
        let found = Api::<NodeObject>::all(node.client.clone().into()).get("n1").await.unwrap();
        let count = found.status.and_then(|status| status.allocatable?.remove(WIDGET));
        if count == Some(Quantity("2".into())) { Ok(()) } else { Err(format!("{count:?}")) }
    })
    .await;
    assert!(!root.join("device-plugins/old.sock").exists());

    let container = json!({"name": "new", "image": "public:1", "resources": {"limits": {WIDGET: "1"}}});
    node.pod("new", json!({"containers": [container]})).await;
    node.until("new", "/status/phase", "Running").await;
    let calls = calls.lock().unwrap().join(" ");
    assert!(calls.ends_with("w2 pre-start"), "{calls}");
    node.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_versions_of_the_pod_resources_api_report_only_active_pods() {
    use isopod_plugin_api::pod_resources::{
        GET, GetPodResourcesRequest, GetPodResourcesResponse, LIST, LIST_V1ALPHA1, ListPodResourcesResponse,
    };
    let node = Node::start().await;
    for name in ["on", "done"] {
        node.pod(
            name,
            json!({"restartPolicy": "Never", "containers": [{"name": name, "image": "public:1"}]}),
        )
        .await;
        node.until(name, "/status/phase", "Running").await;
    }
    node.fake.exit("done", 0);
    node.until("done", "/status/phase", "Succeeded").await;
    let socket = isopod_plugin_api::Socket::new(&node.dir.path().join("kubelet/pod-resources/kubelet.sock"));
    let limit = Duration::from_secs(60);
    for method in [LIST, LIST_V1ALPHA1] {
        let list: ListPodResourcesResponse = socket.call(method, &(), limit).await.unwrap();
        let names: Vec<_> = list.pod_resources.iter().map(|pod| pod.name.as_str()).collect();
        assert_eq!(names, ["on"], "{method}");
    }
    for (name, is_found) in [("on", true), ("done", false)] {
        let request = GetPodResourcesRequest { pod_name: name.into(), pod_namespace: "default".into() };
        let found = socket.call::<_, GetPodResourcesResponse>(GET, &request, limit).await;
        assert_eq!(found.is_ok(), is_found, "{name}");
    }
    node.end().await;
}
