//! Additional nodes: `isopod agent` on separate hosts.

use super::Cluster;
use crate::command::run_ok;
use crate::lan::Host;
use crate::process::Process;
use anyhow::Result;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// An agent node. Dropping it removes everything.
#[derive(Debug)]
pub struct Agent {
    binary: PathBuf,
    host: Host,
    /// The directory with all of its files.
    pub directory: PathBuf,
    process: Option<Process>,
}

impl Agent {
    /// An agent with one image that has not joined yet.
    pub fn new(cluster: &Cluster, host: Host, name: &str, image: &Path) -> Result<Self> {
        let directory = cluster.directory.path().join(name);
        std::fs::create_dir(&directory)?;
        let agent = Agent { binary: cluster.binary.clone(), host, directory, process: None };
        run_ok(agent.isopod("image").arg("import").arg(image))?;
        Ok(agent)
    }

    /// Creates an agent and starts joining it.
    pub fn join(cluster: &Cluster, host: Host, name: &str, image: &Path) -> Result<Self> {
        let mut agent = Agent::new(cluster, host, name, image)?;
        let token = cluster.isopod(&["token"], &["create", "--node"])?;
        let server = format!("https://{}:6443", cluster.host.address);
        agent.launch(&["--server", &server, "--token", token.trim(), "--node-name", name])?;
        Ok(agent)
    }

    /// An isopod command, with this agent's location flags after the subcommand.
    pub fn isopod(&self, subcommand: &str) -> Command {
        self.host.isopod(&self.binary, subcommand, &self.directory)
    }

    /// Starts the agent's process.
    pub fn launch(&mut self, flags: &[&str]) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.directory.join("log"))?;
        let mut command = self.isopod("agent");
        command.args(flags).stdout(log.try_clone()?).stderr(log);
        self.process = Some(Process::start(&mut command)?);
        Ok(())
    }

    /// Kills the agent; its containers keep running.
    pub fn kill(&mut self) {
        self.process = None;
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if crate::sandbox::wants_logs() {
            let log = crate::sandbox::log_tail(&self.directory.join("log"));
            eprintln!("--- an agent's log ends with\n{log}");
        }
        self.kill();
        if let Err(error) = run_ok(self.isopod("down").arg("--purge")) {
            eprintln!("purge of a test agent failed: {error:#}");
        }
    }
}
