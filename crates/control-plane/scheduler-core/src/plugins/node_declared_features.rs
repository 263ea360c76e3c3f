//! NodeDeclaredFeatures: keeps a pod off nodes whose kubelet lacks a feature that the pod uses (KEP-5328).

use crate::framework::{ClusterEvent, Demand, Plugin, Rejection};
use crate::{Cache, NodeInfo, PodInfo};

/// The plugin.
pub struct NodeDeclaredFeatures;

fn declares_all(node: &NodeInfo, pod: &PodInfo) -> bool {
    pod.features.iter().all(|feature| node.declared_features.iter().any(|declared| declared == feature))
}

impl Plugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }
    fn is_local(&self) -> bool {
        true
    }
    fn pre_filter<'a>(&'a self, pod: &'a PodInfo, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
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
    fn hint(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        matches!(event, ClusterEvent::NodeAdded(node) | ClusterEvent::NodeChanged(node) if declares_all(node, pod))
    }
}
