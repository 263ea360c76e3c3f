//! A container runtime without processes: containers behave by their [`Program`].
//!
//! [`Runtime`] is the state, which changes instantly. A [`Connection`] offers it to one life of a kubelet, and adds time.

mod connection;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use isopod_cri::Error;
use isopod_cri::v1::{self, ContainerEventType, ContainerState, PodSandboxState};
use tokio::sync::broadcast;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::isolation;
use crate::observer::Observer;
use crate::program::Program;
use crate::world::{ContainerChange, Occurrence, RunningContainer};
pub(super) use connection::Connection;

const EXIT_TERMINATED: i32 = 143;
const EXIT_KILLED: i32 = 137;
/// What runtimes report for a container whose end they have not seen.
const EXIT_UNKNOWN: i32 = 255;
/// A subscriber that is further behind loses its stream.
const EVENTS_MAX: usize = 256;

struct Container {
    identity: RunningContainer,
    sandbox: String,
    status: v1::ContainerStatus,
    program: Program,
    ready_at: Option<Instant>,
    exited: CancellationToken,
}

impl Container {
    fn is_running(&self) -> bool {
        self.status.state == ContainerState::ContainerRunning as i32
    }
}

/// The sandboxes, containers and images of a node.
pub(super) struct Runtime {
    node: u8,
    observer: Observer,
    events: broadcast::Sender<v1::ContainerEventResponse>,
    sandboxes: BTreeMap<String, v1::PodSandboxStatus>,
    containers: BTreeMap<String, Container>,
    images: BTreeSet<String>,
    pod_cidr: Option<IpNet>,
    last_address: Option<IpAddr>,
    last_id: u32,
    /// The UIDs of pods.
    failing_probes: BTreeSet<String>,
    pub(super) sandboxes_fail: bool,
    pub(super) reboots: u32,
}

fn now_nanos() -> i64 {
    i64::try_from(isolation::now().as_nanosecond()).unwrap_or(i64::MAX)
}

fn is_ready(sandbox: &v1::PodSandboxStatus) -> bool {
    sandbox.state == PodSandboxState::SandboxReady as i32
}

impl Runtime {
    pub(super) fn new(node: u8, observer: Observer) -> Self {
        Self {
            node,
            observer,
            events: broadcast::Sender::new(EVENTS_MAX),
            sandboxes: BTreeMap::new(),
            containers: BTreeMap::new(),
            images: BTreeSet::new(),
            pod_cidr: None,
            last_address: None,
            last_id: 0,
            failing_probes: BTreeSet::new(),
            sandboxes_fail: false,
            reboots: 0,
        }
    }

    /// Ends all containers and sandboxes. Their records stay.
    pub(super) fn power_off(&mut self) {
        self.exit_all(|_| true, EXIT_UNKNOWN);
        Vec::from_iter(self.sandboxes.keys().cloned()).iter().for_each(|id| self.stop_sandbox(id));
        self.pod_cidr = None;
        self.reboots += 1;
    }

    pub(super) fn kill_pod(&mut self, uid: &str, exit_code: i32) {
        self.exit_all(|container| container.identity.pod_uid == uid, exit_code);
    }

    pub(super) fn set_probes_fail(&mut self, uid: &str, fail: bool) {
        if fail {
            self.failing_probes.insert(uid.to_owned());
        } else {
            self.failing_probes.remove(uid);
        }
    }

    fn new_id(&mut self, kind: &str) -> String {
        self.last_id += 1;
        format!("n{}-{kind}-{:05}", self.node, self.last_id)
    }

    fn announce(&self, event: ContainerEventType, id: &str, sandbox: &str) {
        // Nobody listens while the kubelet is down.
        let _ = self.events.send(v1::ContainerEventResponse {
            container_id: id.to_owned(),
            container_event_type: event as i32,
            created_at: now_nanos(),
            pod_sandbox_status: self.sandboxes.get(sandbox).cloned(),
            containers_statuses: Vec::new(),
        });
    }

    fn sandbox(&self, id: &str) -> Result<&v1::PodSandboxStatus, Error> {
        self.sandboxes.get(id).ok_or_else(|| Error::not_found(format!("no sandbox {id}")))
    }

    fn ready_sandbox(&self, id: &str) -> Result<&v1::PodSandboxStatus, Error> {
        let sandbox = Some(self.sandbox(id)?).filter(|sandbox| is_ready(sandbox));
        sandbox.ok_or_else(|| Error::failed_precondition(format!("sandbox {id} is not ready")))
    }

    fn container(&mut self, id: &str) -> Result<&mut Container, Error> {
        self.containers.get_mut(id).ok_or_else(|| Error::not_found(format!("no container {id}")))
    }

    /// The next free address after the last one, as the `host-local` plugin allocates. The first is the gateway's.
    fn allocate_address(&mut self) -> Result<v1::PodSandboxNetworkStatus, Error> {
        let range = self.pod_cidr.ok_or_else(|| Error::unavailable("the node has no pod CIDR"))?;
        let networks = self.sandboxes.values().filter_map(|sandbox| sandbox.network.as_ref());
        let used: BTreeSet<IpAddr> = networks.filter_map(|network| network.ip.parse().ok()).collect();
        let free = || range.hosts().skip(1).filter(|address| !used.contains(address));
        let last = self.last_address.filter(|last| range.contains(last));
        let address = free().find(|address| Some(*address) > last).or_else(|| free().next());
        let address = address.ok_or_else(|| Error::resource_exhausted("no free address"))?;
        self.last_address = Some(address);
        Ok(v1::PodSandboxNetworkStatus { ip: address.to_string(), ..Default::default() })
    }

    fn run_sandbox(&mut self, config: v1::PodSandboxConfig) -> Result<String, Error> {
        if self.sandboxes_fail {
            return Err(Error::unknown("failed to set up the sandbox's network"));
        }
        if self.sandboxes.values().any(|other| other.metadata == config.metadata) {
            return Err(Error::already_exists("the sandbox's name is reserved"));
        }
        let namespaces = config.linux.and_then(|linux| linux.security_context?.namespace_options);
        let is_on_host = namespaces.is_some_and(|options| options.network == v1::NamespaceMode::Node as i32);
        let network = if is_on_host { None } else { Some(self.allocate_address()?) };
        let id = self.new_id("sandbox");
        let status = v1::PodSandboxStatus {
            id: id.clone(),
            metadata: config.metadata,
            state: PodSandboxState::SandboxReady as i32,
            created_at: now_nanos(),
            network,
            labels: config.labels,
            ..Default::default()
        };
        self.sandboxes.insert(id.clone(), status);
        self.announce(ContainerEventType::ContainerStartedEvent, &id, &id);
        Ok(id)
    }

    fn stop_sandbox(&mut self, id: &str) {
        self.exit_all(|container| container.sandbox == id, EXIT_KILLED);
        if let Some(sandbox) = self.sandboxes.get_mut(id).filter(|sandbox| is_ready(sandbox)) {
            (sandbox.state, sandbox.network) = (PodSandboxState::SandboxNotready as i32, None);
            self.announce(ContainerEventType::ContainerStoppedEvent, id, id);
        }
    }

    fn remove_sandbox(&mut self, id: &str) {
        self.stop_sandbox(id);
        if self.sandboxes.contains_key(id) {
            self.announce(ContainerEventType::ContainerDeletedEvent, id, id);
        }
        self.containers.retain(|_, container| container.sandbox != id);
        self.sandboxes.remove(id);
    }

    fn create_container(&mut self, sandbox: String, config: v1::ContainerConfig) -> Result<String, Error> {
        let pod = self.ready_sandbox(&sandbox)?.metadata.clone().unwrap_or_default();
        if self
            .containers
            .values()
            .any(|other| other.sandbox == sandbox && other.status.metadata == config.metadata)
        {
            return Err(Error::already_exists("the container's name is reserved"));
        }
        let id = self.new_id("container");
        let identity = RunningContainer {
            node: self.node,
            namespace: pod.namespace,
            pod: pod.name,
            pod_uid: pod.uid,
            name: config.metadata.clone().unwrap_or_default().name,
            id: id.clone(),
        };
        let linux = config.linux.and_then(|linux| linux.resources);
        let status = v1::ContainerStatus {
            id: id.clone(),
            metadata: config.metadata,
            state: ContainerState::ContainerCreated as i32,
            created_at: now_nanos(),
            image_ref: config.image.clone().unwrap_or_default().image,
            image: config.image,
            labels: config.labels,
            annotations: config.annotations,
            resources: Some(v1::ContainerResources { linux, windows: None }),
            ..Default::default()
        };
        let program = Program::parse(config.args.iter().map(String::as_str));
        self.announce(ContainerEventType::ContainerCreatedEvent, &id, &sandbox);
        let exited = CancellationToken::new();
        self.containers
            .insert(id.clone(), Container { identity, sandbox, status, program, ready_at: None, exited });
        Ok(id)
    }

    fn start_container(&mut self, id: &str) -> Result<Program, Error> {
        let sandbox = self.container(id)?.sandbox.clone();
        self.ready_sandbox(&sandbox)?;
        let container = self.container(id)?;
        let (status, program) = (&mut container.status, container.program);
        if status.state != ContainerState::ContainerCreated as i32 {
            return Err(Error::failed_precondition(format!("container {id} has been started")));
        }
        (status.state, status.started_at) = (ContainerState::ContainerRunning as i32, now_nanos());
        container.ready_at =
            Instant::now().checked_add(program.ready_after).filter(|_| !program.is_never_ready);
        let change = ContainerChange { container: container.identity.clone(), exit_code: None };
        self.observer.record(Occurrence::Container(change));
        self.announce(ContainerEventType::ContainerStartedEvent, id, &sandbox);
        Ok(program)
    }

    /// Ends a container, if it runs.
    fn exit(&mut self, id: &str, exit_code: i32) {
        let Some(container) = self.containers.get_mut(id).filter(|container| container.is_running()) else {
            return;
        };
        let status = &mut container.status;
        status.state = ContainerState::ContainerExited as i32;
        (status.exit_code, status.finished_at) = (exit_code, now_nanos());
        status.reason = if exit_code == 0 { "Completed" } else { "Error" }.to_owned();
        container.exited.cancel();
        let change = ContainerChange { container: container.identity.clone(), exit_code: Some(exit_code) };
        let sandbox = container.sandbox.clone();
        self.observer.record(Occurrence::Container(change));
        self.announce(ContainerEventType::ContainerStoppedEvent, id, &sandbox);
    }

    fn exit_all(&mut self, is_meant: impl Fn(&Container) -> bool, exit_code: i32) {
        let meant = self.containers.iter().filter(|(_, container)| is_meant(container));
        Vec::from_iter(meant.map(|(id, _)| id.clone())).iter().for_each(|id| self.exit(id, exit_code));
    }

    fn remove_container(&mut self, id: &str) {
        self.exit(id, EXIT_KILLED);
        if let Some(container) = self.containers.remove(id) {
            self.announce(ContainerEventType::ContainerDeletedEvent, id, &container.sandbox);
        }
    }

    fn passes_probes(&self, id: &str) -> bool {
        self.containers.get(id).is_some_and(|container| {
            container.ready_at.is_some_and(|at| at <= Instant::now())
                && !self.failing_probes.contains(&container.identity.pod_uid)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use isopod_cri::RuntimeService;
    use parking_lot::Mutex;

    use super::*;
    use crate::script::Setup;

    /// The exit code of a container a minute after a stop with a grace period of 10 s.
    fn exit_code_after_stop(program: &str, is_kubelet_killed: bool) -> Option<i32> {
        isolation::isolate(1, async || {
            let mut runtime = Runtime::new(0, Observer::new(Setup::default(), Vec::new()));
            runtime.pod_cidr = "10.42.0.0/24".parse().ok();
            let sandbox = runtime.run_sandbox(Default::default()).unwrap();
            let config = v1::ContainerConfig { args: vec![program.to_owned()], ..Default::default() };
            let id = runtime.create_container(sandbox, config).unwrap();
            runtime.start_container(&id).unwrap();
            let (runtime, killed) = (Arc::new(Mutex::new(runtime)), CancellationToken::new());
            let connection = Connection::new(runtime.clone(), killed.clone());
            let request = v1::StopContainerRequest { container_id: id.clone(), timeout: 10 };
            tokio::spawn(async move { connection.stop_container(request).await });
            tokio::time::sleep(Duration::from_secs(1)).await;
            if is_kubelet_killed {
                killed.cancel();
            }
            tokio::time::sleep(Duration::from_secs(60)).await;
            let container = &runtime.lock().containers[&id];
            (!container.is_running()).then_some(container.status.exit_code)
        })
    }

    #[test]
    fn a_container_is_killed_after_its_grace_period() {
        assert_eq!(exit_code_after_stop("stop-after=5s", false), Some(EXIT_TERMINATED));
        assert_eq!(exit_code_after_stop("stop-after=20s", false), Some(EXIT_KILLED));
    }

    #[test]
    fn the_stop_of_a_killed_kubelet_sends_no_second_signal() {
        assert_eq!(exit_code_after_stop("stop-after=20s", true), Some(EXIT_TERMINATED));
        assert_eq!(exit_code_after_stop("stop-after=1h", true), None);
    }
}
