//! The PersistentVolumeClaims (PVCs) that pods mount.

use isopod_rules::volumes::ephemeral_claim_name;
use k8s_openapi::api::core::v1::PodSpec;

/// A PVC that a pod mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodClaim {
    /// Name of the claim, in the pod's namespace.
    pub name: String,
    /// Whether it belongs to a generic ephemeral volume.
    pub ephemeral: bool,
}

/// The claims that a pod of this name mounts.
pub(crate) fn of_pod(pod: &str, spec: &PodSpec) -> Vec<PodClaim> {
    let volumes = spec.volumes.iter().flatten();
    volumes
        .filter_map(|volume| match &volume.persistent_volume_claim {
            Some(source) => Some(PodClaim { name: source.claim_name.clone(), ephemeral: false }),
            None if volume.ephemeral.is_some() => {
                Some(PodClaim { name: ephemeral_claim_name(pod, &volume.name), ephemeral: true })
            }
            None => None,
        })
        .collect()
}
