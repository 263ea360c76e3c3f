//! Where a volume of the built-in provisioner is: in a directory of its name, on the node that its affinity names.

use std::borrow::Borrow;

use isopod_api::keys::{LOCAL_PROVISIONER, LOCAL_VOLUMES};
use k8s_openapi::api::core::v1::{
    Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, VolumeNodeAffinity,
};

use crate::volumes::PROVISIONED_BY;

/// The default directory of a node's volumes, below isopod's data directory.
pub const LOCAL_VOLUME_DIR: &str = "kubelet/local-volumes";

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

/// The node that has the volume's directory. A node may give itself another's hostname label, but not its name or its age.
pub fn node_of<N: Borrow<Node>>(volume: &PersistentVolume, nodes: impl IntoIterator<Item = N>) -> Option<N> {
    nodes.into_iter().filter(|node| is_on(volume, node.borrow())).min_by_key(|node| {
        let metadata = &node.borrow().metadata;
        (metadata.name.as_deref() != hostname(volume), metadata.creation_timestamp.clone())
    })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_cannot_take_over_a_volume_with_a_hostname_label() {
        let node = |name: &str, year: &str| -> Node {
            let created = format!("{year}-01-01T00:00:00Z");
            let metadata =
                isopod_api::json!({"name": name, "creationTimestamp": created, "labels": {HOSTNAME: "db"}});
            isopod_api::object::typed(&isopod_api::json!({"metadata": metadata})).unwrap()
        };
        let mut volume = PersistentVolume::default();
        VolumeRoot { hostname: "db".into(), directory: "/v".into() }.assign(&mut volume);
        let nodes = [node("a", "2022"), node("b", "2021"), node("db", "2023")];
        assert_eq!(node_of(&volume, &nodes), Some(&nodes[2]));
        assert_eq!(node_of(&volume, &nodes[..2]), Some(&nodes[1]));
    }
}
