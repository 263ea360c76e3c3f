//! Per-pod state that the kubelet keeps between plans: back-off, failures, steps in flight and probe results.
//!
//! Correctness after a kubelet restart depends only on what [`Memory::recall`] restores from the pod status. Losing the
//! rest only resets the back-off.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::PodStatus;

use crate::backoff::BackOff;
use crate::faults::{ImageFailure, LaunchError};
use crate::restart_all;

/// A step that is under way, by what it works on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Op {
    /// Volumes, directories and cgroup are being set up.
    Prepare,
    /// A sandbox is being created.
    CreateSandbox,
    /// The sandbox of that id is being stopped.
    StopSandbox(String),
    /// The sandbox of that id is being removed.
    RemoveSandbox(String),
    /// The image of the container of that name is being looked up or pulled.
    Pull(String),
    /// The container of that name is being created and started (and its postStart hook runs).
    Launch(String),
    /// The preStop hook of the container of that id runs before its turn to be stopped.
    PreStop(String),
    /// The container of that id is being stopped.
    Stop(String),
    /// The container of that id is being removed.
    Remove(String),
    /// The container of that id is being given other limits.
    Resize(String),
    /// Volumes and cgroup are being torn down.
    Release,
}

/// Details of a step under way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InFlightOp {
    /// Grace of a stop, in seconds, so that a shorter one can overtake it.
    pub grace_seconds: i64,
}

/// What is known of a container's image, for the next start of that container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Image {
    /// Not looked up since the last start.
    #[default]
    Unknown,
    /// On the node.
    Present(ImageFacts),
    /// Could not be had.
    Failed(ImageFailure),
}

/// What a container's configuration needs to know of its image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageFacts {
    /// The reference to use it by.
    pub reference: String,
    /// The user that it runs as, where the image says a number.
    pub uid: Option<i64>,
    /// The user that it runs as, where the image says a name; else empty.
    pub username: String,
}

/// What is remembered of one container, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerMemory {
    /// Delay between restarts.
    pub crash: BackOff,
    /// Delay between pulls.
    pub pull: BackOff,
    /// Image of the next start.
    pub image: Image,
    /// The image name that `image` and `pull` speak of; another one makes them void.
    pub image_name: String,
    /// Last failure to start.
    pub error: Option<LaunchError>,
    /// The definition that differs from that of the running instance, by its hash, and when it was first seen.
    pub changed: Option<(u64, Timestamp)>,
    /// Id of the instance that the kubelet killed in order to replace it, whatever code it ended with.
    pub replace: Option<String>,
    /// End of the last back-off that was reported, so that each is reported once.
    pub told_until: Option<Timestamp>,
    /// Instances started so far, as far as their records may be gone from the runtime.
    pub started: u32,
    /// When the last instance ended, if its record was removed before the next start.
    pub ended_at: Option<Timestamp>,
}

/// Probe results of one container instance; `None` before the first result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProbeResults {
    /// Startup probe.
    pub startup: Option<bool>,
    /// Liveness probe.
    pub liveness: Option<bool>,
    /// Readiness probe.
    pub readiness: Option<bool>,
}

/// Why the pod must end though nobody deleted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Status reason, such as `Evicted` or `DeadlineExceeded`.
    pub reason: String,
    /// Status message.
    pub message: String,
    /// Grace for its containers, in seconds; the pod's own where none.
    pub grace_seconds: Option<i64>,
    /// Refused before anything was started, so that no container status is invented.
    pub rejected: bool,
}

/// What the kubelet remembers of one pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Memory {
    /// By container name.
    pub containers: BTreeMap<String, ContainerMemory>,
    /// By container id.
    pub probes: BTreeMap<String, ProbeResults>,
    /// Steps under way.
    pub in_flight: BTreeMap<Op, InFlightOp>,
    /// Volumes are mounted and the pod's cgroup exists.
    pub prepared: bool,
    /// When preparing may be tried again after a failure.
    pub prepare_retry_at: Option<Timestamp>,
    /// When a sandbox may be tried again after a failure.
    pub sandbox_retry_at: Option<Timestamp>,
    /// Volumes are unmounted and the cgroup is gone.
    pub released: bool,
    /// Ids of containers whose preStop hooks were begun before their turn to be stopped.
    pub hooked: BTreeSet<String>,
    /// Why the pod must end, unless by deletion.
    pub ending: Option<Ending>,
    /// Ids of containers that are to be restarted since other limits ask for it.
    pub resize_restarts: BTreeSet<String>,
    /// All containers are being removed for `RestartAllContainers`.
    pub restarting_all: bool,
    /// When the end of the pod began.
    pub ending_since: Option<Timestamp>,
    /// When the kubelet first saw the pod: status.startTime.
    pub start_time: Option<Timestamp>,
    /// The API has forgotten the pod: containers and sandboxes may go too.
    pub purge: bool,
    /// A static pod that was taken out of its source, or a pod removed by force: end it as if deleted.
    pub removed: bool,
}

impl Memory {
    /// Takes over what the status that the API has tells of the time before the kubelet started.
    pub fn recall(&mut self, status: &PodStatus) {
        self.start_time = status.start_time.as_ref().map(|t| t.0);
        self.restarting_all = status
            .conditions
            .iter()
            .flatten()
            .any(|c| c.type_ == restart_all::CONDITION && c.status == "True");
        let lists = [&status.init_container_statuses, &status.container_statuses];
        for s in lists.into_iter().flatten().flatten() {
            // A container without an id waits for the start that the count already has.
            let last = u32::from(s.container_id.as_ref().is_some_and(|id| !id.is_empty()));
            self.container(&s.name).started = u32::try_from(s.restart_count).unwrap_or(0) + last;
        }
    }

    /// The memory of a container, made on first use.
    pub fn container(&mut self, name: &str) -> &mut ContainerMemory {
        self.containers.entry(name.to_owned()).or_default()
    }

    /// Whether that step is under way.
    #[must_use]
    pub fn busy(&self, op: &Op) -> bool {
        self.in_flight.contains_key(op)
    }

    /// Notes a step as under way.
    pub fn begin(&mut self, op: Op, grace_seconds: i64) {
        self.in_flight.insert(op, InFlightOp { grace_seconds });
    }

    /// Notes the end of a step.
    pub fn end(&mut self, op: &Op) {
        self.in_flight.remove(op);
    }

    /// Probe results of a container instance.
    #[must_use]
    pub fn probed(&self, id: &str) -> ProbeResults {
        self.probes.get(id).copied().unwrap_or_default()
    }
}
