//! Per-pod state that the kubelet keeps between plans: back-off, failures, steps in flight and probe results.
//!
//! Correctness after a kubelet restart depends only on what [`PodState::recall`] restores from the pod status. Losing the
//! rest only resets the back-off.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::view::core::{Pod, PodPhase, PodStatus};
use isopod_rules::pod::is_terminal_phase;
use jiff::{SignedDuration, Timestamp};

use crate::backoff::BackOff;
use crate::faults::{ImageFailure, LaunchError};
use crate::observed::{Container, Observed, Sandbox};
use crate::resources::Amounts;
use crate::{recalled, restart, restart_all};

/// A step in progress, identified by its target.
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
    /// The preStop hook of the container with that ID runs ahead of its stop.
    PreStop(String),
    /// The container of that id is being stopped.
    Stop(String),
    /// The container of that id is being removed.
    Remove(String),
    /// The container with that ID is being resized.
    Resize(String),
    /// Volumes and cgroup are being torn down.
    Release,
}

/// Details of a step in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InFlightOp {
    /// The grace period of a stop, in seconds, so that a shorter one can supersede it.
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
    /// Not available.
    Failed(ImageFailure),
}

/// What a container's configuration needs to know of its image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageFacts {
    /// The resolved reference that is passed to the runtime.
    pub reference: String,
    /// The image's user, if it is numeric.
    pub uid: Option<i64>,
    /// The image's user, if it is a name; otherwise empty.
    pub username: String,
    /// The resolved references of the image volumes that the container mounts, by volume name.
    pub volumes: BTreeMap<String, String>,
}

/// The kubelet's in-memory state for one container name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ContainerMemory {
    /// Delay between restarts.
    pub crash: BackOff,
    /// The requests and limits that `crash` refers to. It is reset when they change.
    pub crash_resources: [Amounts; 2],
    /// The message of the last restart back-off. It is kept until the restart has a result.
    pub crash_message: Option<String>,
    /// Delay between pulls.
    pub pull: BackOff,
    /// Image of the next start.
    pub image: Image,
    /// The image name that `image` and `pull` refer to. Both are reset when it changes.
    pub image_name: String,
    /// The image of a volume, if the last pull failed for that and not for the container's own.
    pub failed_volume_image: Option<String>,
    /// Last failure to start. It is kept until the next attempt has a result.
    pub error: Option<LaunchError>,
    /// The hash of a spec that differs from the running instance's, and when it was first seen.
    pub changed: Option<(u64, Timestamp)>,
    /// ID of the instance that the kubelet killed in order to replace it, regardless of its exit code.
    pub replace: Option<String>,
    /// End of the last back-off that was reported, so that each is reported once.
    pub reported_until: Option<Timestamp>,
    /// The number of instances started so far, because the runtime may have removed their records.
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

/// Why the kubelet terminates a pod that was not deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ending {
    /// Status reason, such as `Evicted` or `DeadlineExceeded`.
    pub reason: String,
    /// Status message.
    pub message: String,
    /// The grace period in seconds; `None` uses the pod's own.
    pub grace_seconds: Option<i64>,
    /// The pod was rejected. Unless it has containers, it fails at once and without container statuses.
    pub rejected: bool,
    /// The message of the `DisruptionTarget` condition; `None` if the pod itself is the cause.
    pub disruption: Option<String>,
}

/// The state of a pod's volumes and cgroup.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Setup {
    #[default]
    Missing,
    /// Volumes are mounted and the cgroup exists.
    Prepared,
    /// Volumes are unmounted and the cgroup is gone, for good.
    Released { was_prepared: bool },
}

/// How far a pod has left its source. It only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    #[default]
    Present,
    /// It has been seen deleted. A restore of the store may undo that, but not the pod's termination.
    Deleted,
    /// Its manifest is gone, or it was deleted for good, unbound or revived. It is terminated, and then its containers
    /// and sandboxes are removed.
    Removed,
}

/// The kubelet's in-memory state for one pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PodState {
    pub(crate) setup: Setup,
    pub(crate) presence: Presence,
    /// By container name.
    pub containers: BTreeMap<String, ContainerMemory>,
    /// By container id.
    pub probes: BTreeMap<String, ProbeResults>,
    /// Exited containers that are known from the pod's status, and not or not fully from the runtime.
    pub recalled: Vec<Container>,
    /// IDs of the sandboxes that were stopped successfully.
    pub stopped_sandboxes: BTreeSet<String>,
    /// Steps in progress.
    pub in_flight: BTreeMap<Op, InFlightOp>,
    /// The longest grace period in seconds that a node shutdown leaves a pod that is already terminating.
    pub grace_seconds_max: Option<i64>,
    /// When preparing may be tried again after a failure.
    pub prepare_retry_at: Option<Timestamp>,
    /// When a sandbox may be tried again after a failure.
    pub sandbox_retry_at: Option<Timestamp>,
    /// IDs of containers whose preStop hooks were started ahead of their stop.
    pub hooked: BTreeSet<String>,
    /// Why the pod is terminated, if not by deletion.
    pub ending: Option<Ending>,
    /// IDs of containers that must restart for a resize (`resizePolicy`).
    pub resize_restarts: BTreeSet<String>,
    /// All containers are being removed for `RestartAllContainers`.
    pub(crate) restarting_all: bool,
    /// When termination began.
    pub ending_since: Option<Timestamp>,
    /// When the kubelet first saw the pod: status.startTime.
    pub start_time: Option<Timestamp>,
    /// The node is short of disk space, so the containers and sandboxes of this finished pod are removed.
    pub(crate) reclaims_storage: bool,
    /// The node's maximum crash loop back-off; `None` is the default.
    pub crash_delay_max: Option<SignedDuration>,
}

impl PodState {
    /// The state of a pod that the kubelet has just seen.
    pub fn new(crash_delay_max: Option<SignedDuration>) -> Self {
        Self { crash_delay_max, ..Self::default() }
    }

    /// Whether the pod's volumes are mounted, or were when it was released.
    pub fn is_prepared(&self) -> bool {
        matches!(self.setup, Setup::Prepared | Setup::Released { was_prepared: true })
    }

    /// Records that the volumes are mounted and the cgroup exists.
    pub fn note_prepared(&mut self) {
        if self.setup == Setup::Missing {
            self.setup = Setup::Prepared;
        }
    }

    /// Records that the pod has a new volume, which is not mounted.
    pub fn note_missing_volume(&mut self) {
        if self.setup == Setup::Prepared {
            self.setup = Setup::Missing;
        }
    }

    /// Records that the volumes are unmounted and the cgroup is gone.
    pub fn note_released(&mut self) {
        self.setup = Setup::Released { was_prepared: self.is_prepared() };
    }

    pub(crate) fn note_deleted(&mut self) {
        self.presence = self.presence.max(Presence::Deleted);
    }

    /// Records that the pod's source no longer has it.
    pub fn note_removed(&mut self) {
        self.presence = Presence::Removed;
    }

    /// Whether the pod's source no longer has it.
    pub fn is_removed(&self) -> bool {
        self.presence == Presence::Removed
    }

    /// Records that the node needs the disk space of this pod, once it has finished.
    pub fn reclaim_storage(&mut self) {
        self.reclaims_storage = true;
    }

    /// Whether the log of a removed container stays. Those of a deleted pod are retired with its directory, and those of
    /// a restarted one by a later launch.
    pub fn keeps_logs(&self) -> bool {
        (self.is_removed() || self.restarting_all) && !self.reclaims_storage
    }

    /// Restores state from the pod's API status after a kubelet restart. `observed` is what the runtime reports.
    pub fn recall(&mut self, status: &PodStatus, observed: &Observed) {
        self.start_time = status.start_time().get();
        self.restarting_all = restart_all::is_reported(status);
        if !self.restarting_all {
            self.recalled = recalled::containers(status, observed);
        }
        for s in status.init_container_statuses().iter().chain(status.container_statuses()) {
            // A container without an ID is waiting for a start that the restart count already includes.
            let last = u32::from(!s.container_id().is_empty());
            self.container(s.name()).started = u32::try_from(s.restart_count()).unwrap_or(0) + last;
        }
    }

    /// Completes what the runtime reports with the recalled containers, and forgets what is gone.
    pub fn amend(&mut self, observed: &mut Observed) {
        recalled::amend(observed, &self.recalled);
        self.probes.retain(|id, _| observed.by_id(id).is_some());
        self.stopped_sandboxes.retain(|id| observed.sandboxes.iter().any(|s| s.id == *id));
    }

    /// Whether a sandbox holds nothing any more. One that is merely not ready may still be on the network.
    #[must_use]
    pub fn has_stopped(&self, sandbox: &Sandbox) -> bool {
        !sandbox.ready && self.stopped_sandboxes.contains(&sandbox.id)
    }

    /// Treats a pod whose deletion a restore of the store has undone as removed, so that it is purged and then starts
    /// afresh. That is too late once `reported` is terminal, since that report may still reach the restored pod.
    ///
    /// A running pod that cannot start again is kept, since a purge would lose how its containers ended.
    pub fn note_revival(&mut self, pod: &Pod, reported: &PodStatus) {
        let has_ended = reported.phase().get().is_some_and(is_terminal_phase);
        let is_last_run = || pod.status().phase() == PodPhase::Running && restart::runs_once(pod);
        if self.presence == Presence::Deleted && !pod.metadata().is_deleting() && !has_ended && !is_last_run()
        {
            self.note_removed();
        }
    }

    /// Terminates the pod. If that is already under way, the first reason stays, and only a shorter grace period counts.
    pub fn terminate(&mut self, ending: Ending) {
        let Some(known) = &mut self.ending else {
            self.ending = Some(ending);
            return;
        };
        known.grace_seconds = [known.grace_seconds, ending.grace_seconds].into_iter().flatten().min();
    }

    /// The memory of a container, made on first use.
    pub fn container(&mut self, name: &str) -> &mut ContainerMemory {
        self.containers.entry(name.to_owned()).or_default()
    }

    /// Whether that step is in progress.
    #[must_use]
    pub fn busy(&self, op: &Op) -> bool {
        self.in_flight.contains_key(op)
    }

    /// Records that a step has begun.
    pub fn begin(&mut self, op: Op, grace_seconds: i64) {
        self.in_flight.insert(op, InFlightOp { grace_seconds });
    }

    /// Records that a step has ended.
    pub fn end(&mut self, op: &Op) {
        self.in_flight.remove(op);
        if let Op::Remove(id) = op {
            self.recalled.retain(|c| c.id != *id);
        } else if let Op::Launch(name) = op
            && let Some(container) = self.containers.get_mut(name)
        {
            container.forget_failure();
        }
    }

    /// Probe results of a container instance.
    #[must_use]
    pub fn probed(&self, id: &str) -> ProbeResults {
        self.probes.get(id).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_api::view::View;

    use super::*;

    #[test]
    fn a_revived_pod_is_purged_unless_its_end_is_reported_or_it_cannot_start_again() {
        let live = Pod::default();
        let deleted = Pod::from_json(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}));
        let never = |phase: &str, container: isopod_api::Value| {
            Pod::from_json(
                json!({"spec": {"restartPolicy": "Never", "containers": [container]}, "status": {"phase": phase}}),
            )
        };
        let (running, pending) = (never("Running", json!({})), never("Pending", json!({})));
        let restarting = never("Running", json!({"restartPolicy": "Always"}));
        for (was_deleted, pod, phase, wanted) in [
            (true, &running, "Running", false),
            (true, &pending, "Running", true),
            (true, &restarting, "Running", true),
            (true, &live, "Running", true),
            (true, &live, "Failed", false),
            (true, &deleted, "Running", false),
            (false, &live, "Running", false),
        ] {
            let presence = if was_deleted { Presence::Deleted } else { Presence::Present };
            let mut memory = PodState { presence, ..PodState::default() };
            memory.note_revival(pod, &PodStatus::from_json(json!({"phase": phase})));
            assert_eq!(memory.is_removed(), wanted, "{was_deleted} {phase}");
        }
    }

    #[test]
    fn a_released_pod_is_never_prepared_again() {
        let (prepared, released) = (Setup::Prepared, |was_prepared| Setup::Released { was_prepared });
        let events = [PodState::note_prepared, PodState::note_missing_volume, PodState::note_released];
        for (setup, wanted) in [
            (Setup::Missing, [prepared, Setup::Missing, released(false)]),
            (prepared, [prepared, Setup::Missing, released(true)]),
            (released(false), [released(false); 3]),
            (released(true), [released(true); 3]),
        ] {
            let after = |event: fn(&mut PodState)| {
                let mut memory = PodState { setup, ..PodState::default() };
                event(&mut memory);
                memory.setup
            };
            assert_eq!(events.map(after), wanted, "{setup:?}");
        }
    }

    #[test]
    fn a_removed_pod_stays_removed_and_keeps_its_logs_unless_the_node_needs_the_space() {
        let mut memory = PodState::default();
        memory.note_deleted();
        assert!(!memory.is_removed() && !memory.keeps_logs());
        memory.note_removed();
        memory.note_deleted();
        assert!(memory.is_removed() && memory.keeps_logs());
        memory.reclaim_storage();
        assert!(!memory.keeps_logs());
    }
}
