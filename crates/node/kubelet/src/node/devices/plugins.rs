//! Device plugin registration, on the kubelet's socket or through the plugin watcher, and `ListAndWatch` streams.
//!
//! The devices of a disconnected plugin become unhealthy at once. They are removed only after a grace period, because
//! the plugin may be restarting.
//!
//! Unlike upstream, an extended resource of the Node that no known plugin reports is never reset, since an
//! administrator may have advertised it manually.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use isopod_api::view::{QuantityString, StringMap};
use isopod_kubelet_core::numa::hints::{Hints, Mask, of_amounts};
use isopod_plugin_api::device_plugin::{
    DevicePluginOptions, Empty, GET_DEVICE_PLUGIN_OPTIONS, HEALTHY, LIST_AND_WATCH, ListAndWatchResponse,
    REGISTER, RegisterRequest, VERSION,
};
use isopod_plugin_api::{Code, Socket, Status, UnaryHandler};
use isopod_rules::resource_names::is_extended;
use jiff::{SignedDuration, Timestamp};
use prost::Message;

use super::Context;
use super::{Devices, offer, records};
use crate::plugins::{Plugin, RegisterError, Registrar};

/// Why the registration of a device plugin is refused.
#[derive(Debug, thiserror::Error)]
enum InvalidRegistration {
    #[error("requested API version {0:?} is not supported by kubelet. Supported version is [{VERSION:?}]")]
    Version(String),
    #[error("the ResourceName {0:?} is invalid")]
    ResourceName(String),
    #[error("the endpoint {0:?} is not the name of a socket")]
    Endpoint(String),
    #[error("failed to get device plugin options: {0}")]
    Options(#[source] isopod_plugin_api::Error),
}

/// How long a plugin may take to listen, to report its options, and to open its `ListAndWatch` stream.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to reach a plugin that registers before it listens.
const REDIAL: Duration = Duration::from_millis(200);
/// How long the devices of a plugin that is gone still count (upstream's `endpointStopGracePeriod`).
const GRACE: SignedDuration = SignedDuration::from_secs(300);
/// The most devices accepted from one plugin, to bound memory if it misbehaves.
pub(super) const DEVICES_MAX: usize = 100_000;

/// A device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Device {
    pub(super) healthy: bool,
    /// IDs of its NUMA nodes.
    pub(super) nodes: Vec<i64>,
}

/// An extended resource that a plugin offers.
#[derive(Clone, Default)]
pub(super) struct Resource {
    pub(super) socket: Option<Socket>,
    pub(super) options: DevicePluginOptions,
    pub(super) devices: BTreeMap<String, Device>,
    /// When its plugin disconnected; `None` while it is connected.
    gone: Option<Timestamp>,
    /// Counts registrations, so that an old plugin's disconnect is not attributed to the new one.
    turn: u64,
    /// Locked while its devices are allocated.
    pub(super) giving: Arc<tokio::sync::Mutex<()>>,
}

/// Serves registrations until shutdown.
pub(super) async fn serve(cx: &Arc<Context>) {
    let directory = cx.registry.dir.join("device-plugins");
    remove_sockets(&directory);
    let weak = Arc::downgrade(cx);
    let answer: UnaryHandler = Arc::new(move |call, message| {
        let cx = weak.upgrade();
        Box::pin(async move {
            let cx = cx.ok_or_else(|| Status::unavailable("the kubelet ends"))?;
            if call != REGISTER {
                return Err(Status::unimplemented(call));
            }
            let request = RegisterRequest::decode(message.as_slice());
            let request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
            isopod_files::blocking::future(async move { register(&cx, request).await })
                .await
                .map_err(|error| Status::unknown(error.to_string()))?;
            Ok(Vec::new())
        })
    });
    offer(&directory.join("kubelet.sock"), &answer, |error| cx.config.health.set_registration_error(error))
        .await;
}

/// Many plugins notice a restart of the kubelet only by the loss of their own socket.
fn remove_sockets(directory: &Path) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok) {
        if entry.file_type().is_ok_and(|kind| kind.is_socket())
            && let Err(error) = std::fs::remove_file(entry.path())
        {
            tracing::warn!(path = %entry.path().display(), %error, "failed to remove device plugin socket");
        }
    }
}

/// Registers the device plugins that the plugin watcher finds. Their name is that of their resource.
pub(crate) struct DevicePlugins(pub(crate) Arc<Context>);

#[async_trait]
impl Registrar for DevicePlugins {
    async fn register(&self, plugin: &Plugin) -> Result<(), RegisterError> {
        let connected = if plugin.versions.iter().any(|version| version == VERSION) {
            let socket = Socket::new(&self.0.config.locate(&plugin.endpoint));
            connect(&self.0, plugin.name.clone(), socket).await
        } else {
            Err(InvalidRegistration::Version(plugin.versions.join(",")))
        };
        connected.map_err(|error| RegisterError::DevicePlugin(error.into()))
    }

    async fn deregister(&self, plugin: &Plugin) {
        let socket = Socket::new(&self.0.config.locate(&plugin.endpoint));
        let turn = self.0.registry.resources.lock().get_mut(&plugin.name).and_then(|resource| {
            // Another instance may have registered with another socket.
            (resource.socket.as_ref() == Some(&socket)).then(|| {
                resource.turn += 1;
                resource.turn
            })
        });
        if let Some(turn) = turn {
            self.0.registry.mark_disconnected(&plugin.name, turn, self.0.clock.now());
        }
    }
}

impl Resource {
    /// Whether a device is on one of these NUMA nodes.
    pub(super) fn is_on_numa_nodes(&self, id: &str, nodes: Option<Mask>) -> bool {
        let lies =
            |node: &i64| u32::try_from(*node).is_ok_and(|node| nodes.is_some_and(|nodes| nodes.has(node)));
        self.devices.get(id).is_some_and(|device| device.nodes.iter().any(lies))
    }

    /// Topology hints for a request that is met from the free devices and includes all reusable ones.
    pub(super) fn hints(
        &self,
        machine: Mask,
        count: usize,
        free: &BTreeSet<String>,
        again: &BTreeSet<String>,
    ) -> Hints {
        if self.devices.values().all(|device| device.nodes.is_empty()) {
            return None;
        }
        if free.union(again).count() < count {
            return Some(Vec::new());
        }
        let near = |ids: &BTreeSet<String>, nodes| {
            ids.iter().filter(|id| self.is_on_numa_nodes(id, Some(nodes))).count()
        };
        let all: BTreeSet<String> = self.devices.keys().cloned().collect();
        let lying = near(again, machine);
        let others: BTreeSet<String> = free.difference(again).cloned().collect();
        let room = |nodes| (near(again, nodes) == lying).then(|| lying + near(&others, nodes));
        Some(of_amounts(machine, count, |nodes| near(&all, nodes), room).0)
    }
}

async fn register(cx: &Arc<Context>, request: RegisterRequest) -> Result<(), InvalidRegistration> {
    if request.version != VERSION {
        return Err(InvalidRegistration::Version(request.version));
    }
    // Plugin sockets must be in the same directory as the kubelet's.
    let file = Path::new(&request.endpoint).file_name().filter(|file| *file == request.endpoint.as_str());
    let file = file.ok_or_else(|| InvalidRegistration::Endpoint(request.endpoint.clone()))?;
    let socket = Socket::new(&cx.registry.dir.join("device-plugins").join(file));
    connect(cx, request.resource_name, socket).await
}

/// Asks a plugin for its options. As upstream, those in the `Register` request are not used.
async fn options_of(socket: &Socket) -> Result<DevicePluginOptions, isopod_plugin_api::Error> {
    let until = tokio::time::Instant::now() + PLUGIN_TIMEOUT;
    loop {
        match socket
            .call::<_, DevicePluginOptions>(GET_DEVICE_PLUGIN_OPTIONS, &Empty {}, PLUGIN_TIMEOUT)
            .await
        {
            Err(error) if error.code == Code::Unavailable && tokio::time::Instant::now() < until => {
                tokio::time::sleep(REDIAL).await;
            }
            other => return other,
        }
    }
}

/// Makes the plugin at `socket` the one of a resource, and follows its devices.
async fn connect(cx: &Arc<Context>, name: String, socket: Socket) -> Result<(), InvalidRegistration> {
    if !is_extended(&name) {
        return Err(InvalidRegistration::ResourceName(name));
    }
    let options = options_of(&socket).await.map_err(InvalidRegistration::Options)?;
    tracing::info!(resource = name, "device plugin registered");
    let turn = {
        let mut resources = cx.registry.resources.lock();
        let resource = resources.entry(name.clone()).or_default();
        resource.socket = Some(socket.clone());
        resource.options = options;
        if resource.gone.is_some() {
            // They were marked unhealthy only because the plugin was gone.
            resource.devices.clear();
        }
        (resource.gone, resource.turn) = (None, resource.turn + 1);
        resource.turn
    };
    cx.registry.note_resource(&name);
    let cx = cx.clone();
    isopod_files::blocking::spawn(async move {
        tokio::select! {
            () = cx.shutdown.cancelled() => {}
            why = follow(&cx.registry, &name, turn, &socket) => {
                tracing::warn!(resource = name, why, "device plugin disconnected");
                cx.registry.mark_disconnected(&name, turn, cx.clock.now());
            }
        }
    });
    Ok(())
}

/// Applies the plugin's `ListAndWatch` updates until the stream ends. Returns the reason, for the log.
async fn follow(devices: &Devices, name: &str, turn: u64, socket: &Socket) -> String {
    let mut lists = match socket.watch(LIST_AND_WATCH, &Empty {}, PLUGIN_TIMEOUT).await {
        Ok(lists) => lists,
        Err(error) => return error.to_string(),
    };
    loop {
        match lists.next::<ListAndWatchResponse>().await {
            Ok(Some(list)) => devices.take_list(name, turn, list),
            Ok(None) => return "the ListAndWatch stream ended".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

impl Devices {
    fn note_resource(&self, name: &str) {
        let mut held = self.held.lock();
        if held.resources.insert(name.to_owned())
            && let Err(error) = records::save(&self.dir, records::HELD, &*held)
        {
            tracing::warn!(resource = name, %error, "failed to write device plugin checkpoint");
        }
    }

    fn take_list(&self, name: &str, turn: u64, list: ListAndWatchResponse) {
        let device = |device: isopod_plugin_api::device_plugin::Device| {
            let nodes = device.topology.iter().flat_map(|t| t.nodes.iter().map(|node| node.id)).collect();
            (device.id, Device { healthy: device.health == HEALTHY, nodes })
        };
        let list: BTreeMap<_, _> = list.devices.into_iter().take(DEVICES_MAX).map(device).collect();
        let mut resources = self.resources.lock();
        let Some(resource) = resources.get_mut(name).filter(|resource| resource.turn == turn) else { return };
        if resource.devices != list || list.is_empty() {
            resource.devices = list;
            self.changed.notify_one();
        }
    }

    fn mark_disconnected(&self, name: &str, turn: u64, now: Timestamp) {
        let mut resources = self.resources.lock();
        let Some(resource) = resources.get_mut(name).filter(|resource| resource.turn == turn) else { return };
        (resource.socket, resource.gone) = (None, Some(now));
        resource.devices.values_mut().for_each(|device| device.healthy = false);
        self.changed.notify_one();
    }

    /// Adds extended resources to the node's capacity and allocatable.
    pub(crate) fn count(
        &self,
        capacity: &mut StringMap<QuantityString>,
        allocatable: &mut StringMap<QuantityString>,
        now: Timestamp,
    ) {
        for (name, resource) in self.resources.lock().iter_mut() {
            if resource.gone.is_some_and(|since| now.duration_since(since) > GRACE) {
                resource.devices.clear();
            }
            let healthy = resource.devices.values().filter(|device| device.healthy).count();
            capacity.insert(name, resource.devices.len().to_string());
            allocatable.insert(name, healthy.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_extended_resource_names_are_accepted() {
        for (name, wanted) in [
            ("example.com/gpu", true),
            ("cpu", false),
            ("kubernetes.io/gpu", false),
            ("requests.example.com/gpu", false),
            ("example.com/", false),
            ("example.com/../gpu", false),
        ] {
            assert_eq!(is_extended(name), wanted, "{name}");
        }
    }

    #[test]
    fn devices_of_a_lost_plugin_stay_in_capacity_for_five_minutes() {
        let dir = tempfile::tempdir().unwrap();
        let devices = Devices::open(dir.path());
        devices.resources.lock().insert("x/y".into(), Resource { turn: 2, ..Resource::default() });
        let device = |id: &str, health: &str| isopod_plugin_api::device_plugin::Device {
            id: id.into(),
            health: health.into(),
            topology: None,
        };
        let list = ListAndWatchResponse { devices: vec![device("a", HEALTHY), device("b", "Unhealthy")] };
        let count = |seconds: i64| {
            let (mut capacity, mut allocatable) = (StringMap::default(), StringMap::default());
            devices.count(&mut capacity, &mut allocatable, Timestamp::from_second(seconds).unwrap());
            (capacity.entry("x/y").to_string(), allocatable.entry("x/y").to_string())
        };
        let counts = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        devices.take_list("x/y", 1, list.clone());
        assert_eq!(count(0), counts("0", "0"), "the old plugin has nothing to say");
        devices.take_list("x/y", 2, list);
        assert_eq!(count(0), counts("2", "1"));
        devices.mark_disconnected("x/y", 2, Timestamp::from_second(0).unwrap());
        assert_eq!(count(300), counts("2", "0"));
        assert_eq!(count(301), counts("0", "0"));
    }
}
