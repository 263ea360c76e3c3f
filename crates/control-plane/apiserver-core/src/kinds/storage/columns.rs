//! Table columns of volumes, claims, classes and what CSI drivers publish.

use isopod_api::Value;
use isopod_api::view::core::{PersistentVolume, PersistentVolumeAccessMode, PersistentVolumeClaim};
use isopod_api::view::meta::ObjectMeta;
use isopod_api::view::storage::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, TokenRequest, VolumeAttachment,
    VolumeAttributesClass,
};
use isopod_api::view::{List, OneOf, QuantityString, View};
use isopod_rules::classes::{DEFAULT_CLASS, class_of, class_of_volume};
use jiff::Timestamp;

use crate::kinds::columns::{AGE, Column, NAME, age_cell, name, name_and_default, or};

const UNSET: &str = "<unset>";

pub(super) const VOLUME: &[Column] = &[
    Column::text("Capacity", "Size of the volume."),
    Column::text("Access Modes", "How the volume can be mounted."),
    Column::text("Reclaim Policy", "What happens to the volume after its claim."),
    Column::text("Status", "Phase of the volume."),
    Column::text("Claim", "Claim that the volume is bound to."),
    Column::text("StorageClass", "Class of the volume."),
    Column::text("VolumeAttributesClass", "Class of the volume's attributes."),
    Column::text("Reason", "Why the volume failed."),
    Column::text("VolumeMode", "Filesystem or block device.").wide(),
];

pub(super) fn volume(volume: &Value, _: Timestamp) -> Vec<Value> {
    let volume = PersistentVolume::of(volume);
    let (spec, status) = (volume.spec(), volume.status());
    let claim = spec.claim_ref().if_set().map(|claim| format!("{}/{}", claim.namespace(), claim.name()));
    vec![
        or(spec.capacity().entry("storage").text(), "0").into(),
        access_modes(spec.access_modes()).into(),
        spec.persistent_volume_reclaim_policy().text().into(),
        phase(volume.metadata(), status.phase().text()).into(),
        claim.unwrap_or_default().into(),
        class_of_volume(volume).into(),
        spec.volume_attributes_class_name().unwrap_or(UNSET).into(),
        status.reason().into(),
        spec.volume_mode().if_set().map_or(UNSET, OneOf::text).into(),
    ]
}

pub(super) const CLAIM: &[Column] = &[
    Column::text("Status", "Phase of the claim."),
    Column::text("Volume", "Volume that the claim is bound to."),
    Column::text("Capacity", "Size of the volume."),
    Column::text("Access Modes", "How the volume can be mounted."),
    Column::text("StorageClass", "Class of the volume."),
    Column::text("VolumeAttributesClass", "Class of the volume's attributes."),
    Column::text("VolumeMode", "Filesystem or block device.").wide(),
];

pub(super) fn claim(claim: &Value, _: Timestamp) -> Vec<Value> {
    let claim = PersistentVolumeClaim::of(claim);
    let (spec, status) = (claim.spec(), claim.status());
    let (capacity, modes) = if spec.volume_name().is_empty() {
        (String::new(), String::new())
    } else {
        (or(status.capacity().entry("storage").text(), "0"), access_modes(status.access_modes()))
    };
    vec![
        phase(claim.metadata(), status.phase().text()).into(),
        spec.volume_name().into(),
        capacity.into(),
        modes.into(),
        class_of(claim).unwrap_or_default().into(),
        spec.volume_attributes_class_name().unwrap_or(UNSET).into(),
        spec.volume_mode().if_set().map_or(UNSET, OneOf::text).into(),
    ]
}

fn phase<'v>(metadata: &ObjectMeta, phase: &'v str) -> &'v str {
    if metadata.deletion_timestamp().is_set() { "Terminating" } else { phase }
}

fn access_modes(modes: &List<OneOf<PersistentVolumeAccessMode>>) -> String {
    let short = [
        (PersistentVolumeAccessMode::ReadWriteOnce, "RWO"),
        (PersistentVolumeAccessMode::ReadOnlyMany, "ROX"),
        (PersistentVolumeAccessMode::ReadWriteMany, "RWX"),
        (PersistentVolumeAccessMode::ReadWriteOncePod, "RWOP"),
    ];
    let present = short.iter().filter(|(long, _)| modes.iter().any(|mode| mode == *long));
    present.map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

pub(super) const STORAGE_CLASS: &[Column] = &[
    NAME,
    Column::text("Provisioner", "Driver that makes the volumes."),
    Column::text("ReclaimPolicy", "What happens to a volume after its claim."),
    Column::text("VolumeBindingMode", "When volumes are made and bound."),
    Column::text("AllowVolumeExpansion", "Whether volumes can grow."),
    AGE,
];

pub(super) fn storage_class(object: &Value, now: Timestamp) -> Vec<Value> {
    let class = StorageClass::of(object);
    vec![
        name_and_default(object, &DEFAULT_CLASS),
        class.provisioner().into(),
        or(class.reclaim_policy().text(), "Delete").into(),
        or(class.volume_binding_mode().text(), "Immediate").into(),
        class.allow_volume_expansion().unwrap_or(false).into(),
        age_cell(object, now),
    ]
}

pub(super) const ATTRIBUTES_CLASS: &[Column] =
    &[Column::text("DriverName", "Driver that the attributes are for.")];

pub(super) fn attributes_class(class: &Value, _: Timestamp) -> Vec<Value> {
    vec![VolumeAttributesClass::of(class).driver_name().into()]
}

pub(super) const ATTACHMENT: &[Column] = &[
    Column::text("Attacher", "Driver that attaches the volume.").name(),
    Column::text("PV", "Volume to attach."),
    Column::text("Node", "Node to attach the volume to."),
    Column::boolean("Attached", "Whether the volume is attached."),
];

pub(super) fn attachment(attachment: &Value, _: Timestamp) -> Vec<Value> {
    let attachment = VolumeAttachment::of(attachment);
    vec![
        attachment.spec().attacher().into(),
        attachment.spec().source().persistent_volume_name().unwrap_or_default().into(),
        attachment.spec().node_name().into(),
        attachment.status().attached().into(),
    ]
}

pub(super) const CSI_NODE: &[Column] = &[Column::integer("Drivers", "CSI drivers registered on the node.")];

pub(super) fn csi_node(node: &Value, _: Timestamp) -> Vec<Value> {
    vec![CSINode::of(node).spec().drivers().len().into()]
}

pub(super) const CSI_DRIVER: &[Column] = &[
    Column::boolean("AttachRequired", "Whether volumes must be attached to nodes."),
    Column::boolean("PodInfoOnMount", "Whether pod information is passed to the driver on mount."),
    Column::boolean("StorageCapacity", "Whether pods are scheduled by the driver's capacity."),
    Column::text("TokenRequests", "Audiences of the tokens that the driver is given."),
    Column::boolean("RequiresRepublish", "Whether volumes are published again and again."),
    Column::text("Modes", "Lifecycles of volumes that the driver supports."),
];

pub(super) fn csi_driver(driver: &Value, _: Timestamp) -> Vec<Value> {
    let spec = CSIDriver::of(driver).spec();
    let audiences: Vec<&str> = spec.token_requests().iter().map(TokenRequest::audience).collect();
    vec![
        spec.attach_required().unwrap_or(true).into(),
        spec.pod_info_on_mount().unwrap_or(false).into(),
        spec.storage_capacity().unwrap_or(false).into(),
        if spec.token_requests().is_set() { audiences.join(",").into() } else { UNSET.into() },
        spec.requires_republish().unwrap_or(false).into(),
        or(&spec.volume_lifecycle_modes().to_strings().join(","), "<none>").into(),
    ]
}

pub(super) const CSI_CAPACITY: &[Column] = &[
    NAME,
    Column::text("StorageClassName", "Class that the capacity is for."),
    Column::text("Capacity", "Space that is left."),
];

pub(super) fn csi_capacity(object: &Value, _: Timestamp) -> Vec<Value> {
    let capacity = CSIStorageCapacity::of(object);
    let amount = capacity.capacity().if_set().map_or(UNSET, QuantityString::text);
    vec![name(object), capacity.storage_class_name().into(), amount.into()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use isopod_api::json;

    #[test]
    fn storage_table_columns_are_rendered() {
        let now = Timestamp::UNIX_EPOCH;
        let object = json!({"spec": {"capacity": {"storage": "5Gi"}, "accessModes": ["ReadOnlyMany", "ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Retain", "claimRef": {"namespace": "a", "name": "b"}, "storageClassName": "fast"},
            "status": {"phase": "Bound"}});
        assert_eq!(
            volume(&object, now),
            ["5Gi", "RWO,ROX", "Retain", "Bound", "a/b", "fast", "<unset>", "", "<unset>"]
        );
        assert_eq!(
            claim(&json!({"metadata": {"deletionTimestamp": "x"}, "spec": {"volumeMode": "Block"}}), now),
            ["Terminating", "", "", "", "", "<unset>", "Block"]
        );
        let object = json!({"metadata": {"name": "std", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
            "provisioner": "x"});
        assert_eq!(
            storage_class(&object, now),
            [
                json!("std (default)"),
                json!("x"),
                json!("Delete"),
                json!("Immediate"),
                json!(false),
                json!("<unknown>")
            ]
        );
        assert_eq!(
            csi_driver(&json!({"spec": {"volumeLifecycleModes": ["Persistent"]}}), now),
            [json!(true), json!(false), json!(false), json!("<unset>"), json!(false), json!("Persistent")]
        );
    }
}
