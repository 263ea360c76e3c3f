//! A kubelet runs no pods that together request more than its node has, or the same host port, whoever bound them.

use std::collections::{BTreeMap, BTreeSet};

use isopod_api::kind::ApiObject;
use isopod_api::quantity::Quantity;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod};
use isopod_rules::host_ports::HostPort;
use isopod_rules::pod::is_terminal;
use isopod_rules::resources;

use super::predicates::author;
use super::scheduling::shares_port;
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, ContainerChange, Occurrence, World, describe, node_name};

const RESOURCES: [&str; 2] = ["cpu", "memory"];

#[derive(Default)]
pub(super) struct Admission {
    /// The least of [`RESOURCES`] that the kubelet can have allocated to each pod. A smaller request counts at once,
    /// and a larger one when the kubelet reports it.
    allocated: BTreeMap<String, [Quantity; 2]>,
}

impl Check for Admission {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        match occurrence {
            Occurrence::Container(ContainerChange { container, exit_code: None }) => {
                self.fits(container.node, world)
            }
            Occurrence::Write(write) => {
                let Some((old, Some(pod))) = write.of::<Pod>() else { return Ok(()) };
                let requests = resources::requests(pod.spec());
                let desired = RESOURCES.map(|name| requests.get(name).unwrap_or_default());
                let initial = if old.is_none() { desired } else { Default::default() };
                let least = self.allocated.entry(pod.uid().to_owned()).or_insert(initial);
                let before = *least;
                *least = [0, 1].map(|index| before[index].min(desired[index]));
                let Some(Component::Kubelet(node)) = author(write) else { return Ok(()) };
                if *least == desired || pod.status().observed_generation() != pod.metadata().generation() {
                    return Ok(());
                }
                *least =
                    [0, 1].map(|index| reported(pod, RESOURCES[index]).clamp(least[index], desired[index]));
                self.fits(node, world)
            }
            Occurrence::Restored(_) => {
                self.allocated.clear();
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

impl Admission {
    fn fits(&self, number: u8, world: &World) -> Verdict {
        let Some(node) = world.objects.get::<Node>("", &node_name(number)) else { return Ok(()) };
        let running = world.containers.iter().filter(|container| container.node == number);
        let uids: BTreeSet<&str> = running.map(|container| container.pod_uid.as_str()).collect();
        // A pod that was removed or declared finished gives up its resources before its containers stop.
        let pods = uids.into_iter().filter_map(|uid| world.objects.by_uid(uid)).map(Pod::of);
        let pods: Vec<_> =
            pods.filter(|pod| !is_terminal(pod) && pod.spec().node_name() == node.name()).collect();
        for (index, name) in RESOURCES.into_iter().enumerate() {
            let amounts = pods.iter().filter_map(|pod| self.allocated.get(pod.uid()));
            let sum = amounts.fold(Quantity::default(), |sum, amounts| sum.add(amounts[index]));
            let most = node.status().allocatable().entry(name).get().unwrap_or(sum);
            require(sum <= most, "node-within-resources", || {
                let names: Vec<_> = pods.iter().map(|pod| pod.name()).collect();
                format!("{} runs {names:?}, which request {sum} of {most} {name}", node.name())
            })?;
        }
        pods.iter().enumerate().try_for_each(|(index, pod)| {
            let ports = HostPort::all_of(pod.spec());
            require(
                !pods[..index].iter().any(|other| shares_port(&ports, other)),
                "host-port-held-once",
                || format!("{} runs on {} with the port of another pod", describe(pod.json()), node.name()),
            )
        })
    }
}

fn reported(pod: &Pod, resource: &str) -> Quantity {
    let statuses = pod.status().container_statuses().iter();
    let amounts = statuses.filter_map(|status| status.allocated_resources().entry(resource).get());
    amounts.fold(Quantity::default(), Quantity::add)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, pod};

    use super::super::scene::Scene;
    use super::*;

    #[test]
    fn a_resize_counts_when_the_kubelet_allocates_it() {
        let mut scene = Scene::new(Admission::default());
        scene.put("Node", named("n0").status(json!({"allocatable": {"cpu": "3"}})));
        for name in ["a", "b"] {
            scene.put("Pod", pod(name).on("n0").requests("cpu", "1"));
        }
        let resized = || pod("a").on("n0").requests("cpu", "3");
        scene.put("Pod", resized());
        assert_eq!([scene.start("a"), scene.start("b")], ["", ""]);
        let status = json!({"containerStatuses": [{"name": "c", "allocatedResources": {"cpu": "3"}}]});
        assert_eq!(
            scene.write(Component::Kubelet(0), "Pod", resized().status(status)),
            "node-within-resources"
        );
    }
}
