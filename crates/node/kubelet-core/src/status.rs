//! Computes the pod status that is reported to the API server.
//!
//! Fields of other writers (nominated node, resource claims, other conditions) are carried over from `previous`.
//! Timestamps change only with the state they describe, so equal states give equal statuses.

use std::collections::BTreeMap;

use isopod_rules::pod::is_terminal_phase;
use isopod_rules::qos::QosClass;
use k8s_openapi::api::core::v1::{
    Container as Spec, ContainerState as State, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, ContainerUser, HostIP, LinuxContainerUser, PodIP, PodStatus,
    VolumeMount, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::conditions::{self, SandboxState};
use crate::memory::{Memory, Op};
use crate::observed::{Container, ContainerState};
use crate::phase;
use crate::plan::{Input, Plan, has_post_start, started, usable_sandbox};
use crate::spec::{self, Role};
use crate::{recalled, restart, restart_all};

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
    memory: &Memory,
    plan: &Plan,
    host: &Host<'_>,
    previous: &PodStatus,
) -> PodStatus {
    let pod = input.pod;
    let mut out = previous.clone();
    out.observed_generation = pod.metadata.generation;
    out.qos_class.get_or_insert_with(|| QosClass::of(pod).name().to_owned());
    out.start_time = previous.start_time.clone().or(memory.start_time.map(Time));
    out.host_ip = host.ips.first().cloned();
    out.host_ips = Some(host.ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect());
    // The cause is reported with the terminal phase. A restarted kubelet forgets it, and the pod may then go on.
    let ending = memory.ending.as_ref().filter(|ending| plan.progress.has_stopped() || ending.rejected);
    if let Some(ending) = ending {
        out.reason = Some(ending.reason.clone());
        out.message = Some(ending.message.clone());
        if ending.rejected {
            out.phase = Some("Failed".into());
            return out;
        }
    }
    // Containers removed for `RestartAllContainers` are still reported as such after the last one is gone.
    let told =
        previous.conditions.iter().flatten().any(|c| c.type_ == restart_all::CONDITION && c.status == "True");
    let view = View { input, memory, plan, host, restarting: plan.restarting_all || told };
    fill_containers(&mut out, &view, previous);
    fill_addresses(&mut out, &view);
    let mut all: Vec<ContainerStatus> = out.init_container_statuses.clone().unwrap_or_default();
    all.extend(out.container_statuses.clone().unwrap_or_default());
    let initialized = view.is_initialized();
    let before = previous.phase.as_deref().unwrap_or("Pending");
    let phase = if is_terminal_phase(before) {
        // Terminal phases are final.
        before
    } else if memory.ending.is_some() {
        if plan.progress.has_stopped() { "Failed" } else { before }
    } else {
        let phase = phase::phase(pod, &all, initialized, plan.progress.has_stopped());
        // An exited container may still be restarted, and a sidecar may still run.
        let early = is_terminal_phase(phase) && !plan.progress.has_stopped();
        if early { before } else { phase }
    };
    let sandbox = sandbox_state(input, memory);
    let old = previous.conditions.as_deref().unwrap_or_default();
    let mut list = conditions::conditions(pod, &all, phase, sandbox, plan.restarting_all, old, input.now);
    if let Some(message) = ending.and_then(|e| e.disruption.as_deref()) {
        conditions::set(&mut list, pod, "DisruptionTarget", conditions::BY_KUBELET, message, input.now);
    }
    if plan.progress.has_stopped() {
        let initialized = list.iter().chain(old).any(|c| c.type_ == "Initialized" && c.status == "True");
        end_waiting(&mut out, initialized);
    }
    normalize(&mut out, spec::names(pod).count());
    out.phase = Some(phase.to_owned());
    out.conditions = Some(list);
    out
}

fn sandbox_state(input: &Input<'_>, memory: &Memory) -> SandboxState {
    // The sandbox is created while the volumes are set up, which upstream finishes first.
    let has_volumes = memory.prepared || !input.observed.containers.is_empty();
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
    let waits = |s: &ContainerStatus| s.state.as_ref().is_none_or(|state| state.waiting.is_some());
    let ran =
        |s: &ContainerStatus| !waits(s) || s.last_state.as_ref().is_some_and(|l| l.terminated.is_some());
    let reached =
        status.init_container_statuses.iter().flatten().rev().skip_while(|s| !ran(s)).count().max(1);
    let init = status.init_container_statuses.iter_mut().flatten().take(reached);
    let mains = status.container_statuses.iter_mut().flatten().filter(|_| initialized);
    for s in init.chain(mains).filter(|s| waits(s)) {
        s.state = Some(lost(""));
    }
}

/// Sorts containers by name, except init containers, and limits their termination messages.
fn normalize(status: &mut PodStatus, containers: usize) {
    for list in
        [&mut status.container_statuses, &mut status.ephemeral_container_statuses].into_iter().flatten()
    {
        list.sort_by(|a, b| a.name.cmp(&b.name));
    }
    let limit = MESSAGES_BYTES_MAX / containers.max(1);
    let lists = [
        &mut status.init_container_statuses,
        &mut status.container_statuses,
        &mut status.ephemeral_container_statuses,
    ];
    let states =
        lists.into_iter().flatten().flatten().flat_map(|s| [&mut s.state, &mut s.last_state]).flatten();
    for message in states.filter_map(|state| state.terminated.as_mut()?.message.as_mut()) {
        let end = (0..=limit.min(message.len())).rev().find(|at| message.is_char_boundary(*at));
        message.truncate(end.unwrap_or(0));
    }
}

struct View<'a> {
    input: &'a Input<'a>,
    memory: &'a Memory,
    plan: &'a Plan,
    host: &'a Host<'a>,
    /// Missing containers were removed for `RestartAllContainers`.
    restarting: bool,
}

fn fill_containers(out: &mut PodStatus, view: &View<'_>, previous: &PodStatus) {
    let pod = view.input.pod;
    let of = |list: Vec<ContainerStatus>| (!list.is_empty()).then_some(list);
    let old = previous.init_container_statuses.as_deref().unwrap_or_default();
    out.init_container_statuses = of(spec::init(pod)
        .iter()
        .map(|c| {
            let role = if spec::is_sidecar(c) { Role::Sidecar } else { Role::Init };
            view.container(role, c, old)
        })
        .collect());
    let old = previous.container_statuses.as_deref().unwrap_or_default();
    out.container_statuses = of(spec::main(pod).iter().map(|c| view.container(Role::Main, c, old)).collect());
    let old = previous.ephemeral_container_statuses.as_deref().unwrap_or_default();
    out.ephemeral_container_statuses = of(spec::ephemeral(pod)
        .iter()
        .map(|e| view.container(Role::Ephemeral, &spec::as_container(e), old))
        .collect());
}

fn fill_addresses(out: &mut PodStatus, view: &View<'_>) {
    let pod = view.input.pod;
    let own = usable_sandbox(pod, view.input.observed).map(|s| s.ips.as_slice()).unwrap_or_default();
    let ips = if spec::host_network(pod) { view.host.ips } else { own };
    if !ips.is_empty() {
        out.pod_ip = ips.first().cloned();
        out.pod_ips = Some(ips.iter().map(|ip| PodIP { ip: ip.clone() }).collect());
    }
}

impl View<'_> {
    fn container(&self, role: Role, c: &Spec, old: &[ContainerStatus]) -> ContainerStatus {
        let old = old.iter().find(|s| s.name == c.name);
        let latest = self.input.observed.latest(&c.name);
        let launching = self.memory.busy(&Op::Launch(c.name.clone()));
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
        let running = state.running.is_some();
        let started = running && started(c, o, self.memory);
        let succeeded = state.terminated.as_ref().is_some_and(|t| t.exit_code == 0);
        let ready = match role {
            Role::Init => succeeded,
            Role::Ephemeral => false,
            _ => {
                let passed = self.memory.probed(&o.id).readiness == Some(true);
                started && (c.readiness_probe.is_none() || passed)
            }
        };
        let last_state =
            last.or_else(|| old.and_then(|s| s.last_state.clone()).filter(|l| *l != State::default()));
        ContainerStatus {
            allocated_resources: c
                .resources
                .as_ref()
                .and_then(|r| r.requests.clone())
                .filter(|r: &BTreeMap<_, _>| !r.is_empty()),
            allocated_resources_status: None,
            container_id: Some(format!("{}://{}", self.host.runtime, o.id)),
            image: if o.image.is_empty() { c.image.clone().unwrap_or_default() } else { o.image.clone() },
            image_id: o.image_id.clone(),
            last_state: Some(last_state.unwrap_or_default()),
            name: c.name.clone(),
            ready,
            resources: Some(c.resources.clone().unwrap_or_default()),
            restart_count: i32::try_from(o.attempt).unwrap_or(i32::MAX),
            started: Some(started),
            state: Some(state),
            stop_signal: o.stop_signal.clone(),
            user: user(o),
            volume_mounts: mounts(c, Some(o)),
        }
    }

    /// State and last state of a container that the runtime knows.
    fn states(&self, role: Role, c: &Spec, o: &Container) -> (State, Option<State>) {
        let launching = self.memory.busy(&Op::Launch(c.name.clone()));
        let previous = self.input.observed.previous(o).map(|p| self.terminated(p));
        match o.state {
            // Until its postStart hook is done a container does not count as running.
            ContainerState::Running if launching && has_post_start(c) => (self.waiting(c), previous),
            ContainerState::Running => {
                let started_at = o.started_at.map(Time);
                (State { running: Some(ContainerStateRunning { started_at }), ..State::default() }, previous)
            }
            ContainerState::Exited
                if self.plan.waiting.contains_key(&c.name) || self.is_replaced(role, c, o.exit_code, o) =>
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
        let replaced = self.memory.containers.get(&c.name).and_then(|m| m.replace.as_deref());
        replaced == Some(&o.id)
            && !self.plan.progress.is_over()
            && !restart::again(self.input.pod, role, c, exit_code)
    }

    /// Status of a container that the runtime does not know.
    fn absent(&self, c: &Spec, old: Option<&ContainerStatus>) -> ContainerStatus {
        let image = c.image.clone().unwrap_or_default();
        let mut out = ContainerStatus {
            image,
            name: c.name.clone(),
            last_state: Some(State::default()),
            started: Some(false),
            state: Some(self.waiting(c)),
            volume_mounts: mounts(c, None),
            ..ContainerStatus::default()
        };
        let Some(old) = old else { return out };
        out.restart_count = old.restart_count;
        out.last_state = old.last_state.clone().or(out.last_state);
        let state = old.state.clone().unwrap_or_default();
        if self.restarting && state.waiting.is_none() {
            let (reason, message) = restart_all::REMOVED;
            out.state = Some(waiting(reason, Some(message.to_owned())));
            out.last_state = Some(ended(reason, message, None));
            out.restart_count += 1;
            return out;
        }
        let id = old.container_id.clone().unwrap_or_default();
        if state.terminated.is_some() {
            // The runtime's record was removed. The last reported status stays valid, and a succeeded container stays
            // ready.
            return ContainerStatus { started: Some(false), ..old.clone() };
        }
        if state.running.is_some() && self.plan.progress.has_stopped() {
            out.state = Some(lost(&id));
            out.container_id = Some(id);
            out.image_id = old.image_id.clone();
        } else if state.running.is_some() {
            out.last_state = Some(lost(&id));
            out.restart_count += 1;
        } else if !self.plan.waiting.contains_key(&c.name) && !self.plan.progress.has_stopped() {
            out.state = Some(state);
            out.state = out.state.filter(|s| s.waiting.is_some() && old.restart_count > 0);
            out.state.get_or_insert_with(|| self.waiting(c));
        }
        out
    }

    /// Whether a main container was created in the current sandbox. A new sandbox is initialized again.
    fn is_initialized(&self) -> bool {
        let observed = self.input.observed;
        observed.active_sandbox().is_some_and(|sandbox| {
            spec::main(self.input.pod).iter().any(|c| observed.latest_in(&sandbox.id, &c.name).is_some())
        })
    }

    /// An init container whose record is gone has succeeded if a main container was created after it.
    fn assume_completed(&self, mut status: ContainerStatus) -> ContainerStatus {
        if self.is_initialized()
            && !self.restarting
            && status.state.as_ref().is_some_and(|s| s.waiting.is_some())
        {
            let message = "Unable to get init container status from container runtime and pod has been initialized, \
                           treat it as exited normally";
            let mut state = ended("Completed", message, None);
            state.terminated.get_or_insert_default().exit_code = 0;
            (status.state, status.ready) = (Some(state), true);
        }
        status
    }

    fn waiting(&self, c: &Spec) -> State {
        let default =
            if spec::init(self.input.pod).is_empty() { "ContainerCreating" } else { "PodInitializing" };
        let (reason, message) = match self.plan.waiting.get(&c.name) {
            Some((reason, message)) => (reason.clone(), Some(message.clone()).filter(|m| !m.is_empty())),
            None => (default.to_owned(), None),
        };
        waiting(&reason, message)
    }

    fn id(&self, o: &Container) -> String {
        format!("{}://{}", self.host.runtime, o.id)
    }

    fn terminated(&self, o: &Container) -> State {
        let reason = if !o.reason.is_empty() {
            o.reason.clone()
        } else if o.exit_code == 0 {
            "Completed".to_owned()
        } else {
            "Error".to_owned()
        };
        State {
            terminated: Some(ContainerStateTerminated {
                container_id: Some(self.id(o)),
                exit_code: o.exit_code,
                finished_at: o.finished_at.map(Time),
                message: Some(o.message.clone()).filter(|m| !m.is_empty()),
                reason: Some(reason),
                signal: None,
                started_at: o.started_at.map(Time),
            }),
            ..State::default()
        }
    }
}

fn waiting(reason: &str, message: Option<String>) -> State {
    let waiting = ContainerStateWaiting { message, reason: Some(reason.to_owned()) };
    State { waiting: Some(waiting), ..State::default() }
}

/// The state of a container that was last seen running and has disappeared from the runtime.
fn lost(container_id: &str) -> State {
    let (reason, message) = recalled::LOST;
    ended(reason, message, Some(container_id.to_owned()).filter(|i| !i.is_empty()))
}

/// The terminated state of a container whose runtime record is gone.
fn ended(reason: &str, message: &str, container_id: Option<String>) -> State {
    State {
        terminated: Some(ContainerStateTerminated {
            container_id,
            exit_code: recalled::LOST_EXIT_CODE,
            message: Some(message.into()),
            reason: Some(reason.into()),
            ..ContainerStateTerminated::default()
        }),
        ..State::default()
    }
}

fn user(o: &Container) -> Option<ContainerUser> {
    let (uid, gid, groups) = o.user.clone()?;
    let supplemental_groups = Some(groups).filter(|g| !g.is_empty());
    Some(ContainerUser { linux: Some(LinuxContainerUser { gid, supplemental_groups, uid }) })
}

/// The outcome of `recursiveReadOnly: IfPossible` is known once the container is created.
fn mounts(c: &Spec, o: Option<&Container>) -> Option<Vec<VolumeMountStatus>> {
    let mode = |m: &VolumeMount| {
        let is_at = |path: &String| path.trim_matches('/') == m.mount_path.trim_matches('/');
        let enabled = match m.recursive_read_only.as_deref() {
            Some("Enabled") => true,
            Some("IfPossible") => o.is_some_and(|o| o.recursive_read_only.iter().any(is_at)),
            _ => false,
        };
        if enabled { "Enabled" } else { "Disabled" }
    };
    let list: Vec<VolumeMountStatus> = c
        .volume_mounts
        .iter()
        .flatten()
        .map(|m| VolumeMountStatus {
            mount_path: m.mount_path.clone(),
            name: m.name.clone(),
            read_only: m.read_only.filter(|r| *r),
            recursive_read_only: m.read_only.filter(|r| *r).map(|_| mode(m).to_owned()),
            ..VolumeMountStatus::default()
        })
        .collect();
    (!list.is_empty()).then_some(list)
}

#[cfg(test)]
mod tests {
    use isopod_api::release::{Release, Selection};
    use k8s_openapi::api::core::v1::Pod;

    use super::*;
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
            let (memory, host) = (Memory { prepared, ..Memory::default() }, Host { ips: &[], runtime: "r" });
            for (release, want) in [(Release::V1_36, None), (Release::V1_37, message)] {
                Selection::of(release).apply();
                let status = status(&input, &memory, &Plan::default(), &host, &PodStatus::default());
                let found = status.conditions.unwrap().remove(0);
                assert_eq!(found.status == "True", message.is_none());
                assert_eq!(found.message.as_deref(), want);
                assert_eq!(found.reason.as_deref(), want.map(|_| "PodSandboxNotReady"));
            }
        }
    }
}
