//! The names that `--controllers` accepts: upstream's, their short forms, and those of isopod's own controllers.

/// The controller manager's own name: the identity that reads for all loops and holds the lease.
pub(crate) const SELF: &str = "kube-controller-manager";

/// Each name, followed by its alias if it has one. Upstream's controllers that isopod lacks are included.
const NAMES: &[&[&str]] = &[
    &["bootstrap-signer-controller", "bootstrapsigner"],
    &["certificatesigningrequest-approving-controller", "csrapproving"],
    &["certificatesigningrequest-cleaner-controller", "csrcleaner"],
    &["certificatesigningrequest-signing-controller", "csrsigning"],
    &["cloud-node-lifecycle-controller", "cloud-node-lifecycle"],
    &["clusterrole-aggregation-controller", "clusterrole-aggregation"],
    &["cronjob-controller", "cronjob"],
    &["daemonset-controller", "daemonset"],
    &["deployment-controller", "deployment"],
    &["device-taint-eviction-controller"],
    &["disruption-controller", "disruption"],
    &["endpoints-controller", "endpoint"],
    &["endpointslice-controller", "endpointslice"],
    &["endpointslice-mirroring-controller", "endpointslicemirroring"],
    &["ephemeral-volume-controller", "ephemeral-volume"],
    &["garbage-collector-controller", "garbagecollector"],
    &["horizontal-pod-autoscaler-controller", "horizontalpodautoscaling"],
    &["job-controller", "job"],
    &["kube-apiserver-serving-clustertrustbundle-publisher-controller"],
    &["kubelet-serving-approving-controller"],
    &["legacy-serviceaccount-token-cleaner-controller", "legacy-service-account-token-cleaner"],
    &["local-volume-provisioner"],
    &["namespace-controller", "namespace"],
    &["network-policy-peers-controller"],
    &["node-ipam-controller", "nodeipam"],
    &["node-lifecycle-controller", "nodelifecycle"],
    &["node-route-controller", "route"],
    &["persistentvolume-attach-detach-controller", "attachdetach"],
    &["persistentvolume-binder-controller", "persistentvolume-binder"],
    &["persistentvolume-expander-controller", "persistentvolume-expander"],
    &["persistentvolume-protection-controller", "pv-protection"],
    &["persistentvolumeclaim-protection-controller", "pvc-protection"],
    &["pod-garbage-collector-controller", "podgc"],
    &["podcertificaterequest-cleaner-controller"],
    &["podgroup-protection-controller"],
    &["replicaset-controller", "replicaset"],
    &["replicationcontroller-controller", "replicationcontroller"],
    &["resourceclaim-controller", "resource-claim-controller"],
    &["resourcepoolstatusrequest-controller"],
    &["resourcequota-controller", "resourcequota"],
    &["root-ca-certificate-publisher-controller", "root-ca-cert-publisher"],
    &["selinux-warning-controller"],
    &["service-cidr-controller"],
    &["service-lb-controller", "service"],
    &["serviceaccount-controller", "serviceaccount"],
    &["serviceaccount-token-controller", "serviceaccount-token"],
    &["statefulset-controller", "statefulset"],
    &["storage-version-migrator-controller", "svm"],
    &["storageversion-garbage-collector-controller", "storage-version-gc"],
    &["taint-eviction-controller"],
    &["token-cleaner-controller", "tokencleaner"],
    &["ttl-after-finished-controller", "ttl-after-finished"],
    &["ttl-controller", "ttl"],
    &["validatingadmissionpolicy-status-controller"],
    &["volumeattributesclass-protection-controller"],
];

/// The controller that runs only if it is named.
pub(crate) const OFF_BY_DEFAULT: &str = "selinux-warning-controller";

/// The controllers that a standalone controller manager runs only if they are named.
pub(crate) const OFF_WHEN_STANDALONE: [&str; 3] =
    ["bootstrap-signer-controller", "service-lb-controller", "token-cleaner-controller"];

/// A name in `--controllers` that no controller has.
#[derive(Debug, thiserror::Error)]
#[error("{0:?} is not in the list of known controllers")]
pub struct UnknownController(String);

/// The full name of a controller.
pub(crate) fn canonical(name: &str) -> Option<&'static str> {
    NAMES.iter().find(|names| names.contains(&name)).map(|names| names[0])
}

/// The alias of a controller if it has one, as upstream's metrics name it.
pub(crate) fn short(name: &'static str) -> &'static str {
    NAMES.iter().find(|names| names[0] == name).and_then(|names| names.get(1).copied()).unwrap_or(name)
}

/// Checks that every entry of `--controllers` is `*`, a known name, or a known name after `-`.
pub fn check_controllers(entries: &[String]) -> Result<(), UnknownController> {
    let named = entries.iter().filter(|entry| !entry.is_empty() && *entry != "*");
    let mut names = named.map(|entry| entry.strip_prefix('-').unwrap_or(entry));
    names
        .find(|name| canonical(name).is_none())
        .map_or(Ok(()), |name| Err(UnknownController(name.to_owned())))
}

/// Whether the first entry that names a controller enables it; `None` if none names it.
pub(crate) fn selection(entries: &[String], controller: &str) -> Option<bool> {
    entries.iter().find_map(|entry| {
        let disabled = entry.strip_prefix('-');
        (canonical(disabled.unwrap_or(entry))? == controller).then_some(disabled.is_none())
    })
}
