//! The PodResources API: which containers of this node have which devices, for monitoring.

use std::borrow::Cow;
use std::sync::Arc;

use isopod_kubelet_core::numa::memory::Block;
use isopod_kubelet_core::spec::{self, Role};
use isopod_plugin_api::device_plugin::{CdiDevice, NumaNode, TopologyInfo};
use isopod_plugin_api::pod_resources::{
    AllocatableResourcesResponse, ClaimResource, ContainerDevices, ContainerMemory, ContainerResources,
    DynamicResource, GET, GET_ALLOCATABLE, GetPodResourcesRequest, GetPodResourcesResponse, LIST,
    LIST_V1ALPHA1, ListPodResourcesResponse, PodResources,
};
use isopod_plugin_api::{Status, UnaryHandler};
use k8s_openapi::api::core::v1::{Container, Pod};
use prost::Message;

use super::Context;
use super::{Devices, offer};
use crate::node::placement::Placement;

/// Serves until shutdown.
pub(super) async fn serve(cx: &Arc<Context>) {
    let path = cx.registry.dir.join("pod-resources/kubelet.sock");
    let weak = Arc::downgrade(cx);
    let answer: UnaryHandler = Arc::new(move |call, message| {
        let answer = weak.upgrade().ok_or_else(|| Status::unavailable("the kubelet ends"));
        Box::pin(std::future::ready(answer.and_then(|cx| handle_call(&cx, &call, &message))))
    });
    offer(&path, &answer, drop).await;
}

fn handle_call(cx: &Context, call: &str, message: &[u8]) -> Result<Vec<u8>, Status> {
    let devices = &cx.registry;
    match call {
        LIST | LIST_V1ALPHA1 => {
            let pods = cx.pods.active("");
            let pod_resources = pods.iter().map(|pod| devices.of_pod(pod, &cx.placement)).collect();
            Ok(ListPodResourcesResponse { pod_resources }.encode_to_vec())
        }
        GET => {
            let request = GetPodResourcesRequest::decode(message);
            let request = request.map_err(|error| Status::invalid_argument(error.to_string()))?;
            let (namespace, name) = (&request.pod_namespace, &request.pod_name);
            let pod = cx.pods.find(namespace, name, None).filter(|p| p.holds_resources()).map(|p| p.pod());
            let pod = pod
                .ok_or_else(|| Status::not_found(format!("pod {name} in namespace {namespace} not found")))?;
            let pod_resources = Some(devices.of_pod(&pod, &cx.placement));
            Ok(GetPodResourcesResponse { pod_resources }.encode_to_vec())
        }
        GET_ALLOCATABLE => {
            let (cpus, blocks) = cx.placement.allocatable();
            let (cpu_ids, memory) = (cpus.iter().map(i64::from).collect(), memory(blocks));
            Ok(AllocatableResourcesResponse { devices: devices.usable(), cpu_ids, memory }.encode_to_vec())
        }
        _ => Err(Status::unimplemented(call)),
    }
}

fn memory(blocks: Vec<Block>) -> Vec<ContainerMemory> {
    let told = |block: Block| ContainerMemory {
        memory_type: block.kind,
        size: block.size,
        topology: topology(block.numa_affinity.into_iter().map(i64::from)),
    };
    blocks.into_iter().map(told).collect()
}

fn topology(nodes: impl Iterator<Item = i64>) -> Option<TopologyInfo> {
    let mut nodes: Vec<NumaNode> = nodes.map(|id| NumaNode { id }).collect();
    nodes.sort();
    nodes.dedup();
    (!nodes.is_empty()).then_some(TopologyInfo { nodes })
}

/// One entry for each NUMA node of a device, or one without topology.
fn entries(resource: &str, id: &str, nodes: &[i64]) -> Vec<ContainerDevices> {
    let entry = |node: Option<i64>| ContainerDevices {
        resource_name: resource.to_owned(),
        device_ids: vec![id.to_owned()],
        topology: topology(node.into_iter()),
    };
    if nodes.is_empty() { vec![entry(None)] } else { nodes.iter().map(|node| entry(Some(*node))).collect() }
}

/// The containers that keep their resources: later ones reuse those of init containers.
fn long_running_containers(pod: &Pod) -> impl Iterator<Item = Cow<'_, Container>> {
    let all = spec::names(pod).filter_map(|name| spec::find(pod, name));
    all.filter(|(role, _)| matches!(role, Role::Sidecar | Role::Main)).map(|(_, container)| container)
}

impl Devices {
    fn usable(&self) -> Vec<ContainerDevices> {
        let mut out = Vec::new();
        for (name, resource) in self.resources.lock().iter() {
            for (id, device) in resource.devices.iter().filter(|(_, device)| device.healthy) {
                out.extend(entries(name, id, &device.nodes));
            }
        }
        out
    }

    fn of_pod(&self, pod: &Pod, placement: &Placement) -> PodResources {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let containers = long_running_containers(pod).map(|container| {
            let mut claims: Vec<DynamicResource> = Vec::new();
            for (claimed, driver, device) in self.visible_devices(pod, &container) {
                let resource = ClaimResource {
                    cdi_devices: device.cdi.into_iter().map(|name| CdiDevice { name }).collect(),
                    driver_name: driver,
                    pool_name: device.pool,
                    device_name: device.device,
                    share_id: device.share,
                };
                match claims.iter_mut().find(|claim| claim.claim_name == claimed.name) {
                    Some(claim) => claim.claim_resources.push(resource),
                    None => claims.push(DynamicResource {
                        claim_name: claimed.name,
                        claim_namespace: claimed.namespace,
                        claim_resources: vec![resource],
                    }),
                }
            }
            let devices = self.held_by(pod, &container.name);
            ContainerResources {
                name: container.name.clone(),
                devices,
                cpu_ids: placement.own_cpus(uid, &container.name).iter().map(i64::from).collect(),
                memory: memory(placement.own_memory(uid, &container.name)),
                dynamic_resources: claims,
            }
        });
        PodResources {
            name: pod.metadata.name.clone().unwrap_or_default(),
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            containers: containers.collect(),
        }
    }

    fn held_by(&self, pod: &Pod, container: &str) -> Vec<ContainerDevices> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let grants = self.held.lock().pods.get(uid).and_then(|containers| containers.get(container)).cloned();
        let resources = self.resources.lock();
        let mut out = Vec::new();
        for (name, grant) in grants.into_iter().flatten() {
            for id in &grant.devices {
                let device = resources.get(&name).and_then(|resource| resource.devices.get(id));
                out.extend(entries(&name, id, device.map_or(&[][..], |device| &device.nodes[..])));
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_lasting_containers_and_a_device_once_per_numa_node() {
        let spec = "spec: {initContainers: [{name: init}, {name: sidecar, restartPolicy: Always}], \
                    containers: [{name: main}], ephemeralContainers: [{name: debug}]}";
        let pod: Pod = isopod_api::yaml::from_slice(spec.as_bytes()).unwrap();
        assert_eq!(
            long_running_containers(&pod).map(|c| c.name.clone()).collect::<Vec<_>>(),
            ["sidecar", "main"]
        );
        let nodes = |ids: &[i64]| {
            let all = entries("x/y", "a", ids).into_iter();
            all.map(|entry| entry.topology.map(|t| t.nodes[0].id)).collect::<Vec<_>>()
        };
        assert_eq!((nodes(&[]), nodes(&[0, 1])), (vec![None], vec![Some(0), Some(1)]));
    }
}
