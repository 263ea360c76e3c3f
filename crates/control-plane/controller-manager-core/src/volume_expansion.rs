//! Volume expansion for PVCs that request more than their capacity.
//!
//! A CSI volume is expanded by the driver's external resizer, which watches PVCs itself; this controller only reports
//! that it is waiting. Local volumes expand immediately, since their size is nominal. Matches upstream's
//! pkg/controller/volume/expand.

use isopod_api::json;
use isopod_api::keys::LOCAL_PROVISIONER;
use isopod_api::kind::ApiObject;
use isopod_api::quantity::Quantity;
use isopod_api::view::core::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase, PersistentVolumeClaimStatus,
};
use isopod_api::view::{QuantityString, StringMap, View};
use isopod_rules::volumes::PROVISIONED_BY;

use crate::meta::{key, reference};
use crate::plan::{Action, Event, PatchKind, Plan, Target};

const STORAGE: &str = "storage";
/// The PVC annotation with the resizer that expands its volume, if the PV does not identify one.
const RESIZER: &str = "volume.kubernetes.io/storage-resizer";
const EXTERNAL: &str = "ExternalExpanding";

fn size(sizes: &StringMap<QuantityString>) -> Quantity {
    sizes.entry(STORAGE).get().unwrap_or_default()
}

/// The storage that a PVC requests.
pub fn asked(claim: &PersistentVolumeClaim) -> Quantity {
    size(claim.spec().resources().requests())
}

/// The current capacity of a PVC.
pub fn has(claim: &PersistentVolumeClaim) -> Quantity {
    size(claim.status().capacity())
}

/// Reconciles the expansion of one PVC with its PV.
pub fn reconcile(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::nothing();
    let bound = claim.status().phase() == PersistentVolumeClaimPhase::Bound;
    let spec = volume.spec();
    let held = spec.claim_ref().uid() == claim.uid();
    if !bound || !held || claim.deleting() || asked(claim) <= has(claim) {
        return plan;
    }
    if volume.annotations().get(PROVISIONED_BY).is_some_and(|name| name == LOCAL_PROVISIONER) {
        return grow(claim, volume);
    }
    let about = reference(claim);
    if let Some(isopod_rules::csi_translation::Successor { plugin, driver, .. }) =
        isopod_rules::csi_translation::successor(spec)
    {
        let text =
            format!("CSI migration enabled for {plugin}; waiting for external resizer to expand the pvc");
        plan.note(Event::normal(about, EXTERNAL, text));
        if claim.annotations().get(RESIZER).is_none_or(|name| name != *driver) {
            let patch = json!({"metadata": {"uid": claim.uid(), "annotations": {RESIZER: driver}}});
            plan.push(Action::patch_status(Target::of(claim), PatchKind::Merge, patch));
        }
        return plan;
    }
    let text = "waiting for an external controller to expand this PVC";
    plan.note(if spec.csi().is_set() {
        Event::normal(about, EXTERNAL, text)
    } else {
        // No known plugin can expand it.
        Event::warning(about, EXTERNAL, text)
    });
    plan
}

/// Update the PV first, so that a PVC's capacity never exceeds its PV's.
fn grow(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::nothing();
    let Some(wanted) = claim.spec().resources().requests().get(STORAGE) else { return plan };
    if size(volume.spec().capacity()) < asked(claim) {
        let mut larger = volume.clone();
        let capacity = larger.spec_mut().capacity_mut();
        capacity.insert(STORAGE, wanted);
        plan.push(Action::update(&larger));
    }
    let mut done = claim.clone();
    let status = done.status_mut();
    status.capacity_mut().insert(STORAGE, wanted);
    status.allocated_resources_mut().insert(STORAGE, wanted);
    if let Some(statuses) = status.field_mut(PersistentVolumeClaimStatus::ALLOCATED_RESOURCE_STATUSES) {
        statuses.remove_key(STORAGE);
    }
    if let Some(conditions) = status.field_mut(PersistentVolumeClaimStatus::CONDITIONS) {
        conditions.retain(|c| c.type_() != "Resizing" && c.type_() != "FileSystemResizePending");
    }
    let text = format!("ExpandVolume succeeded for volume {}", key(claim));
    let event = Event::normal(reference(claim), "VolumeResizeSuccessful", text);
    plan.push(Action::update_status(&done).ok_event(event));
    plan
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Write, describe};
    use isopod_api::Value;

    fn claim(asked: &str, has: &str) -> PersistentVolumeClaim {
        let spec = json!({"resources": {"requests": {"storage": asked}}});
        let status = json!({"phase": "Bound", "capacity": {"storage": has}});
        isopod_fixtures::namespaced("data").uid("u").spec(spec).status(status).build()
    }

    fn volume(by: &str, source: Value) -> PersistentVolume {
        let volume = isopod_fixtures::named("v").metadata(json!({"annotations": {PROVISIONED_BY: by}}));
        let base = json!({"capacity": {"storage": "1Gi"}, "claimRef": {"uid": "u"}});
        volume.spec(base).patch(json!({"spec": source})).build()
    }

    #[test]
    fn local_volumes_are_expanded_immediately() {
        let here = volume(LOCAL_PROVISIONER, json!({"local": {"path": "/x"}}));
        let plan = reconcile(&claim("2Gi", "1Gi"), &here);
        assert_eq!(
            describe(&plan),
            "update persistentvolumes/v\nupdate persistentvolumeclaims/data/status\n  \
             ok: VolumeResizeSuccessful ExpandVolume succeeded for volume d/data\n"
        );
        let Write::Update { body, .. } = &plan.actions().last().unwrap().write else { panic!() };
        let status = &body.value()["status"];
        assert_eq!(status["capacity"]["storage"], "2Gi");
        assert_eq!(status["allocatedResources"]["storage"], "2Gi");
        assert!(reconcile(&claim("1024Mi", "1Gi"), &here).is_idle());
    }

    #[test]
    fn non_local_volumes_wait_for_an_external_resizer() {
        let event = |source: Value| describe(&reconcile(&claim("2Gi", "1Gi"), &volume("x", source)));
        let waits = "event ExternalExpanding waiting for an external controller to expand this PVC\n";
        assert_eq!(event(json!({"csi": {"driver": "d", "volumeHandle": "h"}})), waits);
        assert_eq!(event(json!({"nfs": {"server": "s", "path": "/"}})), waits);
        let ebs = event(json!({"awsElasticBlockStore": {"volumeID": "v"}}));
        assert!(ebs.contains("CSI migration enabled for kubernetes.io/aws-ebs"), "{ebs}");
        assert!(ebs.contains(r#"{"volume.kubernetes.io/storage-resizer":"ebs.csi.aws.com"}"#), "{ebs}");
    }
}
