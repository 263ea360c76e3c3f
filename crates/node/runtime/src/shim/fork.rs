//! Two ways to start a process that cost less than `fork` and what would follow it.
//!
//! Neither shares the memory of the shim itself, as `vfork` would. The OOM killer ends all processes that share
//! their victim's memory, so a container at its limit would take down its pod.
#![allow(unsafe_code, reason = "clone with flags has no safe wrapper")]

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::File;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr::{null, null_mut};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::libc::{self, c_int, c_void};
use nix::unistd::{ForkResult, Pid};

/// Address space for the stack of a sibling, of which a page or two are used.
const STACK_BYTES: usize = 1024 * 1024;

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
///
/// # Safety
///
/// The process must have one thread.
pub(super) unsafe fn fork_into(cgroup: &File, relation: Relation) -> nix::Result<ForkResult> {
    /// As `linux/sched.h` has it.
    const CLONE_INTO_CGROUP: u64 = 1 << 33;
    // The flags, the exit signal and the cgroup of `struct clone_args`.
    let mut args = [0u64; 11];
    args[0] = CLONE_INTO_CGROUP;
    match relation {
        Relation::Child => args[4] = u64::from(libc::SIGCHLD.unsigned_abs()),
        // A sibling inherits the exit signal, and the kernel refuses to be passed one.
        Relation::Sibling => args[0] |= u64::from(libc::CLONE_PARENT.unsigned_abs()),
    }
    args[10] = cgroup.as_raw_fd().unsigned_abs().into();
    // SAFETY: without a stack and with one thread, clone3 is fork; the kernel reads as many bytes as `args` has.
    let pid = unsafe { libc::syscall(libc::SYS_clone3, args.as_ptr(), size_of_val(&args)) };
    Ok(match nix::Error::result(pid)? {
        0 => ForkResult::Child,
        pid => ForkResult::Parent { child: Pid::from_raw(i32::try_from(pid).unwrap_or(-1)) },
    })
}

struct Handover<F> {
    /// The kernel clears this when the first process exits.
    is_shared: AtomicU32,
    work: Cell<Option<F>>,
}

/// Continues with `work` in a new sibling of this process, and exits after passing its PID to `announce`. The sibling
/// exits with 127 if `work` returns.
///
/// The sibling takes over the memory instead of a copy, so no page table is copied and no page faults again. It waits
/// until this process is gone: it changes nothing that is in use, and drops no privilege while a process that has it runs
/// on the same memory.
pub(super) fn continue_in_sibling<F: FnOnce()>(
    work: F,
    announce: impl FnOnce(i32),
) -> nix::Result<Infallible> {
    extern "C" fn sibling<F: FnOnce()>(handover: *mut c_void) -> c_int {
        // SAFETY: it is on the stack of the first process, which exits without returning.
        let handover = unsafe { &*handover.cast::<Handover<F>>() };
        while handover.is_shared.load(Ordering::Acquire) != 0 {
            let (word, forever) = (handover.is_shared.as_ptr(), null::<libc::timespec>());
            // SAFETY: the kernel only reads the word.
            unsafe { libc::syscall(libc::SYS_futex, word, libc::FUTEX_WAIT, 1, forever) };
        }
        if let Some(work) = handover.work.take() {
            work();
        }
        // SAFETY: ends the process at once, without the shim's destructors.
        unsafe { libc::_exit(127) }
    }
    let handover = Handover { is_shared: AtomicU32::new(1), work: Cell::new(Some(work)) };
    let access = libc::PROT_READ | libc::PROT_WRITE;
    // The kernel keeps a guard gap below a mapping that grows down.
    let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_STACK | libc::MAP_GROWSDOWN;
    // SAFETY: a new mapping at an address that the kernel chooses.
    let stack = unsafe { libc::mmap(null_mut(), STACK_BYTES, access, kind, -1, 0) };
    if stack == libc::MAP_FAILED {
        return Err(nix::Error::last());
    }
    // SAFETY: the kernel writes the word at exit only if the memory is shared, and then this function has not returned.
    unsafe { libc::syscall(libc::SYS_set_tid_address, handover.is_shared.as_ptr()) };
    let flags = libc::CLONE_VM | libc::CLONE_PARENT | libc::SIGCHLD;
    let (top, argument) = (stack.wrapping_byte_add(STACK_BYTES), (&raw const handover).cast_mut().cast());
    // SAFETY: the sibling has its own stack, and until this process has exited writes only that and `errno`.
    announce(nix::Error::result(unsafe { libc::clone(sibling::<F>, top, flags, argument) })?);
    // SAFETY: ends the process at once, without the shim's destructors.
    unsafe { libc::_exit(0) }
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
