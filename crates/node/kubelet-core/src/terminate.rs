//! Plans pod termination: containers, then sidecars in reverse order, then the sandbox, then volumes and cgroup.
//!
//! Main, init and ephemeral containers are stopped concurrently, each with the full grace period. Sidecars follow one
//! at a time, because others may depend on them, with the remaining time but at least [`MIN_GRACE_SECONDS`]. All
//! preStop hooks start at once, and the sidecars that still wait when the grace period ends are stopped together.

use isopod_api::view::View;
use isopod_api::view::core::Container;
use jiff::{SignedDuration, Timestamp};

use crate::plan::{Action, Planner};
use crate::pod_state::Op;
use crate::{Progress, observed, spec};

/// The minimum time between the stop signal and the kill, even if the grace period is zero.
pub const MIN_GRACE_SECONDS: i64 = 2;

/// How long the sidecars of a pod that has completed run on, so that a log shipper sends the last lines. Upstream's kubelet
/// takes up to that long to notice the end.
const SIDECAR_DRAIN: SignedDuration = SignedDuration::from_secs(1);

pub(crate) fn plan(p: &mut Planner<'_, '_>) {
    let now = p.input.now;
    let since = *p.memory.ending_since.get_or_insert(now);
    let grace = grace(p);
    stop_containers(p, grace, since);
    let observed = p.input.observed;
    let starting =
        p.memory.in_flight.keys().any(|op| {
            matches!(op, Op::Launch(_) | Op::CreateSandbox | Op::Prepare | Op::Pull(_) | Op::Stop(_))
        });
    if starting || observed.alive().next().is_some() {
        return;
    }
    p.out.progress = Progress::Stopped;
    if !p.stop_sandboxes() || p.memory.in_flight.keys().any(|op| matches!(op, Op::StopSandbox(_))) {
        return;
    }
    if matches!(p.memory.setup, crate::pod_state::Setup::Released { .. }) {
        p.out.progress = Progress::Released;
    } else {
        p.act_once(Op::Release, Action::Release);
    }
}

/// The shorter of a deletion's and the kubelet's grace period, or else the pod's own. As upstream it is at least one
/// second, so that preStop hooks run.
fn grace(p: &Planner<'_, '_>) -> i64 {
    let own = spec::grace_seconds(p.input.pod);
    let deletion = p.input.pod.metadata().is_deleting().then_some(own);
    let ending = p.memory.ending.as_ref().and_then(|e| e.grace_seconds);
    let grace = [deletion, ending].into_iter().flatten().min().unwrap_or(own);
    grace.min(p.memory.grace_seconds_max.unwrap_or(grace)).max(1)
}

fn stop_containers(p: &mut Planner<'_, '_>, grace: i64, since: Timestamp) {
    let pod = p.input.pod;
    let observed = p.input.observed;
    let sidecars: Vec<&Container> = spec::init(pod).iter().filter(|c| spec::is_sidecar(c)).collect();
    let mut others = p.memory.in_flight.keys().any(|op| matches!(op, Op::Launch(_)));
    for c in observed.alive() {
        if let Some(sidecar) = sidecars.iter().find(|s| s.name() == c.name) {
            pre_stop(p, sidecar, c, grace);
        } else {
            others = true;
            p.stop(c, grace, format!("Stopping container {}", c.name));
        }
    }
    let is_completed = !pod.metadata().is_deleting() && p.memory.ending.is_none() && !p.memory.is_removed();
    let last_exit = observed.containers.iter().filter(|c| !sidecars.iter().any(|s| s.name() == c.name));
    let drained_at = last_exit.filter_map(|c| c.finished_at?.checked_add(SIDECAR_DRAIN).ok()).max();
    if let Some(at) = drained_at.filter(|at| is_completed && !others && *at > p.input.now)
        && observed.alive().next().is_some()
    {
        return p.wake(at);
    }
    let elapsed = p.input.now.duration_since(since).as_secs();
    let is_overdue = elapsed >= grace;
    let left = (grace - elapsed).max(MIN_GRACE_SECONDS);
    for name in sidecars.iter().rev().map(|c| c.name()) {
        for c in observed.alive().filter(|c| c.name == name) {
            let stop = p.memory.in_flight.get(&Op::Stop(c.id.clone()));
            // Only a shortened grace period replaces a stop that is in progress.
            let is_stopping = stop.is_some_and(|stop| stop.grace_seconds <= grace.max(MIN_GRACE_SECONDS));
            let waits = stop.is_none() && (others || p.memory.busy(&Op::PreStop(c.id.clone())));
            if waits && !is_overdue {
                p.wake(since.checked_add(SignedDuration::from_secs(grace)).unwrap_or(Timestamp::MAX));
            } else if !is_stopping {
                p.stop(c, left, format!("Stopping container {name}"));
            }
            others = true;
        }
    }
}

/// Begins the preStop hook of a sidecar, once.
fn pre_stop(p: &mut Planner<'_, '_>, sidecar: &Container, c: &observed::Container, grace_seconds: i64) {
    let has_hook = sidecar.lifecycle().pre_stop().is_set();
    let stopping = p.memory.busy(&Op::Stop(c.id.clone()));
    if !has_hook || stopping || !p.memory.hooked.insert(c.id.clone()) {
        return;
    }
    let message = format!("Stopping container {}", c.name);
    let action = Action::PreStop { id: c.id.clone(), container: c.name.clone(), grace_seconds, message };
    p.act(Op::PreStop(c.id.clone()), grace_seconds, action);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Input, Observed, Plan, PodState};

    #[test]
    fn a_node_shutdown_shortens_the_grace_period_of_a_deleted_pod() {
        let text = "{metadata: {deletionTimestamp: '2026-01-01T00:00:00Z', deletionGracePeriodSeconds: 600}, \
                    spec: {containers: []}}";
        let pod = isopod_api::yaml::from_slice(text.as_bytes()).unwrap();
        let input = Input { pod: &pod, observed: &Observed::default(), now: Timestamp::UNIX_EPOCH };
        for (grace_seconds_max, want) in [(None, 600), (Some(20), 20), (Some(900), 600)] {
            let memory = &mut PodState { grace_seconds_max, ..PodState::default() };
            assert_eq!(grace(&Planner { input, memory, out: Plan::default() }), want);
        }
    }
}
