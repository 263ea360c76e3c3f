//! The deprecated reclaim policy `Recycle`: a pod empties a released `nfs` or `hostPath` volume, which then becomes
//! Available again.
//!
//! The pod is annotated with the UID of the PVC whose data it removes, so that its result counts for that release only.
//!
//! Since the policy is deprecated, upstream's `--pv-recycler-*` flags are ignored, and the pod's events are not copied
//! to the PV.

use std::sync::Arc;

use isopod_api::keys::RECYCLED_CLAIM_UID;
use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::core::{
    Affinity, Container, NFSVolumeSource, NodeAffinity, ObjectReference, PersistentVolume,
    PersistentVolumePhase, PersistentVolumeReclaimPolicy, Pod, PodPhase, PodSpec, PodStatus, RestartPolicy,
    Volume, VolumeMount,
};

use super::volume::{can_be_recycled, claim_is_gone, policy, set_phase, unbind};
use super::{event_plan, phase_of, write};
use crate::meta::{reference, set_annotation};
use crate::plan::{Action, Event, Outcome, Plan, Tail};
use crate::pods;

/// The namespace of recycler pods.
pub const NAMESPACE: &str = "default";
/// The name of a recycler pod, without the name of its PV.
pub const PREFIX: &str = "recycler-for-";
const IMAGE: &str = "registry.k8s.io/build-image/debian-base:bookworm-v1.0.6";
const SCRIPT: &str = r#"find /scrub -mindepth 1 -delete && [ -z "$(ls -A /scrub)" ]"#;
const FAILED: &str = "VolumeFailedRecycle";

/// Reconciles the recycling of a PV whose phase is up to date. `users` are the pods that name its former PVC, if no new
/// PVC has that name.
pub fn reconcile(volume: &PersistentVolume, recycler: Option<&Pod>, users: &[Arc<Pod>]) -> Plan {
    let is_due = phase_of(volume) == PersistentVolumePhase::Released
        && policy(volume) == PersistentVolumeReclaimPolicy::Recycle
        && can_be_recycled(volume);
    let claim = volume.spec().claim_ref().field(ObjectReference::UID).get().filter(|_| is_due);
    let recycler = match (recycler, claim) {
        (None, None) => return Plan::nothing(),
        (None, Some(claim)) => return start(volume, claim, users),
        (Some(pod), _) if pod.deleting() => return Plan::nothing(),
        (Some(pod), _) if pod.annotations().get(RECYCLED_CLAIM_UID) != claim => {
            return write(Action::delete(pod));
        }
        // Someone else's pod has that name.
        (Some(_), None) => return Plan::nothing(),
        (Some(pod), Some(_)) => pod,
    };
    let about = reference(volume);
    match pods::phase(recycler).get() {
        Some(PodPhase::Succeeded) => {
            write(unbind(volume).ok_event(Event::normal(about, "VolumeRecycled", "Volume recycled")))
        }
        Some(PodPhase::Failed) => {
            let message = recycler.status().field(PodStatus::MESSAGE).get();
            let why = message.unwrap_or("pod failed, pod.Status.Message unknown");
            let text = format!("Recycle failed: failed to recycle volume: {why}");
            write(
                set_phase(volume, PersistentVolumePhase::Failed, Some(text.clone()))
                    .ok_event(Event::warning(about, FAILED, text)),
            )
        }
        _ => Plan::nothing(),
    }
}

fn start(volume: &PersistentVolume, claim: &str, users: &[Arc<Pod>]) -> Plan {
    let running = users.iter().filter(|pod| !pods::is_terminal(pod));
    let names: Vec<String> = running.map(|pod| format!("{}/{}", pod.namespace(), pod.name())).collect();
    if !names.is_empty() {
        return event_plan(volume, false, FAILED, format!("Volume is used by pods: {}", names.join(",")));
    }
    let failed = Event::warning(reference(volume), FAILED, "Recycle failed: ").tail(Tail::Error);
    let create = Action::create(&recycler(volume, claim)).err_event(failed);
    // This write changes nothing, but fails if the cached PV is stale and may hold someone's data again.
    let mut check = Action::update_status(volume);
    // The phase is still Released while the PV is being bound to a new PVC.
    check.guard = volume.spec().claim_ref().if_set().map(claim_is_gone);
    let mut plan = write(check);
    plan.then = Some(Box::new(move |outcome: &Outcome| match outcome.failures.is_empty() {
        true => write(create),
        false => Plan::nothing(),
    }));
    plan
}

fn recycler(volume: &PersistentVolume, claim: &str) -> Pod {
    let spec = volume.spec();
    let size = spec.capacity().entry("storage").get();
    let seconds_min = if spec.nfs().is_set() { 300 } else { 60 };
    let seconds = (size.map_or(0, |size| size.value() >> 30) * 30).max(seconds_min);
    // On another node, the same host path holds other data.
    let affinity = spec.node_affinity().required().if_set().map(|nodes| {
        let nodes = NodeAffinity::default()
            .with(NodeAffinity::REQUIRED_DURING_SCHEDULING_IGNORED_DURING_EXECUTION, nodes);
        Affinity::default().with(Affinity::NODE_AFFINITY, nodes)
    });
    let nfs = spec.nfs().if_set().map(|nfs| {
        NFSVolumeSource::default()
            .with(NFSVolumeSource::SERVER, nfs.server())
            .with(NFSVolumeSource::PATH, nfs.path())
    });
    let source = Volume::default()
        .with(Volume::NAME, "vol")
        .with(Volume::HOST_PATH, spec.host_path())
        .with(Volume::NFS, nfs);
    let mount = VolumeMount::default().with(VolumeMount::NAME, "vol").with(VolumeMount::MOUNT_PATH, "/scrub");
    let container = Container::default()
        .with(Container::NAME, "pv-recycler")
        .with(Container::IMAGE, IMAGE)
        .with(Container::COMMAND, ["/bin/sh", "-c", SCRIPT])
        .with(Container::VOLUME_MOUNTS, [mount]);
    let pod_spec = PodSpec::default()
        .with(PodSpec::RESTART_POLICY, RestartPolicy::Never)
        .with(PodSpec::ACTIVE_DEADLINE_SECONDS, seconds)
        .with(PodSpec::AFFINITY, affinity)
        .with(PodSpec::VOLUMES, [source])
        .with(PodSpec::CONTAINERS, [container]);
    let mut pod = Pod::named(NAMESPACE, &format!("{PREFIX}{}", volume.name())).with(Pod::SPEC, pod_spec);
    set_annotation(pod.metadata_mut(), RECYCLED_CLAIM_UID, claim);
    pod
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::describe;
    use isopod_api::json;
    use isopod_api::view::core::PersistentVolumeSpec;

    fn volume(phase: &str) -> PersistentVolume {
        let spec = json!({"persistentVolumeReclaimPolicy": "Recycle", "nfs": {"server": "files", "path": "/v"},
            "capacity": {"storage": "20Gi"}, "claimRef": {"namespace": "d", "name": "c", "uid": "u"}});
        isopod_fixtures::named("v").spec(spec).phase(phase).build()
    }

    fn pod(claim: &str, phase: &str) -> Pod {
        recycler(&volume("Released"), claim).with(Pod::STATUS, json!({"phase": phase}))
    }

    #[test]
    fn only_an_unused_released_pv_is_recycled() {
        assert!(reconcile(&volume("Bound"), None, &[]).is_idle());
        let used = reconcile(&volume("Released"), None, &[Arc::new(pod("", "Running"))]);
        assert!(describe(&used).starts_with("event VolumeFailedRecycle Volume is used by pods: default/"));
        let plan = reconcile(&volume("Released"), None, &[]);
        assert_eq!(describe(&plan), "update persistentvolumes/v/status\n");
        assert_eq!(describe(&plan.then.unwrap()(&Outcome::default())), "create pods/recycler-for-v\n");
        assert_eq!(pod("u", "").spec().active_deadline_seconds(), Some(600));
    }

    #[test]
    fn recycler_pod_gets_the_node_affinity_of_its_pv() {
        let nodes = json!({"nodeSelectorTerms": [
            {"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]});
        let mut volume = volume("Released");
        volume.spec_mut().set(PersistentVolumeSpec::NODE_AFFINITY, json!({"required": nodes}));
        let pod = recycler(&volume, "u");
        let affinity = pod.spec().affinity().node_affinity();
        assert_eq!(json!(affinity.required_during_scheduling_ignored_during_execution()), nodes);
    }

    #[test]
    fn recycler_result_applies_only_to_the_current_release() {
        let delete = "delete pods/recycler-for-v";
        for (phase, recycler, want) in [
            ("Released", pod("u", "Running"), ""),
            ("Released", pod("u", "Succeeded"), "update persistentvolumes/v"),
            ("Released", pod("u", "Failed"), "update persistentvolumes/v/status"),
            ("Released", pod("earlier", "Succeeded"), delete),
            ("Available", pod("u", "Succeeded"), delete),
            ("Bound", pod("u", "Running"), delete),
        ] {
            let plan = describe(&reconcile(&volume(phase), Some(&recycler), &[]));
            assert_eq!(plan.lines().next().unwrap_or_default(), want, "{phase}");
        }
    }
}
