//! Debian's podman on a host of a test's LAN, with all its state in the test's sandbox.

use anyhow::{Context, Result, ensure};
use isopod_testkit::{Host, Lan, run, run_ok};
use nix::mount::{MsFlags, mount};
use nix::sys::resource::{Resource, getrlimit};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const TOOLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/tools");

/// The engine. Dropping it removes its containers, and prints their logs first unless the test [passed](Self::pass).
pub(super) struct Podman {
    pub(super) host: Host,
    pub(super) lan: Lan,
    directory: TempDir,
    has_passed: bool,
}

impl Podman {
    pub(super) fn new() -> Result<Self> {
        // podman, runc and netavark have fixed paths there.
        for path in ["/run", "/dev/shm"] {
            mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), None::<&str>)?;
        }
        let mut lan = Lan::new()?;
        let podman = Self { host: lan.host()?, lan, directory: tempfile::tempdir()?, has_passed: false };
        let directory = podman.directory.path().display();
        // podman's defaults may be above the hard limits.
        let limit = |resource| getrlimit(resource).map(|(_, hard)| hard.min(1 << 20));
        let (files, processes) = (limit(Resource::RLIMIT_NOFILE)?, limit(Resource::RLIMIT_NPROC)?);
        let containers = format!(
            r#"[containers]
default_ulimits = ["nofile={files}:{files}", "nproc={processes}:{processes}"]
dns_servers = ["192.168.77.1"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "{directory}/networks"
[engine]
cgroup_manager = "cgroupfs"
conmon_path = ["{TOOLS}/podman/usr/bin/conmon"]
events_logger = "none"
helper_binaries_dir = ["{TOOLS}/podman/usr/lib/podman"]
runtime = "runc"
[engine.runtimes]
runc = ["{TOOLS}/runc/usr/sbin/runc"]
"#
        );
        std::fs::write(podman.path("containers.conf"), containers)?;
        let storage = format!(
            "[storage]\ndriver = \"overlay\"\nrunroot = \"/run/containers\"\ngraphroot = \"{directory}/storage\"\n"
        );
        std::fs::write(podman.path("storage.conf"), storage)?;
        Ok(podman)
    }

    /// A path in the test's directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// podman with arguments that are separated by spaces. Relative paths are in the test's directory.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = self.host.command(&format!("{TOOLS}/podman/usr/bin/podman"));
        command.args(line.split_whitespace()).current_dir(self.directory.path());
        command
            .env("PODMAN_IGNORE_CGROUPSV1_WARNING", "1")
            .env("CONTAINERS_CONF", self.path("containers.conf"));
        command.env("CONTAINERS_STORAGE_CONF", self.path("storage.conf"));
        command
    }

    /// Runs podman, which must succeed, and returns its output without surrounding space.
    pub(super) fn run(&self, line: &str) -> Result<String> {
        Ok(run_ok(&mut self.command(line))?.trim().to_owned())
    }

    /// A field of `podman inspect`.
    pub(super) fn inspect(&self, container: &str, field: &str) -> Result<String> {
        self.run(&format!("inspect --format={{{{{field}}}}} {container}"))
    }

    pub(super) fn logs(&self, container: &str) -> Result<String> {
        let logs = run(&mut self.command(&format!("logs {container}")), None)?;
        ensure!(logs.ok, "podman logs: {}", logs.err);
        Ok(logs.out + &logs.err)
    }

    /// The PIDs of the children of a container's first process, zombies included.
    pub(super) fn children(&self, container: &str) -> Result<Vec<u32>> {
        let init = self.inspect(container, ".State.Pid")?;
        let listed = run_ok(Command::new("pgrep").args(["--parent", &init]))?;
        listed.lines().map(|pid| pid.parse().context("a PID")).collect()
    }

    pub(super) fn mark_passed(mut self) {
        self.has_passed = true;
    }
}

impl Drop for Podman {
    fn drop(&mut self) {
        if !self.has_passed {
            for name in self.run("ps --all --format={{.Names}}").unwrap_or_default().lines() {
                println!("log of {name}:\n{}", self.logs(name).unwrap_or_default());
            }
        }
        // The sandbox ends what is left, but its directory can be removed only without mounts.
        let _ = self.run("rm --all --force --time=0");
        let _ = nix::mount::umount2(&self.path("storage/overlay"), nix::mount::MntFlags::MNT_DETACH);
    }
}
