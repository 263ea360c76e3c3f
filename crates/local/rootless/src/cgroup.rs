//! Gets a delegated cgroup v2 subtree from the user's systemd.
//!
//! The subtree is always a scope of its own, also for a server that a user unit starts: before version 254, systemd
//! cannot restart a service whose cgroup has controllers enabled for running pods. All processes are in the leaf `init`,
//! since a cgroup with processes cannot enable controllers.

use crate::helper;
use anyhow::{Context, Result, ensure};
use isopod_host::cgroups::{CGROUP_MOUNT, LEAF, files, scope_of};
use isopod_installation::process::{Process, pause};
use nix::unistd::geteuid;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const PREFIX: &str = "isopod-rootless-";
/// How long systemd may take to move a process, as for a D-Bus call.
const MOVE_TIME_MAX: Duration = Duration::from_secs(25);
/// Name, D-Bus type and value. Containers that ignore SIGTERM must not delay a logout by the default 90 s.
const PROPERTIES: [[&str; 3]; 5] = [
    ["Description", "s", "isopod rootless cluster"],
    ["Delegate", "b", "true"],
    ["TasksMax", "t", "18446744073709551615"],
    ["TimeoutStopUSec", "t", "10000000"],
    ["CollectMode", "s", "inactive-or-failed"],
];

/// The directory of a cluster's scope.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Scope(PathBuf);

impl Scope {
    fn of(pid: u32) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?)
    }

    fn parse(cgroups: &str) -> Option<Self> {
        scope_of(cgroups, Path::new(CGROUP_MOUNT), PREFIX).map(Self)
    }

    fn name(&self) -> &str {
        self.0.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    fn add(&self, pid: u32) -> std::io::Result<()> {
        files::add_process(&self.0.join(LEAF), pid)
    }

    /// Moves this process and the holder out of the scope's own cgroup.
    pub(super) fn move_to_leaf(&self, holder: Process) -> Result<()> {
        fs::create_dir(self.0.join(LEAF))
            .and_then(|()| self.add(holder.pid.cast_unsigned()))
            .and_then(|()| self.add(std::process::id()))
            .with_context(|| format!("failed to set up the cgroup {}", self.0.display()))
    }
}

/// `XDG_RUNTIME_DIR`, unless it is another user's, as after `su`.
#[allow(clippy::disallowed_methods, reason = "the environment is a command's input")]
pub(super) fn runtime_dir() -> Option<PathBuf> {
    let directory = PathBuf::from(std::env::var_os("XDG_RUNTIME_DIR")?);
    (directory.is_absolute() && directory.metadata().ok()?.uid() == geteuid().as_raw()).then_some(directory)
}

/// Moves this process into a new scope, if the host has cgroup v2 and the user a systemd session. Without a scope the
/// node warns that limits are not enforced.
pub(super) fn create_scope() -> Option<Scope> {
    let has_session = runtime_dir().is_some_and(|directory| directory.join("systemd").is_dir());
    if !has_session || !files::is_v2(Path::new(CGROUP_MOUNT)) {
        return None;
    }
    let warn = |error: &anyhow::Error| {
        eprintln!("warning: systemd delegated no cgroup (is dbus-user-session installed?): {error:#}");
    };
    start_scope().inspect_err(warn).ok()
}

fn start_scope() -> Result<Scope> {
    let pid = std::process::id();
    let name = format!("{PREFIX}{pid}.scope");
    let mut command = manager_call("StartTransientUnit", "ssa(sv)a(sa(sv))");
    command.args([&name, "fail", &(PROPERTIES.len() + 1).to_string()]).args(PROPERTIES.as_flattened());
    helper::run(command.args(["PIDs", "au", "1", &pid.to_string(), "0"]))?;
    // The call only queues a job.
    let until = Instant::now() + MOVE_TIME_MAX;
    loop {
        if let Some(scope) = Scope::of(pid).filter(|scope| scope.name() == name) {
            return Ok(scope);
        }
        ensure!(Instant::now() < until, "{name} did not start within {MOVE_TIME_MAX:?}");
        pause(Duration::from_millis(2));
    }
}

/// Moves this process into the scope of `member`, if that has one.
pub(super) fn attach(member: Process) -> Result<()> {
    let pid = std::process::id();
    let Some(scope) = Scope::of(member.pid.cast_unsigned()) else { return Ok(()) };
    if scope.add(pid).is_ok() {
        return Ok(());
    }
    // Only root can move a process out of a login session, which the user's systemd asks it to do.
    let mut command = manager_call("AttachProcessesToUnit", "ssau");
    helper::run(command.args([scope.name(), &format!("/{LEAF}"), "1", &pid.to_string()]))
        .with_context(|| format!("failed to join {}: run this command in a login session", scope.name()))
}

fn manager_call(method: &str, signature: &str) -> Command {
    let mut command = Command::new("busctl");
    command.args(["--user", "call", "org.freedesktop.systemd1", "/org/freedesktop/systemd1"]);
    command.args(["org.freedesktop.systemd1.Manager", method, signature]);
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_scope_of_a_cluster_is_recognized() {
        let scope = "/user.slice/user@1000.service/app.slice/isopod-rootless-7.scope";
        let want = Some(Scope(format!("{CGROUP_MOUNT}{scope}").into()));
        assert_eq!(Scope::parse(&format!("0::{scope}\n")), want);
        assert_eq!(Scope::parse(&format!("1:name=x:/\n0::{scope}/init\n")), want);
        for other in ["0::/\n", "0::/init\n", "0::/user.slice/session-1.scope\n", "1:cpu:/\n"] {
            assert_eq!(Scope::parse(other), None, "{other}");
        }
    }
}
