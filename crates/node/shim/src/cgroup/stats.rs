//! Reads the resource usage of a cgroup, in either version.

use std::path::Path;

use isopod_host::cgroups::files::{field, number};
use isopod_host::userns::may_use_controller;

use super::Cgroups;
use super::process_table::ProcessTable;
use crate::error::Error;

/// Resource usage of a cgroup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Cumulative CPU time in nanoseconds.
    pub cpu_nanos: u64,
    /// Memory in use with page cache, bytes.
    pub memory_usage_bytes: u64,
    /// The working set in bytes: usage without inactive page cache.
    pub working_set_bytes: u64,
    /// Anonymous memory, bytes.
    pub rss_bytes: u64,
    /// Page faults.
    pub page_faults: u64,
    /// Page faults that read from disk.
    pub major_page_faults: u64,
    /// Limit of memory, bytes; none if unlimited.
    pub memory_limit_bytes: Option<u64>,
    /// Swap in use, bytes.
    pub swap_bytes: u64,
    /// Processes and threads.
    pub pids: u64,
}

impl Cgroups {
    /// The resource usage of a cgroup.
    pub fn stats(&self, group: &str) -> Result<Stats, Error> {
        let missing = || Error::NotFound(format!("cgroup {group} not found"));
        if let Some(pinned) = &self.pinned {
            return pinned.stats(group).ok_or_else(missing);
        }
        let memory = self.dir("memory", group).ok_or_else(missing)?;
        if !memory.exists() {
            return Err(missing());
        }
        if !may_use_controller("memory") {
            // CPU time is accounted without a controller.
            let cpu_nanos = stats_v2(&memory).cpu_nanos;
            return Ok(Stats { cpu_nanos, ..ProcessTable::recent().usage(&self.pids(group)) });
        }
        Ok(if self.is_v2() { stats_v2(&memory) } else { self.stats_v1(group, &memory) })
    }

    fn stats_v1(&self, group: &str, memory: &Path) -> Stats {
        let mut stats = Stats::default();
        if let Some(dir) = self.dir("cpuacct", group) {
            stats.cpu_nanos = number(&dir, "cpuacct.usage").unwrap_or(0);
        }
        if let Some(dir) = self.dir("pids", group) {
            stats.pids = number(&dir, "pids.current").unwrap_or(0);
        }
        let text = std::fs::read_to_string(memory.join("memory.stat")).unwrap_or_default();
        stats.memory_usage_bytes = number(memory, "memory.usage_in_bytes").unwrap_or(0);
        let inactive = field(&text, "total_inactive_file").unwrap_or(0);
        stats.working_set_bytes = stats.memory_usage_bytes.saturating_sub(inactive);
        stats.rss_bytes = field(&text, "total_rss").unwrap_or(0);
        stats.page_faults = field(&text, "total_pgfault").unwrap_or(0);
        stats.major_page_faults = field(&text, "total_pgmajfault").unwrap_or(0);
        stats.swap_bytes = field(&text, "total_swap").unwrap_or(0);
        // "Unlimited" is the largest number of pages.
        stats.memory_limit_bytes = number(memory, "memory.limit_in_bytes").filter(|limit| *limit < 1 << 62);
        stats
    }
}

fn stats_v2(dir: &Path) -> Stats {
    let text = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    let memory = text("memory.stat");
    let usage = number(dir, "memory.current").unwrap_or(0);
    Stats {
        cpu_nanos: field(&text("cpu.stat"), "usage_usec").unwrap_or(0) * 1000,
        memory_usage_bytes: usage,
        working_set_bytes: usage.saturating_sub(field(&memory, "inactive_file").unwrap_or(0)),
        rss_bytes: field(&memory, "anon").unwrap_or(0),
        page_faults: field(&memory, "pgfault").unwrap_or(0),
        major_page_faults: field(&memory, "pgmajfault").unwrap_or(0),
        memory_limit_bytes: number(dir, "memory.max"),
        swap_bytes: number(dir, "memory.swap.current").unwrap_or(0),
        pids: number(dir, "pids.current").unwrap_or(0),
    }
}
