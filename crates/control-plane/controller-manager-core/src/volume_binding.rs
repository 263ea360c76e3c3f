//! The PersistentVolume controller: binds PVCs to PVs and releases PVs whose PVC is deleted.
//!
//! Binding takes one write at a time: the PV references the PVC, the PVC references the PV, then the PV and last the
//! PVC become Bound. Every step derives from stored state, so an interrupted binding resumes. Matches upstream's
//! pkg/controller/volume/persistentvolume; provisioners, including the built-in one, create and delete the volumes.
//!
//! Unlike upstream, a bound PVC whose PV names it without a UID is bound again instead of becoming Lost, so that
//! reapplying a PV's manifest does no harm. A PV that is pre-bound to a PVC wins even over a free one with fewer access
//! modes, since it is reserved for that PVC.

mod pending;
pub mod recycle;
mod volume;

use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::quantity::Quantity;
use isopod_api::view::core::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, PersistentVolumeClaimSpec,
    PersistentVolumeClaimStatus, PersistentVolumePhase, PersistentVolumeSpec, Pod,
};
use isopod_api::view::storage::StorageClass;
use isopod_api::view::{OneOf, View};
use isopod_rules::volumes::{PROVISIONED_BY, is_reserved_for, mismatch};

use crate::meta::{non_empty, reference, set_annotation};
use crate::plan::{Action, Event, Plan};

pub use volume::volume;

/// The PVC annotation for a completed binding. If its PV is missing afterwards, the PVC is Lost.
const COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The PVC or PV annotation that says that this controller made the binding, and may undo it.
const BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// PVC annotation that names the provisioner that should create its volume.
pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
const PROVISIONER_BETA: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// The PVC or PV annotation with the CSI driver that replaces its in-tree provisioner.
const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
/// The PV annotation with its capacity before an expansion that the node has not finished.
const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
/// The prefix of the names of in-tree volume plugins.
const IN_TREE: &str = "kubernetes.io/";
/// How often the reason why a binding waits is reported again, because events expire.
const RESYNC: Duration = Duration::from_secs(15);

fn has(object: &impl BuiltInKind, annotation: &str) -> bool {
    object.annotations().contains_key(annotation)
}

/// Reports why a binding waits.
fn event_plan<K: BuiltInKind>(
    object: &K,
    warning: bool,
    reason: &'static str,
    message: impl Into<String>,
) -> Plan {
    let mut plan = Plan::nothing();
    let about = reference(object);
    plan.note(if warning {
        Event::warning(about, reason, message)
    } else {
        Event::normal(about, reason, message)
    });
    plan.requeue(RESYNC);
    plan
}

/// Keeps the annotation with the CSI driver that replaces an object's in-tree provisioner up to date. The first of the
/// annotations `named_by` that is set names the provisioner.
fn hand_over<K: BuiltInKind>(object: &K, named_by: &[&str]) -> Option<Plan> {
    let provisioner = named_by.iter().find_map(|name| object.annotations().get(name))?;
    let driver =
        Some(isopod_rules::csi_translation::driver_of(provisioner)).filter(|driver| *driver != provisioner);
    if object.annotations().get(MIGRATED_TO) == driver {
        return None;
    }
    let mut changed = object.clone();
    match driver {
        Some(driver) => set_annotation(changed.meta_mut(), MIGRATED_TO, driver),
        None => drop(changed.meta_mut().annotations_mut().remove_key(MIGRATED_TO)),
    }
    Some(write(Action::update(&changed)))
}

fn write(action: Action) -> Plan {
    let mut plan = Plan::nothing();
    plan.push(action);
    plan
}

/// Reconciles one PVC. `volumes` must have the PV that it names, or else all PVs. `pods` are those that name it.
pub fn claim(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    classes: &[Arc<StorageClass>],
    pods: &[Arc<Pod>],
) -> Plan {
    if let Some(plan) = hand_over(claim, &[PROVISIONER, PROVISIONER_BETA]) {
        return plan;
    }
    let mut plan = next_step(claim, volumes, classes, pods);
    // Removing the annotation is how an administrator makes a Lost PVC wait for a new PV.
    let phase = claim.status().phase().get();
    if !has(claim, COMPLETED)
        && matches!(phase, Some(PersistentVolumeClaimPhase::Bound | PersistentVolumeClaimPhase::Lost))
        && plan.actions().next().is_none()
    {
        plan.push(set_unbound(claim, PersistentVolumeClaimPhase::Pending));
    }
    plan
}

fn next_step(
    claim: &PersistentVolumeClaim,
    volumes: &[Arc<PersistentVolume>],
    classes: &[Arc<StorageClass>],
    pods: &[Arc<Pod>],
) -> Plan {
    let spec = claim.spec();
    let completed = has(claim, COMPLETED);
    let Some(name) = non_empty(spec.volume_name()) else {
        if completed {
            return mark_lost(
                claim,
                "ClaimLost",
                "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
            );
        }
        if claim.deleting() {
            return Plan::nothing();
        }
        return match pending::find_volume(claim, volumes, classes) {
            Some(volume) => bind(claim, volume),
            None => pending::wait(claim, classes, pods),
        };
    };
    let Some(volume) = volumes.iter().find(|volume| volume.name() == name) else {
        // A PV that the user pre-bound the claim to may still be created.
        return match completed {
            true => mark_lost(
                claim,
                "ClaimLost",
                "Bound claim has lost its PersistentVolume. Data on the volume is lost!",
            ),
            false => Plan::nothing(),
        };
    };
    let taken = volume.spec().claim_ref().is_set();
    if is_reserved_for(volume, claim) {
        return bind(claim, volume);
    }
    match (taken, completed) {
        (true, true) => {
            let text = "Two claims are bound to the same volume, this one is bound incorrectly";
            mark_lost(claim, "ClaimMisbound", text)
        }
        (true, false) => event_plan(
            claim,
            true,
            "FailedBinding",
            format!("volume {name:?} already bound to a different claim."),
        ),
        (false, false) if volume.deleting() => event_plan(
            claim,
            true,
            "VolumeMismatch",
            format!("Cannot bind to requested volume {name:?}: the volume is marked for deletion {name:?}"),
        ),
        (false, _) => match mismatch(volume, claim) {
            Some(why) if !completed => event_plan(
                claim,
                true,
                "VolumeMismatch",
                format!("Cannot bind to requested volume {name:?}: {why}"),
            ),
            _ => bind(claim, volume),
        },
    }
}

/// The next write that binds the two; none if the binding is complete.
fn bind(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let held = volume.spec().claim_ref();
    if held.uid().is_empty() {
        // Its provisioner may delete a Released PV at any time, so it must become Available first.
        if phase_of(volume) == PersistentVolumePhase::Released {
            let mut plan = Plan::nothing();
            plan.requeue(RESYNC);
            return plan;
        }
        let mut changed = volume.clone();
        if !held.is_set() {
            set_annotation(changed.metadata_mut(), BY_CONTROLLER, "yes");
        }
        changed.spec_mut().set(PersistentVolumeSpec::CLAIM_REF, reference(claim));
        return write(Action::update(&changed));
    }
    let named = claim.spec().volume_name();
    if named != volume.name() || !has(claim, COMPLETED) {
        let mut changed = claim.clone();
        if named.is_empty() {
            set_annotation(changed.metadata_mut(), BY_CONTROLLER, "yes");
        }
        set_annotation(changed.metadata_mut(), COMPLETED, "yes");
        changed.spec_mut().set(PersistentVolumeClaimSpec::VOLUME_NAME, volume.name());
        return write(Action::update(&changed));
    }
    mark_bound(claim, volume)
}

/// Updates the status of a PVC from its PV.
fn mark_bound(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let spec = volume.spec();
    let mut changed = claim.clone();
    let status = changed.status_mut();
    status.set(PersistentVolumeClaimStatus::ACCESS_MODES, spec.access_modes());
    status.set(PersistentVolumeClaimStatus::PHASE, PersistentVolumeClaimPhase::Bound);
    let before = claim.status().phase();
    if before != PersistentVolumeClaimPhase::Bound {
        // Only a Bound PV is protected from deletion.
        if phase_of(volume) != PersistentVolumePhase::Bound {
            return Plan::nothing();
        }
        status.set(PersistentVolumeClaimStatus::CAPACITY, spec.capacity());
        // The smaller capacity makes the kubelet finish the expansion.
        let unexpanded = volume.annotations().get(PRE_RESIZE_CAPACITY);
        if let Some(size) = unexpanded.filter(|size| size.parse::<Quantity>().is_ok()) {
            status.capacity_mut().insert("storage", size);
        }
    }
    // After the first binding, the field belongs to the driver's resizer.
    if !before.is_set() || before == PersistentVolumeClaimPhase::Pending {
        status.set(
            PersistentVolumeClaimStatus::CURRENT_VOLUME_ATTRIBUTES_CLASS_NAME,
            spec.volume_attributes_class_name(),
        );
    }
    if changed.status() == claim.status() { Plan::nothing() } else { write(Action::update_status(&changed)) }
}

fn mark_lost(claim: &PersistentVolumeClaim, reason: &'static str, text: &str) -> Plan {
    if claim.status().phase() == PersistentVolumeClaimPhase::Lost {
        return Plan::nothing();
    }
    write(set_unbound(claim, PersistentVolumeClaimPhase::Lost).ok_event(Event::warning(
        reference(claim),
        reason,
        text,
    )))
}

fn set_unbound(claim: &PersistentVolumeClaim, phase: PersistentVolumeClaimPhase) -> Action {
    let mut changed = claim.clone();
    let status = changed.status_mut();
    status.set(PersistentVolumeClaimStatus::PHASE, phase);
    status.remove(PersistentVolumeClaimStatus::ACCESS_MODES);
    status.remove(PersistentVolumeClaimStatus::CAPACITY);
    status.remove(PersistentVolumeClaimStatus::CURRENT_VOLUME_ATTRIBUTES_CLASS_NAME);
    Action::update_status(&changed)
}

fn phase_of(volume: &PersistentVolume) -> &OneOf<PersistentVolumePhase> {
    volume.status().phase()
}

#[cfg(test)]
mod tests;
