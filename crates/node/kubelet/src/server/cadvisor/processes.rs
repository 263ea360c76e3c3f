//! Counts the file descriptors and sockets of a container's processes, and reads its limit of open files.

use std::fs;
use std::path::Path;

use crate::pods::scraped::{Descriptors, Processes};

/// The most descriptors that are inspected for one container. A process can pass on a million to each child.
const DESCRIPTORS_MAX: u64 = 1 << 17;

/// Measures these processes, of which the first is taken for the container's own. `proc` is where procfs is mounted.
pub(super) fn measure(proc: &Path, pids: &[u32]) -> Processes {
    let dirs = || pids.iter().filter(|pid| **pid > 0).map(|pid| proc.join(pid.to_string()));
    let limits = dirs().next().and_then(|dir| fs::read_to_string(dir.join("limits")).ok());
    // A process may exit meanwhile.
    let entries = dirs().filter_map(|dir| fs::read_dir(dir.join("fd")).ok()).flatten().flatten();
    Processes {
        count: pids.len() as u64,
        descriptors: count(entries, DESCRIPTORS_MAX),
        open_files_max: limits.as_deref().and_then(open_files_max),
    }
}

/// `None` if there are more than `max`.
fn count(entries: impl Iterator<Item = fs::DirEntry>, max: u64) -> Option<Descriptors> {
    let mut counted = Descriptors::default();
    for entry in entries {
        if counted.all == max {
            return None;
        }
        let target = fs::read_link(entry.path()).unwrap_or_default();
        counted.all += 1;
        counted.sockets += u64::from(target.as_os_str().as_encoded_bytes().starts_with(b"socket:"));
    }
    Some(counted)
}

/// The soft limit in the text of `/proc/PID/limits`; -1 if there is none.
fn open_files_max(limits: &str) -> Option<i64> {
    let soft =
        limits.lines().find_map(|line| line.strip_prefix("Max open files"))?.split_whitespace().next()?;
    if soft == "unlimited" { Some(-1) } else { soft.parse().ok() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_are_summed_over_the_processes_and_bounded() {
        let proc = tempfile::tempdir().unwrap();
        for (pid, soft, targets) in
            [("7", "1024", ["/dev/null", "socket:[1]"]), ("9", "unlimited", ["socket:[2]", "/socket:"])]
        {
            let dir = proc.path().join(pid);
            fs::create_dir_all(dir.join("fd")).unwrap();
            let limits = format!("Max processes  5  5  processes\nMax open files  {soft}  524288  files\n");
            fs::write(dir.join("limits"), limits).unwrap();
            for (fd, target) in targets.into_iter().enumerate() {
                std::os::unix::fs::symlink(target, dir.join(format!("fd/{fd}"))).unwrap();
            }
        }
        let descriptors = Some(Descriptors { all: 4, sockets: 2 });
        assert_eq!(
            measure(proc.path(), &[0, 7, 8, 9]),
            Processes { count: 4, descriptors, open_files_max: Some(1024) }
        );
        assert_eq!(measure(proc.path(), &[9]).open_files_max, Some(-1));
        let within = |max| count(fs::read_dir(proc.path().join("7/fd")).unwrap().flatten(), max).is_some();
        assert_eq!([1, 2].map(within), [false, true]);
    }
}
