//! NodeUnschedulable: a cordoned node takes only pods that tolerate it.

use crate::framework::{ClusterEvent, Demand, LocalPlugin, Rejection};
use crate::taints::Taint;
use crate::{Cache, NodeInfo, NodeNeeds};
use isopod_api::view::core::TaintEffect;

/// The plugin.
pub struct NodeUnschedulable;

fn tolerated(pod: &NodeNeeds) -> bool {
    pod.tolerations.cover(&Taint::new("node.kubernetes.io/unschedulable", "", TaintEffect::NoSchedule))
}

fn open(node: &NodeInfo) -> bool {
    !node.unschedulable
}

impl LocalPlugin for NodeUnschedulable {
    fn name(&self) -> &'static str {
        "NodeUnschedulable"
    }
    fn pre_filter<'a>(&'a self, pod: &'a NodeNeeds, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        if tolerated(pod) {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(|node| {
            if open(node) {
                return Ok(());
            }
            Err(Rejection::unresolvable(self.name(), "node(s) were unschedulable"))
        }))
    }
    fn hint(&self, event: &ClusterEvent<'_>, _pod: &NodeNeeds) -> bool {
        match event {
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeChanged(node) => open(node),
            ClusterEvent::PodRemoved(_)
            | ClusterEvent::PodAssigned(_)
            | ClusterEvent::StorageChanged
            | ClusterEvent::ClassChanged
            | ClusterEvent::NodeRemoved => false,
        }
    }
}
