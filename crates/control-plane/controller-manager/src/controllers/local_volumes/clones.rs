//! Provisions the claims that have a data source: the copy first, and then its PersistentVolume.
//!
//! A bound claim therefore no longer needs its source. A finalizer stays on the claim meanwhile, so that its deletion
//! removes the copy.
//!
//! Unlike with a CSI driver, a claim may request less storage than its source, and no finalizer protects the source
//! during the copy. If the copy fails, the claim stays Pending.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use isopod_api::json;
use isopod_api::keys::COPYING_FINALIZER;
use isopod_api::kind::ApiObject;
use isopod_api::quantity::{Format, Quantity};
use isopod_api::view::core::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use isopod_api::view::storage::StorageClass;
use isopod_backoff::Exponential;
use isopod_client::{Api, ObjectKey, Store, WorkQueue};
use isopod_controller_manager_core::local_volumes::{
    DataSource, creates_volume, is_asked, provision, volume_name,
};
use isopod_controller_manager_core::meta::reference;
use isopod_controller_manager_core::plan::Event;
use isopod_local_volume::Client;
use isopod_local_volume::messages::{CopyOptions, DEFAULT_FREEZE_SECONDS_MAX, Writers};
use isopod_local_volume::moves::capacity_bytes;
use isopod_rules::classes::class_of;
use isopod_rules::local_volumes::{ClassPath, is_built_in};
use isopod_rules::volumes::SELECTED_NODE;
use kube::api::{Patch, PatchParams};

use super::transfer::{Cooldowns, Directory, Failure, Transfer, node_of, while_ready};
use super::{ACCOUNT, place, snapshots, warn};
use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::executor::{Executor, SyncResult, Unobserved};

/// Copies of one namespace at a time. More would only share the disks.
const WORKERS: usize = 2;
/// A snapshot that is not ready yet usually is in a moment.
const RETRY: Exponential = Exponential::new(Duration::from_millis(250), Duration::from_secs(30));

/// The caches in which the source of a copy is found, and the copies that have failed.
#[derive(Clone)]
pub(super) struct Volumes {
    claims: Store<PersistentVolumeClaim>,
    volumes: Store<PersistentVolume>,
    pub(super) nodes: Store<Node>,
    pub(super) pods: Store<Pod>,
    pub(super) cooldowns: Arc<Cooldowns>,
}

impl Volumes {
    /// Makes the loop wait for them.
    pub(super) fn new(context: &Context, control: &mut ControlLoop) -> Self {
        let (claims, volumes, nodes) =
            (context.informers.get(), context.informers.get(), context.informers.get());
        control.needs(&claims);
        control.needs(&volumes);
        control.needs(&nodes);
        Self {
            claims: claims.store(),
            volumes: volumes.store(),
            nodes: nodes.store(),
            pods: context.informers.get().store(),
            cooldowns: Arc::default(),
        }
    }

    pub(super) fn named(&self, name: &str) -> Option<Arc<PersistentVolume>> {
        self.volumes.find("", name)
    }

    /// The volume that is bound to a claim. A claim alone may name anyone's volume.
    pub(super) fn of_claim(&self, namespace: &str, name: &str) -> Result<Arc<PersistentVolume>, Failure> {
        let claim = self.claims.find(namespace, name);
        let claim = claim.ok_or_else(|| Failure(format!("PersistentVolumeClaim {name:?} does not exist")))?;
        let volume = self.named(claim.spec().volume_name());
        let is_its = |volume: &Arc<PersistentVolume>| volume.spec().claim_ref().uid() == claim.uid();
        volume.filter(is_its).ok_or_else(|| Failure(format!("PersistentVolumeClaim {name:?} is not bound")))
    }
}

/// Returns the queue of the claims to provision, and the loop.
pub(super) fn register(context: &Context) -> (WorkQueue<ObjectKey>, Running) {
    let mut control = ControlLoop::new(context, "local_volume_clones", ACCOUNT);
    control.workers(WORKERS);
    control.share_workers(|key| key.namespace().to_owned());
    control.retry(RETRY);
    let (caches, classes) = (Volumes::new(context, &mut control), context.informers.get::<StorageClass>());
    control.needs(&classes);
    control.on(&context.informers.get::<PersistentVolumeClaim>(), |queue, change| {
        // The provisioner's main loop queues the others, and a failure is repeated only after its back-off.
        if has_finalizer(change.object()) && !is_asked(change.object()) {
            queue.add(change.key());
        }
    });
    let (queue, classes) = (control.queue(), classes.store());
    let running = control.run_async(move |key, executor| {
        let (caches, classes) = (caches.clone(), classes.clone());
        async move {
            let Some(claim) = caches.claims.get(&key) else { return SyncResult::default() };
            match sync(&claim, &caches, &classes, &executor).await {
                Ok(result) => result,
                Err(failure) => {
                    let text = format!("failed to copy the data source: {failure}");
                    warn(&executor, Event::warning(reference(&*claim), "ProvisioningFailed", text)).await
                }
            }
        }
        .boxed()
    });
    (queue, running)
}

fn has_finalizer(claim: &PersistentVolumeClaim) -> bool {
    claim.finalizers().contains(COPYING_FINALIZER)
}

async fn sync(
    claim: &PersistentVolumeClaim,
    caches: &Volumes,
    classes: &Store<StorageClass>,
    executor: &Executor,
) -> Result<SyncResult, Failure> {
    let (api, name) = (executor.client(), volume_name(claim));
    let class = class_of(claim).and_then(|name| classes.find("", name));
    let (node, path) = match &class {
        Some(class) => place(claim, class, &caches.nodes),
        None => (claim.annotations().get(SELECTED_NODE).and_then(|node| caches.nodes.find("", node)), None),
    };
    let is_provisioned = Api::<PersistentVolume>::all(api.clone()).get_opt(&name).await?.is_some();
    if is_provisioned || !is_asked(claim) {
        if has_finalizer(claim) {
            let bound = claim.spec().volume_name();
            if let Some(node) = node.filter(|_| !is_provisioned && bound != name) {
                Client::new(api, node.name(), path).remove(&name).await?;
            }
            set_finalizer(api, claim, false).await?;
        }
        return Ok(SyncResult::default());
    }
    let plan = class.map(|class| provision(claim, &class, node.as_deref(), &[])).filter(creates_volume);
    let (Some(plan), Some(node), Some(source)) = (plan, node, DataSource::of(claim)) else {
        return Ok(SyncResult::default());
    };
    let (from, source_bytes) = match source {
        DataSource::Snapshot(snapshot) => {
            snapshots::directory(api, &caches.nodes, claim.namespace(), snapshot).await?
        }
        DataSource::Claim(source) => {
            let volume =
                Some(caches.of_claim(claim.namespace(), source)?).filter(|volume| is_built_in(volume));
            let volume =
                volume.ok_or_else(|| Failure(format!("the volume of {source:?} has another provisioner")))?;
            let node = Client::new(
                api,
                &node_of(&caches.nodes, &caches.pods, &volume)?,
                ClassPath::of_volume(&volume),
            );
            (Directory { node, name: volume.name().to_owned() }, capacity_bytes(&volume))
        }
    };
    // Quotas count only the request.
    if let Some(bytes) = source_bytes.filter(|bytes| requested_bytes(claim) < Some(*bytes)) {
        let size = Quantity::from_value(bytes.cast_signed(), Format::BinarySi);
        return Err(Failure(format!("the claim requests less than the {size} of its source")));
    }
    if !has_finalizer(claim) {
        set_finalizer(api, claim, true).await?;
    }
    let source_node = from.node.node().to_owned();
    let to = Directory { node: Client::new(api, node.name(), path), name: name.clone() };
    let nodes = [source_node.as_str(), node.name()];
    caches
        .cooldowns
        .attempt(&name, while_ready(&caches.nodes, &nodes, copy(from, to, requested_bytes(claim))))
        .await?;
    Ok(executor.run(plan, &Unobserved).await)
}

async fn copy(from: Directory, to: Directory, capacity_bytes: Option<u64>) -> Result<(), Failure> {
    if to.node.has(&to.name).await? {
        return Ok(());
    }
    if from.node.node() == to.node.node() {
        return Ok(from
            .node
            .copy(&from.name, &CopyOptions { to: to.name, to_path: to.node.path().cloned(), capacity_bytes })
            .await?);
    }
    let mut transfer = Transfer::new(from, to, capacity_bytes, Arc::default());
    let frozen = Writers::Frozen { seconds_max: DEFAULT_FREEZE_SECONDS_MAX, runs_hooks: false };
    match transfer.pass(Writers::Running, true).await? || transfer.pass(frozen, true).await? {
        true => Ok(()),
        false => Err(Failure("the files changed while they were copied".to_owned())),
    }
}

fn requested_bytes(claim: &PersistentVolumeClaim) -> Option<u64> {
    claim.spec().resources().requests().get("storage")?.get()?.value().try_into().ok()
}

async fn set_finalizer(
    api: &isopod_client::Client,
    claim: &PersistentVolumeClaim,
    is_present: bool,
) -> Result<(), Failure> {
    let list = if is_present { "finalizers" } else { "$deleteFromPrimitiveList/finalizers" };
    let patch = Patch::Strategic(json!({"metadata": {"uid": claim.uid(), list: [COPYING_FINALIZER]}}));
    let claims = Api::<PersistentVolumeClaim>::namespaced(api.clone(), claim.namespace());
    match claims.patch(claim.name(), &PatchParams::default(), &patch).await {
        Err(error) if !is_present && isopod_client::api_error::has_code(&error, 404) => Ok(()),
        patched => Ok(patched.map(drop)?),
    }
}
