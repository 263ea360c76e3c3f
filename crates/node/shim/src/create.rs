//! Creates a container in a child process of the shim, which reports the result and exits.
//!
//! Container setup blocks and alters the calling process (mount namespace, dumpable flag, memory), so the shim does not
//! do it itself. The steps are in `init.rs`.
#![allow(unsafe_code, reason = "fork, and the default actions of signals")]

use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::path::Path;

use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};
use nix::unistd::{ForkResult, Pid};
use serde::{Deserialize, Serialize};

use super::protocol::{Start, send};
use crate::cgroup::Cgroups;
use crate::error::{Context, Error};
use crate::fork::fork;

/// A message from the child to the shim; one packet each.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// Carries the terminal's file descriptor.
    Terminal,
    /// Carries a file with the settings for a container's execs.
    Plan,
    /// The process of an exec exists, and has yet to execute its program.
    Forked { pid: i32 },
    /// The process has executed its program.
    Running { pid: i32 },
    /// The process failed to start.
    Failed { message: String },
}

/// The streams that a new process gets.
#[derive(Debug, Default)]
pub(crate) struct Stdio {
    pub(crate) stdin: Option<OwnedFd>,
    pub(crate) stdout: Option<OwnedFd>,
    pub(crate) stderr: Option<OwnedFd>,
}

/// Runs `work` in a child process, which may send reports; an error is sent as the last one. Returns the socket on
/// which they arrive, and the child's PID.
pub(crate) fn in_child(work: impl FnOnce(&OwnedFd) -> Result<(), Error>) -> std::io::Result<(OwnedFd, Pid)> {
    in_child_of(fork, work)
}

/// As [`in_child`], with another way to fork.
pub(super) fn in_child_of(
    fork: impl FnOnce() -> nix::Result<ForkResult>,
    work: impl FnOnce(&OwnedFd) -> Result<(), Error>,
) -> std::io::Result<(OwnedFd, Pid)> {
    let (ours, theirs) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
    match fork()? {
        ForkResult::Parent { child } => Ok((ours, child)),
        ForkResult::Child => {
            drop(ours);
            restore_signals();
            if let Err(error) = work(&theirs) {
                let _ = report(&theirs, &Report::Failed { message: error.to_string() }, &[]);
            }
            // SAFETY: ends the child at once, without the shim's destructors.
            unsafe { nix::libc::_exit(0) }
        }
    }
}

/// Ignored and blocked signals stay so across exec, and programs expect the defaults. They may be the server's: a shell
/// starts a background job with SIGQUIT ignored.
fn restore_signals() {
    const SIGNALS: std::ops::RangeInclusive<nix::libc::c_long> = 1..=64;
    let _ = nix::sys::signal::SigSet::empty().thread_set_mask();
    // The kernel's `struct sigaction` for the default action. glibc's `posix_spawn` ignores two signals that its
    // `sigaction` refuses to change.
    let (default, old) = ([0u64; 4], std::ptr::null_mut::<u64>());
    for signal in SIGNALS {
        // SAFETY: the kernel reads at most as many bytes as `default` has. SIGKILL and SIGSTOP are refused.
        unsafe {
            nix::libc::syscall(nix::libc::SYS_rt_sigaction, signal, default.as_ptr(), old, size_of::<u64>())
        };
    }
}

/// Sends a report.
pub(crate) fn report(to: &impl AsRawFd, report: &Report, fds: &[RawFd]) -> Result<(), Error> {
    let bytes = serde_json::to_vec(report).what(|| "encode a report".to_owned())?;
    send(to.as_raw_fd(), &bytes, fds).map(drop).what(|| "report to the shim".to_owned())
}

/// Creates and starts a container with the built-in runtime; returns when its program runs.
pub(crate) fn create(
    start: &Start,
    stdio: Stdio,
    to: &OwnedFd,
    dir: &Path,
    cgroups: &Cgroups,
) -> Result<(), Error> {
    let bundle = super::bare_root::enter(Path::new(&start.bundle), dir)?;
    // A bare root has only the hierarchies below `/sys`.
    let cgroups = if bundle == Path::new(&start.bundle) { cgroups.mounted() } else { Cgroups::detect()? };
    let pid = super::init::start(start, &bundle, stdio, to, cgroups)?;
    report(to, &Report::Running { pid }, &[])
}
