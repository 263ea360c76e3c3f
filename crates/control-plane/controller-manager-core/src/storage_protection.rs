//! Storage object in use protection: keeps a PVC while pods use it, a PV while it is bound, and a VolumeAttributesClass
//! while PVCs or PVs reference it.
//!
//! Admission adds a finalizer on creation; this controller removes it once a deleted object is unused. Matches
//! upstream's pkg/controller/volume/{pvcprotection,pvprotection,vacprotection}.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};

use crate::meta::Meta;
use crate::plan::{Action, Object, Plan};
use crate::pods;

/// The protection finalizer of PVCs.
pub const CLAIM: &str = "kubernetes.io/pvc-protection";
/// The protection finalizer of PVs.
pub const VOLUME: &str = "kubernetes.io/pv-protection";
/// The protection finalizer of VolumeAttributesClasses.
pub const ATTRIBUTES_CLASS: &str = "kubernetes.io/vac-protection";

/// Removes the finalizer from a deleted object that is not in use, and adds it to a live object that lacks it.
pub fn reconcile<K: Object + Clone>(object: &K, finalizer: &str, in_use: bool) -> Plan {
    let mut plan = Plan::nothing();
    let has = object.metadata().finalizers.iter().flatten().any(|f| f == finalizer);
    let release = object.deleting() && has && !in_use;
    if !release && (object.deleting() || has) {
        return plan;
    }
    let mut changed = object.clone();
    let finalizers = changed.metadata_mut().finalizers.get_or_insert_default();
    if release {
        finalizers.retain(|f| f != finalizer);
    } else {
        finalizers.push(finalizer.to_owned());
    }
    plan.push(Action::update(&changed));
    plan
}

/// The PVCs that a pod uses. An unscheduled pod uses none: no kubelet starts it once they are deleted.
pub fn claims_of(pod: &Pod) -> Vec<String> {
    if pods::node(pod).is_empty() {
        return Vec::new();
    }
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .filter_map(|volume| {
            if let Some(claim) = &volume.persistent_volume_claim {
                return Some(claim.claim_name.clone());
            }
            // The PVC of an ephemeral volume is released when the pod's last container terminates.
            let ephemeral = volume.ephemeral.is_some() && !pods::is_terminal(pod);
            ephemeral.then(|| format!("{}-{}", pod.name(), volume.name))
        })
        .collect()
}

/// Whether a claim is bound to the volume.
pub fn is_bound(volume: &PersistentVolume) -> bool {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

/// The current and requested VolumeAttributesClasses of a PVC.
pub fn classes_of(claim: &PersistentVolumeClaim) -> Vec<String> {
    let status = claim.status.as_ref();
    let wanted = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.clone());
    let current = status.and_then(|status| status.current_volume_attributes_class_name.clone());
    let next = status
        .and_then(|status| status.modify_volume_status.as_ref())
        .and_then(|modify| modify.target_volume_attributes_class_name.clone());
    [wanted, current, next].into_iter().flatten().filter(|name| !name.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn claim(deleted: bool, finalizers: &[&str]) -> PersistentVolumeClaim {
        let mut claim = json!({"metadata": {"name": "c", "namespace": "d", "finalizers": finalizers}});
        if deleted {
            claim["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        }
        isopod_api::object::typed(&claim).unwrap()
    }

    fn after(claim: &PersistentVolumeClaim, in_use: bool) -> Option<Vec<String>> {
        let plan = reconcile(claim, CLAIM, in_use);
        let crate::plan::Write::Update { body, .. } = &plan.actions().next()?.write else { return None };
        isopod_api::object::typed(&body.value()["metadata"]["finalizers"].clone()).ok()
    }

    #[test]
    fn the_finalizer_goes_with_the_last_user() {
        assert_eq!(after(&claim(true, &["x", CLAIM]), false), Some(vec!["x".to_owned()]));
        assert_eq!(after(&claim(true, &["x", CLAIM]), true), None);
        assert_eq!(after(&claim(true, &["x"]), false), None);
        assert_eq!(after(&claim(false, &[CLAIM]), false), None);
        assert_eq!(after(&claim(false, &[]), false), Some(vec![CLAIM.to_owned()]));
    }

    #[test]
    fn pods_hold_claims_once_they_have_a_node() {
        let pod = |node: &str, phase: &str| {
            let volumes = json!([{"name": "a", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "scratch", "ephemeral": {}}, {"name": "b", "emptyDir": {}}]);
            let pod = json!({"metadata": {"name": "p"}, "status": {"phase": phase},
                "spec": {"containers": [], "nodeName": node, "volumes": volumes}});
            claims_of(&isopod_api::object::typed(&pod).unwrap())
        };
        assert_eq!(pod("", "Pending"), Vec::<String>::new());
        assert_eq!(pod("n", "Running"), ["data", "p-scratch"]);
        assert_eq!(pod("n", "Succeeded"), ["data"]);
    }
}
