//! Moves the volumes of Rancher's local-path provisioner to the built-in one.
//!
//! Their directories are copied, not used in place: the source must stay as it was, and k3s' uninstaller deletes them.
//! Each becomes a `local` volume. One that was a `hostPath` volume is marked, so that `fsGroup` still leaves it alone.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use isopod_api::keys::{self, IGNORE_FS_GROUP, LOCAL_PROVISIONER};
use isopod_api::kind::ApiObject;
use isopod_api::local_directory::DirectoryState;
use isopod_api::view::AnyObject;
use isopod_api::view::View;
use isopod_api::view::core::{
    ConfigMap, HostPathVolumeSource, LocalVolumeSource, NodeSelector, PersistentVolume,
    PersistentVolumePhase, PersistentVolumeSpec,
};
use isopod_api::view::storage::{StorageClass, VolumeBindingMode};
use isopod_api::{Value, json};

use crate::addons::APPS;
use crate::error::Error;
use crate::objects::Objects;
use crate::root::Root;

const LOCAL_PATH: &str = "rancher.io/local-path";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// Where the kubelet keeps these volumes, in the data directory.
pub(crate) const DIRECTORY: &str = "kubelet/local-volumes";
/// Where the provisioner creates volumes by default, in k3s and in its own manifest.
const DEFAULT_PATHS: [&str; 2] = ["/var/lib/rancher/k3s/storage", "/opt/local-path-provisioner"];
const REASON: &str = "The built-in provisioner replaces the local-path provisioner.";

/// A directory to copy.
#[derive(Debug)]
pub(crate) struct Volume {
    /// The PVC as `namespace/name`, or the name of an unbound PV.
    pub(crate) label: String,
    pub(crate) from: PathBuf,
    pub(crate) to: PathBuf,
    /// The disk space that the copy takes at most.
    pub(crate) bytes: u64,
}

/// The PV's claim as `namespace/name`, or else its own name.
pub(crate) fn label(volume: &PersistentVolume) -> String {
    let claim = volume.spec().claim_ref();
    match claim.name() {
        "" => volume.metadata().name().to_owned(),
        name => format!("{}/{name}", claim.namespace()),
    }
}

/// The path of a `hostPath` or `local` PV.
pub(crate) fn path_of(volume: &PersistentVolume) -> Option<&str> {
    let spec = volume.spec();
    spec.host_path()
        .field(HostPathVolumeSource::PATH)
        .get()
        .or(spec.local().field(LocalVolumeSource::PATH).get())
}

/// Whether the PV's node affinity names this Node, by its host name label or its name.
fn is_on(volume: &PersistentVolume, node: &AnyObject) -> bool {
    let term = volume.spec().node_affinity().required().node_selector_terms().first().unwrap_or_default();
    let value = [term.match_expressions(), term.match_fields()]
        .into_iter()
        .find_map(|requirements| requirements.first()?.values().first());
    value.is_some_and(|value| value == node.name() || Some(value) == node.labels().get(HOSTNAME))
}

/// Rewrites the PVs on `node` and the StorageClasses, and returns the directories to copy into `data_dir`.
pub(crate) fn adopt(
    objects: &mut Objects,
    node: &AnyObject,
    (root, data_dir): (&Root, &Path),
    notes: &mut Vec<String>,
) -> Result<Vec<Volume>, Error> {
    let (mut volumes, mut elsewhere) = (Vec::new(), Vec::new());
    for mut volume in objects.list("", "PersistentVolume") {
        if volume.annotations().get(PROVISIONED_BY) != Some(LOCAL_PATH) {
            continue;
        }
        let (name, label) = (volume.name().to_owned(), label(volume.json().view()));
        let Some(path) = path_of(volume.json().view()).filter(|_| is_on(volume.json().view(), node)) else {
            elsewhere.push(label);
            continue;
        };
        let (from, to) = (root.join(path), data_dir.join(DIRECTORY).join(&name));
        if !isopod_api::names::is_dns1123_subdomain(&name).is_empty() {
            return Err(Error::Object {
                key: format!("PersistentVolume {name}"),
                reason: "invalid name".into(),
            });
        }
        if from.is_dir() {
            volumes.push(Volume {
                label,
                bytes: isopod_dir_tree::copy::measure_tree(&from)?,
                from,
                to: to.clone(),
            });
        } else if volume.json().view::<PersistentVolume>().status().phase() == PersistentVolumePhase::Bound {
            return Err(Error::Refused(format!(
                "{}, the volume of {label}, is missing: mount its disk, or create the directory to continue with an \
                 empty volume",
                from.display()
            )));
        } else {
            volume.meta_mut().annotations_mut().insert(keys::DIRECTORY, DirectoryState::Pending.as_str());
        }
        let on_node = json!({"key": HOSTNAME, "operator": "In", "values": [node.labels().get(HOSTNAME).unwrap_or(node.name())]});
        if volume
            .json_mut()
            .view_mut::<PersistentVolume>()
            .spec_mut()
            .remove(PersistentVolumeSpec::HOST_PATH)
            .is_some()
        {
            volume.meta_mut().annotations_mut().insert(IGNORE_FS_GROUP, "true");
        }
        let spec = volume.json_mut().view_mut::<PersistentVolume>().spec_mut();
        spec.set(PersistentVolumeSpec::LOCAL, json!({"path": to.display().to_string()}));
        spec.node_affinity_mut()
            .required_mut()
            .set(NodeSelector::NODE_SELECTOR_TERMS, json!([{"matchExpressions": [on_node]}]));
        volume.meta_mut().annotations_mut().insert(PROVISIONED_BY, LOCAL_PROVISIONER);
        objects.put(&volume, REASON)?;
    }
    if !elsewhere.is_empty() {
        notes.push(format!(
            "The local-path volumes of other nodes or on shared file systems: {}. They work where they are, but \
             their directories are no longer deleted with their PVCs.",
            elsewhere.join(", ")
        ));
    }
    let paths = custom_paths(objects);
    if !paths.is_empty() {
        notes.push(format!(
            "The local-path provisioner's directories: {}. Copied and new volumes are in {}: to keep them on another \
             disk, pass a --data-dir on it.",
            Vec::from_iter(paths).join(", "),
            data_dir.join(DIRECTORY).display()
        ));
    }
    replace_provisioner(objects)?;
    Ok(volumes)
}

/// The directories that the provisioner was configured with instead of its default.
fn custom_paths(objects: &Objects) -> BTreeSet<String> {
    let mut paths = BTreeSet::new();
    for map in objects.list("", "ConfigMap").iter().filter(|map| map.name() == "local-path-config") {
        let config =
            Value::from_json(map.json().view::<ConfigMap>().data().entry("config.json").text().as_bytes())
                .unwrap_or_default();
        let classes = config["storageClassConfigs"].as_object().into_iter().flat_map(|all| all.values());
        for config in classes.chain([&config]) {
            let nodes = config["nodePathMap"].as_array().into_iter().flatten();
            let named = nodes.flat_map(|node| node["paths"].as_array().into_iter().flatten());
            paths.extend(
                named.chain([&config["sharedFileSystemPath"]]).filter_map(Value::as_str).map(str::to_owned),
            );
        }
    }
    paths.retain(|path| !path.is_empty() && !DEFAULT_PATHS.contains(&path.as_str()));
    paths
}

/// Whether a StorageClass uses the local-path provisioner.
pub(crate) fn has_class(objects: &Objects) -> bool {
    objects.list("storage.k8s.io", "StorageClass").iter().any(is_local_path)
}

fn is_local_path(class: &AnyObject) -> bool {
    class.json().view::<StorageClass>().provisioner() == LOCAL_PATH
}

fn replace_provisioner(objects: &mut Objects) -> Result<(), Error> {
    let mut classes = objects.list("storage.k8s.io", "StorageClass");
    classes.retain(is_local_path);
    for class in &mut classes {
        class
            .json_mut()
            .view_mut::<StorageClass>()
            .set(StorageClass::PROVISIONER, LOCAL_PROVISIONER)
            .set(StorageClass::VOLUME_BINDING_MODE, VolumeBindingMode::WaitForFirstConsumer);
        objects.put(class, REASON)?;
    }
    for deployment in objects.list(APPS, "Deployment") {
        if !classes.is_empty() && deployment.name() == "local-path-provisioner" {
            objects.remove(APPS, "Deployment", deployment.namespace(), deployment.name(), REASON);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn the_volumes_of_this_node_are_copied() {
        let volume = |name: &str, node: &str| {
            let term = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
            json!({"apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": {"name": name, "annotations": {PROVISIONED_BY: LOCAL_PATH}},
                "spec": {"hostPath": {"path": "/storage"}, "claimRef": {"namespace": "n", "name": name},
                    "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
                "status": {"phase": "Bound"}})
        };
        let node = AnyObject::from_json(json!({"metadata": {"name": "one", "labels": {HOSTNAME: "host"}}}));
        let directory = tempfile::tempdir().unwrap();
        let (root, mut notes) = (Root::new(directory.path()), Vec::new());
        let mut objects = Objects::of(&[volume("here", "one"), volume("there", "two")]);
        let error = adopt(&mut objects, &node, (&root, Path::new("/data")), &mut notes).unwrap_err();
        assert!(error.to_string().contains("the volume of n/here, is missing"), "{error}");

        std::fs::create_dir(root.join("/storage")).unwrap();
        let volumes = adopt(&mut objects, &node, (&root, Path::new("/data")), &mut notes).unwrap();
        assert_eq!(volumes.iter().map(|volume| &volume.from).collect::<Vec<_>>(), [&root.join("/storage")]);
        assert!(notes[0].contains(": n/there."), "{notes:?}");
        assert_eq!(objects.describe_changes(), "Edit PersistentVolume here\n");
        let here = objects.get("", "PersistentVolume", "", "here").unwrap();
        assert_eq!(here.annotations().get(IGNORE_FS_GROUP), Some("true"));
        let spec = &here.json()["spec"];
        let term = &spec["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
        expect![[r#"null "/data/kubelet/local-volumes/here" ["host"]"#]].assert_eq(&format!(
            "{} {} {}",
            spec["hostPath"], spec["local"]["path"], term["matchExpressions"][0]["values"]
        ));
    }
}
