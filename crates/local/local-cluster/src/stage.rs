//! What the processes of a cluster have in common: each is this binary with a hidden subcommand and a stage, and
//! reports on standard output whether it has started.
#![allow(unsafe_code, reason = "calls setsid between fork and exec, and closes inherited file descriptors")]

use crate::error::Context;
use crate::{ClusterDir, Error, Result, protocol};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::BufReader;
use std::os::fd::RawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus};

/// The first argument of the processes of a cluster, for which the binary calls [`main`](crate::main).
pub const SUBCOMMAND: &str = "cluster-process";
pub(crate) const SUPERVISOR: &str = "supervisor";
pub(crate) const WATCHER: &str = "watcher";
pub(crate) const NODE: &str = "node";
pub(crate) const EXEC: &str = "exec";

pub(crate) fn command(binary: &Path, stage: &str) -> Command {
    let mut command = Command::new(binary);
    command.args([SUBCOMMAND, stage]);
    command
}

/// A stage that outlives its caller, and gets no signals from the caller's terminal.
pub(crate) fn detached(binary: &Path, stage: &str, cluster: &ClusterDir) -> Command {
    let mut command = command(binary, stage);
    command.arg(cluster.state().path()).arg(cluster.name().as_str()).current_dir("/");
    // SAFETY: `setsid` is async-signal-safe.
    unsafe { command.pre_exec(|| Ok(nix::unistd::setsid().map(drop)?)) };
    command
}

/// Closes what the caller's caller has left open, such as a pipe whose end it waits for. The process must have opened
/// nothing yet.
pub(crate) fn close_inherited_files() {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let open: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > 2) {
        // SAFETY: nothing in this process owns it. That of the listing is closed already, which is harmless.
        unsafe { nix::libc::close(descriptor) };
    }
}

/// Lets [`await_report`] return a value. The parent may be gone, which stops no cluster.
pub(crate) fn report(value: &impl Serialize) {
    let _ = protocol::send(std::io::stdout(), &Ok::<_, ()>(value));
}

/// Lets [`await_report`] return an error.
pub(crate) fn report_failure(error: &Error) {
    let _ = protocol::send(std::io::stdout(), &Err::<(), _>(error.describe()));
}

/// Waits for the report of a child with a piped standard output. After a failure, the child has exited.
pub(crate) fn await_report<T: DeserializeOwned>(child: &mut Child) -> Result<T> {
    let receive = |output| protocol::receive::<Result<T, String>>(BufReader::new(output)).ok().flatten();
    let failure = match child.stdout.take().and_then(receive) {
        Some(Ok(value)) => return Ok(value),
        Some(Err(message)) => Some(message),
        None => None,
    };
    let status = child.wait().failed_to("wait for a process of the cluster")?;
    Err(Error::Supervisor(
        failure.unwrap_or_else(|| format!("a process of the cluster exited at once ({status})")),
    ))
}

/// The status as a shell reports it.
pub(crate) fn exit_code(status: ExitStatus) -> u8 {
    status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()) as u8
}
