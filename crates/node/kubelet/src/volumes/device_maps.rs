//! Releases what upstream's kubelet set up for a pod's raw block volumes before isopod took the node over.
//!
//! Upstream bind-mounts the device at a path named after the volume and the pod, and holds it open with a loop device.
//! Either would keep a driver from detaching the volume. Both stay while the pod runs, so that upstream's kubelet can
//! take the node back.
//!
//! The tests use files in upstream's layout, and not upstream's kubelet.

use std::fs;
use std::path::{Path, PathBuf};

use super::{Error, block_device, mounts};
use crate::blocking;
use crate::fs_error::FsError;

/// The bind mounts that exist for a pod, resolved.
fn of_pod(data_dir: &Path, uid: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for (in_pod, plugin, last) in [
        ("kubernetes.io~csi", "kubernetes.io/csi", "dev"),
        ("kubernetes.io~local-volume", "kubernetes.io~local-volume", ""),
    ] {
        let volumes = fs::read_dir(data_dir.join("pods").join(uid).join("volumeDevices").join(in_pod));
        for volume in volumes.into_iter().flatten().flatten() {
            let dir = data_dir.join("plugins").join(plugin).join("volumeDevices").join(volume.file_name());
            found.extend(dir.join(last).join(uid).canonicalize().ok());
        }
    }
    found
}

/// The loop devices that have this backing file.
fn loop_devices(backing: &Path) -> Vec<String> {
    let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let matching = devices.filter(|device| {
        let file = fs::read_to_string(device.path().join("loop/backing_file"));
        file.is_ok_and(|file| Path::new(file.trim_end().trim_end_matches(" (deleted)")) == backing)
    });
    matching.map(|device| format!("/dev/{}", device.file_name().display())).collect()
}

/// Detaches the pod's loop devices, and removes its bind mounts.
pub(super) async fn release(data_dir: &Path, uid: &str) -> Result<(), Error> {
    for map in of_pod(data_dir, uid) {
        for device in loop_devices(&map) {
            block_device::run_checked("losetup", &["-d", &device]).await?;
        }
        blocking::run(move || {
            mounts::unmount_below(&map)?;
            fs::remove_file(&map).map_err(FsError::remove(&map))?;
            // Other pods may still have the volume.
            let _ = map.parent().map(fs::remove_dir);
            Ok::<_, Error>(())
        })
        .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Needs root, as the kubelet does.
    #[tokio::test]
    async fn upstreams_loop_device_and_bind_mount_are_released() {
        let tmp = tempfile::tempdir().unwrap();
        let data = tmp.path().canonicalize().unwrap();
        let disk = data.join("disk");
        fs::write(&disk, [0; 4096]).unwrap();
        for (link, map) in [
            ("kubernetes.io~csi/pv", "kubernetes.io/csi/volumeDevices/pv/dev/uid"),
            ("kubernetes.io~local-volume/pv", "kubernetes.io~local-volume/volumeDevices/pv/uid"),
        ] {
            let (link, map) =
                (data.join("pods/uid/volumeDevices").join(link), data.join("plugins").join(map));
            for path in [&link, &map] {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
            }
            std::os::unix::fs::symlink(&disk, &link).unwrap();
            fs::write(&map, "").unwrap();
            mounts::bind(&disk, &map).unwrap();
            block_device::run_checked("losetup", &["-f", map.to_str().unwrap()]).await.unwrap();
            release(&data, "other").await.unwrap();
            let held = loop_devices(&map).len();
            release(&data, "uid").await.unwrap();
            assert_eq!(held, 1);
            assert!(!map.parent().unwrap().exists() && disk.exists());
            // The kernel detaches it once nobody, such as udev, has it open.
            let is_detached = || {
                std::process::Command::new("losetup").arg("-j").arg(&disk).output().unwrap().stdout.is_empty()
            };
            isopod_testkit::eventually("detached", std::time::Duration::from_secs(20), is_detached).unwrap();
        }
    }
}
