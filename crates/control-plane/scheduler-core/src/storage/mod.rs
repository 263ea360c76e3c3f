//! The PVCs, PVs and StorageClasses that affect scheduling: a pod goes where its volumes exist or can be provisioned.
//!
//! Unlike upstream, the `matchFields` in a PV's `nodeAffinity` are evaluated, so that a pod runs on the node that has
//! its data.

mod binding;
mod utilization;

pub use binding::BindingError;
pub(crate) use utilization::StorageUse;

use crate::claim::PodClaim;
use crate::csi::Csi;
use crate::framework::Reasons;
use crate::{NodeInfo, PodInfo};
use binding::Promises;
use isopod_api::keys::LOCAL_PROVISIONER;
use isopod_api::kind::ApiObject;
use isopod_api::selector::{LabelSelector, Operator, Requirement};
use isopod_api::view::View;
use isopod_api::view::core::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, TopologySelectorTerm,
};
use isopod_api::view::storage::StorageClass;
use isopod_rules::classes::class_of;
use isopod_rules::local_volumes::ClassPath;
use isopod_rules::messages::scheduler::{CLAIM_DELETED, NO_PATH, UNBOUND_CLAIM, VOLUME_AFFINITY};
use isopod_rules::node_affinity::Term;
use isopod_rules::volumes::{SELECTED_NODE, choose, is_reserved_for, waits_for_pod};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// The provisioner of StorageClasses with static PVs only.
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

#[derive(Debug)]
struct Volume {
    object: Arc<PersistentVolume>,
    /// The PV's node affinity terms; `None` matches every node.
    reach: Option<Vec<Term>>,
    /// Whether it has a `claimRef`.
    is_reserved: bool,
}

#[derive(Debug)]
struct Class {
    object: Arc<StorageClass>,
    /// `allowedTopologies`, of which a node must match one; empty if all nodes are allowed.
    topologies: Vec<LabelSelector>,
    /// The directory of a class of the built-in provisioner, which reports its capacity as a CSI driver does.
    path: Option<ClassPath>,
}

impl Class {
    /// The provisioner, unless that reports no capacity for this class.
    fn driver(&self) -> Option<&str> {
        Some(self.object.provisioner()).filter(|name| *name != LOCAL_PROVISIONER || self.path.is_some())
    }
}

impl Volume {
    fn reaches(&self, node: &NodeInfo) -> bool {
        self.reach
            .as_ref()
            .is_none_or(|terms| terms.iter().any(|term| term.matches(&node.name, &*node.labels)))
    }
}

/// The scheduler's view of storage objects.
#[derive(Debug, Default)]
pub struct Storage {
    /// By namespace and name.
    claims: HashMap<(String, String), Arc<PersistentVolumeClaim>>,
    volumes: HashMap<String, Volume>,
    classes: HashMap<String, Class>,
    promises: Promises,
    /// The state of CSI drivers.
    pub csi: Csi,
}

/// Why a node has no volume for a claim.
const NO_VOLUME: &str = "node(s) didn't find available persistent volumes to bind";
const NOT_ENOUGH_STORAGE: &str = "node(s) did not have enough free storage";

/// Why a pod's PersistentVolumeClaims rule out all nodes. The messages match upstream's, and appear in events.
#[derive(Debug, thiserror::Error)]
pub enum PvcError {
    /// The PVC of a generic ephemeral volume does not exist yet.
    #[error("waiting for ephemeral volume controller to create the persistentvolumeclaim {0:?}")]
    EphemeralPending(String),
    /// The PVC with this name does not exist.
    #[error("persistentvolumeclaim {0:?} not found")]
    NotFound(String),
    /// The PVC of a generic ephemeral volume belongs to another pod.
    #[error("PVC {namespace}/{claim} was not created for pod {namespace}/{pod} (pod is not owner)")]
    NotOwner {
        /// The namespace of both.
        namespace: String,
        /// The PVC's name.
        claim: String,
        /// The pod's name.
        pod: String,
    },
    /// The PVC is in phase `Lost`.
    #[error("persistentvolumeclaim {claim:?} bound to non-existent persistentvolume {volume:?}")]
    Lost {
        /// The PVC's name.
        claim: String,
        /// The PV's name.
        volume: String,
    },
    /// The PVC with this name is being deleted.
    #[error("{}", CLAIM_DELETED.fill([.0]))]
    Deleting(String),
    /// The PV of a bound PVC is not in the cache.
    #[error("persistentvolume {0:?} not found")]
    VolumeNotFound(String),
    /// A PVC with binding mode `Immediate` is not bound yet.
    #[error("{UNBOUND_CLAIM}")]
    UnboundImmediate,
}

/// How a claim gets its volume once the node is chosen.
#[derive(Clone, Debug)]
pub enum VolumeAssignment {
    /// Bind this existing PV.
    Volume(Arc<PersistentVolume>, Arc<PersistentVolumeClaim>),
    /// Provision a volume for the node.
    Provision(Arc<PersistentVolumeClaim>),
}

/// The requirements that a pod's claims place on its node.
pub struct VolumeRequirements<'a> {
    storage: &'a Storage,
    bound: Vec<&'a Volume>,
    /// Unbound `WaitForFirstConsumer` claims, smallest first.
    waiting: Vec<&'a Arc<PersistentVolumeClaim>>,
}

impl VolumeRequirements<'_> {
    /// Whether every node satisfies them.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.bound.iter().all(|volume| volume.reach.is_none())
    }
    /// How the claims get their volumes on a node.
    ///
    /// # Errors
    /// When the node cannot satisfy the claims.
    pub fn on(&self, node: &NodeInfo) -> Result<Vec<VolumeAssignment>, Reasons> {
        match (self.bound.iter().all(|volume| volume.reaches(node)), self.assign(node)) {
            (true, assigned) => assigned.map_err(|reason| Reasons::One(reason.into())),
            (false, Ok(_)) => Err(Reasons::One(VOLUME_AFFINITY.into())),
            (false, Err(reason)) => Err(Reasons::Some(vec![VOLUME_AFFINITY.into(), reason.into()])),
        }
    }

    fn assign(&self, node: &NodeInfo) -> Result<Vec<VolumeAssignment>, &'static str> {
        let storage = self.storage;
        let mut out: Vec<VolumeAssignment> = Vec::new();
        let mut taken: Vec<&Arc<PersistentVolume>> = Vec::new();
        for claim in &self.waiting {
            if let Some(name) = storage.promises.volume_for(claim) {
                let volume =
                    storage.volumes.get(name).filter(|volume| volume.reaches(node)).ok_or(NO_VOLUME)?;
                out.push(VolumeAssignment::Volume(volume.object.clone(), (*claim).clone()));
                continue;
            }
            let chosen = selected_node(claim).or_else(|| storage.promises.node_for(claim));
            let is_shared =
                storage.class(claim).and_then(|class| class.path.as_ref()).is_some_and(|path| path.is_shared);
            if chosen.is_some_and(|chosen| chosen != node.name || is_shared) {
                // Its volume is being provisioned on another node. If that fails, the provisioner removes the selected
                // node. The other pods of a shared volume wait for it, or they would all follow the first.
                return Err(NO_VOLUME);
            }
            // A PV that is pre-bound to the claim rules out all others, also where it is unreachable.
            let free = storage.volumes.iter().filter(|(name, volume)| {
                chosen.is_none()
                    && (volume.reaches(node) || volume.is_reserved && is_reserved_for(&volume.object, claim))
                    && !storage.promises.has_volume(name)
                    && !taken.iter().any(|taken| Arc::ptr_eq(taken, &volume.object))
            });
            let reachable = |volume: &PersistentVolume| {
                storage.volumes.get(volume.name()).is_some_and(|volume| volume.reaches(node))
            };
            if let Some(volume) = choose(free.map(|(_, volume)| &volume.object), claim, true, reachable) {
                taken.push(volume);
                out.push(VolumeAssignment::Volume(volume.clone(), (*claim).clone()));
            } else {
                storage.check_provisionable(claim, node)?;
                out.push(VolumeAssignment::Provision((*claim).clone()));
            }
        }
        Ok(out)
    }
}

fn driver_volume(volume: &PersistentVolume) -> Option<(String, String)> {
    let volume = isopod_rules::csi_translation::translated(volume).ok()?;
    let source = volume.spec().csi().if_set()?;
    Some((format!("{}/{}", source.driver(), source.volume_handle()), source.driver().to_owned()))
}

fn key(claim: &PersistentVolumeClaim) -> (String, String) {
    (claim.namespace().to_owned(), claim.name().to_owned())
}

fn selected_node(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.metadata().annotations().get(SELECTED_NODE)
}

/// The size that a claim requests, in bytes.
fn requested(claim: &PersistentVolumeClaim) -> Option<i64> {
    claim.spec().resources().requests().get("storage").map(crate::resources::value)
}

fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    // The phase is written last.
    claim.status().phase() == PersistentVolumeClaimPhase::Bound
        || claim.metadata().annotations().contains_key("pv.kubernetes.io/bind-completed")
            && !claim.spec().volume_name().is_empty()
}

impl Storage {
    /// Adds or changes a claim.
    pub fn set_claim(&mut self, claim: Arc<PersistentVolumeClaim>) {
        self.promises.observe_claim(&claim);
        self.claims.insert(key(&claim), claim);
    }
    /// Removes a claim.
    pub fn remove_claim(&mut self, claim: &PersistentVolumeClaim) {
        self.promises.forget_claim(claim);
        self.claims.remove(&key(claim));
    }
    /// Adds or changes a volume.
    pub fn set_volume(&mut self, object: Arc<PersistentVolume>) {
        let migrated = isopod_rules::csi_translation::translated(&object);
        let spec = migrated.as_deref().unwrap_or(&object).spec();
        let reach = spec.node_affinity().required().if_set().map(crate::node::terms);
        let is_reserved = object.spec().claim_ref().is_set();
        let name = object.name().to_owned();
        if binding::is_claimed(&object) {
            self.promises.forget_volume(&name);
        }
        self.volumes.insert(name, Volume { object, reach, is_reserved });
    }
    /// Removes a volume.
    pub fn remove_volume(&mut self, name: &str) {
        self.volumes.remove(name);
        self.promises.forget_volume(name);
    }
    /// Adds or changes a class.
    pub fn set_class(&mut self, class: Arc<StorageClass>) {
        let selector = |term: &TopologySelectorTerm| {
            let mut selector = LabelSelector::default();
            selector.requirements.extend(term.match_label_expressions().iter().map(|label| Requirement {
                key: label.key().to_owned(),
                operator: Operator::In(label.values().to_strings()),
            }));
            selector
        };
        let topologies = class.allowed_topologies().iter().map(selector).collect();
        let path = ClassPath::of_class(&class).ok().flatten();
        self.classes.insert(class.name().to_owned(), Class { object: class, topologies, path });
    }
    /// Removes a class.
    pub fn remove_class(&mut self, name: &str) {
        self.classes.remove(name);
    }

    fn claim(&self, pod: &PodInfo, wanted: &PodClaim) -> Option<&Arc<PersistentVolumeClaim>> {
        self.claims.get(&(pod.namespace().to_owned(), wanted.name.clone()))
    }
    fn class(&self, claim: &PersistentVolumeClaim) -> Option<&Class> {
        self.classes.get(class_of(claim)?)
    }
    fn check_provisionable(
        &self,
        claim: &PersistentVolumeClaim,
        node: &NodeInfo,
    ) -> Result<(), &'static str> {
        let found @ Class { object: class, topologies, path } = self.class(claim).ok_or(NO_VOLUME)?;
        let is_allowed = topologies.is_empty() || topologies.iter().any(|term| term.matches(&*node.labels));
        if !is_allowed || class.provisioner() == NO_PROVISIONER {
            return Err(NO_VOLUME);
        }
        if found.driver().is_none_or(|driver| self.csi.has_room(driver, class.name(), claim, node)) {
            Ok(())
        } else if path.is_some() && !self.csi.reaches(class.name(), node) {
            Err(NO_PATH)
        } else {
            Err(NOT_ENOUGH_STORAGE)
        }
    }

    /// The objects of the claims that a pod mounts, as far as they exist.
    pub fn claims_of<'a>(
        &'a self,
        pod: &'a PodInfo,
    ) -> impl Iterator<Item = (&'a PodClaim, &'a Arc<PersistentVolumeClaim>)> {
        pod.claims.iter().filter_map(|wanted| Some((wanted, self.claim(pod, wanted)?)))
    }
    /// The volume that a claim names, if it is there.
    pub fn volume_of(&self, claim: &PersistentVolumeClaim) -> Option<&Arc<PersistentVolume>> {
        self.volumes.get(claim.spec().volume_name()).map(|volume| &volume.object)
    }
    /// The pod's CSI volumes, each with its driver. An unprovisioned volume is identified by its claim.
    pub fn driver_volumes(&self, pod: &PodInfo) -> BTreeMap<String, String> {
        let volume = |claim: &Arc<PersistentVolumeClaim>| match self.volume_of(claim) {
            Some(volume) => driver_volume(volume),
            None => {
                let (namespace, name) = (claim.namespace(), claim.name());
                let driver =
                    isopod_rules::csi_translation::driver_of(self.class(claim)?.object.provisioner())
                        .to_owned();
                Some((format!("{driver}/{namespace}/{name}"), driver))
            }
        };
        let migrated = pod
            .volumes()
            .iter()
            .filter_map(|own| driver_volume(&isopod_rules::csi_translation::inline(own, pod.namespace())?));
        self.claims_of(pod).filter_map(|(_, claim)| volume(claim)).chain(migrated).collect()
    }
    /// Volumes of CSI drivers that are attached to a node, each with its driver.
    pub fn attached_volumes(&self, node: &str) -> BTreeMap<String, String> {
        let volumes = self.csi.attached(node).filter_map(|name| self.volumes.get(name));
        volumes.filter_map(|volume| driver_volume(&volume.object)).collect()
    }

    /// The requirements that a pod's claims place on its node.
    ///
    /// # Errors
    /// When no node can satisfy them.
    pub fn needs(&self, pod: &PodInfo) -> Result<VolumeRequirements<'_>, PvcError> {
        let mut needs = VolumeRequirements { storage: self, bound: Vec::new(), waiting: Vec::new() };
        let mut unbound = false;
        for wanted in &pod.claims {
            let name = &wanted.name;
            let Some(claim) = self.claim(pod, wanted) else {
                return Err(match wanted.ephemeral {
                    true => PvcError::EphemeralPending(name.clone()),
                    false => PvcError::NotFound(name.clone()),
                });
            };
            if wanted.ephemeral && claim.controller_uid() != Some(&pod.uid) {
                return Err(PvcError::NotOwner {
                    namespace: pod.namespace().to_owned(),
                    claim: name.clone(),
                    pod: pod.name().to_owned(),
                });
            }
            let volume = claim.spec().volume_name();
            if claim.status().phase() == PersistentVolumeClaimPhase::Lost {
                return Err(PvcError::Lost { claim: name.clone(), volume: volume.to_owned() });
            }
            if claim.metadata().is_deleting() {
                return Err(PvcError::Deleting(name.clone()));
            }
            if is_bound(claim) {
                // If the PV is not cached yet, its arrival wakes the pod.
                needs.bound.push(
                    self.volumes.get(volume).ok_or_else(|| PvcError::VolumeNotFound(volume.to_owned()))?,
                );
            } else if volume.is_empty() && self.class(claim).is_some_and(|class| waits_for_pod(&class.object))
            {
                needs.waiting.push(claim);
            } else {
                unbound = true;
            }
        }
        if unbound {
            return Err(PvcError::UnboundImmediate);
        }
        needs.waiting.sort_by_key(|claim| requested(claim));
        Ok(needs)
    }
}
