//! What the programs of a node use, seen from a PID namespace that has nothing but a cluster and this benchmark.

use crate::node::{cpu_seconds_with_children, field};
use anyhow::{Context, Result};
use std::fs;

/// The program of the pods, which is not the node's.
pub(crate) const POD_PROGRAM: &str = "httpd";
const TICKS_PER_SECOND: f64 = 100.0;

#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// The PSS of the node's programs.
    pub(crate) kibibytes: f64,
    /// The machine's unreclaimable slabs, kernel stacks, page tables and per-CPU memory.
    pub(crate) kernel_kibibytes: f64,
    /// CPU time of the node's programs and of the children that they have reaped.
    pub(crate) own_seconds: f64,
    /// CPU time of the machine, kernel threads included, less that of this benchmark and of the excluded process.
    pub(crate) machine_seconds: f64,
}

impl Usage {
    /// `excluded` is a control plane that is no part of the node.
    pub(crate) fn now(excluded: Option<u32>) -> Result<Self> {
        let others: Vec<u32> = excluded.into_iter().chain([1, std::process::id()]).collect();
        let is_of_node = |pid: &u32| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            !others.contains(pid) && !line.starts_with(POD_PROGRAM.as_bytes())
        };
        let pids =
            fs::read_dir("/proc")?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let pids: Vec<u32> = pids.filter(is_of_node).collect();
        let stat = fs::read_to_string("/proc/stat")?;
        let ticks = stat.lines().next().context("an empty /proc/stat")?.split_whitespace().skip(1).take(7);
        // The fourth and fifth are idle time.
        let busy = ticks.enumerate().filter(|(index, _)| !matches!(index, 3 | 4));
        let busy = busy.filter_map(|(_, ticks)| ticks.parse::<f64>().ok()).sum::<f64>() / TICKS_PER_SECOND;
        let kernel =
            ["SUnreclaim", "KernelStack", "PageTables", "Percpu"].map(|name| field("/proc/meminfo", name));
        let pss = |pid: &u32| field(&format!("/proc/{pid}/smaps_rollup"), "Pss").ok();
        let seconds = |pid| cpu_seconds_with_children(pid).ok();
        Ok(Self {
            kibibytes: pids.iter().filter_map(pss).sum::<u64>() as f64,
            kernel_kibibytes: kernel.into_iter().sum::<Result<u64>>()? as f64,
            own_seconds: pids.iter().copied().filter_map(seconds).sum(),
            machine_seconds: busy
                - others.into_iter().filter(|pid| *pid != 1).filter_map(seconds).sum::<f64>(),
        })
    }
}
