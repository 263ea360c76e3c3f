//! Finds the claims whose `local` volume is missing from its node, whether or not a pod uses them.

use crate::report::{LostVolume, UnsharedPath, VolumeStatus};
use anyhow::{Context, Result};
use isopod_api::keys::BACKUP_ERROR;
use isopod_api::kind::ApiObject;
use isopod_api::local_directory::DirectoryState;
use isopod_api::names::url_segment;
use isopod_api::view::View;
use isopod_api::view::core::{
    Node, NodeSelectorOperator, PersistentVolume, PersistentVolumeClaim, PersistentVolumePhase, Pod,
};
use isopod_api::well_known::FAKE_NODE;
use isopod_cli::output::format_error;
use isopod_client::{Api, Client};
use isopod_host::disk::Disk;
use isopod_rules::local_volumes::{ClassPath, is_on, is_shared, is_used_by, node_of};
use isopod_rules::node::is_ready;
use kube::api::ListParams;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

const HOSTNAME: &str = "kubernetes.io/hostname";
/// Paths in one request to a kubelet, so that its URL stays below 8 KiB.
const PATHS_PER_REQUEST: usize = 40;
/// Requests at a time, so that a large cluster's API server is not flooded.
const REQUESTS_MAX: usize = 32;

/// A bound volume that has had its directory, described as if it were lost. `node` is the label in its node affinity.
/// A shared volume gets one of the `nodes`.
fn candidate(volume: &PersistentVolume, nodes: &[Node]) -> Option<LostVolume> {
    let (spec, is_bound) = (volume.spec(), volume.status().phase() == PersistentVolumePhase::Bound);
    if !is_bound || DirectoryState::of(volume) == Some(DirectoryState::Pending) {
        return None;
    }
    let [term] = spec.node_affinity().required().node_selector_terms().as_slice() else { return None };
    let mut expressions = term.match_expressions().iter();
    let on_host = expressions
        .find(|expression| expression.key() == HOSTNAME && expression.operator() == NodeSelectorOperator::In);
    let node = match on_host.map(|expression| expression.values().as_slice()) {
        Some([node]) => node.to_string(),
        None if is_shared(volume) => node_of(volume, nodes)?.metadata().labels().get(HOSTNAME)?.to_owned(),
        _ => return None,
    };
    let claim =
        Some(spec.claim_ref()).filter(|claim| !claim.namespace().is_empty() && !claim.name().is_empty())?;
    Some(LostVolume {
        claim: format!("{}/{}", claim.namespace(), claim.name()),
        node,
        path: spec.local().if_set()?.path().to_owned(),
        is_node_deleted: false,
    })
}

/// Asks each Ready node about its volumes.
pub(super) async fn of_cluster(client: &Client, deadline: Instant) -> Result<VolumeStatus> {
    let cached = ListParams::default().match_any();
    let volumes =
        timeout_at(deadline, Api::<PersistentVolume>::all(client.clone()).list(&cached)).await??.items;
    let mut by_host: BTreeMap<String, Vec<LostVolume>> = BTreeMap::new();
    let mut nodes = Vec::new();
    if volumes.iter().any(|volume| volume.spec().local().is_set()) {
        nodes = timeout_at(deadline, Api::<Node>::all(client.clone()).list(&cached)).await??.items;
    }
    for (object, volume) in volumes.iter().filter_map(|volume| Some((volume, candidate(volume, &nodes)?))) {
        // Each node that shares it may have a pod with a stale mount.
        let sharing = nodes.iter().filter(|node| is_shared(object) && is_on(object, node));
        let hosts =
            sharing.filter_map(|node| node.metadata().labels().get(HOSTNAME)).chain([volume.node.as_str()]);
        for host in hosts.collect::<BTreeSet<_>>() {
            by_host.entry(host.to_owned()).or_default().push(volume.clone());
        }
    }
    let not_backed_up = |volume: &PersistentVolume| {
        let claim = candidate(volume, &nodes).map_or_else(|| volume.name().to_owned(), |found| found.claim);
        Some((claim, volume.metadata().annotations().get(BACKUP_ERROR)?.to_owned()))
    };
    let mut status = VolumeStatus {
        not_backed_up: volumes.iter().filter_map(not_backed_up).collect(),
        ..Default::default()
    };
    status.unshared = timeout_at(deadline, unshared(client, &volumes, &nodes)).await??;
    let (mut requests, slots) = (JoinSet::new(), Arc::new(Semaphore::new(REQUESTS_MAX)));
    for node in &nodes {
        let volumes =
            node.metadata().labels().get(HOSTNAME).and_then(|host| by_host.remove(host)).unwrap_or_default();
        if !is_ready(node) || node.metadata().annotations().contains_key(FAKE_NODE) {
            continue;
        }
        for volumes in volumes.chunks(PATHS_PER_REQUEST) {
            let (request, slots) =
                (missing(client.clone(), node.name().to_owned(), volumes.to_vec()), slots.clone());
            let node = node.name().to_owned();
            requests.spawn(async move {
                let _slot = slots.acquire().await;
                (node, timeout_at(deadline, request).await.context("timed out").flatten())
            });
        }
    }
    let without_node = by_host.into_values().flatten();
    status.lost.extend(without_node.map(|volume| LostVolume { is_node_deleted: true, ..volume }));
    while let Some(answer) = requests.join_next().await {
        match answer? {
            (_, Ok(lost)) => status.lost.extend(lost),
            (node, Err(error)) => match error.downcast_ref() {
                Some(kube::Error::Api(refusal)) if refusal.code == 409 => {
                    status.not_mounted.insert(node, refusal.message.trim().to_owned());
                }
                _ => status.error = Some(format!("node {node}: {}", format_error(&error))),
            },
        }
    }
    status.lost.sort();
    status.lost.dedup();
    Ok(status)
}

/// The shared paths that no node has, or that a node with a pod of one of their volumes lacks.
async fn unshared(
    client: &Client,
    volumes: &[PersistentVolume],
    nodes: &[Node],
) -> Result<Vec<UnsharedPath>> {
    let (mut found, mut pods) = (BTreeSet::new(), None);
    for volume in volumes.iter().filter(|volume| volume.status().phase() == PersistentVolumePhase::Bound) {
        let Some(path) = ClassPath::of_volume(volume).filter(|path| path.is_shared) else { continue };
        let lacking: Vec<&str> = nodes.iter().filter(|node| !path.is_seen_by(node)).map(Node::name).collect();
        if lacking.len() == nodes.len() {
            found.insert(UnsharedPath { path: path.path, node: None });
        } else if !lacking.is_empty() {
            if pods.is_none() {
                pods = Some(
                    Api::<Pod>::all(client.clone()).list(&ListParams::default().match_any()).await?.items,
                );
            }
            let users =
                pods.iter().flatten().filter(|pod| is_used_by(volume, pod)).map(|pod| pod.spec().node_name());
            let stranded = users.filter(|node| lacking.contains(node));
            found.extend(
                stranded.map(|node| UnsharedPath { path: path.path.clone(), node: Some(node.to_owned()) }),
            );
        }
    }
    Ok(found.into_iter().collect())
}

/// Those of the volumes that the node's kubelet does not find.
async fn missing(client: Client, node: String, mut volumes: Vec<LostVolume>) -> Result<Vec<LostVolume>> {
    let paths = volumes.iter().map(|volume| ("path", &volume.path));
    let url = isopod_http_connection::client::Url::parse_with_params("https://node", paths)?;
    let path = format!(
        "/api/v1/nodes/{}/proxy/localVolumes?{}",
        url_segment(&node),
        url.query().unwrap_or_default()
    );
    let answer = client.request_text(http::Request::get(path).body(Vec::new())?).await?;
    let missing: BTreeSet<String> = serde_json::from_str(&answer)?;
    volumes.retain(|volume| missing.contains(&volume.path));
    Ok(volumes)
}

/// A disk that is not mounted is among the process's lost files.
fn is_lost(path: &Path) -> bool {
    matches!(path.try_exists(), Ok(false))
        && path.parent().is_none_or(|root| Disk::of(root).require().is_ok())
}

/// Checks the volumes of this node's pods, which are all that its identity may read.
pub(super) async fn of_own_pods(client: Client, node: &str) -> Result<VolumeStatus> {
    let own = ListParams::default().match_any().fields(&format!("spec.nodeName={node}"));
    let mut claims = BTreeSet::new();
    for pod in Api::<Pod>::all(client.clone()).list(&own).await? {
        let sources =
            pod.spec().volumes().iter().filter_map(|volume| volume.persistent_volume_claim().if_set());
        claims.extend(sources.map(|source| (pod.namespace().to_owned(), source.claim_name().to_owned())));
    }
    let mut requests = JoinSet::new();
    for (namespace, name) in claims {
        let client = client.clone();
        requests.spawn(async move {
            let claim =
                Api::<PersistentVolumeClaim>::namespaced(client.clone(), &namespace).get_opt(&name).await?;
            match claim.unwrap_or_default().spec().volume_name() {
                "" => Ok(None),
                name => Api::<PersistentVolume>::all(client).get_opt(name).await,
            }
        });
    }
    let mut status = VolumeStatus::default();
    while let Some(volume) = requests.join_next().await {
        let mut volume = volume??;
        // Only the kubelet can tell a disk that is not mounted from a lost volume.
        if let Some(volume) = volume.take_if(|volume| ClassPath::of_volume(volume).is_some())
            && DirectoryState::of(&volume) == Some(DirectoryState::Created)
            && let path = volume.spec().local().path()
            && !Path::new(path).exists()
        {
            let text =
                format!("the volume {path} is missing: mount its disk, or see `isopod status` on a server");
            status.not_mounted.insert(node.to_owned(), text);
        }
        let volume = volume.and_then(|volume| candidate(&volume, &[]));
        status.lost.extend(volume.filter(|volume| is_lost(Path::new(&volume.path))));
    }
    status.lost.sort();
    Ok(status)
}
