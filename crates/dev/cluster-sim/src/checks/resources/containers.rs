//! The containers that run are those that the API's pods describe, and the pods' status tells the truth about them.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Container, ContainerStatus, Node, Pod, RestartPolicy};
use isopod_rules::pod::{condition, is_ready, long_running};

use super::predicates::{has_kubelet, is_active};
use crate::checks::{Check, Verdict, require};
use crate::program::{MISSING_IMAGE, Program};
use crate::world::{ContainerChange, Occurrence, RunningContainer, World, describe, node_name};

pub(super) struct Containers;

impl Check for Containers {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        let Occurrence::Container(ContainerChange { container: new, exit_code: None }) = occurrence else {
            return Ok(());
        };
        let is_twin = |other: &RunningContainer| {
            (other.node, &other.pod_uid, &other.name) == (new.node, &new.pod_uid, &new.name)
                && other.id != new.id
        };
        require(!world.containers.iter().any(is_twin), "container-runs-once", || format!("{new:?}"))
    }

    fn settled(&self, world: &World) -> Verdict {
        for container in &world.containers {
            let pod = world.objects.by_uid(&container.pod_uid).map(Pod::of);
            let is_wanted =
                pod.is_some_and(|pod| is_active(pod) && pod.spec().node_name() == node_name(container.node));
            require(is_wanted, "container-has-active-pod", || format!("{container:?}"))?;
        }
        let is_served =
            |node: &str| has_kubelet(node, world) && world.objects.get::<Node>("", node).is_some();
        let mut pods =
            world.objects.all::<Pod>().filter(|pod| is_active(pod) && is_served(pod.spec().node_name()));
        pods.try_for_each(|pod| is_truthful(pod, world))
    }
}

fn is_truthful(pod: &Pod, world: &World) -> Verdict {
    let (mut may_be_ready, mut must_be_ready) = (true, pod.spec().readiness_gates().is_empty());
    for container in long_running(pod.spec()) {
        let mut all = world.containers.iter();
        let running = all.find(|running| running.pod_uid == pod.uid() && running.name == container.name());
        let status = status_of(pod, container);
        let detail = || format!("{} runs {running:?} and reports {status:?}", describe(pod.json()));
        let is_reported = match running {
            Some(running) => {
                status.state().running().is_set() && status.container_id().ends_with(&running.id)
            }
            None => !status.state().running().is_set(),
        };
        require(is_reported, "container-status-is-true", detail)?;
        require(running.is_some() || !must_run(pod, container), "container-of-pod-runs", detail)?;
        let is_probed = container.readiness_probe().is_set() || container.startup_probe().is_set();
        let passes = running.is_some() && !(is_probed && Program::of(container).is_never_ready);
        may_be_ready &= passes;
        must_be_ready &= passes && keeps_running(container);
    }
    let name = || describe(pod.json());
    require(!must_be_ready || is_ready(pod), "healthy-pod-is-ready", name)?;
    require(may_be_ready || !is_ready(pod), "ready-pod-is-healthy", name)
}

fn status_of<'p>(pod: &'p Pod, container: &Container) -> &'p ContainerStatus {
    let mut all = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
    all.find(|status| status.name() == container.name()).unwrap_or_default()
}

/// Whether a container neither exits nor is killed for a probe or a hook.
fn keeps_running(container: &Container) -> bool {
    let program = Program::of(container);
    let is_watched = container.liveness_probe().is_set()
        || container.startup_probe().is_set()
        || container.lifecycle().is_set();
    let fails = program.is_never_ready || !program.ready_after.is_zero();
    program.run_for.is_none() && !(is_watched && fails) && !container.image().contains(MISSING_IMAGE)
}

/// Whether a container waits for no other object or container, and has not ended for good.
fn must_run(pod: &Pod, container: &Container) -> bool {
    let spec = pod.spec();
    let is_initialized = condition(pod, "Initialized").is_some_and(|found| found.status() == "True");
    let restarts = spec.restart_policy() == RestartPolicy::Always && container.restart_policy().is_none();
    keeps_running(container)
        && (spec.init_containers().is_empty()
            || (is_initialized && spec.init_containers().iter().all(lets_pod_start)))
        && (restarts || !status_of(pod, container).state().terminated().is_set())
        && spec.volumes().iter().all(|volume| volume.empty_dir().is_set())
        && container.env_from().is_empty()
        && container.env().iter().all(|variable| !variable.value_from().is_set())
}

/// Whether an init container would succeed again in a new sandbox.
fn lets_pod_start(container: &Container) -> bool {
    let program = Program::of(container);
    program.exit_code == 0 && !program.is_never_ready && !container.image().contains(MISSING_IMAGE)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, pod};

    use super::super::scene::Scene;
    use super::*;

    #[test]
    fn the_api_and_the_runtime_must_agree() {
        let mut scene = Scene::new(Containers);
        let bound = || pod("a").on("n0").requests("cpu", "1");
        let status =
            json!({"containerStatuses": [{"name": "c", "containerID": "sim://a", "state": {"running": {}}}]});
        scene.put("Node", named("n0"));
        scene.put("Pod", bound());
        assert_eq!(scene.settled(), "container-of-pod-runs");
        scene.start("a");
        assert_eq!(scene.settled(), "container-status-is-true");
        scene.put("Pod", bound().status(status.clone()));
        assert_eq!(scene.settled(), "healthy-pod-is-ready");
        scene.put("Pod", bound().status(status).ready(true));
        assert_eq!(scene.settled(), "");
        scene.start("b");
        assert_eq!(scene.settled(), "container-has-active-pod");
    }
}
