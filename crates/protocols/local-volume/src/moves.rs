//! The record of a move, and the fence that keeps pods away from a volume while it changes nodes.

use isopod_api::keys::{MOVE, MOVING};
use isopod_api::quantity::Quantity;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{NodeSelectorRequirement, PersistentVolume};
use serde::{Deserialize, Serialize};

/// How far a move is. The step from `Switching` to `Switched` decides which node has the volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The provisioner has yet to check it.
    #[default]
    Requested,
    /// The pods run, and their files are being copied.
    Copying,
    /// The volumes are fenced, their pods are being stopped, and the rest is being copied.
    Switching,
    /// The volumes are on the new node, and the old copies are still to be removed.
    Switched,
    /// It has succeeded.
    Done,
    /// The volumes stay on the old node, and the new copies are still to be removed.
    Undoing,
    /// It has failed.
    Failed,
}

/// A move of volumes from one node to another. It is recorded in the first of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Move {
    /// The name of the old node.
    pub from: String,
    /// The name of the new node.
    pub to: String,
    /// The other volumes, which have pods in common with this one.
    pub with: Vec<String>,
    /// How far it is.
    pub phase: Phase,
    /// How much has been sent.
    pub copied_bytes: u64,
    /// When the deletion of the pods began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped: Option<Timestamp>,
    /// Why it has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Move {
    /// The latest move that is recorded in a volume.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        serde_json::from_str(volume.metadata.annotations.as_ref()?.get(MOVE)?).ok()
    }

    /// That move, unless it is over.
    pub fn active(volume: &PersistentVolume) -> Option<Self> {
        Self::of(volume).filter(|found| !matches!(found.phase, Phase::Done | Phase::Failed))
    }

    /// Records it in a volume.
    pub fn record(&self, volume: &mut PersistentVolume) {
        let text = serde_json::to_string(self).expect("a move is JSON");
        volume.metadata.annotations.get_or_insert_default().insert(MOVE.to_owned(), text);
    }
}

/// Adds or removes a requirement that no node meets. The scheduler then places no pod of the volume, and no kubelet mounts
/// it for one that is placed already.
pub fn set_fence(volume: &mut PersistentVolume, is_fenced: bool) {
    let affinity = volume.spec.as_mut().and_then(|spec| spec.node_affinity.as_mut()?.required.as_mut());
    for term in affinity.into_iter().flat_map(|required| &mut required.node_selector_terms) {
        let expressions = term.match_expressions.get_or_insert_default();
        expressions.retain(|expression| expression.key != MOVING);
        let fence = NodeSelectorRequirement { key: MOVING.into(), operator: "Exists".into(), values: None };
        expressions.extend(is_fenced.then_some(fence));
    }
}

/// Whether the volume has that requirement.
pub fn is_fenced(volume: &PersistentVolume) -> bool {
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let terms = required.into_iter().flat_map(|required| &required.node_selector_terms);
    terms.flat_map(|term| term.match_expressions.iter().flatten()).any(|expression| expression.key == MOVING)
}

/// The size that a volume was given.
pub fn capacity_bytes(volume: &PersistentVolume) -> Option<u64> {
    let capacity = volume.spec.as_ref()?.capacity.as_ref()?.get("storage")?;
    capacity.0.parse::<Quantity>().ok()?.value().try_into().ok()
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn a_fence_is_added_once_and_leaves_the_node_first() {
        let on_node = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["a"]});
        let with = |expressions| -> PersistentVolume {
            let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": expressions}]}});
            isopod_api::object::typed(&json!({"spec": {"nodeAffinity": affinity}})).unwrap()
        };
        let mut volume = with(json!([on_node]));
        set_fence(&mut volume, true);
        set_fence(&mut volume, true);
        assert_eq!(volume, with(json!([on_node, {"key": MOVING, "operator": "Exists"}])));
        assert!(is_fenced(&volume));
        set_fence(&mut volume, false);
        assert!(!is_fenced(&volume));
        assert_eq!(volume, with(json!([on_node])));
    }
}
