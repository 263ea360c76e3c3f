//! The life of a pod on a simulated node, as a pure function.
//!
//! A pod starts in one step, with its init containers completed. A Job's pod succeeds in the next. A deleted pod fails,
//! as if its containers had ended on SIGTERM, and is then removed. Conditions follow the kubelet's own rules.

use isopod_kubelet_core::conditions::{SandboxState, conditions};
use isopod_kubelet_core::spec;
use isopod_rules::pod::is_terminal_phase;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container, ContainerState, ContainerStateRunning, ContainerStateTerminated, ContainerStatus, HostIP, Pod,
    PodIP, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;

/// The exit code of a process that SIGTERM ended.
const TERMINATED: i32 = 143;

/// What a kubelet would do next with a pod.
#[derive(Debug, PartialEq)]
pub(crate) enum Step {
    Nothing,
    Report(Box<PodStatus>),
    /// Complete the pod's graceful deletion.
    Remove,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    Succeeded,
    Failed,
}

impl Phase {
    fn name(self) -> &'static str {
        match self {
            Self::Running => "Running",
            Self::Succeeded => "Succeeded",
            Self::Failed => "Failed",
        }
    }
}

pub(crate) fn node_name(pod: &Pod) -> &str {
    spec::of(pod).node_name.as_deref().unwrap_or_default()
}

pub(crate) fn ips(pod: &Pod) -> Vec<String> {
    pod.status.iter().flat_map(|status| status.pod_ips.iter().flatten()).map(|ip| ip.ip.clone()).collect()
}

/// The next step of a pod on a node with the addresses `host_ips`. `allocate` is called if the pod needs addresses.
pub(crate) fn next_step(
    pod: &Pod,
    host_ips: &[String],
    allocate: &dyn Fn() -> Vec<String>,
    now: Timestamp,
) -> Step {
    let is_deleted = pod.metadata.deletion_timestamp.is_some();
    let is_of_job = pod.owner_references().iter().any(|owner| owner.kind == "Job");
    let phase = match pod.status.as_ref().and_then(|status| status.phase.as_deref()) {
        Some(phase) if is_terminal_phase(phase) => {
            // With a grace period of zero, only finalizers keep the pod.
            let is_waiting = is_deleted && pod.metadata.deletion_grace_period_seconds != Some(0);
            return if is_waiting { Step::Remove } else { Step::Nothing };
        }
        _ if is_deleted => Phase::Failed,
        Some("Running") if is_of_job => Phase::Succeeded,
        _ => Phase::Running,
    };
    let mut status = status(pod, phase, now);
    status.host_ip = host_ips.first().cloned();
    status.host_ips = list(host_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect());
    if status.pod_ip.is_none() && phase == Phase::Running {
        let ips = if spec::host_network(pod) { host_ips.to_vec() } else { allocate() };
        status.pod_ip = ips.first().cloned();
        status.pod_ips = list(ips.into_iter().map(|ip| PodIP { ip }).collect());
    }
    if pod.status.as_ref() == Some(&status) { Step::Nothing } else { Step::Report(Box::new(status)) }
}

/// The API server omits empty lists.
fn list<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

fn status(pod: &Pod, phase: Phase, now: Timestamp) -> PodStatus {
    let mut status = pod.status.clone().unwrap_or_default();
    let started = status.start_time.get_or_insert(Time(now)).clone();
    let exited = |exit_code, finished: &Time| ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code,
            reason: Some(if exit_code == 0 { "Completed" } else { "Error" }.to_owned()),
            started_at: Some(started.clone()),
            finished_at: Some(finished.clone()),
            ..ContainerStateTerminated::default()
        }),
        ..ContainerState::default()
    };
    let state = match phase {
        Phase::Running => ContainerState {
            running: Some(ContainerStateRunning { started_at: Some(started.clone()) }),
            ..ContainerState::default()
        },
        Phase::Succeeded => exited(0, &Time(now)),
        Phase::Failed => exited(TERMINATED, &Time(now)),
    };
    let long_running = |spec: &Container| container(pod, spec, state.clone(), phase == Phase::Running);
    let init = spec::init(pod).iter().map(|spec| {
        if spec::is_sidecar(spec) {
            long_running(spec)
        } else {
            container(pod, spec, exited(0, &started), true)
        }
    });
    let init: Vec<_> = init.collect();
    let main: Vec<_> = spec::main(pod).iter().map(long_running).collect();
    let ephemeral = spec::ephemeral(pod).iter().map(spec::as_container);
    let ephemeral = ephemeral.map(|spec| container(pod, &spec, state.clone(), false));
    let sandbox = if phase == Phase::Running { SandboxState::Ready } else { SandboxState::Stopped };
    let (all, previous) = ([&init[..], &main[..]].concat(), status.conditions.take().unwrap_or_default());
    PodStatus {
        phase: Some(phase.name().to_owned()),
        observed_generation: pod.metadata.generation,
        conditions: Some(conditions(pod, &all, phase.name(), sandbox, false, &previous, now)),
        init_container_statuses: list(init),
        container_statuses: list(main),
        ephemeral_container_statuses: list(ephemeral.collect()),
        ..status
    }
}

fn container(pod: &Pod, spec: &Container, state: ContainerState, ready: bool) -> ContainerStatus {
    ContainerStatus {
        name: spec.name.clone(),
        image: spec.image.clone().unwrap_or_default(),
        container_id: Some(format!("fake://{}-{}", pod.uid().unwrap_or_default(), spec.name)),
        ready,
        started: Some(state.running.is_some()),
        state: Some(state),
        last_state: Some(ContainerState::default()),
        ..ContainerStatus::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::object::{typed, value_of};
    use isopod_api::{Value, json};
    use isopod_rules::pod::is_ready;

    fn pod(metadata: Value, mut spec: Value) -> Pod {
        spec["containers"] = json!([{"name": "main", "image": "a"}]);
        typed(&json!({"metadata": metadata, "spec": spec, "status": {"phase": "Pending"}})).unwrap()
    }

    /// Applies the pod's reports. Returns the phases that it went through, and the step after them.
    fn settle(pod: &mut Pod) -> (Vec<String>, Step) {
        let mut phases = Vec::new();
        for second in 0..5 {
            let now = Timestamp::from_second(second).unwrap();
            match next_step(pod, &["241.0.0.1".to_owned()], &|| vec![format!("240.0.0.{second}")], now) {
                Step::Report(status) => {
                    phases.extend(status.phase.clone());
                    pod.status = Some(*status);
                }
                last => return (phases, last),
            }
        }
        panic!("the status keeps changing: {phases:?}");
    }

    #[test]
    fn init_containers_complete_and_sidecars_run() {
        let init = json!([{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}]);
        let mut pod = pod(json!({}), json!({"initContainers": init}));
        assert_eq!(settle(&mut pod), (vec!["Running".to_owned()], Step::Nothing));
        assert!(is_ready(&pod));
        let status = value_of(&pod.status);
        assert_eq!(status["initContainerStatuses"][0]["state"]["terminated"]["reason"], "Completed");
        assert!(status["initContainerStatuses"][1]["state"]["running"].is_object());
        assert_eq!(ips(&pod), ["240.0.0.0"]);
    }

    #[test]
    fn a_host_network_pod_has_the_nodes_address() {
        let mut pod = pod(json!({}), json!({"hostNetwork": true}));
        settle(&mut pod);
        assert_eq!(ips(&pod), ["241.0.0.1"]);
    }

    #[test]
    fn a_readiness_gate_holds_a_pod_back() {
        let mut pod = pod(json!({}), json!({"readinessGates": [{"conditionType": "example.com/gate"}]}));
        settle(&mut pod);
        assert!(!is_ready(&pod));
        let open = typed(&json!({"type": "example.com/gate", "status": "True"})).unwrap();
        pod.status.as_mut().unwrap().conditions.as_mut().unwrap().push(open);
        settle(&mut pod);
        assert!(is_ready(&pod));
    }

    #[test]
    fn a_jobs_pod_runs_and_succeeds() {
        let owner = json!({"apiVersion": "batch/v1", "kind": "Job", "name": "j", "uid": "1"});
        let mut pod = pod(json!({"ownerReferences": [owner]}), json!({}));
        assert_eq!(settle(&mut pod), (vec!["Running".to_owned(), "Succeeded".to_owned()], Step::Nothing));
        assert!(!is_ready(&pod));
        assert_eq!(ips(&pod), ["240.0.0.0"]);
    }

    #[test]
    fn a_deleted_pod_ends_and_is_removed_once() {
        let mut pod = pod(json!({}), json!({}));
        settle(&mut pod);
        pod.metadata.deletion_timestamp = Some(Time(Timestamp::UNIX_EPOCH));
        pod.metadata.deletion_grace_period_seconds = Some(30);
        assert_eq!(settle(&mut pod), (vec!["Failed".to_owned()], Step::Remove));
        pod.metadata.deletion_grace_period_seconds = Some(0);
        assert_eq!(settle(&mut pod), (Vec::new(), Step::Nothing));
    }
}
