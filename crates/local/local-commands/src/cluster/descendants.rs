//! The processes that the command of `isopod cluster run` has started.
//!
//! The caller is their subreaper, so each becomes its child when its parent dies, whatever its process group, session
//! or environment. Only children are signalled, and a child's PID is not reused before it is reaped, so no other
//! process can be hit.
#![allow(unsafe_code, reason = "nix's waitpid loses the status of a process that a real-time signal ended")]

use nix::libc;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

/// The result of `waitpid`, which is 0 for a running child and -1 if there is no such child, and the status.
pub(super) fn wait(pid: i32, flags: i32) -> (i32, ExitStatus) {
    let mut status = 0;
    // SAFETY: the pointer is to a local variable.
    let found = unsafe { libc::waitpid(pid, &raw mut status, flags) };
    (found, ExitStatus::from_raw(status))
}

/// Reaps the children that have exited, until it finds `command`.
pub(super) fn reap(command: u32) -> Option<ExitStatus> {
    loop {
        match wait(-1, libc::WNOHANG) {
            (..=0, _) => return None,
            (pid, status) if pid.unsigned_abs() == command => return Some(status),
            _ => {}
        }
    }
}

/// Kills one generation after another. `session` is the one that the command started in.
///
/// This binary's processes in other sessions are spared: they run other clusters, or delete them once their owner is dead.
pub(super) fn kill_all(session: Pid) {
    let binary = std::fs::read_link("/proc/self/exe").ok();
    let is_spared = |pid: Pid| {
        getsid(Some(pid)) != Ok(session) && std::fs::read_link(format!("/proc/{pid}/exe")).ok() == binary
    };
    let end = |pid: i32| {
        let (found, _) = wait(pid, libc::WNOHANG);
        if found != 0 {
            return found > 0;
        }
        let child = Pid::from_raw(pid);
        // The child may belong to another user, as with sudo.
        !is_spared(child) && kill(child, Signal::SIGKILL).is_ok() && wait(pid, 0).0 > 0
    };
    loop {
        let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        if pids.filter(|pid| end(*pid)).count() == 0 {
            return;
        }
    }
}
