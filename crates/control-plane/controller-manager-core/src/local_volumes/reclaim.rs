//! The reclaim policy of local volumes, which holds whether the PVC or the PV is deleted first.
//!
//! As with upstream's external provisioner (KEP-2644), a PV with the policy `Delete` has a finalizer that stays until
//! its directory is removed.

use isopod_api::json;
use isopod_api::view::core::{PersistentVolume, PersistentVolumePhase, PersistentVolumeReclaimPolicy};
use isopod_rules::local_volumes::is_built_in;

use crate::plan::{Action, PatchKind, Plan, Target, Tolerate};
use isopod_api::kind::ApiObject;

/// Keeps a PV until its storage is deleted.
pub const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";

fn has_delete_policy(volume: &PersistentVolume) -> bool {
    volume.spec().persistent_volume_reclaim_policy() == PersistentVolumeReclaimPolicy::Delete
}

fn has_finalizer(volume: &PersistentVolume) -> bool {
    volume.finalizers().contains(FINALIZER)
}

/// Whether the volume's directory is to be removed: the policy says so, and no claim can use it again.
pub fn is_due(volume: &PersistentVolume) -> bool {
    let released = volume.status().phase() == PersistentVolumePhase::Released;
    let claim = volume.spec().claim_ref().uid();
    // The phase lags behind an administrator who clears `claimRef` to use the data again.
    let unused = if claim.is_empty() { volume.deleting() } else { released };
    is_built_in(volume) && has_delete_policy(volume) && unused
}

/// Whether the PV may disappear before its directory: it was deleted without the finalizer, which cannot be added
/// any more.
pub fn is_unprotected(volume: &PersistentVolume) -> bool {
    is_built_in(volume) && has_delete_policy(volume) && volume.deleting() && !has_finalizer(volume)
}

/// Makes the finalizer follow the reclaim policy of a volume that is not [due](is_due).
pub fn protect(volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::nothing();
    let wanted = has_delete_policy(volume);
    if is_built_in(volume) && wanted != has_finalizer(volume) && !(wanted && volume.deleting()) {
        plan.push(set_finalizer(volume, wanted));
    }
    plan
}

/// Deletes the PV of a directory that has been removed.
pub fn finish(volume: &PersistentVolume) -> Plan {
    let mut plan = Plan::nothing();
    if has_finalizer(volume) {
        plan.push(set_finalizer(volume, false));
    }
    if !volume.deleting() {
        plan.push(Action::delete(volume));
    }
    plan
}

fn set_finalizer(volume: &PersistentVolume, present: bool) -> Action {
    let others = volume.finalizers().iter().filter(|finalizer| *finalizer != FINALIZER);
    let finalizers: Vec<&str> = others.chain(present.then_some(FINALIZER)).collect();
    let patch = json!({"metadata": {"resourceVersion": volume.metadata().resource_version(), "finalizers": finalizers}});
    Action::patch(Target::of(volume), PatchKind::Merge, patch)
        .tolerating(Tolerate { not_found: true, ..Tolerate::default() })
}

#[cfg(test)]
mod tests {
    use isopod_api::Value;
    use isopod_api::keys::LOCAL_PROVISIONER;
    use isopod_api::view::View;
    use isopod_rules::volumes::PROVISIONED_BY;

    use super::*;
    use crate::plan::describe;

    fn volume(changes: &[&Value]) -> PersistentVolume {
        let mut volume = json!({
            "metadata": {"name": "v", "resourceVersion": "7", "annotations": {PROVISIONED_BY: LOCAL_PROVISIONER}},
            "spec": {"persistentVolumeReclaimPolicy": "Delete", "claimRef": {"uid": "u"}},
            "status": {"phase": "Bound"}});
        for change in changes {
            isopod_api::patch::merge_patch(&mut volume, change);
        }
        PersistentVolume::from_json(volume)
    }

    #[test]
    fn reclaim_policy_applies_whether_pvc_or_pv_is_deleted_first() {
        let deleted = &json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
        let released = &json!({"status": {"phase": "Released"}});
        let unbound = &json!({"spec": {"claimRef": null}});
        let retained = &json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
        let foreign = &json!({"metadata": {"annotations": {PROVISIONED_BY: "other"}}});
        let protected = &json!({"metadata": {"finalizers": [FINALIZER]}});
        for (changes, due) in [
            (&[released][..], true),
            (&[deleted, released], true),
            (&[deleted, unbound], true),
            (&[deleted], false),
            (&[released, unbound], false),
            (&[deleted, released, retained], false),
            (&[released, foreign], false),
        ] {
            assert_eq!(is_due(&volume(changes)), due, "{changes:?}");
        }
        assert!(describe(&protect(&volume(&[]))).contains(FINALIZER));
        assert!(describe(&protect(&volume(&[protected, retained, deleted]))).contains(r#""finalizers":[]"#));
        for changes in
            [&[protected][..], &[retained], &[deleted], &[foreign], &[foreign, protected, retained]]
        {
            assert!(protect(&volume(changes)).is_idle(), "{changes:?}");
        }
    }
}
