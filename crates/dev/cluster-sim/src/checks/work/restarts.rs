//! The kubelet restarts a container with a back-off that doubles from ten seconds to five minutes.

use super::budget::Budgets;
use crate::checks::{Check, Verdict, require};
use crate::world::{ContainerChange, Occurrence, World};

/// The back-off allows seven starts before it reaches its limit.
const BURST: f64 = 9.0;
const PER_SECOND: f64 = 1.0 / 150.0;

#[derive(Default)]
pub(super) struct Restarts(Budgets);

impl Check for Restarts {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.0.renew(occurrence);
        let Occurrence::Container(ContainerChange { container, exit_code: None }) = occurrence else {
            return Ok(());
        };
        let spent = self.0.charge((&container.pod_uid, &container.name), PER_SECOND, world.now);
        require(spent <= BURST, "kubelet-restart-flood", || {
            format!(
                "container {} of {}/{} restarts without a back-off",
                container.name, container.namespace, container.pod
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::scene::Scene;
    use crate::world::RunningContainer;

    #[test]
    fn restarts_need_a_growing_back_off() {
        let name = || "c".to_owned();
        let container = RunningContainer {
            node: 0,
            namespace: name(),
            pod: name(),
            pod_uid: name(),
            name: name(),
            id: name(),
        };
        let start = Occurrence::Container(ContainerChange { container, exit_code: None });
        let passes = |pause_max: u64| {
            let mut scene = Scene::<Restarts>::with([]);
            (0..30).all(|turn| scene.after((5000_u64 << turn).min(pause_max), &start).is_ok())
        };
        assert!(passes(300_000));
        assert!(!passes(10_000));
    }
}
