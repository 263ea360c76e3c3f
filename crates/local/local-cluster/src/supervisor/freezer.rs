//! Suspends all nodes: with the cgroup freezer, or with SIGSTOP if the cluster has no cgroups.
//!
//! Processes can notice the signals, and one that was stopped before is resumed with the others.

use crate::cgroup::Cgroup;
use crate::error::Context;
use crate::node::own_host_pid;
use crate::{Result, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};
use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long to wait for system calls that cannot be interrupted.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How a cluster was frozen.
#[derive(Clone, Copy, Debug)]
pub(super) enum Freezer {
    Cgroup,
    Signals,
}

impl Freezer {
    pub(super) fn freeze(cgroup: &Cgroup) -> Result<Self> {
        if cgroup.freeze()? {
            return Ok(Self::Cgroup);
        }
        let own = own_host_pid()?;
        let mut states = Vec::new();
        wait::until(STOP_TIMEOUT, || {
            signal_namespace(Signal::SIGSTOP);
            states = thread_states(own);
            !states.iter().any(|state| matches!(state, 'R' | 'S' | 'D'))
        });
        // What stays in state D, such as the parent of a stopped `vfork` child, stops before it runs again.
        if states.iter().any(|state| matches!(state, 'R' | 'S')) {
            Self::Signals.thaw(cgroup);
            return Err(ErrorKind::TimedOut).failed_to("stop the cluster's processes");
        }
        Ok(Self::Signals)
    }

    pub(super) fn thaw(self, cgroup: &Cgroup) {
        match self {
            Self::Cgroup => cgroup.thaw(),
            Self::Signals => signal_namespace(Signal::SIGCONT),
        }
    }
}

/// Signals every other process of the cluster's PID namespace.
fn signal_namespace(signal: Signal) {
    assert_eq!(getpid().as_raw(), 1, "only the supervisor has a PID namespace to itself");
    // It fails if there is none.
    let _ = kill(Pid::from_raw(-1), signal);
}

/// The states of the threads of a process's descendants.
fn thread_states(ancestor: i32) -> Vec<char> {
    let parent = |(pid, path): (i32, PathBuf)| Some((pid, read_stat(&path)?.1));
    let parents: BTreeMap<i32, i32> = numbered(Path::new("/proc")).filter_map(parent).collect();
    let threads =
        descendants(&parents, ancestor).flat_map(|pid| numbered(format!("/proc/{pid}/task").as_ref()));
    threads.filter_map(|(_, path)| Some(read_stat(&path)?.0)).collect()
}

fn descendants(parents: &BTreeMap<i32, i32>, ancestor: i32) -> impl Iterator<Item = i32> {
    // The table is not read atomically, so a reused PID could make a cycle.
    let ancestors = |pid| std::iter::successors(parents.get(pid), |pid| parents.get(pid)).take(parents.len());
    parents.keys().filter(move |pid| ancestors(*pid).any(|found| *found == ancestor)).copied()
}

fn numbered(directory: &Path) -> impl Iterator<Item = (i32, PathBuf)> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

fn read_stat(directory: &Path) -> Option<(char, i32)> {
    parse_stat(&String::from_utf8_lossy(&fs::read(directory.join("stat")).ok()?))
}

/// The state and the parent's PID.
fn parse_stat(stat: &str) -> Option<(char, i32)> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    Some((fields.next()?.chars().next()?, fields.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_parsing_is_not_fooled_by_the_process_name() {
        assert_eq!(parse_stat("12 (a) T 1 (b) R 7 12 12 0"), Some(('R', 7)));
        assert_eq!(parse_stat(""), None);
    }

    #[test]
    fn descendants_are_found_at_any_depth() {
        let parents = [(1, 0), (5, 1), (6, 5), (3, 6), (7, 1), (8, 9), (9, 8)].into();
        assert_eq!(descendants(&parents, 5).collect::<Vec<_>>(), [3, 6]);
    }
}
