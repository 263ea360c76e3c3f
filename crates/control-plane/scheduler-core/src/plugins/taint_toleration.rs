//! TaintToleration: filters by NoSchedule and NoExecute taints, and lowers the score for PreferNoSchedule taints.

use crate::framework::{ClusterEvent, Demand, LocalPlugin, Rejection, Score, normalize_to_max};
use crate::{Cache, NodeInfo, NodeNeeds};
use isopod_api::view::core::TaintEffect;

/// The plugin.
pub struct TaintToleration;

/// The number of `PreferNoSchedule` taints that the pod does not tolerate.
fn untolerated_soft_taints(pod: &NodeNeeds, node: &NodeInfo) -> usize {
    node.taints
        .iter()
        .filter(|taint| taint.effect == TaintEffect::PreferNoSchedule && !pod.tolerations.cover(taint))
        .count()
}

impl LocalPlugin for TaintToleration {
    fn name(&self) -> &'static str {
        "TaintToleration"
    }
    fn pre_filter<'a>(&'a self, pod: &'a NodeNeeds, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        Ok(Demand::each(|node| match node.refuses(&pod.tolerations) {
            false => Ok(()),
            true => Err(Rejection::unresolvable(self.name(), "node(s) had untolerated taint(s)")),
        }))
    }
    fn pre_score<'a>(&'a self, pod: &'a NodeNeeds, _: &'a Cache) -> Option<Score<'a>> {
        Some(Box::new(|node| i64::try_from(untolerated_soft_taints(pod, node)).unwrap_or(i64::MAX)))
    }
    fn normalize(&self, scores: &mut [i64]) {
        normalize_to_max(scores, true);
    }
    fn hint(&self, event: &ClusterEvent<'_>, pod: &NodeNeeds) -> bool {
        match event {
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeChanged(node) => {
                !node.refuses(&pod.tolerations)
            }
            ClusterEvent::PodRemoved(_)
            | ClusterEvent::PodAssigned(_)
            | ClusterEvent::StorageChanged
            | ClusterEvent::ClassChanged
            | ClusterEvent::NodeRemoved => false,
        }
    }
}
