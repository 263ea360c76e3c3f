//! Where a volume of the built-in provisioner is: in a directory of its name, on the node that its affinity names.

use isopod_api::keys::{LOCAL_PROVISIONER, LOCAL_VOLUMES};
use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, VolumeNodeAffinity,
};

use crate::volumes::PROVISIONED_BY;

const HOSTNAME: &str = "kubernetes.io/hostname";

/// Whether the built-in provisioner created the volume.
pub fn is_built_in(volume: &PersistentVolume) -> bool {
    let provisioner = volume.metadata.annotations.as_ref().and_then(|all| all.get(PROVISIONED_BY));
    provisioner.is_some_and(|name| name == LOCAL_PROVISIONER)
}

/// The `kubernetes.io/hostname` label of the node that has the directory.
pub fn hostname(volume: &PersistentVolume) -> Option<&str> {
    let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
    terms.first()?.match_expressions.as_ref()?.first()?.values.as_ref()?.first().map(String::as_str)
}

/// Whether this node has the volume's directory.
pub fn is_on(volume: &PersistentVolume, node: &Node) -> bool {
    let label = node.metadata.labels.as_ref().and_then(|all| all.get(HOSTNAME));
    label.is_some_and(|label| Some(label.as_str()) == hostname(volume))
}

/// Where a node keeps volumes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRoot {
    /// The node's `kubernetes.io/hostname` label.
    pub hostname: String,
    /// The parent of the volumes' directories.
    pub directory: String,
}

impl VolumeRoot {
    /// `None` if the node keeps no volumes.
    pub fn of(node: &Node) -> Option<Self> {
        Some(Self {
            hostname: node.metadata.labels.as_ref()?.get(HOSTNAME)?.clone(),
            directory: node.metadata.annotations.as_ref()?.get(LOCAL_VOLUMES)?.clone(),
        })
    }

    /// Sets the path and the node affinity of a volume that is here.
    pub fn assign(&self, volume: &mut PersistentVolume) {
        let on_node = NodeSelectorRequirement {
            key: HOSTNAME.into(),
            operator: "In".into(),
            values: Some(vec![self.hostname.clone()]),
        };
        let term = NodeSelectorTerm { match_expressions: Some(vec![on_node]), match_fields: None };
        let name = volume.metadata.name.as_deref().unwrap_or_default();
        let spec = volume.spec.get_or_insert_default();
        spec.local.get_or_insert_default().path = format!("{}/{name}", self.directory);
        spec.node_affinity =
            Some(VolumeNodeAffinity { required: Some(NodeSelector { node_selector_terms: vec![term] }) });
    }
}
