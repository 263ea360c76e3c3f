//! Translates each in-tree volume source into the parameters of its CSI driver.

use std::collections::BTreeSet;

use isopod_api::view::core::{
    CSIPersistentVolumeSource as Csi, PersistentVolume, PersistentVolumeAccessMode, PortworxVolumeSource,
    SecretReference,
};
use isopod_api::view::{List, OneOf, Str, StringMap, View};

use crate::csi_translation::successors::{Source, Untranslatable};

/// A part of the volume handle that the GCE PD driver resolves itself.
const UNSPECIFIED: &str = "UNSPECIFIED";
const ZONES: [&str; 2] = ["failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"];
const RESOURCE_GROUP: &str = "kubernetes.io/azure-file-resource-group";
const PORTWORX_SECRET: [&str; 2] =
    ["openstorage.io/auth-secret-name", "openstorage.io/auth-secret-namespace"];

/// A source with this handle and those of the attributes that are present.
fn source<const N: usize>(handle: &str, attributes: [(&str, Option<&str>); N]) -> Csi {
    let attributes: StringMap<Str> =
        attributes.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
    Csi::default().with(Csi::VOLUME_HANDLE, handle).with(Csi::VOLUME_ATTRIBUTES, attributes)
}

/// Adds `fsType` and `readOnly`, which all in-tree disks name as CSI does.
fn with_mount_settings(mut source: Csi, disk: &impl View) -> Csi {
    let disk = Csi::of(disk.json());
    source.copy_from(Csi::FS_TYPE, disk).copy_from(Csi::READ_ONLY, disk);
    source
}

fn secret(name: &str, namespace: &str) -> SecretReference {
    SecretReference::default().with(SecretReference::NAME, name).with(SecretReference::NAMESPACE, namespace)
}

pub(crate) fn aws(volume: &PersistentVolume) -> Source {
    let disk = volume.spec().aws_elastic_block_store();
    // Either the identifier, or `aws://ZONE/IDENTIFIER`.
    let handle = match disk.volume_id().strip_prefix("aws://") {
        None => disk.volume_id(),
        Some(rest) => {
            let id = rest.split_once('/').map(|(_, path)| path.trim_matches('/'));
            let id = id.filter(|id| id.starts_with("vol-") && !id.contains('/'));
            id.ok_or_else(|| Untranslatable::AwsVolume(disk.volume_id().to_owned()))?
        }
    };
    Ok(with_mount_settings(source(handle, [("partition", Some(&disk.partition().to_string()))]), disk))
}

pub(crate) fn azure_disk(volume: &PersistentVolume) -> Source {
    let disk = volume.spec().azure_disk();
    if disk.kind().is_set() && !disk.kind().text().eq_ignore_ascii_case("Managed") {
        return Err(Untranslatable::AzureKind(disk.kind().to_string()));
    }
    let attributes = [
        ("kind", Some("Managed")),
        ("cachingmode", disk.caching_mode().if_set().map(OneOf::text)),
        ("fstype", disk.fs_type()),
    ];
    Ok(with_mount_settings(source(disk.disk_uri(), attributes), disk))
}

pub(crate) fn azure_file(volume: &PersistentVolume) -> Source {
    let share = volume.spec().azure_file();
    let namespace = share.secret_namespace().unwrap_or_else(|| volume.spec().claim_ref().namespace());
    if namespace.is_empty() {
        return Err(Untranslatable::NoSecretNamespace);
    }
    let secret_name = share.secret_name();
    let account =
        secret_name.split_once("azure-storage-account-").and_then(|(_, rest)| rest.rsplit_once("-secret"));
    let account = account.map_or(secret_name, |(account, _)| account);
    let group = volume.metadata().annotations().get(RESOURCE_GROUP).unwrap_or_default();
    let handle = [group, account, share.share_name(), volume.metadata().name(), namespace].join("#");
    let source = source(&handle, [("sharename", Some(share.share_name()))]);
    Ok(with_mount_settings(source, share).with(Csi::NODE_STAGE_SECRET_REF, secret(secret_name, namespace)))
}

pub(crate) fn cinder(volume: &PersistentVolume) -> Source {
    let disk = volume.spec().cinder();
    Ok(with_mount_settings(source(disk.volume_id(), []), disk))
}

pub(crate) fn gce(volume: &PersistentVolume) -> Source {
    let disk = volume.spec().gce_persistent_disk();
    let label = |name| volume.metadata().labels().get(name).filter(|zone| !zone.is_empty());
    let zones = ZONES.into_iter().find_map(label).unwrap_or(UNSPECIFIED);
    let place =
        if zones.contains("__") { format!("regions/{}", region(zones)?) } else { format!("zones/{zones}") };
    let handle = format!("projects/{UNSPECIFIED}/{place}/disks/{}", disk.pd_name());
    let partition = if disk.partition() == 0 { String::new() } else { disk.partition().to_string() };
    Ok(with_mount_settings(source(&handle, [("partition", Some(&partition))]), disk))
}

/// The one region of zones such as `europe-west1-b`.
fn region(zones: &str) -> Result<String, Untranslatable> {
    let of = |zone: &str| {
        let (region, _) = zone.rsplit_once('-')?;
        (region.split('-').count() == 2).then(|| region.to_owned())
    };
    let regions: Option<BTreeSet<String>> = zones.split("__").map(of).collect();
    let mut regions = regions.into_iter().flatten();
    match (regions.next(), regions.next()) {
        (Some(region), None) => Ok(region),
        _ => Err(Untranslatable::Zones(zones.to_owned())),
    }
}

/// The driver rejects modes that the in-tree plugin ignored: its disks are written from one node, or read from many.
pub(crate) fn gce_access_mode(modes: &List<OneOf<PersistentVolumeAccessMode>>) -> PersistentVolumeAccessMode {
    use PersistentVolumeAccessMode::{ReadOnlyMany, ReadWriteOnce};
    if !modes.is_empty() && modes.iter().all(|mode| mode == ReadOnlyMany) {
        ReadOnlyMany
    } else {
        ReadWriteOnce
    }
}

pub(crate) fn portworx(volume: &PersistentVolume) -> Source {
    let disk = volume.spec().portworx_volume();
    let [name, namespace] = PORTWORX_SECRET.map(|key| volume.metadata().annotations().get(key));
    let secret = name.zip(namespace).map(|(name, namespace)| secret(name, namespace));
    let mut source = source(disk.volume_id(), []);
    source.set(Csi::FS_TYPE, disk.field(PortworxVolumeSource::FS_TYPE));
    for field in [
        Csi::CONTROLLER_PUBLISH_SECRET_REF,
        Csi::NODE_STAGE_SECRET_REF,
        Csi::NODE_PUBLISH_SECRET_REF,
        Csi::CONTROLLER_EXPAND_SECRET_REF,
        Csi::NODE_EXPAND_SECRET_REF,
    ] {
        source.set(field, secret.as_ref());
    }
    Ok(source)
}

pub(crate) fn vsphere(volume: &PersistentVolume) -> Source {
    let disk = volume.spec().vsphere_volume();
    let policy = Some(disk.storage_policy_name()).filter(|name| !name.is_empty());
    Ok(with_mount_settings(source(disk.volume_path(), [("storagepolicyname", policy)]), disk))
}
