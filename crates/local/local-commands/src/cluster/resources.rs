//! Whether this machine has the memory, CPUs and disk space for more nodes, checked before anything is created.
//!
//! A node's size is a limit and not a reservation, so the sizes of all nodes may add up to more than the machine has.
//! What must be free is the memory that the nodes need when idle.

use anyhow::{Context, Result, ensure};
use isopod_cli::output::size;
use isopod_local_cluster::{NodeSize, NodeSpec};
use nix::sys::statvfs::statvfs;
use std::path::Path;

/// Free memory needed to start a node, with room for its peak at startup.
const NODE_MEMORY_BYTES: u64 = 64 << 20;
/// Free disk space needed to start a node: its store, certificates and logs.
const NODE_DISK_BYTES: u64 = 64 << 20;

/// Fails unless the filesystem of `path`, which need not exist yet, has `bytes` free for `purpose`.
pub(crate) fn require_disk(path: &Path, bytes: u64, purpose: &str) -> Result<()> {
    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let stats = statvfs(existing).with_context(|| format!("failed to inspect {}", existing.display()))?;
    let free = stats.blocks_available().saturating_mul(stats.fragment_size());
    // Some network and FUSE filesystems report no size.
    ensure!(
        free >= bytes || stats.blocks() == 0,
        "not enough disk space for {purpose}: {} is needed, and {} has {} free",
        size(bytes),
        existing.display(),
        size(free)
    );
    Ok(())
}

/// Fails unless `count` more nodes can start, with their files in `directory`.
pub(super) fn require_room(directory: &Path, count: usize) -> Result<()> {
    require_memory(count)?;
    require_disk(directory, NODE_DISK_BYTES * count as u64, &nodes(count))
}

/// Fails unless `count` nodes that exist can start.
pub(super) fn require_memory(count: usize) -> Result<()> {
    let needed = NODE_MEMORY_BYTES * count as u64;
    if let Some(MachineMemory { available_bytes, .. }) = MachineMemory::of_machine() {
        ensure!(
            available_bytes >= needed,
            "not enough memory for {}: {} is needed, and {} is available",
            nodes(count),
            size(needed),
            size(available_bytes)
        );
    }
    Ok(())
}

fn nodes(count: usize) -> String {
    if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") }
}

/// Fails if a node of this size would report more capacity than the machine has.
pub(super) fn require_size(node: &NodeSpec) -> Result<()> {
    let (NodeSize { cpu_millis, memory_bytes }, node) = (node.size, &node.name);
    if let Some((bytes, MachineMemory { total_bytes, .. })) = memory_bytes.zip(MachineMemory::of_machine()) {
        ensure!(
            bytes <= total_bytes,
            "not enough memory for node {node}: the node's limit is {}, but this machine has {}",
            size(bytes),
            size(total_bytes)
        );
    }
    let cpus = nix::sched::sched_getaffinity(nix::unistd::Pid::from_raw(0))
        .map(|set| (0..nix::sched::CpuSet::count()).filter(|cpu| set.is_set(*cpu) == Ok(true)).count());
    if let Some((millis, cpus)) = cpu_millis.zip(cpus.ok()) {
        ensure!(
            millis as usize <= cpus * 1000,
            "not enough CPUs for node {node}: the node's limit is {}, but this machine has {cpus}",
            f64::from(millis) / 1000.0
        );
    }
    Ok(())
}

/// The memory of the machine, or of the container that this process is in.
#[derive(Debug, PartialEq, Eq)]
struct MachineMemory {
    total_bytes: u64,
    /// Without swapping; includes the page cache.
    available_bytes: u64,
}

impl MachineMemory {
    fn of_machine() -> Option<Self> {
        Self::read(|path| std::fs::read_to_string(path).ok())
    }

    /// Clusters leave the cgroup of the command, so only the limit at the root of the cgroup namespace counts.
    fn read(read: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let field = |text: &str, name: &str| {
            let mut lines = text.lines().map(str::split_whitespace);
            lines
                .find_map(|mut words| words.next().filter(|key| *key == name).and(words.next())?.parse().ok())
        };
        let meminfo = read("/proc/meminfo")?;
        let (total_kib, available_kib): (u64, u64) =
            (field(&meminfo, "MemTotal:")?, field(&meminfo, "MemAvailable:")?);
        let v2 = || {
            let limit = read("/sys/fs/cgroup/memory.max")?.trim().parse::<u64>().ok();
            limit.zip(field(&read("/sys/fs/cgroup/memory.stat")?, "anon"))
        };
        let v1 = || {
            let stat = read("/sys/fs/cgroup/memory/memory.stat")?;
            field(&stat, "hierarchical_memory_limit").zip(field(&stat, "total_rss"))
        };
        let (limit, used) = v2().or_else(v1).unwrap_or((u64::MAX, 0));
        Some(Self {
            total_bytes: limit.min(total_kib << 10),
            available_bytes: limit.saturating_sub(used).min(available_kib << 10),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_capped_by_the_cgroup_limit() {
        let meminfo = ("/proc/meminfo", "MemTotal:  8 kB\nMemFree: 1 kB\nMemAvailable:  4 kB\n");
        let (v2_limit, v2_stat) =
            ("/sys/fs/cgroup/memory.max", ("/sys/fs/cgroup/memory.stat", "anon 1000\n"));
        let v1 = ("/sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit 6000\ntotal_rss 5000\n");
        for (files, total_bytes, available_bytes) in [
            (&[meminfo][..], 8192, 4096),
            (&[meminfo, (v2_limit, "max\n"), v2_stat], 8192, 4096),
            (&[meminfo, (v2_limit, "3000\n"), v2_stat], 3000, 2000),
            (&[meminfo, v1], 6000, 1000),
        ] {
            let read = |path: &str| files.iter().find(|file| file.0 == path).map(|file| file.1.to_owned());
            assert_eq!(
                MachineMemory::read(read),
                Some(MachineMemory { total_bytes, available_bytes }),
                "{files:?}"
            );
        }
    }

    #[test]
    fn disk_space_of_a_missing_directory_is_checked_on_its_ancestor() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("a/b");
        require_disk(&path, 1, "a byte").expect("room");
        let error = require_disk(&path, u64::MAX, "everything").expect_err("no room").to_string();
        assert!(error.contains(&format!("and {} has", directory.path().display())), "{error}");
    }
}
