//! Moves the volumes of Rancher's local-path provisioner to the built-in one.
//!
//! Their directories are copied, not used in place: the source must stay as it was, and k3s' uninstaller deletes them.

use std::path::{Path, PathBuf};

use isopod_api::{Object, json};

use crate::addons::{APPS, LOCAL_PROVISIONER};
use crate::error::Error;
use crate::objects::Objects;
use crate::root::Root;

const LOCAL_PATH: &str = "rancher.io/local-path";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// Where the kubelet keeps these volumes, in the data directory.
pub(crate) const DIRECTORY: &str = "kubelet/local-volumes";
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

/// Whether the PV's node affinity names this Node, by its host name label or its name.
fn is_on(volume: &Object, node: &Object) -> bool {
    let term = &volume.0["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
    let value = term["matchExpressions"][0]["values"][0].as_str();
    let value = value.or(term["matchFields"][0]["values"][0].as_str());
    value.is_some_and(|value| value == node.name() || Some(value) == node.label(HOSTNAME))
}

/// Rewrites the PVs on `node` and the StorageClasses, and returns the directories to copy into `data_dir`.
pub(crate) fn adopt(
    objects: &mut Objects,
    node: &Object,
    (root, data_dir): (&Root, &Path),
    notes: &mut Vec<String>,
) -> Result<Vec<Volume>, Error> {
    let (mut volumes, mut elsewhere) = (Vec::new(), Vec::new());
    for mut volume in objects.list("", "PersistentVolume") {
        if volume.annotation(PROVISIONED_BY) != Some(LOCAL_PATH) {
            continue;
        }
        let name = volume.name().to_owned();
        let claim = |field| volume.str_at(&["spec", "claimRef", field]);
        let label = match claim("name") {
            "" => name.clone(),
            claimed => format!("{}/{claimed}", claim("namespace")),
        };
        let paths = [volume.str_at(&["spec", "hostPath", "path"]), volume.str_at(&["spec", "local", "path"])];
        let Some(path) = paths.into_iter().find(|path| !path.is_empty()).filter(|_| is_on(&volume, node))
        else {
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
                bytes: isopod_local_snapshot::measure_tree(&from)?,
                from,
                to: to.clone(),
            });
        } else if volume.str_at(&["status", "phase"]) == "Bound" {
            return Err(Error::Refused(format!(
                "{}, the volume of {label}, is missing: mount its disk, or create the directory to continue with an \
                 empty volume",
                from.display()
            )));
        }
        let on_node = json!({"key": HOSTNAME, "operator": "In", "values": [node.label(HOSTNAME).unwrap_or(node.name())]});
        volume.remove(&["spec", "hostPath"]);
        volume.set(&["spec", "local"], json!({"path": to.display().to_string()}));
        volume.set(
            &["spec", "nodeAffinity", "required", "nodeSelectorTerms"],
            json!([{"matchExpressions": [on_node]}]),
        );
        volume.set(&["metadata", "annotations", PROVISIONED_BY], LOCAL_PROVISIONER);
        objects.put(&volume, REASON)?;
    }
    if !elsewhere.is_empty() {
        notes.push(format!(
            "The local-path volumes of other nodes or on shared file systems: {}. They work where they are, but \
             their directories are no longer deleted with their PVCs.",
            elsewhere.join(", ")
        ));
    }
    replace_provisioner(objects)?;
    Ok(volumes)
}

fn replace_provisioner(objects: &mut Objects) -> Result<(), Error> {
    let mut classes = objects.list("storage.k8s.io", "StorageClass");
    classes.retain(|class| class.str_at(&["provisioner"]) == LOCAL_PATH);
    for class in &mut classes {
        class.set(&["provisioner"], LOCAL_PROVISIONER);
        class.set(&["volumeBindingMode"], "WaitForFirstConsumer");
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
        let node = Object(json!({"metadata": {"name": "one", "labels": {HOSTNAME: "host"}}}));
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
        let spec = &objects.get("", "PersistentVolume", "", "here").unwrap().0["spec"];
        let term = &spec["nodeAffinity"]["required"]["nodeSelectorTerms"][0];
        expect![[r#"null "/data/kubelet/local-volumes/here" ["host"]"#]].assert_eq(&format!(
            "{} {} {}",
            spec["hostPath"], spec["local"]["path"], term["matchExpressions"][0]["values"]
        ));
    }
}
