//! Translates the zones and regions of an in-tree PersistentVolume to the node labels of its CSI driver.
//!
//! Old volumes name `failure-domain.beta.kubernetes.io` labels, which nodes no longer have.

use isopod_api::view::core::{
    NodeSelector, NodeSelectorOperator, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeSpec,
    VolumeNodeAffinity,
};
use isopod_api::view::{Str, StringMap, View};

/// Kubernetes' zone and region labels, the current pair first.
const LABELS: [(&str, &str); 2] = [
    ("topology.kubernetes.io/zone", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/region"),
];

/// The driver's zone label, and its region label if it has one.
fn driver_labels(spec: &PersistentVolumeSpec) -> Option<(&'static str, Option<&'static str>)> {
    let drivers = [
        (spec.aws_elastic_block_store().is_set(), "topology.ebs.csi.aws.com/zone", None),
        (spec.cinder().is_set(), "topology.cinder.csi.openstack.org/zone", None),
        (spec.gce_persistent_disk().is_set(), "topology.gke.io/zone", None),
        (
            spec.vsphere_volume().is_set(),
            "topology.csi.vmware.com/zone",
            Some("topology.csi.vmware.com/region"),
        ),
    ];
    drivers.into_iter().find_map(|(is_kind, zone, region)| is_kind.then_some((zone, region)))
}

/// Translates the node affinity of a volume that has these labels and still has its in-tree source.
pub(crate) fn translate(spec: &mut PersistentVolumeSpec, labels: &StringMap<Str>) {
    let Some((driver_zone, driver_region)) = driver_labels(spec) else { return };
    let (zone, region) = LABELS
        .into_iter()
        .find(|(zone, _)| requirements(spec).any(|requirement| requirement.key() == *zone))
        .or_else(|| LABELS.into_iter().find(|(zone, _)| labels.contains_key(zone)))
        .unwrap_or(LABELS[0]);
    replace(spec, zone, driver_zone, labels.get(zone));
    match driver_region {
        Some(driver_region) => replace(spec, region, driver_region, labels.get(region)),
        None => replace(spec, region, LABELS[0].1, None),
    }
}

fn requirements(spec: &mut PersistentVolumeSpec) -> impl Iterator<Item = &mut NodeSelectorRequirement> {
    let affinity = spec.field_mut(PersistentVolumeSpec::NODE_AFFINITY);
    let selector = affinity.and_then(|affinity| affinity.field_mut(VolumeNodeAffinity::REQUIRED));
    let terms = selector.into_iter().flat_map(NodeSelector::node_selector_terms_mut);
    terms.flat_map(NodeSelectorTerm::match_expressions_mut)
}

/// Renames a key. If the affinity lacks it, the values of the volume's label, separated by `__`, become required.
fn replace(spec: &mut PersistentVolumeSpec, old: &str, new: &str, label: Option<&str>) {
    let mut is_renamed = false;
    for requirement in requirements(spec).filter(|r| r.key() == old && !r.values().is_empty()) {
        requirement.set(NodeSelectorRequirement::KEY, new);
        is_renamed = true;
    }
    let values = label.unwrap_or_default().split("__").map(str::trim).filter(|value| !value.is_empty());
    let values: Vec<&str> = values.collect();
    if is_renamed || values.is_empty() {
        return;
    }
    let added = NodeSelectorRequirement::default()
        .with(NodeSelectorRequirement::KEY, new)
        .with(NodeSelectorRequirement::OPERATOR, NodeSelectorOperator::In)
        .with(NodeSelectorRequirement::VALUES, values);
    let selector = spec.node_affinity_mut().required_mut();
    if selector.node_selector_terms().is_empty() {
        selector.push(NodeSelector::NODE_SELECTOR_TERMS, NodeSelectorTerm::default());
    }
    for term in selector.node_selector_terms_mut() {
        term.push(NodeSelectorTerm::MATCH_EXPRESSIONS, &added);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::{Value, json};

    /// The requirements after the migration of a volume that requires the value `x` for each of `keys`.
    fn check(kind: &str, labels: Value, keys: &[&str]) -> String {
        let mut spec = json!({kind: {"volumeID": "v", "volumePath": "p", "pdName": "d"}});
        if !keys.is_empty() {
            let all: Vec<_> =
                keys.iter().map(|key| json!({"key": key, "operator": "In", "values": ["x"]})).collect();
            spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": all}]}});
        }
        let volume = json!({"metadata": {"labels": labels}, "spec": spec});
        let mut spec = crate::csi_translation::translated(volume.view()).unwrap().spec().clone();
        let shown: Vec<_> = requirements(&mut spec)
            .map(|r| format!("{}={}", r.key(), r.values().to_strings().join(",")))
            .collect();
        shown.join(" ")
    }

    #[test]
    fn zone_labels_translate_to_the_drivers_topology_keys() {
        let [(zone, region), (old_zone, old_region)] = LABELS;
        assert_eq!(
            check("awsElasticBlockStore", json!({zone: "y"}), &[old_zone, old_region]),
            "topology.ebs.csi.aws.com/zone=x topology.kubernetes.io/region=x"
        );
        assert_eq!(
            check("gcePersistentDisk", json!({old_zone: "eu-west1-a__eu-west1-b"}), &["rack"]),
            "rack=x topology.gke.io/zone=eu-west1-a,eu-west1-b"
        );
        assert_eq!(
            check("vsphereVolume", json!({zone: "z", region: "r"}), &[]),
            "topology.csi.vmware.com/zone=z topology.csi.vmware.com/region=r"
        );
        assert_eq!(check("cinder", json!({}), &[]), "");
        assert_eq!(check("portworxVolume", json!({}), &[old_zone]), format!("{old_zone}=x"));
    }
}
