//! The pod conditions that the kubelet owns, and how they are merged into the previous ones.
//!
//! `lastTransitionTime` changes only with the status. Conditions of other writers are preserved.

use isopod_api::release::changes::kubelet::SANDBOX_CONDITION_HAS_REASON;
use isopod_api::view::View;
use isopod_api::view::core::{ContainerStatus, Pod, PodCondition, PodPhase};
use jiff::Timestamp;

use crate::{restart_all, spec};

/// Condition types that the kubelet writes.
pub const OWNED: [&str; 5] =
    ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled"];

/// Whether the kubelet writes conditions of that type for every pod that may have them.
#[must_use]
pub fn owned(type_: &str) -> bool {
    OWNED.contains(&type_) || type_ == restart_all::CONDITION
}

/// Conditions of a resize, which the kubelet writes and removes.
pub const RESIZE: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// The reason of a `DisruptionTarget` condition that the kubelet has set.
pub const BY_KUBELET: &str = "TerminationByKubelet";

/// Whether the kubelet may write this condition. Its copy of any other may be stale.
#[must_use]
pub fn is_kubelets(c: &PodCondition) -> bool {
    owned(c.type_())
        || RESIZE.contains(&c.type_())
        || (c.type_() == "DisruptionTarget" && c.reason() == BY_KUBELET)
}

/// Whether containers can start in a pod's sandbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SandboxState {
    /// They can.
    Ready,
    /// There is none. That includes one whose pod waits for its volumes, since upstream creates it only afterwards.
    Missing,
    /// It has stopped.
    Stopped,
    /// It runs without an IP address.
    NoAddress,
}

/// A condition without its timestamps.
struct Verdict {
    status: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

impl Verdict {
    fn yes() -> Self {
        Self { status: true, reason: None, message: None }
    }

    fn no(reason: &'static str, message: Option<String>) -> Self {
        Self { status: false, reason: Some(reason), message }
    }

    /// Whether a condition of the same type and status has this reason, message and generation, a transition time, and
    /// no other field.
    fn is_all_of(&self, c: &PodCondition, generation: i64) -> bool {
        let optional = [self.reason.is_some(), self.message.is_some(), generation != 0];
        let fields = 3 + optional.into_iter().filter(|is_set| *is_set).count();
        c.json().as_object().is_some_and(|found| found.len() == fields)
            && c.has(PodCondition::LAST_TRANSITION_TIME)
            && c.field(PodCondition::REASON).get() == self.reason
            && c.field(PodCondition::MESSAGE).get() == self.message.as_deref()
            && c.observed_generation() == generation
    }
}

/// All conditions of a pod: those that the kubelet owns are recomputed, and others kept. `restarting` is true while all
/// containers are being restarted.
#[must_use]
pub fn conditions(
    pod: &Pod,
    statuses: &[ContainerStatus],
    phase: PodPhase,
    sandbox: SandboxState,
    restarting: bool,
    previous: &[PodCondition],
    now: Timestamp,
) -> Vec<PodCondition> {
    let containers = containers_ready(pod, statuses, phase);
    let ready = ready(pod, &containers, previous);
    let sandbox = ready_to_start(sandbox);
    let verdicts = [sandbox, initialized(pod, statuses, phase, previous), ready, containers, Verdict::yes()];
    let mut out: Vec<PodCondition> =
        OWNED.iter().zip(verdicts).map(|(type_, v)| condition(pod, type_, v, previous, now)).collect();
    if restart_all::possible(pod) {
        out.push(condition(pod, restart_all::CONDITION, restarting_all(phase, restarting), previous, now));
    }
    out.extend(previous.iter().filter(|c| !owned(c.type_())).cloned());
    out
}

/// Sets a condition that is not one of the always present ones.
pub fn set(
    list: &mut Vec<PodCondition>,
    pod: &Pod,
    type_: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) {
    let condition = condition(pod, type_, Verdict::yes(), list, now)
        .with_or_omit(PodCondition::REASON, reason)
        .with_or_omit(PodCondition::MESSAGE, message);
    list.retain(|c| c.type_() != type_);
    list.push(condition);
}

fn condition(pod: &Pod, type_: &str, v: Verdict, previous: &[PodCondition], now: Timestamp) -> PodCondition {
    let status = if v.status { "True" } else { "False" };
    let unchanged = previous.iter().find(|c| c.type_() == type_).filter(|c| c.status() == status);
    // The status is computed after every step of a pod, and few steps change a condition.
    if let Some(same) = unchanged.filter(|c| v.is_all_of(c, pod.metadata().generation())) {
        return same.clone();
    }
    let mut condition = PodCondition::default()
        .with(PodCondition::TYPE, type_)
        .with(PodCondition::STATUS, status)
        .with(PodCondition::REASON, v.reason)
        .with(PodCondition::MESSAGE, v.message)
        .with_or_omit(PodCondition::OBSERVED_GENERATION, pod.metadata().generation())
        .with(PodCondition::LAST_TRANSITION_TIME, unchanged.map(PodCondition::last_transition_time));
    condition.set_default(PodCondition::LAST_TRANSITION_TIME, now);
    condition
}

fn ready_to_start(sandbox: SandboxState) -> Verdict {
    let message = match sandbox {
        SandboxState::Ready => return Verdict::yes(),
        _ if !SANDBOX_CONDITION_HAS_REASON.is_on() => {
            return Verdict { status: false, reason: None, message: None };
        }
        SandboxState::Missing => "no pod sandbox exists",
        SandboxState::Stopped => "pod sandbox is not ready",
        SandboxState::NoAddress => "pod sandbox has no IP address",
    };
    Verdict::no("PodSandboxNotReady", Some(message.to_owned()))
}

fn restarting_all(phase: PodPhase, restarting: bool) -> Verdict {
    let message = || Some("container exited with restart policy rule".to_owned());
    match phase {
        PodPhase::Succeeded => Verdict::no("PodCompleted", None),
        PodPhase::Failed => Verdict::no("PodFailed", None),
        _ if !restarting => Verdict { status: false, reason: None, message: None },
        _ => Verdict { status: true, reason: Some("RestartAllContainersStarted"), message: message() },
    }
}

fn listing(label: &str, names: &[&str]) -> Option<String> {
    (!names.is_empty()).then(|| format!("containers with {label} status: [{}]", names.join(" ")))
}

fn join(parts: [Option<String>; 2]) -> Option<String> {
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn containers_ready(pod: &Pod, statuses: &[ContainerStatus], phase: PodPhase) -> Verdict {
    let (mut unknown, mut unready) = (vec![], vec![]);
    let sidecars = spec::init(pod).iter().filter(|c| spec::is_sidecar(c));
    for c in sidecars.chain(spec::main(pod)) {
        match statuses.iter().find(|s| s.name() == c.name()) {
            Some(s) if s.ready() => {}
            Some(_) => unready.push(c.name()),
            None => unknown.push(c.name()),
        }
    }
    if phase == PodPhase::Succeeded && unknown.is_empty() {
        return Verdict::no("PodCompleted", None);
    }
    if phase == PodPhase::Failed {
        return Verdict::no("PodFailed", None);
    }
    match join([listing("unknown", &unknown), listing("unready", &unready)]) {
        Some(message) => Verdict::no("ContainersNotReady", Some(message)),
        None => Verdict::yes(),
    }
}

fn ready(pod: &Pod, containers: &Verdict, previous: &[PodCondition]) -> Verdict {
    if !containers.status {
        return Verdict { status: false, reason: containers.reason, message: containers.message.clone() };
    }
    let mut messages = vec![];
    for gate in pod.spec().readiness_gates() {
        let type_ = gate.condition_type();
        match previous.iter().find(|c| c.type_() == type_) {
            None => messages
                .push(format!("corresponding condition of pod readiness gate {type_:?} does not exist.")),
            Some(c) if c.status() != "True" => messages.push(format!(
                "the status of pod readiness gate {type_:?} is not \"True\", but {}",
                c.status()
            )),
            Some(_) => {}
        }
    }
    if messages.is_empty() {
        Verdict::yes()
    } else {
        Verdict::no("ReadinessGatesNotReady", Some(messages.join(", ")))
    }
}

fn initialized(
    pod: &Pod,
    statuses: &[ContainerStatus],
    phase: PodPhase,
    previous: &[PodCondition],
) -> Verdict {
    let (mut unknown, mut incomplete) = (vec![], vec![]);
    for c in spec::init(pod) {
        match statuses.iter().find(|s| s.name() == c.name()) {
            None => unknown.push(c.name()),
            Some(s) => {
                let done = if spec::is_sidecar(c) { s.started() == Some(true) } else { s.ready() };
                if !done {
                    incomplete.push(c.name());
                }
            }
        }
    }
    if phase == PodPhase::Succeeded && unknown.is_empty() {
        return Verdict { status: true, reason: Some("PodCompleted"), message: None };
    }
    let was_initialized = previous.iter().any(|c| c.type_() == "Initialized" && c.status() == "True");
    if was_initialized || any_main_started(pod, statuses) {
        return Verdict::yes();
    }
    match join([listing("unknown", &unknown), listing("incomplete", &incomplete)]) {
        Some(message) => Verdict::no("ContainersNotInitialized", Some(message)),
        None => Verdict::yes(),
    }
}

/// Whether a main container runs or ran, which means that initialization is over for good.
fn any_main_started(pod: &Pod, statuses: &[ContainerStatus]) -> bool {
    let has_started = |s: &ContainerStatus| {
        s.state().running().is_set()
            || s.state().terminated().is_set()
            || s.last_state().terminated().is_set()
    };
    spec::main(pod).iter().any(|c| statuses.iter().any(|s| s.name() == c.name() && has_started(s)))
}

#[cfg(test)]
mod tests {
    use isopod_api::{Value, json};

    use super::*;

    #[test]
    fn a_condition_with_the_same_status_keeps_only_its_transition_time() {
        let pod = Pod::from_json(json!({"metadata": {"generation": 2}}));
        let wanted = json!({"type": "Ready", "status": "False", "reason": "R", "message": "m",
            "observedGeneration": 2, "lastTransitionTime": "2026-01-01T00:00:00Z"});
        for (field, value) in [
            ("reason", Value::from("R")),
            ("reason", Value::from("Other")),
            ("message", Value::from("other")),
            ("observedGeneration", Value::from(1_i64)),
            ("lastProbeTime", Value::from("2026-01-01T00:00:00Z")),
        ] {
            let mut old = wanted.clone();
            old[field] = value;
            let verdict = Verdict::no("R", Some("m".to_owned()));
            let new =
                condition(&pod, "Ready", verdict, &[PodCondition::from_json(old)], Timestamp::UNIX_EPOCH);
            assert_eq!(new.json(), &wanted, "{field}");
        }
    }
}
