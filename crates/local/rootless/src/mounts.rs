//! Gives a new mount namespace private, writable replacements for the host paths that a node writes.
//!
//! Mounts of the host cannot be removed in a user namespace, so they are covered. Nothing propagates to the host.

use crate::ROOTLESS_RUN_DIR;
use anyhow::{Context, Result, ensure};
use isopod_host::cgroups::CGROUP_MOUNT;
use nix::mount::{MsFlags, mount};
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;

/// Entries of the host's `/run` that stay visible: XDG runtime directories and removable disks. The sockets of system
/// services do not, or the node would try to configure logind and firewalld.
const KEPT_IN_RUN: [&str; 2] = ["user", "media"];
const NONE: Option<&str> = None;

/// `state` gets the directories that replace `/var/log` and `/var/lib/kubelet`.
pub(super) fn set_up(state: &Path, has_cgroup: bool) -> Result<()> {
    cover(Path::new("/run"), &KEPT_IN_RUN.map(OsString::from))?;
    create_dir(Path::new(ROOTLESS_RUN_DIR))?;

    // /var/lib/kubelet may not exist, and only root can create it.
    let (lib, kubelet) = (Path::new("/var/lib"), Path::new("/var/lib/kubelet"));
    let entries = fs::read_dir(lib).context("failed to list /var/lib")?.flatten();
    cover(lib, &entries.map(|entry| entry.file_name()).filter(|name| name != "kubelet").collect::<Vec<_>>())?;
    create_dir(kubelet)?;
    // A hostPath volume that was created there would lose its data with the namespace.
    let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
    mount(NONE, lib, NONE, read_only, NONE).context("failed to make /var/lib read-only")?;

    for (name, target) in [("kubelet", kubelet), ("log", Path::new("/var/log"))] {
        ensure!(state.is_dir(), "the data directory of a rootless cluster cannot be in /run or /var/log");
        create_dir(&state.join(name))?;
        bind(&state.join(name), target)?;
    }
    ensure!(state.is_dir(), "the data directory of a rootless cluster cannot be in /var/log");
    if has_cgroup {
        // The kernel does not mount a filesystem directly on itself.
        mount_new("tmpfs", Path::new(CGROUP_MOUNT), NONE)?;
        mount_new("cgroup2", Path::new(CGROUP_MOUNT), NONE)?;
    }
    // As under systemd, for the mount propagation of volumes.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SHARED, NONE).context("failed to make mounts shared")
}

/// Covers a directory with a tmpfs in which its entries `kept` appear again.
fn cover(directory: &Path, kept: &[OsString]) -> Result<()> {
    let covered = File::open(directory).with_context(|| format!("failed to open {}", directory.display()))?;
    mount_new("tmpfs", directory, Some("mode=755"))?;
    for name in kept {
        let source = Path::new(&format!("/proc/self/fd/{}", covered.as_raw_fd())).join(name);
        let target = directory.join(name);
        // It is missing, or the user has no access to it.
        let Ok(metadata) = source.symlink_metadata() else { continue };
        let created = if metadata.is_symlink() {
            fs::read_link(&source).and_then(|to| std::os::unix::fs::symlink(to, &target))
        } else if metadata.is_dir() {
            fs::create_dir(&target)
        } else {
            fs::write(&target, "")
        };
        created.with_context(|| format!("failed to create {}", target.display()))?;
        // One with unbindable mounts below it stays empty.
        if !metadata.is_symlink()
            && let Err(error) = bind(&source, &target)
        {
            tracing::warn!("{error:#}");
        }
    }
    Ok(())
}

pub(super) fn bind(source: &Path, target: &Path) -> Result<()> {
    mount(Some(source), target, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)
        .with_context(|| format!("failed to bind-mount {}", target.display()))
}

fn mount_new(kind: &str, target: &Path, options: Option<&str>) -> Result<()> {
    mount(Some(kind), target, Some(kind), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, options)
        .with_context(|| format!("failed to mount {kind} on {}", target.display()))
}

fn create_dir(path: &Path) -> Result<()> {
    fs::create_dir_all(path).with_context(|| format!("failed to create {}", path.display()))
}
