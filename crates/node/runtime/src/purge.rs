//! Removes all runtime state while no server is running. Used by `down` and by test cleanup.

use std::path::Path;

use crate::containers::unmount_all;
use crate::images::remove_tree;
use crate::netns;
use crate::record::{ContainerRecord, FILES, SandboxRecord, bundles, directories, load};
use crate::shim_process::{kill_shims, shim_pids};
use crate::snapshot::unmount;
use isopod_shim::cgroup::Cgroups;
use isopod_shim::error::Error;
use isopod_shim::protocol::USERNS;

/// Kills all containers and shims of the runtime with these directories, unmounts its mounts, and removes its cgroups,
/// state and data. No server may be using the directories.
pub fn purge(root: &Path, state: &Path) -> Result<(), Error> {
    stop_all(root, state)?;
    remove_tree(root)
}

/// As [`purge`], but images stay, and so do the records that tell how containers have ended.
pub fn stop_all(root: &Path, state: &Path) -> Result<(), Error> {
    let cgroups = Cgroups::of_runtime(state)?;
    // A failure to remove one must not stop the removal of the others.
    let mut failed = Ok(());
    if root.join("containers").exists() {
        for dir in directories(&root.join("containers"))? {
            if let Ok((record, _)) = load::<ContainerRecord, isopod_cri::v1::ContainerConfig>(&dir) {
                cgroups.kill(&record.cgroup);
                failed = failed.and(cgroups.remove(&record.cgroup));
            }
            unmount_all(&dir)?;
        }
    }
    shim_pids(root, state).into_iter().for_each(|shim| cgroups.kill_untracked(shim));
    // The shims must exit before their mounts are removed.
    kill_shims(root, state);
    failed = failed.and(cgroups.remove_namespaces());
    if root.join("sandboxes").exists() {
        for dir in directories(&root.join("sandboxes"))? {
            let loaded = load::<SandboxRecord, isopod_cri::v1::PodSandboxConfig>(&dir);
            if let Ok((record, _)) = loaded {
                failed = failed.and(cgroups.remove(&format!("/isopod/{}", record.id)));
                failed = failed.and(netns::unpin(&netns::host_path(&record.id)));
            }
        }
    }
    for entry in std::fs::read_dir(state.join("netns")).into_iter().flatten().flatten() {
        unmount(&entry.path())?;
    }
    if state.join("s").exists() {
        for dir in directories(&state.join("s"))? {
            let id = dir.file_name().unwrap_or_default().to_string_lossy();
            failed = failed.and(netns::unpin(&netns::host_path(&id)));
            unmount(&dir.join("shm"))?;
            unmount(&dir.join(USERNS))?;
        }
    }
    for bundle in directories(&bundles(state)).unwrap_or_default() {
        isopod_shim::run_poststop(&bundle.file_name().unwrap_or_default().to_string_lossy(), &bundle);
    }
    unmount(&bundles(state))?;
    for dir in directories(&root.join("containers")).unwrap_or_default() {
        for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
            if !FILES.iter().any(|name| entry.file_name() == *name) {
                // A failed disk must be unmounted to be repaired. The files go with the container, as after a power failure.
                remove_tree(&entry.path()).unwrap_or_else(|e| tracing::warn!("{e}"));
            }
        }
    }
    remove_tree(state)?;
    // Shared with other runtimes on this host, so the last one removes them.
    for group in ["/isopod", isopod_shim::protocol::CGROUP] {
        cgroups.remove_if_unused(group);
    }
    failed
}
