//! A mock device plugin and a mock DRA driver, which the kubelet reaches as external servers, like any vendor's. Both
//! support fault injection.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use isopod_plugin_api::device_plugin::{
    ALLOCATE, AllocateRequest, AllocateResponse, ContainerAllocateResponse, Device, DeviceIds,
    DevicePluginOptions, DeviceSpec, Empty, GET_DEVICE_PLUGIN_OPTIONS, GET_PREFERRED_ALLOCATION, HEALTHY,
    LIST_AND_WATCH, ListAndWatchResponse, PRE_START_CONTAINER, PreferredAllocationRequest,
    PreferredAllocationResponse, REGISTER, RegisterRequest, VERSION,
};
use isopod_plugin_api::dra::{
    self, ClaimsRequest, PrepareResponse, PrepareResult, UnprepareResponse, UnprepareResult,
};
use isopod_plugin_api::dra_health::{
    DeviceHealth, DeviceIdentifier, HealthStatus, WATCH_RESOURCES, WatchResponse,
};
use isopod_plugin_api::pod_resources::{LIST, ListPodResourcesResponse};
use isopod_plugin_api::{Socket, registration};
use prost::Message;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tonic::Status;

use crate::plugin::{PluginServer, StreamingMethod, registrar, serve_plugin, serve_streaming_plugin};

/// How long the kubelet may take to answer.
const KUBELET_TIMEOUT: Duration = Duration::from_secs(30);

/// A device plugin for one resource.
pub struct DevicePlugin {
    runtime: Runtime,
    directory: PathBuf,
    resource: String,
    state: Arc<Plugin>,
    server: Mutex<Option<PluginServer>>,
}

struct Plugin {
    /// Whether each device is healthy.
    devices: watch::Sender<BTreeMap<String, bool>>,
    fails: AtomicBool,
}

fn file_name(resource: &str) -> String {
    format!("{}.sock", resource.replace('/', "-"))
}

impl DevicePlugin {
    /// Serves devices below a kubelet's directory, and registers there.
    pub fn start(kubelet: &Path, resource: &str, devices: &[&str]) -> Result<Self> {
        let directory = kubelet.join("device-plugins");
        let healthy = devices.iter().map(|id| ((*id).to_owned(), true)).collect();
        let state = Arc::new(Plugin { devices: watch::Sender::new(healthy), fails: AtomicBool::new(false) });
        let runtime = Runtime::new()?;
        let resource = resource.to_owned();
        let plugin = DevicePlugin { runtime, directory, resource, state, server: Mutex::default() };
        plugin.register()?;
        Ok(plugin)
    }

    fn listen(&self) -> Result<()> {
        let path = self.directory.join(file_name(&self.resource));
        let served = self.state.clone();
        let answer: isopod_plugin_api::UnaryHandler =
            Arc::new(move |call, message| Box::pin(std::future::ready(served.answer(&call, &message))));
        let _within = self.runtime.enter();
        let streaming_method = StreamingMethod::new(LIST_AND_WATCH, &self.state.devices, list);
        let server = serve_streaming_plugin(&path, answer, streaming_method)
            .with_context(|| format!("listen on {}", path.display()))?;
        *self.server.lock().unwrap_or_else(PoisonError::into_inner) = Some(server);
        Ok(())
    }

    /// Listens on a new socket and registers, as plugins do whenever the kubelet has restarted.
    pub fn register(&self) -> Result<()> {
        self.listen()?;
        let request = RegisterRequest {
            version: VERSION.to_owned(),
            endpoint: file_name(&self.resource),
            resource_name: self.resource.clone(),
            options: None,
        };
        let kubelet = Socket::new(&self.directory.join("kubelet.sock"));
        self.runtime.block_on(kubelet.call::<_, Empty>(REGISTER, &request, KUBELET_TIMEOUT))?;
        Ok(())
    }

    /// Says whether a device can be used.
    pub fn set_health(&self, device: &str, healthy: bool) {
        self.state.devices.send_modify(|devices| {
            devices.insert(device.to_owned(), healthy);
        });
    }

    /// Sets whether allocations fail.
    pub fn fail(&self, fails: bool) {
        self.state.fails.store(fails, Ordering::SeqCst);
    }

    /// Queries the kubelet's PodResources API.
    pub fn pod_resources(&self) -> Result<ListPodResourcesResponse> {
        let kubelet = self.directory.parent().context("a directory above")?;
        let socket = Socket::new(&kubelet.join("pod-resources/kubelet.sock"));
        Ok(self.runtime.block_on(socket.call(LIST, &Empty {}, KUBELET_TIMEOUT))?)
    }
}

impl Plugin {
    fn answer(&self, call: &str, message: &[u8]) -> Result<Vec<u8>, Status> {
        if self.fails.load(Ordering::SeqCst) {
            return Err(Status::internal("out of order"));
        }
        let broken = |error: prost::DecodeError| Status::invalid_argument(error.to_string());
        match call {
            ALLOCATE => {
                let request = AllocateRequest::decode(message).map_err(broken)?;
                let give = |devices: DeviceIds| ContainerAllocateResponse {
                    envs: [("WIDGETS".to_owned(), devices.ids.join(","))].into(),
                    devices: vec![DeviceSpec {
                        container_path: "/dev/widget".into(),
                        host_path: "/dev/zero".into(),
                        permissions: "rw".into(),
                    }],
                    ..ContainerAllocateResponse::default()
                };
                let container_responses = request.container_requests.into_iter().map(give).collect();
                Ok(AllocateResponse { container_responses }.encode_to_vec())
            }
            GET_PREFERRED_ALLOCATION => {
                // The last ones first.
                let request = PreferredAllocationRequest::decode(message).map_err(broken)?;
                let prefer = request.container_requests.into_iter().map(|of| {
                    let ids = of.available_device_ids.into_iter().rev();
                    DeviceIds { ids: ids.take(usize::try_from(of.allocation_size).unwrap_or(0)).collect() }
                });
                Ok(PreferredAllocationResponse { container_responses: prefer.collect() }.encode_to_vec())
            }
            GET_DEVICE_PLUGIN_OPTIONS => {
                let options = DevicePluginOptions {
                    pre_start_required: true,
                    get_preferred_allocation_available: true,
                };
                Ok(options.encode_to_vec())
            }
            PRE_START_CONTAINER => Ok(Vec::new()),
            other => Err(Status::unimplemented(other)),
        }
    }
}

fn list(devices: &BTreeMap<String, bool>) -> Vec<u8> {
    let device = |(id, healthy): (&String, &bool)| Device {
        id: id.clone(),
        health: if *healthy { HEALTHY.to_owned() } else { "Unhealthy".to_owned() },
        topology: None,
    };
    ListAndWatchResponse { devices: devices.iter().map(device).collect() }.encode_to_vec()
}

/// A mock DRA driver with one device, described to the runtime by a CDI spec.
pub struct DraDriver {
    runtime: Runtime,
    state: Arc<Driver>,
    description: PathBuf,
    _servers: [PluginServer; 2],
}

struct Driver {
    prepared: Mutex<BTreeSet<String>>,
    fails: AtomicBool,
    /// What its device lacks, if anything.
    fault: watch::Sender<Option<String>>,
}

impl DraDriver {
    /// Registers a driver below a kubelet's directory. Containers that have its device see `GIFT=NAME`.
    pub fn start(kubelet: &Path, name: &str) -> Result<Self> {
        let runtime = Runtime::new()?;
        let description = PathBuf::from(format!("/var/run/cdi/{name}.json"));
        std::fs::create_dir_all("/var/run/cdi")?;
        let device = serde_json::json!({"name": "gift", "containerEdits": {"env": [format!("GIFT={name}")]}});
        let kind = format!("{name}/device");
        let text = serde_json::json!({"cdiVersion": "0.6.0", "kind": kind, "devices": [device]});
        std::fs::write(&description, text.to_string())?;
        let state = Arc::new(Driver {
            prepared: Mutex::default(),
            fails: AtomicBool::new(false),
            fault: watch::Sender::new(None),
        });
        let home = kubelet.join("plugins").join(name);
        std::fs::create_dir_all(&home)?;
        std::fs::create_dir_all(kubelet.join("plugins_registry"))?;
        let served = state.clone();
        let cdi = format!("{kind}=gift");
        let answer: isopod_plugin_api::UnaryHandler =
            Arc::new(move |call, message| Box::pin(std::future::ready(served.answer(&call, &message, &cdi))));
        let endpoint = home.join("dra.sock");
        let versions = [dra::VERSIONS[0].0];
        let info = registrar(registration::DRA_PLUGIN, name, &endpoint.to_string_lossy(), &versions, |_| {});
        let servers = {
            let _within = runtime.enter();
            let streaming_method = StreamingMethod::new(WATCH_RESOURCES, &state.fault, health);
            let node = serve_streaming_plugin(&endpoint, answer, streaming_method)?;
            [node, serve_plugin(&kubelet.join("plugins_registry").join(format!("{name}-reg.sock")), info)?]
        };
        Ok(DraDriver { runtime, state, description, _servers: servers })
    }

    /// Sets whether preparing claims fails.
    pub fn fail(&self, fails: bool) {
        self.state.fails.store(fails, Ordering::SeqCst);
    }

    /// Reports the device as unhealthy with this message, or as healthy for `None`.
    pub fn set_fault(&self, fault: Option<&str>) {
        self.state.fault.send_replace(fault.map(str::to_owned));
    }

    /// How many claims are prepared.
    pub fn prepared(&self) -> usize {
        self.state.prepared.lock().unwrap_or_else(PoisonError::into_inner).len()
    }
}

fn health(fault: &Option<String>) -> Vec<u8> {
    let health = if fault.is_none() { HealthStatus::Healthy } else { HealthStatus::Unhealthy };
    let device = DeviceHealth {
        device: Some(DeviceIdentifier { pool_name: "node".into(), device_name: "gift".into() }),
        health: health.into(),
        health_check_timeout_seconds: 600,
        message: fault.clone().unwrap_or_default(),
        ..DeviceHealth::default()
    };
    WatchResponse { devices: vec![device] }.encode_to_vec()
}

impl Drop for DraDriver {
    fn drop(&mut self) {
        let _within = self.runtime.enter();
        let _ = std::fs::remove_file(&self.description);
    }
}

impl Driver {
    fn answer(&self, call: &str, message: &[u8], cdi: &str) -> Result<Vec<u8>, Status> {
        if self.fails.load(Ordering::SeqCst) {
            return Err(Status::internal("out of order"));
        }
        let request = ClaimsRequest::decode(message).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let uids = request.claims.into_iter().map(|claim| claim.uid);
        let mut prepared = self.prepared.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, prepare, unprepare) = dra::VERSIONS[0];
        if call == prepare {
            let give = |uid: String| {
                prepared.insert(uid.clone());
                let device = dra::Device {
                    pool_name: "node".into(),
                    device_name: "gift".into(),
                    cdi_device_ids: vec![cdi.to_owned()],
                    ..dra::Device::default()
                };
                (uid, PrepareResult { devices: vec![device], error: String::new() })
            };
            Ok(PrepareResponse { claims: uids.map(give).collect() }.encode_to_vec())
        } else if call == unprepare {
            let take = |uid: String| {
                prepared.remove(&uid);
                (uid, UnprepareResult::default())
            };
            Ok(UnprepareResponse { claims: uids.map(take).collect() }.encode_to_vec())
        } else {
            Err(Status::unimplemented(call))
        }
    }
}
