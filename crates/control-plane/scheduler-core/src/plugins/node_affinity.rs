//! NodeAffinity: filters by node selector and required affinity, and scores by preferred affinity.

use crate::framework::{ClusterEvent, Demand, LocalPlugin, Rejection, Score, normalize_to_max};
use crate::{Cache, NodeInfo, NodeNeeds};
use isopod_api::codec::DecodeError;
use isopod_api::view::View;
use isopod_api::view::core::{Affinity, NodeAffinity as ApiAffinity, PodSpec};
use isopod_rules::messages::scheduler::NODE_AFFINITY;
use isopod_rules::node_affinity;
use serde::Deserialize;

/// The plugin and its arguments.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "NodeAffinityArgs")]
pub struct NodeAffinity {
    /// `addedAffinity`, which applies to all pods.
    added: node_affinity::NodeAffinity,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NodeAffinityArgs {
    #[serde(default)]
    added_affinity: Option<ApiAffinity>,
}

impl TryFrom<NodeAffinityArgs> for NodeAffinity {
    type Error = DecodeError;
    fn try_from(written: NodeAffinityArgs) -> Result<Self, DecodeError> {
        let added = written.added_affinity.unwrap_or_default();
        super::check_type(added.json(), "NodeAffinity")?;
        let spec = PodSpec::default()
            .with(PodSpec::AFFINITY, Affinity::default().with(Affinity::NODE_AFFINITY, added));
        Ok(NodeAffinity { added: node_affinity::NodeAffinity::new(&spec) })
    }
}

impl NodeAffinity {
    /// Why a node is rejected, if it is.
    fn refusal(&self, pod: &NodeNeeds, node: &NodeInfo) -> Option<&'static str> {
        if !self.added.matches(&node.name, &*node.labels) {
            return Some("node(s) didn't match scheduler-enforced node affinity");
        }
        let matches = pod.affinity.matches(&node.name, &*node.labels);
        (!matches).then_some(NODE_AFFINITY)
    }
}

impl LocalPlugin for NodeAffinity {
    fn name(&self) -> &'static str {
        "NodeAffinity"
    }
    fn pre_filter<'a>(&'a self, pod: &'a NodeNeeds, _cache: &'a Cache) -> Result<Demand<'a>, Rejection> {
        if pod.affinity.requires_nothing() && self.added.requires_nothing() {
            return Ok(Demand::nothing());
        }
        let names = pod.affinity.names();
        if names.as_ref().is_some_and(Vec::is_empty) {
            return Err(Rejection::unresolvable(self.name(), "pod affinity terms conflict"));
        }
        let only = names.map(|names| names.into_iter().map(str::to_owned).collect());
        let each = Demand::each(|node| match self.refusal(pod, node) {
            None => Ok(()),
            Some(why) => Err(Rejection::unresolvable(self.name(), why)),
        });
        Ok(Demand { only, ..each })
    }
    fn pre_score<'a>(&'a self, pod: &'a NodeNeeds, _: &'a Cache) -> Option<Score<'a>> {
        if pod.affinity.preferred.is_empty() && self.added.preferred.is_empty() {
            return None;
        }
        Some(Box::new(|node| {
            let preferred = pod.affinity.preferred.iter().chain(&self.added.preferred);
            preferred.filter(|(_, t)| t.matches(&node.name, &*node.labels)).map(|(weight, _)| weight).sum()
        }))
    }
    fn normalize(&self, scores: &mut [i64]) {
        normalize_to_max(scores, false);
    }
    fn hint(&self, event: &ClusterEvent<'_>, pod: &NodeNeeds) -> bool {
        match event {
            ClusterEvent::NodeAdded(node) | ClusterEvent::NodeChanged(node) => {
                self.refusal(pod, node).is_none()
            }
            ClusterEvent::PodRemoved(_)
            | ClusterEvent::PodAssigned(_)
            | ClusterEvent::StorageChanged
            | ClusterEvent::ClassChanged
            | ClusterEvent::NodeRemoved => false,
        }
    }
}
