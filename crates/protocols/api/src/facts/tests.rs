//! Tests of `facts`.

use super::*;
use crate::schema::ListType;

#[test]
fn field_facts_give_list_types_merge_keys_defaults_and_enums() {
    let pod = builtin().kind("", "v1", "Pod").unwrap();
    let spec = pod.schema.field("spec").unwrap().node();
    assert_eq!(spec.model_name().unwrap(), "io.k8s.api.core.v1.PodSpec");
    let containers = spec.field("containers").unwrap();
    assert_eq!((containers.list_type(), containers.tag()), (ListType::Map, 2));
    assert_eq!(containers.patch_merge_key(), Some("name"));
    let ports = containers.node().element().unwrap().field("ports").unwrap();
    assert_eq!(ports.list_keys().collect::<Vec<_>>(), ["containerPort", "protocol"]);
    let protocol = ports.node().element().unwrap().field("protocol").unwrap();
    assert_eq!(protocol.default(), Some("\"TCP\""));
    assert_eq!(protocol.enum_values().unwrap().collect::<Vec<_>>(), ["SCTP", "TCP", "UDP"]);
    let volume = spec.field("volumes").unwrap().node().element().unwrap();
    assert!(volume.field("emptyDir").is_some() && volume.field("volumeSource").is_none());
}

#[test]
fn resource_facts_give_storage_paths_versions_and_subresources() {
    let check = |group, version, plural: &str| {
        let facts = builtin().resource(group, version, plural).unwrap();
        format!("{} {}/{}", facts.storage_path, facts.storage_group, facts.storage_version)
    };
    assert_eq!(check("", "v1", "services"), "services/specs /v1");
    assert_eq!(check("", "v1", "nodes"), "minions /v1");
    assert_eq!(check("events.k8s.io", "v1", "events"), "events /v1");
    assert_eq!(
        check("autoscaling", "v1", "horizontalpodautoscalers"),
        "horizontalpodautoscalers autoscaling/v2"
    );
    let scale = &builtin().resource("apps", "v1", "deployments").unwrap().subresources[0];
    assert_eq!((scale.name, &*scale.group, &*scale.kind), ("scale", "autoscaling", "Scale"));
    assert!(builtin().resource("resource.k8s.io", "v1beta1", "resourceclaims").is_some_and(|r| !r.served));
}

#[test]
fn type_tables_take_less_than_a_mebibyte() {
    assert!(builtin().types().size_bytes() < 1 << 20, "{}", builtin().types().size_bytes());
}

#[test]
fn deprecated_versions_have_the_warnings_of_upstream() {
    let resources = builtin().resources().iter();
    let warnings = resources.filter_map(|facts| {
        let deprecation = facts.deprecation?;
        Some(deprecation.warning(&crate::object::api_version(&facts.group, &facts.version), &facts.kind))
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

#[test]
fn every_line_of_a_release_becomes_a_resource() {
    for release in Release::served() {
        let rows = crate::release::lines(RESOURCES, release).filter(|line| line.starts_with('R')).count();
        assert_eq!(Facts::load(&Selection::of(release)).resources().len(), rows, "{release}");
    }
}

#[test]
fn fields_resources_and_storage_versions_follow_the_selection() {
    let describe = |selection: Selection| {
        let facts = Facts::load(&selection);
        let has_field = facts.schema("core/v1", "NodeStatus").unwrap().field("declaredFeatures").is_some();
        let policies =
            facts.preferred_resource("admissionregistration.k8s.io", "mutatingadmissionpolicies").unwrap();
        format!("{has_field} {} {}", policies.version, policies.storage_version)
    };
    let emulating = |binary, emulated, min| describe(Selection::emulating(binary, emulated, min).unwrap());
    assert_eq!(describe(Selection::of(Release::V1_34)), "false v1beta1 v1alpha1");
    assert_eq!(describe(Selection::of(Release::V1_36)), "true v1 v1beta1");
    assert_eq!(describe(Selection::of(Release::V1_37)), "true v1 v1");
    assert_eq!(emulating(Release::V1_36, Release::V1_34, None), "true v1beta1 v1alpha1");
    assert_eq!(emulating(Release::V1_37, Release::V1_37, Some(Release::V1_35)), "true v1 v1beta1");
}
