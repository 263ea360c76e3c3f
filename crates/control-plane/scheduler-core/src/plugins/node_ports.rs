//! NodePorts: rejects nodes on which a host port of the pod is in use.

use crate::framework::{ClusterEvent, Demand, LocalPlugin, Rejection};
use crate::{Cache, NodeNeeds};
use isopod_rules::host_ports::HostPort;
use isopod_rules::messages::scheduler::HOST_PORTS;

/// The plugin.
pub struct NodePorts;

fn conflict(pod: &NodeNeeds, taken: &[HostPort]) -> bool {
    pod.host_ports.iter().any(|port| taken.iter().any(|other| port.conflicts(other)))
}

impl LocalPlugin for NodePorts {
    fn name(&self) -> &'static str {
        "NodePorts"
    }
    fn pre_filter<'a>(&'a self, pod: &'a NodeNeeds, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        if pod.host_ports.is_empty() {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(|node| {
            if !conflict(pod, &node.host_ports) {
                return Ok(());
            }
            Err(Rejection::new(self.name(), HOST_PORTS))
        }))
    }
    fn hint(&self, event: &ClusterEvent<'_>, pod: &NodeNeeds) -> bool {
        match event {
            ClusterEvent::NodeAdded(node) => !conflict(pod, &node.host_ports),
            ClusterEvent::PodRemoved(gone) => conflict(pod, &gone.host_ports),
            ClusterEvent::NodeChanged(_)
            | ClusterEvent::PodAssigned(_)
            | ClusterEvent::StorageChanged
            | ClusterEvent::ClassChanged
            | ClusterEvent::NodeRemoved => false,
        }
    }
}
