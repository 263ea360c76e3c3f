//! No cluster IP, node port, pod CIDR or pod IP is held twice, and in the end exactly those in use are reserved.
//!
//! An API server releases a leak in its third repair round, after up to twelve minutes.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, Pod, RangeAllocation, Service};
use isopod_api::view::networking::IPAddress;

use super::knowledge::{Changes, Disruptions};
use crate::checks::{Check, Verdict, require};
use crate::world::{Component, Occurrence, World, describe};

#[derive(Default)]
pub(super) struct Addresses {
    disruptions: Disruptions,
    /// When a node got its pod CIDR.
    allocated: Changes,
    /// Whether pods may run with the addresses of a CIDR that another node has too, or has taken over.
    is_cidr_reused: bool,
}

impl Check for Addresses {
    fn observe(&mut self, occurrence: &Occurrence, world: &World) -> Verdict {
        self.disruptions.observe(occurrence, world);
        let Occurrence::Write(write) = occurrence else { return Ok(()) };
        if let Some((_, Some(service))) = write.of::<Service>() {
            return holds_alone(service, world);
        }
        match write.of::<Node>() {
            Some((_, None)) => self.is_cidr_reused = true,
            Some((Some(old), Some(new))) if old.spec().pod_cidr() != new.spec().pod_cidr() => {
                return self.allocates(new, world);
            }
            _ => {}
        }
        Ok(())
    }

    fn settled(&self, world: &World) -> Verdict {
        cluster_ips_are_reserved(world)?;
        node_ports_are_reserved(world)?;
        if self.is_cidr_reused || world.restored.is_some() {
            return Ok(());
        }
        // Until then, the status of a pod can have the address of a sandbox that is gone.
        let runs = |pod: &&Pod| world.containers.iter().any(|container| container.pod_uid == pod.uid());
        let mut seen = BTreeSet::new();
        world.objects.all::<Pod>().filter(runs).filter(|pod| !pod.spec().host_network()).try_for_each(|pod| {
            let ip = pod.status().pod_ip();
            require(!ip.is_empty() && seen.insert(ip), "pod-has-own-ip", || {
                format!("{} has {ip:?}", describe(pod.json()))
            })
        })
    }
}

impl Addresses {
    fn allocates(&mut self, node: &Node, world: &World) -> Verdict {
        self.allocated.note(node.uid(), true, world);
        let cidr = |node: &Node| node.spec().pod_cidr().parse::<IpNet>().ok();
        let overlaps =
            |other: &Node| cidr(node).zip(cidr(other)).is_some_and(|(a, b)| a.contains(&b) || b.contains(&a));
        for other in world.objects.all::<Node>().filter(|other| other.uid() != node.uid() && overlaps(other))
        {
            self.is_cidr_reused = true;
            let is_excused = !self.allocated.is_known(other.uid(), world)
                && self.disruptions.hit(Component::ControllerManager, world.horizon(), world);
            require(is_excused, "pod-cidr-held-once", || {
                format!("{} and {} have {}", node.name(), other.name(), node.spec().pod_cidr())
            })?;
        }
        Ok(())
    }
}

fn holds_alone(service: &Service, world: &World) -> Verdict {
    world.objects.all::<Service>().filter(|other| other.uid() != service.uid()).try_for_each(|other| {
        let both = || format!("{} and {}", describe(service.json()), describe(other.json()));
        require(
            !cluster_ips(service).any(|ip| other.spec().cluster_ips().contains(ip)),
            "cluster-ip-held-once",
            both,
        )?;
        require(
            !node_ports(service).any(|port| node_ports(other).any(|own| own == port)),
            "node-port-held-once",
            both,
        )
    })
}

fn cluster_ips_are_reserved(world: &World) -> Verdict {
    let services = world.objects.all::<Service>();
    let used: BTreeMap<_, _> = services
        .flat_map(|service| cluster_ips(service).map(|ip| (ip, (service.namespace(), service.name()))))
        .collect();
    let addresses =
        world.objects.all::<IPAddress>().map(|address| (address.name(), address.spec().parent_ref()));
    let reserved: BTreeMap<_, _> = addresses
        .filter(|(_, parent)| parent.resource() == "services")
        .map(|(ip, parent)| (ip, (parent.namespace(), parent.name())))
        .collect();
    require(used == reserved, "cluster-ips-are-reserved", || {
        format!("used: {used:?}, reserved: {reserved:?}")
    })
}

fn node_ports_are_reserved(world: &World) -> Verdict {
    world.objects.of_kind("RangeAllocation").map(RangeAllocation::of).try_for_each(|allocation| {
        let first = allocation.range().split_once('-').and_then(|(first, _)| first.parse::<i64>().ok());
        let Some(first) = first else { return Ok(()) };
        // The bitmap is a big-endian number, whose lowest bit stands for the first port.
        let bytes = allocation.data().decode().into_iter().rev();
        let bits = bytes.flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
        let reserved: BTreeSet<i64> =
            bits.zip(first..).filter_map(|(is_set, port)| is_set.then_some(port)).collect();
        let used: BTreeSet<i64> = world.objects.all().flat_map(node_ports).collect();
        require(used == reserved, "node-ports-are-reserved", || {
            format!("used: {used:?}, reserved: {reserved:?}")
        })
    })
}

fn cluster_ips(service: &Service) -> impl Iterator<Item = &str> {
    service.spec().cluster_ips().iter().filter(|ip| *ip != "None")
}

fn node_ports(service: &Service) -> impl Iterator<Item = i64> {
    let ports = service.spec().ports().iter().map(|port| port.node_port());
    ports.chain([service.spec().health_check_node_port()]).filter(|port| *port != 0)
}

#[cfg(test)]
mod tests {
    use isopod_api::json;
    use isopod_fixtures::{named, namespaced};

    use super::super::scene::{Scene, controller};
    use super::*;

    #[test]
    fn a_cluster_ip_is_reserved_for_one_service() {
        let mut scene = Scene::new(Addresses::default());
        let service = |name| namespaced(name).spec(json!({"clusterIPs": ["10.43.0.5"]}));
        scene.put("Service", service("a"));
        assert_eq!(scene.settled(), "cluster-ips-are-reserved");
        let parent = json!({"parentRef": {"resource": "services", "namespace": "d", "name": "a"}});
        scene.put("IPAddress", named("10.43.0.5").spec(parent));
        assert_eq!(scene.settled(), "");
        assert_eq!(scene.write(Component::User, "Service", service("b")), "cluster-ip-held-once");
    }

    #[test]
    fn a_pod_cidr_belongs_to_one_node() {
        let mut scene = Scene::new(Addresses::default());
        let verdicts = ["n0", "n1"].map(|name| {
            scene.put("Node", named(name));
            scene.write(
                controller("node-controller"),
                "Node",
                named(name).spec(json!({"podCIDR": "10.42.0.0/24"})),
            )
        });
        assert_eq!(verdicts, ["", "pod-cidr-held-once"]);
    }
}
