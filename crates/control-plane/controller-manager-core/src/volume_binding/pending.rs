//! PVCs that name no volume: the choice of an existing PV, the request for a new one, and the reasons for waiting.

use std::collections::BTreeSet;
use std::sync::Arc;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec, Pod,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::storage::StorageClass;
use isopod_rules::classes::{class_of, default_class};
use isopod_rules::volumes::{SELECTED_NODE, choose, is_reserved_for, mismatch, waits_for_pod};

use super::{IN_TREE, PROVISIONER, PROVISIONER_BETA, event_plan, has, write};
use crate::meta::set_annotation;
use crate::plan::{Action, Plan};
use crate::pods;

fn class<'a>(claim: &PersistentVolumeClaim, classes: &'a [Arc<StorageClass>]) -> Option<&'a StorageClass> {
    classes.iter().map(Arc::as_ref).find(|class| Some(class.name()) == class_of(claim))
}

/// The PV that is pre-bound to the PVC, or else the match with the fewest access modes and then the least capacity,
/// which leaves shareable PVs to the PVCs that need them.
pub(super) fn find_volume<'a>(
    claim: &PersistentVolumeClaim,
    volumes: &'a [Arc<PersistentVolume>],
    classes: &[Arc<StorageClass>],
) -> Option<&'a Arc<PersistentVolume>> {
    let is_pre_bound = |volume: &&Arc<PersistentVolume>| {
        is_reserved_for(volume, claim) && !volume.deleting() && matches_in_any_class(volume, claim)
    };
    if let Some(volume) = volumes.iter().find(is_pre_bound) {
        return Some(volume);
    }
    // With `WaitForFirstConsumer`, the scheduler selects and reserves a PV that the pod's node can access.
    if class(claim, classes).is_some_and(waits_for_pod) {
        return None;
    }
    let modes = |volume: &PersistentVolume| volume.spec().access_modes().len();
    let counts: BTreeSet<usize> = volumes.iter().map(|volume| modes(volume)).collect();
    counts.into_iter().find_map(|count| {
        choose(volumes.iter().filter(|volume| modes(volume) == count), claim, true, |_| true)
    })
}

/// Whether the PV would match if it had the PVC's StorageClass.
fn matches_in_any_class(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let mut volume = volume.clone();
    // The legacy annotation would override the field.
    volume.metadata_mut().remove(ObjectMeta::ANNOTATIONS);
    volume.spec_mut().set(PersistentVolumeSpec::STORAGE_CLASS_NAME, class_of(claim));
    mismatch(&volume, claim).is_none()
}

/// The next step for a PVC that no PV matches.
pub(super) fn wait(claim: &PersistentVolumeClaim, classes: &[Arc<StorageClass>], pods: &[Arc<Pod>]) -> Plan {
    if class_of(claim).is_none()
        && let Some(class) = default_class(classes)
    {
        let mut changed = claim.clone();
        changed.spec_mut().set(PersistentVolumeClaimSpec::STORAGE_CLASS_NAME, class.name());
        return write(Action::update(&changed));
    }
    match (class(claim, classes), class_of(claim).unwrap_or_default()) {
        (Some(class), _) if waits_for_pod(class) && !has(claim, SELECTED_NODE) => wait_for_pods(claim, pods),
        (Some(class), _) => provision(claim, isopod_rules::csi_translation::driver_of(class.provisioner())),
        (None, "") => {
            let text = "no persistent volumes available for this claim and no storage class is set";
            event_plan(claim, false, "FailedBinding", text)
        }
        (None, name) => event_plan(
            claim,
            true,
            "ProvisioningFailed",
            format!("storageclass.storage.k8s.io {name:?} not found"),
        ),
    }
}

fn wait_for_pods(claim: &PersistentVolumeClaim, pods: &[Arc<Pod>]) -> Plan {
    let unscheduled = pods.iter().filter(|pod| pods::node(pod).is_empty() && pods::is_active(pod));
    let mut names: Vec<&str> = unscheduled.map(|pod| pod.name()).collect();
    names.sort_unstable();
    let noun = match names.len() {
        0 => {
            let text = "waiting for first consumer to be created before binding";
            return event_plan(claim, false, "WaitForFirstConsumer", text);
        }
        1 => "pod",
        _ => "pods",
    };
    event_plan(
        claim,
        false,
        "WaitForPodScheduled",
        format!("waiting for {noun} {} to be scheduled", names.join(",")),
    )
}

fn provision(claim: &PersistentVolumeClaim, provisioner: &str) -> Plan {
    if provisioner.starts_with(IN_TREE) {
        let text = format!("no volume plugin matched name: {provisioner}");
        return event_plan(claim, true, "ProvisioningFailed", text);
    }
    if claim.annotations().get(PROVISIONER).is_none_or(|asked| asked != provisioner) {
        let mut changed = claim.clone();
        for name in [PROVISIONER, PROVISIONER_BETA] {
            set_annotation(changed.metadata_mut(), name, provisioner);
        }
        return write(Action::update(&changed));
    }
    let text = format!(
        "Waiting for a volume to be created either by the external provisioner '{provisioner}' or manually by the \
         system administrator. If volume creation is delayed, please verify that the provisioner is running and \
         correctly registered."
    );
    event_plan(claim, false, "ExternalProvisioning", text)
}
