//! Local clusters, through `isopod cluster` and kubectl.

mod bad_input;
mod host;
mod images;
mod lifecycle;
mod migration;
mod nodes;
mod run;
mod snapshots;
mod supervisor;

use crate::{BUSYBOX, binary};
use anyhow::{Result, ensure};
use isopod_testkit::{Host, Lan, busybox, run_ok, until};
use serde_json::Value;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

/// Far more than anything takes on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// A user's machine in a sandbox: a network namespace, a home directory and a directory for clusters.
struct Machine {
    host: Host,
    home: TempDir,
    _lan: Lan,
}

impl Machine {
    fn new() -> Result<Self> {
        let mut lan = Lan::new()?;
        Ok(Self { host: lan.host()?, home: tempfile::tempdir()?, _lan: lan })
    }

    /// A path in the home directory.
    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.host.command(program);
        command.env_remove("KUBECONFIG").env("HOME", self.home.path()).current_dir(self.home.path());
        command.env("ISOPOD_CLUSTERS_DIR", self.path("state"));
        command
    }

    /// `isopod` with the words of `line`.
    fn isopod(&self, line: &str) -> Command {
        let mut command = self.command(&binary().to_string_lossy());
        command.args(line.split_whitespace());
        command
    }

    /// Runs `isopod cluster LINE`, and returns its output.
    fn cluster(&self, line: &str) -> Result<String> {
        run_ok(&mut self.isopod(&format!("cluster {line}")))
    }

    /// Runs `isopod cluster LINE -o json`.
    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.cluster(&format!("{line} -o json"))?)?)
    }

    /// Runs `isopod cluster LINE`, which must fail with this message.
    fn refuses(&self, line: &str, message: &str) -> Result<()> {
        let finished = isopod_testkit::run(&mut self.isopod(&format!("cluster {line}")), None)?;
        ensure!(!finished.ok && finished.err.contains(message), "{line}: {finished:?}");
        Ok(())
    }

    /// Runs kubectl with the words of `line`, in the context of a cluster.
    fn kubectl(&self, cluster: &str, line: &str) -> Result<String> {
        run_ok(
            self.command("kubectl").arg(format!("--context=isopod-{cluster}")).args(line.split_whitespace()),
        )
    }

    /// Puts [`BUSYBOX`] into the shared image store.
    fn import_busybox(&self) -> Result<()> {
        let archive = busybox(BUSYBOX)?.write(self.home.path())?;
        run_ok(self.isopod("image import").arg(archive)).map(drop)
    }

    /// Waits until no cluster has a directory, a process or a cgroup.
    fn wait_until_clean(&self) -> Result<()> {
        until("nothing is left of any cluster", LIMIT, || self.check_clean())
    }

    fn check_clean(&self) -> Result<()> {
        let script = "ls -A state/clusters; ls -l /proc/[0-9]*/exe | grep -F -e \"$0\" -e /opt/isopod/; \
                      find /sys/fs/cgroup -path '*/isopod*/*' -type d; grep -F \"$PWD\" /proc/self/mountinfo; true";
        let left = run_ok(self.command("sh").args(["-c", script]).arg(binary()))?;
        ensure!(left.is_empty(), "left behind:\n{left}");
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The sandbox would end the processes only after the directory is removed.
        let _ = self.cluster("delete --all");
    }
}
