//! Finds and controls the systemd service of a server or agent.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]

use crate::process::Process;
use anyhow::{Context, Result, ensure};
use std::path::Path;
use tokio::process::Command;

/// Longer than the units take to stop and to start.
const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(600);

/// Runs `systemctl`, and returns its output.
pub async fn systemctl(arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("systemctl");
    // It would report its exit status there, which systemd logs as coming from the wrong process.
    command.env_remove("NOTIFY_SOCKET");
    let running =
        isopod_files::blocking::run(|| command.args(arguments).process_group(0).kill_on_drop(true).output());
    let output = tokio::time::timeout(TIMEOUT, running).await.context("systemctl does not answer")?;
    let output = output.context("failed to run systemctl")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "systemctl {}: {}", arguments.join(" "), error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn is_running() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// The innermost service in `/proc/PID/cgroup`.
fn service_of(cgroups: &str) -> Option<&str> {
    cgroups.lines().find_map(|line| line.rsplit('/').find(|part| part.ends_with(".service")))
}

/// The service whose main process this is.
pub async fn unit_of(process: Process) -> Result<Option<String>> {
    let cgroups = std::fs::read_to_string(format!("/proc/{}/cgroup", process.pid)).unwrap_or_default();
    let Some(unit) = service_of(&cgroups).filter(|_| is_running()) else { return Ok(None) };
    let main_pid = systemctl(&["show", "--property=MainPID", "--value", unit]).await?;
    Ok((main_pid == process.pid.to_string()).then(|| unit.to_owned()))
}

/// Whether systemd is stopping this process in order to start its service again, and can keep descriptors meanwhile.
pub(crate) async fn is_restarting_with_store() -> Result<bool> {
    let Some(unit) = unit_of(Process::own()?).await? else { return Ok(false) };
    // The columns are the job's number, its unit, its type and its state.
    let jobs = systemctl(&["list-jobs", "--no-legend", "--full", &unit]).await?;
    Ok(jobs.split_whitespace().nth(2) == Some("restart")
        && systemctl(&["show", "--property=FileDescriptorStoreMax", "--value", &unit]).await? != "0")
}

/// Whether the unit starts at boot.
pub async fn is_enabled(unit: &str) -> bool {
    is_running() && systemctl(&["is-enabled", unit]).await.is_ok()
}

/// Stops a unit and starts it again, without waiting for it to become ready.
pub async fn restart(unit: &str) -> Result<()> {
    systemctl(&["stop", unit]).await?;
    // Crashes may have used up the start limit. It fails for a unit that is not loaded.
    let _ = systemctl(&["reset-failed", unit]).await;
    systemctl(&["start", "--no-block", unit]).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_unit_is_found_in_either_cgroup_version() {
        assert_eq!(service_of("0::/system.slice/isopod.service/init\n"), Some("isopod.service"));
        assert_eq!(service_of("2:cpuset:/\n1:name=systemd:/system.slice/a.service\n"), Some("a.service"));
        assert_eq!(service_of("0::/user.slice/user-0.slice/session-1.scope\n"), None);
    }
}
