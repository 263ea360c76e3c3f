//! Storage object in use protection: keeps a PVC while pods use it, a PV while it is bound, and a VolumeAttributesClass
//! while PVCs or PVs reference it.
//!
//! Admission adds a finalizer on creation; this controller removes it once a deleted object is unused. It also keeps
//! the `Unused` condition of PVCs. Matches upstream's pkg/controller/volume/{pvcprotection,pvprotection,vacprotection}.

use std::sync::Arc;

use isopod_api::release::Gate;
use isopod_rules::volumes::{claim_name, ephemeral_claim_name};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition, Pod,
};

use crate::meta::{Meta, time};
use crate::plan::{Action, Object, Plan};
use crate::pods;

/// The protection finalizer of PVCs.
pub const CLAIM: &str = "kubernetes.io/pvc-protection";
/// The protection finalizer of PVs.
pub const VOLUME: &str = "kubernetes.io/pv-protection";
/// The protection finalizer of VolumeAttributesClasses.
pub const ATTRIBUTES_CLASS: &str = "kubernetes.io/vac-protection";

/// The type of the PVC condition that says whether pods refer to it.
const UNUSED: &str = "Unused";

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

/// The names of the PVCs in a pod's volumes, including those of generic ephemeral volumes.
pub fn claims_of(pod: &Pod) -> Vec<String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| claim_name(pod.name(), volume)).collect()
}

/// Whether the pod's grace period has ended, so that it waits only for finalizers.
pub fn is_shut_down(pod: &Pod) -> bool {
    pod.deleting() && pod.metadata.deletion_grace_period_seconds == Some(0)
}

/// Whether a pod keeps a PVC of its namespace from being deleted. An unscheduled pod does not: no kubelet starts it
/// once the PVC is deleted.
pub fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    // A pod that is deleted in the foreground waits for the PVCs that it owns, so they must not wait for it.
    !pods::node(pod).is_empty() && refers_to(pod, claim, !is_shut_down(pod))
}

/// Whether one of a pod's volumes is the PVC. Generic ephemeral volumes count only `with_ephemeral`.
fn refers_to(pod: &Pod, claim: &PersistentVolumeClaim, with_ephemeral: bool) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.any(|volume| match &volume.persistent_volume_claim {
        Some(source) => source.claim_name == claim.name(),
        None => {
            volume.ephemeral.is_some()
                && with_ephemeral
                && claim.controlled_by(pod.uid())
                && claim.name() == ephemeral_claim_name(pod.name(), &volume.name)
        }
    })
}

/// Whether a pod has finished, or is being deleted and has no running container.
pub fn is_terminated(pod: &Pod) -> bool {
    let lists = pod.status.iter().flat_map(|status| {
        [&status.init_container_statuses, &status.container_statuses, &status.ephemeral_container_statuses]
    });
    let mut states = lists.flatten().flatten().map(|status| status.state.as_ref());
    pods::is_terminal(pod)
        || (pod.deleting()
            && states.all(|state| {
                state.is_some_and(|state| state.terminated.is_some() || state.waiting.is_some())
            }))
}

/// Sets the `Unused` condition of a bound PVC. `users` are the pods that name it, scheduled or not.
pub fn report_use(claim: &PersistentVolumeClaim, users: &[Arc<Pod>], now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let Some(old) = claim.status.as_ref().filter(|status| status.phase.as_deref() == Some("Bound")) else {
        return plan;
    };
    if claim.deleting() || !Gate::PersistentVolumeClaimUnusedSinceTime.is_on() {
        return plan;
    }
    let (status, reason, message) =
        if users.iter().any(|pod| !is_terminated(pod) && refers_to(pod, claim, true)) {
            ("False", "PodUsingPVC", "A pod is currently referencing this PVC")
        } else {
            ("True", "NoPodsUsingPVC", "No pods are currently referencing this PVC")
        };
    if old.conditions.iter().flatten().any(|old| old.type_ == UNUSED && old.status == status) {
        return plan;
    }
    let mut changed = claim.clone();
    let conditions = changed.status.get_or_insert_default().conditions.get_or_insert_default();
    conditions.retain(|old| old.type_ != UNUSED);
    conditions.push(PersistentVolumeClaimCondition {
        type_: UNUSED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(time(now)),
        last_probe_time: None,
    });
    plan.push(Action::update_status(&changed));
    plan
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
    use isopod_api::release::{Release, Selection};
    use isopod_api::{Value, json};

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
    fn protection_finalizer_is_removed_once_a_deleted_pvc_is_unused() {
        assert_eq!(after(&claim(true, &["x", CLAIM]), false), Some(vec!["x".to_owned()]));
        assert_eq!(after(&claim(true, &["x", CLAIM]), true), None);
        assert_eq!(after(&claim(true, &["x"]), false), None);
        assert_eq!(after(&claim(false, &[CLAIM]), false), None);
        assert_eq!(after(&claim(false, &[]), false), Some(vec![CLAIM.to_owned()]));
    }

    #[test]
    fn only_scheduled_pods_count_as_using_their_pvcs() {
        let held = |node: &str, uid: &str, grace: Option<i64>| {
            let volumes = json!([{"name": "a", "persistentVolumeClaim": {"claimName": "data"}},
                {"name": "scratch", "ephemeral": {}}, {"name": "b", "emptyDir": {}}]);
            let pod = json!({"metadata": {"name": "p", "uid": uid, "deletionGracePeriodSeconds": grace,
                    "deletionTimestamp": grace.map(|_| "2026-01-01T00:00:00Z")},
                "status": {"phase": "Succeeded"}, "spec": {"containers": [], "nodeName": node, "volumes": volumes}});
            let pod: Pod = isopod_api::object::typed(&pod).unwrap();
            let owner =
                json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
            let mut names = claims_of(&pod);
            names.retain(|name| {
                let claim = json!({"metadata": {"name": name, "ownerReferences": [owner]}});
                uses(&pod, &isopod_api::object::typed(&claim).unwrap())
            });
            names
        };
        assert_eq!(held("", "u", None), Vec::<String>::new());
        assert_eq!(held("n", "u", None), ["data", "p-scratch"]);
        assert_eq!(held("n", "u", Some(30)), ["data", "p-scratch"]);
        assert_eq!(held("n", "u", Some(0)), ["data"]);
        assert_eq!(held("n", "successor", None), ["data"]);
    }

    #[test]
    fn a_bound_pvc_is_unused_unless_a_pod_that_has_not_terminated_refers_to_it() {
        isopod_testkit::own_process!();
        let written = |status: &Value, pod: &Value| {
            let claim = json!({"metadata": {"name": "c"}, "status": status});
            let volumes = json!([{"name": "a", "persistentVolumeClaim": {"claimName": "c"}}]);
            let mut user = json!({"spec": {"containers": [], "volumes": volumes}});
            isopod_api::patch::merge_patch(&mut user, pod);
            let user: Pod = isopod_api::object::typed(&user).unwrap();
            let claim = isopod_api::object::typed(&claim).unwrap();
            let plan = report_use(&claim, &[Arc::new(user)], Timestamp::UNIX_EPOCH);
            let crate::plan::Write::Update { body, .. } = &plan.actions().next()?.write else { return None };
            body.value()["status"]["conditions"][0]["reason"].as_str().map(str::to_owned)
        };
        let bound = json!({"phase": "Bound"});
        let unused = json!({"phase": "Bound", "conditions": [{"type": "Unused", "status": "True"}]});
        let (unscheduled, finished) = (json!({}), json!({"status": {"phase": "Succeeded"}}));
        let deleted = |state: Value| {
            let container = json!({"name": "a", "state": state});
            json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "status": {"containerStatuses": [container]}})
        };
        assert_eq!(written(&bound, &unscheduled), None);
        Selection::of(Release::V1_37).apply();
        for (status, pod, want) in [
            (&bound, &unscheduled, Some("PodUsingPVC")),
            (&bound, &finished, Some("NoPodsUsingPVC")),
            (&bound, &deleted(json!({"running": {}})), Some("PodUsingPVC")),
            (&bound, &deleted(json!({"waiting": {}})), Some("NoPodsUsingPVC")),
            (&unused, &finished, None),
            (&unused, &unscheduled, Some("PodUsingPVC")),
            (&json!({"phase": "Pending"}), &finished, None),
        ] {
            assert_eq!(written(status, pod).as_deref(), want, "{status} {pod}");
        }
    }
}
