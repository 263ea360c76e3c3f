//! Runs the built-in local volume provisioner. Kubelets create, copy and remove the directories.
//!
//! [`clones`], [`moves`] and [`snapshots`] have queues of their own, since a copy may take hours. So have the
//! [`paths`] of classes, since a disk may hang.

mod clones;
mod moves;
mod paths;
mod snapshots;
mod transfer;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use isopod_api::kind::ApiObject;
use isopod_api::local_directory::is_reported;
use isopod_api::view::core::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase, Pod};
use isopod_api::view::storage::StorageClass;
use isopod_backoff::Backoff;
use isopod_client::{Change, ObjectKey, Store};
use isopod_controller_manager_core::local_volumes::{
    DataSource, class, creates_volume, decline, ensure_class, is_asked, provision, reclaim, record_directory,
    volume_name, warn_pods,
};
use isopod_controller_manager_core::meta::reference;
use isopod_controller_manager_core::plan::{Event, Plan, Resource, Target};
use isopod_local_volume::messages::CheckOptions;
use isopod_local_volume::{Client, Move};
use isopod_rules::classes::class_of;
use isopod_rules::local_volumes::{ClassPath, is_built_in, is_shared, node_of, node_sharing};
use isopod_rules::node::is_fake;
use isopod_rules::volumes::{SELECTED_NODE, waits_for_pod};
use parking_lot::Mutex;

use crate::context::Context;
use crate::control_loop::{ControlLoop, Running};
use crate::executor::{Executor, SyncResult, Unobserved};
use crate::metrics::backups;
use crate::request;

const ACCOUNT: &str = "local-volume-provisioner";
/// How often a claim looks for a node that sees the shared path of its class.
const SHARED_PATH_POLL: Duration = Duration::from_secs(2);

/// The last known state of PVs that [may disappear](reclaim::is_unprotected) before their directories are removed.
type UnprotectedVolumes = Arc<Mutex<HashMap<ObjectKey, Arc<PersistentVolume>>>>;

/// Claims and volumes share a queue: keys with a namespace are claims.
pub(crate) fn register(context: &Context) -> Option<Running> {
    if !context.config.local_volumes {
        return None;
    }
    let claims = context.informers.get::<PersistentVolumeClaim>();
    let volumes = context.informers.get::<PersistentVolume>();
    let classes = context.informers.get::<StorageClass>();
    let nodes = context.informers.get::<Node>();
    let pods = context.informers.get::<Pod>().store();
    let mut control = ControlLoop::new(context, "local_volumes", ACCOUNT);
    let waiting = claims.store();
    control.on(&classes, move |queue, change| {
        let is_of_class =
            |claim: &&Arc<PersistentVolumeClaim>| class_of(claim) == Some(change.object().name());
        for claim in waiting.list().iter().filter(is_of_class).filter(|claim| is_asked(claim)) {
            queue.add(ObjectKey::new(claim.namespace(), claim.name()));
        }
    });
    control.needs(&nodes);
    control.on(&claims, |queue, change| {
        if is_asked(change.object()) || is_reported(change.object()) {
            queue.add(change.key());
        }
    });
    let unprotected = UnprotectedVolumes::default();
    let (last_known, waiting) = (unprotected.clone(), claims.store());
    control.on(&volumes, move |queue, change| {
        let volume = change.object();
        if is_built_in(volume) {
            remember(&last_known, change);
            queue.add(change.key());
        }
        // A claim that was refused may match this volume.
        if volume.status().phase() == PersistentVolumePhase::Available {
            for claim in waiting.list().iter().filter(|claim| is_asked(claim)) {
                queue.add(ObjectKey::new(claim.namespace(), claim.name()));
            }
        }
    });
    let known = classes.clone();
    let (copies, cloning) = clones::register(context);
    let others = futures::future::join_all([
        cloning,
        moves::register(context),
        snapshots::register(context),
        paths::register(context),
    ]);
    let sampler = backups::sampler(volumes.store());
    let (claims, volumes) = (claims.store(), volumes.store());
    let (classes, nodes) = (classes.store(), nodes.store());
    let first = Executor::new(context.client(ACCOUNT), ACCOUNT);
    let running = control.run_async(move |key, executor| {
        if !key.namespace().is_empty() {
            let claim = claims.get(&key);
            if let Some(claim) = claim.as_deref().filter(|claim| is_reported(claim)) {
                let Some(volume) = volumes.find("", claim.spec().volume_name()) else {
                    return async { SyncResult::failed("the claim's volume is not known yet".to_owned()) }
                        .boxed();
                };
                let plan = record_directory(claim, &volume);
                return async move { executor.run(plan, &Unobserved).await }.boxed();
            }
            let Some(claim) = claim.filter(|claim| is_asked(claim)) else {
                return async { SyncResult::default() }.boxed();
            };
            let chosen = claim.annotations().get(SELECTED_NODE).map(str::to_owned);
            if let Some(chosen) = chosen.filter(|name| nodes.find("", name).is_none()) {
                return async move { without_node(&claim, chosen, &executor).await }.boxed();
            }
            let class = class_of(&claim).and_then(|name| classes.get(&ObjectKey::new("", name)));
            let Some(class) = class else { return async { SyncResult::default() }.boxed() };
            let (node, path) = place(&claim, &class, &nodes);
            let mut plan = provision(&claim, &class, node.as_deref(), &volumes.list());
            warn_pods(&mut plan, &claim, || pods.list());
            if node.is_none() && path.as_ref().is_some_and(|path| path.is_shared) && !waits_for_pod(&class) {
                plan.requeue(SHARED_PATH_POLL);
            }
            let copies = copies.clone();
            return async move {
                if let Some(node) = node.filter(|node| creates_volume(&plan) && !is_fake(node))
                    && let Some(path) = path
                    && let Err(why) =
                        prepare(&claim, &Client::new(executor.client(), node.name(), Some(path))).await
                {
                    let mut plan = Plan::nothing();
                    plan.note(Event::warning(reference(&*claim), "ProvisioningFailed", &why));
                    plan.push(decline(&claim));
                    executor.run(plan, &Unobserved).await;
                    return SyncResult::failed(why);
                }
                if DataSource::of(&claim).is_some() && creates_volume(&plan) {
                    copies.add(key);
                    return SyncResult::default();
                }
                executor.run(plan, &Unobserved).await
            }
            .boxed();
        }
        let (cached, unprotected) = (volumes.get(&key), unprotected.clone());
        let Some(volume) = cached.clone().or_else(|| unprotected.lock().get(&key).cloned()) else {
            return async { SyncResult::default() }.boxed();
        };
        // A move has two copies, and removes one of them first.
        let is_due = reclaim::is_due(&volume) && Move::active(&volume).is_none();
        let node = is_due.then(|| node_of(&volume, nodes.list()));
        async move {
            let finished = match node {
                Some(node) => delete(&volume, node.as_deref(), &executor).await,
                None if cached.is_some() => executor.run(reclaim::protect(&volume), &Unobserved).await,
                None => SyncResult::default(),
            };
            if cached.is_none() && finished.failure.is_none() {
                // A newer state may have arrived meanwhile.
                unprotected.lock().retain(|_, known| !Arc::ptr_eq(known, &volume));
            }
            finished
        }
        .boxed()
    });
    let shutdown = context.shutdown.clone();
    Some(Box::pin(async move {
        // A missing class is created at every start. To have none, or another, disable this controller.
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = known.wait_synced() => {}
        }
        let _sampler = sampler;
        let name = class().name().to_owned();
        let create_class = async {
            let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
            let plan = || ensure_class(known.store().get(&ObjectKey::new("", &name)).as_deref());
            while first.run(plan(), &Unobserved).await.failure.is_some() {
                tokio::time::sleep(backoff.next_delay()).await;
            }
        };
        tokio::join!(shutdown.run_until_cancelled(create_class), running, others);
    }))
}

/// The node that the scheduler has selected for a claim, and the path of its class. A shared volume needs no such node.
fn place(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    nodes: &Store<Node>,
) -> (Option<Arc<Node>>, Option<ClassPath>) {
    let path = ClassPath::of_class(class).ok().flatten();
    let node = match path.as_ref().filter(|path| path.is_shared) {
        Some(path) if !waits_for_pod(class) => node_sharing(path, nodes.list()),
        _ => claim.annotations().get(SELECTED_NODE).and_then(|name| nodes.find("", name)),
    };
    (node, path)
}

/// Checks that a node has a path now, and creates the directory of an empty volume that is shared.
async fn prepare(claim: &PersistentVolumeClaim, node: &Client) -> Result<(), String> {
    let (name, at_node) = (volume_name(claim), |why: &str| format!("node {}: {why}", node.node()));
    let prepared = async {
        let checked = node.check(&name, &CheckOptions::default()).await;
        checked.map_err(|error| error.to_string())?.map_err(|why| at_node(&why))?;
        if node.path().is_some_and(|path| path.is_shared) && DataSource::of(claim).is_none() {
            node.create(&name).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    };
    tokio::time::timeout(paths::ANSWER_TIME_MAX, prepared).await.map_err(|_| at_node("it does not answer"))?
}

/// Handles a claim whose selected node is not in the cache: the node may be new, or deleted.
async fn without_node(claim: &PersistentVolumeClaim, node: String, executor: &Executor) -> SyncResult {
    let target = Target { resource: Resource::of::<Node>(), namespace: None, name: node.clone() };
    if request::metadata(executor.client(), &target).await.is_err_and(|error| error.is_not_found()) {
        let mut plan = Plan::nothing();
        plan.push(decline(claim));
        return executor.run(plan, &Unobserved).await;
    }
    SyncResult::failed(format!("node {node} is not known yet"))
}

/// Keeps [`UnprotectedVolumes`] up to date. A PV whose finalizers are removed by force is deleted in the same step, so it is
/// never added and its directory is left alone.
fn remember(unprotected: &UnprotectedVolumes, change: &Change<PersistentVolume>) {
    let (key, volume) = (change.key(), change.object());
    let mut unprotected = unprotected.lock();
    let is_added = !matches!(change, Change::Deleted(_));
    if reclaim::is_unprotected(volume) && (is_added || unprotected.contains_key(&key)) {
        unprotected.insert(key, volume.clone());
    } else {
        unprotected.remove(&key);
    }
}

/// Removes the directory, then the PV. If the node was deleted, its own directories count as removed.
async fn delete(cached: &PersistentVolume, node: Option<&Node>, executor: &Executor) -> SyncResult {
    // The cache may not have seen a change of the policy to `Retain`.
    let live = match request::object::<PersistentVolume>(executor.client(), &Target::of(cached)).await {
        Ok(live) if live.uid() == cached.uid() && reclaim::is_due(&live) => Some(live),
        Err(error) if error.is_not_found() && reclaim::is_unprotected(cached) => None,
        Err(error) if !error.is_not_found() => return SyncResult::failed(error),
        _ => return SyncResult::default(),
    };
    if node.is_none() && is_shared(cached) {
        let text = format!("failed to remove {}: no node has its shared path", cached.spec().local().path());
        return warn(executor, Event::warning(reference(cached), "VolumeFailedDelete", text)).await;
    }
    if let Some(node) = node.filter(|node| !is_fake(node))
        && let Err(error) = Client::new(executor.client(), node.name(), ClassPath::of_volume(cached))
            .remove(cached.name())
            .await
    {
        let text = format!("failed to remove the directory of {} on {error}", cached.name());
        return warn(executor, Event::warning(reference(cached), "VolumeFailedDelete", text)).await;
    }
    executor.run(live.as_ref().map(reclaim::finish).unwrap_or_default(), &Unobserved).await
}

/// Records the event, and fails with its message.
async fn warn(executor: &Executor, event: Event) -> SyncResult {
    let failed = SyncResult::failed(&event.message);
    let mut plan = Plan::nothing();
    plan.note(event);
    executor.run(plan, &Unobserved).await;
    failed
}
