//! What holds for every plan of a pod. Debug builds and the simulation assert it.

use isopod_api::kind::ApiObject as _;

use super::{Action, Input, Plan};
use crate::spec;

pub(super) fn assert_of(plan: &Plan, input: &Input<'_>) {
    for (at, action) in plan.actions.iter().enumerate() {
        assert!(!plan.actions[..at].contains(action), "a step is planned once: {action:?}");
        assert!(is_possible(action, plan, input), "pod {} cannot take {action:?}", input.pod.name());
    }
}

fn is_possible(action: &Action, plan: &Plan, input: &Input<'_>) -> bool {
    let Input { pod, observed, .. } = input;
    let may_start = !plan.progress.is_over();
    let is_in_spec = |container: &str| spec::names(pod).any(|name| name == container);
    let has_sandbox = |id: &str| observed.sandboxes.iter().any(|sandbox| sandbox.id == id);
    match action {
        Action::Prepare => may_start,
        Action::CreateSandbox { .. } => may_start && !observed.containers.iter().any(|it| it.running()),
        Action::Pull { container } | Action::Look { container } => may_start && is_in_spec(container),
        // Two instances of a container never run at once.
        Action::Launch { container, attempt, sandbox, .. } => {
            let mut earlier = observed.containers.iter().filter(|it| it.name == *container);
            may_start
                && is_in_spec(container)
                && has_sandbox(sandbox)
                && earlier.all(|it| !it.running() && it.attempt < *attempt)
        }
        Action::PreStop { id, .. } | Action::Stop { id, .. } => observed.by_id(id).is_some(),
        Action::Remove { id } => observed.by_id(id).is_some_and(|it| !it.running()),
        Action::StopSandbox { id } => has_sandbox(id),
        Action::RemoveSandbox { id } => {
            has_sandbox(id) && observed.containers.iter().all(|it| it.sandbox_id != *id)
        }
        // Volumes are not unmounted below a running container.
        Action::Release => !may_start && !observed.containers.iter().any(|it| it.running()),
    }
}
