//! The phase of a PV, which follows from the PVC in its `claimRef`.
//!
//! A released PV is deleted by its provisioner or CSI driver. Unlike upstream, the controller manager does not delete
//! `hostPath` directories on its own machine: such a PV becomes Failed.

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};

use super::{
    BY_CONTROLLER, IN_TREE, MIGRATED_TO, PROVISIONED_BY, event_plan, hand_over, has, phase_of, write,
};
use crate::meta::{Meta, reference};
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
    let held = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    let Some(held) = held.filter(|held| !held.uid.as_deref().unwrap_or_default().is_empty()) else {
        return phase(volume, "Available");
    };
    let Some(claim) = claim.filter(|claim| Some(claim.uid()) == held.uid.as_deref()) else {
        return release(volume)
            .map_or_else(Plan::nothing, |action| write(action.guarded(claim_is_gone(held))));
    };
    match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default() {
        "" => check_volume_mode(volume, claim),
        name if name == volume.name() => phase(volume, "Bound"),
        _ if has(volume, PROVISIONED_BY) && policy(volume) == "Delete" => {
            release(volume).map_or_else(Plan::nothing, write)
        }
        _ => write(unbind(volume)),
    }
}

/// Removes the in-tree deletion finalizer once a CSI driver deletes the storage, or the storage is to be kept.
fn drop_obsolete_finalizer(volume: &PersistentVolume) -> Option<Action> {
    let at = volume.metadata.finalizers.as_ref()?.iter().position(|name| name == IN_TREE_DELETION)?;
    let is_in_tree = volume.annotations().get(PROVISIONED_BY)?.starts_with(IN_TREE);
    if !is_in_tree || !has(volume, MIGRATED_TO) && policy(volume) == "Delete" {
        return None;
    }
    let mut changed = volume.clone();
    changed.metadata.finalizers.get_or_insert_default().remove(at);
    Some(Action::update(&changed))
}

/// Confirms the deletion of the PVC in a `claimRef` with a live read: a stale cache would otherwise cause data loss.
pub(super) fn claim_is_gone(held: &ObjectReference) -> Guard {
    Guard {
        target: Target {
            namespace: held.namespace.clone(),
            name: held.name.clone().unwrap_or_default(),
            resource: Resource::of::<PersistentVolumeClaim>(),
        },
        uid: held.uid.clone().unwrap_or_default(),
        gone: true,
    }
}

pub(super) fn policy(volume: &PersistentVolume) -> &str {
    volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or_default()
}

/// Reports a pre-bound pair that cannot be bound because one is a raw block volume.
fn check_volume_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Plan {
    let offered = volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    let requested = claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref());
    if (offered == Some("Block")) == (requested == Some("Block")) {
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
    let held = &mut changed.spec.get_or_insert_default().claim_ref;
    if changed.metadata.annotations.as_mut().and_then(|all| all.remove(BY_CONTROLLER)).is_some() {
        *held = None;
    } else if let Some(held) = held {
        held.uid = None;
    }
    Action::update(&changed)
}

fn phase(volume: &PersistentVolume, phase: &str) -> Plan {
    if phase_of(volume) == phase { Plan::nothing() } else { write(set_phase(volume, phase, None)) }
}

pub(super) fn set_phase(volume: &PersistentVolume, phase: &str, message: Option<String>) -> Action {
    let mut changed = volume.clone();
    let status = changed.status.get_or_insert_default();
    (status.phase, status.message) = (Some(phase.to_owned()), message);
    Action::update_status(&changed)
}

/// Marks the PV as Released, or as Failed if nothing can apply its reclaim policy.
fn release(volume: &PersistentVolume) -> Option<Action> {
    match (phase_of(volume), reclaim_failure(volume)) {
        ("Failed", _) | ("Released", None) => None,
        (_, None) => Some(set_phase(volume, "Released", None)),
        (_, Some((reason, text))) => {
            let event = Event::warning(reference(volume), reason, text.clone());
            Some(set_phase(volume, "Failed", Some(text)).ok_event(event))
        }
    }
}

pub(super) fn can_be_recycled(volume: &PersistentVolume) -> bool {
    volume.spec.as_ref().is_some_and(|spec| spec.nfs.is_some() || spec.host_path.is_some())
}

/// The reason and message of the event for a reclaim policy that nothing implements.
fn reclaim_failure(volume: &PersistentVolume) -> Option<(&'static str, String)> {
    let provisioner = volume.annotations().get(PROVISIONED_BY).filter(|name| !name.is_empty());
    match (policy(volume), provisioner) {
        _ if has(volume, MIGRATED_TO) => None,
        ("Recycle", _) if !can_be_recycled(volume) => {
            Some(("VolumeFailedRecycle", "No recycler plugin found for the volume!".to_owned()))
        }
        ("Delete", Some(name)) if name.starts_with(IN_TREE) => {
            Some(("VolumeFailedDelete", format!("no volume plugin matched name: {name}")))
        }
        ("Delete", None) if volume.spec.as_ref().is_some_and(|spec| spec.csi.is_none()) => {
            let name = volume.name();
            let text = format!(
                "error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched"
            );
            Some(("VolumeFailedDelete", text))
        }
        _ => None,
    }
}
