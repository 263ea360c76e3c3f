//! The processes in `/proc`, for a node whose cgroups cannot list or measure them.
//!
//! Memory is the sum of resident sets, so pages that processes share count several times. CPU time is that of the
//! living processes and of the children that they waited for.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::unistd::{SysconfVar, sysconf};
use parking_lot::Mutex;

use super::Stats;

/// `/proc` counts CPU time in hundredths of a second.
const TICK_NANOS: u64 = 10_000_000;
/// How long one table serves for statistics, which are requested for all containers at once.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The device and inode of a namespace. They are reused once the namespace is gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NamespaceId(u64, u64);

impl From<Metadata> for NamespaceId {
    fn from(file: Metadata) -> Self {
        Self(file.dev(), file.ino())
    }
}

/// A process that has not exited.
#[derive(Debug, PartialEq, Eq)]
struct Process {
    pid: i32,
    parent: i32,
    /// `None` for a process outside the node's user namespace.
    cgroup_namespace: Option<NamespaceId>,
    cpu_ticks: u64,
    resident_pages: u64,
    minor_faults: u64,
    major_faults: u64,
    threads: u64,
}

impl Process {
    /// Parses `/proc/PID/stat`; `None` for a zombie.
    fn parse(pid: i32, stat: &str) -> Option<Self> {
        // The command may contain anything, so count from its closing bracket.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        // As proc_pid_stat(5) numbers them.
        let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse::<u64>().ok());
        let threads = field(20)?;
        // A process whose first thread has exited is shown as a zombie too.
        if fields.first() == Some(&"Z") && threads <= 1 {
            return None;
        }
        Some(Self {
            pid,
            parent: i32::try_from(field(4)?).ok()?,
            cgroup_namespace: None,
            cpu_ticks: (14..=17).filter_map(field).sum(),
            resident_pages: field(24)?,
            minor_faults: field(10)?,
            major_faults: field(12)?,
            threads,
        })
    }

    fn read(dir: &Path) -> Option<Self> {
        let pid = dir.file_name()?.to_str()?.parse().ok()?;
        let stat = std::fs::read(dir.join("stat")).ok()?;
        let process = Self::parse(pid, &String::from_utf8_lossy(&stat))?;
        let namespace = |thread: &Path| std::fs::metadata(thread.join("ns/cgroup"));
        let found = match namespace(dir) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
                let mut threads = std::fs::read_dir(dir.join("task")).ok()?.flatten();
                threads.find_map(|thread| namespace(&thread.path()).ok())
            }
            found => found.ok(),
        };
        Some(Self { cgroup_namespace: found.map(NamespaceId::from), ..process })
    }
}

/// The processes at one time.
#[derive(Debug)]
pub(super) struct ProcessTable(Vec<Process>);

impl ProcessTable {
    pub(super) fn read() -> Self {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        Self(entries.filter_map(|entry| Process::read(&entry.path())).collect())
    }

    /// A table that may be a little old, and so must not decide what is killed.
    pub(super) fn recent() -> Arc<Self> {
        static LAST: Mutex<Option<(Instant, Arc<ProcessTable>)>> = Mutex::new(None);
        let mut last = LAST.lock();
        last.take_if(|(at, _)| at.elapsed() > AGE_MAX);
        last.get_or_insert_with(|| (Instant::now(), Arc::new(Self::read()))).1.clone()
    }

    /// The processes in these cgroup namespaces, and their descendants.
    pub(super) fn members(&self, namespaces: &[NamespaceId]) -> Vec<i32> {
        self.with_descendants(|process| process.cgroup_namespace.is_some_and(|own| namespaces.contains(&own)))
    }

    pub(super) fn descendants(&self, ancestor: i32) -> Vec<i32> {
        self.with_descendants(|process| process.parent == ancestor)
    }

    fn with_descendants(&self, is_first: impl Fn(&Process) -> bool) -> Vec<i32> {
        let mut found = BTreeSet::new();
        loop {
            let before = found.len();
            for process in &self.0 {
                if is_first(process) || found.contains(&process.parent) {
                    found.insert(process.pid);
                }
            }
            if found.len() == before {
                return found.into_iter().collect();
            }
        }
    }

    /// What these processes use together.
    pub(super) fn usage(&self, pids: &[i32]) -> Stats {
        let page_bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(4096).unsigned_abs();
        let mut stats = Stats::default();
        for process in self.0.iter().filter(|process| pids.contains(&process.pid)) {
            stats.cpu_nanos += process.cpu_ticks * TICK_NANOS;
            stats.rss_bytes += process.resident_pages * page_bytes;
            stats.page_faults += process.minor_faults + process.major_faults;
            stats.major_page_faults += process.major_faults;
            stats.pids += process.threads;
        }
        Stats { memory_usage_bytes: stats.rss_bytes, working_set_bytes: stats.rss_bytes, ..stats }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: i32, parent: i32, state: &str, threads: u64) -> Option<Process> {
        let stat =
            format!("{pid} (a) Z 9) {state} {parent} 1 1 0 -1 0 30 0 2 0 1 2 3 4 20 0 {threads} 0 9 99 50 0");
        Process::parse(pid, &stat)
    }

    #[test]
    fn only_a_zombie_without_threads_has_exited() {
        assert_eq!(process(7, 1, "Z", 1), None);
        assert_eq!(process(7, 1, "Z", 2).map(|process| process.parent), Some(1));
        assert!(ProcessTable::read().0.iter().any(|found| found.pid.unsigned_abs() == std::process::id()));
    }

    #[test]
    fn a_process_that_left_the_namespace_is_found_by_its_parent() {
        // PID, parent and namespace. 10 is the shim, 11 and 12 are containers, and 13 is an orphan of 11.
        let rows = [(5, 6, 3), (6, 11, 3), (10, 1, 0), (11, 10, 1), (12, 10, 2), (13, 10, 1), (20, 1, 0)];
        let row = |(pid, parent, namespace)| Process {
            cgroup_namespace: Some(NamespaceId(4, namespace)),
            ..process(pid, parent, "S", 2).unwrap()
        };
        let table = ProcessTable(rows.map(row).into());
        assert_eq!(table.members(&[NamespaceId(4, 1)]), [5, 6, 11, 13]);
        assert_eq!(table.descendants(10), [5, 6, 11, 12, 13]);
        assert!(table.members(&[]).is_empty());
        let used = table.usage(&[11, 13]);
        assert_eq!((used.cpu_nanos, used.page_faults, used.pids), (200_000_000, 64, 4));
        assert!(used.working_set_bytes >= 100 * 4096);
    }
}
