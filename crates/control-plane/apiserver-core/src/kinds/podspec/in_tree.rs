//! Validation of the in-tree volume sources that pods and PersistentVolumes share, beyond their required strings.

use std::sync::LazyLock;

use isopod_api::field::Error;
use isopod_api::names;
use isopod_api::view::core::{
    AWSElasticBlockStoreVolumeSource, AzureDataDiskKind, AzureDiskVolumeSource,
    AzureFilePersistentVolumeSource, CephFSPersistentVolumeSource, CinderPersistentVolumeSource,
    FCVolumeSource, FlexPersistentVolumeSource, FlockerVolumeSource, GCEPersistentDiskVolumeSource,
    GlusterfsPersistentVolumeSource, ISCSIPersistentVolumeSource, QuobyteVolumeSource,
    RBDPersistentVolumeSource, SecretReference, StorageOSPersistentVolumeSource, Volume,
};
use isopod_api::view::{At, Cursor, List, Str, StringMap};
use regex::Regex;

/// The formats of iSCSI names. As in upstream, an IQN is not anchored at its start.
static ISCSI_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let iqn = r"^(iqn.*)?iqn\.[0-9]{4}-[0-9]{2}\.[-.a-zA-Z0-9]+:[^,;*&$| \t\r\n]+$";
    Regex::new(&format!("{iqn}|^eui.[a-zA-Z0-9]{{16}}$|^naa.[a-zA-Z0-9]{{32}}$"))
        .expect("a regular expression")
});
/// Maximum length of `VOLUME:PORTAL`, which names the iSCSI interface of a volume with its own initiator.
const INTERFACE_BYTES_MAX: usize = 64;
const TENANT_BYTES_MAX: usize = 64;

const AWS: &str = Volume::AWS_ELASTIC_BLOCK_STORE.name();
const AZURE_DISK: &str = Volume::AZURE_DISK.name();
const AZURE_FILE: &str = Volume::AZURE_FILE.name();
const CEPHFS: &str = Volume::CEPHFS.name();
const CINDER: &str = Volume::CINDER.name();
const FC: &str = Volume::FC.name();
const FLEX_VOLUME: &str = Volume::FLEX_VOLUME.name();
const FLOCKER: &str = Volume::FLOCKER.name();
const GCE: &str = Volume::GCE_PERSISTENT_DISK.name();
const GLUSTERFS: &str = Volume::GLUSTERFS.name();
const ISCSI: &str = Volume::ISCSI.name();
const QUOBYTE: &str = Volume::QUOBYTE.name();
const RBD: &str = Volume::RBD.name();
const STORAGEOS: &str = Volume::STORAGEOS.name();

/// Validates a source of type `kind` in the volume `name`. Secret references of a PersistentVolume have a namespace.
pub(in crate::kinds) fn in_tree_source(kind: &str, source: &Cursor<'_>, name: &str, persistent: bool) {
    // The sources of a PersistentVolume have all the fields of those of a pod.
    let source = source.clone();
    match kind {
        AWS => partition(&source.typed::<AWSElasticBlockStoreVolumeSource>().partition()),
        GCE => partition(&source.typed::<GCEPersistentDiskVolumeSource>().partition()),
        AZURE_FILE => azure_file(&source.typed()),
        AZURE_DISK => azure_disk(&source.typed()),
        CEPHFS => monitors(&source.typed::<CephFSPersistentVolumeSource>().monitors()),
        RBD => monitors(&source.typed::<RBDPersistentVolumeSource>().monitors()),
        CINDER => secret(&source.typed::<CinderPersistentVolumeSource>().secret_ref(), persistent),
        FC => fibre_channel(&source.typed()),
        FLEX_VOLUME => flex_options(&source.typed::<FlexPersistentVolumeSource>().options()),
        FLOCKER => flocker(&source.typed()),
        GLUSTERFS => glusterfs(&source.typed()),
        ISCSI => iscsi(&source.typed(), name, persistent),
        QUOBYTE => quobyte(&source.typed()),
        STORAGEOS => storageos(&source.typed(), persistent),
        _ => {}
    }
}

fn azure_file(source: &At<'_, AzureFilePersistentVolumeSource>) {
    if source.view().secret_namespace() == Some("") {
        source.secret_namespace().required("");
    }
}

fn monitors(monitors: &At<'_, List<Str>>) {
    if monitors.is_empty() {
        monitors.required("");
    }
}

fn glusterfs(source: &At<'_, GlusterfsPersistentVolumeSource>) {
    let namespace = source.endpoints_namespace();
    if namespace.view().get() == Some("") {
        namespace.invalid("if the endpointnamespace is set, it must be a valid namespace name");
    }
    namespace.follows(names::is_dns1123_label);
}

fn storageos(source: &At<'_, StorageOSPersistentVolumeSource>, persistent: bool) {
    source.volume_name().needs(names::is_dns1123_label);
    source.volume_namespace().follows(names::is_dns1123_label);
    secret(&source.secret_ref().cast(), persistent);
}

/// Zero stands for the whole disk.
fn partition(number: &Cursor<'_>) {
    if number.int().is_some_and(|n| !(0..=255).contains(&n)) {
        number.invalid(names::range_error(1, 255));
    }
}

fn secret(secret: &At<'_, SecretReference>, with_namespace: bool) {
    if secret.is_set() {
        secret.name().needs_text();
        if with_namespace {
            secret.namespace().needs_text();
        }
    }
}

fn azure_disk(source: &At<'_, AzureDiskVolumeSource>) {
    source.caching_mode().one_of(&["None", "ReadOnly", "ReadWrite"]);
    let (kind, uri) = (source.kind(), source.disk_uri());
    kind.one_of(&["Dedicated", "Managed", "Shared"]);
    let (prefix, rest) = match kind.view().get() {
        Some(AzureDataDiskKind::Managed) => (
            "/subscriptions/",
            "{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}",
        ),
        _ => ("https://", "{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd"),
    };
    if kind.is_set() && !uri.str().starts_with(prefix) {
        uri.report(Error::not_supported(&uri.location(), uri.str(), &[&format!("{prefix}{rest}")]));
    }
}

fn fibre_channel(source: &At<'_, FCVolumeSource>) {
    let (targets, lun) = (source.target_wwns(), source.lun());
    match (targets.is_empty(), source.wwids().is_empty()) {
        (true, true) => targets.required("must specify either targetWWNs or wwids, but not both"),
        (false, false) => targets.invalid("targetWWNs and wwids can not be specified simultaneously"),
        _ => {}
    }
    if !targets.is_empty() {
        if !lun.is_set() {
            lun.required("lun is required if targetWWNs is specified");
        }
        lun.within(0, 255);
    }
}

fn flex_options(options: &At<'_, StringMap<Str>>) {
    for (key, option) in options.entries() {
        let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            option.invalid_as(key, "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}

fn flocker(source: &At<'_, FlockerVolumeSource>) {
    let name = source.dataset_name();
    match (name.is_empty(), source.dataset_uuid().is_empty()) {
        (true, true) => source.required("one of datasetName and datasetUUID is required"),
        (false, false) => {
            source.invalid_as("resource", "datasetName and datasetUUID can not be specified simultaneously")
        }
        _ => {}
    }
    if name.str().contains('/') {
        name.invalid("must not contain '/'");
    }
}

fn iscsi(source: &At<'_, ISCSIPersistentVolumeSource>, volume: &str, persistent: bool) {
    let name_rule: fn(&str) -> Vec<String> = if persistent { persistent_iscsi_name } else { iscsi_name };
    source.iqn().follows(name_rule);
    source.lun().within(0, 255);
    let uses_chap = source.chap_auth_discovery().is_true() || source.chap_auth_session().is_true();
    if uses_chap && !source.secret_ref().is_set() {
        source.secret_ref().required("");
    }
    if persistent {
        secret(&source.secret_ref(), false);
    }
    let (initiator, portal) = (source.initiator_name(), source.target_portal().str());
    if initiator.is_set() {
        // Upstream's errors spell these fields in lower case.
        source.elsewhere("initiatorname").holding(initiator.view()).must_follow(name_rule);
        if volume.len() + 1 + portal.len() > INTERFACE_BYTES_MAX {
            let detail = "Total length of <volume name>:<iscsi.targetPortal> must be under 64 characters if iscsi.initiatorName is specified.";
            source.elsewhere("targetportal").invalid_as(portal, detail);
        }
    }
}

fn iscsi_name(text: &str) -> Vec<String> {
    if !["iqn", "eui", "naa"].iter().any(|prefix| text.starts_with(prefix)) {
        vec!["must be valid format starting with iqn, eui, or naa".to_owned()]
    } else {
        persistent_iscsi_name(text)
    }
}

fn persistent_iscsi_name(text: &str) -> Vec<String> {
    Vec::from_iter((!ISCSI_NAME.is_match(text)).then(|| "must be valid format".to_owned()))
}

fn quobyte(source: &At<'_, QuobyteVolumeSource>) {
    let (registry, tenant) = (source.registry(), source.tenant());
    let is_pair = |pair: &str| {
        pair.rsplit_once(':')
            .is_some_and(|(host, _)| !host.contains(':') || host.starts_with('[') && host.ends_with(']'))
    };
    let pairs = "must be a host:port pair or multiple pairs separated by commas";
    if registry.is_empty() {
        registry.required(pairs);
    } else if tenant.str().len() > TENANT_BYTES_MAX {
        tenant.required("must be a UUID and may not exceed a length of 64 characters");
    } else if !registry.str().split(',').all(is_pair) {
        registry.invalid(pairs);
    }
}
