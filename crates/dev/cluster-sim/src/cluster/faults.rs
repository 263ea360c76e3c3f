//! Begins and ends the faults of a script.
//!
//! Faults overlap, so the end of one undoes only what no other still demands: a process runs whenever no fault in force
//! keeps it down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::control_plane;
use super::network::{Network, Process};
use crate::nodes::Nodes;
use crate::script::{Fault, Span};
use crate::world::{Component, Occurrence, Request, node_name};

/// How long the control plane is down for a restore.
const RESTORE_TIME: Duration = Duration::from_secs(5);

/// Everything that faults act on.
pub(super) struct Injector {
    pub(super) network: Network,
    nodes: Nodes,
    node_count: u8,
    /// The latest life of each process of the control plane.
    processes: Mutex<BTreeMap<Component, Process>>,
    /// A pod's UID for each fault that makes its probes fail.
    failing_probes: Mutex<Vec<String>>,
    /// Ends the faults that have begun.
    healed: Mutex<CancellationToken>,
    endings: TaskTracker,
}

fn keeps_down(fault: &Fault, component: Component) -> bool {
    match fault {
        Fault::Crash { of, .. } => *of == component,
        Fault::PowerOff { node, .. } => component == Component::Kubelet(*node),
        Fault::Restore => !matches!(component, Component::Kubelet(_)),
        _ => false,
    }
}

/// The fault with the numbers of processes that exist. There is none if it needs a node and the cluster has none.
fn on_existing(fault: &Fault, servers: u8, nodes: u8) -> Option<Fault> {
    let mut fault = fault.clone();
    let (number, count) = match &mut fault {
        Fault::Crash { of, .. }
        | Fault::Partition { of, .. }
        | Fault::StaleCache { of, .. }
        | Fault::Lag { of, .. }
        | Fault::Flaky { of, .. }
        | Fault::FirstAttempts { of, .. }
        | Fault::Fragile { of, .. }
        | Fault::Requests { of, .. } => match of {
            Component::ApiServer(number)
            | Component::ControllerManager(number)
            | Component::Scheduler(number) => (number, servers),
            Component::Kubelet(number) => (number, nodes),
            Component::StorageDriver | Component::User => return Some(fault),
        },
        Fault::PowerOff { node, .. } | Fault::FailSandboxes { node, .. } => (node, nodes),
        _ => return Some(fault),
    };
    *number = number.checked_rem(count)?;
    Some(fault)
}

impl Injector {
    pub(super) fn new(
        network: Network,
        processes: BTreeMap<Component, Process>,
        nodes: Nodes,
        node_count: u8,
    ) -> Self {
        Self {
            network,
            nodes,
            node_count,
            processes: Mutex::new(processes),
            failing_probes: Mutex::default(),
            healed: Mutex::default(),
            endings: TaskTracker::new(),
        }
    }

    /// Begins a fault. One that has nothing to act on, such as a pod or a snapshot, does not occur.
    pub(super) fn inject(self: &Arc<Self>, fault: &Fault) {
        let Network { observer, conditions, store, traps, server_count, .. } = &self.network;
        let Some(fault) = on_existing(fault, *server_count, self.node_count) else { return };
        let pod_uid = match &fault {
            Fault::KillContainers { pod, .. } | Fault::FailProbes { pod, .. } => {
                match pod.resolve(&observer.world().objects) {
                    Some(pod) => pod.metadata().uid().to_owned(),
                    None => return,
                }
            }
            Fault::Restore if !store.has_snapshot() => return,
            _ => String::new(),
        };
        observer.record(Occurrence::FaultBegan(fault.clone()));
        conditions.begin(&fault);
        self.begin(&fault, &pod_uid);
        let healed = self.healed.lock().clone();
        let after =
            |time| healed.clone().run_until_cancelled_owned(tokio::time::sleep(time)).map(drop).boxed();
        let over = match &fault {
            Fault::Snapshot | Fault::KillContainers { .. } => return self.end(fault, &pod_uid),
            Fault::Restore => after(RESTORE_TIME),
            Fault::Requests { of, matching, count, effect } => {
                traps.clone().set(*of, matching.clone(), *count, *effect, healed).boxed()
            }
            Fault::Fragile { of, one_in, lasts } => {
                let crashes = self.clone().crash_after_writes(*of, *one_in).boxed();
                futures::future::select(after(lasts.0), crashes).map(drop).boxed()
            }
            Fault::Crash { lasts, .. }
            | Fault::Lag { lasts, .. }
            | Fault::Flaky { lasts, .. }
            | Fault::FirstAttempts { lasts, .. }
            | Fault::Partition { lasts, .. }
            | Fault::StaleCache { lasts, .. }
            | Fault::PowerOff { lasts, .. }
            | Fault::FailSandboxes { lasts, .. }
            | Fault::FailProbes { lasts, .. } => after(lasts.0),
        };
        let injector = self.clone();
        self.endings.spawn(over.map(move |()| injector.end(fault, &pod_uid)));
    }

    async fn crash_after_writes(self: Arc<Self>, of: Component, one_in: u32) {
        let (mut writes, mut repetitions) = (self.network.writes.subscribe(), BTreeMap::<_, u32>::new());
        loop {
            let Ok(request) = writes.recv().await else { continue };
            let Request { sender, verb, resource, subresource, .. } = &*request;
            if sender.component != of || matches!(resource.as_str(), "events" | "leases") {
                continue;
            }
            let sort = (sender.clone(), *verb as u8, resource.clone(), subresource.clone());
            let count = repetitions.entry(sort).or_default();
            *count += 1;
            if rand::random_ratio(1, one_in.max(1).saturating_mul(count.saturating_pow(2))) {
                self.inject(&Fault::Crash { of, lasts: Span::millis(100) });
            }
        }
    }

    pub(super) async fn heal(&self) {
        std::mem::take(&mut *self.healed.lock()).cancel();
        self.endings.close();
        self.endings.wait().await;
    }

    fn begin(&self, fault: &Fault, pod_uid: &str) {
        for (component, process) in self.processes.lock().iter() {
            if keeps_down(fault, *component) {
                process.kill();
            }
        }
        match fault {
            Fault::Crash { of: Component::Kubelet(node), .. } => self.nodes.kill_kubelet(*node),
            Fault::PowerOff { node, .. } => self.nodes.power_off(*node),
            Fault::FailSandboxes { node, .. } => self.nodes.set_sandboxes_fail(*node, true),
            Fault::KillContainers { exit_code, .. } => self.nodes.kill_containers(pod_uid, *exit_code),
            Fault::FailProbes { .. } => {
                self.failing_probes.lock().push(pod_uid.to_owned());
                self.nodes.set_probes_fail(pod_uid, true);
            }
            Fault::FirstAttempts { of, .. } => self.network.attempts.forget(*of),
            Fault::Snapshot => self.network.store.save(),
            Fault::Restore => self.network.store.restore(),
            Fault::Crash { .. }
            | Fault::Partition { .. }
            | Fault::StaleCache { .. }
            | Fault::Lag { .. }
            | Fault::Flaky { .. }
            | Fault::Fragile { .. }
            | Fault::Requests { .. } => {}
        }
    }

    fn end(&self, fault: Fault, pod_uid: &str) {
        let conditions = &self.network.conditions;
        conditions.end(&fault);
        let may_run = |component| !conditions.any(|other| keeps_down(other, component));
        for (component, process) in self.processes.lock().iter_mut() {
            if process.life.is_cancelled() && may_run(*component) {
                *process = control_plane::start(&self.network, *component);
            }
        }
        let is_retired =
            |node| self.network.observer.world().objects.find("Node", "", &node_name(node)).is_none();
        match fault {
            Fault::PowerOff { node, .. } if is_retired(node) => {}
            // The snapshot may have the Node of a retired machine.
            Fault::Restore => (0..self.node_count)
                .filter(|node| may_run(Component::Kubelet(*node)))
                .for_each(|node| self.nodes.start_kubelet(node)),
            Fault::Crash { of: Component::Kubelet(node), .. } | Fault::PowerOff { node, .. }
                if may_run(Component::Kubelet(node)) =>
            {
                self.nodes.start_kubelet(node);
            }
            Fault::FailSandboxes { node, .. } => {
                let is_same =
                    |other: &Fault| matches!(other, Fault::FailSandboxes { node: of, .. } if *of == node);
                self.nodes.set_sandboxes_fail(node, conditions.any(is_same));
            }
            Fault::FailProbes { .. } => {
                let mut failing = self.failing_probes.lock();
                if let Some(position) = failing.iter().position(|uid| uid == pod_uid) {
                    failing.remove(position);
                }
                self.nodes.set_probes_fail(pod_uid, failing.iter().any(|uid| uid == pod_uid));
            }
            _ => {}
        }
        self.network.observer.record(Occurrence::FaultEnded(fault));
    }
}
