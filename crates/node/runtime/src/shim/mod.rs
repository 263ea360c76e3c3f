//! The shim: one small process per pod that holds the sandbox's namespaces and the containers' stdio.
//!
//! It is a fork of the shims' [`parent`], single-threaded and without an async runtime. It is outside the server's
//! session and cgroup and outlives it: a starting server finds the shims by their sockets and re-adopts its pods.
//!
//! Exec and attach receive the process's file descriptors, so only logged output passes through the shim. If a shim is
//! killed, its pod dies too: the server notices the closed connection and kills the remaining processes by cgroup.

mod bare_root;
mod conn;
mod container;
mod create;
mod device_filter;
mod error;
mod exec;
mod external;
mod fork;
mod gvisor;
mod hooks;
mod init;
mod keyring;
mod logs;
mod mount_namespace;
mod parent;
mod privileges;
mod process;
mod program;
pub(crate) mod protocol;
mod rootfs;
mod sandbox;
mod seccomp;
mod server;
mod stage;

use std::fs::File;
use std::io::Write;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::ExitCode;

use nix::unistd::{dup2_stderr, dup2_stdin, dup2_stdout};

use crate::cgroup::Cgroups;
pub(crate) use bare_root::{BARE_ROOT, BareRoot};
pub(crate) use container::set_nonblocking;
use error::{FailedTo, ShimError};
pub(crate) use hooks::{POSTSTOP_DUE, run_poststop};
use protocol::{CGROUP, PID_FILE, Ready, SETUP, SOCKET, Setup, USERNS};
pub(crate) use seccomp::{COMPILED_FILTER, compile_filter};
pub(crate) use stage::{STAGED, STAGING};

/// Runs the shims' parent, or one shim. `args` are the arguments after `shim`: the directory of all shims, or of that one.
/// `main` must call this before it starts any thread. A shim prints one line of JSON when ready, and continues in the
/// background.
pub fn main(args: &[String]) -> ExitCode {
    sandbox::close_inherited();
    // The kernel named the process after the descriptor through which it was executed.
    let _ = nix::sys::prctl::set_name(c"isopod");
    let [dir] = args else {
        eprintln!("usage: shim DIRECTORY (isopod starts shims itself)");
        return ExitCode::from(2);
    };
    match start(Path::new(dir)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{}", failure(&error));
            ExitCode::FAILURE
        }
    }
}

fn failure(error: &ShimError) -> serde_json::Value {
    serde_json::json!({ "error": error.to_string() })
}

fn start(dir: &Path) -> Result<(), ShimError> {
    let is_parent = parent::is_started();
    // A shim's directory is `s/ID` in the runtime's state directory.
    let cgroups = Cgroups::of_runtime(dir.ancestors().nth(if is_parent { 1 } else { 2 }).unwrap_or(dir));
    // Without its own cgroup a shim still works, but dies when a supervisor kills the server's cgroup.
    let left = cgroups.as_ref().ok().and_then(|cgroups| cgroups.leave_service(CGROUP).err());
    let dir = match is_parent {
        true => sandbox::daemonize().map_err(ShimError::from).and_then(|()| parent::fork_shims())?,
        false => Some(dir.to_owned()),
    };
    dir.map_or(Ok(()), |dir| run(&dir, cgroups?, left))
}

/// Creates the socket in the current directory, for root alone. It fails if the socket exists.
fn listen() -> Result<UnixListener, ShimError> {
    let usual = nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    let listener = UnixListener::bind(SOCKET);
    nix::sys::stat::umask(usual);
    let listener = listener.failed_to("listen on the shim socket")?;
    listener.set_nonblocking(true).failed_to("make the shim socket non-blocking")?;
    Ok(listener)
}

/// `in_service` is why the process is still in the server's cgroup.
fn run(dir: &Path, cgroups: Cgroups, in_service: Option<crate::Error>) -> Result<(), ShimError> {
    let path = dir.join(SETUP);
    let bytes = std::fs::read(&path).failed_to(format_args!("read {}", path.display()))?;
    let setup: Setup = serde_json::from_slice(&bytes).failed_to(format_args!("read {}", path.display()))?;
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o077));
    // The socket's address is relative: absolute paths may be longer than addresses can be.
    std::env::set_current_dir(dir).failed_to(format_args!("enter {}", dir.display()))?;
    if let Some(limit) = setup.open_files {
        limit.set().failed_to("set the open file limit")?;
    }
    sandbox::prepare(&setup)?;
    let _ = std::fs::remove_file(SOCKET);
    // Containers set their own umask; the shim creates files for them with explicit modes.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let listener = listen()?;
    sandbox::daemonize()?;
    nix::sys::prctl::set_child_subreaper(true).failed_to("become a subreaper")?;
    std::fs::write(PID_FILE, std::process::id().to_string()).failed_to(format_args!("write {PID_FILE}"))?;
    let log = File::options().create(true).append(true).open("shim.log").failed_to("open shim.log")?;
    dup2_stderr(&log).failed_to("open shim.log")?;
    if let Some(e) = in_service {
        eprintln!("failed to leave the server's cgroup: {e}");
    }
    if let Err(e) = sandbox::lower_oom_score() {
        eprintln!("not protected from the OOM killer: {e}");
    }
    let userns = match setup.users {
        Some(_) => Some(File::open(USERNS).failed_to("open the user namespace")?),
        None => None,
    };
    let pause = match setup.shared_pid_namespace {
        true => Some(sandbox::start_pause(dir, userns.as_ref())?),
        false => None,
    };
    let shim = server::Shim::new(dir, listener, cgroups, pause)?;
    let pid = i32::try_from(std::process::id()).unwrap_or(0);
    let ready = Ready { pid, pause_pid: pause.map(nix::unistd::Pid::as_raw) };
    let ready = serde_json::to_string(&ready).failed_to("encode the ready message")?;
    // The server may have died meanwhile. The next one finds this shim by its socket, and stops it.
    let _ = std::io::stdout().write_all(format!("{ready}\n").as_bytes());
    let null = File::options().read(true).write(true).open("/dev/null").failed_to("open /dev/null")?;
    dup2_stdin(&null).failed_to("open /dev/null")?;
    dup2_stdout(&null).failed_to("open /dev/null")?;
    drop((null, log, userns));
    shim.run();
    Ok(())
}
