//! Where defaulting a stored object differs from defaulting a request.
//!
//! Some fields follow from others in objects that were stored before the field existed, while in a request their absence
//! has a meaning. Matches `defaultOnRead` of upstream's Service and PersistentVolumeClaim storage.

use crate::release::Gate;
use crate::{Map, Value, json};

/// An IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl IpFamily {
    fn name(self) -> &'static str {
        match self {
            IpFamily::V4 => "IPv4",
            IpFamily::V6 => "IPv6",
        }
    }

    fn other(self) -> IpFamily {
        match self {
            IpFamily::V4 => IpFamily::V6,
            IpFamily::V6 => IpFamily::V4,
        }
    }
}

/// A field that has a default only while its feature gate is on: the path of its parent, and its name.
///
/// A write drops the default while the gate is off, and a read must not bring it back.
pub(super) struct GatedDefault(Option<(&'static str, &'static str)>);

impl GatedDefault {
    /// The gated field of a kind, if a stored object lacks it.
    pub(super) fn absent_from(kind: &str, object: &Value) -> GatedDefault {
        let field = match kind {
            "StatefulSet" if !Gate::MaxUnavailableStatefulSet.is_on() => {
                Some(("/spec/updateStrategy/rollingUpdate", "maxUnavailable"))
            }
            "PodGroup" => Some(("/spec", "disruptionMode")),
            _ => None,
        };
        GatedDefault(
            field.filter(|(parent, name)| object.pointer(parent).and_then(|map| map.get(*name)).is_none()),
        )
    }

    /// Removes the field from the defaulted object.
    pub(super) fn remove_from(self, object: &mut Value) {
        if let Some((parent, name)) = self.0
            && let Some(parent) = object.pointer_mut(parent).and_then(Value::as_object_mut)
        {
            parent.remove(name);
        }
    }
}

/// Completes a stored object that has its ordinary defaults.
pub(super) fn apply(group: &str, kind: &str, object: &mut Value, primary: IpFamily) {
    drop_hidden(group, kind, object);
    match (group, kind) {
        ("", "Service") => spec(object).into_iter().for_each(|spec| ip_families(spec, primary)),
        ("", "PersistentVolumeClaim") => spec(object).into_iter().for_each(data_sources),
        ("apiextensions.k8s.io", "CustomResourceDefinition") => stored_versions(object),
        _ => {}
    }
}

/// Drops what is never served, even if it is stored: the `internalTrafficPolicy` of an ExternalName Service.
pub fn drop_hidden(group: &str, kind: &str, object: &mut Value) {
    if (group, kind) == ("", "Service")
        && object["spec"]["type"] == "ExternalName"
        && let Some(spec) = spec(object)
    {
        spec.remove("internalTrafficPolicy");
    }
}

fn spec(object: &mut Value) -> Option<&mut Map> {
    object.get_mut("spec").and_then(Value::as_object_mut)
}

/// Gives a Service from before dual-stack its `clusterIPs`, `ipFamilies` and `ipFamilyPolicy`.
fn ip_families(spec: &mut Map, primary: IpFamily) {
    let cluster_ip = spec.get("clusterIP").cloned();
    if let Some(ip) = &cluster_ip {
        spec.get_or_insert_with("clusterIPs", || Value::Array(vec![ip.clone()]));
    }
    if spec.contains_key("ipFamilies") || spec.get("type").is_some_and(|kind| *kind == "ExternalName") {
        return;
    }
    let families = match cluster_ip {
        Some(ip) if ip == "None" && spec.contains_key("selector") => vec![primary],
        // Its endpoints are managed manually, and may be of either family.
        Some(ip) if ip == "None" => vec![primary, primary.other()],
        _ => {
            let ips = spec.get("clusterIPs").and_then(Value::as_array).into_iter().flatten();
            let family = |ip: &str| if ip.contains(':') { IpFamily::V6 } else { IpFamily::V4 };
            ips.filter_map(Value::as_str).map(family).collect()
        }
    };
    let policy = match families.len() {
        0 => return,
        1 => "SingleStack",
        _ => "RequireDualStack",
    };
    spec.insert("ipFamilyPolicy", policy.into());
    spec.insert(
        "ipFamilies",
        Value::Array(families.into_iter().map(|family| family.name().into()).collect()),
    );
}

/// Mirrors `dataSource` and `dataSourceRef` of a PVC, unless the source is in another namespace.
fn data_sources(spec: &mut Map) {
    match (spec.get("dataSource").cloned(), spec.get("dataSourceRef").cloned()) {
        (Some(source), None) => drop(spec.insert("dataSourceRef", source)),
        (None, Some(Value::Object(mut source))) => {
            let namespace = source.remove("namespace");
            if namespace.is_none_or(|namespace| namespace == "") {
                spec.insert("dataSource", Value::Object(source));
            }
        }
        _ => {}
    }
}

/// Fills `storedVersions` of a CRD that predates multiple versions with its only version.
fn stored_versions(definition: &mut Value) {
    if definition["status"]["storedVersions"].as_array().is_some_and(|versions| !versions.is_empty()) {
        return;
    }
    let mut versions = definition["spec"]["versions"].as_array().into_iter().flatten();
    if let Some(name) =
        versions.find(|version| version["storage"] == true).map(|version| version["name"].clone())
    {
        definition["status"]["storedVersions"] = json!([name]);
    }
}
