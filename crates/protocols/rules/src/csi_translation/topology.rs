//! Translates the zones and regions of an in-tree PersistentVolume to the node labels of its CSI driver.
//!
//! Old volumes name `failure-domain.beta.kubernetes.io` labels, which nodes no longer have.

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume, PersistentVolumeSpec, VolumeNodeAffinity,
};

/// Kubernetes' zone and region labels, the current pair first.
const LABELS: [(&str, &str); 2] = [
    ("topology.kubernetes.io/zone", "topology.kubernetes.io/region"),
    ("failure-domain.beta.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/region"),
];

/// The driver's zone label, and its region label if it has one.
fn driver_labels(spec: &PersistentVolumeSpec) -> Option<(&'static str, Option<&'static str>)> {
    let drivers = [
        (spec.aws_elastic_block_store.is_some(), "topology.ebs.csi.aws.com/zone", None),
        (spec.cinder.is_some(), "topology.cinder.csi.openstack.org/zone", None),
        (spec.gce_persistent_disk.is_some(), "topology.gke.io/zone", None),
        (
            spec.vsphere_volume.is_some(),
            "topology.csi.vmware.com/zone",
            Some("topology.csi.vmware.com/region"),
        ),
    ];
    drivers.into_iter().find_map(|(is_kind, zone, region)| is_kind.then_some((zone, region)))
}

/// The node affinity of the volume after its migration.
pub(crate) fn node_affinity(
    volume: &PersistentVolume,
    spec: &PersistentVolumeSpec,
) -> Option<VolumeNodeAffinity> {
    let mut affinity = spec.node_affinity.clone();
    let Some((driver_zone, driver_region)) = driver_labels(spec) else { return affinity };
    let label = |key: &str| volume.metadata.labels.as_ref()?.get(key).map(String::as_str);
    let (zone, region) = LABELS
        .into_iter()
        .find(|(zone, _)| requirements(&mut affinity).any(|r| r.key == *zone))
        .or_else(|| LABELS.into_iter().find(|(zone, _)| label(zone).is_some()))
        .unwrap_or(LABELS[0]);
    replace(&mut affinity, zone, driver_zone, label(zone));
    match driver_region {
        Some(driver_region) => replace(&mut affinity, region, driver_region, label(region)),
        None => replace(&mut affinity, region, LABELS[0].1, None),
    }
    affinity
}

fn requirements(
    affinity: &mut Option<VolumeNodeAffinity>,
) -> impl Iterator<Item = &mut NodeSelectorRequirement> {
    let selectors = affinity.iter_mut().filter_map(|affinity| affinity.required.as_mut());
    let terms = selectors.flat_map(|selector| &mut selector.node_selector_terms);
    terms.filter_map(|term| term.match_expressions.as_mut()).flatten()
}

/// Renames a key. If the affinity lacks it, the values of the volume's label, separated by `__`, become required.
fn replace(affinity: &mut Option<VolumeNodeAffinity>, old: &str, new: &str, label: Option<&str>) {
    let mut is_renamed = false;
    for requirement in
        requirements(affinity).filter(|r| r.key == old && r.values.iter().flatten().count() > 0)
    {
        new.clone_into(&mut requirement.key);
        is_renamed = true;
    }
    let values = label.unwrap_or_default().split("__").map(str::trim).filter(|value| !value.is_empty());
    let values: Vec<String> = values.map(str::to_owned).collect();
    if is_renamed || values.is_empty() {
        return;
    }
    let added =
        NodeSelectorRequirement { key: new.to_owned(), operator: "In".to_owned(), values: Some(values) };
    let terms = &mut affinity.get_or_insert_default().required.get_or_insert_default().node_selector_terms;
    if terms.is_empty() {
        terms.push(NodeSelectorTerm::default());
    }
    for term in terms {
        term.match_expressions.get_or_insert_default().push(added.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    /// The requirements after the migration of a volume that requires the value `x` for each of `keys`.
    fn check(kind: &str, labels: Value, keys: &[&str]) -> String {
        let mut spec = json!({kind: {"volumeID": "v", "volumePath": "p", "pdName": "d"}});
        if !keys.is_empty() {
            let all: Vec<_> =
                keys.iter().map(|key| json!({"key": key, "operator": "In", "values": ["x"]})).collect();
            spec["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": all}]}});
        }
        let volume: PersistentVolume =
            from_value(json!({"metadata": {"labels": labels}, "spec": spec})).unwrap();
        let mut affinity =
            crate::csi_translation::translated(&volume).unwrap().into_owned().spec.unwrap().node_affinity;
        let shown: Vec<_> = requirements(&mut affinity)
            .map(|r| format!("{}={}", r.key, r.values.take().unwrap().join(",")))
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
