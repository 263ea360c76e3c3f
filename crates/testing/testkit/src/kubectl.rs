//! Runs kubectl as a cluster's administrator.

use crate::command::{Finished, run};
use crate::lan::Host;
use anyhow::{Result, ensure};
use std::path::PathBuf;
use std::process::Command;

/// kubectl on a host. Both kinds of cluster dereference to it, so a step that needs only the API takes either.
#[derive(Debug, Clone)]
pub struct Kubectl {
    pub(crate) host: Host,
    pub(crate) kubeconfig: PathBuf,
    pub(crate) home: PathBuf,
}

impl Kubectl {
    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.kubeconfig.clone()
    }

    /// Runs kubectl. A non-zero exit code is not an error.
    pub fn kubectl_try(&self, arguments: &[&str]) -> Result<Finished> {
        run(&mut self.kubectl_command(arguments), None)
    }

    /// Runs kubectl, which must succeed, and returns its output.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let finished = self.kubectl_try(arguments)?;
        ensure!(finished.ok, "kubectl {}\n{}{}", arguments.join(" "), finished.out, finished.err);
        Ok(finished.out)
    }

    /// `kubectl apply -f -` of a manifest.
    pub fn apply(&self, manifest: &str) -> Result<String> {
        let finished = run(&mut self.kubectl_command(&["apply", "-f", "-"]), Some(manifest))?;
        ensure!(finished.ok, "kubectl apply\n{}{}", finished.out, finished.err);
        Ok(finished.out)
    }

    /// A kubectl command, to be run by the caller.
    pub fn kubectl_command(&self, arguments: &[&str]) -> Command {
        let mut command = self.host.command("kubectl");
        // Garbage collection is a quarter of the CPU time of a short run.
        command.env("GOGC", "1000");
        command.env("KUBECONFIG", &self.kubeconfig).env("HOME", &self.home).args(arguments);
        command
    }
}
