//! The volumes of the built-in provisioner in a running cluster, with their nodes and pods.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::quantity::Quantity;
use isopod_api::view::View;
use isopod_api::view::core::{
    Namespace, Node, PersistentVolume, PersistentVolumePhase, PersistentVolumeReclaimPolicy, Pod,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_backup_repository::TreePath;
use isopod_client::Api;
use isopod_installation::admin::admin_client;
use isopod_local_volume::Client;
use isopod_local_volume::messages::{State, StateOptions};
use isopod_rules::local_volumes::{
    ClassPath, VolumeRoot, hostname, is_built_in, is_on, is_shared, node_to_read,
};
use isopod_rules::node::{is_fake, is_ready};
use isopod_rules::pod::is_terminal;
use isopod_rules::volumes::claim_name;
use kube::api::{ListParams, PostParams};

use crate::{objects, wait, workloads};

/// In the place of a namespace, for a volume that has no claim. No namespace can have this name.
const RELEASED: &str = "_released";
/// How long a node may take to say whether it has a volume.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(20);
/// A command says what it waits for after this time.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// How often a node is asked that during a long request.
const LIVENESS_PERIOD: Duration = Duration::from_secs(15);

pub(crate) struct Cluster {
    pub(crate) api: isopod_client::Client,
}

pub(crate) struct Volume {
    pub(crate) object: PersistentVolume,
    pub(crate) name: String,
    /// The namespace and the name of its claim.
    pub(crate) claim: Option<(String, String)>,
    /// The name of its Node, or the hostname in its affinity if that is deleted. For a shared volume, one of its nodes.
    pub(crate) node: String,
    pub(crate) has_node: bool,
}

impl Volume {
    pub(crate) fn place(&self) -> TreePath {
        let (namespace, claim) =
            self.claim.clone().unwrap_or_else(|| (RELEASED.to_owned(), self.name.clone()));
        TreePath::Volume { namespace, claim }
    }

    /// The path of its class, unless it is in its node's data directory.
    pub(crate) fn path(&self) -> Option<ClassPath> {
        ClassPath::of_volume(&self.object)
    }

    pub(crate) fn is_shared(&self) -> bool {
        is_shared(&self.object)
    }

    /// Why it has no node.
    pub(crate) fn absence(&self) -> String {
        match self.path().filter(|path| path.is_shared) {
            Some(path) => format!("no node has the shared path {}", path.path),
            None => format!("node {} is deleted", self.node),
        }
    }

    /// Names it in messages.
    pub(crate) fn label(&self) -> String {
        self.claim
            .as_ref()
            .map_or_else(|| self.name.clone(), |(namespace, name)| format!("{namespace}/{name}"))
    }

    pub(crate) fn is_used_by(&self, pod: &Pod) -> bool {
        let Some((namespace, claim)) = &self.claim else { return false };
        pod.namespace() == namespace
            && !is_terminal(pod)
            && pod
                .spec()
                .volumes()
                .iter()
                .any(|volume| claim_name(pod.name(), volume).as_ref() == Some(claim))
    }
}

/// Whether a node can take volumes now.
pub(crate) fn takes_volumes(node: &Node) -> bool {
    is_ready(node) && !node.spec().unschedulable() && !is_fake(node) && VolumeRoot::of(node).is_some()
}

impl Cluster {
    pub(crate) fn connect(data_dir: &Path) -> Result<Self> {
        Ok(Self { api: wait(admin_client(data_dir))? })
    }

    /// Tells the clusters that share a repository apart. A restore keeps it.
    pub(crate) fn id(&self) -> Result<String> {
        let namespaces = Api::<Namespace>::all(self.api.clone());
        let namespace = wait(async {
            let mut request = std::pin::pin!(namespaces.get("kube-system"));
            if let Ok(found) = tokio::time::timeout(QUIET_TIME, &mut request).await {
                return found;
            }
            eprintln!("waiting for the API server; `isopod status` shows whether its store has a quorum");
            request.await
        });
        Ok(namespace.context("failed to reach the cluster")?.uid().to_owned())
    }

    /// The objects of a kind in all namespaces.
    pub(crate) fn all<K: BuiltInKind>(&self) -> Result<Vec<K>> {
        let all = wait(Api::<K>::all(self.api.clone()).list(&ListParams::default()));
        Ok(all.with_context(|| format!("failed to list the {}", K::PLURAL))?.items)
    }

    /// The directory of a node that has the volume, or would have it.
    pub(crate) fn node(&self, name: &str, volume: &Volume) -> Client {
        Client::new(&self.api, name, volume.path())
    }

    /// Sorted by name.
    pub(crate) fn nodes(&self) -> Result<Vec<Node>> {
        self.all()
    }

    /// The volumes whose data is still wanted, sorted by claim.
    pub(crate) fn volumes(&self, nodes: &[Node], namespace: Option<&str>) -> Result<Vec<Volume>> {
        let (mut volumes, all) = (Vec::new(), self.all::<PersistentVolume>()?);
        let pods: Vec<Pod> = if all.iter().any(is_shared) { self.all()? } else { Vec::new() };
        for object in all.into_iter().filter(is_built_in) {
            let (reference, node) =
                (object.spec().claim_ref(), node_to_read(&object, nodes.iter().collect(), &pods));
            let is_released = object.status().phase() == PersistentVolumePhase::Released;
            let is_claimed =
                !is_released && ![reference.uid(), reference.namespace(), reference.name()].contains(&"");
            let claim = is_claimed.then(|| (reference.namespace().to_owned(), reference.name().to_owned()));
            let is_reclaimed = is_released
                && object.spec().persistent_volume_reclaim_policy() == PersistentVolumeReclaimPolicy::Delete;
            let is_selected =
                namespace.is_none() || claim.as_ref().map(|claim| claim.0.as_str()) == namespace;
            if is_selected && !is_reclaimed && !node.is_some_and(is_fake) {
                let name = node.map_or_else(|| hostname(&object).unwrap_or_default(), Node::name).to_owned();
                volumes.push(Volume {
                    name: object.name().to_owned(),
                    claim,
                    node: name,
                    has_node: node.is_some(),
                    object,
                });
            }
        }
        // The volume of a claim that was just replaced is not Released yet.
        volumes.sort_by_key(|volume| {
            (volume.claim.clone(), std::cmp::Reverse(volume.object.metadata().creation_timestamp().get()))
        });
        for later in (1..volumes.len()).rev() {
            if volumes[later].claim == volumes[later - 1].claim {
                volumes[later].claim = None;
            }
        }
        Ok(volumes)
    }

    /// Gives each shared volume whose node does not answer for it one that does. A node stays Ready for a while after it fails.
    pub(crate) fn avoid_failing_nodes(&self, volumes: &mut [Volume], nodes: &[Node]) {
        let mut answers = BTreeMap::new();
        for volume in volumes.iter_mut().filter(|volume| volume.has_node && volume.is_shared()) {
            let others =
                nodes.iter().filter(|node| is_on(&volume.object, node) && is_ready(node)).map(Node::name);
            let answering = std::iter::once(volume.node.as_str()).chain(others).find(|node| {
                let ask = || wait(state(&self.node(node, volume), &volume.name, None)).is_ok();
                *answers.entry(((*node).to_owned(), volume.path())).or_insert_with(ask)
            });
            volume.node = answering.unwrap_or(&volume.node).to_owned();
        }
    }

    /// The pods that use any of the volumes.
    pub(crate) fn pods<'a>(&self, volumes: impl IntoIterator<Item = &'a Volume>) -> Result<Vec<Pod>> {
        let mut by_namespace: BTreeMap<&str, Vec<&Volume>> = BTreeMap::new();
        for volume in volumes {
            if let Some((namespace, _)) = &volume.claim {
                by_namespace.entry(namespace).or_default().push(volume);
            }
        }
        let mut pods = Vec::new();
        for (namespace, volumes) in by_namespace {
            let all = wait(Api::<Pod>::namespaced(self.api.clone(), namespace).list(&ListParams::default()));
            let all = all.with_context(|| format!("failed to list the pods of {namespace}"))?;
            pods.extend(all.into_iter().filter(|pod| volumes.iter().any(|volume| volume.is_used_by(pod))));
        }
        Ok(pods)
    }

    /// Those, and the pods that workloads would create for the volumes, which have no UID.
    pub(crate) fn present_and_future_pods<'a>(
        &self,
        volumes: impl IntoIterator<Item = &'a Volume>,
    ) -> Result<Vec<Pod>> {
        let volumes: Vec<&Volume> = volumes.into_iter().collect();
        let (mut pods, mut claims) =
            (self.pods(volumes.iter().copied())?, BTreeMap::<&str, Vec<&str>>::new());
        for (namespace, claim) in volumes.iter().filter_map(|volume| volume.claim.as_ref()) {
            claims.entry(namespace).or_default().push(claim);
        }
        for (namespace, claims) in claims {
            for (version, resource, _) in workloads::KINDS {
                objects::list(
                    &self.api,
                    &format!("{}?", objects::collection(version, Some(namespace), resource)),
                    (version, resource),
                    &mut |object| {
                        let future = workloads::future_pods(resource, &object, &claims).into_iter();
                        pods.extend(future.filter(|pod| volumes.iter().any(|volume| volume.is_used_by(pod))));
                        Ok(())
                    },
                )?;
            }
        }
        Ok(pods)
    }

    /// Gives a future pod what admission would add, such as default requests. Otherwise returns admission's refusal, if the
    /// end of the pod that it replaces would not remove the cause.
    pub(crate) fn admit(&self, pod: &mut Pod) -> Option<String> {
        let mut probe = pod.clone();
        probe.metadata_mut().set(ObjectMeta::GENERATE_NAME, pod.name()).remove(ObjectMeta::NAME);
        let pods = Api::<Pod>::namespaced(self.api.clone(), pod.namespace());
        match wait(pods.create(&PostParams { dry_run: true, ..PostParams::default() }, &probe)) {
            Ok(admitted) => *pod.spec_mut() = admitted.spec().clone(),
            Err(kube::Error::Api(status))
                if matches!(status.code, 400 | 403 | 422) && !fits_as_replacement(&status.message) =>
            {
                return Some(status.message.clone());
            }
            Err(_) => {}
        }
        None
    }
}

/// Whether a refusal is that of a quota which the present pods do not exceed.
fn fits_as_replacement(refusal: &str) -> bool {
    let amounts = |list: &str| -> Vec<Option<Quantity>> {
        list.split(',').map(|entry| entry.split_once('=')?.1.parse().ok()).collect()
    };
    let lists = refusal.split_once(", used: ").and_then(|(_, rest)| rest.split_once(", limited: "));
    lists.is_some_and(|(used, limited)| {
        amounts(used).iter().zip(&amounts(limited)).all(|(used, limit)| used <= limit)
    })
}

/// Splits volumes into the smallest groups of one node such that no pod uses two of them.
pub(crate) fn groups<'a>(
    volumes: impl IntoIterator<Item = &'a Volume>,
    pods: &[Pod],
) -> Vec<Vec<&'a Volume>> {
    split(volumes, pods, |_, _| false)
}

/// The same, and no pod must run beside a pod of another group. A shared volume ties no pods together.
pub(crate) fn placement_groups<'a>(
    volumes: impl IntoIterator<Item = &'a Volume>,
    pods: &[Pod],
) -> Vec<Vec<&'a Volume>> {
    let (shared, others): (Vec<_>, Vec<_>) = volumes.into_iter().partition(|volume| volume.is_shared());
    let are_tied =
        |one: &Pod, other: &Pod| workloads::needs_beside(one, other) || workloads::needs_beside(other, one);
    split(others, pods, are_tied).into_iter().chain(shared.into_iter().map(|volume| vec![volume])).collect()
}

fn split<'a>(
    volumes: impl IntoIterator<Item = &'a Volume>,
    pods: &[Pod],
    are_tied: fn(&Pod, &Pod) -> bool,
) -> Vec<Vec<&'a Volume>> {
    let mut groups: Vec<Vec<&Volume>> = Vec::new();
    for volume in volumes {
        let mut users: Vec<&Pod> = pods.iter().filter(|pod| volume.is_used_by(pod)).collect();
        let tied: Vec<&Pod> =
            pods.iter().filter(|pod| users.iter().any(|user| are_tied(user, pod))).collect();
        users.extend(tied);
        let is_related =
            |other: &&Volume| other.node == volume.node && users.iter().any(|pod| other.is_used_by(pod));
        let mut group: Vec<&Volume> =
            groups.extract_if(.., |group| group.iter().any(is_related)).flatten().collect();
        group.push(volume);
        groups.push(group);
    }
    groups
}

/// Asks a node about a volume, without measuring it.
pub(crate) async fn state(node: &Client, volume: &str, transfer: Option<String>) -> Result<State> {
    let options = StateOptions { measures: false, transfer };
    let answer = tokio::time::timeout(RESPONSE_TIME_MAX, node.state(volume, &options)).await;
    Ok(answer.map_err(|_| anyhow!("node {}: it does not respond", node.node()))??)
}

/// Waits for a long request, unless the node stops responding to short ones. One that hangs keeps its connections open.
pub(crate) async fn while_alive<T>(
    node: &Client,
    volume: &str,
    request: impl Future<Output = Result<T, isopod_local_volume::Error>>,
) -> Result<T> {
    let silence = async {
        loop {
            tokio::time::sleep(LIVENESS_PERIOD).await;
            if let Err(error) = state(node, volume, None).await {
                return error;
            }
        }
    };
    tokio::select! {
        done = request => Ok(done?),
        error = silence => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::*;

    #[test]
    fn volumes_are_grouped_through_the_pods_that_they_share() {
        let volume = |name: &str| Volume {
            object: PersistentVolume::default(),
            name: name.to_owned(),
            claim: Some(("shop".to_owned(), name.to_owned())),
            node: "node".to_owned(),
            has_node: true,
        };
        let pod = |namespace: &str, phase: &str, claims: [&str; 2]| -> Pod {
            let volumes: Value = claims
                .iter()
                .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
                .collect();
            let pod = json!({"metadata": {"namespace": namespace}, "spec": {"containers": [], "volumes": volumes},
                "status": {"phase": phase}});
            Pod::from_json(pod)
        };
        let volumes = ["a", "b", "c", "d"].map(volume);
        let pods = [
            pod("shop", "Running", ["a", "c"]),
            pod("shop", "Pending", ["b", "c"]),
            pod("shop", "Succeeded", ["a", "d"]),
            pod("other", "Running", ["a", "d"]),
        ];
        let names =
            |group: &Vec<&Volume>| group.iter().map(|volume| volume.name.as_str()).collect::<String>();
        assert_eq!(groups(&volumes, &pods).iter().map(names).collect::<Vec<_>>(), ["abc", "d"]);
    }

    #[test]
    fn a_full_quota_admits_a_replacement_and_an_exceeded_one_does_not() {
        let refusal = |used| {
            format!(
                "exceeded quota: q, requested: cpu=1,pods=1, used: cpu={used},pods=2, limited: cpu=2,pods=2"
            )
        };
        assert!(
            super::fits_as_replacement(&refusal("2000m")) && !super::fits_as_replacement(&refusal("2500m"))
        );
        assert!(!super::fits_as_replacement("failed quota: q: must specify requests.cpu for: main"));
    }
}
