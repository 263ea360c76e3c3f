//! Device plugin registration on the kubelet's socket, and their `ListAndWatch` streams.
//!
//! The devices of a disconnected plugin become unhealthy at once. They are removed only after a grace period, because
//! the plugin may be restarting.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use isopod_kubelet_core::numa::hints::{Hints, Mask, of_amounts};
use isopod_plugin_api::device_plugin::{
    DevicePluginOptions, Empty, HEALTHY, LIST_AND_WATCH, ListAndWatchResponse, REGISTER, RegisterRequest,
    VERSION,
};
use isopod_plugin_api::{Socket, Status, UnaryHandler};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use prost::Message;

use super::Context;
use super::{Devices, offer, records};

/// Why the `Register` call of a device plugin is refused.
#[derive(Debug, thiserror::Error)]
enum InvalidRegistration {
    #[error("requested API version {0:?} is not supported by kubelet. Supported version is [{VERSION:?}]")]
    Version(String),
    #[error("the ResourceName {0:?} is invalid")]
    ResourceName(String),
    #[error("the endpoint {0:?} is not the name of a socket")]
    Endpoint(String),
}

/// How long a plugin may take to open its `ListAndWatch` stream.
const ANSWER: Duration = Duration::from_secs(10);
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
    let path = cx.registry.dir.join("device-plugins/kubelet.sock");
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
            register(&cx, request).map_err(|error| Status::invalid_argument(error.to_string()))?;
            Ok(Vec::new())
        })
    });
    offer(&path, &answer).await;
}

impl Resource {
    /// Whether a device is on one of these NUMA nodes.
    pub(super) fn is_near(&self, id: &str, nodes: Option<Mask>) -> bool {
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
        let near =
            |ids: &BTreeSet<String>, nodes| ids.iter().filter(|id| self.is_near(id, Some(nodes))).count();
        let all: BTreeSet<String> = self.devices.keys().cloned().collect();
        let lying = near(again, machine);
        let others: BTreeSet<String> = free.difference(again).cloned().collect();
        let room = |nodes| (near(again, nodes) == lying).then(|| lying + near(&others, nodes));
        Some(of_amounts(machine, count, |nodes| near(&all, nodes), room).0)
    }
}

/// Whether a name is a valid extended resource name.
fn is_extended(name: &str) -> bool {
    let domain = name.split_once('/').map(|(domain, _)| domain);
    domain.is_some_and(|domain| {
        !domain.is_empty() && domain != "kubernetes.io" && !domain.ends_with(".kubernetes.io")
    }) && !name.starts_with("requests.")
        && isopod_api::names::is_qualified_name(name).is_empty()
}

fn register(cx: &Arc<Context>, request: RegisterRequest) -> Result<(), InvalidRegistration> {
    let name = request.resource_name;
    if request.version != VERSION {
        return Err(InvalidRegistration::Version(request.version));
    }
    if !is_extended(&name) {
        return Err(InvalidRegistration::ResourceName(name));
    }
    // Plugin sockets must be in the same directory as the kubelet's.
    let file = Path::new(&request.endpoint).file_name().filter(|file| *file == request.endpoint.as_str());
    let file = file.ok_or_else(|| InvalidRegistration::Endpoint(request.endpoint.clone()))?;
    let socket = Socket::new(&cx.registry.dir.join("device-plugins").join(file));
    tracing::info!(resource = name, endpoint = request.endpoint, "device plugin registered");
    let turn = {
        let mut resources = cx.registry.resources.lock();
        let resource = resources.entry(name.clone()).or_default();
        resource.socket = Some(socket.clone());
        resource.options = request.options.unwrap_or_default();
        (resource.gone, resource.turn) = (None, resource.turn + 1);
        resource.turn
    };
    cx.registry.note_resource(&name);
    let cx = cx.clone();
    tokio::spawn(async move {
        tokio::select! {
            () = cx.shutdown.cancelled() => {}
            why = follow(&cx.registry, &name, turn, &socket) => {
                tracing::warn!(resource = name, why, "device plugin disconnected");
                cx.registry.lose(&name, turn, cx.clock.now());
            }
        }
    });
    Ok(())
}

/// Applies the plugin's `ListAndWatch` updates until the stream ends. Returns the reason, for the log.
async fn follow(devices: &Devices, name: &str, turn: u64, socket: &Socket) -> String {
    let mut lists = match socket.watch(LIST_AND_WATCH, &Empty {}, ANSWER).await {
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
        if resource.devices != list {
            resource.devices = list;
            self.changed.notify_one();
        }
    }

    fn lose(&self, name: &str, turn: u64, now: Timestamp) {
        let mut resources = self.resources.lock();
        let Some(resource) = resources.get_mut(name).filter(|resource| resource.turn == turn) else { return };
        (resource.socket, resource.gone) = (None, Some(now));
        resource.devices.values_mut().for_each(|device| device.healthy = false);
        self.changed.notify_one();
    }

    /// Adds extended resources to the node's capacity and allocatable.
    pub(crate) fn count(
        &self,
        capacity: &mut BTreeMap<String, Quantity>,
        allocatable: &mut BTreeMap<String, Quantity>,
        now: Timestamp,
    ) {
        for (name, resource) in self.resources.lock().iter_mut() {
            if resource.gone.is_some_and(|since| now.duration_since(since) > GRACE) {
                resource.devices.clear();
            }
            let healthy = resource.devices.values().filter(|device| device.healthy).count();
            capacity.insert(name.clone(), Quantity(resource.devices.len().to_string()));
            allocatable.insert(name.clone(), Quantity(healthy.to_string()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_extended_resources() {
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
    fn devices_of_a_lost_plugin_stay_for_a_while() {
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
            let (mut capacity, mut allocatable) = (BTreeMap::new(), BTreeMap::new());
            devices.count(&mut capacity, &mut allocatable, Timestamp::from_second(seconds).unwrap());
            (capacity["x/y"].0.clone(), allocatable["x/y"].0.clone())
        };
        let counts = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        devices.take_list("x/y", 1, list.clone());
        assert_eq!(count(0), counts("0", "0"), "the old plugin has nothing to say");
        devices.take_list("x/y", 2, list);
        assert_eq!(count(0), counts("2", "1"));
        devices.lose("x/y", 2, Timestamp::from_second(0).unwrap());
        assert_eq!(count(300), counts("2", "0"));
        assert_eq!(count(301), counts("0", "0"));
    }
}
