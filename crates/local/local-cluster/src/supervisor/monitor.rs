//! The parent of the supervisor, which holds the [`RunLock`] and cleans up after it.
//!
//! The supervisor cannot do that itself: as PID 1 it may be killed, and the kernel ends its other processes only after it
//! has closed its files. SIGTERM stops the cluster gracefully, and SIGQUIT kills it.
#![allow(unsafe_code, reason = "forks while there is one thread")]

use crate::cgroup::Cgroup;
use crate::error::Context;
use crate::run_lock::RunLock;
use crate::{ClusterDir, Result};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::stat::{Mode, umask};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork};

/// Calls `supervise` as PID 1 of a new PID namespace, with the cluster's cgroup and with SIGTERM blocked. Returns in
/// both processes: in the parent when nothing of the cluster is running any more.
pub(super) fn run(cluster: &ClusterDir, supervise: impl FnOnce(Cgroup) -> Result<()>) -> Result<()> {
    umask(Mode::from_bits_truncate(0o022));
    let signals: SigSet = [Signal::SIGTERM, Signal::SIGQUIT, Signal::SIGCHLD].into_iter().collect();
    signals.thread_set_mask().failed_to("block signals")?;
    let _lock = RunLock::acquire(cluster)?;
    let host = Cgroup::of_host()?;
    host.enter_parent()?;
    let cgroup = host.cluster(cluster)?;
    // The processes of a cluster whose monitor was killed while it was frozen are still there.
    cgroup.thaw();
    unshare(CloneFlags::CLONE_NEWPID).failed_to("create a PID namespace")?;
    // SAFETY: the process has one thread.
    let ForkResult::Parent { child } = unsafe { fork() }.failed_to("fork")? else {
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL).failed_to("tie the supervisor to its parent")?;
        return cgroup.create().and_then(|()| supervise(cgroup));
    };
    wait_for(child, &signals, &cgroup)?;
    cgroup.remove()
}

fn wait_for(supervisor: Pid, signals: &SigSet, cgroup: &Cgroup) -> Result<()> {
    loop {
        let sent = match signals.wait().failed_to("wait for a signal")? {
            Signal::SIGTERM => kill(supervisor, Signal::SIGTERM),
            Signal::SIGQUIT => kill(supervisor, Signal::SIGKILL).map(|()| cgroup.thaw()),
            _ => match waitpid(supervisor, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::StillAlive) => Ok(()),
                _ => return Ok(()),
            },
        };
        sent.failed_to("signal the supervisor")?;
    }
}
