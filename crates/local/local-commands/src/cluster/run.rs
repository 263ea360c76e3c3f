//! `isopod cluster run`: a cluster for the duration of one command.
//!
//! The command must see the user's own namespaces and cgroup, which an ordinary user's process leaves to create a
//! cluster. So there are two children: the command, and a *holder*, which is `isopod cluster --hold NAME run` with the
//! same flags. The holder creates the cluster, writes a byte to a socket, and deletes the cluster when the socket is
//! closed, which the kernel does even after `kill -9`. If the holder is killed too, the cluster's guard deletes it.
//!
//! The command's parent is a *reaper*, a fork of this process that kills the command's [descendants] if this process
//! dies. The command stays in this process's group, so the terminal and job control treat the two as one job.
#![allow(unsafe_code, reason = "forks, and sets a child's signal mask and parent death signal before exec")]

use super::arguments::FlagParser;
use super::create::{NewCluster, wait_flags};
use super::descendants;
use super::progress::Progress;
use super::running::WaitFlags;
use super::settings::{Description, Settings};
use anyhow::{Context, Result};
use clap::Args;
use isopod_cli::flags::ParsedFlags;
use isopod_cli::output::format_error;
use isopod_local_cluster::{ClusterDir, Error, Name, StateDir};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, SigmaskHow, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{ForkResult, Pid, fork, getpid, getppid, getsid, setsid};
use std::ffi::OsString;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, ExitStatus};

/// Exit codes of `run` itself, as those of `docker run`, `env` and `timeout`.
const CLUSTER_FAILED: u8 = 125;
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

const FORWARDED: [Signal; 4] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT];

/// Flags of `isopod cluster run`.
#[derive(Args, Debug)]
pub(super) struct RunArgs {
    /// Name of the cluster, passed to the command in $ISOPOD_CLUSTER [default: a random one]
    #[arg(long)]
    name: Option<Name>,
    #[command(flatten)]
    wait: ParsedFlags<WaitFlags>,
    /// Program to run, and its arguments
    #[arg(last = true, required = true, num_args = 1.., value_name = "COMMAND")]
    command: Vec<OsString>,
    #[command(flatten)]
    settings: ParsedFlags<Settings>,
}

/// Runs the command with a cluster. The process must have one thread.
pub(super) fn run(args: &RunArgs, state: &StateDir) -> ExitCode {
    reported(with_cluster(args, state)).into()
}

fn reported(code: Result<u8>) -> u8 {
    code.unwrap_or_else(|error| {
        eprintln!("isopod: {}", format_error(&error));
        CLUSTER_FAILED
    })
}

fn exit_code(status: ExitStatus) -> Result<u8> {
    Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or_default()).try_into()?)
}

/// Runs as the holder. Its standard output is the socket.
pub(super) fn hold(
    args: RunArgs,
    name: &Name,
    state: &StateDir,
    parser: FlagParser,
    progress: &Progress,
) -> Result<()> {
    let mut socket = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let cluster = state.cluster(name);
    let description = Description::load(args.settings)?;
    if args.name.is_none() && description.translation.name.is_some() {
        eprintln!(
            "warning: the name in the --config file has no effect, so that runs do not collide: use --name"
        );
    }
    let wait = wait_flags(&args.wait, &description);
    let request = NewCluster { description, wait, context_file: None, is_temporary: true, parser };
    // Without the lock, so that the command can change and save the cluster.
    let (guard, _) = request.create(&cluster, progress)?;
    // An error too means that the parent is gone.
    let _ = socket.write_all(b"\n").and_then(|()| io::copy(&mut socket, &mut io::sink()));
    match super::lock(&cluster, progress) {
        // The command has deleted it.
        Err(Error::NotFound(_)) => {}
        locked => {
            let _lock = locked?;
            super::lifecycle::remove(&cluster)?;
        }
    }
    guard.release();
    progress.step(&format!("cluster {name} deleted"));
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "starts this very binary")]
fn with_cluster(args: &RunArgs, state: &StateDir) -> Result<u8> {
    let random = || format!("run-{:08x}", RandomState::new().hash_one(0) >> 32).parse();
    let cluster = state.cluster(&args.name.clone().map_or_else(random, Ok)?);
    let mut children = Children::new()?;
    let (mut socket, theirs) = UnixStream::pair()?;
    let mut holder = Command::new(super::binary()?);
    holder.args(["cluster", "--hold", cluster.name().as_str()]).args(std::env::args_os().skip(2));
    holder.stdout(OwnedFd::from(theirs));
    let mut holder = children.spawn(holder, Signal::SIGTERM).context("failed to start this binary")?;

    children.wait_readable(&socket, &holder)?;
    let is_ready = socket.read(&mut [0]).is_ok_and(|count| count == 1);
    let interrupted = children.received.map(|signal| 128 + signal as u8);
    let code = match interrupted {
        None if is_ready => run_reaper(&args.command, &cluster, &mut children)?,
        _ => interrupted.unwrap_or(CLUSTER_FAILED),
    };
    drop(socket);
    // The holder reports its own errors.
    let is_deleted = children.wait(&mut holder)?.success();
    Ok(if code == 0 && !is_deleted { CLUSTER_FAILED } else { code })
}

/// The reaper inherits the holder's socket, so the cluster outlives the processes that the reaper kills.
fn run_reaper(line: &[OsString], cluster: &ClusterDir, children: &mut Children) -> Result<u8> {
    let parent = getpid();
    // SAFETY: the process has one thread.
    let forked = unsafe { fork() }.context("failed to fork")?;
    let ForkResult::Parent { child: reaper } = forked else {
        std::process::exit(reported(run_command(line, cluster, children, parent)).into())
    };
    loop {
        match descendants::wait(reaper.as_raw(), libc::WNOHANG) {
            (0, _) => children.forward_signal(reaper.as_raw().try_into()?)?,
            (-1, _) => return Err(io::Error::last_os_error()).context("failed to wait for the command"),
            (_, status) => return exit_code(status),
        }
    }
}

/// Runs as the reaper.
#[allow(clippy::disallowed_methods, reason = "runs the user's command")]
fn run_command(line: &[OsString], cluster: &ClusterDir, children: &mut Children, parent: Pid) -> Result<u8> {
    prctl::set_child_subreaper(true)?;
    // Only to end the wait for a signal.
    prctl::set_pdeathsig(Signal::SIGCHLD)?;
    let session = getsid(None)?;
    let (program, arguments) = line.split_first().context("no command")?;
    let mut command = Command::new(program);
    command.args(arguments).env("KUBECONFIG", cluster.kubeconfig());
    command.env("ISOPOD_CLUSTER", cluster.name().as_str());
    command.env(crate::clusters_dir::VARIABLE, cluster.state().path());
    match children.spawn(command, Signal::SIGKILL) {
        Ok(child) => {
            // Out of reach of Ctrl-Z, and of a SIGKILL for the whole process group.
            setsid()?;
            while getppid() == parent {
                match descendants::reap(child.id()) {
                    // A SIGKILL for the group may end the command a moment before the parent.
                    Some(status) if status.signal() == Some(libc::SIGKILL) => break,
                    Some(status) => return exit_code(status),
                    None => children.forward_signal(child.id())?,
                }
            }
            descendants::kill_all(session);
            Ok(128 + Signal::SIGKILL as u8)
        }
        Err(error) => {
            eprintln!("isopod: failed to run {}: {error}", program.display());
            Ok(if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE })
        }
    }
}

/// Starts children, and passes signals on to the one that it waits for.
struct Children {
    signals: SignalFd,
    /// The signal mask that the process started with.
    mask: SigSet,
    /// The last signal that asked to stop.
    received: Option<Signal>,
}

impl Children {
    fn new() -> Result<Self> {
        let blocked: SigSet = FORWARDED.into_iter().chain([Signal::SIGCHLD]).collect();
        let mask = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        Ok(Self { signals: SignalFd::with_flags(&blocked, SfdFlags::SFD_CLOEXEC)?, mask, received: None })
    }

    /// The child gets `orphaned` if this process dies.
    fn spawn(&self, mut command: Command, orphaned: Signal) -> io::Result<Child> {
        let mask = self.mask;
        let prepare = move || Ok(prctl::set_pdeathsig(orphaned).and_then(|()| mask.thread_set_mask())?);
        // SAFETY: two system calls, which neither allocate nor take locks.
        unsafe { command.pre_exec(prepare) }.spawn()
    }

    fn wait_readable(&mut self, socket: &UnixStream, child: &Child) -> Result<()> {
        loop {
            let mut files =
                [self.signals.as_fd(), socket.as_fd()].map(|file| PollFd::new(file, PollFlags::POLLIN));
            poll(&mut files, PollTimeout::NONE)?;
            if files[0].any() != Some(true) {
                return Ok(());
            }
            self.forward_signal(child.id())?;
        }
    }

    fn wait(&mut self, child: &mut Child) -> Result<ExitStatus> {
        loop {
            match child.try_wait()? {
                Some(status) => return Ok(status),
                None => self.forward_signal(child.id())?,
            }
        }
    }

    /// Waits for one signal. The child's PID is not reused before it is reaped.
    fn forward_signal(&mut self, child: u32) -> Result<()> {
        let Some(info) = self.signals.read_signal()? else { return Ok(()) };
        let signal = Signal::try_from(i32::try_from(info.ssi_signo)?)?;
        if signal == Signal::SIGCHLD {
            return Ok(());
        }
        self.received = Some(signal);
        // A terminal sends its keys to the children too, and many programs skip their cleanup at a second Ctrl-C.
        if info.ssi_code != libc::SI_KERNEL || signal == Signal::SIGHUP {
            // The child may belong to another user by now, as with sudo.
            let _ = kill(Pid::from_raw(child.try_into()?), signal);
        }
        Ok(())
    }
}
