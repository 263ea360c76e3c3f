//! The standard `process_*` metrics, read from /proc. Components that share a process report the same values.

use std::sync::LazyLock;

use nix::sys::resource::{Resource, getrlimit};
use nix::unistd::{SysconfVar, sysconf};

use crate::{Exposition, Type};

/// Writes those that can be read.
pub(crate) fn write(out: &mut Exposition) {
    write_start_time(out);
    let stat = ProcStat::read();
    let mut gauge = |name, help, value: Option<f64>| {
        value.into_iter().for_each(|value| out.family(name, Type::Gauge, help).sample(&[], value));
    };
    gauge("process_open_fds", "Open file descriptors.", open_files());
    let limit = |resource| getrlimit(resource).ok().map(|(soft, _)| soft as f64);
    gauge("process_max_fds", "Limit on open file descriptors.", limit(Resource::RLIMIT_NOFILE));
    gauge("process_virtual_memory_max_bytes", "Limit on virtual memory.", limit(Resource::RLIMIT_AS));
    let (Some(stat), Some(ticks), Some(page)) =
        (stat, setting(SysconfVar::CLK_TCK), setting(SysconfVar::PAGE_SIZE))
    else {
        return;
    };
    gauge("process_virtual_memory_bytes", "Virtual memory.", Some(stat.virtual_bytes));
    gauge("process_resident_memory_bytes", "Resident memory.", Some(stat.resident_pages * page));
    out.family("process_cpu_seconds_total", Type::Counter, "User and system CPU time.");
    out.sample(&[], stat.cpu_ticks / ticks);
}

pub(crate) fn write_start_time(out: &mut Exposition) {
    if let Some(started) = start_time() {
        out.family("process_start_time_seconds", Type::Gauge, "Start time of the process, in Unix seconds.");
        out.sample(&[], started);
    }
}

/// When the process started, in Unix seconds.
pub fn start_time() -> Option<f64> {
    static STARTED: LazyLock<Option<f64>> =
        LazyLock::new(|| Some(boot_time()? + ProcStat::read()?.start_ticks / setting(SysconfVar::CLK_TCK)?));
    *STARTED
}

fn open_files() -> Option<f64> {
    // Since Linux 6.2, the directory's size is the number of its entries.
    match std::fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(std::fs::read_dir("/proc/self/fd").ok()?.count() as f64),
        files => Some(files as f64),
    }
}

fn setting(name: SysconfVar) -> Option<f64> {
    sysconf(name).ok().flatten().map(|value| value as f64)
}

fn boot_time() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/stat").ok()?;
    stat.lines().find_map(|line| line.strip_prefix("btime "))?.trim().parse().ok()
}

/// Fields of `/proc/PID/stat`.
#[derive(Debug, PartialEq)]
struct ProcStat {
    cpu_ticks: f64,
    start_ticks: f64,
    virtual_bytes: f64,
    resident_pages: f64,
}

impl ProcStat {
    fn read() -> Option<ProcStat> {
        Self::parse(&std::fs::read_to_string("/proc/self/stat").ok()?)
    }

    fn parse(stat: &str) -> Option<ProcStat> {
        // The second field, the program's name, may contain anything.
        let (_, rest) = stat.rsplit_once(')')?;
        let fields: Vec<f64> = rest.split_whitespace().map(|field| field.parse().unwrap_or(0.0)).collect();
        // Fields are counted from 1, and the first here is the third.
        let field = |number: usize| fields.get(number - 3).copied();
        Some(ProcStat {
            cpu_ticks: field(14)? + field(15)?,
            start_ticks: field(22)?,
            virtual_bytes: field(23)?,
            resident_pages: field(24)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_stat_parses_a_name_with_spaces_and_parentheses() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 1 0 0 0 30 12 0 0 20 0 9 0 5000 1000000 250 1844";
        let figures =
            ProcStat { cpu_ticks: 42.0, start_ticks: 5000.0, virtual_bytes: 1e6, resident_pages: 250.0 };
        assert_eq!(ProcStat::parse(stat), Some(figures));
        assert_eq!(ProcStat::parse("7 (a) S 1"), None);
    }
}
