//! The trial of a new binary: the old one, with its components stopped, runs it as a child and watches its health.
//!
//! Afterwards the process executes the binary that won. It keeps its PID throughout, so a shell, systemd or any other
//! supervisor sees neither a crash of the new binary nor a restart. The installed file is replaced only after a
//! successful trial, so a power failure during it boots the old binary. The supervisor holds the listening sockets
//! meanwhile, so that clients wait instead of being refused whenever no child serves them.
#![allow(unsafe_code, reason = "the child sets its parent death signal between fork and exec")]

use crate::upgrade::binary::Binaries;
use crate::upgrade::health::LocalNode;
use crate::upgrade::switch::Switch;
use anyhow::{Context, Result, anyhow};
use isopod_cli::output::format_error;
use isopod_cli::wait::POLL_INTERVAL;
use isopod_client::{Clock, SystemClock};
use isopod_connections::handover::{DRAIN_TIME_MAX, Supervisor};
use isopod_installation::daemon::shutdown::stop_signal;
use isopod_installation::daemon::{handover, restart};
use isopod_installation::process::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::process::Child;
use tracing::{error, info};

/// Set for the process on trial, which must not take orders.
const ON_TRIAL: &str = "ISOPOD_UPGRADE_TRIAL";
/// How long the child may take to stop its components; less than systemd's units allow.
const STOP_TIME_MAX: Duration = Duration::from_secs(18);

#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(super) fn is_on_trial() -> bool {
    std::env::var_os(ON_TRIAL).is_some()
}

/// `program` with this process's command line.
pub(super) fn command(program: &Path) -> Command {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(program);
    command.arg0(arguments.next().unwrap_or_default()).args(restart::without_join_flags(arguments.collect()));
    command
}

fn spawn(program: &Path) -> Result<(Child, Option<Supervisor>)> {
    let mut command = command(program);
    // systemd accepts notifications only from the main process.
    command.env(ON_TRIAL, "1").env_remove("NOTIFY_SOCKET");
    // An orphan would keep the data directory locked against the next start.
    // SAFETY: prctl is async-signal-safe, and the closure does not allocate.
    unsafe { command.pre_exec(|| Ok(nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?)) };
    handover::spawn(command).context("failed to start the new binary")
}

async fn stop(mut child: Child, patience: Duration) {
    if let Some(pid) = child.id().and_then(|pid| i32::try_from(pid).ok()) {
        // It may have exited just now.
        let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
    }
    if tokio::time::timeout(patience, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

/// How a trial ended that the new binary did not fail.
enum TrialEnd {
    Healthy,
    /// The node was asked to stop.
    Stopped,
}

async fn watch(child: &mut Child, node: &LocalNode, switch: &Switch) -> Result<TrialEnd> {
    let mut stable = std::pin::pin!(node.wait_stable(SystemClock.now(), &switch.ready_pods, switch.limits));
    let mut has_started = false;
    loop {
        tokio::select! {
            status = child.wait() => {
                let status = status?;
                // `isopod down` signals the process in the PID file, which is the child.
                return match has_started && status.success() {
                    true => Ok(TrialEnd::Stopped),
                    false => Err(anyhow!("the binary exited ({status}); see the node's log")),
                };
            }
            stable = &mut stable => return stable.map(|()| TrialEnd::Healthy),
            () = tokio::time::sleep(POLL_INTERVAL / 4), if !has_started => {
                has_started = Process::of(&node.data_dir).is_some();
            }
        }
    }
}

async fn try_target(data_dir: &Path, store: &Binaries, switch: &Switch) -> Result<TrialEnd> {
    let node = LocalNode::open(data_dir)?;
    let (mut child, sockets) = spawn(&store.path(&switch.target))?;
    let mut signal = std::pin::pin!(stop_signal());
    let end = tokio::select! {
        biased;
        _ = &mut signal => None,
        end = watch(&mut child, &node, switch) => Some(end),
    };
    let Some(end) = end else {
        stop(child, STOP_TIME_MAX).await;
        return Ok(TrialEnd::Stopped);
    };
    // Copying takes a while, during which the child keeps serving.
    let end = end.and_then(|end| match end {
        TrialEnd::Healthy => store.install(&switch.target, &switch.install_path).map(|()| end),
        TrialEnd::Stopped => Ok(end),
    });
    let patience = match &sockets {
        Some(sockets) => {
            sockets.recall();
            DRAIN_TIME_MAX + STOP_TIME_MAX
        }
        None => STOP_TIME_MAX,
    };
    stop(child, patience).await;
    tokio::select! {
        biased;
        _ = &mut signal => Ok(TrialEnd::Stopped),
        () = std::future::ready(()) => end,
    }
}

/// Runs the trial, and requests a restart with the binary that won unless the node was asked to stop.
pub(super) async fn run(data_dir: &Path, mut switch: Switch) -> Result<()> {
    info!(from = %switch.previous, to = %switch.target, "trying a new binary");
    let store = Binaries::open(data_dir)?;
    // SIGHUP does not end a server, so it must not end its supervisor.
    let _hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;
    let failure = match try_target(data_dir, &store, &switch).await {
        Ok(TrialEnd::Healthy) => None,
        Ok(TrialEnd::Stopped) => {
            switch.finish(data_dir, Some("the node was stopped during the upgrade".to_owned()));
            return Ok(());
        }
        Err(error) => Some(format_error(&error)),
    };
    let mut program = switch.install_path.clone();
    if let Some(error) = &failure {
        error!(error, "upgrade failed, returning to the previous binary");
        // The file differs if the new binary was installed by hand before the upgrade.
        if let Err(error) = store.reinstall_own(&switch.previous, &program) {
            error!(error = format_error(&error), "failed to restore the previous binary");
            program = store.path(&switch.previous);
        }
    } else {
        info!(path = %program.display(), "installed the new binary");
    }
    switch.finish(data_dir, failure);
    restart::request(command(&program), STOP_TIME_MAX);
    Ok(())
}
