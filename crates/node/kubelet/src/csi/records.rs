//! On-disk records of CSI volumes in upstream's layout: `vol_data.json` next to the directory that a driver mounts.
//!
//! A record is written before the driver is called and removed after the driver has undone its work, so every possible
//! mount can be found.
//!
//! For a raw block volume, upstream's kubelet gives the pod a symlink to the device instead of a record. It stands for the
//! volume's staging record, and is kept so that upstream's kubelet can take the node back.
//!
//! Upstream holds a raw block volume open with a loop device. This kubelet holds a CSI volume open itself, so that
//! nodes need no loop devices, and does not hold a `local` one, since nothing detaches a local disk.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use isopod_api::json;

const DATA: &str = "vol_data.json";
const PLUGIN: &str = "kubernetes.io~csi";

/// The on-disk record that is needed to unmount a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) driver: String,
    pub(super) handle: String,
    /// Name of the PersistentVolume or of the inline volume.
    pub(super) name: String,
    /// An ephemeral inline volume, which is never staged.
    pub(super) ephemeral: bool,
    /// The volume requires attachment.
    pub(super) attached: bool,
    /// A raw block volume.
    pub(super) block: bool,
}

impl Record {
    /// The volume's name in the node status.
    pub(super) fn unique_name(&self) -> String {
        isopod_rules::csi_translation::unique_name(&self.driver, &self.handle)
    }

    /// The name of the volume's VolumeAttachment.
    pub(super) fn attachment(&self, node: &str) -> String {
        isopod_rules::csi_translation::attachment(&self.driver, &self.handle, node)
    }

    /// The directory of the staging record, and the staging path.
    pub(super) fn staging(&self, data_dir: &Path) -> (PathBuf, PathBuf) {
        let csi = plugin_dir(data_dir);
        if self.block {
            let devices = csi.join("volumeDevices");
            (devices.join(&self.name).join("data"), devices.join("staging").join(&self.name))
        } else {
            let directory = csi.join(&self.driver).join(isopod_rules::csi_translation::digest(&self.handle));
            (directory.clone(), directory.join("globalmount"))
        }
    }

    /// The directory of the pod's record, and the target path for publishing.
    pub(super) fn target(&self, data_dir: &Path, uid: &str) -> (PathBuf, PathBuf) {
        let pod = data_dir.join("pods").join(uid);
        if self.block {
            let published = plugin_dir(data_dir).join("volumeDevices/publish").join(&self.name).join(uid);
            (pod.join("volumeDevices").join(PLUGIN).join(&self.name), published)
        } else {
            let directory = pod.join("volumes").join(PLUGIN).join(&self.name);
            (directory.clone(), directory.join("mount"))
        }
    }

    /// Removes the per-volume directory above a raw block volume's staging record or target path, once it is empty.
    pub(super) fn remove_empty_parent(&self, path: &Path) {
        if let Some(parent) = path.parent().filter(|_| self.block) {
            let _ = fs::remove_dir(parent);
        }
    }

    /// Writes the record, creating the directory.
    pub(super) fn write(&self, directory: &Path, node: &str) -> io::Result<()> {
        if directory.is_symlink() {
            return Ok(());
        }
        fs::DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
        let text = json!({
            "attachmentID": self.attachment(node),
            "driverName": self.driver,
            "nodeName": node,
            "specVolID": self.name,
            "volumeHandle": self.handle,
            "volumeLifecycleMode": if self.ephemeral { "Ephemeral" } else { "Persistent" },
            "attachRequired": self.attached.to_string(),
            "volumeMode": if self.block { "Block" } else { "Filesystem" },
        });
        isopod_pki::write_private(&directory.join(DATA), text.to_string().as_bytes())
            .map_err(io::Error::other)
    }

    fn read(directory: &Path) -> Option<Self> {
        let bytes = fs::read(directory.join(DATA)).ok()?;
        let mut data: BTreeMap<String, String> = serde_json::from_slice(&bytes).ok()?;
        let mut take = |key: &str| data.remove(key).unwrap_or_default();
        let ephemeral = take("volumeLifecycleMode") == "Ephemeral";
        let record = Self {
            driver: take("driverName"),
            handle: take("volumeHandle"),
            name: take("specVolID"),
            ephemeral,
            // Upstream's kubelet writes neither of these keys.
            attached: !ephemeral && take("attachRequired") != "false",
            block: take("volumeMode") == "Block"
                || directory.ancestors().nth(2).is_some_and(|above| above.ends_with("volumeDevices")),
        };
        (!record.driver.is_empty() && !record.handle.is_empty()).then_some(record)
    }
}

/// Removes a record and the directories that become empty. Files that a driver left there are kept.
pub(super) fn remove(directory: &Path) -> io::Result<()> {
    if directory.is_symlink() {
        return fs::remove_file(directory);
    }
    ignore_missing(fs::remove_file(directory.join(DATA)))?;
    ignore_missing(fs::remove_dir(directory))
}

/// Removes a mount point that the driver should have removed, if it is empty.
pub(super) fn remove_place(place: &Path) -> io::Result<()> {
    match fs::symlink_metadata(place) {
        Ok(found) if found.is_dir() => ignore_missing(fs::remove_dir(place)),
        Ok(_) => ignore_missing(fs::remove_file(place)),
        Err(error) => ignore_missing(Err(error)),
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

fn plugin_dir(data_dir: &Path) -> PathBuf {
    data_dir.join("plugins/kubernetes.io/csi")
}

fn below(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok).map(|entry| entry.path()).collect()
}

/// All volumes that may be staged.
pub(super) fn staged(data_dir: &Path) -> Vec<Record> {
    let csi = plugin_dir(data_dir);
    let devices = below(&csi.join("volumeDevices")).into_iter().map(|volume| volume.join("data"));
    let drivers = below(&csi).into_iter().filter(|path| !path.ends_with("volumeDevices"));
    devices.chain(drivers.flat_map(|driver| below(&driver))).filter_map(|dir| Record::read(&dir)).collect()
}

/// All volumes that may be published, by the uid of the pod.
pub(super) fn published(data_dir: &Path) -> Vec<(String, Record)> {
    let pods = below(&data_dir.join("pods"));
    let uids = pods.iter().filter_map(|pod| pod.file_name()?.to_str());
    uids.flat_map(|uid| of_pod(data_dir, uid).into_iter().map(move |record| (uid.to_owned(), record)))
        .collect()
}

/// Volumes that may be published to a pod.
pub(super) fn of_pod(data_dir: &Path, uid: &str) -> Vec<Record> {
    let pod = data_dir.join("pods").join(uid);
    let mounted = below(&pod.join("volumes").join(PLUGIN));
    let devices =
        below(&pod.join("volumeDevices").join(PLUGIN)).into_iter().map(|entry| match entry.file_name() {
            Some(name) if entry.is_symlink() => {
                plugin_dir(data_dir).join("volumeDevices").join(name).join("data")
            }
            _ => entry,
        });
    mounted.into_iter().chain(devices).filter_map(|directory| Record::read(&directory)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_records_round_trip_at_upstreams_paths() {
        let tmp = tempfile::tempdir().unwrap();
        let data = tmp.path();
        let record =
            Record { driver: "d.io".into(), handle: "h/1".into(), name: "pv".into(), ..Record::default() };
        let inline = Record { ephemeral: true, name: "scratch".into(), ..record.clone() };
        let device = Record { block: true, attached: true, name: "raw".into(), ..record.clone() };
        for r in [&record, &device] {
            r.write(&r.staging(data).0, "n1").unwrap();
        }
        for r in [&record, &inline, &device] {
            r.write(&r.target(data, "uid").0, "n1").unwrap();
        }
        let mut found = staged(data);
        found.sort_by_key(|r| r.block);
        assert_eq!(found, [record.clone(), device.clone()]);
        assert_eq!(published(data).len(), 3);
        assert!(of_pod(data, "uid").contains(&inline) && of_pod(data, "other").is_empty());
        let target = record.target(data, "uid").1;
        assert!(target.ends_with("pods/uid/volumes/kubernetes.io~csi/pv/mount"), "{}", target.display());
        // What a driver leaves behind stays, and so does the record of it.
        fs::create_dir_all(target.join("data")).unwrap();
        assert!(remove_place(&target).is_err());
        fs::remove_dir(target.join("data")).unwrap();
        remove_place(&target).unwrap();
        remove(&record.target(data, "uid").0).unwrap();
        assert_eq!(of_pod(data, "uid").len(), 2);
    }

    #[test]
    fn upstream_records_count_as_attached() {
        let tmp = tempfile::tempdir().unwrap();
        let directory = plugin_dir(tmp.path()).join("volumeDevices/pv/data");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(DATA), r#"{"driverName":"d.io","specVolID":"pv","volumeHandle":"h"}"#)
            .unwrap();
        let found = staged(tmp.path());
        assert!(matches!(found[..], [Record { attached: true, block: true, .. }]), "{found:?}");
    }

    #[test]
    fn upstreams_symlink_to_a_raw_block_volume_is_the_pods_record() {
        let tmp = tempfile::tempdir().unwrap();
        let (driver, handle, name) = ("d.io".into(), "h".into(), "pv".into());
        let record = Record { driver, handle, name, block: true, attached: true, ephemeral: false };
        record.write(&record.staging(tmp.path()).0, "n1").unwrap();
        let (link, device) = record.target(tmp.path(), "uid");
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(&device, &link).unwrap();
        record.write(&link, "n1").unwrap();
        assert_eq!(fs::read_link(&link).unwrap(), device);
        assert_eq!(of_pod(tmp.path(), "uid"), [record]);
        remove(&link).unwrap();
        assert!(of_pod(tmp.path(), "uid").is_empty() && staged(tmp.path()).len() == 1);
    }
}
