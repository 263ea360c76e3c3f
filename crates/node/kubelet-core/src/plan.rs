//! Plans the next steps for a pod.
//!
//! The planner is level-triggered: each call examines the whole state and plans what is missing and not in flight. The
//! order follows upstream: volumes and sandbox (concurrently, for speed), ephemeral containers, init containers and
//! sidecars in sequence, then main containers, concurrently unless one has a postStart hook.
//! [`crate::terminate`] handles terminating pods.
//!
//! Unlike upstream, images are inspected or pulled while the sandbox and volumes are still being set up.
//!
//! If a reboot interrupts a pod with `restartPolicy: Never` after one container has ended and before the next has
//! started, the pod starts again from its first init container. Upstream leaves such a pod Pending.

mod invariants;
mod running;
mod start;

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::view::View;
use isopod_api::view::core::{Container as Spec, Pod};
use isopod_rules::pod::is_terminal;
use jiff::{SignedDuration, Timestamp};

use crate::lifecycle::Progress;
use crate::observed::{Container, ContainerState, Observed, Sandbox};
use crate::pod_state::{Ending, ImageFacts, Op, PodState};
use crate::spec::{self, Role};
use crate::{restart, restart_all, terminate};

/// The inputs of planning, besides the [`PodState`].
#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    /// The pod as the API (or a manifest) has it.
    pub pod: &'a Pod,
    /// What the runtime reports.
    pub observed: &'a Observed,
    /// The time.
    pub now: Timestamp,
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Set up directories and volumes.
    Prepare,
    /// Create a sandbox.
    CreateSandbox {
        /// Its attempt.
        attempt: u32,
    },
    /// Stop a sandbox, network included.
    StopSandbox {
        /// Its id.
        id: String,
    },
    /// Remove a stopped sandbox.
    RemoveSandbox {
        /// Its id.
        id: String,
    },
    /// Look up the image of a container, and pull it if its policy says so.
    Pull {
        /// Container name.
        container: String,
    },
    /// Check whether an image whose pull failed has appeared on the node.
    Look {
        /// Container name.
        container: String,
    },
    /// Create and start a container in the active sandbox, then run its postStart hook.
    Launch {
        /// Container name.
        container: String,
        /// Restart count of the new instance.
        attempt: u32,
        /// The sandbox.
        sandbox: String,
        /// Its image.
        image: ImageFacts,
    },
    /// Run the preStop hook of a container that is to be stopped later.
    PreStop {
        /// Container id.
        id: String,
        /// Container name.
        container: String,
        /// Seconds for the hook.
        grace_seconds: i64,
        /// Text of the event.
        message: String,
    },
    /// Run the preStop hook and stop a container.
    Stop {
        /// Container id.
        id: String,
        /// Container name.
        container: String,
        /// The grace period in seconds, for the hook and the stop together.
        grace_seconds: i64,
        /// Text of the event.
        message: String,
        /// The preStop hook has already run, and the event was recorded.
        hooked: bool,
    },
    /// Remove an ended container.
    Remove {
        /// Container id.
        id: String,
    },
    /// Unmount volumes and remove the cgroup.
    Release,
}

/// An event for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Warning rather than Normal.
    pub warning: bool,
    /// Event reason.
    pub reason: &'static str,
    /// Event text.
    pub message: String,
    /// The container that it is about.
    pub container: Option<String>,
}

/// The outcome of planning.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Steps to begin now. Each is already recorded as in progress in the [`PodState`].
    pub actions: Vec<Action>,
    /// Events to publish.
    pub notices: Vec<Notice>,
    /// When to plan again if nothing else happens.
    pub wake_at: Option<Timestamp>,
    /// IDs of containers that have not run long enough to be reported as running.
    pub fresh: BTreeSet<String>,
    /// The waiting reason and message, by container name.
    pub waiting: BTreeMap<String, (String, String)>,
    /// All containers are being removed for `RestartAllContainers`.
    pub restarting_all: bool,
    /// How far the pod's termination has come.
    pub progress: Progress,
}

/// Plans the next steps, and records them in `memory` as in progress.
pub fn plan(input: &Input<'_>, memory: &mut PodState) -> Plan {
    memory.start_time.get_or_insert(input.now);
    if input.pod.metadata().is_deleting() {
        memory.note_deleted();
    }
    let mut planner = Planner { input: *input, memory, out: Plan::default() };
    planner.check_deadline();
    if planner.over() {
        planner.out.progress = Progress::Terminating;
        terminate::plan(&mut planner);
    } else if restart_all::plan(&mut planner) {
        planner.out.restarting_all = true;
    } else {
        planner.keep_running();
    }
    planner.remove_dead();
    if cfg!(debug_assertions) {
        invariants::assert_of(&planner.out, input);
    }
    planner.out
}

/// The working state of one call to [`plan`].
pub(crate) struct Planner<'a, 'm> {
    pub(crate) input: Input<'a>,
    pub(crate) memory: &'m mut PodState,
    pub(crate) out: Plan,
}

impl Planner<'_, '_> {
    /// Whether the pod must not run: it is deleted, terminated by the kubelet, or complete.
    fn over(&self) -> bool {
        let pod = self.input.pod;
        self.memory.presence != crate::pod_state::Presence::Present
            || self.memory.ending.is_some()
            || is_terminal(pod)
            || (!self.memory.restarting_all && self.complete())
    }

    /// Whether the pod has completed: no container would be restarted.
    fn complete(&self) -> bool {
        let pod = self.input.pod;
        let ended = |role: Role, c: &Spec| {
            self.input.observed.latest(c.name()).is_some_and(|o| o.exited() && !self.restarts(role, c, o))
        };
        let init_failed = spec::init(pod).iter().filter(|c| !spec::is_sidecar(c)).any(|c| {
            ended(Role::Init, c) && self.input.observed.latest(c.name()).is_some_and(|o| o.exit_code != 0)
        });
        init_failed || (!spec::main(pod).is_empty() && spec::main(pod).iter().all(|c| ended(Role::Main, c)))
    }

    /// Whether an exited instance is restarted.
    fn restarts(&self, role: Role, c: &Spec, ended: &Container) -> bool {
        let forced =
            self.memory.containers.get(c.name()).is_some_and(|m| m.replace.as_deref() == Some(&ended.id));
        forced || restart::again(self.input.pod, role, c, ended.exit_code.into())
    }

    fn check_deadline(&mut self) {
        let Some(seconds) = self.input.pod.spec().active_deadline_seconds() else { return };
        let start = self.memory.start_time.unwrap_or(self.input.now);
        let deadline = start.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX);
        if self.memory.ending.is_some() || self.over() {
            return;
        }
        if deadline > self.input.now {
            self.wake(deadline);
            return;
        }
        let message = "Pod was active on the node longer than the specified deadline".to_owned();
        self.notice(false, "DeadlineExceeded", message.clone(), None);
        self.memory.ending = Some(Ending {
            reason: "DeadlineExceeded".into(),
            message,
            grace_seconds: None,
            rejected: false,
            disruption: None,
        });
    }

    /// Removes what neither the status nor `logs --previous` needs: all but the newest exited instance of each
    /// container, and old sandboxes without containers. Removes everything once the pod is gone from the API, is
    /// evicted, or has finished and its disk space is needed. The status keeps what the containers last reported.
    fn remove_dead(&mut self) {
        let observed = self.input.observed;
        let purge = self.out.progress.is_released() && (self.memory.is_removed() || self.gives_up_storage());
        for c in &observed.containers {
            let newer_dead =
                observed.containers.iter().any(|o| o.name == c.name && o.attempt > c.attempt && o.exited());
            let newer = observed.containers.iter().any(|o| o.name == c.name && o.attempt > c.attempt);
            let surplus = match c.state {
                ContainerState::Exited => newer_dead,
                ContainerState::Created => newer,
                _ => false,
            };
            if purge || surplus {
                self.act_once(Op::Remove(c.id.clone()), Action::Remove { id: c.id.clone() });
            }
        }
        let latest = observed.latest_sandbox().map(|s| s.id.clone());
        for s in &observed.sandboxes {
            let empty = !observed.containers.iter().any(|c| c.sandbox_id == s.id);
            let old = Some(&s.id) != latest.as_ref();
            if !self.memory.has_stopped(s) {
                if old && observed.alive().all(|c| c.sandbox_id != s.id) {
                    self.stop_sandbox(s);
                }
            } else if empty && (old || purge) && !self.memory.busy(&Op::StopSandbox(s.id.clone())) {
                self.act_once(Op::RemoveSandbox(s.id.clone()), Action::RemoveSandbox { id: s.id.clone() });
            }
        }
        if purge
            && self.memory.is_removed()
            && observed.sandboxes.is_empty()
            && observed.containers.is_empty()
        {
            self.out.progress = Progress::Purged;
        }
    }

    /// Whether the writable layers and logs go before the pod is deleted. A pod that merely completed needs its
    /// terminal phase in the API first, since without its containers nothing else says that it has run.
    fn gives_up_storage(&self) -> bool {
        let terminal = is_terminal(self.input.pod);
        let was_evicted = self.input.pod.status().reason() == "Evicted";
        self.memory.ending.as_ref().is_some_and(|e| e.reason == "Evicted")
            || (terminal && (was_evicted || self.memory.reclaims_storage))
    }

    /// Stops every sandbox, also one that has died: as upstream, that is repeated until its network is released. Returns
    /// true when none is left to stop.
    pub(crate) fn stop_sandboxes(&mut self) -> bool {
        let mut done = true;
        for s in &self.input.observed.sandboxes {
            if !self.memory.has_stopped(s) {
                self.stop_sandbox(s);
                done = false;
            }
        }
        done
    }

    fn stop_sandbox(&mut self, s: &Sandbox) {
        self.act_once(Op::StopSandbox(s.id.clone()), Action::StopSandbox { id: s.id.clone() });
    }

    /// Stops a container, unless a stop with at most this grace period is in progress.
    pub(crate) fn stop(&mut self, c: &Container, grace_seconds: i64, message: String) {
        let op = Op::Stop(c.id.clone());
        if self.memory.in_flight.get(&op).is_some_and(|u| u.grace_seconds <= grace_seconds) {
            return;
        }
        let hooked = self.memory.hooked.contains(&c.id);
        let action =
            Action::Stop { id: c.id.clone(), container: c.name.clone(), grace_seconds, message, hooked };
        self.act(op, grace_seconds, action);
    }

    pub(crate) fn act_once(&mut self, op: Op, action: Action) {
        if !self.memory.busy(&op) {
            self.act(op, 0, action);
        }
    }

    pub(crate) fn act(&mut self, op: Op, grace_seconds: i64, action: Action) {
        self.memory.begin(op, grace_seconds);
        self.out.actions.push(action);
    }

    pub(crate) fn wake(&mut self, at: Timestamp) {
        self.out.wake_at = Some(self.out.wake_at.map_or(at, |w| w.min(at)));
    }

    fn wait(&mut self, name: &str, reason: &str, message: String) {
        self.out.waiting.insert(name.to_owned(), (reason.to_owned(), message));
    }

    fn notice(&mut self, warning: bool, reason: &'static str, message: String, container: Option<&str>) {
        let container = container.map(str::to_owned);
        self.out.notices.push(Notice { warning, reason, message, container });
    }
}

/// The sandbox that containers may be put into: the newest, ready, and with an address unless it shares the
/// node's network.
#[must_use]
pub fn usable_sandbox<'a>(pod: &Pod, observed: &'a Observed) -> Option<&'a Sandbox> {
    observed.active_sandbox().filter(|s| pod.spec().host_network() || !s.ips.is_empty())
}

/// Whether a running container counts as started: its postStart hook is done and its startup probe passed.
#[must_use]
pub fn started(c: &Spec, o: &Container, memory: &PodState) -> bool {
    o.running()
        && !(has_post_start(c) && memory.busy(&Op::Launch(c.name().to_owned())))
        && (!c.startup_probe().is_set() || memory.probed(&o.id).startup == Some(true))
}

/// Whether a container has a postStart hook.
#[must_use]
pub fn has_post_start(c: &Spec) -> bool {
    c.lifecycle().post_start().is_set()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_whose_deletion_is_undone_does_not_start_again() {
        let (observed, mut memory) = (crate::Observed::default(), PodState::default());
        for metadata in ["{deletionTimestamp: '1970-01-01T00:00:00Z'}", "{}"] {
            let text = format!("{{metadata: {metadata}, spec: {{containers: [{{name: c}}]}}}}");
            let pod = isopod_api::yaml::from_slice(text.as_bytes()).unwrap();
            let input = Input { pod: &pod, observed: &observed, now: Timestamp::UNIX_EPOCH };
            assert!(plan(&input, &mut memory).progress.is_over(), "{metadata}");
        }
    }
}
