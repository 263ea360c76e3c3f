//! Records the node's CSI drivers in the API: the CSINode object, topology labels and the node ID annotation.
//!
//! Unlike upstream, a node may be Ready before its CSINode exists, since the registration of a driver also creates it
//! and every node migrates in-tree volumes to CSI. A deleted CSINode is restored within five minutes, so that volumes
//! can be attached again without a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::json;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::core::Node;
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::storage::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use isopod_api::view::{List, View};
use isopod_client::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};

use super::Context;
use super::driver::Driver;
use super::{RETRY, RegistrationError};

/// The annotation with a JSON map from driver names to node IDs.
const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";
/// The annotation that lists migrated in-tree plugins, which upstream's controllers and scheduler follow.
const MIGRATED: &str = "storage.alpha.kubernetes.io/migrated-plugins";
/// Number of attempts and first retry delay, because other components write the same objects.
const TRIES: (u32, Duration) = (5, Duration::from_millis(20));
/// How often the CSINode is read, since the Node authorizer allows no watch of it.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

type UpdateResult<T = ()> = Result<T, RegistrationError>;

/// Retries an update that conflicted.
async fn persist<'a, T>(
    mut change: impl FnMut() -> BoxFuture<'a, UpdateResult<T>> + Send,
) -> UpdateResult<T> {
    let mut pause = TRIES.1;
    for _ in 1..TRIES.0 {
        match change().await {
            Ok(changed) => return Ok(changed),
            Err(error) => tracing::debug!(%error, "failed to update CSI node info, retrying"),
        }
        tokio::time::sleep(pause).await;
        pause *= 4;
    }
    change().await
}

/// Keeps a CSINode with the registered drivers until shutdown. It exists on nodes without drivers too.
///
/// It is lost with its Node, in a restore of the store, or to a user.
pub(crate) async fn keep(cx: &Context) {
    let (mut node, mut backoff) = (cx.node.subscribe(), RETRY);
    loop {
        let uid = node.borrow().uid().to_owned();
        let pause = match restore(cx).await {
            Ok(()) => {
                backoff = RETRY;
                CHECK_INTERVAL
            }
            Err(error) => {
                tracing::warn!(%error, "failed to record the node's CSI drivers in its CSINode");
                backoff.next_delay()
            }
        };
        tokio::select! {
            () = cx.shutdown.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
            _ = node.wait_for(|node| node.uid() != uid) => {}
        }
    }
}

/// Creates the CSINode if it is missing, and records the drivers that it lacks.
async fn restore(cx: &Context) -> UpdateResult {
    let one_at_a_time = cx.registry.telling.lock().await;
    let recorded = persist(|| Box::pin(own(cx))).await?;
    drop(one_at_a_time);
    let mut missing: Vec<Driver> = cx.registry.drivers.read().values().cloned().collect();
    missing.retain(|driver| recorded.spec().drivers().iter().all(|entry| entry.name() != driver.name));
    let mut result = Ok(());
    for driver in missing {
        let installed = install(cx, &driver).await;
        result = result.and(installed);
    }
    result
}

fn migrated() -> String {
    isopod_rules::csi_translation::plugins().collect::<Vec<_>>().join(",")
}

/// Returns this Node's CSINode. One that is owned by a deleted Node of the same name is replaced.
async fn own(cx: &Context) -> Result<CSINode, RegistrationError> {
    let name = cx.config.node_name.as_str();
    let nodes: Api<Node> = Api::all(cx.client.clone());
    let uid = nodes.get(name).await?.uid().to_owned();
    let api: Api<CSINode> = Api::all(cx.client.clone());
    if let Some(found) = api.get_opt(name).await? {
        if found.metadata().owner_references().iter().any(|owner| owner.uid() == uid) {
            if found.metadata().annotations().get(MIGRATED) == Some(migrated().as_str()) {
                return Ok(found);
            }
            let patch = Patch::Merge(json!({"metadata": {"annotations": {MIGRATED: migrated()}}}));
            let patched = api.patch(name, &PatchParams::default(), &patch).await;
            return Ok(patched?);
        }
        api.delete(name, &DeleteParams::default()).await?;
    }
    let mut new = CSINode::named("", name);
    new.metadata_mut().push(ObjectMeta::OWNER_REFERENCES, crate::objects::owner("Node", name, &uid));
    new.metadata_mut().annotations_mut().insert(MIGRATED, migrated());
    new.spec_mut().set(CSINodeSpec::DRIVERS, List::<CSINodeDriver>::default());
    api.create(&PostParams::default(), &new).await.map_err(RegistrationError::Api)
}

/// Asks a driver for its node info, and records it in the Node and CSINode objects.
///
/// # Errors
/// The driver's node info is unavailable, incomplete or conflicts with the node's labels.
pub(super) async fn install(cx: &Context, driver: &Driver) -> UpdateResult {
    let info = driver.node_info().await?;
    let driver = driver.name.as_str();
    if info.node_id.is_empty() {
        return Err(RegistrationError::EmptyNodeId);
    }
    let topology = info.accessible_topology.clone().unwrap_or_default().segments;
    let _one_at_a_time = cx.registry.telling.lock().await;
    persist(|| Box::pin(change_node(cx, driver, Some(&info.node_id), &topology)))
        .await
        .map_err(|e| RegistrationError::UpdateNode(e.into()))?;
    let count = i32::try_from(info.max_volumes_per_node).unwrap_or(i32::MAX);
    let allocatable =
        (count > 0).then(|| VolumeNodeResources::default().with(VolumeNodeResources::COUNT, count));
    let new = CSINodeDriver::default()
        .with(CSINodeDriver::NAME, driver)
        .with(CSINodeDriver::NODE_ID, &info.node_id)
        .with(CSINodeDriver::TOPOLOGY_KEYS, topology.keys().collect::<Vec<_>>())
        .with(CSINodeDriver::ALLOCATABLE, allocatable);
    persist(|| Box::pin(change_drivers(cx, driver, Some(&new))))
        .await
        .map_err(|e| RegistrationError::UpdateCsiNode(e.into()))
}

/// Removes a driver from the Node and CSINode objects. Topology labels stay, because volumes refer to them.
pub(super) async fn uninstall(cx: &Context, driver: &str) -> UpdateResult {
    let _one_at_a_time = cx.registry.telling.lock().await;
    persist(|| Box::pin(change_drivers(cx, driver, None))).await?;
    let none = BTreeMap::new();
    persist(|| Box::pin(change_node(cx, driver, None, &none))).await
}

async fn change_drivers(cx: &Context, name: &str, new: Option<&CSINodeDriver>) -> UpdateResult {
    let mut node = own(cx).await?;
    let keys = |d: &CSINodeDriver| BTreeSet::from_iter(d.topology_keys().to_strings());
    let same = |a: &CSINodeDriver, b: &CSINodeDriver| {
        a.node_id() == b.node_id() && keys(a) == keys(b) && a.allocatable().count() == b.allocatable().count()
    };
    let old = node.spec().drivers().iter().find(|d| d.name() == name);
    match (old, new) {
        (None, None) => return Ok(()),
        (Some(old), Some(new)) if same(old, new) => return Ok(()),
        _ => {}
    }
    let drivers: List<CSINodeDriver> =
        node.spec().drivers().iter().filter(|d| d.name() != name).chain(new).collect();
    node.spec_mut().set(CSINodeSpec::DRIVERS, drivers);
    let api: Api<CSINode> = Api::all(cx.client.clone());
    let replaced = api.replace(&cx.config.node_name, &PostParams::default(), &node).await;
    replaced.map(drop).map_err(RegistrationError::Api)
}

async fn change_node(
    cx: &Context,
    driver: &str,
    id: Option<&str>,
    topology: &BTreeMap<String, String>,
) -> UpdateResult {
    let api: Api<Node> = Api::all(cx.client.clone());
    let name = &cx.config.node_name;
    let node = api.get(name).await?;
    let labels = node.metadata().labels().to_map();
    if let Some((key, value)) = topology.iter().find(|(k, v)| labels.get(*k).is_some_and(|have| have != *v)) {
        return Err(RegistrationError::TopologyCollision {
            key: key.clone(),
            reported: value.clone(),
            existing: labels[key].clone(),
        });
    }
    let text = node.metadata().annotations().get(NODE_IDS).unwrap_or("{}");
    let old: BTreeMap<String, String> = serde_json::from_str(text).unwrap_or_default();
    let mut ids = old.clone();
    match id {
        Some(id) => drop(ids.insert(driver.to_owned(), id.to_owned())),
        None => drop(ids.remove(driver)),
    }
    if ids == old && topology.keys().all(|key| labels.contains_key(key)) {
        return Ok(());
    }
    let ids = if ids.is_empty() { None } else { Some(json!(ids).to_string()) };
    let patch = json!({"metadata": {
        "resourceVersion": node.resource_version(), "annotations": {NODE_IDS: ids}, "labels": topology,
    }});
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch))
        .await
        .map(drop)
        .map_err(RegistrationError::Api)
}
