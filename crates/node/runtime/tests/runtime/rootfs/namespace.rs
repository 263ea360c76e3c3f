//! The mount namespaces in which containers are created. Needs Linux 6.8, whose mount IDs are never reused.

use std::fs;
use std::path::Path;
use std::process::Command;

use isopod_cri::v1::*;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::host::{self, Cgroups};
use super::observe::assert_same;
use super::{Pod, SLEEP, bidirectional, from_host, privileged, with_mount_identities};
use crate::support::container;
use crate::userns::with_users;

const NONE: Option<&str> = None;
/// The crowded host has 2 to this power more mounts.
const DOUBLINGS: u32 = 13;

/// Mounts a tree into itself until it has 2 to the power of [`DOUBLINGS`] mounts.
fn crowd(dir: &Path) {
    host::tmpfs(dir);
    mount(NONE, dir, NONE, MsFlags::MS_PRIVATE, NONE).unwrap();
    for round in 0..DOUBLINGS {
        let target = dir.join(round.to_string());
        fs::create_dir(&target).unwrap();
        mount(Some(dir), &target, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE).unwrap();
    }
}

/// The ID of a new mount, which counts the mounts that the machine has created or copied.
fn mounts_so_far(dir: &Path) -> u64 {
    const UNIQUE_MOUNT_ID: u32 = 0x4000;
    host::tmpfs(dir);
    let found = statx(CWD, dir, AtFlags::empty(), StatxFlags::from_bits_retain(UNIQUE_MOUNT_ID)).unwrap();
    umount2(dir, MntFlags::MNT_DETACH).unwrap();
    assert_ne!(found.stx_mask & UNIQUE_MOUNT_ID, 0, "the kernel has no unique mount IDs");
    found.stx_mnt_id
}

fn add_hook(pod: &Pod, id: &str) {
    let path = pod.node.config.state.join("c").join(id).join("config.json");
    let mut spec: serde_json::Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    spec["hooks"] = serde_json::json!({"createContainer": [{"path": "/bin/true"}]});
    fs::write(path, spec.to_string()).unwrap();
}

#[test]
fn only_a_container_with_hooks_copies_the_mounts_of_the_host() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        crowd(&pod.path("crowd"));
        fs::create_dir(pod.path("volume")).unwrap();
        let volume = pod.volume("volume", "/volume");
        let plain = ContainerConfig { mounts: vec![volume.clone()], ..container("main", SLEEP) };
        let mut copying = Vec::new();
        'kinds: for (kind, config) in [
            ("plain", plain.clone()),
            ("checked", with_mount_identities(plain.clone())),
            ("bidirectional", privileged(vec![bidirectional(volume)])),
            ("users", plain.clone()),
            ("hooks", plain),
        ] {
            // Other tests create mounts too.
            for attempt in 0..3 {
                // Without options it shares a PID namespace, whose init process has a mount namespace too.
                let mut sandbox = pod.node.sandbox(&format!("{kind}{attempt}"));
                if kind == "users" {
                    sandbox = with_users(sandbox, |_| {});
                }
                let before = mounts_so_far(&pod.path("probe"));
                let id = pod.node.create(&pod.node.run_sandbox(&sandbox).await, config.clone()).await;
                if kind == "hooks" {
                    add_hook(&pod, &id);
                }
                pod.start(&id).await.unwrap();
                if mounts_so_far(&pod.path("probe")) - before < 1 << DOUBLINGS {
                    continue 'kinds;
                }
            }
            copying.push(kind);
        }
        assert_eq!(copying, ["hooks"]);
    });
}

#[test]
fn checked_volumes_propagate_as_each_asks_in_a_container_with_hooks() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        fs::create_dir(pod.path("volume")).unwrap();
        let volume = |target: &str| pod.volume("volume", target);
        let mounts = vec![volume("/none"), from_host(volume("/slave")), bidirectional(volume("/shared"))];
        let id = pod.create(with_mount_identities(privileged(mounts))).await;
        add_hook(&pod, &id);
        let before = pod.host();
        pod.start(&id).await.unwrap();
        assert_same("the host", &before, &pod.host());
        let script =
            "for v in none slave shared; do busybox mkdir /$v/$v; mount -t tmpfs t /$v/$v; : > /$v/$v/f; done
            for v in none slave shared; do test -e /$v/shared/f && echo $v; done";
        assert_eq!(pod.node.exec(&id, script).await.0, "slave\nshared\n");
        let on_host = ["none", "slave", "shared"].map(|name| pod.path(&format!("volume/{name}/f")).exists());
        assert_eq!(on_host, [false, false, true]);
    });
}

#[test]
fn a_pod_keeps_no_other_filesystem_of_the_host_busy() {
    host::run(Cgroups::Machine, async {
        // Below a private mount, so that the unmount reaches no copy.
        mount(NONE, "/dev/shm", NONE, MsFlags::MS_PRIVATE, NONE).unwrap();
        let disk = Path::new("/dev/shm/disk");
        host::tmpfs(disk);
        let watcher = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).unwrap();
        watcher.add_watch(disk, AddWatchFlags::IN_DELETE_SELF).unwrap();
        let pod = Pod::new().await;
        let id = pod.create(container("main", SLEEP)).await;
        pod.start(&id).await.unwrap();
        umount2(disk, MntFlags::empty()).unwrap();
        // The event comes with the end of the filesystem's last mount in any namespace.
        let is_released = || {
            let events = watcher.read_events().unwrap_or_default();
            events.iter().any(|event| event.mask.contains(AddWatchFlags::IN_UNMOUNT))
        };
        pod.node.until("the filesystem is released", is_released).await;
    });
}

/// snapd pins mount namespaces in `/run`, which agents mount.
#[test]
fn a_volume_may_contain_a_pinned_mount_namespace() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        let pins = pod.path("volume/pins");
        host::tmpfs(&pins);
        mount(NONE, &pins, NONE, MsFlags::MS_PRIVATE, NONE).unwrap();
        fs::write(pins.join("mnt"), "file\n").unwrap();
        // Only a newer namespace can be pinned, and some kernels number them per CPU.
        let pin = |cpu: usize| {
            let mut command = Command::new("taskset");
            command.args(["-c", &cpu.to_string(), "unshare"]).arg(format!("--mount={}/mnt", pins.display()));
            command.arg("true").output().unwrap().status.success()
        };
        assert!((0..1024).any(pin));
        let users = pod.node.run_sandbox(&with_users(pod.node.sandbox("users"), |_| {})).await;
        let volume = pod.volume("volume", "/volume");
        let plain = ContainerConfig { mounts: vec![volume.clone()], ..container("main", SLEEP) };
        for config in [plain.clone(), with_mount_identities(plain.clone())] {
            for sandbox in [&pod.sandbox, &users] {
                let id = pod.node.create(sandbox, config.clone()).await;
                pod.start(&id).await.unwrap();
                assert_eq!(pod.node.exec(&id, "ls /volume/pins").await.0, "mnt\n");
            }
        }
        // Inside another shared volume, both still propagate to the host.
        let outer = bidirectional(pod.volume("outer", "/outer"));
        let id =
            pod.create(privileged(vec![outer, bidirectional(pod.volume("volume", "/outer/volume"))])).await;
        let before = pod.host();
        pod.start(&id).await.unwrap();
        assert_same("the host", &before, &pod.host());
        let publish =
            "for v in /outer/v /outer/volume/v; do busybox mkdir $v; mount -t tmpfs t $v; : > $v/f; done";
        pod.node.exec(&id, publish).await;
        assert!(pod.path("outer/v/f").exists() && pod.path("volume/v/f").exists());
    });
}

#[test]
fn unmounting_a_root_filesystem_does_not_sync_the_data_directory() {
    host::run(Cgroups::Machine, async {
        let pod = Pod::new().await;
        let id = pod.create(container("main", SLEEP)).await;
        let table = isopod_host::mounts::read().unwrap();
        let rootfs = table.iter().find(|mount| mount.point.ends_with(format!("{id}/rootfs"))).unwrap();
        // Newer kernels list it as `fsync=volatile`.
        let is_volatile = rootfs.options.iter().any(|option| option.ends_with("volatile"));
        assert_eq!(is_volatile, rootfs.fs_type == "overlay", "{rootfs:?}");
    });
}
