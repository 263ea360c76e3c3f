//! The process from which a runtime's shims are forked.
//!
//! Loading the binary relocates megabytes of its data. Forks share those pages, where processes that each executed it
//! would have a copy. They also inherit the cgroup, the parsed mount table, which grows with the node's pods, and the
//! template of [mount namespaces](super::mount_namespace).
//!
//! The parent's stdin is a socket to the runtime's launcher, and it exits when that is closed. Each packet has
//! the directory of a new shim, with the descriptors for its stdin and stdout.
#![allow(unsafe_code, reason = "fork, and the action of a signal")]

use std::ffi::OsString;
use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use nix::libc;
use nix::sys::signal::{SigHandler, Signal, signal};
use nix::unistd::{ForkResult, dup2_stdin, dup2_stdout};

use super::protocol::receive;
use crate::error::{Context, Error};
use crate::fork::fork;

/// Whether this process was started as a parent. Servers of earlier releases execute each shim, with a file as stdin.
pub(super) fn is_started() -> bool {
    nix::sys::stat::fstat(std::io::stdin()).is_ok_and(|stat| stat.st_mode & libc::S_IFMT == libc::S_IFSOCK)
}

/// Returns in each new shim with its directory, and in the parent with `None` when it is no longer needed.
pub(super) fn fork_shims() -> Result<Option<PathBuf>, Error> {
    super::mount_namespace::create_template();
    // The kernel then reaps the children.
    set_child_action(SigHandler::SigIgn)?;
    loop {
        let (mut dir, mut fds) = (Vec::new(), Vec::new());
        match receive(std::io::stdin().as_raw_fd(), &mut dir, &mut fds) {
            Ok(0) => return Ok(None),
            Err(nix::Error::EINTR) => continue,
            received => received.what(|| "receive a request".to_owned())?,
        };
        let Ok([stdin, stdout]) = <[OwnedFd; 2]>::try_from(fds) else { continue };
        match fork().what(|| "fork a shim".to_owned()) {
            Ok(ForkResult::Parent { .. }) => {}
            Ok(ForkResult::Child) => {
                dup2_stdout(stdout)
                    .and_then(|()| dup2_stdin(stdin))
                    .what(|| "connect to the server".to_owned())?;
                set_child_action(SigHandler::SigDfl)?;
                return Ok(Some(OsString::from_vec(dir).into()));
            }
            Err(error) => drop(writeln!(File::from(stdout), "{}", super::failure(&error))),
        }
    }
}

fn set_child_action(action: SigHandler) -> Result<(), Error> {
    // SAFETY: no handler is installed.
    unsafe { signal(Signal::SIGCHLD, action) }.map(drop).what(|| "set the action of SIGCHLD".to_owned())
}
