//! Passes the listening sockets to the next program of a server or agent, if that can take them.
//!
//! A release that does not know the [protocol](isopod_connections::handover) binds its ports itself, and would leak inherited
//! descriptors into containers. Every other binary is therefore asked first, and gets no socket unless it answers.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]
#![allow(
    unsafe_code,
    reason = "changes the environment and takes over descriptors while there is one thread"
)]

use isopod_connections::handover::{Export, Notifier, PROTOCOL, Supervisor};
use isopod_runtime::open_files;
use nix::poll::{PollFd, PollFlags, poll};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::process::Child;
use tracing::warn;

/// The hidden subcommand that prints the [`PROTOCOL`].
pub const PROBE: &str = "handover-protocol";
/// How long a program may take to answer it.
const PROBE_MS_MAX: u16 = 10_000;
/// The variable with the descriptor of the [manifest](Export::manifest).
const VARIABLE: &str = "ISOPOD_HANDOVER";
/// How long inherited sockets wait for a component that is disabled now, or cannot reach the API.
const CLAIM_TIME_MAX: Duration = Duration::from_secs(30);
/// How long systemd may take to say why it stops the service.
const SYSTEMD_TIME_MAX: Duration = Duration::from_secs(2);

/// Takes over the sockets of the previous program, if any. Must be called once, before the process has another thread or
/// a child.
pub fn inherit() {
    isopod_connections::handover::enable();
    if let Err(error) = inherit_from_program().and_then(|()| inherit_from_systemd()) {
        // Logging has not started yet.
        eprintln!("warning: failed to take over the listening sockets: {error}");
    }
}

fn inherit_from_program() -> io::Result<()> {
    let Some(manifest) = take_variable(VARIABLE).and_then(|number| number.parse().ok()) else {
        return Ok(());
    };
    // SAFETY: nothing has taken the inherited descriptors, and without the variable this does not happen again.
    unsafe { isopod_connections::handover::import(manifest) }
}

#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
fn inherit_from_systemd() -> io::Result<()> {
    let [pid, names, _] = ["LISTEN_PID", "LISTEN_FDNAMES", "LISTEN_FDS"].map(take_variable);
    let names = names.filter(|_| pid == Some(std::process::id().to_string()));
    let (Some(names), Some(socket)) = (names, std::env::var_os("NOTIFY_SOCKET")) else { return Ok(()) };
    // SAFETY: nothing has taken the inherited descriptors, and without the variables this does not happen again.
    unsafe { Notifier::new(&socket)?.take_sockets(&names) }
}

/// Reads and removes an environment variable. Only for [`inherit`].
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
fn take_variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    // SAFETY: the process has one thread.
    unsafe { std::env::remove_var(name) };
    Some(value)
}

/// Whether the SIGTERM is part of a `systemctl restart`, during which systemd can keep the sockets.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(crate) async fn is_restarted_by_systemd() -> bool {
    if !isopod_connections::handover::is_enabled() || std::env::var_os("NOTIFY_SOCKET").is_none() {
        return false;
    }
    let answer =
        tokio::time::timeout(SYSTEMD_TIME_MAX, crate::daemon::systemd::is_restarting_with_store()).await;
    answer.map_err(anyhow::Error::from).flatten().unwrap_or_else(|error| {
        warn!("failed to ask systemd whether it restarts the service: {error:#}");
        false
    })
}

/// Leaves the sockets with systemd if it restarts the service. For a process that is about to
/// exit.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub fn leave_to_systemd() {
    if let Some(socket) =
        std::env::var_os("NOTIFY_SOCKET").filter(|_| isopod_connections::handover::is_restarting())
    {
        prepare(&Command::new(crate::daemon::restart::program()), || Notifier::new(&socket)?.store_sockets());
    }
}

/// Closes the inherited sockets that no component claims in time. Must be called within the runtime.
pub(crate) fn close_unclaimed_later() {
    tokio::spawn(async {
        tokio::time::sleep(CLAIM_TIME_MAX).await;
        isopod_connections::handover::close_all_unclaimed();
    });
}

/// Replaces this process. Returns only if that fails.
pub fn exec(command: &mut Command) -> io::Error {
    // The export needs a descriptor for each socket, and a trial or a failed attempt has lowered the limit.
    open_files::raise();
    let export = prepare(command, Export::for_exec);
    if let Some(export) = &export {
        command.env(VARIABLE, export.manifest().to_string());
    }
    // The next program passes the limit that it starts with on to containers.
    open_files::restore();
    crate::daemon::log_writer::flush();
    crate::daemon::watchdog::disarm();
    command.exec()
}

/// Starts the child of a trial. The supervisor is `None` if the child binds its ports itself.
pub fn spawn(mut command: Command) -> io::Result<(Child, Option<Supervisor>)> {
    let (supervisor, export) = prepare(&command, Supervisor::start).unzip();
    if let Some(export) = &export {
        command.env(VARIABLE, export.manifest().to_string());
    } else {
        isopod_connections::handover::close_all_unclaimed();
    }
    open_files::restore();
    let child = tokio::process::Command::from(command).spawn();
    open_files::raise();
    Ok((child?, supervisor))
}

/// Runs `export` if the command's program takes sockets.
fn prepare<T>(command: &Command, export: impl FnOnce() -> io::Result<T>) -> Option<T> {
    let program = Path::new(command.get_program());
    if !is_running(program) && !answers_probe(program).unwrap_or(false) {
        warn!(program = %program.display(), "the binary does not take over listening sockets, closing them");
        return None;
    }
    export().inspect_err(|error| warn!(%error, "failed to pass on the listening sockets, closing them")).ok()
}

fn is_running(program: &Path) -> bool {
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    identity(program).is_some_and(|file| Some(file) == identity(Path::new("/proc/self/exe")))
}

fn answers_probe(program: &Path) -> io::Result<bool> {
    let mut command = Command::new(program);
    let mut child =
        command.arg(PROBE).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn()?;
    let mut answer = [0; 64];
    let length = child.stdout.take().and_then(|mut output| {
        let ready = loop {
            match poll(&mut [PollFd::new(output.as_fd(), PollFlags::POLLIN)], PROBE_MS_MAX) {
                Err(nix::errno::Errno::EINTR) => {}
                other => break other == Ok(1),
            }
        };
        ready.then(|| output.read(&mut answer).ok())?
    });
    // It may have exited.
    let _ = child.kill();
    child.wait()?;
    Ok(answer[..length.unwrap_or(0)].trim_ascii() == PROTOCOL.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_handed_only_to_programs_that_support_the_protocol() {
        // They print nothing, print something else, and cannot be started.
        for program in ["/bin/false", "/bin/echo", "/nonexistent"] {
            assert_eq!(prepare(&Command::new(program), || Ok(())), None, "{program}");
        }
        assert_eq!(prepare(&Command::new("/proc/self/exe"), || Ok(())), Some(()));
    }
}
