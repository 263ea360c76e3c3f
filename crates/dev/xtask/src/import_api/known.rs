//! Facts that upstream defines only in registry code: storage prefixes and group priorities; and the API versions that
//! isopod leaves out.

/// `groupPriorityMinimum` of the APIService that upstream registers for the group.
pub(crate) fn group_priority(group: &str) -> u32 {
    match group {
        "" => 18000,
        "apps" => 17800,
        "events.k8s.io" => 17750,
        "authentication.k8s.io" => 17700,
        "authorization.k8s.io" => 17600,
        "autoscaling" => 17500,
        "batch" => 17400,
        "certificates.k8s.io" => 17300,
        "networking.k8s.io" => 17200,
        "policy" => 17100,
        "rbac.authorization.k8s.io" => 17000,
        "storage.k8s.io" => 16800,
        "apiextensions.k8s.io" => 16700,
        "admissionregistration.k8s.io" => 16700,
        "scheduling.k8s.io" => 16600,
        "coordination.k8s.io" => 16500,
        "node.k8s.io" => 16300,
        "discovery.k8s.io" | "resource.k8s.io" => 16200,
        "flowcontrol.apiserver.k8s.io" => 16100,
        "internal.apiserver.k8s.io" => 16000,
        "storagemigration.k8s.io" => 15800,
        "apiregistration.k8s.io" => 20000,
        _ => 1000,
    }
}

/// Orders versions as upstream does: stable before beta before alpha, higher numbers first.
pub(crate) fn version_rank(version: &str) -> (u8, u32, u32) {
    let rest = version.trim_start_matches('v');
    let (level, (major, minor)) = match (rest.split_once("alpha"), rest.split_once("beta")) {
        (Some(parts), _) => (0, parts),
        (_, Some(parts)) => (1, parts),
        _ => (2, (rest, "0")),
    };
    (level, major.parse().unwrap_or(0), minor.parse().unwrap_or(0))
}

/// Versions that upstream disables by default, and whose kinds differ from those that isopod has rules for.
pub(crate) fn is_unimplemented(group: &str, version: &str) -> bool {
    matches!(
        (group, version),
        ("lifecycle.k8s.io" | "storagemigration.k8s.io", "v1alpha1")
            | ("scheduling.k8s.io", "v1alpha1" | "v1alpha3" | "v1beta1")
    )
}

/// The deprecations that upstream writes by hand.
pub(crate) fn deprecation(group: &str, plural: &str) -> Option<&'static str> {
    match (group, plural) {
        ("", "componentstatuses") => Some("19 -"),
        ("", "endpoints") => Some("33 - discovery.k8s.io/v1 EndpointSlice"),
        _ => None,
    }
}

/// The group a resource is stored in, where that is not its own: the two events resources are one store.
pub(crate) fn storage_group<'a>(group: &'a str, plural: &str) -> &'a str {
    if (group, plural) == ("events.k8s.io", "events") { "" } else { group }
}

pub(crate) fn storage_path(group: &str, plural: &str) -> String {
    match (group, plural) {
        ("", "replicationcontrollers") => "controllers".into(),
        ("", "endpoints") => "services/endpoints".into(),
        ("", "nodes") => "minions".into(),
        ("", "services") => "services/specs".into(),
        ("networking.k8s.io", "ingresses") => "ingress".into(),
        ("apiextensions.k8s.io" | "apiregistration.k8s.io", _) => format!("{group}/{plural}"),
        _ => plural.into(),
    }
}

/// The OpenAPI generator of v1.34 loses the marker of an enumeration that another package has an alias for.
pub(crate) fn forget_unpublished_enums(packages: &mut super::go::Packages, minor: u8) {
    let package = packages.get_mut("k8s.io/api/admissionregistration/v1").filter(|_| minor <= 34);
    for (name, ty) in package.into_iter().flat_map(|package| &mut package.types) {
        if ["ReinvocationPolicyType", "ScopeType"].contains(&name.as_str()) {
            ty.markers.retain(|marker| marker != "enum");
        }
    }
}
