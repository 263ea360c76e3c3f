//! The phase of a PV, which follows from the PVC in its `claimRef`.
//!
//! A released PV is deleted by its provisioner or CSI driver. Unlike upstream, the controller manager does not delete
//! `hostPath` directories on its own machine: such a PV becomes Failed.

use isopod_api::kind::ApiObject;
use isopod_api::view::core::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeMode, PersistentVolumePhase,
    PersistentVolumeReclaimPolicy, PersistentVolumeSpec, PersistentVolumeStatus,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{OneOf, View};

use super::{
    BY_CONTROLLER, IN_TREE, MIGRATED_TO, PROVISIONED_BY, event_plan, hand_over, has, phase_of, write,
};
use crate::meta::{non_empty, reference};
use crate::plan::{Action, Event, Guard, Plan, Resource, Target};

/// The finalizer with which upstream's controller manager keeps a PV until an in-tree plugin has deleted its storage.
const IN_TREE_DELETION: &str = "kubernetes.io/pv-controller";

/// Reconciles one PV. `claim` is the PVC with the name in its `claimRef`.
pub fn volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    if let Some(plan) = hand_over(volume, &[PROVISIONED_BY]) {
        return plan;
    }
    if let Some(action) = drop_obsolete_finalizer(volume) {
        return write(action);
    }
    let held = volume.spec().claim_ref();
    if held.uid().is_empty() {
        return phase(volume, PersistentVolumePhase::Available);
    }
    let Some(claim) = claim.filter(|claim| claim.uid() == held.uid()) else {
        return release(volume)
            .map_or_else(Plan::nothing, |action| write(action.guarded(claim_is_gone(held))));
    };
    match claim.spec().volume_name() {
        "" => check_volume_mode(volume, claim),
        name if name == volume.name() => phase(volume, PersistentVolumePhase::Bound),
        _ if has(volume, PROVISIONED_BY) && policy(volume) == PersistentVolumeReclaimPolicy::Delete => {
            release(volume).map_or_else(Plan::nothing, write)
        }
        _ => write(unbind(volume)),
    }
}

/// Removes the in-tree deletion finalizer once a CSI driver deletes the storage, or the storage is to be kept.
fn drop_obsolete_finalizer(volume: &PersistentVolume) -> Option<Action> {
    let at = volume.finalizers().iter().position(|name| name == IN_TREE_DELETION)?;
    let is_in_tree = volume.annotations().get(PROVISIONED_BY)?.starts_with(IN_TREE);
    if !is_in_tree || !has(volume, MIGRATED_TO) && policy(volume) == PersistentVolumeReclaimPolicy::Delete {
        return None;
    }
    let mut changed = volume.clone();
    let mut finalizers = volume.finalizers().to_vec();
    finalizers.remove(at);
    changed.metadata_mut().set(ObjectMeta::FINALIZERS, finalizers);
    Some(Action::update(&changed))
}

/// Confirms the deletion of the PVC in a `claimRef` with a live read: a stale cache would otherwise cause data loss.
pub(super) fn claim_is_gone(held: &ObjectReference) -> Guard {
    Guard {
        target: Target {
            namespace: non_empty(held.namespace()),
            name: held.name().to_owned(),
            resource: Resource::of::<PersistentVolumeClaim>(),
        },
        uid: held.uid().to_owned(),
        gone: true,
    }
}

pub(super) fn policy(volume: &PersistentVolume) -> &OneOf<PersistentVolumeReclaimPolicy> {
    volume.spec().persistent_volume_reclaim_policy()
}

/// Reports a pre-bound pair that cannot be bound because one is a raw block volume.
fn check_volume_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    let (offered, requested) = (volume.spec().volume_mode(), claim.spec().volume_mode());
    if (offered == PersistentVolumeMode::Block) == (requested == PersistentVolumeMode::Block) {
        return Plan::nothing();
    }
    let (pv, pvc, cause) = (volume.name(), claim.name(), "due to incompatible volumeMode.");
    let text = format!("Cannot bind PersistentVolume to requested PersistentVolumeClaim {pvc:?} {cause}");
    let mut plan = event_plan(volume, true, "VolumeMismatch", text);
    let text = format!("Cannot bind PersistentVolume {pv:?} to requested PersistentVolumeClaim {cause}");
    plan.note(Event::warning(reference(claim), "VolumeMismatch", text));
    plan
}

/// Frees a PV. A user's pre-binding stays, for a later PVC of that name.
pub(super) fn unbind(volume: &PersistentVolume) -> Action {
    let mut changed = volume.clone();
    if has(volume, BY_CONTROLLER) {
        changed.metadata_mut().annotations_mut().remove_key(BY_CONTROLLER);
        changed.spec_mut().remove(PersistentVolumeSpec::CLAIM_REF);
    } else if let Some(held) = changed.spec_mut().field_mut(PersistentVolumeSpec::CLAIM_REF) {
        held.remove(ObjectReference::UID);
    }
    Action::update(&changed)
}

fn phase(volume: &PersistentVolume, phase: PersistentVolumePhase) -> Plan {
    if phase_of(volume) == phase { Plan::nothing() } else { write(set_phase(volume, phase, None)) }
}

pub(super) fn set_phase(
    volume: &PersistentVolume,
    phase: PersistentVolumePhase,
    message: Option<String>,
) -> Action {
    let mut changed = volume.clone();
    let status = changed.status_mut();
    status.set(PersistentVolumeStatus::PHASE, phase).set(PersistentVolumeStatus::MESSAGE, message);
    Action::update_status(&changed)
}

/// Marks the PV as Released, or as Failed if nothing can apply its reclaim policy.
fn release(volume: &PersistentVolume) -> Option<Action> {
    match (phase_of(volume).get(), reclaim_failure(volume)) {
        (Some(PersistentVolumePhase::Failed), _) | (Some(PersistentVolumePhase::Released), None) => None,
        (_, None) => Some(set_phase(volume, PersistentVolumePhase::Released, None)),
        (_, Some((reason, text))) => {
            let event = Event::warning(reference(volume), reason, text.clone());
            Some(set_phase(volume, PersistentVolumePhase::Failed, Some(text)).ok_event(event))
        }
    }
}

pub(super) fn can_be_recycled(volume: &PersistentVolume) -> bool {
    volume.spec().nfs().is_set() || volume.spec().host_path().is_set()
}

/// The reason and message of the event for a reclaim policy that nothing implements.
fn reclaim_failure(volume: &PersistentVolume) -> Option<(&'static str, String)> {
    let provisioner = volume.annotations().get(PROVISIONED_BY).filter(|name| !name.is_empty());
    match (policy(volume).get(), provisioner) {
        _ if has(volume, MIGRATED_TO) => None,
        (Some(PersistentVolumeReclaimPolicy::Recycle), _) if !can_be_recycled(volume) => {
            Some(("VolumeFailedRecycle", "No recycler plugin found for the volume!".to_owned()))
        }
        (Some(PersistentVolumeReclaimPolicy::Delete), Some(name)) if name.starts_with(IN_TREE) => {
            Some(("VolumeFailedDelete", format!("no volume plugin matched name: {name}")))
        }
        (Some(PersistentVolumeReclaimPolicy::Delete), None) if !volume.spec().csi().is_set() => {
            let name = volume.name();
            let text = format!(
                "error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched"
            );
            Some(("VolumeFailedDelete", text))
        }
        _ => None,
    }
}
