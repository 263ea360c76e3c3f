//! The memory of this process: the machine's, within the limits of its cgroup and that cgroup's ancestors.

use std::path::{Path, PathBuf};

use crate::cgroups::files::field;
use crate::cgroups::{CGROUP_MOUNT, Membership, OWN_MEMBERSHIPS};

type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn read_file(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// The least of the machine's memory and the limits.
pub fn usable_bytes() -> Option<u64> {
    usable(&read_file)
}

/// How much more this process can use before the kernel kills one. Page cache counts as free.
pub fn available_bytes() -> Option<u64> {
    available(&read_file)
}

fn usable(read: Read<'_>) -> Option<u64> {
    limits(read).into_iter().map(|(_, limit)| limit).chain(meminfo(read, "MemTotal:")).min()
}

fn available(read: Read<'_>) -> Option<u64> {
    let left = |(cgroup, limit): (PathBuf, u64)| {
        let stat = read(&cgroup.join("memory.stat"))?;
        // The keys of cgroup v2 and v1 for what cannot be reclaimed.
        let used = ["anon", "shmem", "slab_unreclaimable"].map(|key| field(&stat, key));
        let used = if used[0].is_some() {
            used
        } else {
            ["total_rss", "total_shmem", ""].map(|key| field(&stat, key))
        };
        Some(limit.saturating_sub(used.into_iter().flatten().sum()))
    };
    limits(read).into_iter().filter_map(left).chain(meminfo(read, "MemAvailable:")).min()
}

fn meminfo(read: Read<'_>, key: &str) -> Option<u64> {
    let text = read(Path::new("/proc/meminfo"))?;
    let kib = text.lines().find_map(|line| line.strip_prefix(key)?.strip_suffix("kB"))?;
    Some(kib.trim().parse::<u64>().ok()?.saturating_mul(1024))
}

/// Each limit with its cgroup.
fn limits(read: Read<'_>) -> Vec<(PathBuf, u64)> {
    let (own, mut limits) = (read(Path::new(OWN_MEMBERSHIPS)).unwrap_or_default(), Vec::new());
    let v1 = Membership::v1(&own, "memory").map(|own| (own, "memory", &["memory.limit_in_bytes"][..]));
    let v2 = Membership::v2(&own).map(|own| (own, "", &["memory.max", "memory.high"][..]));
    for (own, hierarchy, files) in v1.into_iter().chain(v2) {
        // In a container without a cgroup namespace the path is the host's, and only the mount's root exists.
        for ancestor in Path::new(own.relative_path()).ancestors() {
            let cgroup = Path::new(CGROUP_MOUNT).join(hierarchy).join(ancestor);
            let numbers = files.iter().filter_map(|file| read(&cgroup.join(file))?.trim().parse().ok());
            limits.extend(numbers.map(|limit| (cgroup.clone(), limit)));
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_the_least_of_machine_and_cgroups() {
        const MACHINE: (u64, u64) = (4 << 30, 1 << 30);
        let v2 = ("/proc/self/cgroup", "0::/system.slice/isopod.service\n");
        let v1 = ("/proc/self/cgroup", "5:cpu,cpuacct:/a\n4:memory:/docker/abc\n0::/\n");
        let service = "/sys/fs/cgroup/system.slice/isopod.service/memory.max";
        let slice = [
            ("/sys/fs/cgroup/system.slice/memory.max", "1000\n"),
            ("/sys/fs/cgroup/system.slice/memory.stat", "anon 300\nfile 500\nshmem 100\n"),
        ];
        let container = [
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "4000\n"),
            (
                "/sys/fs/cgroup/memory/memory.stat",
                "shmem 1\ntotal_cache 2000\ntotal_rss 1000\ntotal_shmem 500\n",
            ),
        ];
        let cases: [(&[(&str, &str)], _); 6] = [
            (&[], MACHINE),
            (&[v2, (service, "max\n")], MACHINE),
            (&[v2, (service, "2000\n"), slice[0], slice[1]], (1000, 600)),
            (&[("/proc/self/cgroup", "0::/\n"), ("/sys/fs/cgroup/memory.high", "3000\n")], (3000, MACHINE.1)),
            (&[v1, container[0], container[1]], (4000, 2500)),
            (
                &[v1, ("/sys/fs/cgroup/memory/docker/abc/memory.limit_in_bytes", "9223372036854771712\n")],
                MACHINE,
            ),
        ];
        for (files, wanted) in cases {
            let all =
                [files, &[("/proc/meminfo", "MemTotal:   4194304 kB\nMemAvailable: 1048576 kB\n")]].concat();
            let read =
                |path: &Path| all.iter().find(|file| Path::new(file.0) == path).map(|file| file.1.to_owned());
            assert_eq!(usable(&read).zip(available(&read)), Some(wanted), "{files:?}");
        }
        assert_eq!(usable(&|_| None), None);
    }
}
