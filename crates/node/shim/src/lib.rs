//! The shim: one small process per pod that holds the sandbox's namespaces and the containers' stdio.
//!
//! It is a fork of the shims' [`parent`], single-threaded and without an async runtime. It is outside the server's
//! session and cgroup and outlives it: a starting server finds the shims by their sockets and re-adopts its pods.
//!
//! Exec and attach receive the process's file descriptors, so only logged output passes through the shim. If a shim is
//! killed, its pod dies too: the server notices the closed connection and kills the remaining processes by cgroup.
//!
//! This crate does not depend on tokio, and each [fork](fork) asserts that the process has one thread. The public modules
//! are what the runtime shares with the shim.
//!
//! A file that a container or an image can replace is opened only after its type is checked, and a shim keeps no
//! directory of a container's cgroup open.
#![deny(clippy::print_stdout, clippy::print_stderr, reason = "they panic if the disk is full")]

/// Writes a line to stderr, which is `shim.log` once the shim runs.
macro_rules! log {
    ($($words:tt)*) => {{
        let _ = std::io::Write::write_all(&mut std::io::stderr(), (format!($($words)*) + "\n").as_bytes());
    }};
}

mod bare_root;
pub mod cgroup;
mod conn;
mod container;
mod create;
mod device_filter;
pub mod error;
mod exec;
mod external;
mod fork;
mod gvisor;
mod hooks;
mod init;
mod keyring;
mod logs;
mod mount_namespace;
pub mod open_files;
mod parent;
mod privileges;
mod process;
mod program;
pub mod protocol;
mod rootfs;
mod sandbox;
mod seccomp;
mod selinux;
mod server;
mod stage;
pub mod trees;
pub mod userns;
pub mod users;

use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;

use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};

use crate::cgroup::Cgroups;
use crate::error::Context;
pub use crate::error::Error;
pub use bare_root::{BARE_ROOT, BareRoot};
pub use container::set_nonblocking;
pub use hooks::{POSTSTOP_DUE, run_poststop};
use protocol::{CGROUP, PID_FILE, Ready, SETUP, SOCKET, Setup, USERNS};
pub use seccomp::{COMPILED_FILTER, compile_filter};
pub use stage::{STAGED, STAGING};

/// Runs the shims' parent, or one shim. `args` are the arguments after `shim`: the directory of all shims, or of that one.
/// `main` must call this before it starts any thread. A shim prints one line of JSON when ready, and continues in the
/// background.
pub fn main(args: &[String]) -> ExitCode {
    abort_on_panic();
    sandbox::close_inherited();
    // The kernel named the process after the descriptor through which it was executed.
    let _ = nix::sys::prctl::set_name(c"isopod");
    let [dir] = args else {
        log!("usage: shim DIRECTORY (isopod starts shims itself)");
        return ExitCode::from(2);
    };
    match start(Path::new(dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(std::io::stdout(), "{}", failure(&error));
            ExitCode::FAILURE
        }
    }
}

/// A forked child would otherwise unwind into its copy of the shim's frames, and run the shim's destructors.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        log!("{panic}");
        std::process::abort();
    }));
}

fn failure(error: &Error) -> serde_json::Value {
    serde_json::json!({ "error": error.to_string() })
}

fn start(dir: &Path) -> Result<(), Error> {
    let is_parent = parent::is_started();
    // A shim's directory is `s/ID` in the runtime's state directory.
    let cgroups = Cgroups::of_runtime(dir.ancestors().nth(if is_parent { 1 } else { 2 }).unwrap_or(dir));
    // Without its own cgroup a shim still works, but dies when a supervisor kills the server's cgroup.
    let left = cgroups.as_ref().ok().and_then(|cgroups| cgroups.leave_service(CGROUP).err());
    let dir = match is_parent {
        true => sandbox::daemonize().and_then(|()| parent::fork_shims())?,
        false => Some(dir.to_owned()),
    };
    dir.map_or(Ok(()), |dir| run(&dir, cgroups?, left))
}

/// Creates the socket in the current directory, for root alone. It fails if the socket exists.
fn listen() -> Result<UnixListener, Error> {
    let usual = nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    let listener = UnixListener::bind(SOCKET);
    nix::sys::stat::umask(usual);
    let listener = listener.what(|| "listen on the shim socket".to_owned())?;
    listener.set_nonblocking(true).what(|| "make the shim socket non-blocking".to_owned())?;
    Ok(listener)
}

/// `in_service` is why the process is still in the server's cgroup.
fn run(dir: &Path, cgroups: Cgroups, in_service: Option<Error>) -> Result<(), Error> {
    let path = dir.join(SETUP);
    let bytes = std::fs::read(&path).what(|| format!("read {}", path.display()))?;
    let setup: Setup = serde_json::from_slice(&bytes).what(|| format!("read {}", path.display()))?;
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    // The socket's address is relative: absolute paths may be longer than addresses can be.
    std::env::set_current_dir(dir).what(|| format!("enter {}", dir.display()))?;
    if let Some(limit) = setup.open_files {
        limit.set().what(|| "set the open file limit".to_owned())?;
    }
    sandbox::prepare(&setup)?;
    let _ = std::fs::remove_file(SOCKET);
    // Containers set their own umask; the shim creates files for them with explicit modes.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let listener = listen()?;
    sandbox::daemonize()?;
    nix::sys::prctl::set_child_subreaper(true).what(|| "become a subreaper".to_owned())?;
    std::fs::write(PID_FILE, std::process::id().to_string()).what(|| format!("write {PID_FILE}"))?;
    let log =
        File::options().create(true).append(true).open("shim.log").what(|| "open shim.log".to_owned())?;
    dup2_stderr(&log).what(|| "open shim.log".to_owned())?;
    if let Some(e) = in_service {
        log!("failed to leave the server's cgroup: {e}");
    }
    if let Err(e) = sandbox::lower_oom_score() {
        log!("not protected from the OOM killer: {e}");
    }
    let userns = match setup.users {
        Some(_) => Some(File::open(USERNS).what(|| "open the user namespace".to_owned())?),
        None => None,
    };
    let pause = match setup.shared_pid_namespace {
        true => Some(sandbox::start_pause(dir, userns.as_ref())?),
        false => None,
    };
    let shim = server::Shim::new(dir, listener, cgroups, pause)?;
    let pid = i32::try_from(std::process::id()).unwrap_or(0);
    let ready = Ready { pid, pause_pid: pause.map(nix::unistd::Pid::as_raw) };
    let ready = serde_json::to_string(&ready).what(|| "encode the ready message".to_owned())?;
    // The server may have died meanwhile. The next one finds this shim by its socket, and stops it.
    let _ = std::io::stdout().write_all(format!("{ready}\n").as_bytes());
    let null =
        File::options().read(true).write(true).open("/dev/null").what(|| "open /dev/null".to_owned())?;
    dup2_stdin(&null).what(|| "open /dev/null".to_owned())?;
    dup2_stdout(&null).what(|| "open /dev/null".to_owned())?;
    drop((null, log, userns));
    shim.run();
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    #[ignore = "aborts, in the process that the next test starts"]
    fn log_and_panic() {
        log!("a line");
        writeln!(std::io::stdout(), "logged").unwrap();
        abort_on_panic();
        panic!("a bug");
    }

    #[test]
    fn on_a_full_disk_logging_goes_on_and_a_panic_aborts() {
        let (directory, full) = (tempfile::tempdir().unwrap(), File::create("/dev/full").unwrap());
        let mut child = Command::new(std::env::current_exe().unwrap());
        child.args(["--ignored", "--exact", "tests::log_and_panic", "--nocapture"]).current_dir(&directory);
        let output = child.stdin(Stdio::null()).stderr(full).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("logged"));
        assert_eq!(output.status.signal(), Some(nix::libc::SIGABRT));
    }
}
