//! `RestartAllContainers` (KEP-5532): a container's exit restarts the whole pod, keeping its sandbox and volumes.
//!
//! All containers except ephemeral ones are killed without hooks or grace period, and removed. The pod then starts from
//! its first init container. The triggering container is removed last, so that a restarted kubelet can resume.
//!
//! Unlike upstream, the triggering container waits for its back-off as in an ordinary restart, so that a pod that
//! triggers this repeatedly does not keep the node busy.

use isopod_api::view::core::{Container as Spec, Pod, PodStatus};

use crate::observed::Container;
use crate::plan::{Action, Planner};
use crate::pod_state::Op;
use crate::{restart, spec};

/// The condition of pods that have such a rule.
pub const CONDITION: &str = "AllContainersRestarting";
/// The termination reason and message of removed containers.
pub const REMOVED: (&str, &str) =
    ("RestartingAllContainers", "The container is removed because RestartAllContainers in place");

/// Containers that the restart concerns.
fn containers(pod: &Pod) -> impl Iterator<Item = &Spec> {
    spec::init(pod).iter().chain(spec::main(pod))
}

/// Whether a container of the pod has a rule that restarts all.
#[must_use]
pub fn possible(pod: &Pod) -> bool {
    containers(pod).flat_map(Spec::restart_policy_rules).any(|r| r.action() == restart::ALL)
}

/// Whether a status says that all containers are being restarted.
pub(crate) fn is_reported(status: &PodStatus) -> bool {
    status.conditions().iter().any(|c| c.type_() == CONDITION && c.status() == "True")
}

/// Plans the removal of all containers if a restart rule requires it. Returns false when the pod may be started.
pub(crate) fn plan(p: &mut Planner<'_, '_>) -> bool {
    let (pod, observed) = (p.input.pod, p.input.observed);
    let asks = |o: &Container| {
        let latest = observed.latest(&o.name).is_some_and(|l| l.id == o.id);
        let found = containers(pod).find(|c| c.name() == o.name);
        latest && o.exited() && found.is_some_and(|c| restart::asks_for_all(c, o.exit_code.into()))
    };
    p.memory.restarting_all |= observed.containers.iter().any(asks);
    if !p.memory.restarting_all {
        return false;
    }
    let concerned = |name: &str| containers(pod).any(|c| c.name() == name);
    let (last, first): (Vec<_>, Vec<_>) =
        observed.containers.iter().filter(|o| concerned(&o.name)).partition(|o| asks(o));
    // Wait for launches in progress, whose containers must be removed too.
    let launching = p.memory.in_flight.keys().any(|op| matches!(op, Op::Launch(name) if concerned(name)));
    for o in &first {
        remove(p, o);
    }
    if first.is_empty() && !launching {
        for o in &last {
            p.memory.container(&o.name).ended_at = Some(o.finished_at.unwrap_or(o.created_at));
            remove(p, o);
        }
    }
    if launching || !first.is_empty() || !last.is_empty() {
        return true;
    }
    p.memory.restarting_all = false;
    for c in containers(pod) {
        let m = p.memory.container(c.name());
        m.forget_failure();
        m.replace = None;
    }
    false
}

fn remove(p: &mut Planner<'_, '_>, o: &Container) {
    let m = p.memory.container(&o.name);
    m.started = m.started.max(o.attempt + 1);
    if p.input.observed.alive().any(|a| a.id == o.id) {
        p.stop(o, 0, format!("Stopping container {}, all containers will be restarted", o.name));
    } else if !p.memory.busy(&Op::Stop(o.id.clone())) && !p.memory.busy(&Op::Launch(o.name.clone())) {
        p.act_once(Op::Remove(o.id.clone()), Action::Remove { id: o.id.clone() });
    }
}
