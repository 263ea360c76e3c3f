//! The PersistentVolume controller: binds PVCs to PVs and releases PVs whose PVC is deleted.
//!
//! Binding takes one write at a time: the PV references the PVC, the PVC references the PV, then each status becomes
//! Bound. Every step derives from stored state, so an interrupted binding resumes. Matches upstream's
//! pkg/controller/volume/persistentvolume; provisioners, including the built-in one, create and delete the volumes.

use std::sync::Arc;

use isopod_api::volumes::{
    SELECTED_NODE, choose, class_of, default_class, is_reserved_for, mismatch, waits_for_pod,
};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

use crate::meta::{Meta, reference, set_annotation};
use crate::plan::{Action, Event, Guard, Object, Plan, Target};

/// The PVC annotation for a completed binding. If its PV is missing afterwards, the PVC is Lost.
const COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The PVC or PV annotation that says that this controller made the binding, and may undo it.
const BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// PV annotation that names the provisioner that created it and will delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// PVC annotation that names the provisioner that should create its volume.
pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const PROVISIONER_BETA: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// The PVC or PV annotation with the CSI driver that replaces its in-tree provisioner.
const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
/// The provisioner of StorageClasses with static PVs only.
const NOBODY: &str = "kubernetes.io/no-provisioner";

fn has(object: &impl Meta, annotation: &str) -> bool {
    object.annotations().contains_key(annotation)
}

fn told<K: Object>(object: &K, warning: bool, reason: &'static str, message: impl Into<String>) -> Plan {
    let mut plan = Plan::nothing();
    let about = reference(object);
    plan.note(if warning {
        Event::warning(about, reason, message)
    } else {
        Event::normal(about, reason, message)
    });
    plan
}

/// Annotates an object that names an in-tree provisioner with the CSI driver that replaces it.
fn hand_over<K: Object + Clone>(object: &K, named_by: &str) -> Option<Plan> {
    let provisioner = object.annotations().get(named_by)?;
    let driver = isopod_csi_translation::driver_of(provisioner);
    if driver == provisioner || object.annotations().get(MIGRATED_TO).is_some_and(|told| told == driver) {
        return None;
    }
    let mut changed = object.clone();
    set_annotation(changed.metadata_mut(), MIGRATED_TO, driver);
    Some(write(Action::update(&changed)))
}

fn write(action: Action) -> Plan {
    let mut plan = Plan::nothing();
    plan.push(action);
    plan
}

/// Reconciles one PVC.
pub fn claim(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    classes: &[Arc<StorageClass>],
) -> Plan {
    if let Some(plan) = hand_over(claim, PROVISIONER) {
        return plan;
    }
    let spec = claim.spec.clone().unwrap_or_default();
    let completed = has(claim, COMPLETED);
    let Some(name) = spec.volume_name.filter(|name| !name.is_empty()) else {
        if completed {
            return lose(
                claim,
                "ClaimLost",
                "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
            );
        }
        return if claim.deleting() { Plan::nothing() } else { look_for_volume(claim, volumes, classes) };
    };
    let Some(volume) = volumes.iter().find(|volume| volume.name() == name) else {
        // A PV that the user pre-bound the claim to may still be created.
        return match completed {
            true => lose(
                claim,
                "ClaimLost",
                "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
            ),
            false => Plan::nothing(),
        };
    };
    let taken = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_some());
    if is_reserved_for(volume, claim) {
        return bind(claim, volume);
    }
    match (taken, completed) {
        (true, true) => {
            let text = "Two claims are bound to the same volume, this one is bound incorrectly";
            lose(claim, "ClaimMisbound", text)
        }
        (true, false) => {
            told(claim, true, "FailedBinding", format!("volume {name:?} already bound to a different claim."))
        }
        (false, false) if volume.deleting() => told(
            claim,
            true,
            "VolumeMismatch",
            format!("Cannot bind to requested volume {name:?}: the volume is marked for deletion {name:?}"),
        ),
        (false, _) => match mismatch(volume, claim) {
            Some(why) if !completed => told(
                claim,
                true,
                "VolumeMismatch",
                format!("Cannot bind to requested volume {name:?}: {why}"),
            ),
            _ => bind(claim, volume),
        },
    }
}

fn look_for_volume(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    classes: &[Arc<StorageClass>],
) -> Plan {
    let wanted = class_of(claim);
    if wanted.is_none()
        && let Some(class) = default_class(classes)
    {
        let mut changed = claim.clone();
        changed.spec.get_or_insert_default().storage_class_name = Some(class.name().to_owned());
        return write(Action::update(&changed));
    }
    let name = wanted.unwrap_or_default();
    let class = classes.iter().find(|class| class.name() == name);
    let waits = class.is_some_and(|class| waits_for_pod(class));
    // With `WaitForFirstConsumer`, the scheduler selects and reserves a PV that the pod's node can access.
    if let Some(volume) = choose(volumes.iter(), claim, !waits, |_| true) {
        return bind(claim, volume);
    }
    if waits && !has(claim, SELECTED_NODE) {
        let text = "waiting for first consumer to be created before binding";
        return told(claim, false, "WaitForFirstConsumer", text);
    }
    match class {
        Some(class) if class.provisioner != NOBODY => {
            ask_for_volume(claim, isopod_csi_translation::driver_of(&class.provisioner))
        }
        None if !name.is_empty() => {
            let text = format!("storageclass.storage.k8s.io {name:?} not found");
            told(claim, true, "ProvisioningFailed", text)
        }
        _ => {
            let text = "no persistent volumes available for this claim and no storage class is set";
            told(claim, false, "FailedBinding", text)
        }
    }
}

fn ask_for_volume(claim: &PersistentVolumeClaim, provisioner: &str) -> Plan {
    if claim.annotations().get(PROVISIONER).is_some_and(|asked| asked == provisioner) {
        return Plan::nothing();
    }
    let mut changed = claim.clone();
    for name in [PROVISIONER, PROVISIONER_BETA] {
        set_annotation(&mut changed.metadata, name, provisioner);
    }
    let text = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
         system administrator. If volume creation is delayed, please verify that the provisioner is running and \
         correctly registered."
    );
    let event = Event::normal(reference(claim), "ExternalProvisioning", text);
    write(Action::update(&changed).ok_event(event))
}

/// The next write that binds the two; none if the binding is complete.
fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let held = volume.spec.as_ref().and_then(|spec| spec.claim_ref.clone());
    if held.as_ref().is_none_or(|held| held.uid.as_deref().unwrap_or_default().is_empty()) {
        let mut changed = volume.clone();
        if held.is_none() {
            set_annotation(&mut changed.metadata, BY_CONTROLLER, "yes");
        }
        changed.spec.get_or_insert_default().claim_ref = Some(ObjectReference {
            resource_version: claim.metadata.resource_version.clone(),
            ..reference(claim)
        });
        return write(Action::update(&changed));
    }
    let named = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default();
    if named != volume.name() || !has(claim, COMPLETED) {
        let mut changed = claim.clone();
        if named.is_empty() {
            set_annotation(&mut changed.metadata, BY_CONTROLLER, "yes");
        }
        set_annotation(&mut changed.metadata, COMPLETED, "yes");
        changed.spec.get_or_insert_default().volume_name = Some(volume.name().to_owned());
        return write(Action::update(&changed));
    }
    let status = claim.status.clone().unwrap_or_default();
    if status.phase.as_deref() == Some("Bound") {
        return Plan::nothing();
    }
    let spec = volume.spec.clone().unwrap_or_default();
    let mut changed = claim.clone();
    let status = changed.status.get_or_insert_default();
    status.phase = Some("Bound".into());
    status.access_modes = spec.access_modes;
    status.capacity = spec.capacity;
    status.current_volume_attributes_class_name = spec.volume_attributes_class_name;
    write(Action::update_status(&changed))
}

fn lose(claim: &PersistentVolumeClaim, reason: &'static str, text: &str) -> Plan {
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
        return Plan::nothing();
    }
    let mut changed = claim.clone();
    changed.status.get_or_insert_default().phase = Some("Lost".into());
    write(Action::update_status(&changed).ok_event(Event::warning(reference(claim), reason, text)))
}

/// Reconciles one PV. `claim` is the PVC with the name in its `claimRef`.
pub fn volume(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    if let Some(plan) = hand_over(volume, PROVISIONED_BY) {
        return plan;
    }
    let spec = volume.spec.clone().unwrap_or_default();
    let Some(held) = spec.claim_ref.filter(|held| !held.uid.as_deref().unwrap_or_default().is_empty()) else {
        return phase(volume, "Available", None);
    };
    let delete = spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    let Some(claim) = claim.filter(|claim| Some(claim.uid()) == held.uid.as_deref()) else {
        let gone = Guard {
            target: Target {
                namespace: held.namespace.clone(),
                name: held.name.clone().unwrap_or_default(),
                resource: crate::plan::Resource::of::<PersistentVolumeClaim>(),
            },
            uid: held.uid.clone().unwrap_or_default(),
            gone: true,
        };
        if delete && !has(volume, PROVISIONED_BY) {
            return fail(volume, gone);
        }
        return phase(volume, "Released", Some(gone));
    };
    match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default() {
        // The claim is about to be bound to it.
        "" => Plan::nothing(),
        name if name == volume.name() => phase(volume, "Bound", None),
        _ if has(volume, PROVISIONED_BY) && delete => phase(volume, "Released", None),
        _ if has(volume, BY_CONTROLLER) => {
            let mut changed = volume.clone();
            changed.metadata.annotations.get_or_insert_default().remove(BY_CONTROLLER);
            changed.spec.get_or_insert_default().claim_ref = None;
            write(Action::update(&changed))
        }
        _ => Plan::nothing(),
    }
}

fn phase_of(volume: &PersistentVolume) -> &str {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Updates the phase if it changed. A released PV is reclaimed by its provisioner or an administrator, so the claim's
/// deletion is confirmed with a live read: a stale cache would otherwise cause data loss.
fn phase(volume: &PersistentVolume, phase: &str, gone: Option<Guard>) -> Plan {
    if phase_of(volume) == phase || phase_of(volume) == "Failed" && phase == "Released" {
        return Plan::nothing();
    }
    let mut changed = volume.clone();
    let status = changed.status.get_or_insert_default();
    status.phase = Some(phase.to_owned());
    status.message = None;
    let action = Action::update_status(&changed);
    write(match gone {
        Some(gone) => action.guarded(gone),
        None => action,
    })
}

fn fail(volume: &PersistentVolume, gone: Guard) -> Plan {
    if phase_of(volume) == "Failed" {
        return Plan::nothing();
    }
    let name = volume.name();
    let text = format!(
        "error getting deleter volume plugin for volume {name:?}: no deletable volume plugin matched"
    );
    let mut changed = volume.clone();
    let status = changed.status.get_or_insert_default();
    status.phase = Some("Failed".into());
    status.message = Some(text.clone());
    let event = Event::warning(reference(volume), "VolumeFailedDelete", text);
    write(Action::update_status(&changed).guarded(gone).ok_event(event))
}

#[cfg(test)]
mod tests;
