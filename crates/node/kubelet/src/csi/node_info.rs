//! Records the node's CSI drivers in the API: the CSINode object, topology labels and the node ID annotation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_api::json;
use isopod_client::Api;
use isopod_plugin_api::csi::{Empty, NODE_GET_INFO, NodeGetInfoResponse};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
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

type UpdateResult = Result<(), RegistrationError>;

/// Retries an update that conflicted.
async fn persist<'a>(mut change: impl FnMut() -> BoxFuture<'a, UpdateResult> + Send) -> UpdateResult {
    let mut pause = TRIES.1;
    for _ in 1..TRIES.0 {
        match change().await {
            Ok(()) => return Ok(()),
            Err(error) => tracing::debug!(%error, "failed to update CSI node info, retrying"),
        }
        tokio::time::sleep(pause).await;
        pause *= 4;
    }
    change().await
}

/// Creates the CSINode, which exists on nodes without drivers too. Retries until that succeeds.
pub(crate) async fn ensure(cx: &Context) {
    let mut backoff = RETRY;
    loop {
        let one_at_a_time = cx.registry.telling.lock().await;
        let Err(error) = persist(|| Box::pin(async move { own(cx).await.map(drop) })).await else { return };
        drop(one_at_a_time);
        tracing::warn!(%error, "failed to create CSINode");
        if cx.shutdown.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await.is_none() {
            return;
        }
    }
}

/// Records the registered drivers again, after the Node was deleted together with its CSINode.
pub(crate) async fn restore(cx: &Context) {
    ensure(cx).await;
    let drivers: Vec<Driver> = cx.registry.drivers.read().values().cloned().collect();
    for driver in drivers {
        if let Err(error) = install(cx, &driver).await {
            tracing::warn!(driver = driver.name, %error, "failed to record CSI driver in the new Node and CSINode");
        }
    }
}

fn migrated() -> String {
    isopod_rules::csi_translation::plugins().collect::<Vec<_>>().join(",")
}

/// Returns this Node's CSINode. One that is owned by a deleted Node of the same name is replaced.
async fn own(cx: &Context) -> Result<CSINode, RegistrationError> {
    let name = cx.config.node_name.as_str();
    let nodes: Api<Node> = Api::all(cx.client.clone());
    let uid = nodes.get(name).await?.metadata.uid.unwrap_or_default();
    let api: Api<CSINode> = Api::all(cx.client.clone());
    if let Some(found) = api.get_opt(name).await? {
        if found.metadata.owner_references.iter().flatten().any(|owner| owner.uid == uid) {
            let told = found.metadata.annotations.as_ref().and_then(|a| a.get(MIGRATED));
            if told.is_some_and(|told| *told == migrated()) {
                return Ok(found);
            }
            let patch = Patch::Merge(json!({"metadata": {"annotations": {MIGRATED: migrated()}}}));
            let patched = api.patch(name, &PatchParams::default(), &patch).await;
            return Ok(patched?);
        }
        api.delete(name, &DeleteParams::default()).await?;
    }
    let owner = OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.to_owned(),
        uid,
        ..OwnerReference::default()
    };
    let mut new = CSINode { spec: CSINodeSpec { drivers: Vec::new() }, ..CSINode::default() };
    new.metadata.name = Some(name.to_owned());
    new.metadata.owner_references = Some(vec![owner]);
    new.metadata.annotations = Some([(MIGRATED.to_owned(), migrated())].into());
    api.create(&PostParams::default(), &new).await.map_err(RegistrationError::Api)
}

/// Asks a driver for its node info, and records it in the Node and CSINode objects.
///
/// # Errors
/// The driver's node info is unavailable, incomplete or conflicts with the node's labels.
pub(super) async fn install(cx: &Context, driver: &Driver) -> UpdateResult {
    let info: NodeGetInfoResponse = driver.call(NODE_GET_INFO, &Empty {}).await?;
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
    let new = CSINodeDriver {
        name: driver.to_owned(),
        node_id: info.node_id.clone(),
        topology_keys: Some(topology.keys().cloned().collect()),
        allocatable: (count > 0).then_some(VolumeNodeResources { count: Some(count) }),
    };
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
    let keys = |d: &CSINodeDriver| d.topology_keys.iter().flatten().cloned().collect::<BTreeSet<_>>();
    let same = |a: &CSINodeDriver, b: &CSINodeDriver| {
        let count = |d: &CSINodeDriver| d.allocatable.as_ref().and_then(|a| a.count);
        a.node_id == b.node_id && keys(a) == keys(b) && count(a) == count(b)
    };
    let old = node.spec.drivers.iter().find(|d| d.name == name);
    match (old, new) {
        (None, None) => return Ok(()),
        (Some(old), Some(new)) if same(old, new) => return Ok(()),
        _ => {}
    }
    node.spec.drivers.retain(|d| d.name != name);
    node.spec.drivers.extend(new.cloned());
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
    let labels = node.metadata.labels.unwrap_or_default();
    if let Some((key, value)) = topology.iter().find(|(k, v)| labels.get(*k).is_some_and(|have| have != *v)) {
        return Err(RegistrationError::TopologyCollision {
            key: key.clone(),
            reported: value.clone(),
            existing: labels[key].clone(),
        });
    }
    let text = node.metadata.annotations.as_ref().and_then(|a| a.get(NODE_IDS)).map_or("{}", String::as_str);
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
        "resourceVersion": node.metadata.resource_version, "annotations": {NODE_IDS: ids}, "labels": topology,
    }});
    api.patch(name, &PatchParams::default(), &Patch::Merge(patch))
        .await
        .map(drop)
        .map_err(RegistrationError::Api)
}
