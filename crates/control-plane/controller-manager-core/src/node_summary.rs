//! What the controllers that look at all nodes need of each one, so that they need not read 5,000 whole objects.

use std::collections::BTreeMap;

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, ObjectReference, Taint, TaintEffect};
use isopod_rules::node::{condition, condition_status};
use jiff::Timestamp;

use crate::endpointslice::zones;
use crate::node_lifecycle::taints;

/// A node without its images, addresses, annotations and most of its conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSummary {
    /// Name.
    pub name: String,
    /// Uid.
    pub uid: String,
    resource_version: String,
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
    condition(node, "Ready")?.last_heartbeat_time().get()
}

impl NodeSummary {
    /// Summarizes a node.
    pub fn of(node: &Node) -> Self {
        Self {
            name: node.name().to_owned(),
            uid: node.uid().to_owned(),
            resource_version: node.metadata().resource_version().to_owned(),
            created: node.created(),
            labels: node.labels().to_map(),
            taints: taints::of(node).to_vec(),
            is_ready: condition_status(node, "Ready").map(|status| status == "True"),
            heartbeat: heartbeat(node),
            routing_cpu: zones::part(node).map(|(_, millicores)| millicores),
            kubelet_version: node.status().node_info().kubelet_version().to_owned(),
        }
    }

    /// Whether the node has a taint that evicts pods.
    pub fn has_no_execute_taint(&self) -> bool {
        self.taints.iter().any(|taint| taint.effect() == TaintEffect::NoExecute)
    }

    /// A reference for events.
    pub fn reference(&self) -> ObjectReference {
        crate::meta::reference_to::<Node>("", &self.name, &self.uid)
            .with_or_omit(ObjectReference::RESOURCE_VERSION, &self.resource_version)
    }
}
