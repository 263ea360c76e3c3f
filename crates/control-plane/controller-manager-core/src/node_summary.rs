//! What the controllers that look at all nodes need of each one, so that they need not read 5,000 whole objects.

use std::collections::BTreeMap;

use isopod_rules::node::{condition, condition_status};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, ObjectReference, Taint};

use crate::endpointslice::zones;
use crate::meta::Meta;
use crate::node_lifecycle::taints;

/// A node without its images, addresses, annotations and most of its conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSummary {
    /// Name.
    pub name: String,
    /// Uid.
    pub uid: String,
    resource_version: Option<String>,
    /// When the node was created.
    pub created: Option<Timestamp>,
    /// Labels.
    pub labels: BTreeMap<String, String>,
    /// Taints.
    pub taints: Vec<Taint>,
    /// Whether its Ready condition is true; `None` if it has none.
    pub is_ready: Option<bool>,
    /// The last heartbeat in its Ready condition.
    pub heartbeat: Option<Timestamp>,
    /// Its allocatable millicores, if it counts for Topology Aware Routing.
    pub routing_cpu: Option<i64>,
    /// The kubelet's version; empty if unknown.
    pub kubelet_version: String,
}

/// The last heartbeat in a node's Ready condition.
pub(crate) fn heartbeat(node: &Node) -> Option<Timestamp> {
    condition(node, "Ready")?.last_heartbeat_time.as_ref().map(|time| time.0)
}

impl NodeSummary {
    /// Summarizes a node.
    pub fn of(node: &Node) -> Self {
        let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
        Self {
            name: node.name().to_owned(),
            uid: node.uid().to_owned(),
            resource_version: node.metadata.resource_version.clone(),
            created: node.created(),
            labels: node.labels().clone(),
            taints: taints::of(node).to_vec(),
            is_ready: condition_status(node, "Ready").map(|status| status == "True"),
            heartbeat: heartbeat(node),
            routing_cpu: zones::part(node).map(|(_, millicores)| millicores),
            kubelet_version: info.map(|info| info.kubelet_version.clone()).unwrap_or_default(),
        }
    }

    /// Whether the node has a taint that evicts pods.
    pub fn has_no_execute_taint(&self) -> bool {
        self.taints.iter().any(|taint| taint.effect == "NoExecute")
    }

    /// A reference for events.
    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Node".to_owned()),
            name: Some(self.name.clone()),
            uid: Some(self.uid.clone()),
            resource_version: self.resource_version.clone(),
            ..ObjectReference::default()
        }
    }
}
