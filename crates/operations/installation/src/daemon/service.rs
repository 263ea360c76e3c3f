//! Starts and stops the [installed service](Service) through its service manager.
#![allow(clippy::disallowed_types, reason = "runs programs for a command, not for a component")]

use crate::daemon::systemd::{self, systemctl};
use crate::service::{Init, Service};
use anyhow::{Context, Result, ensure};
use std::process::Stdio;
use tokio::process::Command;

async fn rc_service(service: Service, verb: &str) -> Result<()> {
    let mut command = Command::new("/sbin/rc-service");
    // The daemon would keep a pipe open.
    command.args(["--quiet", service.name, verb]).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
    let status = command.status().await.context("failed to run rc-service")?;
    ensure!(status.success(), "`{}` failed", service.command(verb));
    Ok(())
}

/// Starts the service, or restarts it without stopping containers. With systemd, waits until it is ready or has failed.
pub async fn restart(service: Service) -> Result<()> {
    match service.init {
        Init::Systemd => systemctl(&["restart", &service.to_string()]).await.map(drop),
        Init::OpenRc => rc_service(service, "restart").await,
    }
}

/// Stops the service, also if it is between two attempts to start.
pub async fn stop(service: Service) -> Result<()> {
    match service.init {
        Init::Systemd => systemctl(&["stop", &service.to_string()]).await.map(drop),
        Init::OpenRc => rc_service(service, "stop").await,
    }
}

/// Whether the service starts at boot.
pub async fn is_enabled(service: Service) -> bool {
    match service.init {
        Init::Systemd => systemd::is_enabled(&service.to_string()).await,
        Init::OpenRc => std::path::Path::new("/etc/runlevels/default").join(service.name).exists(),
    }
}

/// The text in which the service's own flags are: its command line, and the file of variables for that.
pub async fn definition(service: Service) -> String {
    let (command, directory) = match service.init {
        Init::Systemd => {
            (systemctl(&["show", "--property=ExecStart", &service.to_string()]).await.ok(), "default")
        }
        Init::OpenRc => (None, "conf.d"),
    };
    let variables = std::fs::read_to_string(format!("/etc/{directory}/{}", service.name)).unwrap_or_default();
    variables.lines().filter(|line| !line.trim_start().starts_with('#')).chain(command.as_deref()).collect()
}

/// The error with which the service's process has last exited since a Unix time, according to systemd's journal.
pub async fn last_error(service: Service, since_second: i64) -> Option<String> {
    // Without this, the last lines may not be stored yet.
    let _ = Command::new("journalctl").arg("--sync").output().await;
    let mut command = Command::new("journalctl");
    command.args(["--quiet", "--output=cat", "--unit", service.name, &format!("--since=@{since_second}")]);
    let output = command.output().await.ok()?.stdout;
    Some(
        String::from_utf8_lossy(&output)
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("isopod: "))?
            .to_owned(),
    )
}
