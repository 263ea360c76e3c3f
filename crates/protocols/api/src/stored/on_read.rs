//! Where defaulting a stored object differs from defaulting a request.
//!
//! Some fields follow from others in objects that were stored before the field existed, while in a request their absence
//! has a meaning. Matches `defaultOnRead` of upstream's Service and PersistentVolumeClaim storage.

use crate::Value;
use crate::view::View;
use crate::view::apiextensions::{CustomResourceDefinition, CustomResourceDefinitionStatus};
use crate::view::core::{
    IPFamily, IPFamilyPolicy, PersistentVolumeClaim, PersistentVolumeClaimSpec, Service, ServiceSpec,
    ServiceType, TypedObjectReference,
};
use crate::view::scheduling::{PodGroup, PodGroupSpec};

/// An IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpFamily {
    fn in_api(self) -> IPFamily {
        match self {
            IpFamily::V4 => IPFamily::IPv4,
            IpFamily::V6 => IPFamily::IPv6,
        }
    }

    fn other(self) -> IpFamily {
        match self {
            IpFamily::V4 => IpFamily::V6,
            IpFamily::V6 => IpFamily::V4,
        }
    }
}

/// Whether a stored object is a PodGroup without `disruptionMode`.
///
/// A write drops that default while its feature gate is off, and a read must not bring it back.
pub(super) fn lacks_disruption_mode(kind: &str, object: &Value) -> bool {
    kind == "PodGroup" && !PodGroup::of(object).spec().has(PodGroupSpec::DISRUPTION_MODE)
}

pub(super) fn remove_disruption_mode(group: &mut Value) {
    if let Some(spec) = PodGroup::of_mut(group).field_mut(PodGroup::SPEC) {
        spec.remove(PodGroupSpec::DISRUPTION_MODE);
    }
}

/// Completes a stored object that has its ordinary defaults.
pub(super) fn apply(group: &str, kind: &str, object: &mut Value, primary: IpFamily) {
    drop_hidden(group, kind, object);
    match (group, kind) {
        ("", "Service") => ip_families(object.view_mut(), primary),
        ("", "PersistentVolumeClaim") => data_sources(object.view_mut()),
        ("apiextensions.k8s.io", "CustomResourceDefinition") => stored_versions(object.view_mut()),
        _ => {}
    }
}

/// Drops what is never served, even if it is stored: the `internalTrafficPolicy` of an ExternalName Service.
pub fn drop_hidden(group: &str, kind: &str, object: &mut Value) {
    if (group, kind) == ("", "Service") && Service::of(object).spec().type_() == ServiceType::ExternalName {
        Service::of_mut(object).spec_mut().remove(ServiceSpec::INTERNAL_TRAFFIC_POLICY);
    }
}

/// Gives a Service from before dual-stack its `clusterIPs`, `ipFamilies` and `ipFamilyPolicy`.
fn ip_families(service: &mut Service, primary: IpFamily) {
    let Some(spec) = service.field_mut(Service::SPEC) else { return };
    if let Some(ip) = spec.field(ServiceSpec::CLUSTER_IP).if_set().cloned() {
        spec.set_default(ServiceSpec::CLUSTER_IPS, [ip]);
    }
    if spec.ip_families().is_set() || spec.type_() == ServiceType::ExternalName {
        return;
    }
    let families = match spec.cluster_ip() {
        "None" if spec.selector().is_set() => vec![primary],
        // Its endpoints are managed manually, and may be of either family.
        "None" => vec![primary, primary.other()],
        _ => {
            let family = |ip: &str| if ip.contains(':') { IpFamily::V6 } else { IpFamily::V4 };
            spec.cluster_ips().iter().map(family).collect()
        }
    };
    let policy = match families.len() {
        0 => return,
        1 => IPFamilyPolicy::SingleStack,
        _ => IPFamilyPolicy::RequireDualStack,
    };
    let families: Vec<IPFamily> = families.into_iter().map(IpFamily::in_api).collect();
    spec.set(ServiceSpec::IP_FAMILY_POLICY, policy).set(ServiceSpec::IP_FAMILIES, families);
}

/// Mirrors `dataSource` and `dataSourceRef` of a PVC, unless the source is in another namespace.
fn data_sources(claim: &mut PersistentVolumeClaim) {
    let Some(spec) = claim.field_mut(PersistentVolumeClaim::SPEC) else { return };
    match (spec.data_source().if_set().cloned(), spec.data_source_ref().if_set().cloned()) {
        (Some(source), None) => {
            spec.set(PersistentVolumeClaimSpec::DATA_SOURCE_REF, source.into_json());
        }
        (None, Some(mut source)) if source.namespace().is_none_or(str::is_empty) => {
            source.remove(TypedObjectReference::NAMESPACE);
            spec.set(PersistentVolumeClaimSpec::DATA_SOURCE, source.into_json());
        }
        _ => {}
    }
}

/// Fills `storedVersions` of a CRD that predates multiple versions with its only version.
fn stored_versions(definition: &mut CustomResourceDefinition) {
    if definition.status().stored_versions().is_empty()
        && let Some(version) = definition.spec().versions().iter().find(|version| version.storage())
    {
        let name = version.name().to_owned();
        definition.status_mut().set(CustomResourceDefinitionStatus::STORED_VERSIONS, [name]);
    }
}
