//! Runs an additional process in a container (`exec`).
//!
//! The order matters: set the cgroup and OOM score while the host's files are still visible; enter all namespaces in
//! one call; fork, since only children enter a PID namespace; then run the steps in `process.rs`, as the container's
//! init process does.
#![allow(unsafe_code, reason = "pidfd_open and clone with flags have no safe wrapper")]

use std::convert::Infallible;
use std::fs::File;
use std::io::Write;
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::Path;

use libcontainer::oci_spec::runtime::Spec;
use nix::fcntl::OFlag;
use nix::libc;
use nix::sched::{CloneFlags, setns};
use nix::unistd::{Uid, pipe2, setsid};

use super::create::{Report, Stdio, read_status, report};
use super::error::{FailedTo, ShimError};
use super::init::clone_flag;
use super::process::{self, PreparedProcess};
use super::protocol::Exec;
use super::seccomp::Filter;
use crate::cgroup::Cgroups;
use crate::error::{Context, Error};

/// The container to run in.
pub(crate) struct Target<'a> {
    pub(crate) pid: i32,
    pub(crate) bundle: &'a str,
    pub(crate) cgroup: &'a str,
    /// The host UID of the container's process.
    pub(crate) uid: u32,
    pub(crate) cgroups: Cgroups,
}

/// Runs in a child of the shim: starts the process, and reports.
pub(crate) fn exec(request: &Exec, target: &Target<'_>, stdio: Stdio, to: &OwnedFd) -> Result<(), ShimError> {
    // Until `execve` this process holds the shim's descriptors, and processes in the container could ptrace it.
    nix::sys::prctl::set_dumpable(false).failed_to("make the process non-dumpable")?;
    let spec = Spec::load(Path::new(target.bundle).join("config.json"))
        .failed_to("read the container's configuration")?;
    let process = spec.process().as_ref().ok_or(ShimError::NoProcess)?;
    let filter = Filter::of(&spec, Path::new(target.bundle))?;
    let cgroups = &target.cgroups;
    cgroups.join(target.cgroup, target.pid, std::process::id()).failed_to("join the container's cgroup")?;
    if let Some(score) = process.oom_score_adj() {
        // Lowering needs a capability that the host may withhold; the process then keeps the shim's score.
        let _ = File::options()
            .write(true)
            .open("/proc/self/oom_score_adj")
            .and_then(|mut file| file.write_all(score.to_string().as_bytes()));
    }
    process::set_rlimits(process)?;
    for pipe in [&stdio.stdin, &stdio.stdout, &stdio.stderr].into_iter().flatten() {
        // So that a program may open /dev/stdout by name.
        let _ = nix::unistd::fchown(pipe, Some(Uid::from_raw(target.uid)), None);
    }
    enter_namespaces(&spec, target.pid)?;
    let (status_in, status_out) = pipe2(OFlag::O_CLOEXEC).failed_to("create a pipe")?;
    // SAFETY: without a stack and with one thread, clone is fork; the child's parent is the shim.
    let pid = unsafe { libc::syscall(libc::SYS_clone, libc::CLONE_PARENT | libc::SIGCHLD, 0, 0, 0, 0) };
    match pid {
        -1 => Err(nix::Error::last()).failed_to("fork"),
        0 => {
            drop(status_in);
            let Err(error) = become_process(request, &spec, filter.as_ref(), stdio, to);
            let message = error.to_string();
            let _ = File::from(status_out).write_all(message.as_bytes());
            // SAFETY: ends the child.
            unsafe { libc::_exit(127) }
        }
        pid => {
            drop(status_out);
            drop(stdio);
            match read_status(status_in) {
                None => report(to, &Report::Running { pid: i32::try_from(pid).unwrap_or(-1) }, &[]),
                Some(message) => Err(ShimError::Exec { message }),
            }
        }
    }
}

fn enter_namespaces(spec: &Spec, pid: i32) -> Result<(), ShimError> {
    // SAFETY: a system call that makes a descriptor.
    let pidfd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    if pidfd < 0 {
        return Err(ShimError::NotRunning(nix::Error::last()));
    }
    let number = i32::try_from(pidfd).unwrap_or(-1);
    // SAFETY: the descriptor was just made for us.
    let pidfd = unsafe { OwnedFd::from_raw_fd(number) };
    let mut flags = CloneFlags::empty();
    let namespaces = spec.linux().as_ref().and_then(|linux| linux.namespaces().as_ref());
    for namespace in namespaces.into_iter().flatten() {
        flags |= clone_flag(namespace.typ());
    }
    setns(pidfd, flags).failed_to("enter the container's namespaces")?;
    if flags.contains(CloneFlags::CLONE_NEWUSER) {
        process::become_root()?;
    }
    Ok(())
}

/// Returns only if it fails.
fn become_process(
    request: &Exec,
    spec: &Spec,
    filter: Option<&Filter>,
    stdio: Stdio,
    to: &OwnedFd,
) -> Result<Infallible, Error> {
    setsid().what(|| "start a session".to_owned())?;
    match request.tty {
        true => drop(process::connect_terminal(process::process_of(spec)?.user().uid(), to)?),
        false => process::connect_streams(stdio)?,
    }
    super::keyring::join(&request.id, spec)?;
    Err(PreparedProcess::new(spec, filter, request.tty)?.execute(&request.args))
}
