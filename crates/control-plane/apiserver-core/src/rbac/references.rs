//! The objects that pods and PersistentVolumes reference, and that a node therefore needs.
//!
//! These are the edges of the graph of upstream's Node authorizer.

use std::borrow::Cow;

use isopod_api::Value;
use isopod_rules::volumes::ephemeral_claim_name;

/// The types of object that a pod references in its namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Referent {
    /// A Secret.
    Secret,
    /// A ConfigMap.
    ConfigMap,
    /// A PersistentVolumeClaim.
    Claim,
    /// A ServiceAccount.
    ServiceAccount,
    /// A ResourceClaim.
    ResourceClaim,
}

/// The volume sources that have a `secretRef`, in pods and in PersistentVolumes.
const WITH_SECRET_REF: [&str; 7] = ["cephfs", "cinder", "flexVolume", "iscsi", "rbd", "scaleIO", "storageos"];

fn items<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value[field].as_array().map(Vec::as_slice).unwrap_or_default()
}

fn name(value: &Value) -> Option<&str> {
    value.as_str().filter(|name| !name.is_empty())
}

/// The names of the objects of one type that a pod references, possibly repeated.
pub fn of_pod(pod: &Value, referent: Referent) -> Vec<Cow<'_, str>> {
    let spec = &pod["spec"];
    let volumes = items(spec, "volumes");
    let sources = volumes.iter().flat_map(|volume| items(&volume["projected"], "sources"));
    let containers = ["initContainers", "containers", "ephemeralContainers"].map(|field| items(spec, field));
    let containers = containers.into_iter().flatten();
    let variables = containers.clone().flat_map(|container| items(container, "env"));
    let bundles = containers.flat_map(|container| items(container, "envFrom"));
    let (mut names, mut derived): (Vec<&Value>, Vec<String>) = Default::default();
    match referent {
        Referent::Secret => {
            names.extend(items(spec, "imagePullSecrets").iter().map(|secret| &secret["name"]));
            names.extend(variables.map(|variable| &variable["valueFrom"]["secretKeyRef"]["name"]));
            names.extend(bundles.map(|bundle| &bundle["secretRef"]["name"]));
            names.extend(sources.map(|source| &source["secret"]["name"]));
            for volume in volumes {
                names.push(&volume["secret"]["secretName"]);
                names.push(&volume["azureFile"]["secretName"]);
                names.push(&volume["csi"]["nodePublishSecretRef"]["name"]);
                names.extend(WITH_SECRET_REF.map(|source| &volume[source]["secretRef"]["name"]));
            }
        }
        Referent::ConfigMap => {
            names.extend(variables.map(|variable| &variable["valueFrom"]["configMapKeyRef"]["name"]));
            names.extend(bundles.map(|bundle| &bundle["configMapRef"]["name"]));
            names.extend(sources.map(|source| &source["configMap"]["name"]));
            names.extend(volumes.iter().map(|volume| &volume["configMap"]["name"]));
        }
        Referent::Claim => {
            names.extend(volumes.iter().map(|volume| &volume["persistentVolumeClaim"]["claimName"]));
            let own = |volume: &Value| {
                Some(ephemeral_claim_name(name(&pod["metadata"]["name"])?, name(&volume["name"])?))
            };
            derived.extend(volumes.iter().filter(|volume| !volume["ephemeral"].is_null()).filter_map(own));
        }
        Referent::ServiceAccount => names.push(&spec["serviceAccountName"]),
        Referent::ResourceClaim => {
            let status = &pod["status"];
            let claims = items(spec, "resourceClaims").iter().chain(items(status, "resourceClaimStatuses"));
            names.extend(claims.map(|claim| &claim["resourceClaimName"]));
            names.push(&status["extendedResourceClaimStatus"]["resourceClaimName"]);
        }
    }
    names.into_iter().filter_map(name).map(Cow::Borrowed).chain(derived.into_iter().map(Cow::Owned)).collect()
}

/// The namespace and name of the PVC that a PersistentVolume is bound to.
pub fn claim_of_volume(volume: &Value) -> Option<(&str, &str)> {
    let claim = &volume["spec"]["claimRef"];
    name(&claim["namespace"]).zip(name(&claim["name"]))
}

/// The namespaces and names of the Secrets that a bound PersistentVolume's driver needs on the node.
pub fn secrets_of_volume(volume: &Value) -> Vec<(&str, &str)> {
    let Some((default_namespace, _)) = claim_of_volume(volume) else { return Vec::new() };
    let spec = &volume["spec"];
    let csi = ["nodePublishSecretRef", "nodeStageSecretRef", "nodeExpandSecretRef"]
        .map(|field| &spec["csi"][field]);
    let references = WITH_SECRET_REF.map(|source| &spec[source]["secretRef"]).into_iter().chain(csi);
    references
        .map(|reference| (&reference["namespace"], &reference["name"]))
        .chain([(&spec["azureFile"]["secretNamespace"], &spec["azureFile"]["secretName"])])
        .filter_map(|(namespace, secret)| Some((name(namespace).unwrap_or(default_namespace), name(secret)?)))
        .collect()
}

#[cfg(test)]
mod tests {
    use isopod_api::json;

    use super::*;

    #[test]
    fn pod_references_are_collected_by_kind() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "sa",
            "imagePullSecrets": [{"name": "pull"}],
            "resourceClaims": [{"resourceClaimName": "gpu"}],
            "containers": [{"envFrom": [{"configMapRef": {"name": "env"}}]}],
            "ephemeralContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": "key"}}}]}],
            "volumes": [{"secret": {"secretName": "vol"}}, {"persistentVolumeClaim": {"claimName": "c"}},
                {"name": "v", "ephemeral": {}}, {"rbd": {"secretRef": {"name": "ceph"}}},
                {"projected": {"sources": [{"configMap": {"name": "ca"}}]}}]},
            "status": {"resourceClaimStatuses": [{"resourceClaimName": "p-nic"}]}});
        for (referent, names) in [
            (Referent::Secret, "pull key vol ceph"),
            (Referent::ConfigMap, "env ca"),
            (Referent::Claim, "c p-v"),
            (Referent::ServiceAccount, "sa"),
            (Referent::ResourceClaim, "gpu p-nic"),
        ] {
            assert_eq!(of_pod(&pod, referent).join(" "), names);
        }
    }

    #[test]
    fn only_node_secrets_of_bound_volumes_are_referenced() {
        let mut volume = json!({"spec": {"rbd": {"secretRef": {"name": "ceph"}}, "csi": {
            "nodeStageSecretRef": {"namespace": "csi", "name": "stage"},
            "controllerPublishSecretRef": {"namespace": "csi", "name": "attach"}}}});
        assert!(secrets_of_volume(&volume).is_empty());
        volume["spec"]["claimRef"] = json!({"namespace": "a", "name": "c"});
        assert_eq!(secrets_of_volume(&volume), [("a", "ceph"), ("csi", "stage")]);
    }
}
