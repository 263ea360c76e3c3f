//! CSI migration: translates in-tree volumes into volumes of the CSI drivers that replace them.
//!
//! Stored objects keep their in-tree source, and consumers read it through [`translated`]. Matches the in-tree to CSI
//! direction of upstream's csi-translation-lib.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::{
    AzureFilePersistentVolumeSource, CSIPersistentVolumeSource, CinderPersistentVolumeSource,
    PersistentVolume, PersistentVolumeSpec, SecretReference, Volume,
};

use crate::csi_translation::{kinds, topology};

/// Why an in-tree volume cannot be translated to CSI.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Untranslatable {
    /// The AWS EBS volume ID is invalid.
    #[error("failed to translate Kubernetes ID to EBS Volume ID Invalid format for AWS volume ({0})")]
    AwsVolume(String),
    /// The Azure Disk driver does not support this disk kind.
    #[error("kind({0}) is not supported in csi migration")]
    AzureKind(String),
    /// The namespace of an Azure File share's Secret is unknown.
    #[error("could not find a secret namespace in PersistentVolumeSource or ClaimRef")]
    NoSecretNamespace,
    /// The zones of a GCE disk are not in one region.
    #[error("failed to get region from zones: {0}")]
    Zones(String),
}

/// The CSI source that is translated from an in-tree volume source.
pub(crate) type Source = Result<CSIPersistentVolumeSource, Untranslatable>;

/// An in-tree plugin and the CSI driver that replaces it.
#[derive(Debug)]
pub struct Successor {
    /// The name of the in-tree plugin.
    pub plugin: &'static str,
    /// The volume source field of the in-tree plugin.
    pub kind: &'static str,
    /// The name of the CSI driver.
    pub driver: &'static str,
    is_kind: fn(&PersistentVolumeSpec) -> bool,
    source: fn(&PersistentVolume, &PersistentVolumeSpec) -> Source,
}

/// In the order of the plugins' names.
const SUCCESSORS: [Successor; 7] = [
    Successor {
        plugin: "kubernetes.io/aws-ebs",
        kind: "awsElasticBlockStore",
        driver: "ebs.csi.aws.com",
        is_kind: |spec| spec.aws_elastic_block_store.is_some(),
        source: kinds::aws,
    },
    Successor {
        plugin: "kubernetes.io/azure-disk",
        kind: "azureDisk",
        driver: "disk.csi.azure.com",
        is_kind: |spec| spec.azure_disk.is_some(),
        source: kinds::azure_disk,
    },
    Successor {
        plugin: "kubernetes.io/azure-file",
        kind: "azureFile",
        driver: "file.csi.azure.com",
        is_kind: |spec| spec.azure_file.is_some(),
        source: kinds::azure_file,
    },
    Successor {
        plugin: "kubernetes.io/cinder",
        kind: "cinder",
        driver: "cinder.csi.openstack.org",
        is_kind: |spec| spec.cinder.is_some(),
        source: kinds::cinder,
    },
    Successor {
        plugin: "kubernetes.io/gce-pd",
        kind: "gcePersistentDisk",
        driver: "pd.csi.storage.gke.io",
        is_kind: |spec| spec.gce_persistent_disk.is_some(),
        source: kinds::gce,
    },
    Successor {
        plugin: "kubernetes.io/portworx-volume",
        kind: "portworxVolume",
        driver: "pxd.portworx.com",
        is_kind: |spec| spec.portworx_volume.is_some(),
        source: kinds::portworx,
    },
    Successor {
        plugin: "kubernetes.io/vsphere-volume",
        kind: "vsphereVolume",
        driver: "csi.vsphere.vmware.com",
        is_kind: |spec| spec.vsphere_volume.is_some(),
        source: kinds::vsphere,
    },
];

/// The names of the migrated in-tree plugins.
pub fn plugins() -> impl Iterator<Item = &'static str> {
    SUCCESSORS.iter().map(|successor| successor.plugin)
}

/// The CSI driver that replaces a StorageClass provisioner, or the provisioner itself if it is not migrated.
#[must_use]
pub fn driver_of(provisioner: &str) -> &str {
    SUCCESSORS.iter().find(|successor| successor.plugin == provisioner).map_or(provisioner, |s| s.driver)
}

/// The CSI driver of a migrated volume, found by which source field it has.
pub fn driver_by_field(has: impl Fn(&str) -> bool) -> Option<&'static str> {
    SUCCESSORS.iter().find(|successor| has(successor.kind)).map(|successor| successor.driver)
}

/// The migration of a volume's in-tree plugin, if any.
#[must_use]
pub fn successor(spec: &PersistentVolumeSpec) -> Option<&'static Successor> {
    SUCCESSORS.iter().find(|successor| (successor.is_kind)(spec))
}

/// Translates an in-tree volume to CSI. Other volumes are returned unchanged.
///
/// # Errors
/// The volume cannot be expressed for the CSI driver.
pub fn translated(volume: &PersistentVolume) -> Result<Cow<'_, PersistentVolume>, Untranslatable> {
    let spec = volume.spec.as_ref().filter(|spec| spec.csi.is_none());
    let Some((old, successor)) = spec.and_then(|spec| Some((spec, successor(spec)?))) else {
        return Ok(Cow::Borrowed(volume));
    };
    let mut source = (successor.source)(volume, old)?;
    successor.driver.clone_into(&mut source.driver);
    let mut access_modes = old.access_modes.clone();
    if old.gce_persistent_disk.is_some() {
        access_modes = access_modes.map(kinds::gce_access_modes);
    }
    let spec = PersistentVolumeSpec {
        csi: Some(source),
        access_modes,
        node_affinity: topology::node_affinity(volume, old),
        aws_elastic_block_store: None,
        azure_disk: None,
        azure_file: None,
        cinder: None,
        gce_persistent_disk: None,
        portworx_volume: None,
        vsphere_volume: None,
        ..old.clone()
    };
    Ok(Cow::Owned(PersistentVolume { spec: Some(spec), ..volume.clone() }))
}

/// Wraps an inline volume of a migrated plugin in a PersistentVolume, to be passed to [`translated`]. `None` for
/// other volumes.
#[must_use]
pub fn inline(volume: &Volume, namespace: &str) -> Option<PersistentVolume> {
    let is_handed_over = volume.aws_elastic_block_store.is_some()
        || volume.azure_disk.is_some()
        || volume.azure_file.is_some()
        || volume.cinder.is_some()
        || volume.gce_persistent_disk.is_some()
        || volume.portworx_volume.is_some()
        || volume.vsphere_volume.is_some();
    if !is_handed_over {
        return None;
    }
    let azure_file = volume.azure_file.clone().map(|share| AzureFilePersistentVolumeSource {
        read_only: share.read_only,
        secret_name: share.secret_name,
        secret_namespace: Some(namespace.to_owned()),
        share_name: share.share_name,
    });
    let cinder = volume.cinder.clone().map(|disk| CinderPersistentVolumeSource {
        fs_type: disk.fs_type,
        read_only: disk.read_only,
        secret_ref: disk
            .secret_ref
            .map(|secret| SecretReference { name: Some(secret.name), namespace: Some(namespace.to_owned()) }),
        volume_id: disk.volume_id,
    });
    let is_read_only = volume.gce_persistent_disk.as_ref().is_some_and(|disk| disk.read_only == Some(true))
        || volume.portworx_volume.as_ref().is_some_and(|disk| disk.read_only == Some(true));
    let mode = match (azure_file.is_some(), is_read_only) {
        (true, _) => "ReadWriteMany",
        (_, true) => "ReadOnlyMany",
        _ => "ReadWriteOnce",
    };
    let spec = PersistentVolumeSpec {
        access_modes: Some(vec![mode.to_owned()]),
        volume_mode: Some("Filesystem".to_owned()),
        aws_elastic_block_store: volume.aws_elastic_block_store.clone(),
        azure_disk: volume.azure_disk.clone(),
        azure_file,
        cinder,
        gce_persistent_disk: volume.gce_persistent_disk.clone(),
        portworx_volume: volume.portworx_volume.clone(),
        vsphere_volume: volume.vsphere_volume.clone(),
        ..PersistentVolumeSpec::default()
    };
    let mut out = PersistentVolume { spec: Some(spec), ..PersistentVolume::default() };
    out.metadata.name = Some(volume.name.clone());
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn csi(source: Value, metadata: Value) -> Value {
        let mut spec = json!({"accessModes": ["ReadWriteMany"]});
        spec.as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
        let volume: PersistentVolume = from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        match translated(&volume) {
            Ok(volume) => serde_json::to_value(volume.into_owned().spec.unwrap()).unwrap(),
            Err(error) => error.to_string().into(),
        }
    }

    /// Driver, handle and attributes.
    fn check(source: Value, metadata: Value, want: (&str, &str, Value)) {
        let spec = csi(source, metadata);
        let got = &spec["csi"];
        assert_eq!((&got["driver"], &got["volumeHandle"]), (&json!(want.0), &json!(want.1)), "{spec:#}");
        assert_eq!(got["volumeAttributes"], want.2, "{spec:#}");
        let fields = spec.as_object().unwrap().keys().filter(|field| *field != "nodeAffinity");
        assert_eq!(fields.count(), 2, "nothing is left of the old kind: {spec:#}");
    }

    #[test]
    fn in_tree_volumes_translate_to_their_csi_drivers() {
        let plain = || json!({"name": "pv"});
        let ebs = json!({"awsElasticBlockStore": {"volumeID": "aws://eu-1a/vol-1", "fsType": "xfs", "partition": 2}});
        check(ebs, plain(), ("ebs.csi.aws.com", "vol-1", json!({"partition": "2"})));
        let disk = json!({"azureDisk": {"diskName": "d", "diskURI": "/disks/d", "kind": "Managed", "cachingMode": "None"}});
        let attributes = json!({"kind": "Managed", "cachingmode": "None"});
        check(disk, plain(), ("disk.csi.azure.com", "/disks/d", attributes));
        let share = json!({"azureFile": {"secretName": "azure-storage-account-acc-secret", "shareName": "s", "secretNamespace": "n"}});
        let grouped = json!({"name": "pv", "annotations": {"kubernetes.io/azure-file-resource-group": "rg"}});
        check(share, grouped, ("file.csi.azure.com", "rg#acc#s#pv#n", json!({"sharename": "s"})));
        let cinder = json!({"cinder": {"volumeID": "c-1"}});
        check(cinder, plain(), ("cinder.csi.openstack.org", "c-1", json!({})));
        let px = json!({"portworxVolume": {"volumeID": "p-1"}});
        check(px, plain(), ("pxd.portworx.com", "p-1", json!({})));
        let vsphere = json!({"vsphereVolume": {"volumePath": "[ds] a.vmdk", "storagePolicyName": "gold"}});
        let policy = json!({"storagepolicyname": "gold"});
        check(vsphere, plain(), ("csi.vsphere.vmware.com", "[ds] a.vmdk", policy));
        let zoned = |zone: &str| json!({"name": "pv", "labels": {"topology.kubernetes.io/zone": zone}});
        for (labels, handle) in [
            (plain(), "projects/UNSPECIFIED/zones/UNSPECIFIED/disks/d"),
            (zoned("eu-west1-a"), "projects/UNSPECIFIED/zones/eu-west1-a/disks/d"),
            (zoned("eu-west1-a__eu-west1-b"), "projects/UNSPECIFIED/regions/eu-west1/disks/d"),
        ] {
            let disk = json!({"gcePersistentDisk": {"pdName": "d"}});
            check(disk, labels, ("pd.csi.storage.gke.io", handle, json!({"partition": ""})));
        }
        let disk = csi(json!({"gcePersistentDisk": {"pdName": "d"}}), plain());
        assert_eq!(disk["accessModes"], json!(["ReadWriteOnce"]), "the driver knows no other");
    }

    #[test]
    fn untranslatable_in_tree_volumes_are_refused() {
        let refused = |source: Value, metadata: Value| csi(source, metadata).to_string();
        let ebs = json!({"awsElasticBlockStore": {"volumeID": "aws://eu-1a/disk"}});
        assert!(refused(ebs, json!({})).contains("Invalid format for AWS volume (aws://eu-1a/disk)"));
        let disk = json!({"azureDisk": {"diskName": "d", "diskURI": "u", "kind": "Shared"}});
        assert!(refused(disk, json!({})).contains("kind(Shared) is not supported"));
        let share = json!({"azureFile": {"secretName": "s", "shareName": "s"}});
        assert!(refused(share, json!({})).contains("secret namespace"));
        let labels = json!({"labels": {"topology.kubernetes.io/zone": "eu-west1-a__us-east1-b"}});
        assert!(refused(json!({"gcePersistentDisk": {"pdName": "d"}}), labels).contains("region"));
    }

    #[test]
    fn inline_volumes_translate_and_unmigrated_kinds_are_unchanged() {
        let volume = |source: Value| inline(&from_value(source).unwrap(), "shop");
        let own = volume(json!({"name": "v", "azureFile": {"secretName": "acc", "shareName": "s"}})).unwrap();
        let spec = translated(&own).unwrap().into_owned().spec.unwrap();
        assert_eq!(spec.csi.unwrap().volume_handle, "#acc#s#v#shop");
        assert_eq!(spec.access_modes.unwrap(), ["ReadWriteMany"]);
        assert!(volume(json!({"name": "v", "emptyDir": {}})).is_none());
        let nfs: PersistentVolume =
            from_value(json!({"spec": {"nfs": {"server": "s", "path": "/"}}})).unwrap();
        assert!(matches!(translated(&nfs), Ok(Cow::Borrowed(_))));
        assert_eq!(driver_of("kubernetes.io/gce-pd"), "pd.csi.storage.gke.io");
        assert_eq!(driver_of("isopod.io/local"), "isopod.io/local");
        assert!(plugins().is_sorted());
        for successor in &SUCCESSORS {
            let spec =
                from_value(json!({successor.kind: {"diskName": "d", "diskURI": "u", "secretName": "s",
                "shareName": "s", "volumeID": "v", "pdName": "d", "volumePath": "p"}}));
            assert!((successor.is_kind)(&spec.unwrap()), "{}", successor.kind);
        }
        assert_eq!(driver_by_field(|field| field == "cinder"), Some("cinder.csi.openstack.org"));
        assert_eq!(driver_by_field(|field| field == "nfs"), None);
    }
}
