//! Upgrades a process from a release that cannot run a trial: installs the binary and restarts the process from outside.
//!
//! A systemd service is restarted by systemd. Any other process is started again in the background, with the command
//! line, environment, working directory and output that it had.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]

use crate::upgrade::binary::Binaries;
use crate::upgrade::health::LocalNode;
use crate::upgrade::switch::Switch;
use anyhow::{Context, Result, bail};
use isopod_cli::output::format_error;
use isopod_cli::wait::{POLL_INTERVAL, poll};
use isopod_client::{Clock, SystemClock};
use isopod_installation::daemon::restart::without_join_flags;
use isopod_installation::daemon::systemd::{self, systemctl};
use isopod_installation::process::Process;
use isopod_installation::server_log;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

/// How long a process may take to stop its components.
const STOP_TIME_MAX: Duration = Duration::from_secs(20);
/// How long a supervisor other than systemd gets to start the process again.
const RESPAWN_TIME_MAX: Duration = Duration::from_secs(2);

/// How a process was started.
enum Launcher {
    /// As the main process of this unit.
    Systemd(String),
    Direct(CommandLine),
}

struct CommandLine {
    arguments: Vec<OsString>,
    environment: Vec<OsString>,
    directory: PathBuf,
    output: File,
    /// Whether `isopod up` has started it, so that no supervisor will.
    is_background: bool,
}

impl CommandLine {
    fn of(process: Process, data_dir: &Path) -> Result<Self> {
        let proc = PathBuf::from(format!("/proc/{}", process.pid));
        let path = proc.join("environ");
        let bytes = std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
        let variables = bytes.strip_suffix(b"\0").unwrap_or(&bytes).split(|byte| *byte == 0);
        let (stderr, log) = (proc.join("fd/2"), server_log::path(data_dir));
        // A terminal or a pipe may go away with the process.
        let output = if stderr.is_file() { server_log::open(&stderr)? } else { server_log::open(&log)? };
        Ok(Self {
            arguments: without_join_flags(process.arguments()),
            environment: variables.map(|variable| OsStr::from_bytes(variable).to_owned()).collect(),
            directory: proc.join("cwd").canonicalize().unwrap_or_else(|_| "/".into()),
            output,
            is_background: server_log::is_output_of(process, data_dir),
        })
    }

    fn spawn(&self, program: &Path) -> Result<Child> {
        let mut command = Command::new(program);
        command.args(&self.arguments).current_dir(&self.directory).env_clear();
        for variable in self.environment.iter().map(|variable| variable.as_bytes()) {
            if let Some(at) = variable.iter().position(|byte| *byte == b'=') {
                command.env(OsStr::from_bytes(&variable[..at]), OsStr::from_bytes(&variable[at + 1..]));
            }
        }
        command.stdin(Stdio::null()).stdout(self.output.try_clone()?).stderr(self.output.try_clone()?);
        command.process_group(0).spawn().with_context(|| format!("failed to start {}", program.display()))
    }
}

impl Launcher {
    async fn of(process: Process, data_dir: &Path) -> Result<Self> {
        match systemd::unit_of(process).await? {
            Some(unit) => Ok(Self::Systemd(unit)),
            None => CommandLine::of(process, data_dir).map(Self::Direct),
        }
    }

    /// Stops what runs and starts `program`. Returns the child, if this command is its parent.
    async fn restart(&self, data_dir: &Path, program: &Path) -> Result<Option<Child>> {
        match self {
            Self::Systemd(unit) => systemd::restart(unit).await.map(|()| None),
            Self::Direct(line) => {
                if let Some(process) = Process::of(data_dir) {
                    process.stop(STOP_TIME_MAX);
                }
                let respawned = poll(RESPAWN_TIME_MAX, || async { Process::running(data_dir) });
                if !line.is_background && respawned.await.is_ok() {
                    return Ok(None);
                }
                line.spawn(program).map(Some)
            }
        }
    }

    /// Waits until the process has failed, and says how.
    async fn failure(&self, child: Option<&mut Child>) -> Result<String> {
        match (self, child) {
            (_, Some(child)) => Ok(child.wait().await?.to_string()),
            (Self::Systemd(unit), None) => loop {
                let result = systemctl(&["show", "--property=Result", "--value", unit]).await?;
                if result != "success" {
                    return Ok(result);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            },
            (Self::Direct(_), None) => std::future::pending().await,
        }
    }
}

async fn try_target(launcher: &Launcher, node: &LocalNode, switch: &Switch) -> Result<()> {
    let since = SystemClock.now();
    let mut child = launcher.restart(&node.data_dir, &switch.install_path).await?;
    let outcome = tokio::select! {
        stable = node.wait_stable(since, &switch.ready_pods, switch.limits) => stable,
        failure = launcher.failure(child.as_mut()) => bail!("the binary exited ({}); see the node's log", failure?),
    };
    if outcome.is_err()
        && let Some(child) = &mut child
    {
        // It may hang before it has written a PID file.
        let _ = child.kill().await;
    }
    outcome
}

/// Installs and starts the target, and the previous binary again if the node is not healthy with it.
pub(super) async fn switch(node: &LocalNode, process: Process, switch: &Switch) -> Result<()> {
    let (data_dir, path) = (&node.data_dir, &switch.install_path);
    let (store, launcher) = (Binaries::open(data_dir)?, Launcher::of(process, data_dir).await?);
    if matches!(&launcher, Launcher::Direct(line) if !line.is_background) {
        println!("{}: this release cannot restart in place, and continues in the background", node.name);
    }
    // Nothing else would finish or undo the step, so Ctrl-C and a closed terminal take effect after it.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let (mut hangup, mut terminate) = (signal(SignalKind::hangup())?, signal(SignalKind::terminate())?);
    store.install(&switch.target, path)?;
    if let Err(error) = try_target(&launcher, node, switch).await {
        let (failure, since) = (format_error(&error), SystemClock.now());
        let restored = async {
            store.install(&switch.previous, path)?;
            launcher.restart(data_dir, path).await?;
            node.wait_started(since, switch.limits).await
        };
        restored.await.with_context(|| format!("{failure}; the previous binary fails too"))?;
        bail!("{failure}; the node runs {} again", switch.previous);
    }
    tokio::spawn(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = hangup.recv() => {}
            _ = terminate.recv() => {}
        }
        std::process::exit(130)
    });
    Ok(())
}
