//! Plans for a pod that should run: what to start, in startup order, and what to replace.

use isopod_api::view::View;
use isopod_api::view::core::Container as Spec;
use isopod_rules::messages::kubelet::PROBE_KILL;
use jiff::SignedDuration;

use super::{Action, Planner, started, usable_sandbox};
use crate::observed::{Container, ContainerState};
use crate::pod_state::Op;
use crate::spec::{self, Role};
use crate::{hash, restart};

/// How long a container that may complete must run before it is reported as running. Most short commands have exited by
/// then, and clients that attach to running containers (`kubectl run -i`) would find them gone. Upstream's kubelet
/// relists once a second.
const SHOW_RUNNING: SignedDuration = SignedDuration::from_millis(300);

/// How long a changed spec must be stable before its container is replaced, so that consecutive edits cost one restart.
/// Upstream's kubelet relists once a second, and clients rely on the pod still being ready right after their change.
const SETTLE: SignedDuration = SignedDuration::from_secs(1);

/// How long the next container waits for a sidecar that has no way to say that it has started. Upstream's kubelet takes
/// about as long to notice the sidecar, which is enough for a proxy to listen.
const SIDECAR_HEAD_START: SignedDuration = SignedDuration::from_millis(500);

impl Planner<'_, '_> {
    /// Plans the steps that bring the pod to its running state.
    pub(super) fn keep_running(&mut self) {
        if !self.memory.is_prepared() && !self.memory.busy(&Op::Prepare) {
            match self.memory.prepare_retry_at {
                Some(at) if at > self.input.now => self.wake(at),
                _ => self.act(Op::Prepare, 0, Action::Prepare),
            }
        }
        let sandbox = self.sandbox();
        self.ephemeral_containers(sandbox);
        if self.init_containers(sandbox) {
            self.main_containers(sandbox);
        }
    }

    /// Whether there is a usable sandbox; plans a new one where there is none.
    fn sandbox(&mut self) -> bool {
        if usable_sandbox(self.input.pod, self.input.observed).is_some() {
            return true;
        }
        let observed = self.input.observed;
        let latest = observed.latest_sandbox();
        if latest.is_some() && observed.alive().next().is_some() {
            self.notice_sandbox_change();
            let grace = spec::grace_seconds(self.input.pod);
            for c in observed.alive() {
                self.stop(c, grace, "Pod sandbox changed, it will be killed and re-created.".to_owned());
            }
            return false;
        }
        // The old sandbox releases its host ports and addresses before a new one asks for them.
        if self.memory.busy(&Op::CreateSandbox) || !self.stop_sandboxes() {
            return false;
        }
        match self.memory.sandbox_retry_at {
            Some(at) if at > self.input.now => self.wake(at),
            _ => {
                let attempt = latest.map_or(0, |s| s.attempt + 1);
                if latest.is_some() {
                    self.notice_sandbox_change();
                }
                self.act(Op::CreateSandbox, 0, Action::CreateSandbox { attempt });
            }
        }
        false
    }

    fn notice_sandbox_change(&mut self) {
        let quiet = self.memory.in_flight.keys().any(|op| matches!(op, Op::Stop(_) | Op::StopSandbox(_)));
        if !quiet {
            let text = "Pod sandbox changed, it will be killed and re-created.".to_owned();
            self.notice(false, "SandboxChanged", text, None);
        }
    }

    fn ephemeral_containers(&mut self, sandbox: bool) {
        if !sandbox {
            return;
        }
        let pod = self.input.pod;
        for e in spec::ephemeral(pod) {
            if self.input.observed.latest(e.name()).is_none() {
                self.start(spec::as_container(e));
            }
        }
    }

    /// Advances the init containers. Returns true when the main containers may run.
    fn init_containers(&mut self, sandbox: bool) -> bool {
        let pod = self.input.pod;
        let observed = self.input.observed;
        let active = usable_sandbox(pod, observed).filter(|_| sandbox).map(|s| s.id.as_str());
        let here = |c: &Spec| active.and_then(|id| observed.latest_in(id, c.name()));
        // Whatever precedes a container that exists in this sandbox has had its turn: an init container does not run
        // again if its record was removed, and a sidecar that has crashed since holds nothing back.
        let all = spec::init(pod);
        let passed = if spec::main(pod).iter().any(|c| here(c).is_some()) {
            all.len()
        } else {
            all.iter().rposition(|c| here(c).is_some()).unwrap_or(0)
        };
        for (index, c) in all.iter().enumerate() {
            let has_passed = index < passed;
            let proceed = if spec::is_sidecar(c) {
                self.sidecar(c, here(c))
            } else {
                has_passed || self.init_container(c, here(c))
            };
            if !proceed && !has_passed {
                return false;
            }
        }
        true
    }

    /// True when the init container has succeeded.
    fn init_container(&mut self, c: &Spec, here: Option<&Container>) -> bool {
        match here {
            Some(o) if o.succeeded() => return true,
            Some(o) if o.running() => self.supervise(Role::Init, c, o),
            Some(o) if o.state == ContainerState::Unknown => {
                self.stop_unknown(o);
                if !restart::after_kill(self.input.pod, Role::Init, c) {
                    // It may have run, and must not run twice.
                    self.memory.container(c.name()).replace = None;
                }
            }
            _ => self.start(c),
        }
        false
    }

    /// True when the sidecar has started, so that the next container may.
    fn sidecar(&mut self, c: &Spec, here: Option<&Container>) -> bool {
        match here {
            Some(o) if o.running() => {
                self.supervise(Role::Sidecar, c, o);
                let is_unchecked = !c.startup_probe().is_set() && !super::has_post_start(c);
                let trusted_at = o.started_at.and_then(|at| at.checked_add(SIDECAR_HEAD_START).ok());
                let wait = trusted_at.filter(|at| is_unchecked && *at > self.input.now);
                wait.into_iter().for_each(|at| self.wake(at));
                started(c, o, self.memory) && wait.is_none()
            }
            Some(o) if o.state == ContainerState::Unknown => {
                self.stop_unknown(o);
                false
            }
            _ if self.is_completing() => false,
            _ => {
                self.start(c);
                false
            }
        }
    }

    /// Whether the pod completes once the containers that are being killed for a failed probe have exited. As in any
    /// terminating pod, no sidecar starts then.
    fn is_completing(&self) -> bool {
        let pod = self.input.pod;
        spec::main(pod).iter().all(|c| match self.input.observed.latest(c.name()) {
            Some(o) if o.exited() => !self.restarts(Role::Main, c, o),
            Some(o) => {
                self.memory.busy(&Op::Stop(o.id.clone()))
                    && !restart::after_kill(pod, Role::Main, c)
                    && !self.restarts(Role::Main, c, o)
            }
            None => false,
        })
    }

    fn main_containers(&mut self, sandbox: bool) {
        let pod = self.input.pod;
        let observed = self.input.observed;
        for c in spec::main(pod) {
            self.note_fresh(c);
            match observed.latest(c.name()) {
                Some(o) if o.running() && sandbox => self.supervise(Role::Main, c, o),
                Some(o) if o.running() => {}
                Some(o) if o.state == ContainerState::Unknown => self.stop_unknown(o),
                Some(o) if o.exited() && !self.restarts(Role::Main, c, o) => {}
                _ => self.start(c),
            }
        }
    }

    /// Records a container that has just started and may exit soon.
    fn note_fresh(&mut self, c: &Spec) {
        let Some(o) = self.input.observed.latest(c.name()).filter(|o| o.running()) else { return };
        let shown_at = o.started_at.and_then(|at| at.checked_add(SHOW_RUNNING).ok());
        if let Some(at) = shown_at.filter(|at| *at > self.input.now)
            && restart::Policy::of_container(self.input.pod, Role::Main, c) != restart::Policy::Always
        {
            self.out.fresh.insert(o.id.clone());
            self.wake(at);
        }
    }

    /// Kills a running container whose spec changed or whose probe failed.
    fn supervise(&mut self, role: Role, c: &Spec, o: &Container) {
        let probed = self.memory.probed(&o.id);
        let name = c.name();
        self.keep_reason_during_launch(name);
        let kind = if role == Role::Sidecar { "Init container" } else { "Container" };
        // As upstream, an init container finishes with the image that it has.
        let (what, probe) = if role != Role::Init && self.has_settled(c, o) {
            (format!("Container {name} definition changed"), None)
        } else if self.memory.resize_restarts.contains(&o.id) {
            (format!("Container {name} resize requires restart"), None)
        } else if probed.startup == Some(false) {
            (format!("{kind} {}", PROBE_KILL.fill([&name, &"startup"])), c.startup_probe().if_set())
        } else if probed.liveness == Some(false) {
            (format!("{kind} {}", PROBE_KILL.fill([&name, &"liveness"])), c.liveness_probe().if_set())
        } else {
            return;
        };
        let again = probe.is_none() || restart::after_kill(self.input.pod, role, c);
        if again {
            self.memory.container(name).replace = Some(o.id.clone());
        }
        let grace = probe
            .and_then(|p| p.termination_grace_period_seconds())
            .unwrap_or_else(|| spec::grace_seconds(self.input.pod));
        // Upstream's event for a sidecar's failed probe does not mention the restart.
        let mentions_restart = again && (role != Role::Sidecar || probe.is_none());
        self.stop(o, grace, if mentions_restart { format!("{what}, will be restarted") } else { what });
    }

    /// Whether a container's spec has changed and has been stable for [`SETTLE`].
    fn has_settled(&mut self, c: &Spec, o: &Container) -> bool {
        let wanted = hash::container(c);
        if !hash::is_outdated(o.hash, c) {
            return false;
        }
        let now = self.input.now;
        let changed = &mut self.memory.container(c.name()).changed;
        let (_, since) =
            *changed.insert(changed.filter(|(hash, _)| *hash == wanted).unwrap_or((wanted, now)));
        let settled = since.checked_add(SETTLE).unwrap_or(now);
        if settled > now {
            self.wake(settled);
        }
        settled <= now
    }

    fn stop_unknown(&mut self, o: &Container) {
        let text = "Container is in unknown state, try killing it before starting".to_owned();
        self.memory.container(&o.name).replace = Some(o.id.clone());
        self.stop(o, spec::grace_seconds(self.input.pod), text);
    }
}
