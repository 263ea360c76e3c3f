//! Translates each in-tree volume source into the parameters of its CSI driver.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeSpec, SecretReference,
};

use crate::csi_translation::successors::{Source, Untranslatable};

/// A part of the volume handle that the GCE PD driver resolves itself.
const UNSPECIFIED: &str = "UNSPECIFIED";
const ZONES: [&str; 2] = ["failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"];
const RESOURCE_GROUP: &str = "kubernetes.io/azure-file-resource-group";
const PORTWORX_SECRET: [&str; 2] =
    ["openstorage.io/auth-secret-name", "openstorage.io/auth-secret-namespace"];

fn attributes<const N: usize>(rows: [(&str, Option<String>); N]) -> Option<BTreeMap<String, String>> {
    Some(rows.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect())
}

fn annotation(volume: &PersistentVolume, name: &str) -> Option<String> {
    volume.metadata.annotations.as_ref()?.get(name).cloned()
}

pub(crate) fn aws(_: &PersistentVolume, spec: &PersistentVolumeSpec) -> Source {
    let disk = spec.aws_elastic_block_store.clone().unwrap_or_default();
    // Either the identifier, or `aws://ZONE/IDENTIFIER`.
    let volume_handle = match disk.volume_id.strip_prefix("aws://") {
        None => disk.volume_id.clone(),
        Some(rest) => {
            let id = rest.split_once('/').map(|(_, path)| path.trim_matches('/'));
            let id = id.filter(|id| id.starts_with("vol-") && !id.contains('/'));
            id.ok_or_else(|| Untranslatable::AwsVolume(disk.volume_id.clone()))?.to_owned()
        }
    };
    Ok(CSIPersistentVolumeSource {
        volume_handle,
        fs_type: disk.fs_type,
        read_only: disk.read_only,
        volume_attributes: attributes([("partition", Some(disk.partition.unwrap_or(0).to_string()))]),
        ..CSIPersistentVolumeSource::default()
    })
}

pub(crate) fn azure_disk(_: &PersistentVolume, spec: &PersistentVolumeSpec) -> Source {
    let disk = spec.azure_disk.clone().unwrap_or_default();
    if let Some(kind) = disk.kind.filter(|kind| !kind.eq_ignore_ascii_case("Managed")) {
        return Err(Untranslatable::AzureKind(kind));
    }
    Ok(CSIPersistentVolumeSource {
        volume_handle: disk.disk_uri,
        read_only: disk.read_only,
        volume_attributes: attributes([
            ("kind", Some("Managed".to_owned())),
            ("cachingmode", disk.caching_mode),
            ("fstype", disk.fs_type.clone()),
        ]),
        fs_type: disk.fs_type,
        ..CSIPersistentVolumeSource::default()
    })
}

pub(crate) fn azure_file(volume: &PersistentVolume, spec: &PersistentVolumeSpec) -> Source {
    let share = spec.azure_file.clone().unwrap_or_default();
    let of_claim = || spec.claim_ref.as_ref()?.namespace.clone();
    let namespace = share.secret_namespace.or_else(of_claim).filter(|namespace| !namespace.is_empty());
    let namespace = namespace.ok_or(Untranslatable::NoSecretNamespace)?;
    let secret = share.secret_name;
    let account =
        secret.split_once("azure-storage-account-").and_then(|(_, rest)| rest.rsplit_once("-secret"));
    let account = account.map_or(secret.as_str(), |(account, _)| account);
    let group = annotation(volume, RESOURCE_GROUP).unwrap_or_default();
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    Ok(CSIPersistentVolumeSource {
        volume_handle: [&group, account, &share.share_name, name, &namespace].join("#"),
        read_only: share.read_only,
        volume_attributes: attributes([("sharename", Some(share.share_name))]),
        node_stage_secret_ref: Some(SecretReference { name: Some(secret), namespace: Some(namespace) }),
        ..CSIPersistentVolumeSource::default()
    })
}

pub(crate) fn cinder(_: &PersistentVolume, spec: &PersistentVolumeSpec) -> Source {
    let disk = spec.cinder.clone().unwrap_or_default();
    Ok(CSIPersistentVolumeSource {
        volume_handle: disk.volume_id,
        fs_type: disk.fs_type,
        read_only: disk.read_only,
        volume_attributes: attributes([]),
        ..CSIPersistentVolumeSource::default()
    })
}

pub(crate) fn gce(volume: &PersistentVolume, spec: &PersistentVolumeSpec) -> Source {
    let disk = spec.gce_persistent_disk.clone().unwrap_or_default();
    let label = |name: &&str| volume.metadata.labels.as_ref()?.get(*name).filter(|zone| !zone.is_empty());
    let zones = ZONES.iter().find_map(label).map_or(UNSPECIFIED, String::as_str);
    let place =
        if zones.contains("__") { format!("regions/{}", region(zones)?) } else { format!("zones/{zones}") };
    let partition = disk.partition.filter(|partition| *partition != 0);
    Ok(CSIPersistentVolumeSource {
        volume_handle: format!("projects/{UNSPECIFIED}/{place}/disks/{}", disk.pd_name),
        fs_type: disk.fs_type,
        read_only: disk.read_only,
        volume_attributes: attributes([(
            "partition",
            Some(partition.map(|partition| partition.to_string()).unwrap_or_default()),
        )]),
        ..CSIPersistentVolumeSource::default()
    })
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
pub(crate) fn gce_access_modes(modes: Vec<String>) -> Vec<String> {
    let read_only = !modes.is_empty() && modes.iter().all(|mode| mode == "ReadOnlyMany");
    vec![if read_only { "ReadOnlyMany" } else { "ReadWriteOnce" }.to_owned()]
}

pub(crate) fn portworx(volume: &PersistentVolume, spec: &PersistentVolumeSpec) -> Source {
    let disk = spec.portworx_volume.clone().unwrap_or_default();
    let [name, namespace] = PORTWORX_SECRET.map(|name| annotation(volume, name));
    let secret = name.zip(namespace);
    let secret =
        secret.map(|(name, namespace)| SecretReference { name: Some(name), namespace: Some(namespace) });
    Ok(CSIPersistentVolumeSource {
        volume_handle: disk.volume_id,
        fs_type: disk.fs_type,
        volume_attributes: attributes([]),
        controller_publish_secret_ref: secret.clone(),
        node_stage_secret_ref: secret.clone(),
        node_publish_secret_ref: secret.clone(),
        controller_expand_secret_ref: secret.clone(),
        node_expand_secret_ref: secret,
        ..CSIPersistentVolumeSource::default()
    })
}

pub(crate) fn vsphere(_: &PersistentVolume, spec: &PersistentVolumeSpec) -> Source {
    let disk = spec.vsphere_volume.clone().unwrap_or_default();
    Ok(CSIPersistentVolumeSource {
        volume_handle: disk.volume_path,
        fs_type: disk.fs_type,
        volume_attributes: attributes([("storagepolicyname", disk.storage_policy_name)]),
        ..CSIPersistentVolumeSource::default()
    })
}
