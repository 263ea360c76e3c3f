//! The node's file systems on block devices, with the kernel's I/O counters of those devices.
//!
//! Unlike in cAdvisor, times are in seconds: it divides the kernel's milliseconds as if they were nanoseconds.

use std::collections::BTreeMap;
use std::path::Path;

use isopod_host::mounts::Mount;

use crate::node::facts::{self, Disk};

/// The types that are measured. `statvfs` could hang on a network file system.
const LOCAL_TYPES: [&str; 7] = ["btrfs", "ext2", "ext3", "ext4", "f2fs", "xfs", "zfs"];
const MILLISECOND: u64 = 1_000_000;

/// A column of `/proc/diskstats`, counted from the one after the device's name.
#[derive(Clone, Copy)]
pub(super) enum Counter {
    Reads,
    ReadsMerged,
    SectorsRead,
    ReadTime,
    Writes,
    WritesMerged,
    SectorsWritten,
    WriteTime,
    InProgress,
    IoTime,
    WeightedIoTime,
}

/// A mounted file system.
pub(super) struct FileSystem {
    /// The `device` label.
    pub(super) device: String,
    pub(super) space: Disk,
    /// Empty if the kernel has none for the device.
    counters: Vec<u64>,
}

impl FileSystem {
    /// A counter; times are in nanoseconds.
    pub(super) fn get(&self, counter: Counter) -> Option<u64> {
        let is_time = matches!(
            counter,
            Counter::ReadTime | Counter::WriteTime | Counter::IoTime | Counter::WeightedIoTime
        );
        Some(self.counters.get(counter as usize)?.saturating_mul(if is_time { MILLISECOND } else { 1 }))
    }
}

/// Measures the node's file systems.
pub(super) fn measure() -> Vec<FileSystem> {
    let diskstats = std::fs::read_to_string("/proc/diskstats").unwrap_or_default();
    of_mounts(&isopod_host::mounts::read().unwrap_or_default(), &diskstats, facts::disk)
}

/// One file system for each device.
pub(super) fn of_mounts(mounts: &[Mount], diskstats: &str, space: fn(&Path) -> Disk) -> Vec<FileSystem> {
    let mut by_source = BTreeMap::new();
    // Those of pods are their volumes, which may be on the network and have series of their own.
    let is_of_pod = |mount: &Mount| {
        mount.point.iter().any(|part| part == "pods" || part.as_encoded_bytes().starts_with(b"kubernetes.io"))
    };
    for mount in
        mounts.iter().filter(|mount| LOCAL_TYPES.contains(&mount.fs_type.as_str()) && !is_of_pod(mount))
    {
        by_source.entry(mount.source.as_str()).or_insert(mount);
    }
    let counters = |mount: &Mount| {
        diskstats.lines().find_map(|line| {
            let mut words = line.split_whitespace();
            let (major, minor, name) = (words.next()?, words.next()?, words.next()?);
            // btrfs has an anonymous device number.
            let is_own = mount.device.split_once(':') == Some((major, minor))
                || mount.source.strip_prefix("/dev/") == Some(name);
            is_own.then(|| words.map_while(|word| word.parse::<u64>().ok()).collect::<Vec<_>>())
        })
    };
    let measured = |mount: &Mount| FileSystem {
        device: mount.source.clone(),
        space: space(&mount.point),
        counters: counters(mount).unwrap_or_default(),
    };
    by_source.into_values().map(measured).collect()
}
