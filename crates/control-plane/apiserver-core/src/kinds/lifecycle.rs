//! The API versions of built-in resources that are deprecated in this release.
//!
//! The releases are those of upstream's `APILifecycleDeprecated` and `APILifecycleRemoved`.

/// When a resource's version was deprecated, and what follows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Deprecation {
    since: &'static str,
    /// The release that no longer serves it, such as `1.38`, if one is planned.
    pub removed: Option<&'static str>,
    /// The API version and kind to use instead.
    replacement: Option<&'static str>,
}

impl Deprecation {
    /// The deprecation of a built-in resource in one version.
    pub fn of(group: &str, version: &str, resource: &str) -> Option<Deprecation> {
        let (since, removed, replacement) = match (version, group, resource) {
            ("v1", "", "componentstatuses") => ("1.19", None, None),
            ("v1", "", "endpoints") => ("1.33", None, Some("discovery.k8s.io/v1 EndpointSlice")),
            ("v1beta1", "storage.k8s.io", _) => {
                ("1.34", Some("1.37"), Some("storage.k8s.io/v1 VolumeAttributesClass"))
            }
            ("v1alpha1", "certificates.k8s.io", _) | ("v1beta1", "networking.k8s.io", _) => {
                ("1.34", Some("1.37"), None)
            }
            ("v1alpha1", "admissionregistration.k8s.io", _)
            | ("v1alpha2", "coordination.k8s.io", _)
            | ("v1beta1", "resource.k8s.io", _) => ("1.35", Some("1.38"), None),
            ("v1beta2", "resource.k8s.io", "devicetaintrules") => return None,
            ("v1beta1", "coordination.k8s.io", _)
            | ("v1alpha3", "resource.k8s.io", "devicetaintrules")
            | ("v1beta2", "resource.k8s.io", _) => ("1.36", Some("1.39"), None),
            _ => return None,
        };
        Some(Deprecation { since, removed, replacement })
    }

    /// The warning for a request, with upstream's text.
    pub fn warning(&self, api_version: &str, kind: &str) -> String {
        let removed = self.removed.map(|release| format!(", unavailable in v{release}+")).unwrap_or_default();
        let replacement = self.replacement.map(|other| format!("; use {other}")).unwrap_or_default();
        format!("{api_version} {kind} is deprecated in v{}+{removed}{replacement}", self.since)
    }
}

#[cfg(test)]
mod tests {
    use isopod_api::object::api_version;

    use super::*;

    #[test]
    fn deprecated_versions_have_the_warnings_of_upstream() {
        let resources = isopod_api::facts::builtin().resources().iter();
        let warnings = resources.filter_map(|facts| {
            let deprecation = Deprecation::of(&facts.group, &facts.version, &facts.plural)?;
            Some(deprecation.warning(&api_version(&facts.group, &facts.version), &facts.kind))
        });
        let mut warnings: Vec<String> = warnings.collect();
        warnings.sort();
        assert_eq!(
            warnings,
            [
                "admissionregistration.k8s.io/v1alpha1 MutatingAdmissionPolicy is deprecated in v1.35+, unavailable in v1.38+",
                "admissionregistration.k8s.io/v1alpha1 MutatingAdmissionPolicyBinding is deprecated in v1.35+, unavailable in v1.38+",
                "certificates.k8s.io/v1alpha1 ClusterTrustBundle is deprecated in v1.34+, unavailable in v1.37+",
                "coordination.k8s.io/v1alpha2 LeaseCandidate is deprecated in v1.35+, unavailable in v1.38+",
                "coordination.k8s.io/v1beta1 LeaseCandidate is deprecated in v1.36+, unavailable in v1.39+",
                "networking.k8s.io/v1beta1 IPAddress is deprecated in v1.34+, unavailable in v1.37+",
                "networking.k8s.io/v1beta1 ServiceCIDR is deprecated in v1.34+, unavailable in v1.37+",
                "resource.k8s.io/v1alpha3 DeviceTaintRule is deprecated in v1.36+, unavailable in v1.39+",
                "resource.k8s.io/v1beta1 DeviceClass is deprecated in v1.35+, unavailable in v1.38+",
                "resource.k8s.io/v1beta1 ResourceClaim is deprecated in v1.35+, unavailable in v1.38+",
                "resource.k8s.io/v1beta1 ResourceClaimTemplate is deprecated in v1.35+, unavailable in v1.38+",
                "resource.k8s.io/v1beta1 ResourceSlice is deprecated in v1.35+, unavailable in v1.38+",
                "resource.k8s.io/v1beta2 DeviceClass is deprecated in v1.36+, unavailable in v1.39+",
                "resource.k8s.io/v1beta2 ResourceClaim is deprecated in v1.36+, unavailable in v1.39+",
                "resource.k8s.io/v1beta2 ResourceClaimTemplate is deprecated in v1.36+, unavailable in v1.39+",
                "resource.k8s.io/v1beta2 ResourceSlice is deprecated in v1.36+, unavailable in v1.39+",
                "storage.k8s.io/v1beta1 VolumeAttributesClass is deprecated in v1.34+, unavailable in v1.37+; use storage.k8s.io/v1 VolumeAttributesClass",
                "v1 ComponentStatus is deprecated in v1.19+",
                "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice",
            ]
        );
    }
}
