//! Storage object in use protection: keeps a PVC while pods use it, a PV while it is bound, and a VolumeAttributesClass
//! while PVCs or PVs reference it.
//!
//! Admission adds a finalizer on creation; this controller removes it once a deleted object is unused. It also keeps
//! the `Unused` condition of PVCs. Matches upstream's pkg/controller/volume/{pvcprotection,pvprotection,vacprotection}.

use std::sync::Arc;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::release::Gate;
use isopod_api::view::core::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimCondition, PersistentVolumeClaimPhase,
    PersistentVolumeClaimStatus, PersistentVolumePhase, Pod,
};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::{List, View};
use isopod_rules::volumes::{claim_name, ephemeral_claim_name};
use jiff::Timestamp;

use crate::meta::non_empty;
use crate::plan::{Action, Plan};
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
pub fn reconcile<K: BuiltInKind>(object: &K, finalizer: &str, in_use: bool) -> Plan {
    let mut plan = Plan::nothing();
    let has = object.finalizers().contains(finalizer);
    let release = object.deleting() && has && !in_use;
    if !release && (object.deleting() || has) {
        return plan;
    }
    let mut changed = object.clone();
    let others = object.finalizers().iter().filter(|other| *other != finalizer);
    changed
        .meta_mut()
        .set(ObjectMeta::FINALIZERS, List::from_iter(others.chain((!release).then_some(finalizer))));
    plan.push(Action::update(&changed));
    plan
}

/// The names of the PVCs in a pod's volumes, including those of generic ephemeral volumes.
pub fn claims_of(pod: &Pod) -> Vec<String> {
    let volumes = pod.spec().volumes().iter();
    volumes.filter_map(|volume| claim_name(pod.name(), volume)).collect()
}

/// Whether the pod's grace period has ended, so that it waits only for finalizers.
pub fn is_shut_down(pod: &Pod) -> bool {
    pod.deleting() && pod.metadata().deletion_grace_period_seconds() == Some(0)
}

/// Whether a pod keeps a PVC of its namespace from being deleted. An unscheduled pod does not: no kubelet starts it
/// once the PVC is deleted.
pub fn uses(pod: &Pod, claim: &PersistentVolumeClaim) -> bool {
    // A pod that is deleted in the foreground waits for the PVCs that it owns, so they must not wait for it.
    !pods::node(pod).is_empty() && refers_to(pod, claim, !is_shut_down(pod))
}

/// Whether one of a pod's volumes is the PVC. Generic ephemeral volumes count only `with_ephemeral`.
fn refers_to(pod: &Pod, claim: &PersistentVolumeClaim, with_ephemeral: bool) -> bool {
    let mut volumes = pod.spec().volumes().iter();
    volumes.any(|volume| match volume.persistent_volume_claim().if_set() {
        Some(source) => source.claim_name() == claim.name(),
        None => {
            volume.ephemeral().is_set()
                && with_ephemeral
                && claim.controlled_by(pod.uid())
                && claim.name() == ephemeral_claim_name(pod.name(), volume.name())
        }
    })
}

/// Whether a pod has finished, or is being deleted and has no running container.
pub fn is_terminated(pod: &Pod) -> bool {
    let status = pod.status();
    let lists = [
        status.init_container_statuses(),
        status.container_statuses(),
        status.ephemeral_container_statuses(),
    ];
    let mut states = lists.into_iter().flatten().map(|status| status.state());
    pods::is_terminal(pod)
        || (pod.deleting() && states.all(|state| state.terminated().is_set() || state.waiting().is_set()))
}

/// Sets the `Unused` condition of a bound PVC. `users` are the pods that name it, scheduled or not.
pub fn report_use(claim: &PersistentVolumeClaim, users: &[Arc<Pod>], now: Timestamp) -> Plan {
    let mut plan = Plan::nothing();
    let Some(old) =
        claim.status().if_set().filter(|status| status.phase() == PersistentVolumeClaimPhase::Bound)
    else {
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
    if old.conditions().iter().any(|old| old.type_() == UNUSED && old.status() == status) {
        return plan;
    }
    let mut changed = claim.clone();
    let mut conditions = old.conditions().to_vec();
    conditions.retain(|old| old.type_() != UNUSED);
    conditions.push(
        PersistentVolumeClaimCondition::default()
            .with(PersistentVolumeClaimCondition::TYPE, UNUSED)
            .with(PersistentVolumeClaimCondition::STATUS, status)
            .with(PersistentVolumeClaimCondition::REASON, reason)
            .with(PersistentVolumeClaimCondition::MESSAGE, message)
            .with(PersistentVolumeClaimCondition::LAST_TRANSITION_TIME, now),
    );
    changed.status_mut().set(PersistentVolumeClaimStatus::CONDITIONS, conditions);
    plan.push(Action::update_status(&changed));
    plan
}

/// Whether a claim is bound to the volume.
pub fn is_bound(volume: &PersistentVolume) -> bool {
    volume.status().phase() == PersistentVolumePhase::Bound
}

/// The current and requested VolumeAttributesClasses of a PVC.
pub fn classes_of(claim: &PersistentVolumeClaim) -> Vec<String> {
    let wanted = claim.spec().volume_attributes_class_name().unwrap_or_default();
    let current = claim.status().current_volume_attributes_class_name().unwrap_or_default();
    let next = claim.status().modify_volume_status().target_volume_attributes_class_name();
    [wanted, current, next].into_iter().filter_map(non_empty).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::release::{Release, Selection};
    use isopod_api::{Value, json};

    fn claim(deleted: bool, finalizers: &[&str]) -> PersistentVolumeClaim {
        let claim = isopod_fixtures::namespaced("c").metadata(json!({"finalizers": finalizers}));
        claim.deleted(deleted.then_some("2026-01-01T00:00:00Z")).build()
    }

    fn after(claim: &PersistentVolumeClaim, in_use: bool) -> Option<Vec<String>> {
        let plan = reconcile(claim, CLAIM, in_use);
        let crate::plan::Write::Update { body, .. } = &plan.actions().next()?.write else { return None };
        body.value().metadata().finalizers().if_set().map(List::to_strings)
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
            let pod = Pod::from_json(pod);
            let owner =
                json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
            let mut names = claims_of(&pod);
            names.retain(|name| {
                let claim = json!({"metadata": {"name": name, "ownerReferences": [owner]}});
                uses(&pod, &PersistentVolumeClaim::from_json(claim))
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
            let user = Pod::from_json(user);
            let claim = PersistentVolumeClaim::from_json(claim);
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
