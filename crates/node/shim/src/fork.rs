//! All forks of the shim and its children.
//!
//! A fork is sound only in a process with one thread, which each of them asserts. None shares the memory of the shim, as
//! `vfork` would: the OOM killer ends all processes that share their victim's memory, so a container at its limit would
//! take down its pod.
#![allow(unsafe_code, reason = "clone with flags has no safe wrapper")]

use std::fs::File;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::libc::{self, c_char};
use nix::sched::CloneFlags;
use nix::unistd::{ForkResult, Pid};

unsafe extern "C" {
    /// glibc clears it before it creates the second thread of the process.
    static __libc_single_threaded: c_char;
}

/// Panics in a process that has ever had another thread.
pub(crate) fn assert_one_thread() {
    // SAFETY: only the creation of a thread writes it, and then it stays zero.
    let is_single = unsafe { (&raw const __libc_single_threaded).read_volatile() } != 0;
    assert!(is_single, "the shim has several threads");
}

/// Forks a child.
pub(crate) fn fork() -> nix::Result<ForkResult> {
    assert_one_thread();
    // SAFETY: the process has one thread.
    unsafe { nix::unistd::fork() }
}

/// Forks a sibling of this process, in new `namespaces`.
pub(crate) fn fork_sibling(namespaces: CloneFlags) -> nix::Result<ForkResult> {
    assert_one_thread();
    let flags = namespaces.bits() | libc::CLONE_PARENT | libc::SIGCHLD;
    // SAFETY: without a stack and with one thread, clone is fork.
    forked(unsafe { libc::syscall(libc::SYS_clone, flags, 0, 0, 0, 0) })
}

fn forked(result: libc::c_long) -> nix::Result<ForkResult> {
    Ok(match nix::Error::result(result)? {
        0 => ForkResult::Child,
        pid => ForkResult::Parent { child: Pid::from_raw(i32::try_from(pid).unwrap_or(-1)) },
    })
}

/// `struct clone_args` of `linux/sched.h`.
#[derive(Default)]
#[repr(C)]
struct CloneArgs {
    flags: u64,
    pidfd: u64,
    child_tid: u64,
    parent_tid: u64,
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    tls: u64,
    set_tid: u64,
    set_tid_size: u64,
    cgroup: u64,
}

/// What a new process is to the one that forks it.
#[derive(Clone, Copy)]
pub(super) enum Relation {
    Child,
    Sibling,
}

/// Forks a process in a cgroup v2, which avoids the RCU grace period that a move waits for.
///
/// The caller needs a fallback: a cgroup with children may refuse processes, and the seccomp profile of a node in a
/// container may refuse clone3.
pub(super) fn fork_into(cgroup: &File, relation: Relation) -> nix::Result<ForkResult> {
    /// As `linux/sched.h` has it.
    const CLONE_INTO_CGROUP: u64 = 1 << 33;
    assert_one_thread();
    let cgroup = cgroup.as_raw_fd().unsigned_abs().into();
    let mut args = CloneArgs { flags: CLONE_INTO_CGROUP, cgroup, ..CloneArgs::default() };
    match relation {
        Relation::Child => args.exit_signal = libc::SIGCHLD.unsigned_abs().into(),
        // A sibling inherits the exit signal, and the kernel refuses to be passed one.
        Relation::Sibling => args.flags |= u64::from(libc::CLONE_PARENT.unsigned_abs()),
    }
    // SAFETY: without a stack and with one thread, clone3 is fork; the kernel reads as many bytes as `args` has.
    forked(unsafe { libc::syscall(libc::SYS_clone3, &raw const args, size_of_val(&args)) })
}

/// Closes all descriptors from 3 on but those in `kept`.
///
/// # Safety
///
/// The owners of the others must not use or drop them afterwards.
pub(super) unsafe fn close_all_but(kept: &mut [Option<RawFd>]) -> nix::Result<()> {
    kept.sort_unstable();
    let mut first = 3;
    for next in kept.iter().flatten().map(|fd| fd.unsigned_abs()).chain([u32::MAX]) {
        if first < next {
            // SAFETY: see above.
            nix::Error::result(unsafe { libc::syscall(libc::SYS_close_range, first, next - 1, 0u32) })?;
        }
        first = first.max(next.saturating_add(1));
    }
    Ok(())
}

pub(super) fn open_pidfd(pid: i32) -> nix::Result<OwnedFd> {
    // SAFETY: a system call that makes a descriptor.
    let pidfd = nix::Error::result(unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) })?;
    let number = i32::try_from(pidfd).unwrap_or(-1);
    // SAFETY: the descriptor was just made for us.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

#[cfg(test)]
mod tests {
    #[test]
    #[should_panic(expected = "the shim has several threads")]
    fn a_process_that_has_started_a_thread_does_not_fork() {
        std::thread::spawn(|| ()).join().unwrap();
        let _ = super::fork();
    }
}
