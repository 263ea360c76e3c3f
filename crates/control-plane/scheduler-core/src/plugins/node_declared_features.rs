//! NodeDeclaredFeatures: keeps a pod off nodes whose kubelet lacks a feature that the pod uses (KEP-5328).

use crate::framework::{ClusterEvent, Demand, LocalPlugin, Rejection};
use crate::{Cache, NodeInfo, NodeNeeds};

/// The plugin.
pub struct NodeDeclaredFeatures;

fn declares_all(node: &NodeInfo, pod: &NodeNeeds) -> bool {
    pod.features.iter().all(|feature| node.declared_features.iter().any(|declared| declared == feature))
}

impl LocalPlugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }
    fn pre_filter<'a>(&'a self, pod: &'a NodeNeeds, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        if pod.features.is_empty() {
            return Ok(Demand::nothing());
        }
        Ok(Demand::each(|node| {
            if declares_all(node, pod) {
                return Ok(());
            }
            Err(Rejection::unresolvable(self.name(), "node(s) didn't match Pod's required features"))
        }))
    }
    fn hint(&self, event: &ClusterEvent<'_>, pod: &NodeNeeds) -> bool {
        matches!(event, ClusterEvent::NodeAdded(node) | ClusterEvent::NodeChanged(node) if declares_all(node, pod))
    }
}
