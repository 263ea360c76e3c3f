//! Measures the eviction signals: how much of each resource the node has left.
//!
//! Unlike upstream, `memory.available` is the kernel's `MemAvailable`, so that reclaimable page cache causes no
//! eviction.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use isopod_cri::v1;
use isopod_kubelet_core::stored::Disks;
use isopod_kubelet_core::thresholds::{Observation, Observations, Signal};

use super::Context;
use crate::node::facts::{self, Disk};

fn observation(available: u64, capacity: u64) -> Observation {
    let number = |value| i64::try_from(value).unwrap_or(i64::MAX);
    Observation { available: number(available), capacity: number(capacity) }
}

/// Records free space and inodes. File systems without a fixed inode count report none, and never run out.
fn disk(out: &mut Observations, disk: Disk, [room, files]: [Signal; 2]) {
    if disk.capacity > 0 {
        out.insert(room, observation(disk.available, disk.capacity));
    }
    if disk.inodes > 0 {
        out.insert(files, observation(disk.inodes_free, disk.inodes));
    }
}

/// Observes all eviction signals, and returns the file system layout as well.
pub(super) async fn observe(cx: &Context) -> (Observations, Disks) {
    let mut out = Observations::new();
    // Available memory, as the kernel's working set accounting has it.
    if let Some(memory) = facts::memory() {
        out.insert(Signal::MemoryAvailable, observation(memory.available, memory.capacity));
    }
    if let Some((limit, used)) = cx.cgroups.memory_of_pods() {
        out.insert(Signal::AllocatableMemoryAvailable, observation(limit.saturating_sub(used), limit));
    }
    if let Some((used, max)) = pids() {
        out.insert(Signal::PidAvailable, observation(max.saturating_sub(used), max));
    }
    let own = &cx.config.data_dir;
    disk(&mut out, facts::disk(own), [Signal::NodefsAvailable, Signal::NodefsInodesFree]);
    let Ok(info) = cx.images.service.image_fs_info(v1::ImageFsInfoRequest {}).await else {
        return (out, Disks::Shared);
    };
    let first = |list: &[v1::FilesystemUsage]| Some(list.first()?.fs_id.clone()?.mountpoint);
    let images = first(&info.image_filesystems).unwrap_or_else(|| "/".to_owned());
    let images = Path::new(&images);
    disk(&mut out, facts::disk(images), [Signal::ImagefsAvailable, Signal::ImagefsInodesFree]);
    let containers = first(&info.container_filesystems);
    (out, disks(own, images, containers.as_deref().map(Path::new)))
}

fn disks(own: &Path, images: &Path, containers: Option<&Path>) -> Disks {
    let device = |path: &Path| std::fs::metadata(path).map(|data| data.dev()).ok();
    let node = device(own);
    match (device(images) == node, containers.map(device)) {
        (true, _) => Disks::Shared,
        (false, Some(found)) if found == node => Disks::ImagesAlone,
        (false, _) => Disks::Images,
    }
}

/// The current and the maximum number of PIDs.
fn pids() -> Option<(u64, u64)> {
    Some((facts::pids_used()?, facts::pids_max()?))
}
