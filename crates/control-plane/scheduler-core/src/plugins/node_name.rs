//! NodeName: a pod that names a node fits only that node.

use crate::framework::{ClusterEvent, Demand, LocalPlugin, Rejection};
use crate::{Cache, NodeNeeds};

/// The plugin.
pub struct NodeName;

impl LocalPlugin for NodeName {
    fn name(&self) -> &'static str {
        "NodeName"
    }
    fn pre_filter<'a>(&'a self, pod: &'a NodeNeeds, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        let name = pod.node_name();
        if name.is_empty() {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(move |node| {
            if name == node.name {
                return Ok(());
            }
            Err(Rejection::unresolvable(self.name(), "node(s) didn't match the requested node name"))
        }))
    }
    fn hint(&self, event: &ClusterEvent<'_>, _pod: &NodeNeeds) -> bool {
        matches!(event, ClusterEvent::NodeAdded(_))
    }
}
