//! Changes the limits of a running container, in either cgroup version.

use std::collections::BTreeMap;

use isopod_host::cgroups::files::number;
use isopod_host::userns::may_use_controller;

use super::Cgroups;
use crate::error::{Context, Error};

/// Limits that can be changed while a container runs. Zero and empty leave a limit as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Limits {
    /// Relative weight, 2 to 262144.
    pub cpu_shares: u64,
    /// Microseconds of CPU time in each period; negative means unlimited.
    pub cpu_quota: i64,
    /// Length of a period in microseconds.
    pub cpu_period: u64,
    /// CPUs, as a list.
    pub cpus: String,
    /// NUMA nodes, as a list.
    pub mems: String,
    /// Bytes; negative means unlimited.
    pub memory: i64,
    /// Bytes of memory and swap together; negative means unlimited.
    pub memory_swap: i64,
    /// cgroup v2 file values, by file name.
    pub unified: BTreeMap<String, String>,
}

impl Cgroups {
    /// Applies limits to a cgroup.
    pub fn update(&self, group: &str, limits: &Limits) -> Result<(), Error> {
        let mut files = if self.is_v2() { limits.files_v2() } else { limits.files_v1() };
        if !self.is_v2() && limits.memory_swap != 0 {
            let both =
                ("memory", "memory.memsw.limit_in_bytes".to_owned(), limits.memory_swap.max(-1).to_string());
            let known = self.dir("memory", group).and_then(|dir| number(&dir, "memory.limit_in_bytes"));
            let grows = limits.memory < 0 || known.is_some_and(|known| limits.memory.unsigned_abs() > known);
            // The memory+swap limit must never be below the memory limit.
            let at = files.iter().position(|(_, name, _)| name == "memory.limit_in_bytes");
            files.insert(at.map_or(files.len(), |at| if grows { at } else { at + 1 }), both);
        }
        files.retain(|(_, name, _)| may_use_controller(name));
        for (controller, name, value) in files {
            let Some(dir) = self.dir(controller, group) else {
                return Err(Error::Precondition(format!("cgroup controller {controller} is not available")));
            };
            let path = dir.join(name);
            std::fs::write(&path, &value).what(|| format!("write {value} to {}", path.display()))?;
        }
        Ok(())
    }
}

impl Limits {
    fn files_v1(&self) -> Vec<(&'static str, String, String)> {
        let mut files = Vec::new();
        let mut set =
            |controller, name: &str, value: String| files.push((controller, name.to_owned(), value));
        if self.cpu_shares > 0 {
            set("cpu", "cpu.shares", self.cpu_shares.to_string());
        }
        if self.cpu_period > 0 {
            set("cpu", "cpu.cfs_period_us", self.cpu_period.to_string());
        }
        if self.cpu_quota != 0 {
            set("cpu", "cpu.cfs_quota_us", self.cpu_quota.max(-1).to_string());
        }
        if !self.cpus.is_empty() {
            set("cpuset", "cpuset.cpus", self.cpus.clone());
        }
        if !self.mems.is_empty() {
            set("cpuset", "cpuset.mems", self.mems.clone());
        }
        if self.memory != 0 {
            set("memory", "memory.limit_in_bytes", self.memory.max(-1).to_string());
        }
        files
    }

    fn files_v2(&self) -> Vec<(&'static str, String, String)> {
        let mut files = Vec::new();
        let mut set = |name: &str, value: String| files.push(("", name.to_owned(), value));
        if self.cpu_shares > 0 {
            let shares = i64::try_from(self.cpu_shares).unwrap_or(i64::MAX);
            set("cpu.weight", isopod_rules::cgroup::weight(shares).to_string());
        }
        if self.cpu_quota != 0 || self.cpu_period > 0 {
            let period = if self.cpu_period > 0 { self.cpu_period } else { 100_000 };
            let quota = if self.cpu_quota > 0 { self.cpu_quota.to_string() } else { "max".to_owned() };
            set("cpu.max", format!("{quota} {period}"));
        }
        if !self.cpus.is_empty() {
            set("cpuset.cpus", self.cpus.clone());
        }
        if !self.mems.is_empty() {
            set("cpuset.mems", self.mems.clone());
        }
        let bytes = |value: i64| if value < 0 { "max".to_owned() } else { value.to_string() };
        if self.memory != 0 {
            set("memory.max", bytes(self.memory));
        }
        if self.memory_swap != 0 {
            // cgroup v2 limits swap separately from memory.
            let swap = if self.memory_swap < 0 { -1 } else { (self.memory_swap - self.memory.max(0)).max(0) };
            set("memory.swap.max", bytes(swap));
        }
        for (name, value) in &self.unified {
            set(name, value.clone());
        }
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_map_to_cgroup_v1_and_v2_files() {
        let limits = Limits {
            cpu_shares: 1024,
            cpu_quota: 50_000,
            cpu_period: 100_000,
            memory: 1 << 20,
            memory_swap: 1 << 20,
            ..Limits::default()
        };
        let show = |files: Vec<(&str, String, String)>| {
            files.into_iter().map(|(_, name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            show(limits.files_v1()),
            "cpu.shares=1024 cpu.cfs_period_us=100000 cpu.cfs_quota_us=50000 memory.limit_in_bytes=1048576"
        );
        assert_eq!(
            show(limits.files_v2()),
            "cpu.weight=100 cpu.max=50000 100000 memory.max=1048576 memory.swap.max=0"
        );
    }
}
