//! Pod logic shared by controllers: pod states, deletion order and creation from a template.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_api::kind::{ApiObject, BuiltInKind};
use isopod_api::view::View;
use isopod_api::view::core::{ContainerStatus, Pod, PodPhase, PodTemplateSpec};
use isopod_api::view::meta::ObjectMeta;
use isopod_rules::pod::sidecars;
use jiff::Timestamp;

use crate::meta::{dependent, plus_seconds, reference, until};
use crate::plan::{Action, Event, Tail, Tolerate};

pub use isopod_rules::pod::{condition, is_available, is_ready, is_terminal, phase, ready_since};

/// Annotation with the cost of deleting a pod when its ReplicaSet scales down.
pub const POD_DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The pod's node, or the empty string.
pub fn node(pod: &Pod) -> &str {
    pod.spec().node_name()
}

/// Neither finished nor being deleted.
pub fn is_active(pod: &Pod) -> bool {
    !is_terminal(pod) && !pod.deleting()
}

/// Being deleted, and not finished yet.
pub fn is_terminating(pod: &Pod) -> bool {
    !is_terminal(pod) && pod.deleting()
}

/// The time until the next pod becomes available by reaching `min_ready_seconds`.
pub fn next_availability(pods: &[Arc<Pod>], min_ready_seconds: i64, now: Timestamp) -> Option<Duration> {
    if min_ready_seconds <= 0 {
        return None;
    }
    pods.iter()
        .filter(|pod| is_ready(pod) && !is_available(pod, min_ready_seconds, now))
        .filter_map(|pod| ready_since(pod))
        .map(|since| until(plus_seconds(since, min_ready_seconds), now))
        .min()
}

fn phase_rank(pod: &Pod) -> u8 {
    match phase(pod).get() {
        Some(PodPhase::Pending) => 0,
        Some(PodPhase::Running) => 2,
        _ => 1,
    }
}

fn deletion_cost(pod: &Pod) -> i32 {
    pod.annotations().get(POD_DELETION_COST).and_then(|cost| cost.parse().ok()).unwrap_or(0)
}

/// The statuses of the pod's regular containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status().container_statuses().iter()
}

/// The statuses of the pod's sidecars: init containers with `restartPolicy: Always`.
pub fn sidecar_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let all = pod.status().init_container_statuses().iter();
    all.filter(move |status| sidecars(pod.spec()).any(|sidecar| sidecar.name() == status.name()))
}

/// The most restarts of a regular container, and of a sidecar.
fn restarts(pod: &Pod) -> (i64, i64) {
    let regular = container_statuses(pod).map(|status| status.restart_count()).max();
    let sidecar = sidecar_statuses(pod).map(|status| status.restart_count()).max();
    (regular.unwrap_or(0), sidecar.unwrap_or(0))
}

/// How far a pod has come: scheduled, running, ready.
fn progress(pod: &Pod) -> (bool, u8, bool) {
    (!node(pod).is_empty(), phase_rank(pod), is_ready(pod))
}

/// Sorts a ReplicaSet's pods in deletion order. `rank` is the number of related pods on the pod's node.
///
/// Ages are compared on a logarithmic scale, so that pods of about the same age are chosen evenly and not always the
/// youngest. Unlike upstream's comparison, the key is a total order, which Rust's sort requires.
pub fn sort_for_deletion(pods: &mut [Arc<Pod>], rank: &BTreeMap<&str, usize>, now: Timestamp) {
    let bucket = |at: Timestamp| now.duration_since(at).as_nanos().checked_ilog2();
    pods.sort_by_cached_key(|pod| {
        (
            progress(pod),
            deletion_cost(pod),
            Reverse(rank.get(node(pod)).copied().unwrap_or(0)),
            ready_since(pod).map(bucket),
            Reverse(restarts(pod)),
            pod.created().map(bucket),
            pod.uid().to_owned(),
        )
    });
}

/// Sorts a Job's pods in deletion order: the one that has done the least work comes first.
pub fn sort_by_least_work(pods: &mut [Arc<Pod>]) {
    pods.sort_by_cached_key(|pod| {
        (progress(pod), ready_since(pod).map(Reverse), Reverse(restarts(pod)), pod.created().map(Reverse))
    });
}

/// A pod made from a template for an owner; the API server completes the name.
pub fn from_template<O: BuiltInKind>(template: &PodTemplateSpec, owner: &O) -> Pod {
    let mut pod: Pod = dependent(owner, "", template.metadata());
    pod.metadata_mut()
        .set(ObjectMeta::GENERATE_NAME, format!("{}-", owner.name()))
        .copy_from(ObjectMeta::FINALIZERS, template.metadata());
    pod.with(Pod::SPEC, template.spec())
}

/// Creates a pod and records upstream's events on its owner.
pub fn create<O: BuiltInKind>(owner: &O, pod: &Pod) -> Action {
    Action::create(pod)
        .ok_event(Event::normal(reference(owner), "SuccessfulCreate", "Created pod: ").tail(Tail::Name))
        .err_event(Event::warning(reference(owner), "FailedCreate", "Error creating: ").tail(Tail::Error))
        .tolerating(Tolerate { terminating: true, ..Tolerate::default() })
}

/// Deletes a pod and records upstream's events on its owner.
pub fn delete<O: BuiltInKind>(owner: &O, pod: &Pod) -> Action {
    Action::delete(pod)
        .ok_event(Event::normal(reference(owner), "SuccessfulDelete", format!("Deleted pod: {}", pod.name())))
        .err_event(Event::warning(reference(owner), "FailedDelete", "Error deleting: ").tail(Tail::Error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    fn pod(
        name: &str,
        node: &str,
        phase: &str,
        ready_at: Option<&str>,
        extra: isopod_api::Value,
    ) -> Arc<Pod> {
        let conditions =
            ready_at.map(|at| json!([{"type": "Ready", "status": "True", "lastTransitionTime": at}]));
        let more = json!({"metadata": {"annotations": extra}, "status": {"conditions": conditions}});
        let pod = isopod_fixtures::named(name).uid(name).created("2026-01-01T00:00:00Z");
        pod.spec(json!({"containers": []})).on(node).phase(phase).patch(more).arc()
    }

    #[test]
    fn pods_sort_for_deletion_by_phase_readiness_cost_rank_and_age() {
        let now: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        let mut pods = vec![
            pod("dear", "n1", "Running", Some("2026-01-01T23:59:59Z"), json!({POD_DELETION_COST: "10"})),
            pod("old", "n1", "Running", Some("2026-01-01T00:00:00Z"), json!(null)),
            pod("young", "n1", "Running", Some("2026-01-01T23:59:59Z"), json!(null)),
            pod("crowded", "n2", "Running", Some("2026-01-01T00:00:00Z"), json!(null)),
            pod("unready", "n1", "Running", None, json!(null)),
            pod("pending", "n1", "Pending", None, json!(null)),
            pod("unassigned", "", "Pending", None, json!(null)),
        ];
        let rank = BTreeMap::from([("n1", 1), ("n2", 5)]);
        sort_for_deletion(&mut pods, &rank, now);
        let names: Vec<_> = pods.iter().map(|pod| pod.name()).collect();
        assert_eq!(names, ["unassigned", "pending", "unready", "crowded", "young", "old", "dear"]);
    }

    #[test]
    fn pod_is_available_after_min_ready_seconds() {
        let now: Timestamp = "2026-01-01T00:00:10Z".parse().unwrap();
        let ready = pod("a", "n", "Running", Some("2026-01-01T00:00:05Z"), json!(null));
        assert!(is_available(&ready, 5, now));
        assert!(!is_available(&ready, 6, now));
        assert_eq!(next_availability(&[ready], 8, now), Some(Duration::from_secs(3)));
    }

    #[test]
    fn the_deletion_order_does_not_depend_on_the_input_order() {
        let now: Timestamp = "2026-01-02T00:00:00Z".parse().unwrap();
        let make = |index: usize| {
            let ready = format!("2026-01-01T00:00:0{}Z", index % 3);
            pod(&format!("{:02}", index * 7 % 50), "n", "Running", Some(&ready), json!(null))
        };
        let mut pods: Vec<_> = (0..50).map(make).collect();
        sort_for_deletion(&mut pods, &BTreeMap::new(), now);
        assert!(pods.is_sorted_by_key(|pod| pod.uid().to_owned()));
    }

    #[test]
    fn restarts_of_sidecars_break_ties() {
        let make = |name: &str, policy: Option<&str>, restarts: i64| {
            let status =
                json!({"name": "s", "ready": true, "restartCount": restarts, "image": "", "imageID": ""});
            let value = json!({"metadata": {"name": name, "uid": name}, "status": {"initContainerStatuses": [status]},
                "spec": {"containers": [], "initContainers": [{"name": "s", "restartPolicy": policy}]}});
            Arc::new(Pod::from_json(value))
        };
        let mut pods = [make("a", None, 5), make("b", Some("Always"), 1)];
        sort_for_deletion(&mut pods, &BTreeMap::new(), Timestamp::UNIX_EPOCH);
        assert_eq!(pods[0].name(), "b");
    }

    #[test]
    fn a_job_keeps_the_pod_that_has_run_longest() {
        let mut pods = [
            pod("a", "n", "Running", Some("2026-01-01T00:00:00Z"), json!({POD_DELETION_COST: "-1"})),
            pod("b", "n", "Running", Some("2026-01-01T00:00:01Z"), json!(null)),
        ];
        sort_by_least_work(&mut pods);
        assert_eq!(pods[0].name(), "b");
    }
}
