//! What the kubelet checks and reads in a PersistentVolume (PV) of any type before it mounts it.

use isopod_api::kind::ApiObject;
use isopod_api::view::View;
use isopod_api::view::core::{Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimPhase};
use isopod_rules::node_affinity::Term;

/// The legacy PV annotation with comma-separated mount options. It overrides `spec.mountOptions`.
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";
/// The PV annotation with the group that owns its files.
const GID: &str = "pv.beta.kubernetes.io/gid";
const CLAIM_PROTECTION: &str = "kubernetes.io/pvc-protection";

/// The PV that a PVC names does not belong to it. Messages match upstream's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BindingError {
    /// The PV has no `claimRef`.
    #[error(
        "found PV object {0} but it has a nil pv.Spec.ClaimRef indicating it is not yet bound to the claim"
    )]
    Unbound(String),
    /// The PV is bound to another PVC.
    #[error(
        "found PV object {volume} but its pv.Spec.ClaimRef.UID {held} does not point to claim.UID {claim}"
    )]
    OtherClaim {
        /// The name of the PV.
        volume: String,
        /// The UID in its `claimRef`.
        held: String,
        /// The UID of the PVC.
        claim: String,
    },
    /// The PVC may disappear at any moment, and its volume with it.
    #[error("PVC is being deleted")]
    ClaimDeleted,
}

/// Whether a PVC names its PV, but its phase has yet to follow. The scheduler does not wait for the phase.
#[must_use]
pub fn is_being_bound(claim: &PersistentVolumeClaim) -> bool {
    !claim.spec().volume_name().is_empty() && claim.status().phase() == PersistentVolumeClaimPhase::Pending
}

/// Checks that a PV belongs to a PVC, and will while a pod uses it.
///
/// # Errors
/// The PV must not be mounted through this PVC.
pub fn check_binding(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> Result<(), BindingError> {
    if claim.metadata().is_deleting() && !claim.metadata().finalizers().contains(CLAIM_PROTECTION) {
        return Err(BindingError::ClaimDeleted);
    }
    match volume.spec().claim_ref().if_set() {
        None => Err(BindingError::Unbound(volume.name().to_owned())),
        Some(held) if held.uid() == claim.uid() => Ok(()),
        Some(held) => Err(BindingError::OtherClaim {
            volume: volume.name().to_owned(),
            held: held.uid().to_owned(),
            claim: claim.uid().to_owned(),
        }),
    }
}

/// Whether the node's labels satisfy the PV's `nodeAffinity`. As upstream, `matchFields` is not evaluated.
#[must_use]
pub fn is_accessible(volume: &PersistentVolume, node: &Node) -> bool {
    let labels = node.metadata().labels();
    volume.spec().node_affinity().required().if_set().is_none_or(|required| {
        required.node_selector_terms().iter().any(|term| Term::new(term).matches_labels(labels))
    })
}

/// The mount options of a PV that is not a CSI volume, one option each.
#[must_use]
pub fn mount_options(volume: &PersistentVolume) -> Vec<String> {
    let annotated = volume.metadata().annotations().get(MOUNT_OPTIONS);
    let lists = annotated.map_or_else(|| volume.spec().mount_options().iter().collect(), |list| vec![list]);
    let options = lists.iter().flat_map(|list| list.split(','));
    options.filter(|option| !option.is_empty()).map(str::to_owned).collect()
}

/// The supplemental group that pods get for using the PV.
#[must_use]
pub fn supplemental_group(volume: &PersistentVolume) -> Option<i64> {
    volume.metadata().annotations().get(GID)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::{Value, json};

    fn volume(annotations: Value, spec: Value) -> PersistentVolume {
        PersistentVolume::from_json(
            json!({"metadata": {"name": "v", "annotations": annotations}, "spec": spec}),
        )
    }

    #[test]
    fn a_volume_is_mounted_only_through_its_own_claim() {
        let check = |held: Value, deleted: bool, finalizers: &[&str]| {
            let claim = json!({"metadata": {"uid": "u", "finalizers": finalizers,
                "deletionTimestamp": deleted.then_some("2026-01-01T00:00:00Z")}});
            check_binding(
                &PersistentVolumeClaim::from_json(claim),
                &volume(json!({}), json!({"claimRef": held})),
            )
        };
        assert_eq!(check(json!({"uid": "u"}), true, &[CLAIM_PROTECTION]), Ok(()));
        assert_eq!(check(json!({"uid": "u"}), true, &["other"]), Err(BindingError::ClaimDeleted));
        assert_eq!(check(json!(null), false, &[]), Err(BindingError::Unbound("v".into())));
        for held in [json!({"uid": "other"}), json!({"name": "c"})] {
            assert!(matches!(check(held, false, &[]), Err(BindingError::OtherClaim { .. })));
        }
    }

    #[test]
    fn volume_is_accessible_only_if_its_node_affinity_matches() {
        let node = Node::from_json(json!({"metadata": {"labels": {"zone": "a"}}}));
        let zone =
            |zone: &str| json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]});
        let check = |terms: Value| {
            let spec = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}});
            is_accessible(&volume(json!({}), spec), &node)
        };
        assert!(is_accessible(&volume(json!({}), json!({})), &node) && check(json!([zone("b"), zone("a")])));
        assert!(!check(json!([zone("b")])) && !check(json!([{}])));
    }

    #[test]
    fn legacy_annotations_set_mount_options_and_supplemental_group() {
        let spec = json!({"mountOptions": ["ro,nodev", "hard"]});
        assert_eq!(mount_options(&volume(json!({}), spec.clone())), ["ro", "nodev", "hard"]);
        let annotated = volume(json!({MOUNT_OPTIONS: "noexec,soft", GID: "1234"}), spec);
        assert_eq!(mount_options(&annotated), ["noexec", "soft"]);
        assert_eq!(supplemental_group(&annotated), Some(1234));
    }
}
