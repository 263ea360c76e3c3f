//! A server that runs directly on an isolated host, for tests of its process, its files and what it does to that host.

mod agent;

pub use agent::Agent;

use crate::command::{run, run_ok};
use crate::denied_features::refuse_netfilter_to;
use crate::kubectl::Kubectl;
use crate::lan::{Host, Lan};
use crate::wait::until;
use anyhow::{Context, Result, bail, ensure};
use nix::mount::{MntFlags, umount2};
use std::fs::File;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longest wait for a server to be ready: generous, since the machine may be busy.
const READY_TIME_MAX: Duration = Duration::from_secs(60);

/// How a cluster is started.
#[derive(Debug, Clone, Default)]
pub struct ClusterOptions {
    /// More flags for `isopod server`.
    pub flags: Vec<String>,
}

/// A running `isopod server`, with its directories and network. Dropping it removes everything.
#[derive(Debug)]
pub struct Cluster {
    binary: PathBuf,
    server: Option<Child>,
    flags: Vec<String>,
    no_netfilter: bool,
    kubectl: Kubectl,
    /// The network that the host is in; more hosts can be added.
    pub lan: Lan,
    /// The server's host.
    pub host: Host,
    /// The directory with all of the cluster's files.
    pub directory: TempDir,
}

impl Cluster {
    /// Starts `binary` and waits until its node is Ready.
    pub fn start(binary: &Path, options: &ClusterOptions) -> Result<Self> {
        let mut cluster = Self::prepare(binary, options)?;
        cluster.launch()?;
        cluster.wait_ready()?;
        Ok(cluster)
    }

    /// Makes network and directories, without starting anything.
    pub fn prepare(binary: &Path, options: &ClusterOptions) -> Result<Self> {
        ensure!(nix::unistd::geteuid().is_root(), "this test runs containers and needs root");
        let mut lan = Lan::new()?;
        let host = lan.host()?;
        let directory =
            tempfile::Builder::new().prefix("isopod-test-").tempdir().context("temporary directory")?;
        let kubeconfig = directory.path().join("data/admin.kubeconfig");
        let kubectl = Kubectl { host: host.clone(), kubeconfig, home: directory.path().into() };
        Ok(Cluster {
            binary: binary.to_owned(),
            server: None,
            flags: options.flags.clone(),
            no_netfilter: false,
            kubectl,
            lan,
            host,
            directory,
        })
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }
    fn run_dir(&self) -> PathBuf {
        self.directory.path().join("run")
    }
    /// The server's log.
    pub fn log(&self) -> PathBuf {
        self.directory.path().join("server.log")
    }
    fn directory_flags(&self) -> [std::ffi::OsString; 4] {
        ["--data-dir".into(), self.data_dir().into(), "--run-dir".into(), self.run_dir().into()]
    }

    /// Gives the server one more flag from its next start on.
    pub fn add_flag(&mut self, flag: &str) {
        self.flags.push(flag.to_owned());
    }

    /// Denies nftables to all isopod processes started from now on.
    pub fn refuse_netfilter(&mut self) {
        self.no_netfilter = true;
    }

    /// Uses another binary for future starts, as after an upgrade. Running processes are unaffected.
    pub fn replace_binary(&mut self, binary: &Path) {
        binary.clone_into(&mut self.binary);
    }

    /// Starts the server process.
    pub fn launch(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log()).context("open the log")?;
        let mut command = self.binary_command();
        command.arg("server").args(self.directory_flags()).arg("--node-name").arg("node-1").args(&self.flags);
        // As on a minimal host. No test needs a public CA, so nothing may fail for lack of one.
        command.env("SSL_CERT_FILE", "/dev/null").env_remove("SSL_CERT_DIR");
        let child = command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()
            .context("start the server")?;
        self.server = Some(child);
        Ok(())
    }

    /// Pid of the server.
    pub fn pid(&self) -> Result<u32> {
        Ok(self.server.as_ref().context("the server does not run")?.id())
    }

    /// Waits until the node is Ready.
    pub fn wait_ready(&mut self) -> Result<()> {
        let agent = !self.flags.iter().any(|f| f == "--disable-agent");
        let begin = Instant::now();
        while begin.elapsed() < READY_TIME_MAX {
            if let Some(code) = self.server.as_mut().context("not started")?.try_wait()? {
                bail!("the server ended ({code}):\n{}", self.log_tail());
            }
            let ready = if agent {
                let path = "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}";
                self.kubectl_try(&["get", "node", "node-1", "-o", path])?.out == "True"
            } else {
                self.kubectl_try(&["get", "--raw", "/readyz"])?.ok
            };
            if ready {
                return Ok(());
            }
        }
        bail!("not ready within {READY_TIME_MAX:?}:\n{}", self.log_tail())
    }

    /// The directory of `admin.crt` and `admin.key`, once they stay as they are. A new server replaces both for an RSA
    /// key, one after the other, and then the kubeconfig.
    pub fn settled_pki(&self) -> Result<PathBuf> {
        let pki = self.data_dir().join("pki");
        until("the admin's RSA key", READY_TIME_MAX, || {
            let key = std::fs::read_to_string(pki.join("admin.key"))?;
            let modified = |path: &Path| path.metadata()?.modified();
            ensure!(key.contains("BEGIN RSA PRIVATE KEY"), "it is not an RSA key");
            ensure!(
                modified(&self.kubectl.kubeconfig)? >= modified(&pki.join("admin.key"))?,
                "the kubeconfig has the earlier key"
            );
            Ok(())
        })?;
        Ok(pki)
    }

    /// Runs the server and its clients in another network namespace from now on. Returns the previous one.
    pub fn replace_namespace(&mut self, name: &str) -> String {
        name.clone_into(&mut self.kubectl.host.namespace);
        std::mem::replace(&mut self.host.namespace, name.to_owned())
    }

    /// Kills the server abruptly; its containers keep running.
    pub fn kill(&mut self) -> Result<()> {
        let mut server = self.server.take().context("the server does not run")?;
        server.kill().context("kill the server")?;
        server.wait().context("wait for the server")?;
        Ok(())
    }

    /// Asks the server to stop, and waits.
    pub fn terminate(&mut self) -> Result<()> {
        let mut server = self.server.take().context("the server does not run")?;
        run_ok(Command::new("kill").arg(server.id().to_string()))?;
        let deadline = Instant::now() + Duration::from_secs(30);
        until("the server stops", Duration::from_secs(30), || {
            server.try_wait()?.map(drop).with_context(|| format!("until {deadline:?}"))
        })
    }

    fn binary_command(&self) -> Command {
        let mut command = self.host.command(&self.binary.to_string_lossy());
        if self.no_netfilter {
            refuse_netfilter_to(&mut command);
        }
        command
    }

    /// An isopod command, with this cluster's location flags after the subcommand.
    pub fn isopod_command(&self, subcommand: &[&str], arguments: &[&str]) -> Command {
        let mut command = self.binary_command();
        command.arg(subcommand[0]).args(self.directory_flags()).args(&subcommand[1..]).args(arguments);
        command.env("HOME", self.directory.path());
        match subcommand[0] {
            // As people have it by then, since `up` tells them to.
            "down" => command.env("KUBECONFIG", self.kubeconfig()),
            _ => command.env_remove("KUBECONFIG"),
        };
        command
    }

    /// Runs such a command, which must succeed, and returns its output.
    pub fn isopod(&self, subcommand: &[&str], arguments: &[&str]) -> Result<String> {
        run_ok(&mut self.isopod_command(subcommand, arguments))
    }

    /// Imports an image archive.
    pub fn import(&self, archive: &Path) -> Result<String> {
        self.isopod(&["image", "import"], &[&archive.to_string_lossy()])
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        crate::sandbox::log_tail(&self.log())
    }
}

impl Deref for Cluster {
    type Target = Kubectl;

    fn deref(&self) -> &Kubectl {
        &self.kubectl
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if crate::sandbox::wants_logs() {
            eprintln!("--- the server's log ends with\n{}", self.log_tail());
        }
        if let Some(mut server) = self.server.take() {
            let _ = run(Command::new("kill").arg(server.id().to_string()), None);
            let _ = crate::wait::eventually("stop", Duration::from_secs(15), || {
                server.try_wait().is_ok_and(|code| code.is_some())
            });
            let _ = server.kill();
            let _ = server.wait();
        }
        if let Err(error) = self.isopod(&["down", "--purge"], &[]) {
            eprintln!("purge of a test cluster failed: {error:#}");
        }
        // Pods of another runtime, such as containerd, leave mounts that would stop the directory's removal.
        let mounts = isopod_host::mounts::read().unwrap_or_default();
        for mount in mounts.iter().rev().filter(|mount| mount.point.starts_with(self.directory.path())) {
            let _ = umount2(&mount.point, MntFlags::MNT_DETACH);
        }
    }
}
