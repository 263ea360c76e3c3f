//! Static pods may not reference API objects: the node has no right to read them, and their mirror pods are refused.

use k8s_openapi::api::core::v1::{Pod, Volume, VolumeProjection};

use crate::spec;

/// The first resource that a pod references, in upstream's wording.
#[must_use]
pub fn api_reference(pod: &Pod) -> Option<&'static str> {
    let s = spec::of(pod);
    let containers = || spec::init(pod).iter().chain(spec::main(pod));
    let variables =
        || containers().flat_map(|c| c.env.iter().flatten()).filter_map(|v| v.value_from.as_ref());
    let sources = || containers().flat_map(|c| c.env_from.iter().flatten());
    let volumes = || s.volumes.iter().flatten();
    let projections = || volumes().filter_map(|v| v.projected.as_ref()?.sources.as_ref()).flatten();
    let volume = |has: fn(&Volume) -> bool| volumes().any(has);
    let projection = |has: fn(&VolumeProjection) -> bool| projections().any(has);
    let secrets = s.image_pull_secrets.iter().flatten().next().is_some()
        || variables().any(|v| v.secret_key_ref.is_some())
        || sources().any(|source| source.secret_ref.is_some())
        || volume(|v| v.secret.is_some() || v.azure_file.is_some())
        || projection(|p| p.secret.is_some());
    let config_maps = variables().any(|v| v.config_map_key_ref.is_some())
        || sources().any(|source| source.config_map_ref.is_some())
        || volume(|v| v.config_map.is_some())
        || projection(|p| p.config_map.is_some());
    let account = [&s.service_account_name, &s.service_account].into_iter().flatten().any(|n| !n.is_empty());
    let references = [
        (account, "serviceaccounts"),
        (secrets, "secrets"),
        (config_maps, "configmaps"),
        (s.resource_claims.iter().flatten().next().is_some(), "resourceclaims"),
        (volume(|v| v.csi.is_some()), "csidrivers (via CSI volumes)"),
        (volume(|v| v.glusterfs.is_some()), "endpoints (via glusterFS volumes)"),
        (volume(|v| v.persistent_volume_claim.is_some()), "persistentvolumeclaims"),
        (volume(|v| v.ephemeral.is_some()), "persistentvolumeclaims (via ephemeral volumes)"),
        (projection(|p| p.service_account_token.is_some()), "serviceaccounts (via projected volumes)"),
        (projection(|p| p.cluster_trust_bundle.is_some()), "clustertrustbundles"),
        (projection(|p| p.pod_certificate.is_some()), "podcertificates"),
    ];
    references.into_iter().find_map(|(has, resource)| has.then_some(resource))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn static_pod_references_to_api_objects_are_detected() {
        for (spec, want) in [
            ("containers: [], volumes: [{name: v, hostPath: {path: /}}, {name: d, downwardAPI: {}}]", None),
            ("containers: [], serviceAccountName: a", Some("serviceaccounts")),
            ("containers: [{name: c, envFrom: [{secretRef: {name: s}}]}]", Some("secrets")),
            (
                "containers: [], volumes: [{name: v, projected: {sources: [{configMap: {name: m}}]}}]",
                Some("configmaps"),
            ),
            (
                "containers: [], volumes: [{name: v, persistentVolumeClaim: {claimName: c}}]",
                Some("persistentvolumeclaims"),
            ),
        ] {
            let pod = isopod_api::yaml::from_slice(format!("spec: {{{spec}}}").as_bytes()).unwrap();
            assert_eq!(api_reference(&pod), want, "{spec}");
        }
    }
}
