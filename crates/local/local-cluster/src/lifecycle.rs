//! Starts, stops and deletes a cluster from a command. The caller holds the cluster's [lock](ClusterDir::lock).

use crate::cgroup::Cgroup;
use crate::error::Context;
use crate::run_lock::RunLock;
use crate::{Client, ClusterDir, Error, Name, Result, StopMode, stage, wait};
use nix::sys::signal::{Signal, kill};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How long each signal has to take effect; above the time that the graceful stop of a node may take.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Deletes a cluster in the background when it is dropped, or when this process dies.
#[derive(Debug)]
#[must_use = "dropping it deletes the cluster"]
pub struct DeletionGuard {
    /// It waits for the end of its standard input.
    watcher: Child,
}

impl DeletionGuard {
    /// Lets the cluster outlive this process.
    pub fn release(mut self) {
        // Both fail only if it has exited.
        let _ = self.watcher.kill();
        let _ = self.watcher.wait();
    }
}

impl ClusterDir {
    /// Starts the supervisor of a cluster that has a spec, without any node. `binary` is the absolute path of isopod.
    pub fn launch(&self, binary: &Path) -> Result<Client> {
        if self.is_running() {
            return Err(Error::Running(self.name().clone()));
        }
        let log =
            File::options().create(true).append(true).open(self.log()).failed_on("open", &self.log())?;
        let mut command = stage::detached(binary, stage::SUPERVISOR, self);
        command.arg(binary).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        stage::await_report::<()>(&mut command.spawn().failed_on("run", binary)?)?;
        Client::connect(self)
    }

    /// Ties the cluster's life to this process. The cluster needs only its directory so far.
    pub fn deletion_guard(&self, binary: &Path) -> Result<DeletionGuard> {
        let mut command = stage::detached(binary, stage::WATCHER, self);
        // The open directory tells this cluster from a later one of the same name.
        command.stdin(Stdio::piped()).stdout(self.open()?).stderr(Stdio::null());
        Ok(DeletionGuard { watcher: command.spawn().failed_on("run", binary)? })
    }

    /// Whether the cluster has a supervisor.
    pub fn is_running(&self) -> bool {
        RunLock::holder(self).is_some()
    }

    /// Stops the cluster if it is running, and returns when its processes and cgroups are gone.
    pub fn stop(&self, mode: StopMode) -> Result<()> {
        let signals = [Signal::SIGTERM, Signal::SIGQUIT, Signal::SIGKILL];
        for signal in &signals[usize::from(mode == StopMode::Kill)..] {
            let Some(monitor) = RunLock::holder(self) else { break };
            if monitor.as_raw() <= 0 {
                return Err(Error::Foreign(self.name().clone()));
            }
            // It may have exited since.
            let _ = kill(monitor, *signal);
            if !wait::until(SIGNAL_TIMEOUT, || !self.is_running()) && *signal == Signal::SIGKILL {
                return Err(ErrorKind::TimedOut).failed_to(&format!("kill process {monitor}"));
            }
        }
        // The monitor removes them, unless it was killed.
        let cgroup = Cgroup::of_host()?.cluster(self)?;
        cgroup.thaw();
        cgroup.remove()
    }

    /// Kills the cluster's processes and removes its directory, if it has one.
    pub fn delete(&self) -> Result<()> {
        // A supervisor may still be starting for a command that was killed.
        let _lock = loop {
            match self.stop(StopMode::Kill).and_then(|()| RunLock::block(self)) {
                Err(Error::NotFound(_)) => return Ok(()),
                Err(Error::Running(_)) => {}
                // On a full disk, the lock's file cannot be created, and so no supervisor can start.
                Err(Error::Io { source, .. }) if is_full(&source) => break None,
                locked => break Some(locked?),
            }
        };
        // What an interrupted deletion leaves must not start again.
        remove(&self.spec_file())?;
        remove(self.path())
    }

    /// Removes the directory of a stopped node.
    pub fn delete_node(&self, name: &Name) -> Result<()> {
        remove(self.node(name).path())
    }
}

impl Client {
    /// A command that runs its arguments in the namespaces of a node. `binary` is the path of isopod on the host.
    pub fn node_command(&mut self, binary: &Path, node: &Name) -> Result<Command> {
        let pid = self.status()?.node(node).and_then(|status| status.pid);
        let mut command = stage::command(binary, stage::EXEC);
        command.arg(pid.ok_or_else(|| Error::NodeNotRunning(node.clone()))?.to_string());
        Ok(command)
    }
}

/// The `main` of the process behind a [`DeletionGuard`].
pub(crate) fn watch(cluster: &ClusterDir) -> Result<()> {
    stage::close_inherited_files();
    // A CI job or a unit is stopped by killing its whole cgroup. If this fails, the supervisor does not start either.
    let _ = Cgroup::of_host().and_then(|host| host.enter_parent());
    io::copy(&mut io::stdin(), &mut io::sink()).failed_to("read standard input")?;
    let directory =
        File::from(io::stdout().as_fd().try_clone_to_owned().failed_to("duplicate a descriptor")?);
    let _lock = cluster.lock_opened(directory)?;
    cluster.delete()
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

fn remove(path: &Path) -> Result<()> {
    isopod_dir_tree::remove(path).failed_on("remove", path)
}
