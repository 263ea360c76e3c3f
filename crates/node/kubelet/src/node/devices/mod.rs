//! The node's devices: extended resources of device plugins, and ResourceClaims of DRA drivers.
//!
//! Allocations are checkpointed before a pod starts, so that after a kubelet restart its containers get the same
//! devices and the devices can be released. A hanging plugin blocks the pods that need it.

mod allocate;
mod claims;
mod driver_health;
mod drivers;
mod error;
mod health;
mod plugins;
mod pod_resources;
mod records;
mod seen;
mod takeover;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use isopod_api::kind::ApiObject;
use isopod_api::view::core::{Container, Pod};
use isopod_client::{Client, Clock, Informer};
use isopod_cri::v1;
use isopod_kubelet_core::spec;
use isopod_plugin_api::UnaryHandler;
use isopod_rules::devices::{claims_of, extended_claim};
use isopod_rules::messages::kubelet::REJECTED;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Config;
use crate::events::Events;
use crate::node::placement::{Placement, Rejection};
use crate::pods::Pods;
pub(crate) use drivers::DraDrivers;
pub(crate) use error::Error;
pub(crate) use plugins::DevicePlugins;

/// The state and dependencies of device plugins, DRA and the PodResources API.
pub(crate) struct Context {
    pub(crate) registry: Devices,
    pub(crate) placement: Arc<Placement>,
    pub(crate) pods: Arc<Pods>,
    pub(crate) config: Arc<Config>,
    pub(crate) client: Client,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) events: Events,
    pub(crate) shutdown: CancellationToken,
}

/// The longest retry delay, for example for unpreparing claims.
const RETRY: Duration = Duration::from_secs(5);

/// The state of the node's device plugins and DRA drivers.
pub(crate) struct Devices {
    dir: PathBuf,
    /// By the name of the extended resource.
    resources: Mutex<BTreeMap<String, plugins::Resource>>,
    /// Device plugin allocations.
    held: Mutex<records::Allocations>,
    /// The instances of DRA drivers by name, the oldest first.
    drivers: RwLock<BTreeMap<String, Vec<drivers::Instance>>>,
    /// Pending deletions of ResourceSlices, by driver name.
    cleanups: Mutex<BTreeMap<String, AbortOnDropHandle<()>>>,
    /// Device health watchers, by driver name.
    listeners: Mutex<BTreeMap<String, driver_health::Listener>>,
    /// The ResourceClaims in use on this node, by UID.
    claims: Mutex<records::Claims>,
    /// UIDs of claims with a driver call in progress.
    asked: watch::Sender<BTreeSet<String>>,
    /// Notified when the devices in the node status are out of date.
    changed: Notify,
}

/// Why devices could not be provided to a pod.
pub(crate) enum Failure {
    /// Allocation failed, and the pod is rejected.
    Rejected,
    /// The plugin of its checkpointed devices has not registered yet, and the pod waits for it.
    Plugin(Error),
    /// Preparing its claims failed, and is retried.
    Claims(Error),
}

impl Devices {
    /// Restores the state from the checkpoints.
    pub(crate) fn open(data_dir: &Path) -> Self {
        let held: records::Allocations = records::load(data_dir, records::HELD);
        // These resources are not allocatable until their plugins register again.
        let resources = held.resources.iter().map(|name| (name.clone(), plugins::Resource::default()));
        Self {
            resources: Mutex::new(resources.collect()),
            held: Mutex::new(held),
            drivers: RwLock::default(),
            cleanups: Mutex::default(),
            listeners: Mutex::default(),
            claims: Mutex::new(records::load(data_dir, records::CLAIMS)),
            asked: watch::Sender::default(),
            changed: Notify::new(),
            dir: data_dir.to_owned(),
        }
    }

    /// Adds what upstream's kubelet has checkpointed in any of these root directories.
    pub(crate) fn take_over(mut self, root_dirs: &[PathBuf]) -> Self {
        for root in root_dirs {
            takeover::import_allocations(root, &self.dir, self.held.get_mut());
            takeover::import_claims(root, &self.dir, self.claims.get_mut());
        }
        for name in &self.held.get_mut().resources {
            self.resources.get_mut().entry(name.clone()).or_default();
        }
        self
    }
}

/// Adds a container's devices to its CRI configuration. Those that no checkpoint had are allocated or prepared first.
///
/// # Errors
/// The devices are not ready, so the container cannot start.
pub(crate) async fn add_to(
    cx: &Context,
    pod: &Pod,
    container: &Container,
    config: &mut v1::ContainerConfig,
) -> Result<(), Error> {
    let devices = &cx.registry;
    if devices.lacks_grant(pod, container) {
        devices.allocate(cx, pod).boxed().await.map_err(Error::Allocate)?;
    }
    devices.add_allocated(pod, container.name(), config).await?;
    match devices.add_claimed(pod, container, config) {
        Err(Error::ClaimNotPrepared(_)) => {
            devices.prepare_claims(cx, pod).boxed().await?;
            devices.add_claimed(pod, container, config)
        }
        other => other,
    }
}

/// Whether a pod asks for devices at all.
fn concerns(pod: &Pod) -> bool {
    !claims_of(pod).is_empty()
        || extended_claim(pod).is_some()
        || spec::all(pod).any(|(_, container)| allocate::requested_devices(pod, container).next().is_some())
}

/// Allocates and prepares a pod's devices before its sandbox is created.
///
/// # Errors
/// The pod is rejected, or its claims cannot be prepared yet.
pub(crate) async fn prepare(cx: &Context, pod: &Pod) -> Result<(), Failure> {
    if !concerns(pod) && !cx.placement.is_active() {
        return Ok(());
    }
    let uid = pod.uid();
    let allocated = match cx.registry.check_restored(uid) {
        Ok(()) => cx.registry.allocate(cx, pod).await,
        Err(error @ Error::PluginNotConnected(_)) => return Err(Failure::Plugin(error)),
        Err(error) => Err(Rejection::unexpected(error)),
    };
    if let Err(Rejection { reason, message }) = allocated {
        let message = REJECTED.fill([&message]);
        cx.events.pod(pod, None, true, reason, message.clone());
        if let Some(shared) = cx.pods.get(uid) {
            shared.refuse(reason, message);
        }
        return Err(Failure::Rejected);
    }
    cx.registry.prepare_claims(cx, pod).await.map_err(Failure::Claims)
}

/// Releases the devices of a pod whose containers have all stopped.
///
/// # Errors
/// A driver failed to unprepare a claim. The caller retries.
pub(crate) async fn release(cx: &Context, uid: &str) -> Result<(), Error> {
    cx.placement.release(uid);
    cx.registry.free(uid);
    cx.registry.unprepare_claims(uid).await
}

/// Serves device plugins, DRA drivers and the PodResources API until shutdown. `pods` are those from the API server,
/// if there is one.
pub(crate) async fn run(cx: &Arc<Context>, pods: Option<Informer<Pod>>, status: &Notify) {
    let devices = &cx.registry;
    let status_updates = async {
        loop {
            devices.changed.notified().await;
            status.notify_one();
            health::notify_pods(cx);
        }
    };
    let slices = async {
        if pods.is_some() {
            drivers::remove_slices(cx, None).await;
        }
    };
    tokio::join!(
        plugins::serve(cx),
        pod_resources::serve(cx),
        slices,
        release_gone(cx, pods.as_ref()),
        status_updates
    );
}

/// Serves gRPC on a Unix socket, once that can be created. `report` gets each failure, and `None` when the
/// socket is served.
async fn offer(path: &Path, answer: &UnaryHandler, report: impl Fn(Option<String>)) {
    let mut backoff = isopod_backoff::Backoff::up_to(RETRY);
    loop {
        match isopod_plugin_api::listen(path) {
            Ok(listener) => {
                report(None);
                match isopod_plugin_api::serve(listener, answer.clone()).await {}
            }
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "failed to serve device plugin or pod resources socket");
                report(Some(error.to_string()));
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Releases the devices of pods that were deleted while the kubelet was not running.
async fn release_gone(cx: &Arc<Context>, pods: Option<&Informer<Pod>>) {
    let mut known = Vec::new();
    if let Some(pods) = pods {
        pods.wait_synced().await;
        known.extend(pods.store().list().iter().map(|pod| pod.uid().to_owned()));
    }
    let gone = |uid: &String| !known.contains(uid) && cx.pods.get(uid).is_none();
    let devices = &cx.registry;
    let mut left: Vec<String> = devices.held.lock().pods.keys().cloned().collect();
    left.extend(cx.placement.pods());
    left.extend(devices.claims.lock().values().flat_map(|claim| claim.pods.iter().cloned()));
    left.retain(gone);
    let mut backoff = isopod_backoff::Backoff::up_to(RETRY);
    while !left.is_empty() {
        for uid in std::mem::take(&mut left) {
            if let Err(error) = release(cx, &uid).await {
                tracing::debug!(uid, %error, "failed to release devices of deleted pod, retrying");
                left.push(uid);
            }
        }
        if !left.is_empty() {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}
