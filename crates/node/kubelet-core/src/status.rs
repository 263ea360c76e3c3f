//! Computes the pod status that is reported to the API server.
//!
//! Fields of other writers (nominated node, resource claims, other conditions) are carried over from `previous`.
//! Timestamps change only with the state they describe, so equal states give equal statuses.
//!
//! Unlike upstream, a pod that the kubelet evicts, preempts or stops for a node shutdown is Failed even if its
//! containers exit with 0, so that a Job does not count interrupted work as done. A running pod that a restarted
//! kubelet rejects becomes Failed only once its containers have stopped, so that it never runs beside its replacement.

use isopod_api::view::View;
use isopod_api::view::core::{
    Container as Spec, ContainerState as State, ContainerStateRunning as Running,
    ContainerStateTerminated as Terminated, ContainerStateWaiting as Waiting, ContainerStatus, ContainerUser,
    HostIP, LinuxContainerUser, PodIP, PodPhase, PodStatus, VolumeMount, VolumeMountStatus,
};
use isopod_rules::pod::is_terminal_phase;
use isopod_rules::qos::QosClass;

use crate::conditions::{self, SandboxState};
use crate::observed::{Container, ContainerState};
use crate::phase;
use crate::plan::{Input, Plan, has_post_start, started, usable_sandbox};
use crate::pod_state::{Ending, Op, PodState};
use crate::spec::{self, Role};
use crate::{recalled, resources, restart, restart_all};

/// The most bytes of termination messages in a pod's status, shared equally by its containers.
const MESSAGES_BYTES_MAX: usize = 12 << 10;

/// The node information in a pod's status.
#[derive(Clone, Copy, Debug)]
pub struct Host<'a> {
    /// The node's addresses, the primary first.
    pub ips: &'a [String],
    /// Runtime name: the scheme of container ids.
    pub runtime: &'a str,
}

/// The status after `plan`.
#[must_use]
pub fn status(
    input: &Input<'_>,
    memory: &PodState,
    plan: &Plan,
    host: &Host<'_>,
    previous: &PodStatus,
) -> PodStatus {
    let pod = input.pod;
    let mut out = previous.clone();
    out.set_or_omit(PodStatus::OBSERVED_GENERATION, pod.metadata().generation())
        .set_default(PodStatus::QOS_CLASS, QosClass::of(pod).name())
        .set_default(PodStatus::START_TIME, memory.start_time);
    set_host_ips(&mut out, host.ips);
    // The cause is reported with the terminal phase. A restarted kubelet forgets it, and the pod may then go on.
    // It also sets up devices and volumes again, so it can reject a pod that has containers.
    let is_unstarted = |ending: &Ending| ending.rejected && input.observed.containers.is_empty();
    let ending = memory.ending.as_ref().filter(|ending| plan.progress.has_stopped() || is_unstarted(ending));
    if let Some(ending) = ending {
        out.set(PodStatus::REASON, &ending.reason).set(PodStatus::MESSAGE, &ending.message);
        if is_unstarted(ending) {
            out.set(PodStatus::PHASE, PodPhase::Failed);
            return out;
        }
    }
    // Containers removed for `RestartAllContainers` are still reported as such after the last one is gone.
    let restarting = plan.restarting_all || restart_all::is_reported(previous);
    let reporter = Reporter { input, memory, plan, host, restarting };
    fill_containers(&mut out, &reporter, previous);
    fill_addresses(&mut out, &reporter);
    let all = [out.init_container_statuses().as_slice(), out.container_statuses().as_slice()].concat();
    let initialized = reporter.is_initialized();
    let before = previous.phase().get().unwrap_or(PodPhase::Pending);
    let phase = if is_terminal_phase(before) {
        // Terminal phases are final.
        before
    } else if memory.ending.is_some() {
        if plan.progress.has_stopped() { PodPhase::Failed } else { before }
    } else {
        let phase = phase::phase(pod, &all, initialized, plan.progress.has_stopped());
        // An exited container may still be restarted, and a sidecar may still run.
        let early = is_terminal_phase(phase) && !plan.progress.has_stopped();
        if early { before } else { phase }
    };
    debug_assert!(
        is_terminal_phase(before)
            || !is_terminal_phase(phase)
            || !all.iter().any(|it| it.state().running().is_set()),
        "a pod does not end while a container is reported as running"
    );
    debug_assert!(all.iter().all(|it| !it.name().is_empty()), "a container's status has its name");
    let sandbox = sandbox_state(input, memory);
    let old = previous.conditions().as_slice();
    let mut list = conditions::conditions(pod, &all, phase, sandbox, plan.restarting_all, old, input.now);
    if let Some(message) = ending.and_then(|e| e.disruption.as_deref()) {
        conditions::set(&mut list, pod, "DisruptionTarget", conditions::BY_KUBELET, message, input.now);
    }
    if plan.progress.has_stopped() {
        let initialized = list.iter().chain(old).any(|c| c.type_() == "Initialized" && c.status() == "True");
        end_waiting(&mut out, initialized);
    }
    normalize(&mut out, spec::names(pod).count());
    out.with(PodStatus::PHASE, phase).with(PodStatus::CONDITIONS, list)
}

/// Sets `hostIP` and `hostIPs`, or removes them if there is no address.
pub fn set_host_ips(status: &mut PodStatus, ips: &[String]) {
    let list: Vec<_> = ips.iter().map(|ip| HostIP::default().with(HostIP::IP, ip)).collect();
    status.set(PodStatus::HOST_IP, ips.first()).set_or_omit(PodStatus::HOST_IPS, list);
}

/// Sets `podIP` and `podIPs`, or removes them if there is no address.
pub fn set_pod_ips(status: &mut PodStatus, ips: &[String]) {
    let list: Vec<_> = ips.iter().map(|ip| PodIP::default().with(PodIP::IP, ip)).collect();
    status.set(PodStatus::POD_IP, ips.first()).set_or_omit(PodStatus::POD_IPS, list);
}

/// The status of a container that has not started, without its state. It has the fields that the API server returns even
/// if they are zero, so that it can equal the stored status.
#[must_use]
pub fn unstarted(c: &Spec) -> ContainerStatus {
    ContainerStatus::default()
        .with(ContainerStatus::NAME, c.name())
        .with(ContainerStatus::IMAGE, c.image())
        .with(ContainerStatus::IMAGE_ID, "")
        .with(ContainerStatus::READY, false)
        .with(ContainerStatus::STARTED, false)
        .with(ContainerStatus::RESTART_COUNT, 0)
        .with(ContainerStatus::LAST_STATE, State::default())
}

fn sandbox_state(input: &Input<'_>, memory: &PodState) -> SandboxState {
    // The sandbox is created while the volumes are set up, which upstream finishes first.
    let has_volumes = memory.is_prepared() || !input.observed.containers.is_empty();
    match input.observed.latest_sandbox().filter(|_| has_volumes) {
        None => SandboxState::Missing,
        Some(sandbox) if !sandbox.ready => SandboxState::Stopped,
        Some(_) if usable_sandbox(input.pod, input.observed).is_none() => SandboxState::NoAddress,
        Some(_) => SandboxState::Ready,
    }
}

/// In a pod that has stopped, the containers whose turn had come are reported as terminated, so that clients and the
/// failure policies of Jobs find an exit code.
fn end_waiting(status: &mut PodStatus, initialized: bool) {
    let waits = |s: &ContainerStatus| !s.state().is_set() || s.state().waiting().is_set();
    let ran = |s: &ContainerStatus| !waits(s) || s.last_state().terminated().is_set();
    let end = |s: &mut ContainerStatus| {
        if waits(s) {
            s.set(ContainerStatus::STATE, lost(""));
        }
    };
    let reached = status.init_container_statuses().iter().rposition(ran).map_or(1, |last| last + 1);
    status.init_container_statuses_mut().iter_mut().take(reached).for_each(end);
    if initialized {
        status.container_statuses_mut().iter_mut().for_each(end);
    }
}

/// Sorts containers by name, except init containers, and limits their termination messages.
fn normalize(status: &mut PodStatus, containers: usize) {
    let by_name = |a: &ContainerStatus, b: &ContainerStatus| a.name().cmp(b.name());
    status.container_statuses_mut().sort_by(by_name);
    status.ephemeral_container_statuses_mut().sort_by(by_name);
    let limit = MESSAGES_BYTES_MAX / containers.max(1);
    let truncate = |s: &mut ContainerStatus| {
        for field in [ContainerStatus::STATE, ContainerStatus::LAST_STATE] {
            let message = s.field(field).terminated().message();
            if message.len() <= limit {
                continue;
            }
            let end = (0..=limit).rev().find(|at| message.is_char_boundary(*at)).unwrap_or(0);
            let message = message[..end].to_owned();
            if let Some(state) = s.field_mut(field) {
                state.terminated_mut().set_or_omit(Terminated::MESSAGE, message);
            }
        }
    };
    status.init_container_statuses_mut().iter_mut().for_each(truncate);
    status.container_statuses_mut().iter_mut().for_each(truncate);
    status.ephemeral_container_statuses_mut().iter_mut().for_each(truncate);
}

struct Reporter<'a> {
    input: &'a Input<'a>,
    memory: &'a PodState,
    plan: &'a Plan,
    host: &'a Host<'a>,
    /// Missing containers were removed for `RestartAllContainers`.
    restarting: bool,
}

fn fill_containers(out: &mut PodStatus, reporter: &Reporter<'_>, previous: &PodStatus) {
    for (field, roles) in [
        (PodStatus::INIT_CONTAINER_STATUSES, &[Role::Init, Role::Sidecar][..]),
        (PodStatus::CONTAINER_STATUSES, &[Role::Main]),
        (PodStatus::EPHEMERAL_CONTAINER_STATUSES, &[Role::Ephemeral]),
    ] {
        let old = previous.field(field).as_slice();
        let containers = spec::all(reporter.input.pod).filter(|(role, _)| roles.contains(role));
        out.set_or_omit(
            field,
            containers.map(|(role, c)| reporter.container(role, c, old)).collect::<Vec<_>>(),
        );
    }
}

fn fill_addresses(out: &mut PodStatus, reporter: &Reporter<'_>) {
    let pod = reporter.input.pod;
    let own = usable_sandbox(pod, reporter.input.observed).map(|s| s.ips.as_slice()).unwrap_or_default();
    let ips = if pod.spec().host_network() { reporter.host.ips } else { own };
    if !ips.is_empty() {
        set_pod_ips(out, ips);
    }
}

impl Reporter<'_> {
    fn container(&self, role: Role, c: &Spec, old: &[ContainerStatus]) -> ContainerStatus {
        let old = old.iter().find(|s| s.name() == c.name());
        let latest = self.input.observed.latest(c.name());
        let launching = self.memory.busy(&Op::Launch(c.name().to_owned()));
        // A created but not yet started container is not reported, which saves a status write.
        let latest = match latest {
            Some(o) if o.state == ContainerState::Created && launching || self.plan.fresh.contains(&o.id) => {
                self.input.observed.previous(o)
            }
            other => other,
        };
        let Some(o) = latest else {
            let status = self.absent(c, old);
            return if role == Role::Init { self.assume_completed(status) } else { status };
        };
        let (state, last) = self.states(role, c, o);
        let started = state.running().is_set() && started(c, o, self.memory);
        let succeeded = state.terminated().if_set().is_some_and(|t| t.exit_code() == 0);
        let ready = match role {
            Role::Init => succeeded,
            Role::Ephemeral => false,
            _ => {
                let passed = self.memory.probed(&o.id).readiness == Some(true);
                started && (!c.readiness_probe().is_set() || passed)
            }
        };
        let last_state = last.or_else(|| old?.last_state().if_set().cloned()).unwrap_or_default();
        ContainerStatus::default()
            .with(ContainerStatus::NAME, c.name())
            .with(ContainerStatus::CONTAINER_ID, self.id(o))
            .with(ContainerStatus::IMAGE, if o.image.is_empty() { c.image() } else { &o.image })
            .with(ContainerStatus::IMAGE_ID, &o.image_id)
            .with(ContainerStatus::STATE, state)
            .with(ContainerStatus::LAST_STATE, last_state)
            .with(ContainerStatus::READY, ready)
            .with(ContainerStatus::STARTED, started)
            .with(ContainerStatus::RESTART_COUNT, i32::try_from(o.attempt).unwrap_or(i32::MAX))
            .with(ContainerStatus::RESOURCES, resources::declared(c))
            .with_or_omit(ContainerStatus::ALLOCATED_RESOURCES, c.resources().requests())
            .with(ContainerStatus::STOP_SIGNAL, o.stop_signal.as_deref())
            .with(ContainerStatus::USER, user(o))
            .with_or_omit(ContainerStatus::VOLUME_MOUNTS, mounts(c, Some(o)))
    }

    /// State and last state of a container that the runtime knows.
    fn states(&self, role: Role, c: &Spec, o: &Container) -> (State, Option<State>) {
        let launching = self.memory.busy(&Op::Launch(c.name().to_owned()));
        let previous = self.input.observed.previous(o).map(|p| self.terminated(p));
        match o.state {
            // Until its postStart hook is done a container does not count as running.
            ContainerState::Running if launching && has_post_start(c) => (self.waiting(c), previous),
            ContainerState::Running => {
                let running = Running::default().with(Running::STARTED_AT, o.started_at);
                (State::default().with(State::RUNNING, running), previous)
            }
            ContainerState::Exited
                if self.plan.waiting.contains_key(c.name()) || self.is_replaced(role, c, o.exit_code, o) =>
            {
                (self.waiting(c), Some(self.terminated(o)))
            }
            ContainerState::Exited => (self.terminated(o), previous),
            ContainerState::Created => (self.waiting(c), previous),
            ContainerState::Unknown if self.is_replaced(role, c, recalled::LOST_EXIT_CODE, o) => {
                (self.waiting(c), Some(lost(&self.id(o))))
            }
            ContainerState::Unknown => (lost(&self.id(o)), previous),
        }
    }

    /// Whether an instance is replaced although its restart policy makes this exit final. It must not be reported as
    /// terminated, or the API server would refuse every later status.
    fn is_replaced(&self, role: Role, c: &Spec, exit_code: i32, o: &Container) -> bool {
        let replaced = self.memory.containers.get(c.name()).and_then(|m| m.replace.as_deref());
        replaced == Some(&o.id)
            && !self.plan.progress.is_over()
            && !restart::again(self.input.pod, role, c, exit_code.into())
    }

    /// Status of a container that the runtime does not know.
    fn absent(&self, c: &Spec, old: Option<&ContainerStatus>) -> ContainerStatus {
        let mut out = unstarted(c)
            .with(ContainerStatus::STATE, self.waiting(c))
            .with_or_omit(ContainerStatus::VOLUME_MOUNTS, mounts(c, None));
        let Some(old) = old else { return out };
        let (state, id, restarts) = (old.state(), old.container_id(), old.restart_count());
        out.set(ContainerStatus::RESTART_COUNT, restarts);
        if let Some(last_state) = old.last_state().if_set() {
            out.set(ContainerStatus::LAST_STATE, last_state);
        }
        if self.restarting && !state.waiting().is_set() {
            let (reason, message) = restart_all::REMOVED;
            return out
                .with(ContainerStatus::STATE, waiting(reason, message))
                .with(ContainerStatus::LAST_STATE, ended(reason, message, ""))
                .with(ContainerStatus::RESTART_COUNT, restarts + 1);
        }
        if state.terminated().is_set() {
            // The runtime's record was removed. The last reported status stays valid, and a succeeded container stays
            // ready.
            return old.clone().with(ContainerStatus::STARTED, false);
        }
        let has_stopped = self.plan.progress.has_stopped();
        if state.running().is_set() && has_stopped {
            out.set(ContainerStatus::STATE, lost(id))
                .set_or_omit(ContainerStatus::CONTAINER_ID, id)
                .set(ContainerStatus::IMAGE_ID, old.image_id());
        } else if state.running().is_set() {
            out.set(ContainerStatus::LAST_STATE, lost(id)).set(ContainerStatus::RESTART_COUNT, restarts + 1);
        } else if state.waiting().is_set()
            && restarts > 0
            && !has_stopped
            && !self.plan.waiting.contains_key(c.name())
        {
            out.set(ContainerStatus::STATE, state);
        }
        out
    }

    /// Whether a main container was created in the current sandbox. A new sandbox is initialized again.
    fn is_initialized(&self) -> bool {
        let observed = self.input.observed;
        observed.active_sandbox().is_some_and(|sandbox| {
            spec::main(self.input.pod).iter().any(|c| observed.latest_in(&sandbox.id, c.name()).is_some())
        })
    }

    /// An init container whose record is gone has succeeded if a main container was created after it.
    fn assume_completed(&self, mut status: ContainerStatus) -> ContainerStatus {
        if self.is_initialized() && !self.restarting && status.state().waiting().is_set() {
            let message = "Unable to get init container status from container runtime and pod has been initialized, \
                           treat it as exited normally";
            let mut state = ended("Completed", message, "");
            state.terminated_mut().set(Terminated::EXIT_CODE, 0);
            status.set(ContainerStatus::STATE, state).set(ContainerStatus::READY, true);
        }
        status
    }

    fn waiting(&self, c: &Spec) -> State {
        let default =
            if spec::init(self.input.pod).is_empty() { "ContainerCreating" } else { "PodInitializing" };
        match self.plan.waiting.get(c.name()) {
            Some((reason, message)) => waiting(reason, message),
            None => waiting(default, ""),
        }
    }

    fn id(&self, o: &Container) -> String {
        format!("{}://{}", self.host.runtime, o.id)
    }

    fn terminated(&self, o: &Container) -> State {
        let reason = match o.reason.as_str() {
            "" if o.exit_code == 0 => "Completed",
            "" => "Error",
            reason => reason,
        };
        let mut state = ended(reason, &o.message, &self.id(o));
        state
            .terminated_mut()
            .set(Terminated::EXIT_CODE, o.exit_code)
            .set(Terminated::STARTED_AT, o.started_at)
            .set(Terminated::FINISHED_AT, o.finished_at);
        state
    }
}

fn waiting(reason: &str, message: &str) -> State {
    let waiting = Waiting::default().with(Waiting::REASON, reason).with_or_omit(Waiting::MESSAGE, message);
    State::default().with(State::WAITING, waiting)
}

/// The state of a container that was last seen running and has disappeared from the runtime.
fn lost(container_id: &str) -> State {
    let (reason, message) = recalled::LOST;
    ended(reason, message, container_id)
}

/// A terminated state, with the exit code of a container whose runtime record is gone.
fn ended(reason: &str, message: &str, container_id: &str) -> State {
    let terminated = Terminated::default()
        .with(Terminated::EXIT_CODE, recalled::LOST_EXIT_CODE)
        .with(Terminated::REASON, reason)
        .with_or_omit(Terminated::MESSAGE, message)
        .with_or_omit(Terminated::CONTAINER_ID, container_id);
    State::default().with(State::TERMINATED, terminated)
}

fn user(o: &Container) -> Option<ContainerUser> {
    let (uid, gid, groups) = o.user.clone()?;
    let linux = LinuxContainerUser::default()
        .with(LinuxContainerUser::UID, uid)
        .with(LinuxContainerUser::GID, gid)
        .with_or_omit(LinuxContainerUser::SUPPLEMENTAL_GROUPS, groups);
    Some(ContainerUser::default().with(ContainerUser::LINUX, linux))
}

/// The outcome of `recursiveReadOnly: IfPossible` is known once the container is created.
fn mounts(c: &Spec, o: Option<&Container>) -> Vec<VolumeMountStatus> {
    let mode = |m: &VolumeMount| {
        let is_at = |path: &String| path.trim_matches('/') == m.mount_path().trim_matches('/');
        let enabled = match m.recursive_read_only() {
            Some("Enabled") => true,
            Some("IfPossible") => o.is_some_and(|o| o.recursive_read_only.iter().any(is_at)),
            _ => false,
        };
        if enabled { "Enabled" } else { "Disabled" }
    };
    let status = |m: &VolumeMount| {
        VolumeMountStatus::default()
            .with(VolumeMountStatus::NAME, m.name())
            .with(VolumeMountStatus::MOUNT_PATH, m.mount_path())
            .with_or_omit(VolumeMountStatus::READ_ONLY, m.read_only())
            .with(VolumeMountStatus::RECURSIVE_READ_ONLY, m.read_only().then(|| mode(m)))
    };
    c.volume_mounts().iter().map(status).collect()
}

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};
    use isopod_api::view::core::{Pod, PodCondition};

    use super::*;
    use crate::Progress;
    use crate::observed::{Observed, Sandbox};

    #[test]
    fn sandbox_condition_says_why_it_is_false_from_v1_37() {
        isopod_testkit::own_process!();
        let pod: Pod = isopod_api::yaml::from_slice(b"spec: {containers: [{name: c}]}").unwrap();
        let sandbox = |ready, ips: &[&str]| {
            vec![Sandbox { ready, ips: ips.iter().map(ToString::to_string).collect(), ..Sandbox::default() }]
        };
        for (sandboxes, prepared, message) in [
            (Vec::new(), true, Some("no pod sandbox exists")),
            (sandbox(true, &["10.0.0.1"]), false, Some("no pod sandbox exists")),
            (sandbox(false, &[]), true, Some("pod sandbox is not ready")),
            (sandbox(true, &[]), true, Some("pod sandbox has no IP address")),
            (sandbox(true, &["10.0.0.1"]), true, None),
        ] {
            let observed = Observed { sandboxes, containers: Vec::new() };
            let input = Input { pod: &pod, observed: &observed, now: jiff::Timestamp::UNIX_EPOCH };
            let (memory, host) = (
                PodState {
                    setup: if prepared { crate::pod_state::Setup::Prepared } else { Default::default() },
                    ..PodState::default()
                },
                Host { ips: &[], runtime: "r" },
            );
            for (release, want) in [(Release::V1_36, None), (Release::V1_37, message)] {
                Selection::of(release).apply();
                let status = status(&input, &memory, &Plan::default(), &host, &PodStatus::default());
                let found = status.conditions().first().unwrap();
                assert_eq!(found.status() == "True", message.is_none());
                assert_eq!(found.field(PodCondition::MESSAGE).get(), want);
                assert_eq!(found.field(PodCondition::REASON).get(), want.map(|_| "PodSandboxNotReady"));
            }
        }
    }

    #[test]
    fn a_rejected_pod_fails_only_once_its_containers_have_stopped() {
        let pod: Pod = isopod_api::yaml::from_slice(b"spec: {containers: [{name: c}]}").unwrap();
        let (reason, message) = ("UnexpectedAdmissionError".to_owned(), String::new());
        let ending = Ending { reason, message, grace_seconds: Some(0), rejected: true, disruption: None };
        let memory = PodState { ending: Some(ending), ..PodState::default() };
        for (state, progress, want) in [
            (None, Progress::Terminating, PodPhase::Failed),
            (Some(ContainerState::Running), Progress::Terminating, PodPhase::Running),
            (Some(ContainerState::Exited), Progress::Stopped, PodPhase::Failed),
        ] {
            let container = state.map(|state| Container { name: "c".into(), state, ..Container::default() });
            let observed = Observed { sandboxes: Vec::new(), containers: Vec::from_iter(container) };
            let input = Input { pod: &pod, observed: &observed, now: jiff::Timestamp::UNIX_EPOCH };
            let (plan, host) = (Plan { progress, ..Plan::default() }, Host { ips: &[], runtime: "r" });
            let previous = PodStatus::default().with(PodStatus::PHASE, PodPhase::Running);
            assert_eq!(status(&input, &memory, &plan, &host, &previous).phase().get(), Some(want));
        }
    }
}
